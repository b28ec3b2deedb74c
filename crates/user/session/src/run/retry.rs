//! Retries tasks. Each retry gets a new task number, and is recorded in the original task's run.
//! There are two ways to retry a task:
//!
//! - Normally the master repeats the task from its stored description. If this host submitted the
//!   task, it first *amends* the task: it uploads the input files again, so that the user's
//!   corrections take effect.
//! - If the master cannot repeat the task, for example because it no longer has it, this host
//!   *resubmits* the task, using the arguments of the original submit.

mod predecessors;
mod read_again;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use muster_host::runtime::Runtime;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::outcome::{Failure, OWN_OUTPUT};
use muster_proto::task::Argv;
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::text::escape::escape_control;
use muster_proto::wire::OptionChanges;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::remembered_submits::RememberedSubmit;
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::{
    RunPart, SubmitDescription, SubmitRecorder, add_to_run,
};

use super::{OnDoneTask, RunPlan, describe_stored_again, store_again};
use crate::{Client, to_ranges};

pub use predecessors::{Predecessors, redirect};
pub use read_again::Reading;

/// The tasks to retry.
pub type Records = BTreeMap<TaskId, Box<EndedTask>>;
/// Maps retried tasks to their new numbers.
pub type NewNumbers = BTreeMap<TaskId, TaskId>;

/// What a retry needs of the master's record of a task. It is a fraction of the record's size.
#[derive(Debug)]
pub struct EndedTask {
    pub task: TaskId,
    pub state: TaskState,
    /// The predecessor whose failure kept the task from running.
    pub prevented_by: Option<TaskId>,
    pub retried_as: Option<TaskId>,
    pub has_checkpoints: bool,
    /// Whether the master no longer knows the command.
    pub is_partial: bool,
    pub is_on_done: bool,
    /// Whether the task succeeded, but its output was lost. The master has not kept such a task.
    has_lost_output: bool,
    lacked_input: bool,
    is_in_bash: bool,
    /// The truncated command.
    command: Vec<String>,
    pub inputs: Vec<String>,
}

impl EndedTask {
    pub fn of(mut record: TaskRecord) -> Box<EndedTask> {
        record.command.shrink_to_fit();
        record.inputs.shrink_to_fit();
        Box::new(EndedTask {
            task: record.task,
            state: record.state,
            prevented_by: prevented_by(&record),
            retried_as: record.retried_as,
            has_checkpoints: record.has_checkpoints,
            is_partial: record.is_partial,
            is_on_done: record.category == super::on_done::CATEGORY,
            has_lost_output: matches!(record.failure, Some(Failure::OutputGone(OWN_OUTPUT, _))),
            lacked_input: matches!(
                record.failure,
                Some(Failure::InputMissing(_) | Failure::OutputGone(..))
            ),
            is_in_bash: record.is_in_bash,
            command: record.command,
            inputs: record.inputs,
        })
    }

    /// Returns a record with only the task's command.
    pub fn to_record(&self) -> TaskRecord {
        let blank = TaskRecord::waiting(self.task, &Argv::default());
        TaskRecord { command: self.command.clone(), is_in_bash: self.is_in_bash, ..blank }
    }
}

/// Callbacks into the CLI, which is the only layer that can parse recorded arguments.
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
    /// Returns whether the command of `submit` has `--max-fails`.
    fn has_failure_limit(&self, submit: &RememberedSubmit) -> bool;
    /// Shows an informational message to the user.
    fn note(&self, text: &str);
    /// Shows a warning to the user.
    fn warn(&self, text: String);
}

