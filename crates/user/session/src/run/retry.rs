//! Retries work under new task numbers.
//!
//! A recorded step is planned again from its command and resumed, which makes a new run. This module
//! chooses the steps and submits their plans. `at_master` retries the tasks that only the master can
//! repeat.

mod at_master;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;
use muster_study::digest::short_digest;
use muster_study::dirs;
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::{RunStart, RunVariables};
use muster_study::signer::Signer;
use tokio::sync::{mpsc, watch};

use super::{
    Reach, Resume, RunEvent, RunObserver, RunPlan, RunPolicy, StepRetry, Submitter, adoption,
};
use crate::submit::submit_ensemble::SUBMITTED_PARTS_MAX;
use crate::{Client, FileError};

pub use at_master::{NewNumbers, find_failed_dependents, retry_at_master};

/// Waits until no other retry works on a directory. Calls `on_wait` if there is one. The lock is
/// held until the file is dropped.
///
/// # Errors
/// Fails if the state directory cannot be written.
pub fn lock_directory(directory: &str, on_wait: impl FnOnce()) -> Result<File, CommandError> {
    let dir = dirs::state()?.join("records/locks");
    let path = dir.join(format!("{:016x}", short_digest(&directory)));
    let file = dirs::create_private(&dir).and_then(|()| File::create(&path));
    let file = file.map_err(|source| FileError::new(&path, source))?;
    // Ignore errors, because some file systems have no locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        on_wait();
        file.lock().ok();
    }
    Ok(file)
}

/// Adds to `selected` the steps that wait for them, and the predecessors that lack an output. Returns
/// the steps with each after its predecessors.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn complete_selection(
    resume: &Resume,
    mut selected: BTreeMap<usize, StepRetry>,
) -> Result<Vec<StepRetry>, FileError> {
    let study = &resume.study;
    let awaited = Vec::from_iter(study.steps.iter().enumerate().map(|(index, step)| {
        let is_wanted = selected.contains_key(&index) || study.rows_of_step(index).next().is_some();
        let awaited = is_wanted.then(|| resume.awaited_steps(&study.runs[step.run].start));
        awaited.unwrap_or_default()
    }));
    let mut followers = vec![Vec::new(); study.steps.len()];
    for (step, predecessors) in awaited.iter().enumerate() {
        predecessors.iter().for_each(|predecessor| followers[*predecessor].push(step));
    }
    let mut reader = EntryReader::default();
    let mut examined = BTreeSet::new();
    let mut pending = Vec::from_iter(selected.keys().copied());
    while let Some(step) = pending.pop() {
        let reach = selected[&step].reach;
        let mut added = Vec::from_iter(followers[step].iter().map(|follower| (*follower, reach)));
        for &predecessor in &awaited[step] {
            if !selected.contains_key(&predecessor) && examined.insert(predecessor) {
                for row in study.rows_of_step(predecessor) {
                    if !study.deleted_outputs(row, &mut reader)?.is_empty() {
                        added.push((predecessor, Reach::Selected));
                        break;
                    }
                }
            }
        }
        for (step, reach) in added {
            let is_new = !selected.contains_key(&step);
            let retry =
                selected.entry(step).or_insert_with(|| StepRetry { step, ..StepRetry::default() });
            let is_widened = retry.selected.is_empty() && retry.reach < reach;
            if is_widened {
                retry.reach = reach;
            }
            if is_new || is_widened {
                pending.push(step);
            }
        }
    }
    // A depth-first search. In a loop of rounds, the step that was submitted last comes last.
    let mut ordered = Vec::new();
    let mut seen = BTreeSet::new();
    let mut stack = Vec::from_iter(selected.keys().rev().map(|step| (*step, false)));
    while let Some((step, is_expanded)) = stack.pop() {
        if is_expanded {
            ordered.extend(selected.remove(&step));
        } else if seen.insert(step) {
            stack.push((step, true));
            let is_earlier = |other: &&usize| {
                !awaited[**other].contains(&step)
                    || study.steps[**other].run < study.steps[step].run
            };
            stack
                .extend(awaited[step].iter().rev().filter(is_earlier).map(|other| (*other, false)));
        }
    }
    Ok(ordered)
}

/// Returns the variables of a run, which older records have left with the master.
///
/// # Errors
/// Fails if the master cannot be reached.
pub async fn fetch_variables(
    client: &Client,
    start: &RunStart,
) -> Result<Option<RunVariables>, CommandError> {
    let Some((key, signer)) = start.key.zip(Signer::read()) else {
        return Ok(None);
    };
    let note = client.submit_by_key(key).await?.map(|submit| submit.note).unwrap_or_default();
    let variables = signer.unseal(&note).and_then(muster_migrate::run_record::variables_in_note);
    Ok(variables.and_then(|variables| serde_json::from_value(variables).ok()))
}

/// Submits a plan without waiting for its tasks, and adds the number and the id of each to `tasks`.
///
/// # Errors
/// Fails if the master cannot be reached or refuses, or a file that all tasks need cannot be read.
pub async fn submit_plan(
    client: &Client,
    mut plan: RunPlan,
    observer: &mut dyn RunObserver,
    tasks: &mut Vec<(u64, TaskId)>,
) -> Result<(), CommandError> {
    let on_done = plan.on_done.take();
    let adopted = adoption::adopt(client, &mut plan, observer).await?.tasks;
    tasks.extend(adopted.iter().map(|adopted| (adopted.number, adopted.task)));
    let mut submitter = Submitter::begin(client, plan, &RunPolicy::default(), &adopted)?;
    let (sender, batches) = mpsc::channel(SUBMITTED_PARTS_MAX);
    let stop = watch::Sender::new(false);
    let window = watch::Sender::new(u64::MAX);
    let send = submitter.send(client, stop.subscribe(), sender, window.subscribe());
    let record = async {
        let mut batches = batches;
        while let Some(batch) = batches.recv().await {
            if !batch.unreadable.is_empty() {
                observer.observe(RunEvent::Unreadable(&submitter.ensemble, &batch.unreadable))?;
            }
            tasks.extend(
                batch
                    .numbered(&submitter.ensemble)
                    .into_iter()
                    .map(|(task, number)| (number, task)),
            );
            submitter.add(client, batch)?;
        }
        Ok::<(), CommandError>(())
    };
    let (sent, recorded) = tokio::join!(send, record);
    for warning in submitter.ensemble.take_warnings() {
        observer.observe(RunEvent::Warning(warning))?;
    }
    submitter.complete(client, sent.as_ref().err())?;
    sent.and(recorded)?;
    if let Some(on_done) = on_done {
        let others = Vec::from_iter(TaskSet::of(tasks.iter().map(|(_, task)| *task)).ranges());
        let task = on_done.submit(client, submitter.run.map(|part| part.run), &others).await?;
        tasks.push((on_done.number, task));
    }
    Ok(())
}
