//! The site's lease table, the stages of a lease, and the transitions between them. A parent grants
//! the lease, and this foreman passes it on to a child.
//!
//! Normally the parent sends the task's definition with the lease. The foreman fetches the inputs,
//! pins them in its cache, and queues the task for a child. The lease ends when the result is in
//! the spool.
//!
//! A restarted foreman has lost its leases, but its children may still be running the attempts. It
//! *adopts* these attempts: it recreates their leases from what the children report, without the
//! tasks' definitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::cache::inputs;
use muster_bookkeeping::{Admission, AttemptCounts, Cache, RunClock};
use muster_proto::counted::Counted;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::{Basis, Dependency, Policy, TaskBody, Template};
use muster_proto::wire::HeldAttempt;
use muster_proto::{
    AttemptId, AttemptNo, Digest, MasterId, RelPath, Resources, Span, TaskKey, TemplateId, Time,
};
use muster_sched::{ChildId, ClassId, ClassSpec, Scheduler};
use rustc_hash::FxHashMap;

use crate::Spool;
use crate::attempts::arrivals::SiteArrivals;
use crate::attempts::leases_ahead::Successors;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// The site's leases, and the queues in which they wait.
///
/// A lease's stage determines its queue: `admission` for `Parked`, `successors` for `Waiting`,
/// `sched` for `Ready` and `Leased`, and `arrivals` for `Arriving`.
#[derive(Debug)]
pub(crate) struct SiteLeases {
    pub by_task: LeaseMap,
    pub admission: Admission<TaskKey>,
    pub successors: Successors,
    pub sched: Scheduler,
    pub arrivals: SiteArrivals,
    /// The class of each template that a lease has used.
    pub(super) classes: BTreeMap<(MasterId, TemplateId), ClassId>,
    /// For each task that did not fit on a child's disk, a lower bound on the bytes that it needs.
    pub min_disk_bytes: BTreeMap<TaskKey, u64>,
    pub counts: AttemptCounts,
    /// Lost or interrupted attempts that the master may not know about. Their ends were reported,
    /// but a link can be dead for several seconds before the foreman notices.
    pub unconfirmed_ends: Vec<UnconfirmedEnd>,
    /// Whether to look for stranded leases, which no child can run. Set when a lease becomes ready
    /// or may have lost its last suitable child.
    pub may_have_stranded: bool,
    /// Whether to look for leases of a project that its owner has since replaced with a new project
    /// of the same name.
    pub may_have_replaced_project: bool,
    /// Whether work is left over, so that the foreman needs another tick immediately.
    pub needs_tick: bool,
}

/// An attempt that ended early, and whose end the master has not confirmed.
#[derive(Debug)]
pub(crate) struct UnconfirmedEnd {
    pub key: TaskKey,
    pub lease: Lease,
    pub end: EarlyEnd,
}

/// The leases by task. A hash map is used for speed, because each task causes several scattered
/// lookups. Code that iterates over it must sort the results to stay deterministic.
pub(crate) type LeaseMap = FxHashMap<TaskKey, Lease>;

/// How an attempt ended without finishing its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlyEnd {
    Lost(Loss),
    /// The spool has the attempt's result, which may include a checkpoint.
    Interrupted,
}

/// The right to run an attempt.
#[derive(Debug)]
pub(crate) struct Lease {
    pub attempt_no: AttemptNo,
    pub task: LeasedTask,
    pub stage: LeaseStage,
    /// Measures the run time while a child holds the lease.
    pub clock: RunClock,
    /// Whether the child was asked to return the lease. A revoked lease is not assigned to another
    /// child.
    pub is_revoked: bool,
    /// Whether the task's inputs have been requested, which pins them in the cache.
    pub pins_inputs: bool,
}

/// What is known of a leased task.
#[derive(Debug)]
pub(crate) enum LeasedTask {
    /// A parent assigned the task, so its full definition is known.
    Assigned(AssignedTask),
    /// A child reported the task as running after a restart. The foreman knows only the task's
    /// resources, and which predecessor results the task has used (the `Basis`).
    Adopted(Resources, Basis),
}

