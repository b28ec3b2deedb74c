//! Reads the input files of retried tasks again, because the user may have fixed them.
//!
//! A submit creates one task per row of arguments. To retry some of its tasks, this module rebuilds
//! the submit in its original directory, and selects the rows of those tasks. It then sends the
//! master either complete new tasks, or only the input files (an *amendment*).

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use muster_plan::ensemble::{Ensemble, InputFiles};
use muster_plan::syntax::Syntax;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::task::TaskChanges;
use muster_proto::task_set::tasks_of;
use muster_proto::text::escape::escape_control;
use muster_proto::wire::OptionChanges;
use muster_study::records::recorded_run::RecordedRun;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::remembered_submits::RememberedSubmit;
use muster_study::records::submitted_tasks::{RunPart, SubmittedTasks};
use muster_study::records::updates::{EncodedChanges, RunUpdate};

use super::predecessors::redirect;
use super::{EndedTask, NewNumbers, Retry, RetryCommand};
use crate::FileError;
use crate::places::ResultPlaces;
use crate::run::{Repeat, ResumeNotes, Run, RunEvent, RunObserver, RunPlan, RunPolicy};

/// What a retry reads again and sends to the master.
#[derive(Clone, Copy, Debug)]
pub enum Reading<'a> {
    /// Only the input files, for tasks that the master still has.
    Files,
    /// Complete new tasks.
    Tasks {
        /// Maps the tasks that were already resubmitted to their new numbers. The master does not
        /// know yet which new task replaces which old task.
        replaced: &'a NewNumbers,
        /// The option changes for the new tasks.
        changes: OptionChanges,
    },
}

