//! Checks that each task that a master accepted gets exactly one outcome, from an attempt that
//! really ran, and does not run again afterwards.
//!
//! The checker follows two kinds of acknowledgement. A master acknowledges a *task* to the user who
//! submitted it. A parent acknowledges an *attempt* to the child that reported its result.
//!
//! Each simulated task has a unique `task_uid` in its arguments, which identifies it independently
//! of the master's IDs.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Outcome, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::wire::{Ack, Assign, Frame, Reports, Submit, Submitted};
use muster_proto::{AttemptId, Digest, MasterId, TaskId, TaskKey, Time};

use crate::checkers::task_book::Origin;
use crate::checkers::{Facts, Findings, TaskBook};
use muster_sim::actor::{ActorId, Observation, OperatorAction, SimulatedRun};
use muster_sim::scripted_task::ScriptedTask;

/// Tracks what masters have acknowledged and delivered to users, and which runs have ended.
#[derive(Debug, Default)]
pub struct OutcomeChecker {
    /// The `task_uid`s in each submit, by user and sequence number.
    submits: BTreeMap<(ActorId, u64), Vec<u64>>,
    /// The task key that the master acknowledged for each `task_uid`.
    acknowledged_tasks: BTreeMap<u64, TaskKey>,
    /// Tasks whose outcome and files have reached their user.
    delivered: BTreeSet<TaskKey>,
    /// When a parent first acknowledged the report of each attempt.
    acknowledged_attempts: BTreeMap<AttemptId, Time>,
    /// The `(worker, attempt)` pairs whose acknowledgement has reached the worker.
    acknowledged_to_worker: BTreeSet<(ActorId, AttemptId)>,
    /// Failed attempts that a foreman may rerun on another host, although they were acknowledged.
    rerunnable_attempts: BTreeSet<AttemptId>,
    /// The attempts in each site's reserve, as `(foreman, attempt)`. An entry is removed when the
    /// master leases or acknowledges the attempt.
    ///
    /// The master may lease such an attempt without knowing that the site has already run it. The
    /// lease is allowed, but the site must not run the attempt again.
    reserve_attempts: BTreeSet<(ActorId, AttemptId)>,
    /// The files that runs have returned for transfer to a master, which delivers them to users.
    result_files: BTreeSet<Digest>,
    /// The outputs that may stay at their sites. Such a file is also in `result_files` if it is
    /// transferred as part of a checkpoint, so the method `result_files` subtracts this set.
    site_files: BTreeSet<Digest>,
    /// The files that users have received.
    downloaded: BTreeSet<Digest>,
}

impl OutcomeChecker {
    /// Returns how many tasks of a master were acknowledged to users.
    pub fn acknowledged_count(&self, master: MasterId) -> u64 {
        self.acknowledged_tasks.values().filter(|key| key.master == master).count() as u64
    }

    /// Returns the tasks of a master that have no outcome, or whose outcome has not reached their
    /// user.
    pub fn unfinished(&self, book: &TaskBook, master: MasterId) -> Vec<TaskKey> {
        let unfinished = book.tasks_of(master).filter(|(key, entry)| {
            // Outcomes are not delivered for tasks that recompute a lost output, or for tasks that
            // were submitted through the `sbatch` emulation (`batch_job`).
            let needs_delivery = entry.origin != Origin::Recomputation
                && entry.description.template.batch_job.is_none();
            entry.outcome.is_none() || needs_delivery && !self.delivered.contains(key)
        });
        unfinished.map(|(key, _)| key).collect()
    }

