//! Leases: hands tasks to children, and takes them back.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::limits::{LOSSES_PER_TASK_MAX, PLACEMENTS_PER_CALL_MAX};
use muster_proto::outcome::{Failure, Loss, Outcome, OutcomeKind};
use muster_proto::wire::{Assigned, HeldAttempt};
use muster_proto::{AttemptId, AttemptNo, Span, TaskId, TemplateId, Time};
use muster_sched::{ArrivingResult, Assignment, ChildId, PlacementProgress, QueueEnd, RunClock};

use crate::attempts::project_resources::for_children;
use crate::attempts::suspects::WorkerEnds;
use crate::views::history::TaskEvent;
use crate::views::task_list::LogEvent;
use crate::{Effect, Master, MasterEvent, OpenTask, OpenTaskInputs};

/// The live state of an open task. A task without one has not been tried in this epoch.
#[derive(Debug, Default)]
pub(crate) struct LiveTask {
    /// Attempts leased in this epoch.
    pub attempts: u32,
    /// Those of them that a child has returned before they had begun.
    pub returned: u32,
    /// The variant of its template by which it runs since an attempt has lacked something.
    pub variant: Option<TemplateId>,
    /// Attempts in a row that asked to be continued and saved nothing.
    pub stalls: u8,
    /// The run time of the leased attempt.
    pub clock: RunClock,
    /// The same of its speculative run, while it has one.
    pub speculative_clock: RunClock,
    /// Attempts that were lost in this epoch.
    pub losses: u32,
    /// Workers that have ended with it.
    pub worker_ends: WorkerEnds,
    /// The last attempt that was aborted as a straggler, or whose result was acknowledged. No run of it is adopted.
    pub closed: Option<AttemptNo>,
    pub stage: TaskStage,
}

/// The place of a task without an outcome.
#[derive(Debug, Default)]
pub(crate) enum TaskStage {
    /// In the scheduler's queue, or kept from it until recovery is over.
    #[default]
    Ready,
    /// Held by the site of its open predecessors, without a slot.
    Ahead {
        attempt_no: AttemptNo,
        child: ChildId,
    },
    /// Held by a child.
    Leased {
        attempt_no: AttemptNo,
        child: ChildId,
    },
    /// Ended at a child. The files of its result are being fetched, or its predecessors are open.
    Arriving {
        attempt_no: AttemptNo,
        result: Box<ArrivingResult>,
    },
}

impl TaskStage {
    /// Returns the attempt that is under way, and its child.
    pub fn attempt(&self) -> Option<(AttemptNo, ChildId)> {
        match self {
            TaskStage::Ready => None,
            TaskStage::Ahead { attempt_no, child } | TaskStage::Leased { attempt_no, child } => {
                Some((*attempt_no, *child))
            }
            TaskStage::Arriving { attempt_no, result } => Some((*attempt_no, result.child)),
        }
    }
}

impl LiveTask {
    /// Returns the number of attempts that a child may have begun.
    pub fn begun_attempts(&self) -> u32 {
        let waiting = matches!(self.stage, TaskStage::Ahead { .. });
        self.attempts
            .saturating_sub(self.returned + u32::from(waiting))
    }
}

impl Master {
    /// Returns what a child needs to run an attempt at a leased task.
    pub(crate) fn assigned(
        &self,
        task: TaskId,
        attempt_no: AttemptNo,
        open: &OpenTask,
    ) -> Assigned {
        let variant = if self.variants.is_empty() {
            None
        } else {
            self.sched.template_of(self.key(task))
        };
        Assigned {
            task,
            attempt_no,
            template: variant
                .filter(|it| self.variants.origin(*it) == open.template)
                .unwrap_or(open.template),
            body: open.body.clone(),
        }
    }

