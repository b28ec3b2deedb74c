//! Finds the directory from which a task was submitted, and chooses the directory for its outputs.
//!
//! The master returns these paths with a task's outcome, but it is not trusted to choose where the
//! user's files are written. A path is therefore trusted only if this computer recorded it locally,
//! or signed it at submission. Without such a path, outputs stay below the current directory.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use muster_plan::destinations::{Destinations, OutputDestination};
use muster_plan::ensemble::Ensemble;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_proto::task::WHOLE_DIRECTORY;
use muster_proto::{TaskId, os_text};
use muster_study::file_time::to_ms;
use muster_study::records::recorded_tasks::{RecordedTasks, TaskInRun};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::signer::{Signer, locate};

use super::submitter::Submitter;
use crate::places::origin::TaskOrigin;
use crate::{Client, FileError};

/// Chooses the output directories for the tasks that one command receives.
pub(super) struct Origins {
    /// The directories from which this computer submitted the tasks.
    pub directories: BTreeSet<String>,
    /// Notes for the user.
    pub notes: Vec<String>,
    /// The `--output-dir` of `muster wait`.
    output_dir_override: Option<PathBuf>,
    current_dir: String,
    signer: Option<Signer>,
    /// Whether the user was told that tasks were submitted from another directory.
    has_noted_origin: bool,
    /// Whether the user was told that an `--output-dir` belongs to another computer.
    has_noted_foreign_dir: bool,
}

/// Where the result of a task goes, and what is known about the task.
pub(crate) struct Route {
    pub dir: PathBuf,
    pub destinations: Destinations,
    pub origin: Arc<TaskOrigin>,
    /// The task's recorded run, and its number in that run.
    pub place: Option<(RunPart, u64)>,
    /// The ensemble and the task's position in it, if this process submitted or adopted the task.
    pub row: Option<(Arc<Ensemble>, u64)>,
    /// Whether an earlier command printed the task's streams.
    pub was_printed: bool,
    /// The master's record of the task, if it was needed.
    pub master_record: Option<TaskRecord>,
}

impl Route {
    /// Returns the route of a task whose outputs go to `destinations`. `submitter` is set if this
    /// process has the task in a plan.
    pub fn new(
        task: TaskId,
        submitter: Option<&Submitter>,
        destinations: Destinations,
        origin: TaskOrigin,
    ) -> Route {
        let adopted = submitter.and_then(|submitter| submitter.adopted.get(&task));
        Route {
            dir: ".".into(),
            destinations,
            origin: Arc::new(origin),
            place: submitter.and_then(|submitter| submitter.place_of(task)),
            row: submitter.and_then(|submitter| {
                Some((Arc::clone(&submitter.ensemble), submitter.rows.row(task)?))
            }),
            was_printed: adopted.is_some_and(|adopted| adopted.was_printed),
            master_record: None,
        }
    }
}

/// Returns the destinations below `dir`, except for the `renamed` outputs of a `muster.map`.
fn destinations_below(dir: PathBuf, renamed: Vec<OutputDestination>) -> Destinations {
    if renamed.is_empty() {
        return Destinations::Below(dir);
    }
    let other_outputs =
        OutputDestination { name: WHOLE_DIRECTORY.to_owned(), path: Some(dir), required: false };
    Destinations::Declared(renamed.into_iter().chain([other_outputs]).collect())
}

fn renamed_outputs(task: TaskInRun<'_>) -> Vec<OutputDestination> {
    let outputs = task.planned.iter().flat_map(|planned| &planned.renamed_outputs);
    outputs
        .map(|(name, path)| OutputDestination {
            name: name.clone(),
            path: Some(task.run.start.locate(path)),
            required: true,
        })
        .collect()
}

impl Origins {
    pub fn new(output_dir_override: Option<PathBuf>) -> Origins {
        Origins {
            directories: BTreeSet::new(),
            notes: Vec::new(),
            output_dir_override,
            current_dir: text_of(std::env::current_dir().unwrap_or_default()),
            signer: None,
            has_noted_origin: false,
            has_noted_foreign_dir: false,
        }
    }

    /// Counts the current directory as one from which tasks were submitted.
    pub fn add_current_directory(&mut self) {
        self.directories.insert(self.current_dir.clone());
    }

    /// Registers the submit directories in `outcomes` that this computer has signed.
    pub fn add_signed(&mut self, outcomes: &[Outcome]) {
        self.signer = self.signer.take().or_else(Signer::read);
        for outcome in outcomes {
            self.directories.extend(self.signed_directory(outcome));
        }
    }