    /// Returns the result files that are delivered to a user, without those that may stay at a
    /// site.
    pub fn result_files(&self) -> impl Iterator<Item = &Digest> {
        self.result_files.difference(&self.site_files)
    }

    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::FrameSent { from, to, frame, queued_at, .. } => {
                self.frame_sent(facts, *from, *to, frame, *queued_at, findings)
            }
            Observation::FrameReceived { to, frame: Frame::Ack(ack), .. } => self
                .acknowledged_to_worker
                .extend(ended_attempts(facts, ack).map(|attempt| (*to, attempt))),
            Observation::FrameReceived { to, frame: Frame::Reports(frame), .. } => {
                self.allow_reruns(facts, *to, frame);
                // A site that reports an attempt as lost has dropped the attempt's result. The
                // site's parent may therefore lease the attempt again.
                for report in
                    frame.reports.iter().filter(|report| matches!(report.end, AttemptEnd::Lost(_)))
                {
                    self.acknowledged_attempts.remove(&AttemptId::new(
                        frame.master,
                        report.task,
                        report.attempt_no,
                    ));
                }
            }
            Observation::RunStarted { actor, run } => {
                self.check_start(facts.book, *actor, run, findings)
            }
            Observation::RunEnded { result, .. } => {
                self.result_files.extend(result.travelling().map(|file| file.digest));
                self.site_files.extend(result.staying().map(|file| file.digest));
            }
            Observation::FetchEnded { actor, result: FetchResult::Stored, digest, .. }
                if self.submits.contains_key(&(*actor, 1)) =>
            {
                self.downloaded.insert(*digest);
            }
            // A master must hold the files of every outcome that it sent to a user. Restored
            // masters are exempt, because a backup lacks the files of later outcomes.
            Observation::FetchEnded {
                actor, peer, result: FetchResult::Absent, digest, ..
            } if facts
                .actors
                .master_id_of(*peer)
                .is_some_and(|master| !facts.book.is_restored(master))
                // Only users submit, and their first submit has sequence number 1.
                && self.submits.contains_key(&(*actor, 1))
                && !facts.book.destroyed_files.contains(digest)
                && self.result_files().any(|file| file == digest) =>
            {
                let description =
                    format!("the master does not hold {digest:?} of an outcome it gave its user");
                findings.add("ledger", description, Vec::new());
            }
            Observation::Operated { action: OperatorAction::Restore, .. } => {
                self.acknowledged_tasks.retain(|_, key| facts.book.get(*key).is_some())
            }
            _ => {}
        }
    }

    /// Checks that a delivered task counts as done only if its user has received its outputs.
    pub(super) fn check_delivered(
        &self,
        book: &TaskBook,
        key: TaskKey,
        findings: &mut Findings<'_>,
    ) {
        let Some(entry) = book.get(key).filter(|entry| entry.lost_files.is_empty()) else {
            return;
        };
        // After a restore, a task runs again whose loss its user has already been told of.
        if book.is_restored(key.master) {
            return;
        }
        let is_missed = |digest: Digest| {
            book.destroyed_files.contains(&digest) && !self.downloaded.contains(&digest)
        };
        if let Some((Outcome { kind: OutcomeKind::Ran { ran, .. }, .. }, _)) = &entry.outcome
            && ran.result.is_ok()
            && self.delivered.contains(&key)
            && ran.outputs.iter().filter_map(ReturnedFile::stored_for_user).any(is_missed)
        {
            findings.add("ledger", format!("{key} counts as done without its outputs"), vec![key]);
        }
    }

    /// Marks the failed attempts that are reported to a foreman as rerunnable. The host may have
    /// been at fault, so the foreman may try another host under the same attempt number (guarantee
    /// S2).
    fn allow_reruns(&mut self, facts: Facts<'_>, receiver: ActorId, frame: &Reports) {
        for report in &frame.reports {
            if matches!(&report.end, AttemptEnd::Ran(ran) if ran.result.is_err())
                && facts.actors.foremen.contains(&receiver)
            {
                let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
                self.rerunnable_attempts.insert(attempt);
            }
        }
    }

    fn frame_sent(
        &mut self,
        facts: Facts<'_>,
        from: ActorId,
        to: ActorId,
        frame: &Frame,
        queued_at: Time,
        findings: &mut Findings<'_>,
    ) {
        match (frame, facts.actors.master_id_of(from)) {
            (Frame::Assign(assign), master) => {
                self.check_not_leased_again(facts.book, to, assign, queued_at, findings);
                if master.is_some() {
                    check_assign(facts.book, assign, queued_at, findings);
                }
            }
            (Frame::Reserve(reserve), Some(master)) => self.reserve_attempts.extend(
                reserve
                    .added
                    .tasks
                    .iter()
                    .map(|entry| (to, AttemptId::new(master, entry.task, entry.attempt_no))),
            ),
            (Frame::Submit(submit), _) => self.submit_sent(from, submit),
            (Frame::Submitted(reply), Some(master)) => {
                self.check_submit_reply(facts.book, master, to, reply, findings)
            }
            (Frame::Outcomes(message), Some(master)) => message
                .outcomes
                .iter()
                .for_each(|outcome| check_sent_outcome(facts.book, master, outcome, findings)),
            (Frame::Delivered(message), _) => self
                .delivered
                .extend(message.tasks.iter().filter_map(|task| facts.actors.task_key(to, *task))),
            (Frame::Ack(ack), _) => {
                for attempt in ended_attempts(facts, ack) {
                    self.reserve_attempts.remove(&(to, attempt));
                    self.acknowledged_attempts.entry(attempt).or_insert(findings.now);
                }
            }
            _ => {}
        }
    }

    fn submit_sent(&mut self, user: ActorId, submit: &Submit) {
        let uids = submit.tasks.iter().map(|body| ScriptedTask::from_argv(&body.argv).task_uid);
        self.submits.insert((user, submit.sequence), uids.collect());
    }

    fn check_submit_reply(
        &mut self,
        book: &TaskBook,
        master: MasterId,
        user: ActorId,
        reply: &Submitted,
        findings: &mut Findings<'_>,
    ) {
        let (Ok((first, count)), Some(uids)) =
            (reply.result, self.submits.get(&(user, reply.sequence)))
        else {
            return;
        };
        if uids.len() != count as usize {
            findings.add(
                "ledger",
                format!("a submit of {} tasks is answered with {count}", uids.len()),
                Vec::new(),
            );
        }
        for (task, uid) in (first.0..).map(TaskId).zip(uids) {
            let key = TaskKey { master, task };
            let previous = self.acknowledged_tasks.insert(*uid, key);
            if previous.is_some_and(|previous| previous != key)
                || book.get(key).is_none_or(|entry| entry.uid() != *uid)
            {
                findings.add(
                    "ledger",
                    format!("u{uid} is acknowledged as {key}, and was {previous:?}"),
                    vec![key],
                );
            }
        }
    }

    fn check_start(
        &self,
        book: &TaskBook,
        worker: ActorId,
        run: &SimulatedRun,
        findings: &mut Findings<'_>,
    ) {
        let attempt = run.attempt;
        let uid = ScriptedTask::from_argv(&run.argv).task_uid;
        if self.acknowledged_to_worker.contains(&(worker, attempt))
            && !self.rerunnable_attempts.contains(&attempt)
        {
            let description =
                format!("{attempt} was acknowledged to worker {} and runs there again", worker.0);
            findings.add("ledger", description, vec![attempt.key]);
        }
        if let Some(expected_uid) =
            book.get(attempt.key).map(|task| task.uid()).filter(|expected_uid| *expected_uid != uid)
        {
            findings.add(
                "ledger",
                format!("{} is u{expected_uid} and runs as u{uid}", attempt.key),
                vec![attempt.key],
            );
        }
    }

    /// Checks that no acknowledged attempt is leased again.
    ///
    /// Uses the time at which the frame was queued, not sent. The attempt may have been
    /// acknowledged while the frame was waiting for the journal.
    fn check_not_leased_again(
        &mut self,
        book: &TaskBook,
        to: ActorId,
        assign: &Assign,
        queued_at: Time,
        findings: &mut Findings<'_>,
    ) {
        for assigned in &assign.tasks {
            let attempt = AttemptId::new(assign.master, assigned.task, assigned.attempt_no);
            // Exempt tasks with speculation. A duplicate of a slow run is leased under the same
            // attempt number, and the original run may just have ended.
            let may_speculate =
                (book.get(attempt.key)).is_some_and(|task| task.description.template.speculation);
            let was_reserved = self.reserve_attempts.remove(&(to, attempt));
            if !may_speculate
                && !was_reserved
                && !self.rerunnable_attempts.contains(&attempt)
                && self.acknowledged_attempts.get(&attempt).is_some_and(|at| *at < queued_at)
            {
                findings.add(
                    "ledger",
                    format!("{attempt} was acknowledged and is handed down again"),
                    vec![attempt.key],
                );
            }
        }
    }
}

