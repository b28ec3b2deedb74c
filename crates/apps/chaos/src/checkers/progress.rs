//! Checks that no progress is lost:
//!
//! - A task resumes from the last checkpoint that its master acknowledged.
//! - A worker or foreman that reconnects lists its running attempts in an inventory. The master
//!   must not cancel a listed attempt in favour of an attempt with less progress.
//!
//! For example, attempt 1 has run for an hour when its link fails, and the master starts attempt 2.
//! When the link returns, attempt 1 is the "leader": the attempt with the longest run time. The
//! master must keep the leader.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::{AttemptEnd, AttemptReport};
use muster_proto::wire::{Frame, HeldAttempt};
use muster_proto::{AttemptId, AttemptNo, MasterId, Span, TaskKey, Time};

use crate::checkers::{Facts, FailureChecker, Findings};
use muster_sim::actor::{ActorId, Observation, OperatorAction, SimulatedRun};

/// The progress of each task, as far as its master can know it.
#[derive(Debug, Default)]
pub struct ProgressChecker {
    tasks: BTreeMap<TaskKey, TaskProgress>,
}

#[derive(Debug, Default)]
struct TaskProgress {
    /// Each attempt's last known run time.
    run_times: BTreeMap<AttemptNo, ObservedRunTime>,
    /// The times at which the master has leased attempts.
    leased_at: BTreeMap<AttemptNo, Time>,
    /// Attempts that the master has cancelled.
    cancelled: BTreeSet<AttemptNo>,
    /// For each unacknowledged checkpoint, when it reached the master and how much run time it
    /// saved.
    unacknowledged_checkpoints: BTreeMap<AttemptNo, ObservedRunTime>,
    /// The last checkpoint that the master acknowledged.
    acknowledged_checkpoint: Option<(AttemptNo, ObservedRunTime)>,
    /// Whether any result has reached the master.
    has_result: bool,
    /// The attempt that is furthest along according to an inventory.
    leader: Option<LeaderReport>,
}

/// An attempt's run time, as its master knew it at the time `at`.
#[derive(Clone, Copy, Debug)]
struct ObservedRunTime {
    run_time: Span,
    at: Time,
}

/// An inventory's report of the attempt that is furthest along.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaderReport {
    attempt_no: AttemptNo,
    child: ActorId,
    at: Time,
}

