//! Handles results from children: decides whether to accept them, downloads their files, and
//! creates outcomes.
//!
//! A [`ReportedResult`] becomes the task's outcome in these steps:
//!
//! 1. `judge_result` decides whether to accept the result. Even a *late* result, whose attempt no
//!    longer holds the task's lease, may be accepted.
//! 2. `take_result` starts to download the result's files. The result is then *arriving*.
//! 3. `take_arrived` returns the result once it has nothing left to wait for. A result that never
//!    had to wait skips this step.
//! 4. `settle_result` acknowledges the result. If the task is retried or continues from a
//!    checkpoint, there is no outcome yet.
//! 5. Otherwise, `conclude` builds the outcome.
//!
//! A task may run before the master has the outcomes of its predecessors. The result then also
//! waits for those outcomes. It carries its basis, which must match the accepted results.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::{ArrivingResult, ChildRegistry};
use muster_proto::machine::Urgency;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, RunResult};
use muster_proto::task::FileRef;
use muster_proto::wire::Started;
use muster_proto::{AttemptId, Digest, LinkId, Span, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::Attempts;
use crate::attempts::checkpoints::{continue_task, is_interruption, keep_for_retry};
use crate::attempts::data_writes::unwritten_destinations;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::{LiveTask, LiveTasks, TaskStage};
use crate::attempts::returned_attempts::has_later_checkpoint;
use crate::attempts::verdict::{LateFacts, ResultFacts, ResultKind, Rival, Verdict, judge};
use crate::chains::recompute::missing_site_output;
use crate::files::site_outputs::foreman_peer;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LogEvent, MasterEvent};

/// A result that a child has reported.
#[derive(Debug)]
pub(crate) struct ReportedResult {
    pub link: LinkId,
    pub child: ChildId,
    pub attempt: AttemptId,
    pub ran: Arc<RunResult>,
}

impl ReportedResult {
    pub fn task(&self) -> TaskId {
        self.attempt.key.task
    }
}

