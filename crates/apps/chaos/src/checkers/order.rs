//! Checks that a task runs only after its predecessors (guarantee M10). The master may lease a task
//! to a site before the predecessors have ended. The site must then keep the order (guarantee F8).

use std::collections::{BTreeMap, BTreeSet};

use muster_foreman::SpoolEvent;
use muster_proto::machine::Record;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::{Assign, Frame};
use muster_proto::{AttemptId, MasterId, TaskKey, Time};

use crate::checkers::task_book::{BookedTask, Origin};
use crate::checkers::{Facts, Findings, TaskBook};
use muster_sim::actor::Observation;

/// Tracks when attempts started and succeeded, and which successes sites have made durable.
#[derive(Debug, Default)]
pub struct OrderChecker {
    last_starts: BTreeMap<AttemptId, Time>,
    first_successes: BTreeMap<AttemptId, Time>,
    /// The tasks whose successful result a foreman has made durable in its journal. Holds each
    /// task's `uid`, a number that the task shares with its retries.
    durable_at_site: BTreeSet<u64>,
}

impl OrderChecker {
    pub(super) fn observe(
        &mut self,
        facts: Facts<'_>,
        observation: &Observation<'_>,
        findings: &mut Findings<'_>,
    ) {
        match observation {
            Observation::FrameSent { from, frame: Frame::Assign(assign), .. }
                if facts.actors.master_id_of(*from).is_some() =>
            {
                check_assign(facts.book, assign, findings);
            }
            Observation::RecordDurable { actor, record }
                if facts.actors.foremen.contains(actor) =>
            {
                if let Ok(SpoolEvent::Spooled(results)) = SpoolEvent::decode(record) {
                    let successes = results.iter().filter(|spooled| spooled.ran.result.is_ok());
                    let tasks = successes.filter_map(|spooled| facts.book.get(spooled.attempt.key));
                    self.durable_at_site.extend(tasks.map(BookedTask::uid));
                }
            }
            Observation::RunStarted { run, .. } => {
                self.last_starts.insert(run.attempt, findings.now);
                self.check_start(facts.book, run.attempt, findings);
            }
            Observation::RunEnded { attempt, result, .. } if result.result.is_ok() => {
                self.first_successes.entry(*attempt).or_insert(findings.now);
            }
            _ => {}
        }
    }

    /// Checks that the success of each predecessor is durable, at the master or at a site.
    fn check_start(&self, book: &TaskBook, attempt: AttemptId, findings: &mut Findings<'_>) {
        let master = attempt.key.master;
        let is_durable = |key: &TaskKey| {
            let is_durable_at_site = |task: &BookedTask| self.durable_at_site.contains(&task.uid());
            book.get(*key).is_none_or(is_durable_at_site) || success_of(book, *key).is_some()
        };
        // Skip a master that was restored from a backup, because it has lost some outcomes.
        if !book.is_restored(master)
            && let Some(unfinished) =
                predecessors(book, attempt.key).find(|predecessor| !is_durable(predecessor))
        {
            let description =
                format!("{attempt} starts before the success of {unfinished} is durable");
            findings.add("order", description, vec![attempt.key, unfinished]);
        }
    }

    /// Checks the attempt whose result became a task's outcome. It must have started after the
    /// successful attempt of each predecessor finished.
    pub(super) fn check(
        &self,
        book: &TaskBook,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let OutcomeKind::Ran { attempt_no, .. } = outcome.kind else {
            return;
        };
        let Some(started) = self.last_starts.get(&AttemptId { key, attempt_no }) else {
            return;
        };
        for predecessor in predecessors(book, key) {
            let ended = success_of(book, predecessor)
                .and_then(|attempt| self.first_successes.get(&attempt));
            if ended.is_none_or(|ended| ended > started) {
                let description = format!(
                    "{key} counts, and has begun before the run of {predecessor} that counts"
                );
                findings.add("order", description, vec![key, predecessor]);
            }
        }
    }
}

/// Returns the predecessors whose success a task needs. Omits the predecessors for whose failure,
/// or mere end, the task waits.
fn predecessors(book: &TaskBook, key: TaskKey) -> impl Iterator<Item = TaskKey> {
    let entry = book.get(key).into_iter();
    let dependencies = entry.flat_map(|task| &task.description.body.dependencies);
    dependencies
        .filter(|dependency| needs_success(dependency))
        .flat_map(|dependency| tasks_of((dependency.first, dependency.last)))
        .map(move |task| TaskKey { task, ..key })
        .filter(|predecessor| book.get(*predecessor).is_some())
}

fn needs_success(dependency: &Dependency) -> bool {
    !matches!(dependency.kind, DependencyKind::Ended | DependencyKind::Failed)
}

/// Returns the successful attempt of a task or of one of its retries.
fn success_of(book: &TaskBook, key: TaskKey) -> Option<AttemptId> {
    let family = book.family(key.master, key.task);
    let mut outcomes = family
        .filter(|task| task.origin != Origin::Recomputation)
        .filter_map(|task| task.outcome.as_ref());
    let (outcome, _) = outcomes.find(|(outcome, _)| outcome.is_done())?;
    let OutcomeKind::Ran { attempt_no, .. } = outcome.kind else {
        return None;
    };
    Some(AttemptId::new(key.master, outcome.task, attempt_no))
}

/// Checks the tasks that a master leases ahead. Leasing ahead is allowed only if neither the task
/// nor its unfinished predecessors have side effects.
fn check_assign(book: &TaskBook, assign: &Assign, findings: &mut Findings<'_>) {
    let master = assign.master;
    let has_side_effects = |task| {
        let entry = book.get(TaskKey { master, task });
        entry.is_some_and(|entry| entry.description.template.has_side_effects())
    };
    for assigned in &assign.tasks {
        // An assignment lists only the dependencies that the site still has to wait for.
        let task = assigned.task;
        let leased_dependencies = &assigned.body.dependencies;
        let key = TaskKey { master, task };
        let may_lease_ahead = !leased_dependencies.is_empty()
            && !has_side_effects(task)
            && !leased_dependencies.iter().any(|dependency| has_side_effects(dependency.last));
        // Only a dependency on a success may be unmet when the task is leased ahead.
        let forbids_lease = |dependency: &&Dependency| {
            !(may_lease_ahead && needs_success(dependency) || is_met(book, master, dependency))
        };
        let entry = book.get(key).into_iter();
        let mut dependencies = entry.flat_map(|entry| &entry.description.body.dependencies);
        if let Some(unmet) = dependencies.find(forbids_lease) {
            let description = format!("{key} is leased before {unmet:?} is met");
            findings.add("order", description, vec![key]);
        }
    }
}

/// Returns whether the master has recorded the outcomes that a dependency needs. A retry stands in
/// for its original task.
pub(super) fn is_met(book: &TaskBook, master: MasterId, dependency: &Dependency) -> bool {
    tasks_of((dependency.first, dependency.last)).all(|task| {
        let family =
            book.family(master, task).filter(|entry| entry.origin != Origin::Recomputation);
        let mut ended = family.filter_map(|entry| Some((entry.is_done()?, &entry.lost_files)));
        ended.any(|(has_succeeded, lost_files)| match dependency.kind {
            DependencyKind::Ended => true,
            DependencyKind::Failed => !has_succeeded || !lost_files.is_empty(),
            _ => has_succeeded,
        })
    })
}
