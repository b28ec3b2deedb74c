//! Checks that an attempt stops within two seconds after its worker receives the cancellation, and
//! does not start later (guarantee W2).

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::wire::Frame;
use muster_proto::{AttemptId, Span, TaskKey, Time};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{ActorId, Observation};

/// Cancelled and running attempts of each worker.
#[derive(Debug)]
pub struct CancelChecker {
    workers: BTreeSet<ActorId>,
    cancelled_at: BTreeMap<(ActorId, AttemptId), Time>,
    started_at: BTreeMap<(ActorId, AttemptId), Time>,
}

/// How long a cancelled attempt may keep running.
const CANCEL_TIME_MAX: Span = Span::secs(2);

impl CancelChecker {
    pub(super) fn new(actors: &ActorsByRole) -> Self {
        Self {
            workers: actors.workers.iter().map(|(worker, _)| *worker).collect(),
            cancelled_at: BTreeMap::new(),
            started_at: BTreeMap::new(),
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        let now = findings.now;
        match observation {
            Observation::FrameReceived { to, frame: Frame::Cancel(cancel), .. }
                if self.workers.contains(to) =>
            {
                for (task, attempt_no) in &cancel.attempts {
                    let key = TaskKey { master: cancel.master, task: *task };
                    let attempt = AttemptId { key, attempt_no: *attempt_no };
                    self.cancelled_at.entry((*to, attempt)).or_insert(now);
                }
            }
            // A new assignment clears the cancellation, because a foreman may reassign an attempt
            // that a child site has returned.
            Observation::FrameReceived { to, frame: Frame::Assign(assign), .. } => {
                for task in &assign.tasks {
                    self.cancelled_at
                        .remove(&(*to, AttemptId::new(assign.master, task.task, task.attempt_no)));
                }
            }
            Observation::RunStarted { actor, run: run_spec } => {
                self.started_at.insert((*actor, run_spec.attempt), now);
                self.check_cancelled(*actor, run_spec.attempt, now, findings);
            }
            Observation::RunEnded { actor, attempt, result } => {
                // Use the measured run time, because a paused worker reports the end late.
                let start = self.started_at.remove(&(*actor, *attempt));
                let end = start.map_or(now, |start| start + result.measured.wall);
                self.check_cancelled(*actor, *attempt, end, findings);
            }
            Observation::RunKilled { actor, attempt, .. } => {
                self.started_at.remove(&(*actor, *attempt));
            }
            Observation::ProcessKilled { actor } => {
                self.cancelled_at.retain(|(worker, _), _| worker != actor)
            }
            _ => {}
        }
    }

    fn check_cancelled(
        &self,
        worker: ActorId,
        attempt: AttemptId,
        at: Time,
        findings: &mut Findings<'_>,
    ) {
        let cancel_time = self.cancelled_at.get(&(worker, attempt));
        if cancel_time.is_some_and(|cancel_time| at > *cancel_time + CANCEL_TIME_MAX) {
            let description =
                format!("{attempt} runs on at worker {} after it was cancelled", worker.0);
            findings.add("cancel", description, vec![attempt.key]);
        }
    }
}
