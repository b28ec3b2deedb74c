//! Follows the attempts that were leased ahead: gives them slots when their site may start them,
//! and withdraws those that follow a run which does not count.
//!
//! Nothing here decides whether a result counts. It only saves the time of runs that cannot.

use std::collections::BTreeMap;

use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, Span, TaskId, Time};
use muster_sched::{ChildId, QueueEnd, RunClock};

use crate::attempts::leases::TaskStage;
use crate::views::history::TaskEvent;
use crate::views::task_list::LogEvent;
use crate::{Effect, Master};

impl Master {
    /// Returns the child that holds an attempt at a task, or its result.
    pub(crate) fn holder_of(&self, task: TaskId) -> Option<ChildId> {
        Some(self.live_tasks.get(&task)?.stage.attempt()?.1)
    }

    /// Whether `child` holds this attempt ahead, without a slot.
    pub(crate) fn is_leased_ahead(&self, attempt: AttemptId, child: ChildId) -> bool {
        let stage = self.live_tasks.get(&attempt.key.task).map(|it| &it.stage);
        stage.is_some_and(|stage| {
            matches!(stage, TaskStage::Ahead { .. })
                && stage.attempt() == Some((attempt.attempt_no, child))
        })
    }

    /// Whether the attempt at a task has reported anything but success.
    pub(crate) fn has_failed(&self, task: TaskId) -> bool {
        self.reported_success(task) == Some(false)
    }

    /// Whether all open predecessors of a task have reported their success.
    pub(crate) fn have_reported(&self, task: TaskId) -> bool {
        let mut awaited = self.state.awaited_by(task).iter();
        awaited.all(|it| self.reported_success(*it) == Some(true))
    }

    fn reported_success(&self, task: TaskId) -> Option<bool> {
        let TaskStage::Arriving { result, .. } = &self.live_tasks.get(&task)?.stage else {
            return None;
        };
        Some(result.ran.result.is_ok())
    }

    /// Notes that `child` has the run of a task that is to count, which has succeeded or may still.
    pub(crate) fn note_predecessor_at(&mut self, task: TaskId, child: ChildId) {
        for successor in Vec::from_iter(self.state.successors_of(task)) {
            if self.holder_of(successor) == Some(child) {
                self.ahead.starting.insert(successor);
            } else if self.withdraw(successor) {
                self.withdraw_successors(successor);
            }
        }
    }

    /// Gives slots to the leases ahead that their sites may have started.
    ///
    /// Tasks that wait get the free slots first, so that chains do not keep a site to themselves. A
    /// site that has too many tasks then returns the successors that have not begun.
    pub(crate) fn start_successors(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.ahead.starting.is_empty() {
            return;
        }
        if !self.is_draining {
            self.place_tasks(now, out);
        }
        let mut surplus: BTreeMap<ChildId, Vec<TaskId>> = BTreeMap::new();
        for task in std::mem::take(&mut self.ahead.starting) {
            if self.have_reported(task)
                && let Some(child) = self.give_slot(now, task, out)
                && self.sched.is_oversubscribed(child)
            {
                surplus.entry(child).or_default().push(task);
            }
        }
        if surplus.is_empty() || now < self.ahead.next_recall {
            return;
        }
        self.ahead.next_recall = now + RECALL_INTERVAL;
        for (child, tasks) in surplus {
            let is_wanted = self.sched.waiting_priority(child).is_some()
                || self.sched.has_free_slot_for(self.key(tasks[0]));
            for tasks in tasks.chunks(RECALLED_MAX).filter(|_| is_wanted) {
                self.send_recall(child, tasks, out);
            }
        }
    }

