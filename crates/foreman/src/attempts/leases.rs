//! Leases: taken from parents, staged, placed at children, ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::counted::Counted;
use muster_proto::limits::PLACEMENTS_PER_CALL_MAX;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::{Basis, Dependency, FileRef, Policy, TaskBody, Template};
use muster_proto::wire::{Assigned, HeldAttempt};
use muster_proto::{
    AttemptId, AttemptNo, Capabilities, Digest, MasterId, RelPath, Resources, Span, TaskKey,
    TemplateId, Time,
};
use muster_sched::cache::inputs;
use muster_sched::{
    Assignment, ChildId, ClassId, ClassSpec, PlacementProgress, QueueEnd, RunClock, TaskInputs,
};
use rustc_hash::FxHashMap;

use crate::{Effect, Foreman, SpoolEvent};

/// The leases by task. A hash table, because each task causes several look-ups, far apart in memory; code that iterates
/// over it sorts what it finds.
pub(crate) type LeaseMap = FxHashMap<TaskKey, Lease>;

/// The right to run an attempt.
#[derive(Debug)]
pub(crate) struct Lease {
    pub attempt_no: AttemptNo,
    pub task: LeasedTask,
    pub stage: LeaseStage,
    /// Its run time, while a child has it.
    pub clock: RunClock,
    /// Whether its child was told to give it back. No other child gets it then.
    pub is_revoked: bool,
    /// Whether it has requested its inputs, which pins them.
    pub pins_inputs: bool,
}

/// The state of a leased task.
#[derive(Debug)]
pub(crate) enum LeasedTask {
    /// Everything: a parent assigned it.
    Assigned(AssignedTask),
    /// Only what it occupies and has followed: a child's inventory listed it after a restart.
    Adopted(Resources, Basis),
}

/// A task as a parent assigned it.
#[derive(Debug)]
pub(crate) struct AssignedTask {
    /// The template's number at its master.
    pub template_id: TemplateId,
    pub template: Arc<Template>,
    pub body: TaskBody,
}

/// The state of a leased task.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LeaseStage {
    /// Waiting for space: the disk is full, and its inputs are not requested.
    Parked,
    /// Waiting for inputs that are being fetched.
    Staging { missing: u32 },
    /// Waiting for predecessors, here or at the foreman below that holds them.
    Waiting { child: Option<ChildId> },
    /// In the scheduler's queue.
    Ready,
    /// Held by a child.
    Leased { child: ChildId },
    /// Ended. The files of its result are being fetched.
    Arriving,
}

impl Lease {
    /// The task, unless it was adopted.
    pub fn assigned(&self) -> Option<&AssignedTask> {
        match &self.task {
            LeasedTask::Assigned(task) => Some(task),
            LeasedTask::Adopted(..) => None,
        }
    }

    /// Returns what it still waits for.
    pub fn dependencies(&self) -> &[Dependency] {
        self.assigned().map_or(&[], |task| &task.body.dependencies)
    }

    /// Returns the child that holds it.
    pub fn holder(&self) -> Option<ChildId> {
        match self.stage {
            LeaseStage::Leased { child } => Some(child),
            LeaseStage::Waiting { child } => child,
            LeaseStage::Parked
            | LeaseStage::Staging { .. }
            | LeaseStage::Ready
            | LeaseStage::Arriving => None,
        }
    }

    /// Whether it was given before its predecessors had their outcomes.
    pub fn is_ahead(&self) -> bool {
        let lease = self.assigned().and_then(|task| task.body.lease_ahead());
        lease.is_some_and(|it| it.attempt_no == self.attempt_no)
    }

    /// Returns the run time with that of its checkpoint; zero unless a child has it.
    pub fn run_time(&self, now: Time) -> Span {
        if matches!(self.stage, LeaseStage::Leased { .. }) {
            self.clock.read(now)
        } else {
            Span::ZERO
        }
    }

    /// Returns its entry in an inventory.
    pub fn to_held(&self, now: Time, key: TaskKey) -> HeldAttempt {
        HeldAttempt {
            attempt: AttemptId {
                key,
                attempt_no: self.attempt_no,
            },
            resources: self.resources(),
            run_time: self.run_time(now),
            basis: match &self.task {
                LeasedTask::Assigned(task) => task.body.basis(),
                LeasedTask::Adopted(_, basis) => *basis,
            },
        }
    }