impl Leases {
    /// Records the attempts that a child reports as started.
    pub fn mark_started(&mut self, now: Time, state: &DurableState, link: LinkId, frame: &Started) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        for (task, attempt_no) in &frame.attempts {
            let attempt = state.attempt(*task, *attempt_no);
            if frame.master == state.master && self.tasks.is_leased(attempt, child) {
                self.sched.mark_started(now, attempt.key);
            } else if self.sched.speculative_child_of(attempt.key) == Some(child) {
                self.sched.mark_copy_started(now, attempt.key);
            }
        }
    }

    /// Decides whether to accept a result.
    pub fn judge_result(
        &mut self,
        now: Time,
        state: &DurableState,
        reported: &ReportedResult,
    ) -> Verdict {
        let attempt = reported.attempt;
        let task = reported.task();
        // A slow task may be running twice: under its lease, and as a speculative copy. End
        // whichever has not reported this result. Do that first, so that a winning copy takes over
        // the lease and is not judged as late.
        self.end_other_execution(state, reported);
        let is_late = !self.tasks.is_leased(attempt, reported.child);
        judge(ResultFacts {
            end: classify_result(state, attempt, &reported.ran),
            is_dependent: state.is_dependent(task),
            has_valid_basis: state.accepts_basis(task, attempt.attempt_no, reported.ran.basis),
            late: is_late.then(|| late_facts(now, state, &self.tasks, reported)),
        })
    }

    /// Ignores a result. Also closes its attempt, so that a copy of the attempt at another child
    /// cannot become the task's lease.
    pub fn ignore_result(&mut self, state: &DurableState, reported: &ReportedResult) {
        self.tasks.close_attempt(state, reported.attempt);
    }

    /// Handles an accepted result. Returns the result if it is ready for `settle_result`. Returns
    /// `None` if it must first wait for downloads, for its predecessors' outcomes, or for writes to
    /// site storage.
    pub fn take_result(
        &mut self,
        now: Time,
        state: &DurableState,
        reported: ReportedResult,
        verdict: Verdict,
        out: &mut Vec<Effect>,
    ) -> Option<ReportedResult> {
        let key = reported.attempt.key;
        let run_result = &*reported.ran;
        let is_current = verdict == Verdict::Accept;
        let is_interrupted = is_interruption(state, key.task, run_result);
        let files = files_to_fetch(&self.children, reported.child, run_result);
        if is_current {
            self.sched.note_run(now, key, run_result);
            if is_interrupted {
                self.sched.hold_slot(key);
            } else {
                let wall = state.saved_time(key.task) + run_result.measured.wall;
                self.sched.begin_upload(key, files.values().copied().fold(0, u64::saturating_add));
                self.sched.complete(key, wall);
            }
        }
        self.children.mark_held(reported.child, key);
        if run_result.result.is_ok() && !state.successors.is_empty() {
            self.note_predecessor_at(state, key.task, reported.child);
        }
        let destination = unwritten_destinations(state, key.task, run_result).first();
        let has_arrived = files.is_empty() && !state.is_dependent(key.task);
        let must_wait = !has_arrived || destination.is_some();
        // A late result replaces the task's current attempt. Cancel that attempt here, unless the
        // result becomes the outcome immediately, in which case `conclude` cancels it.
        if !is_current && (is_interrupted || must_wait) {
            self.replace_attempt(state, reported.attempt);
        }
        if !must_wait {
            return Some(reported);
        }
        self.begin_arrival(now, state, reported, files, out);
        if let Some(first_destination) = destination.filter(|_| has_arrived) {
            self.writes.add(key.task, first_destination);
        }
        None
    }

    /// Keeps a result until its `files` are fetched and its predecessors have their outcomes.
    fn begin_arrival(
        &mut self,
        now: Time,
        state: &DurableState,
        reported: ReportedResult,
        files: BTreeMap<Digest, u64>,
        out: &mut Vec<Effect>,
    ) {
        let ReportedResult { link, child, ran: run_result, .. } = reported;
        let AttemptId { key, attempt_no } = reported.attempt;
        if is_interruption(state, key.task, &run_result) && self.sched.child_of(key).is_some() {
            self.arrivals.hold_slot(key.task);
        }
        self.arrivals.begin(&run_result);
        let result = Box::new(ArrivingResult {
            child,
            link,
            ran: run_result,
            missing: files.keys().copied().collect(),
        });
        self.tasks.or_default(key.task).stage = TaskStage::Arriving { attempt_no, result };
        // Register the task at the child, so that the result is given up if the child is lost.
        self.children.hold_without_slot(child, key);
        self.history.add(now, key.task, TaskEvent::Arriving(attempt_no));
        let with_template = state.task_with_template(key.task);
        let urgency =
            Urgency::of(with_template.map_or(0, |(template, _)| template.policy.priority));
        for (digest, bytes) in files {
            let file = FileRef { digest, bytes };
            let fetches = &mut self.arrivals.fetches;
            fetches.start(link, file, urgency, Some(key.task), out);
        }
    }

    /// Cancels every other attempt at a task, because a result of `attempt` is arriving. Keeps the
    /// task's counters.
    fn replace_attempt(&mut self, state: &DurableState, attempt: AttemptId) {
        let task = attempt.key.task;
        let task_state = self.tasks.get(task);
        let counters = task_state.map_or_else(LiveTask::default, |task_state| LiveTask {
            attempts: task_state.attempts,
            outdated_attempts: task_state.outdated_attempts,
            outdated_cores_milli: task_state.outdated_cores_milli,
            returned: task_state.returned,
            site_executions: task_state.site_executions,
            unsaved_restarts: task_state.unsaved_restarts,
            losses: task_state.losses,
            variant: task_state.variant,
            ..LiveTask::default()
        });
        let is_reported_again = matches!(
            task_state.map(|task_state| &task_state.stage),
            Some(TaskStage::Arriving { attempt_no, .. }) if *attempt_no == attempt.attempt_no
        );
        // If the same result is reported again, reset its download without cancelling it at the
        // child.
        if !is_reported_again {
            self.cancel_attempt(state, task);
        } else if let Some(LiveTask { stage: TaskStage::Arriving { result, .. }, .. }) =
            self.tasks.remove(task)
        {
            self.end_arrival(attempt, &result);
        }
        self.tasks.insert(task, counters);
    }

    /// Notes that a file from `link` is stored. Returns whether the result of `task` was missing
    /// it.
    pub fn add_arrived_file(&mut self, link: LinkId, digest: Digest, task: TaskId) -> bool {
        match self.tasks.get_mut(task).map(|task_state| &mut task_state.stage) {
            Some(TaskStage::Arriving { result, .. }) => {
                result.link == link && result.missing.remove(&digest)
            }
            Some(_) | None => false,
        }
    }

    /// Handles a file that cannot be fetched from `link`. If the result of `task` needs the file,
    /// tells the child to drop the result and returns true. The caller then ends the attempt.
    pub fn give_up_result(
        &mut self,
        state: &DurableState,
        link: LinkId,
        digest: Digest,
        task: TaskId,
    ) -> bool {
        let Some(TaskStage::Arriving { attempt_no, result }) = self.tasks.stage_of(task) else {
            return false;
        };
        let lacks_file = result.link == link && result.missing.contains(&digest);
        if lacks_file {
            self.outbox.cancel(link, state.attempt(task, *attempt_no));
        }
        lacks_file
    }

    /// If partly downloaded results fill the disk so that none can complete, defers all but one.
    /// Returns the deferred results' files, which are to be deleted now and fetched again later.
    pub fn defer_stuck_results(&mut self) -> Vec<Digest> {
        self.arrivals.defer_stuck(&mut self.tasks, &self.children)
    }

    /// Resumes the deferred results that are next in line. Returns whether there were any.
    pub fn resume_deferred(&mut self, out: &mut Vec<Effect>) -> bool {
        self.arrivals.resume_deferred(&self.tasks, &self.children, out)
    }

    /// Builds a task's outcome from its final result, and cancels any other attempt at the task.
    pub fn conclude(
        &mut self,
        state: &DurableState,
        reported: ReportedResult,
        attempts: u32,
    ) -> Outcome {
        let task = reported.task();
        let attempt_no = reported.attempt.attempt_no;
        let ReportedResult { child, ran: run_result, .. } = reported;
        if !self.tasks.is_leased(reported.attempt, child) {
            self.cancel_attempt(state, task);
        }
        let site =
            run_result.site.as_deref().map_or_else(|| self.children.site_of(child), Into::into);
        Outcome {
            task,
            kind: OutcomeKind::Ran { attempt_no, ran: run_result },
            attempts,
            site,
            output_dir: None,
            mixed_input: None,
        }
    }
}

