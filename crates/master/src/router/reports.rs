//! Handles the reports in which children say that an attempt has finished or
//! was lost.
//!
//! The master judges a finished attempt and downloads its files. Unless the task must run again,
//! the result then becomes the task's outcome.

use std::sync::Arc;

use muster_bookkeeping::ResultFetchEnd;
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Loss, Outcome, RunResult};
use muster_proto::wire::Reports;
use muster_proto::{AttemptId, Digest, LinkId, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::live_tasks::TaskStage;
use crate::attempts::losses::suspend_for_output;
use crate::attempts::results::ReportedResult;
use crate::attempts::verdict::Verdict;
use crate::chains::recompute::update_inputs;
use crate::{Effect, Master};

/// The attempt that a report is about, and the child that has sent it.
#[derive(Clone, Copy)]
struct ReportSource {
    link: LinkId,
    child: ChildId,
    attempt: AttemptId,
}

impl Master {
    pub(super) fn accept_reports(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Reports,
        out: &mut Vec<Effect>,
    ) {
        let Some(child) = self.attempts.leases.children.child_at(link) else {
            return;
        };
        if frame.master != self.state().master {
            return;
        }
        // Note lost workers first, while the leases still show which tasks those workers had.
        self.attempts.note_lost_workers(self.journal.state(), child, &frame.reports);
        // Collect the outcomes, so that the whole frame needs only one journal record.
        let mut outcomes = Vec::new();
        for report in frame.reports {
            let attempt = self.state().attempt(report.task, report.attempt_no);
            let source = ReportSource { link, child, attempt };
            if self.awaits_predecessors(report.task) {
                // Their results may have come earlier in this frame.
                self.record_outcomes(now, std::mem::take(&mut outcomes), out);
            }
            if report.end != AttemptEnd::Lost(Loss::Returned) {
                self.on_started(now, source, out);
            }
            match report.end {
                AttemptEnd::Ran(ran) if ran.has_overlapped() => {
                    self.record_outcomes(now, std::mem::take(&mut outcomes), out);
                    self.on_overlap(now, source, out);
                }
                AttemptEnd::Ran(ran) => outcomes.extend(self.on_finished(now, source, ran, out)),
                AttemptEnd::Lost(loss) => self.on_lost(now, source, loss, out),
                AttemptEnd::TooLarge(bytes) => {
                    self.attempts.note_too_large(now, child, attempt, bytes);
                    self.on_lost(now, source, Loss::DiskFull, out);
                }
            }
        }
        self.record_outcomes(now, outcomes, out);
    }

    fn awaits_predecessors(&self, task: TaskId) -> bool {
        let state = self.state();
        !state.successors.is_empty() && !state.open_predecessors_of(task).is_empty()
    }

    /// Converts a lease ahead to an ordinary lease, because its site has started the task.
    fn on_started(&mut self, now: Time, source: ReportSource, out: &mut Vec<Effect>) {
        if self.attempts.leases.tasks().is_leased_ahead(source.attempt, source.child) {
            self.attempts.promote_lease_ahead(now, &self.journal, source.attempt.key.task, out);
        }
    }

    /// Two attempts ran in the user's directory at once, so the files may be corrupt.
    fn on_overlap(&mut self, now: Time, source: ReportSource, out: &mut Vec<Effect>) {
        self.note_overlap(now, source.attempt, out);
        self.attempts.leases.outbox.acknowledge(source.link, source.attempt);
    }

    fn on_finished(
        &mut self,
        now: Time,
        source: ReportSource,
        mut ran: Arc<RunResult>,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        if !ran.stored_at.is_empty() {
            // Only the master knows which outputs were written to site storage.
            Arc::make_mut(&mut ran).stored_at.clear();
        }
        let ReportSource { link, child, attempt } = source;
        self.handle_result(now, ReportedResult { link, child, attempt, ran }, out)
    }

    fn on_lost(&mut self, now: Time, source: ReportSource, loss: Loss, out: &mut Vec<Effect>) {
        let ReportSource { link, child, attempt } = source;
        if loss != Loss::Returned {
            self.attempts.leases.reserves.confirm_loss(link);
        }
        let outcome = self.attempts.accept_loss(now, &self.journal, child, attempt, loss, out);
        self.record_outcome_if_any(now, outcome, out);
    }

    /// Judges a result and acts on the verdict. Returns the outcome if the task ends immediately.
    fn handle_result(
        &mut self,
        now: Time,
        reported: ReportedResult,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        self.attempts.adopt_reserved_result(now, &mut self.journal, &reported, out);
        let state = self.journal.state();
        let attempts = &mut self.attempts;
        let attempt = reported.attempt;
        let task = reported.task();
        let verdict = attempts.leases.judge_result(now, state, &reported);
        let is_requeued_for_host_fault = verdict == Verdict::Accept
            && attempts.move_if_host_fails(now, &self.journal, &reported, out);
        let leases = &mut attempts.leases;
        match verdict {
            Verdict::Accept if is_requeued_for_host_fault => {}
            // Return without acknowledging. An accepted result is acknowledged once its files are
            // downloaded.
            Verdict::Accept | Verdict::AcceptLate => {
                let reported = leases.take_result(now, state, reported, verdict, out)?;
                return self.accept_result(now, reported, out);
            }
            Verdict::Ignore => {
                leases.sites().repeat_retention(state, &reported);
                leases.ignore_result(state, &reported);
            }
            // The attempt used results of predecessors that the master did not accept.
            Verdict::Discard => {
                let current = leases.tasks().stage_of(task).and_then(TaskStage::attempt);
                if current == Some((attempt.attempt_no, reported.child)) {
                    self.attempts.discard_attempt(now, &self.journal, attempt, out);
                }
            }
            // The task needs another task's output, and runs again when that file is available.
            Verdict::AwaitOutput(file) => {
                suspend_for_output(now, leases, &reported, file);
                self.wait_for_output(now, task, file.digest, out);
            }
            // The task runs again with the current versions of its inputs.
            Verdict::Restage => {
                update_inputs(&mut self.journal, leases.tasks(), task, out);
                self.lose_attempt(now, task, Loss::NotStaged, out);
            }
        }
        self.attempts.leases.outbox.acknowledge(reported.link, attempt);
        None
    }

    /// Accepts a task's result if all its files are downloaded and nothing else holds it back.
    /// Returns the outcome if the task ends.
    pub(super) fn accept_arrived(
        &mut self,
        now: Time,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let reported = self.attempts.take_arrived(now, &self.journal, task, out)?;
        self.accept_result(now, reported, out)
    }

    /// Accepts a fully downloaded result, which becomes the outcome unless the task runs again. The
    /// caller passes the outcome to `record_outcomes`, which also records the outputs that stay at
    /// the site.
    fn accept_result(
        &mut self,
        now: Time,
        mut reported: ReportedResult,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let attempt_count =
            self.attempts.settle_result(now, &mut self.journal, &mut reported, out)?;
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        self.files.unrecorded.add_result(state, &mut leases.sites(), &reported);
        Some(leases.conclude(state, reported, attempt_count))
    }

    pub(super) fn finish_fetch(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        let Master { journal, files, .. } = self;
        let leases = &mut self.attempts.leases;
        let sites = &mut leases.sites();
        match sites.arrivals.fetches.finish(link, digest, result, out) {
            ResultFetchEnd::Stored(file, waiting_tasks) => {
                files.full_sites.end_move(journal, sites, link, digest, Some(file), out);
                // Let the garbage collector check the file, because the result that needed it may
                // have been dropped during the download.
                files.collector.add_candidates([digest]);
                let mut outcomes = Vec::new();
                for task in waiting_tasks {
                    if self.attempts.leases.add_arrived_file(link, digest, task) {
                        outcomes.extend(self.accept_arrived(now, task, out));
                    }
                }
                self.record_outcomes(now, outcomes, out);
                self.requeue_waiting(digest);
            }
            ResultFetchEnd::Failed(waiting_tasks) => {
                files.full_sites.end_move(journal, sites, link, digest, None, out);
                if result == FetchResult::Absent {
                    self.handle_absent_output(now, link, digest, out);
                } else {
                    self.requeue_waiting(digest);
                }
                for task in waiting_tasks {
                    let state = self.journal.state();
                    let leases = &mut self.attempts.leases;
                    if leases.give_up_result(state, link, digest, task) {
                        self.lose_attempt(now, task, Loss::NotStaged, out);
                    }
                }
            }
            ResultFetchEnd::Retried => {
                // If partly downloaded results fill the disk, postpone all but one to free space.
                let deferred = leases.defer_stuck_results();
                files.delete_deferred(journal, &leases.arrivals, deferred, out);
            }
            ResultFetchEnd::Ignored => {}
        }
    }
}