/// A task as a parent assigned it.
#[derive(Debug)]
pub(crate) struct AssignedTask {
    /// The id that the master gave the template.
    pub template_id: TemplateId,
    pub template: Arc<Template>,
    pub body: TaskBody,
    /// Whether the parent scheduled the task early because few workers can run it.
    pub is_scarce: bool,
}

/// The state of a leased task.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LeaseStage {
    /// Waiting for disk space. The task's inputs have not been requested.
    Parked,
    /// Waiting for inputs that are being fetched.
    Staging { missing: u32 },
    /// Waiting for predecessors. If a child foreman holds the predecessors, the lease may be
    /// forwarded to that foreman, which is then stored in `child`.
    Waiting { child: Option<ChildId> },
    /// In the scheduler's queue.
    Ready,
    /// Held by a child.
    Leased { child: ChildId },
    /// The attempt has ended, and its result files are being fetched.
    Arriving,
}

impl Lease {
    /// Creates the lease of a task that a parent has assigned. Its inputs are not requested yet.
    pub fn new(attempt_no: AttemptNo, task: AssignedTask) -> Self {
        Self {
            attempt_no,
            task: LeasedTask::Assigned(task),
            stage: LeaseStage::Parked,
            clock: RunClock::default(),
            is_revoked: false,
            pins_inputs: false,
        }
    }

    /// Returns the task's definition, or `None` for an adopted lease.
    pub fn assigned(&self) -> Option<&AssignedTask> {
        match &self.task {
            LeasedTask::Assigned(task) => Some(task),
            LeasedTask::Adopted(..) => None,
        }
    }

    /// Returns the dependencies that the task still waits for.
    pub fn dependencies(&self) -> &[Dependency] {
        self.assigned().map_or(&[], |task| &task.body.dependencies)
    }

    /// Returns the child that holds the lease.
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

    /// Returns whether this is a lease ahead.
    pub fn is_ahead(&self) -> bool {
        let lease_ahead = self.assigned().and_then(|task| task.body.lease_ahead());
        lease_ahead.is_some_and(|ahead| ahead.attempt_no == self.attempt_no)
    }

    /// Returns the run time, including the time saved in the checkpoint. Returns zero unless the
    /// stage is `Leased`.
    pub fn run_time(&self, now: Time) -> Span {
        if matches!(self.stage, LeaseStage::Leased { .. }) {
            self.clock.read(now)
        } else {
            Span::ZERO
        }
    }

    /// Describes this lease for the inventory.
    pub fn to_held(&self, now: Time, key: TaskKey) -> HeldAttempt {
        HeldAttempt {
            attempt: AttemptId { key, attempt_no: self.attempt_no },
            resources: self.resources(),
            run_time: self.run_time(now),
            basis: match &self.task {
                LeasedTask::Assigned(task) => task.body.basis(),
                LeasedTask::Adopted(_, basis) => *basis,
            },
        }
    }

    /// Returns the run time that is not saved in a checkpoint.
    pub fn unsaved_time(&self, now: Time) -> Span {
        let saved = self.assigned().map_or(0, |task| task.body.saved_time().0);
        Span(self.run_time(now).0.saturating_sub(saved))
    }

    /// Returns whether the task may be paced. The master waits for a start report of each paced
    /// task. An adopted lease counts as paced, because its options are unknown.
    pub fn is_paced(&self) -> bool {
        self.assigned().is_none_or(|task| task.template.start_interval.is_some())
    }

    pub fn resources(&self) -> Resources {
        match &self.task {
            LeasedTask::Assigned(task) => task.template.request().resources,
            LeasedTask::Adopted(resources, _) => *resources,
        }
    }
}

impl AssignedTask {
    /// Returns the name of the first input with this digest.
    pub fn input_name(&self, digest: Digest) -> Option<RelPath> {
        let input = inputs(&self.template, &self.body).remove(&digest)?;
        Some(input.name.clone())
    }

    /// Returns whether an input is still on its way to the site.
    pub fn awaits_input(&self, cache: &Cache) -> bool {
        let mut digests = inputs(&self.template, &self.body).into_keys();
        digests.any(|digest| cache.is_being_fetched(digest))
    }

