//! The task of `muster submit --on-done`, which runs a command once the other tasks have ended.
//!
//! The task is a row of its run, so a resume adopts it, and a retry repeats it.

use std::path::{Path, PathBuf};

use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::task::{Argv, Command, Dependency, DependencyKind, InPlace, TaskBody, Template};
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::text::shell::quote_line;
use muster_proto::{Resources, TaskId, os_text};
use muster_study::digest::short_digest;
use muster_study::dirs;
use muster_study::file_time::FileTime;
use muster_study::records::run_record::{PlannedTask, RecordWriter, RunEntry};
use muster_study::records::submitted_tasks::{RunPart, add_to_run};

use super::RunPlan;
use crate::{Client, FileError};

/// An `--on-done` task that is going to be submitted.
#[derive(Clone, Debug)]
pub struct OnDoneTask {
    /// The shell command, encoded with [`os_text`].
    pub(super) command: String,
    pub(super) identity: u64,
    pub(super) number: u64,
    /// The run of the row's earlier try, to which the task is added.
    pub(super) earlier_run: Option<u64>,
    /// The unfinished tasks of earlier commands that the task must wait for too.
    pub(super) unfinished: TaskSet,
    /// When the command that submits the task began.
    pub(super) read_at: FileTime,
    /// The directory of the other tasks, if they run in place.
    pub(super) in_place_dir: Option<PathBuf>,
}

impl RunPlan {
    /// Adds an `--on-done` task. Call this before a resume removes tasks from the plan.
    pub fn add_on_done(&mut self, command: &str) {
        let first_identity = self.identities.of(&self.ensemble, 1);
        self.on_done = Some(OnDoneTask {
            command: os_text::encode(command.as_bytes()).into_owned(),
            identity: short_digest(&("on-done", first_identity)),
            number: self.ensemble.task_count() + 1,
            earlier_run: None,
            unfinished: TaskSet::default(),
            read_at: self.start.file_time,
            in_place_dir: self.start.is_in_place.then(|| self.start.locate("")),
        });
    }
}

impl OnDoneTask {
    /// Returns whether the task repeats an earlier one, and so runs even without other tasks.
    pub fn is_repeat(&self) -> bool {
        self.earlier_run.is_some()
    }

    /// Submits the task, which waits for the tasks in `after`. `run` is the number of their run.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, the command is too long, or the record cannot be
    /// written.
    pub async fn submit(
        &self,
        client: &Client,
        run: Option<u64>,
        after: &[TaskRange],
    ) -> Result<TaskId, CommandError> {
        let words = ["/bin/sh", "-c", &self.command].map(str::to_owned);
        let template = Template {
            command: Command::Exec(Argv::new(&words).map_err(|_| LongCommand)?),
            resources: Resources::cores(1),
            category: CATEGORY.to_owned(),
            prefers_bash: true,
            in_place: self.in_place_dir.as_deref().map(in_place_settings).transpose()?,
            ..Template::default()
        };
        let after = TaskSet::from_iter(after.iter().copied().chain(self.unfinished.ranges()));
        let dependencies = after.ranges().map(|(first, last)| Dependency {
            first,
            last,
            kind: DependencyKind::Ended,
        });
        let body = TaskBody { dependencies: dependencies.collect(), ..TaskBody::default() };
        let (task, _) = client.submit(&template, vec![body]).await?[0];
        if let Some(run) = self.earlier_run.or(run) {
            let planned = PlannedTask {
                number: self.number,
                identity: self.identity,
                command: quote_line(&words),
                read_at: Some(self.read_at),
                on_done: Some(self.command.clone()),
                ..PlannedTask::default()
            };
            RecordWriter::reopen(&dirs::state()?, run)?.add(&[RunEntry::Planned(planned)])?;
            add_to_run(
                &client.known_numbering(),
                RunPart { run, read_at: Some(self.read_at) },
                [(task, self.number)],
            )?;
        }
        Ok(task)
    }
}

fn in_place_settings(directory: &Path) -> Result<InPlace, FileError> {
    let marked = DirectoryMarker::create_for(directory, MarkerLifetime::Queue);
    marked.map(|(_, settings)| settings).map_err(|error| FileError::new(directory, error))
}

/// The `--on-done` command is too long.
#[derive(Debug, thiserror::Error)]
#[error("the --on-done command is too long; put it into a script")]
struct LongCommand;

impl Diagnostic for LongCommand {
    fn code(&self) -> &'static str {
        "MU0503"
    }
}

const CATEGORY: &str = "on-done";