/// Checks that an outcome's result comes from an actual run of its attempt.
pub(super) fn check_run(
    facts: Facts<'_>,
    key: TaskKey,
    outcome: &Outcome,
    findings: &mut Findings<'_>,
) {
    let OutcomeKind::Ran { attempt_no, ran } = &outcome.kind else {
        return;
    };
    // Allow a longer reported run time for a task with checkpoints, because it includes the time
    // before the checkpoint.
    let has_checkpoints =
        facts.book.get(key).is_some_and(|task| task.description.template.checkpoint);
    // The master may change a result in two ways. A success becomes `NotStored` if its files cannot
    // be stored. An interruption becomes the failure that explains why the task is not resumed.
    let matches_outcome = |observed: &RunResult| {
        (observed.result == ran.result
            || observed.result.is_ok()
                && matches!(ran.result, Err(muster_proto::outcome::Failure::NotStored(..)))
            || observed.is_interrupted() && ran.result.is_err())
            && (&observed.stdout, &observed.outputs) == (&ran.stdout, &ran.outputs)
            && (observed.measured.wall == ran.measured.wall
                || has_checkpoints && observed.measured.wall < ran.measured.wall)
    };
    let never_started = matches!(ran.result, Err(muster_proto::outcome::Failure::InputMissing(_)));
    // A task that is cancelled between attempts reports its checkpoint, which matches no run.
    let is_checkpoint_only = ran.worker == "checkpoint" && outcome.is_cancelled();
    if !never_started
        && !is_checkpoint_only
        && !facts.runs.results_of(AttemptId { key, attempt_no: *attempt_no }).any(matches_outcome)
    {
        findings.add(
            "ledger",
            format!("{key}#{attempt_no} counts with a result that no run had"),
            vec![key],
        );
    }
}