impl ProgressChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        failures: &FailureChecker,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        let now = findings.now;
        match *observation {
            Observation::FrameSent { from, to, frame, queued_at, .. }
                if facts.actors.master_id_of(from).is_some() =>
            {
                for attempt in self.on_master_frame(to, frame, queued_at) {
                    if facts
                        .book
                        .get(attempt.key)
                        .is_some_and(|task| task.description.template.in_place.is_none())
                        && !failures.is_cancelled(attempt.key)
                        && is_progress_valid(facts, attempt)
                    {
                        findings.add(
                            "progress",
                            format!("{attempt} is cancelled, and has run longest"),
                            vec![attempt.key],
                        );
                    }
                }
            }
            Observation::FrameReceived { from, to, frame, .. } => {
                match (frame, facts.actors.master_id_of(to)) {
                    (Frame::Reports(reports), Some(master)) => reports
                        .reports
                        .iter()
                        .for_each(|report| self.on_report(now, master, report)),
                    (Frame::Inventory(inventory), Some(_)) => inventory
                        .held
                        .iter()
                        .for_each(|held| self.on_inventory_entry(now, from, held)),
                    _ => {}
                }
            }
            Observation::RunStarted { run, .. } => self.check_start(facts, run, findings),
            Observation::Operated { actor, action: OperatorAction::Restore } => {
                self.tasks.retain(|key, _| facts.actors.master_id_of(actor) != Some(key.master))
            }
            _ => {}
        }
    }

    /// Tracks a frame sent by a master. Returns the attempts that the master cancels in reply to an
    /// inventory, even though they were furthest along.
    fn on_master_frame(
        &mut self,
        child: ActorId,
        frame: &Frame,
        queued_at: Time,
    ) -> Vec<AttemptId> {
        let mut cancelled_leaders = Vec::new();
        match frame {
            Frame::Assign(assign) => {
                for task in &assign.tasks {
                    let progress = self.progress_mut(assign.master, task.task);
                    progress.run_times.entry(task.attempt_no).or_insert(ObservedRunTime {
                        run_time: task.body.saved_time(),
                        at: queued_at,
                    });
                    progress.leased_at.entry(task.attempt_no).or_insert(queued_at);
                }
            }
            Frame::Ack(ack) => {
                for (task, attempt_no) in &ack.attempts {
                    let progress = self.progress_mut(ack.master, *task);
                    if let Some(saved) = progress.unacknowledged_checkpoints.remove(attempt_no) {
                        progress.acknowledged_checkpoint = Some((*attempt_no, saved));
                    }
                }
            }
            Frame::Cancel(cancel) => {
                for (task, attempt_no) in &cancel.attempts {
                    let progress = self.progress_mut(cancel.master, *task);
                    let report = LeaderReport { attempt_no: *attempt_no, child, at: queued_at };
                    if progress.cancelled.insert(*attempt_no)
                        && !progress.has_result
                        // The `Cancel` is a reply to the inventory if the master queued it at the
                        // instant at which the inventory arrived.
                        && progress.leader == Some(report)
                    {
                        cancelled_leaders.push(AttemptId::new(cancel.master, *task, *attempt_no));
                    }
                }
            }
            _ => {}
        }
        cancelled_leaders
    }

    fn on_report(&mut self, now: Time, master: MasterId, report: &AttemptReport) {
        let AttemptEnd::Ran(ran) = &report.end else {
            return;
        };
        let progress = self.progress_mut(master, report.task);
        progress.has_result = true;
        // Ignore the checkpoint if another attempt is further along, because the master does too.
        let has_other_leader = progress.leader.is_some_and(|leader| {
            leader.attempt_no != report.attempt_no
                && !progress.cancelled.contains(&leader.attempt_no)
        });
        if !has_other_leader {
            progress.leader = None;
        }
        if let Some(saved) = ran.checkpoint().filter(|_| ran.is_interrupted() && !has_other_leader)
        {
            progress
                .unacknowledged_checkpoints
                .insert(report.attempt_no, ObservedRunTime { run_time: saved.run_time, at: now });
        }
    }

    fn on_inventory_entry(&mut self, now: Time, child: ActorId, held: &HeldAttempt) {
        let AttemptId { key, attempt_no } = held.attempt;
        let progress = self.progress_mut(key.master, key.task);
        // Extrapolate another attempt's run time to now. Add 20% of the elapsed time as a margin,
        // because the master's clock may run 10% fast.
        let has_less_progress = |known: &ObservedRunTime| {
            known.run_time + Span(now.since(known.at).0 * 12 / 10) < held.run_time
        };
        let mut others =
            progress.run_times.iter().filter(|(other, _)| **other != attempt_no).peekable();
        // A slow attempt may get a speculative copy at another child, under the same attempt
        // number. A copy of the leader must not replace the leader.
        let is_speculative_copy = progress
            .leader
            .is_some_and(|leader| leader.attempt_no == attempt_no && leader.child != child);
        if !is_speculative_copy
            && others.peek().is_some()
            && others.all(|(_, last_known)| has_less_progress(last_known))
        {
            progress.leader = Some(LeaderReport { attempt_no, child, at: now });
        }
        let observed = ObservedRunTime { run_time: held.run_time, at: now };
        let last_known = progress.run_times.entry(attempt_no).or_insert(observed);
        // Update the run time if the inventory shows more progress.
        if last_known.run_time + now.since(last_known.at) < held.run_time {
            *last_known = observed;
        }
    }

    /// Checks that the attempt after an interrupted attempt starts from its checkpoint.
    fn check_start(&self, facts: Facts<'_>, run: &SimulatedRun, findings: &mut Findings<'_>) {
        let AttemptId { key, attempt_no } = run.attempt;
        let Some((progress, (saving_attempt, ObservedRunTime { run_time, at }))) = self
            .tasks
            .get(&key)
            .and_then(|progress| Some((progress, progress.acknowledged_checkpoint?)))
        else {
            return;
        };
        // The attempt must follow `saving_attempt`, and be leased after the checkpoint arrived.
        let is_next = progress
            .leased_at
            .range(..attempt_no)
            .next_back()
            .is_some_and(|(before, _)| *before == saving_attempt)
            && progress.leased_at.get(&attempt_no).is_some_and(|leased| at <= *leased);
        // Require consecutive attempt numbers, because a lease in between may have been sent over a
        // lost link and never observed. The numbering starts again at 1 when the master restarts.
        let is_next = is_next && (attempt_no.n == 1 || saving_attempt.n + 1 == attempt_no.n);
        let is_checkpoint_usable =
            !progress.cancelled.contains(&saving_attempt) && is_progress_valid(facts, run.attempt);
        if is_next && is_checkpoint_usable && run.saved_time() < run_time {
            findings.add(
                "progress",
                format!(
                    "{} begins after {}, and {saving_attempt} has saved {run_time}",
                    run.attempt,
                    run.saved_time()
                ),
                vec![key],
            );
        }
    }

    fn progress_mut(&mut self, master: MasterId, task: muster_proto::TaskId) -> &mut TaskProgress {
        self.tasks.entry(TaskKey { master, task }).or_default()
    }
}

/// Returns whether a task's earlier progress is still usable. Progress becomes unusable if:
///
/// - the task has ended or has new inputs,
/// - the master was restored from a backup, or
/// - the task has dependencies, and the master was moved (restarted from an up-to-date copy of its
///   state).
fn is_progress_valid(facts: Facts<'_>, attempt: AttemptId) -> bool {
    let book = facts.book;
    let master = attempt.key.master;
    let is_open =
        book.get(attempt.key).is_some_and(|task| task.outcome.is_none() && !task.has_new_inputs);
    is_open
        && !book.is_restored(master)
        && !(book.is_moved(master)
            && book
                .get(attempt.key)
                .is_some_and(|task| !task.description.body.dependencies.is_empty()))
}
