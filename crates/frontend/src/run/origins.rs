//! Finds the directory from which a task was submitted, and chooses the directory for its outputs.
//!
//! A destination is trusted only if this computer recorded or signed it. All other results stay
//! below the current directory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use muster_proto::os_text;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_proto::task::WHOLE_DIRECTORY;
use muster_proto::text::escape::escape_control;

use super::submitter::Submitter;
use crate::describe::sandbox_path::local_path;
use crate::receive::destinations::{Destinations, OutputDestination};
use crate::receive::replacement::{Provenance, TaskOrigin};
use crate::records::deliveries::ResultSource;
use crate::records::recorded_tasks::{RecordedTasks, TaskInRun};
use crate::records::run_record::text_of;
use crate::records::signer::{Signer, locate};
use crate::records::submitted_tasks::RunPart;
use crate::{Client, FileError};

/// The directories of the tasks that one command receives.
pub(super) struct Origins {
    /// The directories from which this computer submitted the tasks.
    pub directories: BTreeSet<String>,
    /// Notes for the user.
    pub notes: Vec<String>,
    /// The `--output-dir` of a wait.
    given: Option<PathBuf>,
    here: String,
    signer: Option<Signer>,
    has_named_origin: bool,
    has_named_foreign_dir: bool,
}

/// Where the result of a task goes.
pub(super) struct Route {
    pub dir: PathBuf,
    pub origin: TaskOrigin,
    /// The task's recorded run, and its number in that run.
    pub place: Option<(RunPart, u64)>,
    /// The outputs of a map that do not go to `dir`.
    renamed: Vec<OutputDestination>,
}

impl Route {
    pub fn destinations(&self) -> Destinations {
        if self.renamed.is_empty() {
            return Destinations::Below(self.dir.clone());
        }
        let rest = OutputDestination {
            name: WHOLE_DIRECTORY.to_owned(),
            path: Some(self.dir.clone()),
            required: false,
        };
        Destinations::Declared(self.renamed.iter().cloned().chain([rest]).collect())
    }
}

fn renamed_outputs(task: TaskInRun<'_>) -> Vec<OutputDestination> {
    let outputs = task
        .planned
        .iter()
        .flat_map(|planned| &planned.renamed_outputs);
    outputs
        .map(|(name, path)| OutputDestination {
            name: name.clone(),
            path: Some(task.run.start.locate(path)),
            required: true,
        })
        .collect()
}

impl Origins {
    pub fn new(given: Option<PathBuf>) -> Origins {
        Origins {
            directories: BTreeSet::new(),
            notes: Vec::new(),
            given,
            here: text_of(std::env::current_dir().unwrap_or_default()),
            signer: None,
            has_named_origin: false,
            has_named_foreign_dir: false,
        }
    }

    /// Notes the directories that outcomes carry.
    pub fn add_signed(&mut self, outcomes: &[Outcome]) {
        self.signer = self.signer.take().or_else(Signer::read);
        for outcome in outcomes {
            self.directories.extend(self.signed_directory(outcome));
        }
    }

    /// Chooses the route of a task that `own` has submitted, or else an earlier command.
    pub fn route(
        &mut self,
        client: &Client,
        outcome: &Outcome,
        own: Option<&Submitter>,
        records: &mut RecordedTasks,
    ) -> Result<Route, FileError> {
        let (task, has_succeeded) = (outcome.task, outcome.is_done());
        let place = own.map_or_else(
            || records.submitted.place_in_run(client, task),
            |own| own.place_of(task),
        );
        let found = place
            .map(|place| records.find_at(place, task))
            .transpose()?
            .flatten();
        let mut origin = TaskOrigin {
            submitted: found.map(|found| found.read_at.unwrap_or(found.run.start.file_time)),
            recorded: found.map(|found| ResultSource {
                run: found.run.number,
                number: found.number,
                task,
                has_succeeded,
                directory: found.run.start.directory_digest(),
            }),
            is_interrupted: outcome.is_cancelled(),
            provenance: Provenance::Here,
        };
        let renamed = found
            .filter(|_| self.given.is_none())
            .map(renamed_outputs)
            .unwrap_or_default();
        if let Some(own) = own {
            let dir = local_path(
                &own.ensemble
                    .fill(&own.output_dir, own.rows.row(task).unwrap_or_default()),
            );
            return Ok(Route {
                dir,
                origin,
                place,
                renamed,
            });
        }
        let directory = found
            .map(|found| found.run.start.directory.clone())
            .or_else(|| self.signed_directory(outcome));
        origin.submitted = records
            .submitted
            .submit_time(client, task)
            .or(origin.submitted);
        let dir = self
            .given
            .clone()
            .or_else(|| self.given_to_submit(outcome))
            .or_else(|| records.submitted.output_dir(client, task));
        let dir = dir.or_else(|| self.origin_as_place(outcome, directory.as_deref()?));
        origin.provenance = match records.submitted.description(client, task) {
            _ if dir.is_none() && directory.is_some_and(|directory| directory != self.here) => {
                Provenance::OtherDirectory
            }
            _ if origin.recorded.is_some() => Provenance::Here,
            Some((_, submit)) if submit.is_foreign_retry => Provenance::ForeignRetry,
            Some(_) => Provenance::Here,
            None => Provenance::Foreign { has_succeeded },
        };
        Ok(Route {
            dir: dir.unwrap_or_else(|| ".".into()),
            origin,
            place,
            renamed,
        })
    }

    fn signed_directory(&self, outcome: &Outcome) -> Option<String> {
        let dir = outcome.output_dir.as_ref()?;
        self.signer
            .as_ref()?
            .has_signed(dir)
            .then(|| dir.base.clone())
    }

    /// Returns the local path of the `--output-dir` of a task's submit. Adds a note, once, if that
    /// directory cannot be used on this computer.
    fn given_to_submit(&mut self, outcome: &Outcome) -> Option<PathBuf> {
        let given = outcome
            .output_dir
            .as_ref()
            .filter(|dir| !dir.path.is_empty())?;
        let found = locate(given, self.signer.as_ref());
        if found.is_none() && !std::mem::replace(&mut self.has_named_foreign_dir, true) {
            let path = escape_control(&os_text::display(&given.path));
            self.notes.push(format!("--output-dir {path} was given on another computer; outputs go to the current directory"));
        }
        found
    }

    /// Returns the directory of a task's submit, if the wait has submits of several directories.
    /// Says once where outputs go, if the task comes from another directory.
    fn origin_as_place(&mut self, outcome: &Outcome, directory: &str) -> Option<PathBuf> {
        self.directories.insert(directory.to_owned());
        let place =
            Some(local_path(directory)).filter(|path| self.directories.len() > 1 && path.is_dir());
        let has_outputs = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if ran.outputs.iter().any(ReturnedFile::is_for_user));
        if has_outputs
            && directory != self.here
            && !std::mem::replace(&mut self.has_named_origin, true)
        {
            let directory = escape_control(&os_text::display(directory));
            self.notes.push(match place {
                Some(_) => {
                    format!("outputs go to the directories where their tasks were submitted, such as {directory}")
                }
                None => format!(
                    "outputs go to the current directory; the tasks were submitted in {directory}"
                ),
            });
        }
        place
    }
}