    /// Returns the scheduler's class for the task's template, acquiring it on first use.
    fn class(
        &self,
        master: MasterId,
        classes: &mut BTreeMap<(MasterId, TemplateId), ClassId>,
        sched: &mut Scheduler,
    ) -> ClassId {
        let class = classes.entry((master, self.template_id));
        *class.or_insert_with(|| sched.acquire_class(ClassSpec::of(master, &self.template)))
    }
}

impl SiteLeases {
    /// Creates an empty table. `seed` is for the scheduler's random choices.
    pub fn new(seed: u64) -> Self {
        Self {
            by_task: LeaseMap::default(),
            admission: Admission::default(),
            successors: Successors::default(),
            sched: Scheduler::new(seed).with_partial_queue(),
            arrivals: SiteArrivals::default(),
            classes: BTreeMap::new(),
            min_disk_bytes: BTreeMap::new(),
            counts: AttemptCounts::default(),
            unconfirmed_ends: Vec::new(),
            may_have_stranded: false,
            // Check once at startup, because children may still be running attempts of a project
            // that has been replaced.
            may_have_replaced_project: true,
            needs_tick: false,
        }
    }

    /// Queues a lease whose inputs are available. The scheduler picks the child `avoid` only if no
    /// other child could run the task.
    pub fn enqueue(&mut self, cache: &mut Cache, key: TaskKey, avoid: Option<ChildId>) {
        let Some(lease) = self.by_task.get_mut(&key) else {
            return;
        };
        let Some(task) = lease.assigned() else { return };
        if !lease.pins_inputs {
            // The inputs were unpinned because the disk was full, so the lease must wait for disk
            // space again.
            self.needs_tick = true;
            return self.park(cache, key);
        }
        let is_scarce = task.is_scarce;
        if !task.body.dependencies.is_empty() {
            lease.stage = LeaseStage::Waiting { child: None };
            return self.successors.note_staged(key);
        }
        let class = task.class(key.master, &mut self.classes, &mut self.sched);
        lease.stage = LeaseStage::Ready;
        self.may_have_stranded = true;
        self.sched.enqueue(key, class, avoid);
        if is_scarce {
            self.sched.move_to_front(key);
        }
    }

    /// Returns the scheduler's class of a lease, unless it was adopted.
    pub fn class_of(&mut self, key: TaskKey) -> Option<ClassId> {
        let task = self.by_task.get(&key)?.assigned()?;
        Some(task.class(key.master, &mut self.classes, &mut self.sched))
    }

    /// Releases the scheduler's class of a template that no new lease will use.
    pub fn release_class(&mut self, master: MasterId, template: TemplateId) {
        if let Some(class) = self.classes.remove(&(master, template)) {
            self.sched.release_class(class);
        }
    }

    /// Releases the classes of all templates of a master. Later leases acquire them again.
    pub fn release_classes(&mut self, master: MasterId) {
        for (owner, template) in Vec::from_iter(self.classes.keys().copied()) {
            if owner == master {
                self.release_class(master, template);
            }
        }
    }

    /// Ends a lease, reports its attempt to the parent as evicted, and cancels the attempt at the
    /// child that runs it.
    pub fn evict(&mut self, cache: &mut Cache, links: &mut SiteLinks, key: TaskKey) {
        if let Some(&LeaseStage::Leased { child }) =
            self.by_task.get(&key).map(|lease| &lease.stage)
        {
            self.cancel_at(links, child, key);
        }
        self.end_as_lost(cache, links, key, Loss::Evicted);
    }