    /// Chooses where a task's result goes. `submitter` is set if this command submitted the task.
    pub fn route(
        &mut self,
        client: &Client,
        outcome: &Outcome,
        submitter: Option<&Submitter>,
        records: &mut RecordedTasks,
    ) -> Result<Route, FileError> {
        let task = outcome.task;
        let place = submitter.map_or_else(
            || records.submitted.place_in_run(&client.known_numbering(), task),
            |submitter| submitter.place_of(task),
        );
        let recorded_task = place.map(|place| records.find_at(place, task)).transpose()?.flatten();
        let mut origin = TaskOrigin::new(task, outcome.is_done(), recorded_task);
        let renamed = recorded_task
            .filter(|_| self.output_dir_override.is_none())
            .map(renamed_outputs)
            .unwrap_or_default();
        let route_to = |dir: PathBuf, origin| {
            let destinations = destinations_below(dir.clone(), renamed);
            Route { dir, place, ..Route::new(task, submitter, destinations, origin) }
        };
        if let Some(submitter) = submitter {
            let row = submitter.rows.row(task).unwrap_or_default();
            let dir = local_path(submitter.ensemble.fill(&submitter.output_dir, row));
            return Ok(route_to(dir, origin));
        }
        let submit_dir = recorded_task
            .map(|recorded_task| recorded_task.run.start.directory.clone())
            .or_else(|| self.signed_directory(outcome));
        // A retry may have been submitted long after its run.
        if let Some(submitted) = records.submitted.submit_time(&client.known_numbering(), task) {
            let start = place.map(|(part, _)| records.start_of(part.run)).transpose()?.flatten();
            origin.submitted = Some(submitted);
            Arc::make_mut(&mut origin.source).submitted_ms =
                start.map_or(to_ms(submitted) as u64, |start| start.to_wall_clock(submitted));
        }
        let dir = self
            .output_dir_override
            .clone()
            .or_else(|| self.submitted_output_dir(outcome))
            .or_else(|| records.submitted.output_dir(&client.known_numbering(), task));
        let dir = dir.or_else(|| self.submit_dir_as_destination(outcome, submit_dir.as_deref()?));
        let submit = records.submitted.description(&client.known_numbering(), task);
        origin.is_from_elsewhere = submit.is_some_and(|(_, submit)| submit.is_foreign_retry)
            || dir.is_none() && submit_dir.is_some_and(|directory| directory != self.current_dir);
        Ok(route_to(dir.unwrap_or_else(|| ".".into()), origin))
    }

    fn signed_directory(&self, outcome: &Outcome) -> Option<String> {
        let dir = outcome.output_dir.as_ref()?;
        self.signer.as_ref()?.has_signed(dir).then(|| dir.base.clone())
    }

    /// Returns the local path of the `--output-dir` given at submission. Adds a note, once, if that
    /// directory cannot be used on this computer.
    fn submitted_output_dir(&mut self, outcome: &Outcome) -> Option<PathBuf> {
        let output_dir = outcome.output_dir.as_ref().filter(|dir| !dir.path.is_empty())?;
        let local_dir = locate(output_dir, self.signer.as_ref());
        if local_dir.is_none() && !std::mem::replace(&mut self.has_noted_foreign_dir, true) {
            let path = os_text::printable(&output_dir.path);
            self.notes.push(format!("--output-dir {path} was given on another computer; outputs go to the current directory"));
        }
        local_dir
    }

    /// Chooses the destination for a task that was submitted from `directory` without
    /// `--output-dir`.
    ///
    /// Returns `directory` if this command receives tasks from several directories. Otherwise
    /// returns `None`, which means the current directory. The first time that outputs come from
    /// another directory, a note tells the user where they go.
    fn submit_dir_as_destination(&mut self, outcome: &Outcome, directory: &str) -> Option<PathBuf> {
        self.directories.insert(directory.to_owned());
        let destination =
            Some(local_path(directory)).filter(|path| self.directories.len() > 1 && path.is_dir());
        let has_outputs = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if ran.outputs.iter().any(ReturnedFile::is_for_user));
        if has_outputs
            && directory != self.current_dir
            && !std::mem::replace(&mut self.has_noted_origin, true)
        {
            let directory = os_text::printable(directory);
            self.notes.push(match destination {
                Some(_) => {
                    format!("outputs go to the directories where their tasks were submitted, such as {directory}")
                }
                None => format!(
                    "outputs go to the current directory; the tasks were submitted in {directory}"
                ),
            });
        }
        destination
    }
}
