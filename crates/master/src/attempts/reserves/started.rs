//! Accounts for what a site did with its reserve.
//!
//! A *reserve* is a set of waiting tasks, called *entries*, that the site may start while the
//! master is unreachable. A started entry becomes an ordinary attempt, and an entry that the site
//! lost counts as a lost attempt.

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
            && entry.attempt_no
                == (AttemptNo {
                    epoch: state.epoch,
                    n: task_state.attempts,
                })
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
        self.history
            .add(now, task, TaskEvent::Lost(attempt.attempt_no, loss));
        journal.log(
            LogEvent::Repeated {
                task,
                cause: loss.as_str(),
            },
            out,
        );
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
            // Count the attempt as started. If this run of the master (this epoch) created the
            // entry, it counted the entry in `returned`, the attempts that never started, so undo
            // that. If the entry is from before a restart, it has not been counted at all.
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
        if !self
            .leases
            .note_reserve_start(journal, run.attempt, run.child, out)
        {
            return;
        }
        self.leases.reserves.last_result_at = Some(now);
        // An immediate failure may be the site's fault, so grant no lease and let the task run
        // again. For example, a site that lacks the program fails its whole reserve at once, and
        // may reconnect before the other sites.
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