    /// Creates a lease for an attempt that `child` is already running.
    pub fn adopt(&mut self, child: ChildId, held: &HeldAttempt, clock: RunClock) {
        let AttemptId { key, attempt_no } = held.attempt;
        let resources = held.resources;
        // Only the attempt's resources are known, so every other requirement is left empty.
        let class = self.sched.acquire_class(ClassSpec {
            owner: key.master,
            request: resources.into(),
            project_resources: Counted::default(),
            policy: Policy::default(),
            category: String::new(),
            place: String::new(),
            features: String::new(),
            server: 0,
            has_speculation: false,
            leased_max: None,
            submitter: String::new(),
            trust: muster_proto::protection::TrustFacts::default(),
            needs_permits: false,
            excluded: Vec::new(),
            time_need: None,
            start_interval: None,
            template: None,
            group: None,
        });
        self.sched.adopt(key, class, child);
        self.sched.release_class(class);
        self.by_task.insert(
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
    pub fn cancel(&mut self, cache: &mut Cache, links: &mut SiteLinks, key: TaskKey) {
        self.sched.forget(key);
        let Some(lease) = self.end(cache, links, key) else {
            return;
        };
        if let Some(link) = lease.holder().and_then(|child| links.children.link_of(child)) {
            let attempt_no = lease.attempt_no;
            links.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    /// Discards the task definitions that use a template, so that they are never sent to a child
    /// again. Attempts that a child runs continue as adopted leases, which need no definition.
    /// Leases that are still waiting go back to the parent.
    pub fn forget_tasks_of(
        &mut self,
        now: Time,
        cache: &mut Cache,
        links: &mut SiteLinks,
        master: MasterId,
        template_id: TemplateId,
    ) {
        let uses_template =
            |lease: &Lease| lease.assigned().is_some_and(|task| task.template_id == template_id);
        let leases = self.by_task.iter();
        let leases = leases.filter(|(key, lease)| key.master == master && uses_template(lease));
        let mut keys: Vec<TaskKey> = leases.map(|(key, _)| *key).collect();
        keys.sort_unstable();
        for key in keys {
            match self.by_task.get(&key).map(|lease| &lease.stage) {
                Some(&LeaseStage::Leased { child }) => {
                    if let Some(lease) = self.end(cache, links, key) {
                        self.adopt(child, &lease.to_held(now, key), lease.clock);
                    }
                }
                Some(
                    LeaseStage::Parked
                    | LeaseStage::Staging { .. }
                    | LeaseStage::Waiting { .. }
                    | LeaseStage::Ready,
                ) => {
                    self.end_as_lost(cache, links, key, Loss::Evicted);
                }
                Some(LeaseStage::Arriving) | None => {}
            }
        }
    }

    /// Ends a lease, and releases its inputs.
    pub fn end(&mut self, cache: &mut Cache, links: &mut SiteLinks, key: TaskKey) -> Option<Lease> {
        self.sched.remove(key);
        self.sched.forget_moves(key);
        // Keep the lease in `by_task` for now, because the next two calls look it up.
        self.end_speculative_execution(links, key);
        self.unpin_inputs(cache, key);
        if self.min_disk_bytes.remove(&key).is_some() {
            self.sched.forget_too_large(key);
        }
        let lease = self.by_task.remove(&key)?;
        self.admission.unpark(key);
        self.successors.end_waits(&self.by_task, key, &lease);
        if let LeaseStage::Waiting { child: Some(child) } = lease.stage {
            self.arrivals.end_arrival(&mut links.children, child, key);
        }
        Some(lease)
    }

    /// Ends a lease whose attempt was lost, and reports the loss to the parent. A lease ahead that
    /// has not started is reported as returned instead.
    pub fn end_as_lost(
        &mut self,
        cache: &mut Cache,
        links: &mut SiteLinks,
        key: TaskKey,
        mut loss: Loss,
    ) {
        if let Some(&LeaseStage::Waiting { child: Some(child) }) =
            self.by_task.get(&key).map(|lease| &lease.stage)
        {
            self.cancel_at(links, child, key);
        }
        let Some(lease) = self.end(cache, links, key) else {
            return;
        };
        let has_started = matches!(lease.stage, LeaseStage::Leased { .. } | LeaseStage::Arriving);
        if lease.is_ahead() && !has_started {
            loss = Loss::Returned;
        }
        if loss != Loss::Returned {
            self.counts.add_loss(loss);
        }
        links.report(key, lease.attempt_no, AttemptEnd::Lost(loss));
        // Remember a started attempt in case the report never reaches the master. The exception is
        // an attempt that was merely returned to a connected parent.
        if has_started && (loss != Loss::Returned || links.parents.link_to(key.master).is_none()) {
            self.unconfirmed_ends.push(UnconfirmedEnd { key, lease, end: EarlyEnd::Lost(loss) });
        }
    }

    /// Returns whether a lease that a child gave back may be assigned to another child. Adopted and
    /// revoked leases may not.
    pub fn may_place_again(&self, policy: &SitePolicy, key: TaskKey) -> bool {
        policy.is_open()
            && self
                .by_task
                .get(&key)
                .is_some_and(|lease| lease.assigned().is_some() && !lease.is_revoked)
    }

    /// Returns whether `child` holds the lease for this attempt.
    pub fn is_leased(&self, attempt: AttemptId, child: ChildId) -> bool {
        let lease = self.by_task.get(&attempt.key);
        lease.is_some_and(|lease| {
            lease.attempt_no == attempt.attempt_no && lease.stage == LeaseStage::Leased { child }
        })
    }

    /// Returns whether the task's current lease is for this attempt.
    pub fn has_lease(&self, attempt: AttemptId) -> bool {
        let lease = self.by_task.get(&attempt.key);
        lease.is_some_and(|lease| lease.attempt_no == attempt.attempt_no)
    }

    /// Cancels the leased attempt at `child`, if the child is connected. The lease is kept.
    pub fn cancel_at(&self, links: &mut SiteLinks, child: ChildId, key: TaskKey) {
        if let (Some(link), Some(lease)) = (links.children.link_of(child), self.by_task.get(&key)) {
            let attempt_no = lease.attempt_no;
            links.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    /// Ends a task's speculative execution, if there is one.
    pub fn end_speculative_execution(&mut self, links: &mut SiteLinks, key: TaskKey) {
        if let Some(child) = self.sched.end_speculative_copy(key) {
            self.cancel_at(links, child, key);
        }
    }

    /// Replaces a task's original execution with its speculative execution. Returns `false` if it
    /// has none.
    pub fn promote_speculative_execution(&mut self, key: TaskKey) -> bool {
        let child = self.sched.end_original_lease(key);
        if let (Some(child), Some(lease)) = (child, self.by_task.get_mut(&key)) {
            lease.stage = LeaseStage::Leased { child };
        }
        child.is_some()
    }

    /// Lets the cache evict a lease's inputs. They can be fetched from the parent again.
    pub fn unpin_inputs(&mut self, cache: &mut Cache, key: TaskKey) {
        if let Some(lease) = self.by_task.get_mut(&key)
            && std::mem::take(&mut lease.pins_inputs)
            && let Some(task) = lease.assigned()
        {
            cache.release_inputs(key, &task.template, &task.body);
        }
    }

    /// Parks a lease that no child holds until there is free disk space, and unpins its inputs.
    pub fn park(&mut self, cache: &mut Cache, key: TaskKey) {
        self.unpin_inputs(cache, key);
        self.sched.remove(key);
        if let Some(lease) = self.by_task.get_mut(&key) {
            lease.stage = LeaseStage::Parked;
            self.admission.park(key);
        }
    }

    /// Returns whether this attempt was forwarded to the foreman `child` as a lease ahead.
    pub fn is_forwarded(&self, attempt: AttemptId, child: ChildId) -> bool {
        let stage = LeaseStage::Waiting { child: Some(child) };
        self.has_lease(attempt) && self.by_task[&attempt.key].stage == stage
    }

    /// Asserts that each lease is in the queue for its stage. Also asserts that messages for a
    /// master go to the parent from which that master's tasks came.
    pub fn check(&self, parents: &ParentLinks, spool: &Spool) {
        self.by_task.iter().for_each(|(key, lease)| self.check_lease(*key, lease));
        for (attempt, _) in self.arrivals.iter() {
            assert!(
                !spool.results.contains_key(attempt),
                "{attempt} is arriving or spooled, not both"
            );
        }
        for (master, peer) in &spool.parent_by_master {
            let link = parents.link_of(peer);
            assert_eq!(
                parents.link_to(*master),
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
