//! Resumes interrupted tasks from their checkpoints, so that they give the same result as an
//! uninterrupted execution (guarantee M13).
//!
//! A task is interrupted at each checkpoint interval, when its worker or site stops it, when it is
//! too slow, and when its program requests a restart by exiting with [`EXIT_CODE_RESTART`].
//!
//! The worker then reports a *snapshot* of the task's files. The master journals the latest
//! snapshot as the task's *checkpoint*, from which the next attempt starts. The task keeps its slot
//! while the files are downloaded, and runs again without using up a retry.
//!
//! The checkpoint settings are in the task's template.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::limits::TASK_BYTES_MAX;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{CapturedStream, Failure, Loss, OutcomeKind, ReturnedFile, RunResult};
use muster_proto::task::{
    Checkpoint, EXIT_CODE_RESTART, InputFile, OutputFile, ReturnWhen, Template,
};
use muster_proto::{AttemptNo, Span, TaskId, Time};

use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::queues::Queues;
use crate::attempts::results::ReportedResult;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, LogEvent, MasterEvent, OpenTask};

/// Tasks that requested a restart without saving progress, ordered by the end of their back-off.
#[derive(Debug, Default)]
pub(crate) struct BackOffs(BTreeSet<(Time, TaskId)>);

impl BackOffs {
    /// Takes the next task whose back-off is over.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<TaskId> {
        self.0.first().filter(|(at, _)| *at <= now)?;
        self.0.pop_first().map(|(_, task)| task)
    }

    /// Returns when the earliest back-off ends.
    pub fn deadline(&self) -> Option<Deadline> {
        self.0
            .first()
            .map(|(at, _)| Deadline { at: *at, why: "a task without a new checkpoint runs again" })
    }

    /// Returns whether `task` is waiting for its back-off to end.
    pub fn is_delayed(&self, task: TaskId) -> bool {
        self.0.iter().any(|(_, delayed)| *delayed == task)
    }
}

/// Returns whether a result is an interruption from which the task can resume.
pub(crate) fn is_interruption(state: &DurableState, task: TaskId, run_result: &RunResult) -> bool {
    run_result.is_interrupted()
        && state.task_with_template(task).is_some_and(|(template, _)| template.checkpoint)
}

/// Frees the slot of an interrupted attempt, records what it has saved, and lets its task run again.
///
/// # Errors
/// Fails if the task cannot be continued, or is being cancelled.
pub(crate) fn continue_task(
    now: Time,
    journal: &mut MasterJournal,
    leases: &mut Leases,
    queues: &mut Queues,
    reported: &ReportedResult,
    out: &mut Vec<Effect>,
) -> Result<(), Failure> {
    let attempt = reported.attempt;
    let task = reported.task();
    let run_result = &*reported.ran;
    if leases.sched.is_aborted(attempt.key) {
        leases.counts.add_loss(Loss::FastAbort);
    }
    leases.sched.interrupt(attempt.key, run_result.measured.wall);
    // If the task is being cancelled, end it with this result, so that the user gets the saved
    // files.
    if leases.stopping.contains(task) {
        return Err(Failure::Cancelled);
    }
    let Some((template, open_task)) = journal.state().task_with_template(task) else {
        return Ok(());
    };
    let checkpoint_name =
        declared_checkpoint_files(template, open_task).next().map(|file| file.name.clone());
    let CheckpointUpdate { next, has_saved } = next_checkpoint(template, open_task, run_result);
    record_checkpoint(journal, task, next, out)?;
    let live = leases.tasks.or_default(task);
    live.stage = TaskStage::Ready;
    let mut delay = None;
    if has_saved {
        // Reset the loss counters after progress, because a task that runs for months may lose any
        // number of workers.
        (live.unsaved_restarts, live.losses, live.worker_deaths) = Default::default();
    } else if let (Some(checkpoint_name), Err(Failure::Exit(EXIT_CODE_RESTART))) =
        (checkpoint_name, &run_result.result)
    {
        // Limit restarts without progress. An interruption uses up no retry, so a program that
        // never saves would otherwise run forever.
        if live.unsaved_restarts >= BACK_OFFS_MAX {
            return Err(Failure::NoCheckpoint(checkpoint_name));
        }
        delay = Some(Span(FIRST_BACK_OFF.0 << live.unsaved_restarts));
        live.unsaved_restarts += 1;
    }
    let event = if has_saved { TaskEvent::Interrupted } else { TaskEvent::SavedNothing };
    leases.history.add(now, task, event(attempt.attempt_no));
    let cause = "interrupted";
    journal.log(LogEvent::Repeated { task, cause }, out);
    match delay {
        Some(delay) => drop(queues.back_offs.0.insert((now + delay, task))),
        None => queues.requeue(journal.state(), leases, task, None),
    }
    Ok(())
}

