//! Checks that a task does not fail for a missing program if another host could run it (guarantee
//! S2).
//!
//! When a host lacks the program, the task is *moved*: it runs again on another host without using
//! up a retry. This module also checks the limit of `MOVES_MAX` moves, and that no task runs on a
//! host or site that its user named in `--exclude`.

use std::collections::BTreeMap;

use muster_proto::limits::MOVES_MAX;
use muster_proto::outcome::{AttemptEnd, Failure, Outcome, OutcomeKind};
use muster_proto::wire::Frame;
use muster_proto::{TaskKey, Time};

use crate::checkers::idle_fit::needs_only_a_slot;
use crate::checkers::{Facts, Findings};
use muster_sim::actor::{ActorId, Observation};
use muster_sim::scripted_task::EXIT_NOT_FOUND;

/// Tracks the attempts that failed because their host lacked the program.
#[derive(Debug, Default)]
pub(super) struct HostFaultChecker {
    /// When each task failed because its program was missing.
    missing_program_times: BTreeMap<TaskKey, Vec<Time>>,
    /// How often an attempt of each task was reported to a parent as lost. Each report resets the
    /// site's count of moves for the task.
    loss_counts: BTreeMap<TaskKey, usize>,
}

impl HostFaultChecker {
    pub fn observe(
        &mut self,
        now: Time,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::RunStarted { actor, run } => {
                let peer = &facts.actors.peers[actor.0];
                let names = &run.template.excluded;
                if let Some(name) =
                    names.iter().find(|name| [&peer.name, &peer.site].contains(name))
                {
                    let key = run.attempt.key;
                    let description = format!("{key} excludes {name}, and runs at {peer}");
                    findings.add("host_faults", description, vec![key]);
                }
            }
            Observation::RunEnded { attempt, result, .. }
                if result.result == Err(Failure::Exit(EXIT_NOT_FOUND)) =>
            {
                self.missing_program_times.entry(attempt.key).or_default().push(now);
            }
            Observation::FrameSent { frame: Frame::Reports(frame), .. } => {
                let master = frame.master;
                let lost = (frame.reports.iter())
                    .filter(|report| matches!(report.end, AttemptEnd::Lost(_)));
                for task in lost.map(|report| report.task) {
                    *self.loss_counts.entry(TaskKey { master, task }).or_default() += 1;
                }
            }
            _ => {}
        }
    }

    /// Checks that a task that failed for a missing program was moved to other hosts neither too
    /// rarely nor too often. Skips tasks with a failure before `fault_free_since`, because injected
    /// faults may have affected them.
    pub fn check(
        &self,
        fault_free_since: Time,
        facts: Facts<'_>,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let (Some(failure_times), Some(task)) =
            (self.missing_program_times.get(&key), facts.book.get(key))
        else {
            return;
        };
        let submitted = &*task.description;
        let has_failed = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. }
            if ran.result == Err(Failure::Exit(EXIT_NOT_FOUND)));
        if !has_failed
            || failure_times.iter().any(|at| *at < fault_free_since)
            || !needs_only_a_slot(submitted)
            // Tasks from `sbatch` are never moved, because Slurm runs a job's script only once.
            || submitted.template.batch_job.is_some()
        {
            return;
        }
        let runs = failure_times.len();
        let runs_without_moves = usize::from(submitted.template.policy.retries) + 1;
        let losses = self.loss_counts.get(&key).copied().unwrap_or(0);
        let has_single_worker = facts.actors.workers_of(key.master).count() == 1;
        let moves_max = if has_single_worker { 0 } else { usize::from(MOVES_MAX) };
        let description = match facts.actors.eligible_workers(key.master, submitted).next() {
            // A worker has the program, but the task failed before using all its moves.
            Some(ActorId(worker)) if runs <= moves_max => {
                format!(
                    "{key} fails after {runs} run(s) without its program; worker {worker} has it"
                )
            }
            // No worker has the program, and the task ran too often. Each move allows one extra
            // run. Each loss resets the count of moves, and so allows another `moves_max` moves.
            None if runs > runs_without_moves + moves_max * (losses + 1) => {
                format!("{key} has run {runs} times, although no host has its program")
            }
            Some(_) | None => return,
        };
        findings.add("host_faults", description, vec![key]);
    }
}
