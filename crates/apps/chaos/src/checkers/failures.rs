//! Checks that the reason reported for each unsuccessful task is justified by events in the
//! simulation. For example, a task may end as cancelled only if a user asked to cancel it.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::DataPlace;
use muster_proto::task::{DependencyKind, EXIT_CODE_RESTART, OutputLocation};
use muster_proto::wire::{CancelTasks, CancelWaiting, Frame, StopTasks, WriteFailure};
use muster_proto::{RelPath, TaskId, TaskKey};

use crate::checkers::task_book::{BookedTask, Origin};
use crate::checkers::{ActorsByRole, Facts, Findings, TaskBook};
use muster_sim::actor::{ActorId, Observation};
use muster_sim::scripted_task::SITE_DATA;

/// Tracks the user requests and faults that can justify a task's failure.
#[derive(Debug, Default)]
pub struct FailureChecker {
    cancelled: BTreeSet<TaskKey>,
    /// The number of processes that were killed.
    kills: u32,
    /// The sites whose rules have ever limited which people or projects may use them.
    restricted_sites: BTreeSet<String>,
    /// The sites at which a disk has been full.
    full_sites: BTreeSet<String>,
    /// The leased tasks that have not been reported yet, by the sender and the receiver of the
    /// lease.
    leased: BTreeMap<(ActorId, ActorId), BTreeSet<TaskKey>>,
    /// For each task, how many times the link to its worker or foreman was lost.
    ///
    /// A lost link counts like a worker's death. If the assignment was still in flight, the worker
    /// reconnects without the task, and its parent concludes that the worker has restarted.
    lost_links: BTreeMap<TaskKey, u32>,
}

impl FailureChecker {
    /// Returns whether a user has asked to cancel a task.
    pub fn is_cancelled(&self, key: TaskKey) -> bool {
        self.cancelled.contains(&key)
    }

    /// Returns whether a site had a valid reason to refuse writing a task's output to `place`.
    fn is_write_failure_justified(
        &self,
        facts: Facts<'_>,
        key: TaskKey,
        place: &DataPlace,
        failure: WriteFailure,
    ) -> bool {
        match failure {
            WriteFailure::NotAllowed => self.restricted_sites.contains(&place.site),
            WriteFailure::CacheFull => self.full_sites.contains(&place.site),
            // The site claims that another task has written to `place`. Check that the other task
            // really has this destination, as it does if a user resubmits an unfinished task.
            WriteFailure::WrittenBy(task) if task != key.task => {
                let other = facts.book.get(TaskKey { task, ..key });
                // An unknown writer is acceptable if the master was restored from a backup. The
                // master may have forgotten the task that wrote the file.
                other.map_or(facts.book.is_restored(key.master), |writer| {
                    writer
                        .description
                        .body
                        .destinations
                        .iter()
                        .any(|destination| destination.place == *place)
                })
            }
            _ => false,
        }
    }

    pub(super) fn observe(&mut self, actors: &ActorsByRole, observation: &Observation<'_>) {
        match observation {
            Observation::ProcessKilled { .. } => self.kills += 1,
            Observation::FetchEnded {
                actor,
                result: muster_proto::machine::FetchResult::DiskFull,
                ..
            } => {
                self.full_sites.insert(actors.peers[actor.0].site.clone());
            }
            Observation::Operated {
                actor,
                action: muster_sim::actor::OperatorAction::SetRules(rules),
            } if rules.projects.is_some() || rules.people != Default::default() => {
                self.restricted_sites.insert(actors.peers[actor.0].site.clone());
            }
            Observation::FrameSent { from, to, frame: Frame::Assign(assign), .. } => {
                let keys = assign
                    .tasks
                    .iter()
                    .map(|assigned| TaskKey { master: assign.master, task: assigned.task });
                self.leased.entry((*from, *to)).or_default().extend(keys);
            }
            Observation::FrameReceived { from, to, frame: Frame::Reports(reports), .. } => {
                let leased = self.leased.entry((*to, *from)).or_default();
                for report in &reports.reports {
                    leased.remove(&TaskKey { master: reports.master, task: report.task });
                }
            }
            Observation::LinkDown { actor, peer } => {
                for key in self.leased.remove(&(*actor, *peer)).unwrap_or_default() {
                    *self.lost_links.entry(key).or_default() += 1;
                }
            }
            Observation::FrameSent {
                to,
                frame:
                    Frame::CancelTasks(CancelTasks { ranges })
                    | Frame::StopTasks(StopTasks { ranges })
                    | Frame::CancelWaiting(CancelWaiting { ranges }),
                ..
            } => {
                let tasks = ranges.iter().flat_map(|(first, last)| first.0..=last.0);
                self.cancelled.extend(tasks.filter_map(|task| actors.task_key(*to, TaskId(task))));
            }
            _ => {}
        }
    }

