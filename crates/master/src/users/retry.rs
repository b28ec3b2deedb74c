//! Retries failed tasks under new task numbers, and drops failed tasks when their retention time
//! expires.

use std::collections::{BTreeSet, VecDeque};

use muster_proto::limits::{FAILED_TASK_AGE_MAX, TASK_NUMBER_MAX};
use muster_proto::machine::Deadline;
use muster_proto::task::Checkpoint;
use muster_proto::{Digest, Span, TaskId, Time};

use crate::attempts::Attempts;
use crate::attempts::arrivals::Arrivals;
use crate::chains::dependents::{Dependents, await_or_enqueue};
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, MasterEvent};

/// The timers after which failed tasks are dropped.
#[derive(Debug, Default)]
pub(crate) struct FailedTaskTimers {
    /// The failed tasks with their expiry times, earliest first.
    expiry_queue: VecDeque<(Time, TaskId)>,
    /// Tasks that cannot run again, because the store lacks one of their files.
    missing_inputs: Vec<TaskId>,
}

impl FailedTaskTimers {
    /// Restarts the timers at startup. A task whose inputs are missing is dropped immediately. This
    /// happens after an upgrade from a release that did not keep the inputs of failed tasks.
    pub fn of(
        now: Time,
        state: &DurableState,
        is_stored: impl Fn(Digest) -> bool,
    ) -> FailedTaskTimers {
        let is_kept = |digest| is_stored(digest) || state.site_outputs.contains_key(&digest);
        let mut timers = FailedTaskTimers::default();
        for (task, failed) in state.failed.iter() {
            let shared = state.templates.get(&failed.template);
            let shared_inputs = shared.into_iter().flat_map(|shared| shared.template.files());
            let mut inputs = shared_inputs.chain(failed.body.files());
            if inputs.all(|input| is_kept(input.file.digest)) {
                timers.expiry_queue.push_back((now + FAILED_TASK_AGE_MAX, task))
            } else {
                timers.missing_inputs.push(task)
            }
        }
        timers
    }

    /// Starts the retention timer of a failed task.
    pub fn add(&mut self, now: Time, task: TaskId) {
        self.expiry_queue.push_back((now + FAILED_TASK_AGE_MAX, task));
    }

    /// Returns the time at which the next task is dropped.
    pub fn deadline(&self) -> Option<Deadline> {
        let first = self.expiry_queue.front().map(|(at, _)| *at);
        let immediate = (!self.missing_inputs.is_empty()).then_some(Time(0));
        immediate.or(first).map(|at| Deadline { at, why: "failed tasks are not kept any longer" })
    }

    /// Drops failed tasks that have been kept for [`FAILED_TASK_AGE_MAX`]. If the disk has no space
    /// for results, drops all failed tasks to free their inputs. Returns whether any were dropped.
    pub fn drop_due(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        arrivals: &Arrivals,
        out: &mut Vec<Effect>,
    ) -> bool {
        let failed = &journal.state().failed;
        let mut tasks = self.take_due(now);
        if arrivals.fetches.out_of_space_count() > 0 {
            tasks = failed.iter().map(|(task, _)| task).collect();
        }
        tasks.retain(|task| failed.contains(*task));
        for tasks in tasks.chunks(DROPPED_MAX) {
            journal.record(MasterEvent::Dropped(tasks.to_vec()), out);
        }
        !tasks.is_empty()
    }

    fn take_due(&mut self, now: Time) -> Vec<TaskId> {
        let mut tasks = std::mem::take(&mut self.missing_inputs);
        let due = self.expiry_queue.partition_point(|(at, _)| *at <= now);
        tasks.extend(self.expiry_queue.drain(..due).map(|(_, task)| task));
        tasks
    }
}

/// The `(old, new)` task numbers for a retry request.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// Tasks that an earlier request already retried. A repeated request gets the same answer.
    pub already_retried: Vec<(TaskId, TaskId)>,
    /// The retries that must still be recorded.
    pub new: Vec<(TaskId, TaskId)>,
}

/// Assigns new numbers to `tasks`. The client lists the dependents too, after their predecessors.
///
/// In `tasks`, `(7, None)` asks the master to retry task 7. `(7, Some(12))` says that the user has
/// already submitted task 12 as the replacement for task 7.
pub(crate) fn number_retries(
    state: &DurableState,
    tasks: Vec<(TaskId, Option<TaskId>)>,
) -> Retries {
    let mut retries = Retries::default();
    let mut seen = BTreeSet::new();
    let mut last_number = state.numbering.last_used.0;
    for (task, replacement) in tasks {
        let new = match (replacement, state.failed.retried_as(task)) {
            (Some(new), _) if state.numbering.is_issued(new) => new,
            // An earlier request has retried the task.
            (None, Some(earlier_retry)) => {
                retries.already_retried.push((task, earlier_retry));
                continue;
            }
            (None, None) if state.failed.contains(task) && last_number < TASK_NUMBER_MAX => {
                TaskId(last_number + 1)
            }
            // The replacement does not exist, the task is not kept as failed, or no numbers are
            // left.
            (Some(_) | None, _) => continue,
        };
        if seen.insert(task) {
            last_number = last_number.max(new.0);
            retries.new.push((task, new));
        }
    }
    retries
}

/// Records the retries and queues the new tasks. The tasks in `continued` start from their
/// checkpoints.
pub(crate) fn record_retried(
    now: Time,
    journal: &mut MasterJournal,
    attempts: &mut Attempts,
    dependents: &mut Dependents,
    tasks: &[(TaskId, TaskId)],
    continued: &BTreeSet<TaskId>,
    out: &mut Vec<Effect>,
) {
    // A new number below `first_new` is a replacement that the user has already submitted.
    let first_new = journal.state().numbering.next_task();
    // Collect the checkpoints first, because recording the retry drops them.
    let continued_retries =
        tasks.iter().filter(|(task, new)| continued.contains(task) && *new >= first_new);
    let checkpoints = Vec::from_iter(continued_retries.filter_map(|(task, new)| {
        let old_checkpoint = journal.state().failed.get(*task)?.body.checkpoint()?;
        let checkpoint =
            Checkpoint { charged_time: Span::ZERO, is_final: false, ..old_checkpoint.clone() };
        Some((*new, Box::new(checkpoint)))
    }));
    journal.record_before_assignments(MasterEvent::Retried(tasks.to_vec()), out);
    for (new, checkpoint) in checkpoints {
        // Use the checkpoint only if the retry waits for no predecessor. Otherwise it may get new
        // inputs, and must start from scratch.
        if !journal.state().is_dependent(new) {
            journal.record_before_assignments(MasterEvent::Checkpointed(new, checkpoint), out);
        }
    }

    for &(task, new) in tasks {
        // The user submitted this replacement separately, so it needs no queueing here.
        if new < first_new {
            continue;
        }
        if journal.state().open.contains_key(&new) {
            attempts.leases.history.add(now, task, TaskEvent::SubmittedAgain(new));
            attempts.leases.history.add(now, new, TaskEvent::Submitted);
            await_or_enqueue(journal.state(), attempts, dependents, new);
        }
    }
}

/// The maximum number of tasks in one `Dropped` record.
const DROPPED_MAX: usize = 4_096;
