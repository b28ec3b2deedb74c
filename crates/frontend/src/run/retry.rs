//! Resubmits tasks under new numbers, and adds them to the runs of the original tasks.
//!
//! The master repeats a failed task from its recorded description. On the host that submitted the
//! task, the input files are read again first, so that corrections take effect. If the master no
//! longer has the task, this host rebuilds it from its row in the original submission.

mod predecessors;
mod read_again;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::outcome::Failure;
use muster_proto::task_set::{TaskSet, describe_tasks, tasks_of};
use muster_proto::text::escape::escape_control;
use muster_proto::wire::OptionChanges;
use muster_transport::runtime::Runtime;

use super::{RunPlan, describe_stored_again, store_again};
use crate::records::recorded_tasks::RecordedTasks;
use crate::records::remembered_submits::RememberedSubmit;
use crate::records::run_record::RunStart;
use crate::records::submitted_tasks::{RunPart, SubmitDescription, SubmitRecorder, add_to_run};
use crate::records::superseded::Superseded;
use crate::{Client, TaskRange, to_ranges};

pub use predecessors::redirect;
pub use read_again::Reading;

/// The master's records of tasks.
pub type Records = BTreeMap<TaskId, TaskRecord>;
/// Tasks with their new numbers.
pub type NewNumbers = BTreeMap<TaskId, TaskId>;

/// What a retry needs from the command line, which alone can parse recorded arguments.
pub trait RetryCommand {
    /// Plans the submit of `task` again, in the current directory and with its original
    /// predecessors. Returns `None` if only the master can repeat its tasks.
    ///
    /// # Errors
    /// Fails if the arguments or their files cannot be read.
    fn plan(
        &self,
        submit: &RememberedSubmit,
        task: TaskId,
        reading: Reading<'_>,
    ) -> Result<Option<RunPlan>, CommandError>;
    /// Shows a remark to the user.
    fn note(&self, text: &str);
    /// Shows a warning to the user.
    fn warn(&self, text: String);
}

/// A retry at one master.
pub struct Retry<'a> {
    /// The runtime of the client. Files are read outside it.
    pub runtime: &'a Runtime,
    /// The connection to the master.
    pub client: &'a Client,
    /// The master's name in records.
    pub name: &'a str,
    /// The records of the master's tasks.
    pub records: RefCell<RecordedTasks>,
    /// This computer's submits that contain the tasks.
    pub submits: Vec<RememberedSubmit>,
    /// The options that the retry overrides.
    pub changes: OptionChanges,
    /// The tasks that get the changes.
    pub changed: TaskSet,
    /// The result of [`find_replaced_predecessors`].
    pub superseded: TaskSet,
    /// The start of the retry, before it has read any file.
    pub start: RunStart,
    /// Parses arguments and prints messages.
    pub command: &'a dyn RetryCommand,
}

