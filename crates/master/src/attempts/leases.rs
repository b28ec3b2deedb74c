//! Leases tasks to children, and stops or cancels their attempts.
//!
//! A task normally passes through three stages: `Ready` in the scheduler's queue, `Leased` to a
//! child, and `Arriving` while its result is downloaded.
//!
//! A task can also be leased ahead (stage `Ahead`).

use std::collections::BTreeMap;

use muster_bookkeeping::{
    ArrivingResult, Assignment, AttemptCounts, ChildRegistry, Outbox, RecallTimer, RunClock,
};
use muster_proto::limits::PLACEMENTS_PER_CALL_MAX;
use muster_proto::machine::Deadline;
use muster_proto::task::FileRef;
use muster_proto::wire::Assigned;
use muster_proto::{AttemptId, AttemptNo, LinkId, Span, TaskId, TaskKey, Time};
use muster_sched::{ChildId, PlacementProgress, Scheduler, TaskInputs};

use crate::attempts::ahead_table::LeasesAhead;
use crate::attempts::arrivals::Arrivals;
use crate::attempts::data_writes::DataWrites;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};
use crate::attempts::project_resources::without_project_resources;
use crate::attempts::reserves::Reserves;
use crate::attempts::returned_attempts::RefusedAttempts;
use crate::attempts::stopping::StoppingTasks;
use crate::attempts::variants::Variants;
use crate::chains::dependents::Dependents;
use crate::chains::recompute::update_inputs;
use crate::files::Sites;
use crate::journal::MasterJournal;
use crate::views::event_log::log_started;
use crate::views::history::{TaskEvent, TaskHistory};
use crate::{DurableState, Effect, MasterEvent, OpenTask};

/// The stage of each task, the scheduler, and the children that hold the leases.
#[derive(Debug)]
pub(crate) struct Leases {
    pub sched: Scheduler,
    pub children: ChildRegistry,
    /// The frames to send to children on the next tick.
    pub outbox: Outbox,
    /// The reported results whose files are being downloaded.
    pub arrivals: Arrivals,
    /// The results whose outputs are being written to site storage.
    pub writes: DataWrites,
    pub ahead: LeasesAhead,
    /// The waiting tasks that each site may start while the master is unreachable.
    pub reserves: Reserves,
    pub history: TaskHistory,
    /// The files that the master's store cannot read for now.
    pub unreadable: std::collections::BTreeSet<muster_proto::Digest>,
    pub(super) tasks: LiveTasks,
    pub(super) counts: AttemptCounts,
    pub(super) refused: RefusedAttempts,
    pub(super) stopping: StoppingTasks,
    pub(super) recall_timer: RecallTimer,
}

impl Leases {
    pub fn new(sched: Scheduler, reserves: Reserves) -> Leases {
        Leases {
            sched,
            reserves,
            children: ChildRegistry::default(),
            outbox: Outbox::default(),
            arrivals: Arrivals::default(),
            writes: DataWrites::default(),
            ahead: LeasesAhead::default(),
            history: TaskHistory::default(),
            unreadable: Default::default(),
            tasks: LiveTasks::default(),
            counts: AttemptCounts::default(),
            refused: RefusedAttempts::default(),
            stopping: StoppingTasks::default(),
            recall_timer: RecallTimer::default(),
        }
    }

    /// Returns whether a task must start no attempt, because a user has put it on hold or one of
    /// its inputs cannot be read.
    pub fn is_withheld(&self, state: &DurableState, task: TaskId) -> bool {
        state.held.contains(task)
            || !self.unreadable.is_empty()
                && state.inputs(task).any(|input| self.unreadable.contains(&input.file.digest))
    }

    pub fn tasks(&self) -> &LiveTasks {
        &self.tasks
    }

    pub fn counts(&self) -> &AttemptCounts {
        &self.counts
    }

    pub fn stopping(&self) -> &StoppingTasks {
        &self.stopping
    }