    /// Returns the run time that no checkpoint holds.
    pub fn unsaved_time(&self, now: Time) -> Span {
        let saved = self.assigned().map_or(0, |task| task.body.saved_time().0);
        Span(self.run_time(now).0.saturating_sub(saved))
    }

    /// Whether its master may wait for its start, to space the starts of its submit.
    pub fn is_paced(&self) -> bool {
        self.assigned()
            .is_none_or(|task| task.template.start_interval.is_some())
    }

    /// The resources of the task.
    pub fn resources(&self) -> Resources {
        match &self.task {
            LeasedTask::Assigned(task) => task.template.resources,
            LeasedTask::Adopted(resources, _) => *resources,
        }
    }
}

impl AssignedTask {
    /// The name of the first input with these contents.
    pub fn input_name(&self, digest: Digest) -> Option<RelPath> {
        let input = inputs(&self.template, &self.body).remove(&digest)?;
        Some(input.name.clone())
    }
}

impl Foreman {
    /// Takes a lease. It replaces one of an earlier attempt at the same task, unless that is far ahead.
    pub(crate) fn take_lease(
        &mut self,
        now: Time,
        master: MasterId,
        task: Assigned,
        out: &mut Vec<Effect>,
    ) {
        let Assigned {
            task,
            attempt_no,
            template: template_id,
            body,
        } = task;
        let key = TaskKey { master, task };
        if !self.make_way(now, AttemptId { key, attempt_no }, body.saved_time(), out) {
            return;
        }
        let known = self.masters.get(&master);
        let template = known.and_then(|known| known.templates.get(&template_id).cloned());
        let is_ahead = !body.dependencies.is_empty();
        let refusal = |loss| AttemptEnd::Lost(if is_ahead { Loss::Returned } else { loss });
        let Some(template) = template else {
            return self.report(key, attempt_no, refusal(Loss::Forgotten));
        };
        if !self.serves(master, &template) {
            return self.report(key, attempt_no, refusal(Loss::NotServed));
        }
        if !self.is_open() {
            return self.report(key, attempt_no, refusal(Loss::Evicted));
        }
        let task = AssignedTask {
            template_id,
            template,
            body,
        };
        self.leases.insert(
            key,
            Lease {
                attempt_no,
                task: LeasedTask::Assigned(task),
                stage: LeaseStage::Parked,
                clock: RunClock::default(),
                is_revoked: false,
                pins_inputs: false,
            },
        );
        if is_ahead {
            self.await_predecessors(now, key, out);
        } else {
            self.stage_or_park(key, out);
        }
    }

    /// Puts a lease whose inputs are all here into the scheduler's queue. It goes to `avoid` only if no other child could run it.
    pub(crate) fn enqueue(&mut self, key: TaskKey, end: QueueEnd, avoid: Option<ChildId>) {
        let Some(lease) = self.leases.get_mut(&key) else {
            return;
        };
        let Some(task) = lease.assigned() else { return };
        if !lease.pins_inputs {
            self.needs_tick = true;
            return self.park(key);
        }
        if !task.body.dependencies.is_empty() {
            lease.stage = LeaseStage::Waiting { child: None };
            return self.successors.note_staged(key);
        }
        let known = self.masters.entry(key.master).or_default();
        let class = known.class_of(key.master, task, &mut self.sched);
        lease.stage = LeaseStage::Ready;
        self.may_have_stranded = true;
        self.sched.enqueue(key, class, end, avoid);
    }

    /// Returns the scheduler's class of a lease, unless it was adopted.
    pub(crate) fn class_of(&mut self, key: TaskKey) -> Option<ClassId> {
        let task = self.leases.get(&key)?.assigned()?;
        let known = self.masters.entry(key.master).or_default();
        Some(known.class_of(key.master, task, &mut self.sched))
    }