fn check_sent_outcome(
    book: &TaskBook,
    master: MasterId,
    outcome: &Outcome,
    findings: &mut Findings<'_>,
) {
    let key = TaskKey { master, task: outcome.task };
    // A loss changes what is sent, so only the outcomes of other tasks are compared.
    let recorded = book.get(key).filter(|task| task.lost_files.is_empty());
    let recorded = recorded.and_then(|task| task.outcome.as_ref());
    if recorded.is_some_and(|(recorded, _)| recorded.kind != outcome.kind) {
        findings.add("ledger", format!("{key} has two outcomes"), vec![key]);
    }
}

/// Checks that a master leases only tasks that have no outcome yet.
fn check_assign(book: &TaskBook, assign: &Assign, queued_at: Time, findings: &mut Findings<'_>) {
    for assigned in &assign.tasks {
        let key = TaskKey { master: assign.master, task: assigned.task };
        let Some(entry) = book.get(key) else {
            continue;
        };
        if entry.outcome.as_ref().is_some_and(|(_, at)| *at < queued_at) {
            findings.add("ledger", format!("{key} is handed down after its outcome"), vec![key]);
        }
    }
}

/// Returns the attempts in `ack` that have produced a result on some worker.
fn ended_attempts<'a>(facts: Facts<'a>, ack: &'a Ack) -> impl Iterator<Item = AttemptId> {
    let attempts = ack.attempts.iter().map(|(task, no)| AttemptId::new(ack.master, *task, *no));
    attempts.filter(move |attempt| facts.runs.results_of(*attempt).next().is_some())
}
