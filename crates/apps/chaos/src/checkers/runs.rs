//! Records the runs in a chaos test, for use by the checkers.

use std::collections::BTreeMap;

use muster_proto::outcome::RunResult;
use muster_proto::{AttemptId, AttemptNo, TaskKey};

use muster_sim::actor::{ActorId, Observation, SimulatedRun};

/// All attempts that a world's workers have started.
#[derive(Debug, Default)]
pub struct RunLog {
    running: BTreeMap<(AttemptId, ActorId), SimulatedRun>,
    /// The results of each task. An attempt number may occur twice, because a slow attempt may be
    /// run speculatively.
    ended: BTreeMap<TaskKey, Vec<(AttemptNo, RunResult)>>,
    /// The number of runs that have started.
    pub started: u64,
}

impl RunLog {
    /// Returns the runs in progress, each with its worker.
    pub fn running(&self) -> impl Iterator<Item = (ActorId, &SimulatedRun)> {
        self.running.iter().map(|((_, worker), run)| (*worker, run))
    }

    /// Returns the runs of `attempt` that are in progress, with their workers.
    pub fn runs_of(&self, attempt: AttemptId) -> impl Iterator<Item = (ActorId, &SimulatedRun)> {
        let runs = self.running.range((attempt, ActorId(0))..=(attempt, ActorId(usize::MAX)));
        runs.map(|((_, worker), run)| (*worker, run))
    }

    /// Returns the results of a task's runs, in the order in which they ended.
    pub fn results(&self, key: TaskKey) -> impl Iterator<Item = &RunResult> {
        self.ended.get(&key).into_iter().flatten().map(|(_, result)| result)
    }

    /// Returns the results of the finished runs of `attempt`.
    pub fn results_of(&self, attempt: AttemptId) -> impl Iterator<Item = &RunResult> {
        let ended = self.ended.get(&attempt.key).into_iter().flatten();
        ended
            .filter(move |(attempt_no, _)| *attempt_no == attempt.attempt_no)
            .map(|(_, result)| result)
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>) {
        match observation {
            Observation::RunStarted { actor, run } => {
                self.started += 1;
                self.running.insert((run.attempt, *actor), SimulatedRun::clone(run));
            }
            Observation::RunEnded { actor, attempt, result } => {
                self.running.remove(&(*attempt, *actor));
                self.ended
                    .entry(attempt.key)
                    .or_default()
                    .push((attempt.attempt_no, RunResult::clone(result)));
            }
            Observation::RunKilled { actor, attempt, .. } => {
                self.running.remove(&(*attempt, *actor));
            }
            _ => {}
        }
    }
}