    /// Leases ready tasks to children with free slots.
    pub(crate) fn place_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        let mut placements = Vec::new();
        let inputs = OpenTaskInputs(&self.state);
        let progress = self
            .sched
            .place(PLACEMENTS_PER_CALL_MAX, &inputs, &mut placements);
        if progress == PlacementProgress::BudgetSpent {
            self.needs_tick = true;
        }
        let mut batches: BTreeMap<ChildId, Vec<Assigned>> = BTreeMap::new();
        for placement in placements {
            let (task, child) = (placement.key.task, placement.child);
            // A task with a checkpoint tries its lost inputs first: a cache may still have them.
            if !self.state.recomputed.is_empty()
                && self
                    .state
                    .open
                    .get(&task)
                    .is_some_and(|it| it.body.saved_time() == Span::ZERO)
            {
                self.update_inputs(task, out);
            }
            self.withdraw_successors(task);
            if self.dependents.is_awaited(task) {
                self.ahead.add_leader(task);
            }
            let Some(open) = self.state.open.get(&task) else {
                continue;
            };
            let live = self.live_tasks.or_default(task);
            live.attempts += 1;
            live.clock = RunClock::start(now, open.body.saved_time());
            let attempt_no = AttemptNo {
                epoch: self.state.epoch,
                n: live.attempts,
            };
            live.stage = TaskStage::Leased { attempt_no, child };
            self.attempts.add_lease();
            self.history
                .add(now, task, TaskEvent::Leased(attempt_no, child));
            let assigned = self.assigned(task, attempt_no, open);
            batches.entry(child).or_default().push(assigned);
        }
        for (child, tasks) in batches {
            self.log_started(child, tasks.iter().map(|it| it.task), out);
            self.assign(child, tasks, out);
        }
    }

    pub(crate) fn assign(&mut self, child: ChildId, tasks: Vec<Assigned>, out: &mut Vec<Effect>) {
        self.record_lessee(child, out);
        self.record_template_numbers(out);
        let assignment = Assignment {
            master: self.state.master,
            epoch: self.state.epoch,
            tasks,
        };
        let (templates, variants) = (&self.state.templates, &self.variants);
        let template_of = |task: &Assigned| {
            let shared = templates.get(&task.template).map(|shared| &shared.template);
            shared
                .or_else(|| variants.get(task.template))
                .map(|template| for_children(template, self.sched.project_resources()))
        };
        let after = self.journal.assign_after();
        self.children
            .assign(child, assignment, template_of, after, out);
    }

    /// Records that a child may hold leases, before its first task leaves.
    pub(crate) fn record_lessee(&mut self, child: ChildId, out: &mut Vec<Effect>) {
        let lessees = &self.state.lessees;
        let lessee = self
            .children
            .unrecorded_lessee(child, |peer| lessees.contains(peer));
        if let Some(peer) = lessee {
            self.record_before_assignments(MasterEvent::Leased(peer), out);
        }
    }

    /// Leases an attempt to the child that holds it already.
    pub(crate) fn adopt(
        &mut self,
        now: Time,
        child: ChildId,
        held: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let AttemptId { key, attempt_no } = held.attempt;
        let template = self.variant_for(key.task);
        let Some(class) = template.and_then(|template| self.class_of(template)) else {
            return;
        };
        // The child may have been away for so long that it is no recorded lessee any more.
        self.record_lessee(child, out);
        self.children.mark_held(child, key);
        self.sched.adopt(key, class, child);
        if held.run_time > Span::ZERO {
            self.sched.mark_started(now, key);
        }
        let live = self.live_tasks.or_default(key.task);
        live.stage = TaskStage::Leased { attempt_no, child };
        live.clock = RunClock::start(now, held.run_time);
        self.history
            .add(now, key.task, TaskEvent::Adopted(attempt_no, child));
        self.note_predecessor_at(key.task, child);
        self.ahead.add_leader(key.task);
    }

    /// Ends the current attempt of a task without an outcome. The task goes back to the head of its queue, or is given up
    /// after too many losses.
    pub(crate) fn lose_attempt(
        &mut self,
        now: Time,
        task: TaskId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) {
        if self.go_on_with_speculative_run(now, task, loss) {
            return;
        }
        let key = self.key(task);
        let is_aborted = loss == Loss::Evicted && self.sched.is_aborted(key);
        let loss = if is_aborted { Loss::FastAbort } else { loss };
        let Some(live) = self.live_tasks.get_mut(&task) else {
            return;
        };
        match live.stage {
            TaskStage::Ready => return,
            TaskStage::Ahead { .. } => return self.take_back_successor(now, task),
            TaskStage::Leased { .. } | TaskStage::Arriving { .. } => {}
        }
        let stage = std::mem::take(&mut live.stage);
        live.losses += u32::from(loss.is_charged());
        let attempts = live.begun_attempts();
        let is_exhausted = live.losses >= LOSSES_PER_TASK_MAX || live.worker_ends.prove_guilt();
        let Some((attempt_no, child)) = self.end_stage(task, stage) else {
            return;
        };
        if loss == Loss::NotServed {
            self.sched.exclude(child, key);
        }
        self.sched.note_loss(now, key, loss);
        // Not `forget`: the scheduler remembers how often the task was aborted.
        self.sched.remove(key);
        // A task that is returned because it is being cancelled is not repeated.
        if !self.cancellations.is_stopping(task) {
            self.attempts.add_loss(loss);
            let cause = loss.as_str();
            self.log(LogEvent::Repeated { task, cause }, out);
        }
        self.history
            .add(now, task, TaskEvent::Lost(attempt_no, loss));
        // Inputs that do not count may be the cause.
        if is_exhausted && !self.state.is_dependent(task) {
            let outcome = Outcome {
                task,
                kind: OutcomeKind::GivenUp(Failure::LostTooOften),
                attempts,
                site: Arc::default(),
                output_dir: None,
                mixed_input: None,
            };
            self.account(now, vec![outcome], out);
        } else {
            self.requeue(task, Some(child));
        }
    }

    /// Releases what a task has held without a slot. Returns the attempt that was under way, and its child.
    pub(crate) fn end_stage(
        &mut self,
        task: TaskId,
        stage: TaskStage,
    ) -> Option<(AttemptNo, ChildId)> {
        match &stage {
            TaskStage::Ready | TaskStage::Leased { .. } => {}
            TaskStage::Ahead { attempt_no, child } => {
                self.ahead.remove(task, *child);
                self.children.release_without_slot(*child, self.key(task));
                if let Some(live) = self.live_tasks.get_mut(&task) {
                    live.returned += u32::from(attempt_no.epoch == self.state.epoch);
                }
            }
            TaskStage::Arriving { result, .. } => self.end_arrival(task, result),
        }
        stage.attempt()
    }

    /// Puts an open task back at the head of its queue. During recovery a task of an earlier epoch waits until no child can
    /// hold another attempt at it.
    pub(crate) fn requeue(&mut self, task: TaskId, avoid: Option<ChildId>) {
        let stage = self.live_tasks.get(&task).map(|live| &live.stage);
        if !matches!(stage, None | Some(TaskStage::Ready)) {
            return;
        }
        self.withdraw_successors(task);
        if self.state.is_dependent(task) {
            return;
        }
        if self.is_recovering(task) {
            return self.avoid_after_recovery(task, avoid);
        }
        if self.state.open.contains_key(&task) && !self.holds_back(task, avoid) {
            self.enqueue(task, QueueEnd::Front, avoid);
        }
    }

    /// Puts an open task into the queue of the template by which it runs next.
    pub(crate) fn enqueue(&mut self, task: TaskId, end: QueueEnd, avoid: Option<ChildId>) {
        if let Some(class) = self
            .variant_for(task)
            .and_then(|template| self.class_of(template))
        {
            self.sched.enqueue(self.key(task), class, end, avoid);
        }
    }

    /// Cancels the attempt of a task that has its outcome or was cancelled; this counts as no loss.
    pub(crate) fn cancel_attempt(&mut self, task: TaskId) {
        self.end_speculative_run(task);
        let key = self.key(task);
        self.sched.forget(key);
        let Some(live) = self.live_tasks.remove(&task) else {
            return;
        };
        if let Some((attempt_no, child)) = self.end_stage(task, live.stage)
            && let Some(link) = self.children.link_of(child)
        {
            self.outbox.cancel(link, AttemptId { key, attempt_no });
        }
    }

    /// Returns the stage of a task that was tried in this epoch.
    pub(crate) fn stage_of(&self, task: TaskId) -> Option<&TaskStage> {
        self.live_tasks.get(&task).map(|live| &live.stage)
    }

    /// Whether `child` holds the current lease of the attempt's task, and for this attempt.
    pub(crate) fn is_leased(&self, attempt: AttemptId, child: ChildId) -> bool {
        match self
            .live_tasks
            .get(&attempt.key.task)
            .map(|live| &live.stage)
        {
            Some(TaskStage::Leased {
                attempt_no,
                child: holder,
            }) => *attempt_no == attempt.attempt_no && *holder == child,
            Some(TaskStage::Ready | TaskStage::Ahead { .. } | TaskStage::Arriving { .. })
            | None => false,
        }
    }

    pub(crate) fn check_leases(&self) {
        let (mut arriving, mut leased, mut ahead) = (0, 0, 0);
        for (task, live) in self.live_tasks.iter() {
            assert!(
                self.state.open.contains_key(&task),
                "{task} is live and has its outcome"
            );
            let holder = self.sched.child_of(self.key(task));
            match &live.stage {
                TaskStage::Ready => assert_eq!(holder, None, "{task} is not leased"),
                TaskStage::Ahead { .. } => {
                    ahead += 1;
                    assert_eq!(holder, None, "{task} has no slot");
                }
                TaskStage::Arriving { .. } => {
                    arriving += 1;
                    let is_holding = self.continuations.holding.contains(&task);
                    leased += u64::from(is_holding);
                    assert_eq!(
                        holder.is_some(),
                        is_holding,
                        "{task} has a slot only to continue"
                    );
                }
                TaskStage::Leased { child, .. } => {
                    leased += 1;
                    assert_eq!(holder, Some(*child), "{task} is leased");
                }
            }
        }
        assert_eq!(
            arriving,
            self.files.arriving_count(),
            "arriving results are counted"
        );
        assert_eq!(ahead, self.ahead.len(), "leases ahead are counted");
        let counted = self.sched.counts().leased;
        assert_eq!(leased, counted, "only open tasks are leased");
    }
}