/// Records the checkpoint of a failed attempt, so that a retry can resume from it.
pub(crate) fn keep_for_retry(
    journal: &mut MasterJournal,
    task: TaskId,
    run_result: &RunResult,
    out: &mut Vec<Effect>,
) {
    let Some((_, open_task)) = journal.state().task_with_template(task) else {
        return;
    };
    // Reset the time counted against the time limit, so that the next attempt gets the whole limit.
    let next = newer_checkpoint(open_task, run_result).or(open_task.body.checkpoint());
    if let Some(next) =
        next.map(|checkpoint| Checkpoint { charged_time: Span::ZERO, ..checkpoint.clone() })
    {
        // Ignore the error: if the new checkpoint is too large, the previous one is kept.
        record_checkpoint(journal, task, next, out).ok();
    }
}

/// Marks the checkpoint of a task that ends without success as final, so that it is kept for
/// `retry --continue`. Returns whether there was a checkpoint to keep.
pub(crate) fn finalize_checkpoint(
    journal: &mut MasterJournal,
    task: TaskId,
    out: &mut Vec<Effect>,
) -> bool {
    // Skip tasks that were submitted through the `sbatch` emulation.
    let saved = journal
        .state()
        .task_with_template(task)
        .filter(|(template, _)| template.batch_job.is_none())
        .and_then(|(_, open_task)| open_task.body.checkpoint());
    // Skip a checkpoint without a `layout`. It holds no snapshot, for example because it was built
    // from an attempt's outputs (see `next_checkpoint`).
    let Some(saved) = saved.filter(|checkpoint| checkpoint.layout.is_some()) else {
        return false;
    };
    let saved = Checkpoint { is_final: true, ..saved.clone() };
    journal.record(MasterEvent::Checkpointed(task, Box::new(saved)), out);
    true
}

/// Returns the outcome of a task that is cancelled between two attempts, if it has a snapshot.
pub(crate) fn cancelled_outcome(
    state: &DurableState,
    task: TaskId,
    attempts: u32,
) -> Option<OutcomeKind> {
    let saved = state.open.get(&task)?.body.checkpoint()?;
    let run_result = saved.layout.is_some().then(|| cancelled_result(saved))?;
    let attempt_no = AttemptNo { epoch: state.epoch, n: attempts };
    Some(OutcomeKind::Ran { attempt_no, ran: Arc::new(run_result) })
}

fn record_checkpoint(
    journal: &mut MasterJournal,
    task: TaskId,
    next: Checkpoint,
    out: &mut Vec<Effect>,
) -> Result<(), Failure> {
    let Some((template, open_task)) = journal.state().task_with_template(task) else {
        return Ok(());
    };
    let previous = open_task.body.checkpoint();
    let other_bytes =
        template.weight() + open_task.body.weight() - previous.map_or(0, Checkpoint::weight);
    // Enforce the task size limit, because the checkpoint is sent with each later assignment.
    if other_bytes + next.weight() > TASK_BYTES_MAX - PROGRESS_BYTES {
        return Err(Failure::TooMuchOutput);
    }
    if next != previous.cloned().unwrap_or_default() {
        journal.record_before_assignments(MasterEvent::Checkpointed(task, Box::new(next)), out);
    }
    Ok(())
}