impl Retry<'_> {
    /// Retries the tasks, and the successors that failed because of them.
    ///
    /// # Errors
    /// Fails if the master cannot be reached or refuses, or a record cannot be written.
    pub fn run(&self, tasks: &Records) -> Result<NewNumbers, CommandError> {
        let is_kept = |record: &&TaskRecord| {
            self.client.stores_submits()
                && (record.state == TaskState::Failed || record.has_checkpoints)
                && record.retried_as.is_none()
                && !self.has_superseded_predecessor(record)
        };
        let all = tasks.keys().map(|task| (*task, *task)).collect();
        let storing = self.runtime.block_on(store_again(self.client, &all))?;
        if let Some(note) = describe_stored_again(&storing) {
            self.command.note(&note);
        }
        let (stored, rest): (Vec<_>, Vec<_>) = tasks
            .values()
            .partition(|record| storing.contains_key(&record.task));
        let (kept, mut others): (Vec<&TaskRecord>, Vec<_>) = rest.into_iter().partition(is_kept);
        let amended = self.read_again(&kept, None);
        let mut retried = self.repeat(&stored, &storing, &amended)?;
        // Predecessors have the smaller numbers, and come first.
        if others.first().map(|record| record.task) == tasks.keys().next().copied() {
            retried.extend(self.submit_again(&std::mem::take(&mut others), &amended)?);
        }
        retried.extend(self.repeat(&kept, &NewNumbers::new(), &amended)?);
        others.extend(
            kept.into_iter()
                .filter(|record| !retried.contains_key(&record.task)),
        );
        others.sort_by_key(|record| record.task);
        retried.extend(self.submit_again(&others, &amended)?);
        Ok(retried)
    }

    /// Whether the master would give a task an outdated file, or fail it for a failure that a later run has
    /// mended. A task that continues keeps the inputs of its checkpoint.
    fn has_superseded_predecessor(&self, task: &TaskRecord) -> bool {
        !(self.changes.continues && task.has_checkpoints)
            && predecessors_of(&self.submits, task.task)
                .any(|range| self.superseded.present_in(range).next().is_some())
    }

    /// Resubmits tasks from this host where possible, and leaves the remaining tasks to the master.
    fn submit_again(
        &self,
        tasks: &[&TaskRecord],
        amended: &NewNumbers,
    ) -> Result<NewNumbers, CommandError> {
        let submitted = self.read_again(
            tasks,
            Some(
                &tasks
                    .iter()
                    .map(|record| (record.task, record.task))
                    .collect(),
            ),
        );
        self.repeat(tasks, &submitted, amended)
    }

    /// Rereads the submits of the tasks that were submitted from this host, and uploads their
    /// files.
    ///
    /// With `as_new`, resubmits the tasks in that set instead. Returns the tasks for which this
    /// succeeded, with their new numbers if they have any.
    fn read_again(&self, tasks: &[&TaskRecord], as_new: Option<&TaskSet>) -> NewNumbers {
        // A new master reuses task numbers, so the last matching submit wins.
        let group_of = |record: &TaskRecord| {
            let submit = self
                .submits
                .iter()
                .rposition(|submit| submit.row(record.task).is_some())?;
            Some((
                submit,
                as_new.is_some() && self.changed.contains(record.task),
            ))
        };
        let known = Vec::from_iter(
            tasks
                .iter()
                .filter_map(|record| Some((group_of(record)?, *record))),
        );
        let mut read = NewNumbers::new();
        // Go in task number order, so that each task follows its predecessors.
        for group in known.chunk_by(|a, b| a.0 == b.0) {
            let ((submit, is_changed), _) = group[0];
            // The master retries a task together with the predecessor whose failure blocked it.
            let follows = |record: &&TaskRecord| {
                let first = prevented_by(record).filter(|first| !read.contains_key(first));
                first
                    .zip(as_new)
                    .is_some_and(|(first, all)| all.contains(first))
            };
            let group = Vec::from_iter(
                group
                    .iter()
                    .map(|entry| entry.1)
                    .filter(|record| !follows(record)),
            );
            let reading = as_new.map_or(Reading::Files, |_| Reading::Tasks {
                replaced: &read,
                changes: if is_changed {
                    self.changes
                } else {
                    OptionChanges::default()
                },
            });
            match (!group.is_empty())
                .then(|| self.read_submit(&self.submits[submit], &group, reading))
            {
                Some(Ok(sent)) => read.extend(sent),
                Some(Err(error)) => {
                    let tasks = describe_tasks(&to_ranges(group.iter().map(|record| record.task)));
                    self.command.note(&format!(
                        "{tasks}: cannot read the input files again: {}",
                        escape_control(&error.to_string())
                    ));
                }
                None => {}
            }
        }
        read
    }

    /// Asks the master to retry the `tasks` that were not already `submitted` under a new number,
    /// and the successors that failed because of any of the tasks. Returns all new numbers.
    fn repeat(
        &self,
        tasks: &[&TaskRecord],
        submitted: &NewNumbers,
        amended: &NewNumbers,
    ) -> Result<NewNumbers, CommandError> {
        if tasks.is_empty() {
            return Ok(NewNumbers::new());
        }
        let mut recorder = SubmitRecorder::begin(self.client, self.name, self.client.master_id())?;
        recorder.hold_results();
        // The master must know the replaced tasks before it runs their successors.
        let mut selected = Vec::from_iter(submitted.iter().map(|(task, new)| (*task, Some(*new))));
        let others = tasks
            .iter()
            .filter(|record| !submitted.contains_key(&record.task));
        selected.extend(others.map(|record| (record.task, None)));
        let retried = self
            .client
            .retry_changed(&selected, &self.changed, self.changes);
        let Some(retried) = self.runtime.block_on(retried)? else {
            // A master of wire version 1 retries only the tasks that this host has resubmitted.
            return Ok(submitted.clone());
        };
        // A task may appear twice: once by its number, and once as a successor of another task.
        let retried = NewNumbers::from_iter(retried);
        let known = BTreeSet::from_iter(tasks.iter().filter_map(|record| record.retried_as));
        let new = retried
            .iter()
            .filter(|(task, new)| !known.contains(new) && !submitted.contains_key(task));
        let new = NewNumbers::from_iter(new.map(|(task, new)| (*new, *task)));
        self.record_new(&mut recorder, &new, amended)?;
        let kept = to_ranges(
            new.iter()
                .filter(|(_, task)| !amended.contains_key(task))
                .map(|pair| *pair.0),
        );
        if !kept.is_empty() {
            self.command.note(&format!(
                "{}: using the input files that the master has kept",
                describe_tasks(&kept)
            ));
        }
        Ok(retried)
    }

    /// Returns the part of a run whose inputs this retry has read.
    fn read_now(&self, run: RunPart) -> RunPart {
        RunPart {
            read_at: Some(self.start.file_time),
            ..run
        }
    }

    /// Records each new task with the description and the run of the task that it retries.
    fn record_new(
        &self,
        recorder: &mut SubmitRecorder,
        new: &NewNumbers,
        amended: &NewNumbers,
    ) -> Result<(), CommandError> {
        let (client, earlier) = (self.client, &mut self.records.borrow_mut().submitted);
        let (mut parts, mut runs) = (Vec::new(), BTreeMap::<RunPart, Vec<_>>::new());
        for (new, task) in new {
            let submit = earlier.description(client, *task).map(|(first, _)| first);
            parts.push((*new, *task, (submit, earlier.output_dir(client, *task))));
            if let Some((run, number)) = earlier.place_in_run(client, *task) {
                let run = if amended.contains_key(task) {
                    self.read_now(run)
                } else {
                    run
                };
                runs.entry(run).or_default().push((*new, number));
            }
        }
        for (run, tasks) in runs {
            add_to_run(client, run, tasks)?;
        }
        for part in parts.chunk_by(|a, b| a.0.0 + 1 == b.0.0 && a.2 == b.2) {
            let (first, task, (_, dir)) = &part[0];
            let described = earlier.description(client, *task);
            let foreign = || SubmitDescription {
                is_foreign_retry: true,
                ..SubmitDescription::default()
            };
            recorder
                .describe(described.map_or_else(foreign, |(_, description)| description.clone()));
            recorder.add(client, (*first, part[part.len() - 1].0), |_| dir.clone())?;
        }
        Ok(())
    }
}