    pub(super) fn check(
        &self,
        facts: Facts<'_>,
        key: TaskKey,
        outcome: &Outcome,
        findings: &mut Findings<'_>,
    ) {
        let failure = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => ran.result.as_ref().err(),
            OutcomeKind::GivenUp(failure) => Some(failure),
            OutcomeKind::Cancelled => Some(&Failure::Cancelled),
        };
        let (Some(failure), Some(entry)) = (failure, facts.book.get(key)) else {
            return;
        };
        let retries_exhausted =
            entry.failures.len() == usize::from(entry.description.template.policy.retries);
        let has_lost_files = |task: TaskId| {
            let files = |task: &BookedTask| match &task.outcome {
                Some((Outcome { kind: OutcomeKind::Ran { ran, .. }, .. }, _)) => {
                    ran.files().collect()
                }
                Some(_) | None => Vec::new(),
            };
            let mut files = facts.book.family(key.master, task).flat_map(files);
            files.any(|file| facts.book.destroyed_files.contains(&file.digest))
        };
        let is_justified = match failure {
            Failure::Dependency(other) if has_lost_files(*other) => true,
            Failure::InputMissing(_)
                if (entry.description.body.dependencies.iter()).any(|dependency| {
                    dependency.output().is_some() && has_lost_files(dependency.last)
                }) =>
            {
                true
            }
            Failure::Cancelled => self.is_cancelled(key),
            // The master blames the task for killing its workers. That needs at least `KILLS_MIN`
            // attempts, and at least as many killed processes and lost links in total.
            Failure::LostTooOften => {
                outcome.attempts.min(self.kills + self.lost_links.get(&key).unwrap_or(&0))
                    >= KILLS_MIN
            }
            Failure::Dependency(other) => is_dependency_unmet(facts.book, key, entry, *other),
            Failure::OutputGone(producer, output) => {
                is_output_gone(facts.book, key, *producer, output)
            }
            // An input from a site's own data directories may be missing only after the master was
            // restored from a backup.
            Failure::InputMissing(name) if name.as_str() == SITE_DATA => {
                facts.book.is_restored(key.master)
            }
            // Justified if a producer's output is gone. A master may accept a task that needs an
            // old output, and afterwards forget how to recompute that output.
            Failure::InputMissing(_) => {
                entry.description.body.dependencies.iter().any(|dependency| {
                    dependency.output().is_some_and(|output| {
                        is_output_gone(facts.book, key, dependency.last, output)
                    })
                })
            }
            Failure::NotStored(place, write_failure) => {
                self.is_write_failure_justified(facts, key, place, *write_failure)
            }
            Failure::NoCheckpoint(_) => {
                facts
                    .runs
                    .results(key)
                    .filter(|ran| {
                        ran.result == Err(Failure::Exit(EXIT_CODE_RESTART))
                            && ran.checkpoint().is_none()
                    })
                    .count()
                    >= EMPTY_RESTARTS_MIN
            }
            Failure::Exhausted { limit, .. } => {
                retries_exhausted && *limit >= min_memory_before_failure(facts.actors, entry)
            }
            // This exit status requests a restart, so it must never be the final outcome.
            Failure::Exit(EXIT_CODE_RESTART) => false,
            Failure::Exit(_) | Failure::Signal(_) | Failure::TimeLimit => retries_exhausted,
            _ => false,
        };
        if !is_justified {
            findings.add(
                "failures",
                format!(
                    "{key} ends with {failure:?} after {} attempts, without a reason",
                    outcome.attempts
                ),
                vec![key],
            );
        }
    }
}