    /// Leases ready tasks to children with free slots.
    pub(crate) fn place_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        let mut placements = Vec::new();
        let inputs = LeasedInputs(&self.leases);
        let progress = self
            .sched
            .place(PLACEMENTS_PER_CALL_MAX, &inputs, &mut placements);
        if progress == PlacementProgress::BudgetSpent {
            self.needs_tick = true;
        }
        let mut batches: BTreeMap<(ChildId, MasterId), Vec<TaskKey>> = BTreeMap::new();
        for placement in placements {
            let (key, child) = (placement.key, placement.child);
            if let Some(lease) = self.leases.get_mut(&key) {
                lease.stage = LeaseStage::Leased { child };
                let saved = lease
                    .assigned()
                    .map_or(Span::ZERO, |task| task.body.saved_time());
                lease.clock = RunClock::start(now, saved);
                if lease.is_paced() && !self.sched.is_capable(child, Capabilities::START_REPORTS) {
                    let attempt_no = lease.attempt_no;
                    self.report_started(AttemptId { key, attempt_no });
                }
                self.attempts.add_lease();
                self.successors.note_placed(key);
                batches.entry((child, key.master)).or_default().push(key);
            }
        }
        for ((child, master), keys) in batches {
            self.assign(child, master, &keys, out);
        }
    }

    pub(crate) fn assign(
        &mut self,
        child: ChildId,
        master: MasterId,
        keys: &[TaskKey],
        out: &mut Vec<Effect>,
    ) {
        self.record_lessee(child, out);
        let known = self.masters.get(&master);
        let leases = &self.leases;
        let assigned = |key: &TaskKey| {
            let lease = leases.get(key)?;
            let task = lease.assigned()?;
            let mut body = task.body.clone();
            if self.successors.is_awaited(*key) {
                body.progress.get_or_insert_default().is_awaited = true;
            }
            Some(Assigned {
                task: key.task,
                attempt_no: lease.attempt_no,
                template: task.template_id,
                body,
            })
        };
        let assignment = Assignment {
            master,
            epoch: known.map(|known| known.epoch).unwrap_or_default(),
            tasks: keys.iter().filter_map(assigned).collect(),
        };
        let template_of = |task: &Assigned| {
            let task = task.task;
            let lease = leases.get(&TaskKey { master, task })?;
            Some(Arc::clone(&lease.assigned()?.template))
        };
        let after = self.journal.assign_after();
        self.children
            .assign(child, assignment, template_of, after, out);
    }

    /// Records that a child may hold leases, before its first task leaves.
    pub(crate) fn record_lessee(&mut self, child: ChildId, out: &mut Vec<Effect>) {
        let lessees = &self.spool.lessees;
        let lessee = self
            .children
            .unrecorded_lessee(child, |peer| lessees.contains(peer));
        if let Some(peer) = lessee {
            self.record(SpoolEvent::Leased(peer), out);
            self.journal.hold_assignments();
        }
    }

    /// Leases an attempt to the child that runs it already.
    pub(crate) fn adopt(&mut self, child: ChildId, held: &HeldAttempt, clock: RunClock) {
        let (AttemptId { key, attempt_no }, resources) = (held.attempt, held.resources);
        let class = self.sched.acquire_class(ClassSpec {
            owner: key.master,
            request: resources.into(),
            of_project: Counted::default(),
            policy: Policy::default(),
            category: String::new(),
            place: String::new(),
            features: String::new(),
            server: 0,
            has_speculation: false,
            leased_max: None,
            submitter: String::new(),
            needs_permits: false,
            start_interval: None,
            template: None,
            group: None,
            needs: Capabilities::NONE,
        });
        self.sched.adopt(key, class, child);
        self.sched.release_class(class);
        self.leases.insert(
            key,
            Lease {
                attempt_no,
                task: LeasedTask::Adopted(resources, held.basis),
                stage: LeaseStage::Leased { child },
                clock,
                is_revoked: false,
                pins_inputs: false,
            },
        );
    }

    /// Ends a lease that is not wanted any more, and cancels the attempt at the child that holds it.
    pub(crate) fn cancel_lease(&mut self, key: TaskKey) {
        self.sched.forget(key);
        let Some(lease) = self.end_lease(key) else {
            return;
        };
        if let Some(link) = lease
            .holder()
            .and_then(|child| self.children.link_of(child))
        {
            let attempt_no = lease.attempt_no;
            self.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    /// Keeps the leases with this template number from being sent to a child again. Those that a
    /// child holds go on as after a restart, and the others are returned.
    pub(crate) fn forget_tasks_of(&mut self, now: Time, master: MasterId, number: TemplateId) {
        let has_number = |lease: &Lease| {
            lease
                .assigned()
                .is_some_and(|task| task.template_id == number)
        };
        let leases = self.leases.iter();
        let leases = leases.filter(|(key, lease)| key.master == master && has_number(lease));
        let mut keys: Vec<TaskKey> = leases.map(|(key, _)| *key).collect();
        keys.sort_unstable();
        for key in keys {
            match self.leases.get(&key).map(|lease| &lease.stage) {
                Some(&LeaseStage::Leased { child }) => {
                    if let Some(lease) = self.end_lease(key) {
                        self.adopt(child, &lease.to_held(now, key), lease.clock);
                    }
                }
                Some(
                    LeaseStage::Parked
                    | LeaseStage::Staging { .. }
                    | LeaseStage::Waiting { .. }
                    | LeaseStage::Ready,
                ) => {
                    self.lose_lease(key, Loss::Evicted);
                }
                Some(LeaseStage::Arriving) | None => {}
            }
        }
    }

    /// Ends a lease, and releases its inputs.
    pub(crate) fn end_lease(&mut self, key: TaskKey) -> Option<Lease> {
        self.sched.remove(key);
        self.end_speculative_run(key);
        self.unpin_inputs(key);
        if self.disk.too_large.remove(&key).is_some() {
            self.sched.forget_too_large(key);
        }
        let lease = self.leases.remove(&key)?;
        self.admission.unpark(key);
        self.end_waits(key, &lease);
        if let LeaseStage::Waiting { child: Some(child) } = lease.stage {
            self.end_arrival(child, key);
        }
        Some(lease)
    }

    /// Ends a lease whose attempt was lost, and reports that to the parent. A lease ahead that has
    /// not begun is no loss.
    pub(crate) fn lose_lease(&mut self, key: TaskKey, mut loss: Loss) {
        if let Some(&LeaseStage::Waiting { child: Some(child) }) =
            self.leases.get(&key).map(|it| &it.stage)
        {
            self.cancel_at(child, key);
        }
        let Some(lease) = self.end_lease(key) else {
            return;
        };
        let has_begun = matches!(
            lease.stage,
            LeaseStage::Leased { .. } | LeaseStage::Arriving
        );
        if lease.is_ahead() && !has_begun {
            loss = Loss::Returned;
        }
        if loss != Loss::Returned {
            self.attempts.add_loss(loss);
        }
        self.report(key, lease.attempt_no, AttemptEnd::Lost(loss));
    }

    /// Whether a lease that one child has given back may go to another. One that was adopted after a
    /// restart cannot.
    pub(crate) fn may_place_again(&self, key: TaskKey) -> bool {
        self.is_open()
            && self
                .leases
                .get(&key)
                .is_some_and(|it| it.assigned().is_some() && !it.is_revoked)
    }

    /// Whether `child` holds the lease of this attempt.
    pub(crate) fn is_leased(&self, attempt: AttemptId, child: ChildId) -> bool {
        let lease = self.leases.get(&attempt.key);
        lease.is_some_and(|lease| {
            lease.attempt_no == attempt.attempt_no && lease.stage == LeaseStage::Leased { child }
        })
    }

    /// Whether there is a lease of this attempt, and not of another one at the task.
    pub(crate) fn has_lease(&self, attempt: AttemptId) -> bool {
        let lease = self.leases.get(&attempt.key);
        lease.is_some_and(|lease| lease.attempt_no == attempt.attempt_no)
    }

    pub(crate) fn check_leases(&self) {
        self.leases
            .iter()
            .for_each(|(key, lease)| self.check_lease(*key, lease));
        for (attempt, _) in self.arrivals.iter() {
            assert!(
                !self.spool.results.contains_key(attempt),
                "{attempt} is arriving or spooled, not both"
            );
        }
        for (master, peer) in &self.spool.masters {
            let link = self.parents.link_of(peer);
            assert_eq!(
                self.parents.link_to(*master),
                link,
                "{master:?} is reached over the link of the parent that brings its tasks"
            );
        }
    }

    fn check_lease(&self, key: TaskKey, lease: &Lease) {
        let holder = self.sched.child_of(key);
        match lease.stage {
            LeaseStage::Leased { child } => assert_eq!(holder, Some(child), "{key} is leased"),
            LeaseStage::Parked
            | LeaseStage::Staging { .. }
            | LeaseStage::Waiting { .. }
            | LeaseStage::Ready => {
                assert_eq!(holder, None, "{key} is not leased")
            }
            LeaseStage::Arriving => {
                let attempt_no = lease.attempt_no;
                let attempt = AttemptId { key, attempt_no };
                assert!(self.arrivals.contains(attempt), "{attempt} is arriving");
            }
        }
    }
}

/// Gives the scheduler the inputs of leased tasks.
struct LeasedInputs<'a>(&'a LeaseMap);

impl TaskInputs for LeasedInputs<'_> {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        if let Some(task) = self.0.get(&key).and_then(Lease::assigned) {
            let inputs = task.template.files().chain(task.body.files());
            inputs.for_each(|input| visit(input.file));
        }
    }
}