    /// Makes a lease ahead an ordinary lease. Returns its child, if the task had such a lease.
    pub(crate) fn give_slot(
        &mut self,
        now: Time,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<ChildId> {
        let TaskStage::Ahead { attempt_no, child } = self.live_tasks.get(&task)?.stage else {
            return None;
        };
        let template = self.variant_for(task)?;
        let (class, key) = (self.class_of(template)?, self.key(task));
        let live = self.live_tasks.or_default(task);
        live.stage = TaskStage::Leased { attempt_no, child };
        live.clock = RunClock::start(now, Span::ZERO);
        self.ahead.remove(task, child);
        self.ahead.add_leader(task);
        self.children.release_without_slot(child, key);
        self.sched.adopt(key, class, child);
        self.sched.note_start_ahead(child);
        if attempt_no.epoch == self.state.epoch {
            self.attempts.add_lease();
        }
        self.history
            .add(now, task, TaskEvent::Leased(attempt_no, child));
        self.log_started(child, [task], out);
        Some(child)
    }

    /// Leases an attempt at a dependent task to the child that lists it, if that holds the open
    /// predecessors too. Returns whether it has.
    pub(crate) fn adopt_ahead(
        &mut self,
        now: Time,
        child: ChildId,
        held: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) -> bool {
        let AttemptId { key, attempt_no } = held.attempt;
        let mut awaited = self.state.awaited_by(key.task).iter();
        let is_closed =
            { self.live_tasks.get(&key.task) }.is_some_and(|it| it.closed == Some(attempt_no));
        if is_closed
            || self.holder_of(key.task).is_some()
            || !awaited.all(|it| self.holder_of(*it) == Some(child))
        {
            return false;
        }
        self.record_lessee(child, out);
        self.children.mark_held(child, key);
        self.hold_ahead(key.task, attempt_no, child);
        self.history
            .add(now, key.task, TaskEvent::Adopted(attempt_no, child));
        if held.run_time > Span::ZERO {
            self.give_slot(now, key.task, out);
            self.live_tasks.or_default(key.task).clock = RunClock::start(now, held.run_time);
        }
        true
    }

    /// Drops the attempt of a task that has followed a run which does not count. It runs again.
    pub(crate) fn discard_attempt(&mut self, now: Time, attempt: AttemptId, out: &mut Vec<Effect>) {
        let task = attempt.key.task;
        self.withdraw(task);
        self.live_tasks.or_default(task).closed = Some(attempt.attempt_no);
        self.history
            .add(now, task, TaskEvent::Discarded(attempt.attempt_no));
        let cause = "predecessor";
        self.log(LogEvent::Repeated { task, cause }, out);
        self.requeue(task, None);
    }

    /// Takes back an attempt that was leased ahead and has not begun.
    pub(crate) fn take_back_successor(&mut self, now: Time, task: TaskId) {
        let Some(live) = self.live_tasks.get_mut(&task) else {
            return;
        };
        let stage = std::mem::take(&mut live.stage);
        let had_slot = matches!(stage, TaskStage::Leased { .. });
        let Some((attempt_no, _)) = self.end_stage(task, stage) else {
            return;
        };
        if had_slot && attempt_no.epoch == self.state.epoch {
            self.live_tasks.or_default(task).returned += 1;
            self.attempts.undo_lease();
        }
        self.sched.forget(self.key(task));
        self.history.add(now, task, TaskEvent::Returned(attempt_no));
        self.withdraw_successors(task);
        if !self.is_recovering(task) && !self.state.is_dependent(task) {
            self.enqueue(task, QueueEnd::Back, None);
        }
    }

    /// Withdraws all attempts that follow a task whose own attempt has ended without counting.
    pub(crate) fn withdraw_successors(&mut self, task: TaskId) {
        if self.state.successors.is_empty() {
            return;
        }
        let mut ended = vec![task];
        while let Some(task) = ended.pop() {
            let successors = Vec::from_iter(self.state.successors_of(task));
            ended.extend(successors.into_iter().filter(|it| self.withdraw(*it)));
        }
    }

    /// Cancels the attempt of a task, and keeps its counters. Returns whether it had one.
    fn withdraw(&mut self, task: TaskId) -> bool {
        let key = self.key(task);
        self.end_speculative_run(task);
        let stage = { self.live_tasks.get_mut(&task) }.map(|live| std::mem::take(&mut live.stage));
        let Some((attempt_no, child)) = stage.and_then(|stage| self.end_stage(task, stage)) else {
            return false;
        };
        self.sched.forget(key);
        if let Some(link) = self.children.link_of(child) {
            self.refuse(link, AttemptId { key, attempt_no });
        }
        true
    }
}

/// The least time between two recalls of successors. Each may cost a chain of new leases.
const RECALL_INTERVAL: Span = Span::millis(20);
/// Successors that are recalled in one frame.
const RECALLED_MAX: usize = 1_000;
