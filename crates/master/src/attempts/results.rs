//! Reports from children: fetches the files of the results that count, and records the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::machine::{FetchResult, Urgency};
use muster_proto::outcome::{
    AttemptEnd, AttemptReport, Failure, Loss, Outcome, OutcomeKind, RunResult,
};
use muster_proto::task::FileRef;
use muster_proto::wire::{Reports, Started};
use muster_proto::{AttemptId, Digest, LinkId, Span, TaskId, Time};
use muster_sched::{ArrivingResult, ChildId, ResultFetchEnd};

use super::verdict::{LateFacts, Rival, RunEnd, RunFacts, Verdict, judge};
use crate::attempts::leases::{LiveTask, TaskStage};
use crate::views::history::TaskEvent;
use crate::views::task_list::LogEvent;
use crate::{Effect, Master, MasterEvent};

impl Master {
    pub(crate) fn accept_reports(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Reports,
        out: &mut Vec<Effect>,
    ) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        if frame.master != self.state.master {
            return;
        }
        // A foreman has lost a worker.
        let is_end = |report: &&AttemptReport| {
            matches!(
                report.end,
                AttemptEnd::Lost(Loss::LinkLost | Loss::Forgotten)
            ) && self.is_leased(self.attempt(report.task, report.attempt_no), child)
        };
        let lost: Vec<TaskId> = frame
            .reports
            .iter()
            .filter(is_end)
            .map(|report| report.task)
            .collect();
        self.note_worker_end(lost);
        let mut outcomes = Vec::new();
        for AttemptReport {
            task,
            attempt_no,
            end,
        } in frame.reports
        {
            let attempt = self.attempt(task, attempt_no);
            if !self.state.successors.is_empty() && !self.state.awaited_by(task).is_empty() {
                // Its predecessors may be among these.
                self.account(now, std::mem::take(&mut outcomes), out);
            }
            if self.is_leased_ahead(attempt, child) && end != AttemptEnd::Lost(Loss::Returned) {
                self.give_slot(now, task, out);
            }
            match end {
                AttemptEnd::Lost(loss) => self.accept_loss(now, child, attempt, loss, out),
                AttemptEnd::TooLarge(bytes) => {
                    if self.is_leased(attempt, child) {
                        self.note_too_large(now, task, bytes);
                    }
                    self.accept_loss(now, child, attempt, Loss::DiskFull, out);
                }
                AttemptEnd::Ran(ran) => {
                    outcomes.extend(self.accept_run(now, link, attempt, ran, out));
                }
            }
        }
        self.account(now, outcomes, out);
    }

    fn accept_loss(
        &mut self,
        now: Time,
        child: ChildId,
        attempt: AttemptId,
        loss: Loss,
        out: &mut Vec<Effect>,
    ) {
        let task = attempt.key.task;
        if self.is_leased_ahead(attempt, child) {
            self.take_back_successor(now, task);
        } else if self.is_leased(attempt, child) && !self.take_back(now, child, task, loss) {
            self.lose_attempt(now, task, loss, out);
        } else if self.sched.second_child_of(attempt.key) == Some(child) {
            self.end_speculative_run(task);
        }
    }

    pub(crate) fn mark_started(&mut self, now: Time, link: LinkId, frame: &Started) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        for (task, attempt_no) in &frame.attempts {
            let attempt = self.attempt(*task, *attempt_no);
            if frame.master == self.state.master && self.is_leased(attempt, child) {
                self.sched.mark_started(now, attempt.key);
            } else if self.sched.second_child_of(attempt.key) == Some(child) {
                self.sched.mark_second_started(now, attempt.key);
            }
        }
    }

    /// Records outcomes, and tells the users that watch the tasks. Of two outcomes of one task the first counts.
    pub(crate) fn account(&mut self, now: Time, mut outcomes: Vec<Outcome>, out: &mut Vec<Effect>) {
        let mut accounted = BTreeSet::new();
        outcomes.retain(|outcome| accounted.insert(outcome.task));
        self.record_site_outputs(out);
        if !self.state.recomputed.is_empty() {
            for outcome in outcomes
                .iter_mut()
                .filter(|it| matches!(it.kind, OutcomeKind::Ran { .. }))
            {
                let open = self.state.open.get(&outcome.task);
                let mixed = open
                    .and_then(|open| self.state.recomputed.mixed_input(outcome.task, &open.body));
                outcome.mixed_input = mixed.map(Box::new);
            }
        }
        let recomputed = |outcome: &Outcome| {
            let outputs = self.state.lineage.recomputed_by(outcome.task);
            outputs.to_vec()
        };
        let recomputed: Vec<Digest> = outcomes.iter().flat_map(recomputed).collect();
        for outcomes in cut(outcomes, Outcome::weight) {
            for outcome in &outcomes {
                self.live_tasks.remove(&outcome.task);
                self.refused.remove(&outcome.task);
                self.second_tries.tasks.remove(&outcome.task);
                self.dependents.note_end(outcome.task);
                self.streams.add(outcome);
                let event = TaskEvent::of_outcome(outcome);
                self.history.add(now, outcome.task, event);
                let has_checkpoint =
                    !outcome.is_done() && self.finalize_checkpoint(outcome.task, out);
                if has_checkpoint || !outcome.is_done() && !outcome.is_cancelled() {
                    self.failed_timers.add(now, outcome.task);
                }
                self.watchers
                    .values_mut()
                    .for_each(|watcher| watcher.add_outcome(outcome.task));
            }
            let tasks = outcomes.iter().map(|outcome| outcome.task);
            let is_unwanted = |task: &TaskId| {
                self.live_keys.replaced.remove(task) || self.state.batch_job(*task).is_some()
            };
            let unwanted: Vec<TaskId> = tasks.filter(is_unwanted).collect();
            self.record(MasterEvent::Accounted(outcomes), out);
            if !unwanted.is_empty() {
                self.record_delivery(now, unwanted, out);
            }
        }
        for digest in recomputed {
            self.requeue_waiting(digest);
        }
    }

    /// Handles the result of an attempt. Returns the outcome if no files have to be fetched first.
    fn accept_run(
        &mut self,
        now: Time,
        link: LinkId,
        attempt: AttemptId,
        ran: Arc<RunResult>,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let child = self.children.child_at(link)?;
        let AttemptId { key, attempt_no } = attempt;
        self.end_other_run(attempt, child);
        let verdict = judge(RunFacts {
            end: self.end_of_run(attempt, &ran),
            is_dependent: self.state.is_dependent(key.task),
            has_valid_basis: self.state.accepts_basis(key.task, attempt_no, ran.basis),
            late: (!self.is_leased(attempt, child))
                .then(|| self.late_facts(now, attempt, child, &ran)),
        });
        match verdict {
            Verdict::Accept | Verdict::AcceptLate => {
                return self.take_run(now, link, attempt, ran, verdict, out);
            }
            Verdict::Ignore => {
                self.repeat_retention(link, child, &ran);
                self.close_attempt(attempt);
            }
            Verdict::Discard => {
                if self.stage_of(key.task).and_then(TaskStage::attempt) == Some((attempt_no, child))
                {
                    self.discard_attempt(now, attempt, out);
                }
            }
            Verdict::AwaitOutput(file) => self.wait_for_output(now, attempt, child, file, out),
            Verdict::Restage => {
                self.update_inputs(key.task, out);
                self.lose_attempt(now, key.task, Loss::NotStaged, out);
            }
        }
        self.outbox.acknowledge(link, attempt);
        None
    }

    /// Takes a run that counts. It is acknowledged only when its files are here.
    fn take_run(
        &mut self,
        now: Time,
        link: LinkId,
        attempt: AttemptId,
        ran: Arc<RunResult>,
        verdict: Verdict,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let (key, child) = (attempt.key, self.children.child_at(link)?);
        let is_current = verdict == Verdict::Accept;
        let is_interruption = self.is_interruption(key.task, &ran);
        if is_current {
            self.sched.note_run(now, key, &ran);
            if is_interruption {
                self.sched.hold_slot(key);
            } else {
                let saved = self
                    .state
                    .open
                    .get(&key.task)
                    .map_or(Span::ZERO, |it| it.body.saved_time());
                self.sched.complete(key, saved + ran.measured.wall);
            }
        }
        self.children.mark_held(child, key);
        if ran.result.is_ok() && !self.state.successors.is_empty() {
            self.note_predecessor_at(key.task, child);
        }
        let files = self.files_to_fetch(child, &ran);
        let must_wait = !files.is_empty() || self.state.is_dependent(key.task);
        if !is_current && (is_interruption || must_wait) {
            self.replace_attempt(attempt);
        }
        if !must_wait {
            return self.accept_result(now, link, child, attempt, ran, out);
        }
        self.begin_arrival(now, link, child, attempt, (ran, files), out);
        None
    }

    /// Keeps a result until its `files` are fetched and its predecessors have their outcomes.
    fn begin_arrival(
        &mut self,
        now: Time,
        link: LinkId,
        child: ChildId,
        attempt: AttemptId,
        (ran, files): (Arc<RunResult>, BTreeMap<Digest, u64>),
        out: &mut Vec<Effect>,
    ) {
        let AttemptId { key, attempt_no } = attempt;
        if self.is_interruption(key.task, &ran) && self.sched.child_of(key).is_some() {
            self.continuations.holding.insert(key.task);
        }
        self.files.begin_arrival(&ran);
        let result = Box::new(ArrivingResult {
            child,
            link,
            ran,
            missing: files.keys().copied().collect(),
        });
        self.live_tasks.or_default(key.task).stage = TaskStage::Arriving { attempt_no, result };
        self.children.hold_without_slot(child, key);
        self.history
            .add(now, key.task, TaskEvent::Arriving(attempt_no));
        let urgency = self.urgency(key.task);
        for (digest, bytes) in files {
            let file = FileRef { digest, bytes };
            self.fetches.start(link, file, urgency, Some(key.task), out);
        }
    }

    /// The files of a result that are fetched from `child`, with their lengths: all from a worker, from a foreman all but
    /// those that stay at its site.
    fn files_to_fetch(&self, child: ChildId, ran: &RunResult) -> BTreeMap<Digest, u64> {
        let by_digest = |file: FileRef| (file.digest, file.bytes);
        match self.foreman_peer(child) {
            Some(_) => ran.travelling().map(by_digest).collect(),
            None => ran.files().map(by_digest).collect(),
        }
    }

    /// The urgency of a task's files.
    fn urgency(&self, task: TaskId) -> Urgency {
        let open = self.state.open.get(&task);
        let shared = open.and_then(|open| self.state.templates.get(&open.template));
        Urgency::of(shared.map_or(0, |shared| shared.template.policy.priority))
    }

    fn end_of_run(&self, attempt: AttemptId, ran: &RunResult) -> RunEnd {
        let task = attempt.key.task;
        let is_outdated = || {
            attempt.attempt_no.epoch < self.state.epoch
                || self
                    .state
                    .open
                    .get(&task)
                    .is_some_and(|it| !self.state.recomputed.updates(&it.body).is_empty())
        };
        match (&ran.result, self.missing_site_output(task, ran)) {
            (Ok(()), _) => RunEnd::Success,
            (_, Some(file)) => RunEnd::LacksSiteOutput(file),
            (Err(Failure::InputMissing(_)), None) if is_outdated() => RunEnd::LacksOutdatedInput,
            (Err(Failure::InputMissing(_)), None) => RunEnd::LacksInput,
            (Err(_), None) => RunEnd::Failure,
        }
    }

    fn late_facts(
        &self,
        now: Time,
        attempt: AttemptId,
        child: ChildId,
        ran: &RunResult,
    ) -> LateFacts {
        let task = attempt.key.task;
        let saved = |ran: &RunResult| ran.checkpoint().map(|it| it.run_time);
        let is_behind = |other: &RunResult| {
            self.is_interruption(task, other) && (ran.result.is_ok() || saved(other) < saved(ran))
        };
        let rival = match self.live_tasks.get(&task).map(|live| &live.stage) {
            None => Rival::Nothing,
            Some(TaskStage::Arriving { attempt_no, result })
                if (*attempt_no, result.child) == (attempt.attempt_no, child) =>
            {
                Rival::SameResult
            }
            Some(TaskStage::Arriving { result, .. }) if !is_behind(&result.ran) => {
                Rival::OtherResult
            }
            Some(_) => Rival::UnfinishedWork,
        };
        let may_exist = self.state.open.contains_key(&task) && self.may_exist(attempt);
        LateFacts {
            may_exist,
            is_held_elsewhere: self.holder_of(task).is_some_and(|it| it != child),
            has_later_checkpoint: may_exist && self.has_later_checkpoint(now, task, ran),
            rival,
        }
    }

    /// Whether the master may have made an attempt with the present inputs of its task. Those of this
    /// epoch are counted, those of earlier ones are not known.
    pub(crate) fn may_exist(&self, attempt: AttemptId) -> bool {
        let AttemptId { key, attempt_no } = attempt;
        let live = self.live_tasks.get(&key.task);
        let attempts = live.map_or(0, |live| live.attempts);
        if self
            .state
            .outdated
            .get(&key.task)
            .is_some_and(|last| attempt_no <= *last)
        {
            return false;
        }
        let epoch = self.state.epoch;
        if attempt_no.epoch < epoch {
            return self
                .state
                .accepts_earlier_attempt(key.task, attempt_no.epoch);
        }
        attempt_no.epoch == epoch && attempt_no.n <= attempts
    }

    /// Cancels every other attempt at a task, because a result of `attempt` is arriving. Keeps the task's counters.
    fn replace_attempt(&mut self, attempt: AttemptId) {
        let task = attempt.key.task;
        let live = self.live_tasks.get(&task);
        let counters = live.map_or_else(LiveTask::default, |live| LiveTask {
            attempts: live.attempts,
            returned: live.returned,
            stalls: live.stalls,
            losses: live.losses,
            variant: live.variant,
            ..LiveTask::default()
        });
        let is_repeated = matches!(
            live.map(|live| &live.stage),
            Some(TaskStage::Arriving { attempt_no, .. }) if *attempt_no == attempt.attempt_no
        );
        if !is_repeated {
            self.cancel_attempt(task);
        } else if let Some(LiveTask {
            stage: TaskStage::Arriving { result, .. },
            ..
        }) = self.live_tasks.remove(&task)
        {
            self.end_arrival(task, &result);
        }
        self.live_tasks.insert(task, counters);
    }

    /// Accepts a result whose files are all here: it becomes the outcome, unless the task goes on.
    fn accept_result(
        &mut self,
        now: Time,
        link: LinkId,
        child: ChildId,
        attempt: AttemptId,
        mut ran: Arc<RunResult>,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let AttemptId { key, attempt_no } = attempt;
        let task = key.task;
        self.outbox.acknowledge(link, attempt);
        let open = self.state.open.get(&task)?;
        let (template, failures) = (
            open.template,
            open.body.progress.as_ref().map_or(0, |it| it.failures),
        );
        let saved = open.body.saved_time();
        if self.is_interruption(task, &ran) {
            self.release_slot(attempt, &ran);
            // A user who cancels the task gets what it has saved.
            let continued = if self.cancellations.is_stopping(task) {
                Err(Failure::Cancelled)
            } else {
                self.continue_task(now, attempt, &ran, out)
            };
            self.close_attempt(attempt);
            Arc::make_mut(&mut ran).result = Err(continued.err()?);
        }
        if ran.result.is_err() && self.repeat_failed(now, child, attempt, &ran, out) {
            self.close_attempt(attempt);
            return None;
        }
        if ran.interruption.is_some() {
            if ran.result.is_err() {
                self.keep_for_retry(task, &ran, out);
            }
            Arc::make_mut(&mut ran).interruption = None;
        }
        if saved > Span::ZERO {
            // The result is the work of all attempts since the first snapshot.
            Arc::make_mut(&mut ran).measured.wall = saved + ran.measured.wall;
        }
        // Attempts before a restart are known only if they failed.
        let attempts = self
            .live_tasks
            .or_default(task)
            .begun_attempts()
            .max(u32::from(failures) + 1);
        self.note_usage(template, &ran);
        self.note_site_outputs(link, child, &ran);
        if !self.is_leased(attempt, child) {
            self.cancel_attempt(task);
        }
        let site = ran
            .site
            .as_deref()
            .map_or_else(|| self.children.site_of(child), Into::into);
        Some(Outcome {
            task,
            kind: OutcomeKind::Ran { attempt_no, ran },
            attempts,
            site,
            output_dir: None,
            mixed_input: None,
        })
    }

    /// Notes that the result of an attempt is acknowledged while its task waits. The attempt may have
    /// another run at a child that is away.
    fn close_attempt(&mut self, attempt: AttemptId) {
        if self.may_exist(attempt)
            && let Some(live) = self.live_tasks.get_mut(&attempt.key.task)
            && matches!(live.stage, TaskStage::Ready)
        {
            live.closed = live.closed.max(Some(attempt.attempt_no));
        }
    }

    /// Lets a task whose attempt has failed run again, if it gets more or has retries left.
    fn repeat_failed(
        &mut self,
        now: Time,
        child: ChildId,
        attempt: AttemptId,
        ran: &RunResult,
        out: &mut Vec<Effect>,
    ) -> bool {
        let (task, attempt_no) = (attempt.key.task, attempt.attempt_no);
        let Some((template, open)) = self.state.described(task) else {
            return false;
        };
        let progress = open.body.progress.as_deref();
        let has_retries = progress.map_or(0, |it| it.failures) < template.policy.retries;
        // A child that has missed the acknowledgement reports it again, perhaps after later failures.
        let is_counted = progress.is_some_and(|it| it.last_failure >= Some(attempt_no));
        let (event, cause, avoid) = if let Some(event) = self.give_more(attempt_no, task, ran) {
            (event, "too_little", None)
        } else if (has_retries || is_counted) && ran.result != Err(Failure::Cancelled) {
            if !is_counted {
                self.keep_for_retry(task, ran, out);
                self.record_before_assignments(MasterEvent::AttemptFailed(task, attempt_no), out);
            }
            (TaskEvent::Retried(attempt_no), "failed", Some(child))
        } else {
            return false;
        };
        self.live_tasks.or_default(task).stage = TaskStage::Ready;
        self.history.add(now, task, event);
        self.log(LogEvent::Repeated { task, cause }, out);
        // After a late result it may wait already, by the variant that has failed.
        self.sched.remove(attempt.key);
        self.requeue(task, avoid);
        true
    }

    pub(crate) fn finish_fetch(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        match self.fetches.finish(link, digest, result, out) {
            ResultFetchEnd::Stored(file, waiting) => {
                self.end_move(link, digest, Some(file), out);
                self.files.add_candidates([digest]);
                let complete: Vec<Outcome> = waiting
                    .into_iter()
                    .filter_map(|task| self.add_arrived_file(now, link, digest, task, out))
                    .collect();
                self.account(now, complete, out);
                self.requeue_waiting(digest);
            }
            ResultFetchEnd::Failed(waiting) => {
                self.end_move(link, digest, None, out);
                if result == FetchResult::Absent {
                    self.handle_absent_output(now, link, digest, out);
                } else {
                    self.requeue_waiting(digest);
                }
                for task in waiting {
                    self.give_up_result(now, link, digest, task, out);
                }
            }
            ResultFetchEnd::Retried => self.defer_stuck_results(out),
            ResultFetchEnd::Ignored => {}
        }
    }

    /// Notes that a file of an arriving result is stored. With the last one, returns the outcome.
    fn add_arrived_file(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let live = self.live_tasks.get_mut(&task)?;
        let TaskStage::Arriving { result, .. } = &mut live.stage else {
            return None;
        };
        if result.link != link || !result.missing.remove(&digest) {
            return None;
        }
        self.accept_arrived(now, task, out)
    }

    /// Accepts an arriving result that has its files, if the predecessors have their outcomes. A
    /// child that has lost its link reports it again first.
    pub(crate) fn accept_arrived(
        &mut self,
        now: Time,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let TaskStage::Arriving { attempt_no, result } = self.stage_of(task)? else {
            return None;
        };
        let is_linked = self.children.link_of(result.child) == Some(result.link);
        if !result.missing.is_empty() || self.state.is_dependent(task) || !is_linked {
            return None;
        }
        let attempt = self.attempt(task, *attempt_no);
        if !self
            .state
            .accepts_basis(task, *attempt_no, result.ran.basis)
        {
            self.discard_attempt(now, attempt, out);
            return None;
        }
        let stage = std::mem::take(&mut self.live_tasks.get_mut(&task)?.stage);
        let TaskStage::Arriving { result, .. } = stage else {
            return None;
        };
        self.end_arrival(task, &result);
        self.accept_result(now, result.link, result.child, attempt, result.ran, out)
    }

    /// Notes that a result is not arriving any more: it is here, or not wanted.
    pub(crate) fn end_arrival(&mut self, task: TaskId, result: &ArrivingResult) {
        self.children
            .release_without_slot(result.child, self.key(task));
        self.continuations.holding.remove(&task);
        self.files.end_arrival(&result.ran);
        self.fetches.cancel(task, result);
    }

    /// Gives up a result because one of its files cannot be had: the child may drop it, and the task is tried again.
    fn give_up_result(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        task: TaskId,
        out: &mut Vec<Effect>,
    ) {
        if let Some(LiveTask {
            stage: TaskStage::Arriving { attempt_no, result },
            ..
        }) = self.live_tasks.get(&task)
            && result.link == link
            && result.missing.contains(&digest)
        {
            self.outbox.cancel(link, self.attempt(task, *attempt_no));
            self.lose_attempt(now, task, Loss::NotStaged, out);
        }
    }
}