impl Retry<'_> {
    /// Resubmits tasks of one submit, or uploads their files again. The result maps each task that
    /// was sent to its new number, or to itself if only its files were uploaded.
    ///
    /// # Errors
    /// Fails if the arguments or the common files of the submit cannot be read, or the master
    /// refuses.
    pub(super) fn read_submit(
        &self,
        submit: &RememberedSubmit,
        tasks: &[&EndedTask],
        reading: Reading<'_>,
    ) -> Result<NewNumbers, CommandError> {
        let previous_dir = env::current_dir();
        let directory = local_path(&submit.directory);
        env::set_current_dir(&directory).map_err(|source| FileError::new(&directory, source))?;
        let sent = self.read_in_current_dir(submit, tasks, reading);
        // Ignore errors: if the previous directory is gone, nothing that follows needs it.
        previous_dir.and_then(env::set_current_dir).ok();
        sent
    }

    fn read_in_current_dir(
        &self,
        submit: &RememberedSubmit,
        tasks: &[&EndedTask],
        reading: Reading<'_>,
    ) -> Result<NewNumbers, CommandError> {
        let Some(mut plan) = self.command.plan(submit, tasks[0].task, reading)? else {
            return Ok(NewNumbers::new());
        };
        let mut records = self.records.borrow_mut();
        let mut tasks = tasks.to_vec();
        if let Reading::Tasks { changes, .. } = reading {
            self.keep_same_tasks(&mut plan, submit, &mut tasks, changes, &mut records)?;
        }
        let arguments_digest = plan.start.table;
        let ensemble = plan.ensemble_mut();
        if let Reading::Tasks { replaced, .. } = reading {
            // Make the new tasks depend on the latest retries of their predecessors.
            let latest = redirect(
                self.client,
                ensemble.dependencies().to_vec(),
                self.links.borrow().iter().chain(replaced).map(|(old, new)| (*old, *new)).collect(),
                &self.replaced_predecessors,
            );
            ensemble.set_dependencies(self.runtime.block_on(latest)?)?;
            // Reload the submitted tasks, because this retry may just have added predecessors.
            records.submitted = SubmittedTasks::read(self.client.master_id())?;
            ensemble.skip_predecessors(self.replaced_predecessors.clone());
            ensemble.find_passed_files(&self.client.known_numbering(), &mut records)?;
            ensemble.find_saved_files()?;
        }
        let selected_tasks = select_rows(ensemble, submit, &tasks, arguments_digest, self.command);
        if selected_tasks.is_empty() {
            return Ok(NewNumbers::new());
        }
        if let Some(warning) = warn_of_appended_outputs(ensemble) {
            self.command.warn(warning);
        }
        let run = records
            .submitted
            .place_in_run(&self.client.known_numbering(), selected_tasks[0])
            .map(|(run, _)| self.retry_part(run));
        let is_amendment = matches!(reading, Reading::Files);
        plan.repeat = Some(Repeat { run, tasks: selected_tasks.clone(), is_amendment });
        let sent = self.runtime.block_on(self.send(plan, &selected_tasks, is_amendment))?;
        if let Some(warning) =
            run.and_then(|part| warn_of_mixed_inputs(records.state(), part, selected_tasks.len()))
        {
            self.command.warn(warning);
        }
        Ok(sent)
    }

    /// Prepares `plan` to submit `tasks` as they were, with their updates and with `changes`.
    ///
    /// A `muster run` is planned with the current environment. This removes the tasks that have
    /// another identity as a result, because they would be other work.
    fn keep_same_tasks(
        &self,
        plan: &mut RunPlan,
        submit: &RememberedSubmit,
        tasks: &mut Vec<&EndedTask>,
        changes: OptionChanges,
        records: &mut RecordedTasks,
    ) -> Result<(), CommandError> {
        let mut updates = BTreeMap::new();
        let mut same = Vec::new();
        let mut other_run = None;
        for record in tasks.drain(..) {
            let Some(found) = records.find(&self.client.known_numbering(), record.task)? else {
                same.push(record);
                continue;
            };
            let identity = found.planned.map(|planned| planned.identity);
            if submit.is_run && identity != Some(plan.identities.of(&plan.ensemble, found.number)) {
                other_run = Some(found.run.number);
                continue;
            }
            if let Some(updated) = found.run.updates_of(Some(found.number)) {
                let updated = updated.followed_by(TaskChanges::from(changes));
                updates.insert(found.number, EncodedChanges::of(&updated));
            }
            same.push(record);
        }
        if let Some(run) = other_run {
            self.command.note(&format!(
                "run {run} has options that only `muster retry --run {run}` repeats, with the same \
                 argument files and --env variables"
            ));
        }
        *tasks = same;
        plan.ensemble_mut().inherit_updates(RunUpdate::group(updates));
        Ok(())
    }

    /// Submits the plan that repeats `tasks`, or uploads only their files if `is_amendment` is set.
    /// Returns the same map as `read_submit`. Tasks with unreadable files are omitted.
    async fn send(
        &self,
        plan: RunPlan,
        tasks: &[TaskId],
        is_amendment: bool,
    ) -> Result<NewNumbers, CommandError> {
        let mut run =
            Run::begin(self.client, RunPolicy::default(), ResultPlaces::default(), PathBuf::new())
                .await?;
        let mut readable = ReadableTasks {
            command: self.command,
            tasks,
            read: tasks.iter().map(|task| (*task, *task)).collect(),
        };
        run.submit(plan, &mut readable).await?;
        let sent = run.complete_submit(&mut readable).await;
        if is_amendment {
            return sent.map(|()| readable.read);
        }
        let old_and_new_id =
            |new: TaskId| Some((*tasks.get(usize::try_from(run.rows()?.row(new)?).ok()?)?, new));
        let pairs = NewNumbers::from_iter(
            run.open_tasks().into_iter().flat_map(tasks_of).filter_map(old_and_new_id),
        );
        // Report the error only if no task was submitted.
        sent.err().filter(|_| pairs.is_empty()).map_or(Ok(pairs), Err)
    }
}

/// Returns a warning if the retried tasks append to the files of their earlier attempts. Only
/// in-place tasks are affected, because a retry does not upload a failed task's outputs.
fn warn_of_appended_outputs(ensemble: &Ensemble) -> Option<String> {
    ensemble.in_place()?;
    let positions = 0..ensemble.task_count();
    let paths = positions.flat_map(|position| ensemble.appended_outputs(position));
    let notes = ResumeNotes { appended: paths.collect(), ..ResumeNotes::default() };
    notes.warnings(Syntax::CommandLine).pop()
}

/// Returns a warning if a shared input has changed since the original submit. Only the retried
/// tasks get the new version, so the run's other results may be outdated (guarantee U2).
fn warn_of_mixed_inputs(state: &Path, part: RunPart, retried_count: usize) -> Option<String> {
    let run = RecordedRun::read(state, part.run).ok()??;
    // No warning is needed if all tasks are retried. A resumed run does not qualify, because
    // `tasks` omits the tasks that it skipped.
    if run.start.is_single || run.start.tasks <= retried_count as u64 && !run.start.is_resume {
        return None;
    }
    let original = run.shared_files(None)?;
    let current = run.shared_files(part.read_at)?;
    let (_, changed) = original.inputs.iter().find(|(name, old)| {
        // Ignore directories, which the tasks' own results may have changed.
        !run.files.directories.contains_key(&old.fingerprint)
            && current.inputs.get(*name).is_some_and(|new| new.fingerprint != old.fingerprint)
    })?;
    Some(format!(
        "{:?} has changed since run {} was submitted, and only the retried tasks run again; if the change \
         affects the other results, repeat that command with --resume-changed",
        changed.path, run.number
    ))
}