/// Builds the result of a cancelled attempt from the files and streams of a snapshot.
fn cancelled_result(saved: &Checkpoint) -> RunResult {
    let stream = |part: &Option<InputFile>| CapturedStream {
        bytes: part.as_ref().map_or(0, |input| input.file.bytes),
        tail: Vec::new(),
        file: part.as_ref().map(|input| input.file.digest),
    };
    let mut run_result =
        RunResult::without_run(CHECKPOINT_WORKER_NAME.to_owned(), Err(Failure::Cancelled));
    run_result.measured.wall = saved.run_time;
    (run_result.stdout, run_result.stderr) = (stream(&saved.stdout), stream(&saved.stderr));
    run_result.outputs = saved.returned_files();
    run_result
}

struct CheckpointUpdate {
    next: Checkpoint,
    has_saved: bool,
}

/// Returns a task's checkpoint after an interruption, and whether the attempt saved progress.
fn next_checkpoint(
    template: &Template,
    open_task: &OpenTask,
    run_result: &RunResult,
) -> CheckpointUpdate {
    let previous = open_task.body.checkpoint().cloned().unwrap_or_default();
    let wall = run_result.measured.wall;
    if run_result.interruption.is_none() {
        // The result has no snapshot. Build the checkpoint from the outputs instead, and count any
        // new file as progress. A task that runs in place returns no files, so always assume that
        // it has made progress.
        let mut next = previous.clone();
        next.merge(&Vec::from_iter(run_result.outputs.iter().map(ReturnedFile::to_input)));
        let has_new_file = next.files.iter().any(|file| {
            !previous.files.iter().any(|old| (&old.name, old.file) == (&file.name, file.file))
        });
        next.run_time = previous.run_time + wall;
        return if has_new_file {
            CheckpointUpdate { next, has_saved: true }
        } else {
            CheckpointUpdate { next: previous, has_saved: template.in_place.is_some() }
        };
    }
    let next = previous.after_interruption(template.checkpoint_interval, run_result);
    CheckpointUpdate { next, has_saved: run_result.checkpoint().is_some() }
}

/// Returns an attempt's snapshot if it is newer than the task's checkpoint. The check is needed
/// because a report may be repeated after a restart.
fn newer_checkpoint<'a>(open_task: &OpenTask, run_result: &'a RunResult) -> Option<&'a Checkpoint> {
    run_result.checkpoint().filter(|new| new.run_time > open_task.body.saved_time())
}

/// Returns a task's declared checkpoint files. They include the outputs that are returned on
/// failure.
fn declared_checkpoint_files<'a>(
    template: &'a Template,
    open_task: &'a OpenTask,
) -> impl Iterator<Item = &'a OutputFile> {
    let outputs_for = move |when| {
        template
            .outputs
            .iter()
            .chain(&open_task.body.outputs)
            .filter(move |output| output.when == when)
    };
    outputs_for(ReturnWhen::Checkpoint).chain(outputs_for(ReturnWhen::Failure))
}

/// The placeholder worker name in a result that is built from a snapshot.
const CHECKPOINT_WORKER_NAME: &str = "checkpoint";
/// The back-off after the first exit with [`EXIT_CODE_RESTART`] that saved nothing. Each further
/// exit of this kind doubles the back-off.
const FIRST_BACK_OFF: Span = Span::millis(160);
/// The maximum number of consecutive back-offs, which add up to 4.96 s.
const BACK_OFFS_MAX: u8 = 5;
/// Headroom below `TASK_BYTES_MAX` that a task's checkpoint and inputs must leave for the other
/// data that records the task's progress.
pub(crate) const PROGRESS_BYTES: usize = 256;