/// Returns whether the outcome of `other` prevents one of a task's dependencies from being met.
fn is_dependency_unmet(book: &TaskBook, key: TaskKey, entry: &BookedTask, other: TaskId) -> bool {
    let Some((other_uid, has_succeeded)) = book
        .get(TaskKey { task: other, ..key })
        .and_then(|task| Some((task.uid(), task.is_done()?)))
    else {
        return false;
    };
    entry.description.body.dependencies.iter().any(|dependency| {
        let mut tasks = (dependency.first.0..=dependency.last.0)
            .filter_map(|task| book.get(TaskKey { task: TaskId(task), ..key }));
        // Compare by `uid`, which a task shares with its retries. The dependency is unmet if it
        // needs a failure and the other task succeeded, or the reverse.
        tasks.any(|task| task.uid() == other_uid)
            && dependency.kind != DependencyKind::Ended
            && has_succeeded == (dependency.kind == DependencyKind::Failed)
    })
}

/// Returns whether an output of `producer` is legitimately no longer available to the task `key`.
fn is_output_gone(book: &TaskBook, key: TaskKey, producer: TaskId, output: &RelPath) -> bool {
    let task = producer;
    is_output_deleted(book, TaskKey { task, ..key }, output)
        || recomputation_failed(book, key, producer)
}

/// Returns whether an output may have been deleted on purpose. There are two cases:
///
/// - The master has evicted the output from its cache.
/// - The output was stored at a site, its outcome was delivered, and another task has received it
///   as an input. The site deletes such a file when the tasks that read it have ended.
fn is_output_deleted(book: &TaskBook, producer: TaskKey, output: &RelPath) -> bool {
    let Some(BookedTask {
        outcome: Some((Outcome { kind: OutcomeKind::Ran { ran, .. }, .. }, _)),
        is_evicted,
        is_delivered,
        ..
    }) = book.get(producer)
    else {
        return false;
    };
    let mut at_site = ran
        .outputs
        .iter()
        .filter(|returned| returned.name == *output && returned.location == OutputLocation::Site);
    *is_evicted
        || *is_delivered
            && at_site.any(|returned| book.outputs_used_as_inputs.contains(&returned.file.digest))
}

/// Returns whether the outputs of `producer` could not be computed again.
fn recomputation_failed(book: &TaskBook, key: TaskKey, producer: TaskId) -> bool {
    book.family(key.master, producer)
        .any(|task| task.origin == Origin::Recomputation && task.is_done() == Some(false))
}

/// Returns the memory that a task must be given before it may fail as out of memory. For example, a
/// task that requested 2 GiB must get twice that, or 3 GiB if the smallest worker has only 3 GiB.
fn min_memory_before_failure(actors: &ActorsByRole, entry: &BookedTask) -> u64 {
    let requested =
        Some(entry.description.template.resources.memory_bytes).filter(|bytes| *bytes > 0);
    let workers = actors.workers.iter().map(|(_, shape)| shape.memory_bytes);
    workers.chain(requested.map(|bytes| 2 * bytes)).min().unwrap_or(0)
}

/// The number of worker deaths after which a master blames the task for them.
const KILLS_MIN: u32 = 4;
/// The number of restart requests (exit status 85) without a checkpoint after which a task fails.
const EMPTY_RESTARTS_MIN: usize = 6;
