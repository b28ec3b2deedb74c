//! Accounts for the tasks that a site started while the master was unreachable.
//!
//! When the site reports that it has started an entry, the master counts the entry as an ordinary
//! attempt.

use muster_proto::limits::AT_ONCE_MAX;
use muster_proto::outcome::Loss;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, AttemptNo, Resources, Span, TaskId, Time};
use muster_sched::ChildId;

use super::Reserves;
use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::results::ReportedResult;
use crate::journal::MasterJournal;
use crate::views::event_log::log_started;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LogEvent};

impl Leases {
    /// Returns the attempt number for a new lease to `child`.
    ///
    /// If the task is in that child's reserve, the lease reuses the entry's attempt number. The
    /// site may already have started the entry, if its link has just failed. The equal numbers tell
    /// the site that both are the same attempt, so it runs the task only once.
    pub fn number_lease(
        &mut self,
        state: &DurableState,
        task: TaskId,
        child: ChildId,
    ) -> AttemptNo {
        let attempt_no = self.reuse_entry(state, task, child);
        if self.reserves.withdraw(state, task) {
            self.reserves.note_lease_elsewhere(state, task);
        }
        self.withdraw_reserved_successors(state, task, Some(child));
        attempt_no.unwrap_or_else(|| self.number_attempt(state, task))
    }

    /// Like [`Leases::number_lease`], but an entry at the same site stays until the task starts.
    pub fn number_lease_ahead(
        &mut self,
        state: &DurableState,
        task: TaskId,
        child: ChildId,
    ) -> AttemptNo {
        self.reuse_entry(state, task, child)
            .unwrap_or_else(|| self.number_lease(state, task, child))
    }

    /// Returns the attempt number for a new entry. A task that is leased ahead keeps its attempt.
    pub(super) fn number_entry(&mut self, state: &DurableState, task: TaskId) -> AttemptNo {
        if let Some(TaskStage::Ahead { attempt_no, .. }) = self.tasks.stage_of(task) {
            return *attempt_no;
        }
        // The entry uses up an attempt number, but may never run. Count it in `returned` (attempts
        // that never started) until the site reports that it has started the task.
        self.tasks.or_default(task).returned += 1;
        self.number_attempt(state, task)
    }

    /// Counts the attempt of a task's entry at `child` as leased, and returns its number.
    fn reuse_entry(
        &mut self,
        state: &DurableState,
        task: TaskId,
        child: ChildId,
    ) -> Option<AttemptNo> {
        let attempt_no = state.reserves.get(task)?.attempt_no;
        let is_latest =
            attempt_no == AttemptNo { epoch: state.epoch, n: self.tasks.get(task)?.attempts };
        (is_latest && self.count_entry(state, state.attempt(task, attempt_no), child))
            .then_some(attempt_no)
    }

    /// Counts an attempt that `child` started from its reserve. Returns `false` if the attempt was
    /// not in that reserve.
    pub fn note_reserve_start(
        &mut self,
        journal: &MasterJournal,
        attempt: AttemptId,
        child: ChildId,
        out: &mut Vec<Effect>,
    ) -> bool {
        let state = journal.state();
        let task = attempt.key.task;
        if self.tasks.is_leased_ahead(attempt, child) {
            return false;
        }
        if !self.count_entry(state, attempt, child) {
            let site =
                self.children.peer_of(child).and_then(|peer| self.reserves.sites.get_mut(peer));
            if site.is_some_and(|site| site.repeated_elsewhere.remove(&task)) {
                self.counts.add_lease();
                self.counts.add_loss(Loss::LinkLost);
                journal.log(LogEvent::Repeated { task, cause: Loss::LinkLost.as_str() }, out);
            }
            return false;
        }
        self.reserves.withdraw(state, task);
        // A successor is adopted as a lease ahead, and `promote_lease_ahead` counts its start.
        if !state.is_dependent(task) || attempt.attempt_no.epoch < state.epoch {
            self.counts.add_lease();
        }
        if !state.is_dependent(task) {
            log_started(journal, &self.children, child, [task], out);
        }
        true
    }

    /// Counts an execution that a site lost while it was disconnected from the master.
    pub fn note_site_loss(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        attempt: AttemptId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) {
        let state = journal.state();
        let task = attempt.key.task;
        if attempt.key.master != state.master
            || !state.open.contains_key(&task)
            || !self.tasks.is_plausible(state, attempt)
        {
            return;
        }
        let task_state = self.tasks.or_default(task);
        task_state.site_executions = task_state.site_executions.saturating_add(1);
        self.counts.add_lease();
        self.counts.add_loss(loss);
        self.history.add(now, task, TaskEvent::Lost(attempt.attempt_no, loss));
        journal.log(LogEvent::Repeated { task, cause: loss.as_str() }, out);
    }

    /// Counts the attempt as begun if it is in the reserve of `child`. Returns whether it is.
    fn count_entry(&mut self, state: &DurableState, attempt: AttemptId, child: ChildId) -> bool {
        let task = attempt.key.task;
        let is_reserved = state.reserves.get(task).is_some_and(|entry| {
            entry.attempt_no == attempt.attempt_no
                && self.children.peer_of(child) == Some(&entry.holder)
                && !self.reserves.entries_to_remove.contains(&task)
                && self.tasks.is_plausible(state, attempt)
        });
        if is_reserved {
            let task_state = self.tasks.or_default(task);
            // A new entry is counted in `returned`, the attempts that never started, so undo that.
            // A restart of the master resets the counters, so an older entry is instead added to
            // `site_executions`, the starts without a lease.
            if attempt.attempt_no.epoch == state.epoch {
                task_state.returned = task_state.returned.saturating_sub(1);
            } else {
                task_state.site_executions = task_state.site_executions.saturating_add(1);
            }
        }
        is_reserved
    }
}

impl Reserves {
    /// Notes that a reserved task was leased, so that an execution by its disconnected site is
    /// counted.
    fn note_lease_elsewhere(&mut self, state: &DurableState, task: TaskId) {
        let site = state.reserves.get(task).and_then(|entry| self.sites.get_mut(&*entry.holder));
        if let Some(site) = site.filter(|site| site.connection.is_none()) {
            site.repeated_elsewhere.insert(task);
        }
    }
}

impl Attempts {
    /// Handles a result for a task that a site ran from its reserve. Leases the task to that site
    /// retroactively, so that the result is judged like any other.
    pub fn adopt_reserved_result(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        reported: &ReportedResult,
        out: &mut Vec<Effect>,
    ) {
        if !self.leases.note_reserve_start(journal, reported.attempt, reported.child, out) {
            return;
        }
        self.leases.reserves.note_result(now, reported.link);
        // An immediate failure may be the site's fault, unless similar tasks work on that host. For
        // example, a site that lacks the program fails its whole reserve at once. Grant no lease
        // in that case, so that the task runs again.
        let run_result = &*reported.ran;
        let may_be_site_fault = run_result.result.is_err()
            && run_result.measured.wall < AT_ONCE_MAX
            && !run_result.kind_works_here;
        if !may_be_site_fault && self.leases.tasks.holder_of(reported.task()).is_none() {
            let held = HeldAttempt {
                attempt: reported.attempt,
                resources: Resources::default(),
                run_time: Span::ZERO,
                basis: run_result.basis,
            };
            self.reconcile_attempt(now, journal, reported.link, reported.child, &held, out);
            self.promote_lease_ahead(now, journal, reported.task(), out);
        }
    }
}