/// A retry at one master.
pub struct Retry<'a> {
    /// The client's async runtime. Input files are read outside the runtime.
    pub runtime: &'a Runtime,
    pub client: &'a Client,
    /// The master's name in records.
    pub master_name: &'a str,
    /// This computer's records of the master's tasks.
    pub records: RefCell<RecordedTasks>,
    /// This computer's submits that contain the tasks.
    pub submits: Vec<RememberedSubmit>,
    /// The options that the retry overrides.
    pub changes: OptionChanges,
    /// The tasks to which `changes` apply.
    pub tasks_to_change: TaskSet,
    /// The predecessors whose results are taken from the user's directory, because a later try has
    /// delivered them or the user has edited them.
    pub replaced_predecessors: TaskSet,
    /// The tasks that have such a predecessor.
    pub with_replaced_predecessor: TaskSet,
    /// Earlier tries among the tasks' predecessors and successors, each with the task that stands
    /// for it now. The master learns of them with the first retry.
    pub links: RefCell<NewNumbers>,
    /// Tasks that must not run again, although the master may retry them with a predecessor.
    pub abandoned: TaskSet,
    /// The start of the retry, captured before any file is read.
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
        let limited = self.find_limited(tasks);
        // A task that lacked a lost output must be submitted again to get the new one.
        let has_lost_outputs = tasks.values().any(|record| record.has_lost_output);
        let master_can_retry = |record: &&EndedTask| {
            !(record.has_lost_output || has_lost_outputs && record.lacked_input)
                && (record.state == TaskState::Failed || record.has_checkpoints)
                && record.retried_as.is_none()
                && !self.has_replaced_predecessor(record)
                && (record.has_checkpoints || !limited.contains(record.task))
        };
        let all_tasks = TaskSet::of(tasks.keys().copied());
        let (on_done, tasks) = self.split_off_on_done(tasks)?;
        // Tasks that only failed to write an output to site storage repeat just that write.
        let storage_retries = self.runtime.block_on(store_again(self.client, &all_tasks))?;
        if let Some(note) = describe_stored_again(&storage_retries) {
            self.command.note(&note);
        }
        let (storage_retried, rest): (Vec<&EndedTask>, Vec<_>) =
            tasks.iter().partition(|record| storage_retries.contains_key(&record.task));
        let (at_master, mut to_resubmit): (Vec<&EndedTask>, Vec<_>) =
            rest.into_iter().partition(master_can_retry);
        let amended = self.read_again(&at_master, None);
        let mut retried = self.retry_at_master(&storage_retried, &storage_retries, &amended)?;
        // Predecessors have lower numbers and must be retried first, so begin with `to_resubmit`
        // if it includes the lowest number.
        if to_resubmit.first().map(|record| record.task) == tasks.first().map(|first| first.task) {
            retried.extend(self.submit_again(&std::mem::take(&mut to_resubmit), &amended)?);
        }
        retried.extend(self.retry_at_master(&at_master, &NewNumbers::new(), &amended)?);
        // The master has retried these along with a predecessor, but with outdated inputs.
        let premature = to_resubmit.iter().filter(|record| record.retried_as.is_none());
        let premature = TaskSet::of(premature.filter_map(|record| {
            retried.get(&record.task).filter(|_| self.has_replaced_predecessor(record)).copied()
        }));
        self.runtime.block_on(self.client.discard(&premature))?;
        to_resubmit
            .retain(|record| retried.get(&record.task).is_none_or(|new| premature.contains(*new)));
        // Also resubmit the tasks that the master did not retry after all.
        to_resubmit
            .extend(at_master.into_iter().filter(|record| !retried.contains_key(&record.task)));
        to_resubmit.sort_by_key(|record| record.task);
        retried.extend(self.submit_again(&to_resubmit, &amended)?);
        let others = Vec::from_iter(TaskSet::of(retried.values().copied()).ranges());
        for (task, repeat) in on_done {
            retried.insert(task, self.runtime.block_on(repeat.submit(self.client, None, &others))?);
        }
        Ok(retried)
    }

    /// Returns the tasks of the submits that have a failure limit and cancelled tasks. This host
    /// submits them together, because those that the master retries would keep a separate count.
    fn find_limited(&self, tasks: &Records) -> TaskSet {
        let mut limited = TaskSet::default();
        for submit in self.submits.iter().filter(|submit| self.command.has_failure_limit(submit)) {
            let own = tasks.values().filter(|record| submit.row(record.task).is_some());
            if own.clone().any(|record| record.state == TaskState::Cancelled) {
                limited.extend(own.map(|record| (record.task, record.task)));
            }
        }
        limited
    }

    /// Separates the recorded `--on-done` tasks, which are submitted after the others.
    fn split_off_on_done<'t>(
        &self,
        tasks: &'t Records,
    ) -> Result<(BTreeMap<TaskId, OnDoneTask>, Vec<&'t EndedTask>), CommandError> {
        let mut on_done = BTreeMap::new();
        let mut others = Vec::new();
        let mut records = self.records.borrow_mut();
        for record in tasks.values() {
            let found = record
                .is_on_done
                .then(|| records.find(&self.client.known_numbering(), record.task));
            let repeat = found.transpose()?.flatten().and_then(|found| {
                Some(OnDoneTask {
                    command: found.planned?.on_done.clone()?,
                    identity: found.planned?.identity,
                    number: found.number,
                    earlier_run: Some(found.run.number),
                    read_at: self.start.file_time,
                    in_place_dir: found.run.start.is_in_place.then(|| found.run.start.locate("")),
                })
            });
            match repeat {
                Some(repeat) => drop(on_done.insert(record.task, repeat)),
                None => others.push(&**record),
            }
        }
        Ok((on_done, others))
    }

    /// Returns whether a later run has replaced one of the task's predecessors. A retry by the
    /// master would then use the predecessor's outdated file or failure. Always false for a task
    /// that continues from a checkpoint, because that task keeps its old inputs.
    fn has_replaced_predecessor(&self, task: &EndedTask) -> bool {
        !(self.changes.continues && task.has_checkpoints)
            && self.with_replaced_predecessor.contains(task.task)
    }

    /// Resubmits tasks from this host where possible, and leaves the remaining tasks to the master.
    fn submit_again(
        &self,
        tasks: &[&EndedTask],
        amended: &NewNumbers,
    ) -> Result<NewNumbers, CommandError> {
        let resubmitted = self.read_again(
            tasks,
            Some(&tasks.iter().map(|record| (record.task, record.task)).collect()),
        );
        self.retry_at_master(tasks, &resubmitted, amended)
    }

    /// Reads and uploads the input files again, for those `tasks` that this host submitted.
    ///
    /// If `to_resubmit` is `None`, only the files are uploaded. Otherwise `tasks` are also
    /// resubmitted, and `to_resubmit` holds their old numbers.
    ///
    /// The result maps each task that was sent to its new number, or to itself if only its files
    /// were uploaded.
    fn read_again(&self, tasks: &[&EndedTask], to_resubmit: Option<&TaskSet>) -> NewNumbers {
        // Group the tasks by their submit, and by whether `self.changes` applies to them. Use the
        // last matching submit, because an earlier master may have used the same task numbers.
        let group_of = |record: &EndedTask| {
            let submit =
                self.submits.iter().rposition(|submit| submit.row(record.task).is_some())?;
            Some((submit, to_resubmit.is_some() && self.tasks_to_change.contains(record.task)))
        };
        let grouped =
            Vec::from_iter(tasks.iter().filter_map(|record| Some((group_of(record)?, *record))));
        let mut new_numbers = NewNumbers::new();
        // Go in task number order, so that each task follows its predecessors.
        for group in grouped.chunk_by(|a, b| a.0 == b.0) {
            let ((submit, is_changed), _) = group[0];
            // Skip a task that failed only because its predecessor failed, if the master is going
            // to retry the predecessor. The master then retries both.
            let is_retried_with_predecessor = |record: &&EndedTask| {
                let blocker =
                    record.prevented_by.filter(|blocker| !new_numbers.contains_key(blocker));
                blocker
                    .zip(to_resubmit)
                    .is_some_and(|(blocker, old_numbers)| old_numbers.contains(blocker))
            };
            let group = Vec::from_iter(
                group
                    .iter()
                    .map(|entry| entry.1)
                    .filter(|record| !is_retried_with_predecessor(record)),
            );
            let reading = to_resubmit.map_or(Reading::Files, |_| Reading::Tasks {
                replaced: &new_numbers,
                changes: if is_changed { self.changes } else { OptionChanges::default() },
            });
            match (!group.is_empty())
                .then(|| self.read_submit(&self.submits[submit], &group, reading))
            {
                Some(Ok(sent)) => new_numbers.extend(sent),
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
        new_numbers
    }

    /// Asks the master to retry `tasks`, and the successors that failed because of them. Returns
    /// all new numbers.
    ///
    /// This host has already sent the `resubmitted` tasks, so the master retries only their
    /// successors. The keys of `amended` are the tasks whose input files were uploaded again.
    fn retry_at_master(
        &self,
        tasks: &[&EndedTask],
        resubmitted: &NewNumbers,
        amended: &NewNumbers,
    ) -> Result<NewNumbers, CommandError> {
        if tasks.is_empty() {
            return Ok(NewNumbers::new());
        }
        let mut recorder = SubmitRecorder::begin(
            self.client.master_id(),
            self.master_name,
            self.client.address(),
        )?;
        recorder.hold_results();
        // List the links and the resubmitted tasks first, because the master must know them before
        // it runs their successors.
        let links = self.links.take();
        let mut selected =
            Vec::from_iter(links.iter().chain(resubmitted).map(|(task, new)| (*task, Some(*new))));
        let others = tasks.iter().filter(|record| !resubmitted.contains_key(&record.task));
        selected.extend(others.map(|record| (record.task, None)));
        let request = self.client.retry_changed(&selected, &self.tasks_to_change, self.changes);
        let pairs = self.runtime.block_on(request)?;
        // Deduplicate: a task may appear once by its number, and again as a successor of another
        // task.
        let mut retried = NewNumbers::from_iter(pairs);
        retried.retain(|task, _| !links.contains_key(task));
        let unwanted = retried.extract_if(.., |task, _| self.abandoned.contains(*task));
        self.runtime.block_on(self.client.discard(&TaskSet::of(unwanted.map(|(_, new)| new))))?;
        let already_retried =
            BTreeSet::from_iter(tasks.iter().filter_map(|record| record.retried_as));
        let created_by_master = retried.iter().filter(|(task, new)| {
            !already_retried.contains(new) && !resubmitted.contains_key(task)
        });
        let original_by_new =
            BTreeMap::from_iter(created_by_master.map(|(task, new)| (*new, *task)));
        self.record_new_tasks(&mut recorder, &original_by_new, amended)?;
        let with_stored_inputs = to_ranges(
            original_by_new
                .iter()
                .filter(|(_, task)| !amended.contains_key(task))
                .map(|pair| *pair.0),
        );
        if !with_stored_inputs.is_empty() {
            self.command.note(&format!(
                "{}: using the input files that the master has kept",
                describe_tasks(&with_stored_inputs)
            ));
        }
        Ok(retried)
    }

    /// Returns the `RunPart` for tasks whose inputs this retry has read again.
    fn retry_part(&self, run: RunPart) -> RunPart {
        RunPart { read_at: Some(self.start.file_time), ..run }
    }

    /// Records each new task with the description and the run of the task that it retries.
    fn record_new_tasks(
        &self,
        recorder: &mut SubmitRecorder,
        original_by_new: &BTreeMap<TaskId, TaskId>,
        amended: &NewNumbers,
    ) -> Result<(), CommandError> {
        let client = self.client;
        let index = &mut self.records.borrow_mut().submitted;
        // The master may have retried a task that this command had only just submitted.
        index.read_new_lines()?;
        let mut entries = Vec::new();
        let mut runs = BTreeMap::<RunPart, Vec<_>>::new();
        for (new, task) in original_by_new {
            let submit =
                index.description(&client.known_numbering(), *task).map(|(first, _)| first);
            entries.push((
                *new,
                *task,
                (submit, index.output_dir(&client.known_numbering(), *task)),
            ));
            if let Some((run, number)) = index.place_in_run(&client.known_numbering(), *task) {
                let run = if amended.contains_key(task) { self.retry_part(run) } else { run };
                runs.entry(run).or_default().push((*new, number));
            }
        }
        for (run, tasks) in runs {
            add_to_run(&client.known_numbering(), run, tasks)?;
        }
        // Group consecutive tasks that have the same submit and output directory.
        let groups = entries.chunk_by(|(task, _, origin), (next, _, next_origin)| {
            task.0 + 1 == next.0 && origin == next_origin
        });
        for group in groups {
            let (first, task, (_, dir)) = &group[0];
            let recorded = index.description(&client.known_numbering(), *task);
            let foreign_description =
                || SubmitDescription { is_foreign_retry: true, ..SubmitDescription::default() };
            recorder.describe(
                recorded.map_or_else(foreign_description, |(_, description)| description.clone()),
            );
            recorder.add(&client.known_numbering(), (*first, group[group.len() - 1].0), |_| {
                dir.clone()
            })?;
        }
        Ok(())
    }
}

/// Returns the predecessor whose failure kept a task from running.
fn prevented_by(record: &TaskRecord) -> Option<TaskId> {
    let Some(Failure::Dependency(task)) = record.failure else {
        return None;
    };
    Some(task)
}