    /// Borrows the state of the children that the `files` module needs.
    pub fn sites(&mut self) -> Sites<'_> {
        Sites {
            children: &self.children,
            sched: &mut self.sched,
            outbox: &mut self.outbox,
            arrivals: &mut self.arrivals,
        }
    }

    /// Returns the time at which tasks are placed or recalled next.
    pub fn placement_deadline(&self) -> Option<Deadline> {
        let deadlines = [self.recall_timer.deadline(), self.sched.deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Leases a bounded number of ready tasks to children with free slots.
    pub fn place_tasks(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        variants: &Variants,
        dependents: &Dependents,
        out: &mut Vec<Effect>,
    ) -> PlacementProgress {
        let mut placements = Vec::new();
        let inputs = OpenTaskInputs(journal.state());
        let progress = self.sched.place(PLACEMENTS_PER_CALL_MAX, &inputs, &mut placements);
        let mut batches: BTreeMap<ChildId, Vec<Assigned>> = BTreeMap::new();
        for placement in placements {
            let task = placement.key.task;
            let child = placement.child;
            // If a lost input has been recomputed, switch the task to the new file. A task with a
            // checkpoint is the exception: it tries its original inputs first, because a cache may
            // still have them.
            let state = journal.state();
            if !state.recomputed.is_empty() && state.saved_time(task) == Span::ZERO {
                update_inputs(journal, &self.tasks, task, out);
            }
            let state = journal.state();
            // This task gets a new attempt. Withdraw any successors that were leased ahead, because
            // they wait for its previous attempt.
            self.withdraw_successors(state, task);
            if dependents.is_watched(task) {
                self.ahead.check_successors_of(task);
            }
            let Some(open_task) = state.open.get(&task) else {
                continue;
            };
            let attempt_no = self.number_lease(state, task, child);
            let live = self.tasks.or_default(task);
            live.clock = RunClock::start(now, open_task.body.saved_time());
            live.stage = TaskStage::Leased { attempt_no, child };
            self.counts.add_lease();
            self.history.add(now, task, TaskEvent::Leased(attempt_no, child));
            let assigned =
                self.build_assigned(variants, state.attempt(task, attempt_no), open_task);
            batches.entry(child).or_default().push(assigned);
        }
        for (child, tasks) in batches {
            let started = tasks.iter().map(|assigned| assigned.task);
            log_started(journal, &self.children, child, started, out);
            self.assign(journal, variants, child, tasks, out);
        }
        progress
    }

    /// Returns what a child needs to run an attempt at a leased task.
    ///
    /// The result names the task's template, or a variant.
    pub(super) fn build_assigned(
        &self,
        variants: &Variants,
        attempt: AttemptId,
        open_task: &OpenTask,
    ) -> Assigned {
        let variant = if variants.is_empty() { None } else { self.sched.template_of(attempt.key) };
        let mut body = open_task.body.clone();
        // Tell the child how often the task was moved away from a host that could not run it.
        if let moves @ 1.. = self.sched.moves_of(attempt.key) {
            body.progress.get_or_insert_default().moves = moves;
        }
        // Only the master counts project-wide resources such as licences, so tell the site not to
        // restart the task itself.
        if self.sched.uses_project_resources(attempt.key) {
            body.progress.get_or_insert_default().is_counted = true;
        }
        if self.sched.awaits_inputs(attempt.key) {
            body.progress.get_or_insert_default().reports_start = true;
        }
        Assigned {
            task: attempt.key.task,
            attempt_no: attempt.attempt_no,
            template: variant
                // Ignore a variant that is not derived from the task's current template.
                .filter(|variant| variants.origin(*variant) == open_task.template)
                .unwrap_or(open_task.template),
            body,
        }
    }

    /// Sends attempts to a child, with the templates that the child lacks.
    pub fn assign(
        &mut self,
        journal: &mut MasterJournal,
        variants: &Variants,
        child: ChildId,
        tasks: Vec<Assigned>,
        out: &mut Vec<Effect>,
    ) {
        self.record_lessee(journal, child, out);
        variants.record_numbers(journal, out);
        let state = journal.state();
        let is_foreman = self.sched.is_foreman(child);
        let task_ids = tasks.iter().map(|task| task.task);
        let assignment = Assignment {
            usage_elsewhere: self.sched.usage_elsewhere(state.master, child),
            // The tasks that only a few of the project's workers can run.
            scarce: task_ids
                .filter(|task| is_foreman && self.sched.is_scarce(state.key(*task)))
                .collect(),
            master: state.master,
            epoch: state.epoch,
            tasks,
        };
        let template_of = |task: &Assigned| {
            let shared = state.templates.get(&task.template).map(|shared| &shared.template);
            shared
                .or_else(|| variants.get(task.template))
                .map(|template| without_project_resources(template, self.sched.project_resources()))
        };
        // The frame is sent only after the journal is durable up to this position.
        let gate_lsn = journal.position().assign_after();
        self.children.assign(child, assignment, template_of, gate_lsn, out);
    }

    /// Journals that a child may hold leases, before its first task is sent. A restarted master
    /// waits only for the journaled children to report their attempts.
    pub(super) fn record_lessee(
        &mut self,
        journal: &mut MasterJournal,
        child: ChildId,
        out: &mut Vec<Effect>,
    ) {
        let lessees = &journal.state().lessees;
        let lessee = self.children.unrecorded_lessee(child, |peer| lessees.contains(peer));
        if let Some(peer) = lessee {
            journal.record_before_assignments(MasterEvent::Leased(peer), out);
        }
    }

    /// Cancels the attempt of a finished or cancelled task, without counting a lost attempt.
    pub fn cancel_attempt(&mut self, state: &DurableState, task: TaskId) {
        let key = state.key(task);
        self.end_speculative_execution(key);
        self.sched.forget(key);
        let Some(live) = self.tasks.remove(task) else {
            return;
        };
        if let Some((attempt_no, child)) = self.end_stage(state, task, live.stage)
            && let Some(link) = self.children.link_of(child)
        {
            self.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    /// Cancels an attempt, and remembers to refuse it if the child reports it again on this link.
    pub(super) fn refuse(&mut self, state: &DurableState, link: LinkId, attempt: AttemptId) {
        if state.open.contains_key(&attempt.key.task) {
            self.refused.add(link, attempt);
        }
        self.outbox.cancel(link, attempt);
    }

    /// Tells a running task to exit gracefully. Returns whether a new stop request was sent.
    pub fn stop_attempt(&mut self, now: Time, state: &DurableState, task: TaskId) -> bool {
        let Some((attempt_no, child)) = self.tasks.lease_of(task) else {
            return false;
        };
        let (Some(link), Some((template, _))) =
            (self.children.link_of(child), state.task_with_template(task))
        else {
            return false;
        };
        // Do not stop a task gracefully while its predecessors are open, because the work that it
        // saves may never be accepted.
        if self.stopping.contains(task) || state.is_dependent(task) {
            return false;
        }
        self.end_speculative_execution(state.key(task));
        self.stopping.add(now, task, template.grace_time());
        self.outbox.stop(link, state.attempt(task, attempt_no));
        self.history.add(now, task, TaskEvent::Cancelled);
        true
    }

    /// Takes the tasks whose graceful stop has ended without a result: the attempt was lost, or did
    /// not exit in time.
    pub fn take_stopped(&mut self, now: Time, state: &DurableState) -> Vec<TaskId> {
        self.stopping.take_finished(now, state, &self.tasks)
    }

    /// Cleans up after a task leaves the `Ahead` or `Arriving` stage. Returns the stage's attempt
    /// and child, if it has them.
    pub(super) fn end_stage(
        &mut self,
        state: &DurableState,
        task: TaskId,
        stage: TaskStage,
    ) -> Option<(AttemptNo, ChildId)> {
        match &stage {
            TaskStage::Ready | TaskStage::Leased { .. } => {}
            TaskStage::Ahead { attempt_no, child } => {
                self.ahead.remove(task, *child);
                self.reserves.withdraw(state, task);
                self.children.release_without_slot(*child, state.key(task));
                if let Some(live) = self.tasks.get_mut(task) {
                    // The attempt never started, so count it as returned. Skip an attempt from
                    // before the master's last restart (an earlier epoch), because the counters
                    // were reset then.
                    live.returned += u32::from(attempt_no.epoch == state.epoch);
                }
            }
            TaskStage::Arriving { attempt_no, result } => {
                self.end_arrival(state.attempt(task, *attempt_no), result)
            }
        }
        stage.attempt()
    }

    /// Cleans up after a result has been downloaded or is no longer wanted.
    pub(super) fn end_arrival(&mut self, attempt: AttemptId, result: &ArrivingResult) {
        let key = attempt.key;
        if let Some(speculative_child) = self.sched.end_speculative_copy(key)
            && let Some(link) = self.children.link_of(speculative_child)
        {
            self.outbox.cancel(link, attempt);
        }
        self.children.release_without_slot(result.child, key);
        self.arrivals.end(key.task, result);
        self.sched.abandon_upload(key);
        self.writes.remove(key.task);
    }

    /// Checks that the stages agree with the scheduler and the counters.
    pub fn check(&self, state: &DurableState) {
        let mut arriving = 0;
        let mut leased = 0;
        let mut ahead = 0;
        for (task, live) in self.tasks.iter() {
            assert!(state.open.contains_key(&task), "{task} is live and has its outcome");
            let holder = self.sched.child_of(state.key(task));
            match &live.stage {
                TaskStage::Ready => assert_eq!(holder, None, "{task} is not leased"),
                TaskStage::Ahead { .. } => {
                    ahead += 1;
                    assert_eq!(holder, None, "{task} has no slot");
                }
                TaskStage::Arriving { .. } => {
                    arriving += 1;
                    let is_holding = self.arrivals.holds_slot(task);
                    leased += u64::from(is_holding);
                    assert_eq!(holder.is_some(), is_holding, "{task} has a slot only to continue");
                }
                TaskStage::Leased { child, .. } => {
                    leased += 1;
                    assert_eq!(holder, Some(*child), "{task} is leased");
                }
            }
        }
        assert_eq!(arriving, self.arrivals.count(), "arriving results are counted");
        assert_eq!(ahead, self.ahead.len(), "leases ahead are counted");
        let scheduler_leased = self.sched.counts().leased;
        assert_eq!(leased, scheduler_leased, "only open tasks are leased");
    }
}

/// Gives the scheduler the inputs of open tasks.
struct OpenTaskInputs<'a>(&'a DurableState);

impl TaskInputs for OpenTaskInputs<'_> {
    fn for_each_input(&self, key: TaskKey, visit: &mut dyn FnMut(FileRef)) {
        let inputs = self.0.inputs(key.task);
        inputs.for_each(|input| visit(input.file));
    }
}
