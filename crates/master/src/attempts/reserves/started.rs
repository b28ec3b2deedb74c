//! Accounts for the tasks that a site started while the master was unreachable.
//!
//! To keep a site busy during an outage, the master gives the site's foreman (`child` in the code)
//! a *reserve*: waiting tasks that it may start without a lease. Each *entry* of the reserve is one
//! task, with an attempt number chosen in advance. When the site reports that it has started an
//! entry, the master counts the entry as an ordinary attempt.

use muster_proto::limits::AT_ONCE_MAX;
use muster_proto::outcome::Loss;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, AttemptNo, Resources, Span, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::results::ReportedRun;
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
        if let Some(entry) = state.reserves.get(task)
            && let Some(task_state) = self.tasks.get(task)
            && entry.attempt_no == (AttemptNo { epoch: state.epoch, n: task_state.attempts })
            && self.remove_started_entry(state, state.attempt(task, entry.attempt_no), child)
        {
            return entry.attempt_no;
        }
        self.number_attempt(state, task)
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
        let is_reserved = self.remove_started_entry(journal.state(), attempt, child);
        if is_reserved {
            self.counts.add_lease();
            log_started(journal, &self.children, child, [attempt.key.task], out);
        }
        is_reserved
    }

    /// Counts a run that a site lost while it was disconnected from the master.
    pub fn note_site_loss(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        attempt: AttemptId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) {
        let (state, task) = (journal.state(), attempt.key.task);
        if attempt.key.master != state.master
            || !state.open.contains_key(&task)
            || !self.tasks.is_plausible(state, attempt)
        {
            return;
        }
        let task_state = self.tasks.or_default(task);
        task_state.site_runs = task_state.site_runs.saturating_add(1);
        self.counts.add_lease();
        self.counts.add_loss(loss);
        self.history.add(now, task, TaskEvent::Lost(attempt.attempt_no, loss));
        journal.log(LogEvent::Repeated { task, cause: loss.as_str() }, out);
    }

    /// Removes the attempt's entry from the reserve of `child`. Returns whether there was one.
    fn remove_started_entry(
        &mut self,
        state: &DurableState,
        attempt: AttemptId,
        child: ChildId,
    ) -> bool {
        let task = attempt.key.task;
        let is_reserved = state.reserves.get(task).is_some_and(|entry| {
            entry.attempt_no == attempt.attempt_no
                && self.children.peer_of(child) == Some(&entry.holder)
                && !self.reserves.entries_to_remove.contains(&task)
                && self.tasks.is_plausible(state, attempt)
        });
        if is_reserved {
            self.reserves.withdraw(state, task);
            let task_state = self.tasks.or_default(task);
            // A new entry is counted in `returned`, the attempts that never started, so undo that.
            // A restart of the master (a new epoch) resets the counters, so an older entry is
            // instead added to `site_runs`, the starts without a lease.
            if attempt.attempt_no.epoch == state.epoch {
                task_state.returned = task_state.returned.saturating_sub(1);
            } else {
                task_state.site_runs = task_state.site_runs.saturating_add(1);
            }
        }
        is_reserved
    }
}

impl Attempts {
    /// Handles a result for a task that a site ran from its reserve. Leases the task to that site
    /// retroactively, so that the result is judged like any other.
    pub fn adopt_reserved_run(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        run: &ReportedRun,
        out: &mut Vec<Effect>,
    ) {
        if !self.leases.note_reserve_start(journal, run.attempt, run.child, out) {
            return;
        }
        self.leases.reserves.last_result_at = Some(now);
        // An immediate failure may be the site's fault, unless similar tasks work on that host. For
        // example, a site that lacks the program fails its whole reserve at once. Grant no lease
        // in that case, so that the task runs again.
        let run_result = &*run.ran;
        let may_be_site_fault = run_result.result.is_err()
            && run_result.measured.wall < AT_ONCE_MAX
            && !run_result.kind_works_here;
        if !may_be_site_fault && self.leases.tasks.holder_of(run.task()).is_none() {
            let held = HeldAttempt {
                attempt: run.attempt,
                resources: Resources::default(),
                run_time: Span::ZERO,
                basis: run_result.basis,
            };
            self.reconcile_attempt(now, journal, run.link, run.child, &held, out);
        }
    }
}
