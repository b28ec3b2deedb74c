//! Tracks attempts that were leased ahead. A successor takes up a slot only once its predecessor
//! has succeeded. If the master does not accept the predecessor's result, it withdraws the
//! successor's attempt.
//!
//! This module does not decide whether a result is accepted. It only avoids spending time on
//! attempts whose results would be rejected.

use std::collections::BTreeMap;

use muster_bookkeeping::RunClock;
use muster_proto::{AttemptId, AttemptNo, Span, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::recall::send_recall;
use crate::journal::MasterJournal;
use crate::views::event_log::log_started;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LogEvent};

impl Leases {
    /// Returns the number of a new attempt at a task.
    pub fn number_attempt(&mut self, state: &DurableState, task: TaskId) -> AttemptNo {
        self.tasks.or_default(task).number_attempt(state.epoch)
    }

    /// Records that an attempt is leased ahead to `child`.
    pub fn hold_ahead(
        &mut self,
        state: &DurableState,
        task: TaskId,
        attempt_no: AttemptNo,
        child: ChildId,
    ) {
        self.ahead.add(state, task, child);
        self.tasks.or_default(task).stage = TaskStage::Ahead { attempt_no, child };
        self.children.hold_without_slot(child, state.key(task));
        self.ahead.check_successors_of(task);
        if self.tasks.have_predecessors_succeeded(state, task) {
            self.ahead.add_starting(task);
        }
    }

    /// Notes that `task` is running or has succeeded at `child`. Successors that were leased ahead
    /// to the same child may start. Successors at other children are withdrawn.
    pub(super) fn note_predecessor_at(
        &mut self,
        state: &DurableState,
        task: TaskId,
        child: ChildId,
    ) {
        self.withdraw_reserved_successors(state, task, Some(child));
        for successor in Vec::from_iter(state.successors_of(task)) {
            if self.tasks.holder_of(successor) == Some(child) {
                self.ahead.add_starting(successor);
            } else if self.withdraw(state, successor) {
                self.withdraw_successors(state, successor);
            }
        }
    }

    /// Withdraws the attempts of all transitive successors of a task whose attempt was not
    /// accepted.
    pub fn withdraw_successors(&mut self, state: &DurableState, task: TaskId) {
        if state.successors.is_empty() {
            return;
        }
        let mut to_visit = vec![task];
        while let Some(task) = to_visit.pop() {
            let successors = Vec::from_iter(state.successors_of(task));
            to_visit.extend(
                successors.into_iter().filter(|successor| self.withdraw(state, *successor)),
            );
        }
    }

    /// Withdraws a task's attempt, but keeps the task's counters, such as its number of attempts.
    /// Returns whether the task had an attempt.
    fn withdraw(&mut self, state: &DurableState, task: TaskId) -> bool {
        let key = state.key(task);
        self.end_speculative_execution(key);
        let stage =
            self.tasks.get_mut(task).map(|task_state| std::mem::take(&mut task_state.stage));
        let Some((attempt_no, child)) = stage.and_then(|stage| self.end_stage(state, task, stage))
        else {
            return false;
        };
        self.sched.forget(key);
        if let Some(link) = self.children.link_of(child) {
            self.refuse(state, link, AttemptId { key, attempt_no });
        }
        true
    }
}

impl Attempts {
    /// Gives an ordinary lease, which takes up a slot, to each task that was leased ahead and whose
    /// predecessors have now succeeded. If a site then has more leases than slots, sends the site a
    /// recall.
    pub fn start_successors(&mut self, now: Time, journal: &MasterJournal, out: &mut Vec<Effect>) {
        let state = journal.state();
        let mut to_recall: BTreeMap<ChildId, Vec<TaskId>> = BTreeMap::new();
        for task in self.leases.ahead.take_starting() {
            if self.leases.tasks.have_predecessors_succeeded(state, task)
                && let Some(child) = self.promote_lease_ahead(now, journal, task, out)
                && self.leases.sched.is_oversubscribed(child)
            {
                to_recall.entry(child).or_default().push(task);
            }
        }
        let leases = &mut self.leases;
        if to_recall.is_empty() || !leases.ahead.begin_recall(now) {
            return;
        }
        for (child, tasks) in to_recall {
            // A recall helps only if another task wants the slot, or another slot is free.
            let is_recall_useful = leases.sched.waiting_priority(child).is_some()
                || leases.sched.has_free_slot_for(state.key(tasks[0]));
            for tasks in tasks.chunks(RECALLED_MAX).filter(|_| is_recall_useful) {
                send_recall(journal, leases, child, tasks, out);
            }
        }
    }

    /// Turns an attempt that was leased ahead into an ordinary lease. Returns the child that holds
    /// the attempt, or `None` if the task was not leased ahead.
    pub fn promote_lease_ahead(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<ChildId> {
        let state = journal.state();
        let leases = &mut self.leases;
        let TaskStage::Ahead { attempt_no, child } = *leases.tasks.stage_of(task)? else {
            return None;
        };
        let class = self.queues.class_for(state, leases, task)?;
        let key = state.key(task);
        let task_state = leases.tasks.or_default(task);
        task_state.stage = TaskStage::Leased { attempt_no, child };
        task_state.clock = RunClock::start(now, Span::ZERO);
        leases.ahead.remove(task, child);
        leases.reserves.withdraw(state, task);
        leases.ahead.check_successors_of(task);
        leases.children.release_without_slot(child, key);
        leases.sched.adopt(key, class, child);
        // The counters only cover attempts created since the master last started.
        if attempt_no.epoch == state.epoch {
            leases.counts.add_lease();
        }
        leases.history.add(now, task, TaskEvent::Leased(attempt_no, child));
        log_started(journal, &leases.children, child, [task], out);
        Some(child)
    }

    /// Discards an attempt that is based on a rejected result of a predecessor, and requeues its
    /// task.
    pub fn discard_attempt(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        attempt: AttemptId,
        out: &mut Vec<Effect>,
    ) {
        let state = journal.state();
        let leases = &mut self.leases;
        let task = attempt.key.task;
        leases.withdraw(state, task);
        leases.tasks.or_default(task).closed_attempt = Some(attempt.attempt_no);
        leases.history.add(now, task, TaskEvent::Discarded(attempt.attempt_no));
        let cause = "predecessor";
        journal.log(LogEvent::Repeated { task, cause }, out);
        self.queues.requeue(state, leases, task, None);
    }

    /// Takes back an attempt that was leased ahead and has not begun.
    pub(super) fn take_back_successor(&mut self, now: Time, state: &DurableState, task: TaskId) {
        let leases = &mut self.leases;
        let Some(task_state) = leases.tasks.get_mut(task) else {
            return;
        };
        let stage = std::mem::take(&mut task_state.stage);
        let had_slot = matches!(stage, TaskStage::Leased { .. });
        let Some((attempt_no, _)) = leases.end_stage(state, task, stage) else {
            return;
        };
        if had_slot && attempt_no.epoch == state.epoch {
            leases.tasks.or_default(task).returned += 1;
            leases.counts.undo_lease();
        }
        leases.sched.forget(state.key(task));
        leases.history.add(now, task, TaskEvent::Returned(attempt_no));
        leases.withdraw_successors(state, task);
        if !self.queues.is_recovering(task) && !state.is_dependent(task) {
            self.queues.enqueue(state, leases, task, None);
        }
    }
}

/// The maximum number of successors in one recall frame.
const RECALLED_MAX: usize = 1_000;