/// Returns the predecessors of the `selected` tasks that do not run again, and whose results later
/// runs have replaced.
///
/// # Errors
/// Fails if a record cannot be read, or the master cannot be reached.
pub async fn find_replaced_predecessors(
    client: &Client,
    submits: &[RememberedSubmit],
    selected: &TaskSet,
    records: &mut RecordedTasks,
) -> Result<TaskSet, CommandError> {
    let tasks = selected.ranges().flat_map(tasks_of);
    let predecessors: TaskSet = tasks
        .flat_map(|task| predecessors_of(submits, task))
        .collect();
    let others = predecessors
        .ranges()
        .flat_map(|range| selected.absent_in(range));
    Ok(Superseded::find(client, &others.collect(), records)
        .await?
        .replaced)
}

/// Returns the predecessor whose failure kept a task from running.
pub fn prevented_by(record: &TaskRecord) -> Option<TaskId> {
    let Some(Failure::Dependency(task)) = record.failure else {
        return None;
    };
    Some(task)
}

fn predecessors_of(submits: &[RememberedSubmit], task: TaskId) -> impl Iterator<Item = TaskRange> {
    let submit = submits.iter().rfind(|submit| submit.row(task).is_some());
    submit
        .into_iter()
        .flat_map(move |submit| submit.predecessors_of(task))
}