impl Attempts {
    /// Takes an arriving result once its files are stored and the task's predecessors have
    /// outcomes.
    ///
    /// A result is never taken if its child has lost its link since the report. The child must
    /// report the result again.
    pub fn take_arrived(
        &mut self,
        now: Time,
        journal: &MasterJournal,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<ReportedResult> {
        let state = journal.state();
        let leases = &mut self.leases;
        let TaskStage::Arriving { attempt_no, result } = leases.tasks.stage_of(task)? else {
            return None;
        };
        if result.missing.is_empty() {
            leases.sched.finish_upload(state.key(task));
        }
        let is_same_link = leases.children.link_of(result.child) == Some(result.link);
        if !result.missing.is_empty() || state.is_dependent(task) || !is_same_link {
            return None;
        }
        let attempt = state.attempt(task, *attempt_no);
        // Check that the attempt used the accepted results of its predecessors. This was not
        // possible before they all had outcomes.
        if !state.accepts_basis(task, *attempt_no, result.ran.basis) {
            self.discard_attempt(now, journal, attempt, out);
            return None;
        }
        if let Some(first_destination) = unwritten_destinations(state, task, &result.ran).first() {
            leases.writes.add(task, first_destination);
            return None;
        }
        let stage = std::mem::take(&mut leases.tasks.get_mut(task)?.stage);
        let TaskStage::Arriving { result, .. } = stage else {
            return None;
        };
        leases.end_arrival(attempt, &result);
        Some(ReportedResult { link: result.link, child: result.child, attempt, ran: result.ran })
    }

    /// Acknowledges a fully downloaded result. Returns `None` if the task continues or is retried.
    /// Otherwise makes `reported` the task's final result, and returns the task's attempt count.
    pub fn settle_result(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        reported: &mut ReportedResult,
        out: &mut Vec<Effect>,
    ) -> Option<u32> {
        let attempt = reported.attempt;
        let task = reported.task();
        // The acknowledgement is held until the records below are durable, because it lets the
        // child drop its copy.
        self.leases.outbox.acknowledge(reported.link, attempt);
        // Read the saved time now, because the code below replaces the checkpoint.
        let open_task = journal.state().open.get(&task)?;
        let template = open_task.template;
        let saved_time = open_task.body.saved_time();
        let failures = open_task.body.progress.as_ref().map_or(0, |progress| progress.failures);
        if is_interruption(journal.state(), task, &reported.ran) {
            let Attempts { leases, queues } = self;
            let continued = continue_task(now, journal, leases, queues, reported, out);
            leases.tasks.close_attempt(journal.state(), attempt);
            // If the task continues in a new attempt (`Ok`), the `?` returns `None`. Otherwise the
            // reason why it cannot continue becomes the attempt's result.
            Arc::make_mut(&mut reported.ran).result = Err(continued.err()?);
        }
        if reported.ran.result.is_err() && self.requeue_failed(now, journal, reported, out) {
            self.leases.tasks.close_attempt(journal.state(), attempt);
            return None;
        }
        self.leases.note_old_cores(journal.state(), reported);
        let run_result = &mut reported.ran;
        if run_result.interruption.is_some() {
            if run_result.result.is_err() {
                keep_for_retry(journal, task, run_result, out);
            }
            Arc::make_mut(run_result).interruption = None;
        }
        if saved_time > Span::ZERO {
            // Include the run time of the earlier attempts that this one resumed from.
            Arc::make_mut(run_result).measured.wall = saved_time + run_result.measured.wall;
        }
        // The attempt count resets on a restart, so use the journaled failures as a lower bound.
        let begun_attempts = self.leases.tasks.or_default(task).begun_attempts();
        self.queues.note_usage(journal.state(), &mut self.leases, template, run_result);
        Some(begun_attempts.max(u32::from(failures) + 1))
    }

    /// Requeues a failed task if it may run again. Returns whether it was requeued.
    fn requeue_failed(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        reported: &ReportedResult,
        out: &mut Vec<Effect>,
    ) -> bool {
        let task = reported.task();
        let attempt_no = reported.attempt.attempt_no;
        let leases = &mut self.leases;
        let Some((template, open_task)) = journal.state().task_with_template(task) else {
            return false;
        };
        let progress = open_task.body.progress.as_deref();
        let has_retries =
            progress.map_or(0, |progress| progress.failures) < template.policy.retries;
        // Do not count a failure twice. A child that missed the acknowledgement repeats its report,
        // possibly after later failures.
        let is_already_counted =
            progress.is_some_and(|progress| progress.last_failure >= Some(attempt_no));
        // Prefer a "second try", which does not use up one of the task's retries. The task gets one
        // if it hit a limit that the user has since changed, or if it can have more resources.
        let second_try = if leases.has_hit_old_limit(journal.state(), reported) {
            keep_for_retry(journal, task, &reported.ran, out);
            Some(TaskEvent::Retried(attempt_no))
        } else {
            self.queues.plan_second_try(journal.state(), leases, reported)
        };
        let (event, cause, child_to_avoid) = if let Some(event) = second_try {
            (event, "too_little", None)
        } else if (has_retries || is_already_counted)
            && reported.ran.result != Err(Failure::Cancelled)
        {
            if !is_already_counted {
                keep_for_retry(journal, task, &reported.ran, out);
                journal
                    .record_before_assignments(MasterEvent::AttemptFailed(task, attempt_no), out);
            }
            (TaskEvent::Retried(attempt_no), "failed", Some(reported.child))
        } else {
            return false;
        };
        leases.tasks.or_default(task).stage = TaskStage::Ready;
        leases.history.add(now, task, event);
        journal.log(LogEvent::Repeated { task, cause }, out);
        // Dequeue the task first. After a late result, it may still be queued with the resources
        // that proved too small.
        leases.sched.remove(reported.attempt.key);
        self.queues.requeue(journal.state(), leases, task, child_to_avoid);
        true
    }

    /// Drops the in-memory state of a finished task.
    pub fn end_task(&mut self, now: Time, state: &DurableState, outcome: &Outcome) {
        // Dequeue the task, because it may have just been requeued. That happens if the task was
        // waiting for a file that its own result contains.
        self.leases.sched.remove(state.key(outcome.task));
        self.leases.sched.forget_moves(state.key(outcome.task));
        if outcome.is_done() {
            self.queues.suspects.note_success();
        }
        self.queues.job_ends.remove(outcome.task);
        self.queues.withheld.remove(outcome.task);
        self.leases.tasks.remove(outcome.task);
        self.leases.refused.remove(outcome.task);
        self.leases.reserves.withdraw(state, outcome.task);
        self.queues.second_tries.remove(outcome.task);
        let event = TaskEvent::of_outcome(outcome);
        self.leases.history.add(now, outcome.task, event);
    }
}

/// Returns the result files to fetch from `child`, with their sizes. If the child is a foreman,
/// outputs that stay at its site are omitted.
fn files_to_fetch(
    children: &ChildRegistry,
    child: ChildId,
    run_result: &RunResult,
) -> BTreeMap<Digest, u64> {
    let by_digest = |file: FileRef| (file.digest, file.bytes);
    match foreman_peer(children, child) {
        Some(_) => run_result.travelling().map(by_digest).collect(),
        None => run_result.files().map(by_digest).collect(),
    }
}

/// Classifies a result as a success, a failure, or one of the kinds of missing input.
fn classify_result(state: &DurableState, attempt: AttemptId, run_result: &RunResult) -> ResultKind {
    let task = attempt.key.task;
    let is_outdated = || {
        attempt.attempt_no.epoch < state.epoch
            || state.open.get(&task).is_some_and(|open_task| {
                !state.recomputed.new_input_versions(&open_task.body).is_empty()
            })
    };
    match (&run_result.result, missing_site_output(state, task, run_result)) {
        (Ok(()), _) => ResultKind::Success,
        (_, Some(file)) => ResultKind::LacksSiteOutput(file),
        (Err(Failure::InputMissing(_)), None) if is_outdated() => ResultKind::LacksOutdatedInput,
        (Err(Failure::InputMissing(_)), None) => ResultKind::LacksInput,
        (Err(_), None) => ResultKind::Failure,
    }
}

/// Collects the facts needed to judge a late result, including the work that competes with it.
fn late_facts(
    now: Time,
    state: &DurableState,
    tasks: &LiveTasks,
    reported: &ReportedResult,
) -> LateFacts {
    let attempt = reported.attempt;
    let child = reported.child;
    let run_result = &*reported.ran;
    let task = reported.task();
    let saved_time =
        |run_result: &RunResult| run_result.checkpoint().map(|checkpoint| checkpoint.run_time);
    // `other` loses if it was interrupted, and this attempt has succeeded or saved more progress.
    let is_behind = |other: &RunResult| {
        is_interruption(state, task, other)
            && (run_result.result.is_ok() || saved_time(other) < saved_time(run_result))
    };
    let rival = match tasks.stage_of(task) {
        None => Rival::Nothing,
        Some(TaskStage::Arriving { attempt_no, result })
            if (*attempt_no, result.child) == (attempt.attempt_no, child) =>
        {
            Rival::SameResult
        }
        Some(TaskStage::Arriving { result, .. }) if !is_behind(&result.ran) => Rival::OtherResult,
        Some(_) => Rival::UnfinishedWork,
    };
    let may_exist = state.open.contains_key(&task) && tasks.is_plausible(state, attempt);
    LateFacts {
        may_exist,
        is_held_elsewhere: tasks.holder_of(task).is_some_and(|holder| holder != child),
        has_later_checkpoint: may_exist && has_later_checkpoint(now, state, tasks, reported),
        rival,
    }
}