/// An observer that tracks which retried tasks have readable inputs, and reports the others by
/// their old numbers.
struct ReadableTasks<'a> {
    command: &'a dyn RetryCommand,
    tasks: &'a [TaskId],
    /// The tasks whose inputs are readable, each mapped to itself.
    read: NewNumbers,
}

impl RunObserver for ReadableTasks<'_> {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        if let RunEvent::Unreadable(_, rows) = event {
            for (row, error) in rows {
                let task = self.tasks[*row as usize];
                self.command.note(&format!("{task}: {}", escape_control(error)));
                self.read.remove(&task);
            }
        } else if let RunEvent::Warning(warning) = event {
            self.command.warn(warning);
        }
        Ok(())
    }
}

/// Restricts `ensemble`, the rebuilt list of all tasks of the submit, to the argument rows of
/// `tasks`. Returns the tasks that were selected.
///
/// A task is left out if its arguments came from a pipe or have changed, or if its inputs are
/// missing.
fn select_rows(
    ensemble: &mut Ensemble,
    submit: &RememberedSubmit,
    tasks: &[&EndedTask],
    arguments_digest: Option<u64>,
    command: &dyn RetryCommand,
) -> Vec<TaskId> {
    // Add the new tasks to the original submit, so that they share its limits.
    if let Some(key) = submit.key {
        ensemble.join_submit(key);
    }
    // `submit.table` is the digest that the argument rows had in the original submit.
    let arguments_changed =
        (submit.is_run || submit.table.is_some()) && submit.table != arguments_digest;
    let values = ensemble.parse_placeholders("{}");
    let mut selected_tasks = Vec::new();
    let mut rows = Vec::new();
    let mut has_reported_missing = false;
    let mut files = InputFiles::with_hash_cache();
    for record in tasks {
        let matches_task = |row: &u64| {
            if record.is_partial {
                // The master no longer knows the task's command, so compare only the digest of the
                // arguments. Also require more than one row, to rule out arguments from a pipe: a
                // pipe cannot be read again, so the rebuilt submit would have at most one row.
                return ensemble.task_count() > 1 && submit.table == arguments_digest;
            }
            // If the argument file has changed, accept the row only if every value in the row
            // appears in the task's recorded command.
            let is_in_command = |value| record.command.iter().any(|word| word.contains(value));
            record.to_record().has_command(&ensemble.submitted_command_of(*row))
                && (!arguments_changed
                    || ensemble.fill(&values, *row).split_whitespace().all(is_in_command))
        };
        let row = submit.row(record.task).filter(|row| *row < ensemble.task_count());
        let Some(row) = row.filter(|row| submit.map.is_some() || matches_task(row)) else {
            continue;
        };
        match find_missing_input(ensemble, row, record, &mut files) {
            Some(name) if !std::mem::replace(&mut has_reported_missing, true) => {
                command.note(&format!(
                    "{}: its input {} no longer exists here, so none of its input files is read \
                     again",
                    record.task,
                    escape_control(name)
                ));
            }
            Some(_) => {}
            None => {
                selected_tasks.push(record.task);
                rows.push(row);
            }
        }
    }
    ensemble.select(rows);
    selected_tasks
}

/// Returns an input of the original task that no longer exists locally. The rebuilt task would
/// silently lack it, because an argument that names no file is treated as plain text.
fn find_missing_input<'a>(
    ensemble: &Ensemble,
    row: u64,
    record: &'a EndedTask,
    files: &mut InputFiles,
) -> Option<&'a String> {
    let is_missing = |name: &&String| {
        let first_component = name.split('/').next().unwrap_or(name);
        let is_named = |path: &str| record.command.iter().any(|word| word.contains(path));
        [first_component, name].iter().any(|path| is_named(path) && !local_path(path).exists())
    };
    let mut missing = record.inputs.iter().filter(is_missing).peekable();
    missing.peek()?;
    // An option may supply another file under the same name, so an input is not missing if the
    // rebuilt task or its `template` has it. Read errors are ignored here, because submitting the
    // task reports them.
    let template = ensemble.template(files).ok()?;
    let tasks = ensemble.tasks(files, row..row + 1).ok()?;
    let rebuilt_inputs =
        tasks.value.iter().flat_map(|task| &task.inputs).chain(&template.value.inputs);
    missing.find(|name| !rebuilt_inputs.clone().any(|input| input.name.to_string() == **name))
}
