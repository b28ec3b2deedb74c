//! The arguments of each `muster submit`, so that `muster retry` can read the files of its tasks
//! again.
//!
//! The master keeps them, signed, as the note of the submit. The record of the run has them too,
//! for a master whose release keeps no submits, and for arguments that are too long for a note.

use super::recorded_tasks::RecordedTasks;
use crate::FileError;
use muster_proto::task::DependencyKind;
use std::collections::BTreeMap;
use std::env;

use muster_proto::limits::SUBMIT_NOTE_BYTES_MAX;
use muster_proto::numbering::TaskIdentity;
use muster_proto::submit::{RowRun, SubmitKey};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{TaskId, os_text};
use serde::{Deserialize, Serialize};

use crate::describe::ensemble::TaskDependency;
use crate::records::signer::Signer;
use crate::{Client, ClientError};

/// A submit. Its texts are encoded by [`os_text`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedSubmit {
    /// The working directory of the command.
    pub directory: String,
    /// The arguments of `muster submit`.
    pub arguments: Vec<String>,
    /// Consecutive tasks that are consecutive rows of the ensemble: first task, first row, count.
    pub(super) runs: Vec<(u64, u64, u64)>,
    /// The last task; `None` if a release without incarnations submitted it.
    #[serde(default)]
    pub(super) last: Option<TaskIdentity>,
    /// `None` for a submit of an earlier release.
    #[serde(default)]
    pub context: Option<SubmitContext>,
    /// The submit key, if the master stores the submit.
    #[serde(skip)]
    pub key: Option<SubmitKey>,
    /// The digest of the rows, if they came from a file and the master stores the submit.
    #[serde(skip)]
    pub table: Option<u64>,
    /// Whether the arguments were given to `muster run`.
    #[serde(skip)]
    pub is_run: bool,
    /// The tasks of a `muster.map`, which the arguments do not describe.
    #[serde(skip)]
    pub map: Option<std::sync::Arc<crate::describe::ensemble::MapSpec>>,
}

/// The values that a submit's arguments resolved to when the command ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitContext {
    /// The tasks' environment variables.
    pub environment: Vec<(String, String)>,
    /// The tasks that the `--after...` options selected.
    pub predecessors: Vec<TaskDependency>,
}

impl RememberedSubmit {
    /// Returns the note for a submit with these arguments in the current directory; none if they
    /// are too long.
    pub fn note(
        signer: &Signer,
        arguments: &[String],
        context: &SubmitContext,
        table: Option<u64>,
    ) -> Option<Vec<u8>> {
        let directory = env::current_dir().ok()?;
        let directory = os_text::encode(directory.as_os_str().as_encoded_bytes());
        let note = signer.seal(&serde_json::to_vec(&(directory, arguments, table, context)).ok()?);
        (note.len() <= SUBMIT_NOTE_BYTES_MAX).then_some(note)
    }

    /// Returns the submits of `tasks` whose notes this computer has written.
    ///
    /// # Errors
    /// Fails if the master cannot be reached.
    pub async fn at_master(
        client: &Client,
        tasks: &TaskSet,
    ) -> Result<Vec<RememberedSubmit>, ClientError> {
        let (mut submits, mut seen) = (Vec::new(), TaskSet::default());
        let (Some(signer), Some((_, last))) = (Signer::read(), tasks.ranges().next_back()) else {
            return Ok(submits);
        };
        for task in tasks.ranges().flat_map(tasks_of) {
            if seen.contains(task) {
                continue;
            }
            let Some(record) = client.submit_in((task, last)).await? else {
                break;
            };
            let first = record.runs.first().map_or(task, |run| run.first);
            seen.extend(
                record
                    .runs
                    .iter()
                    .map(RowRun::range)
                    .chain([(task, first.max(task))]),
            );
            let note = signer.unseal(&record.note).map(serde_json::from_slice);
            if let Some(Ok((directory, arguments, table, context))) = note {
                let runs = record
                    .runs
                    .iter()
                    .map(|run| (run.first.0, run.row, run.count));
                let (runs, key) = (runs.collect(), Some(record.key));
                submits.push(RememberedSubmit {
                    directory,
                    arguments,
                    runs,
                    last: None,
                    context: Some(context),
                    key,
                    table,
                    is_run: false,
                    map: None,
                });
            }
        }
        Ok(submits)
    }

    /// Returns the recorded commands that have submitted some of `tasks`, and that have left no note.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn of_runs(
        client: &Client,
        records: &mut RecordedTasks,
        tasks: &TaskSet,
    ) -> Result<Vec<RememberedSubmit>, FileError> {
        let mut starts = BTreeMap::new();
        for task in records.submitted.samples_of_runs(tasks) {
            if let Some(found) = records.find(client, task)?.filter(|found| {
                !found.run.start.job_log.is_empty() || found.run.start.context.is_some()
            }) {
                starts
                    .entry(found.run.number)
                    .or_insert_with(|| found.run.start.clone());
            }
        }
        let submits = starts.into_iter().map(|(run, start)| {
            let runs = records.submitted.tasks_of_run(client, run).into_iter();
            RememberedSubmit {
                arguments: start.arguments(),
                directory: start.directory,
                map: records.loaded_run(run).and_then(|run| run.map.clone()),
                runs: runs
                    .map(|rows| (rows.first.0, rows.row, rows.count))
                    .collect(),
                last: None,
                context: start.context,
                key: start.key,
                table: start.table,
                is_run: !start.job_log.is_empty(),
            }
        });
        Ok(submits.collect())
    }

    /// Returns the tasks that must succeed before a task of this submit can start.
    pub fn predecessors_of(&self, task: TaskId) -> impl Iterator<Item = crate::TaskRange> {
        let all = self
            .context
            .iter()
            .flat_map(|context| &context.predecessors);
        let own = all.filter_map(move |dependency| dependency.of_task(self.row(task)? + 1));
        own.filter(|dependency| dependency.kind == DependencyKind::Succeeded)
            .map(|dependency| (dependency.first, dependency.last))
    }

    /// Returns the row of a task, counted from 0, if the submit had it.
    pub fn row(&self, task: TaskId) -> Option<u64> {
        let begun = self.runs.partition_point(|(first, ..)| *first <= task.0);
        let &(first, row, count) = self.runs[..begun].last()?;
        RowRun {
            first: TaskId(first),
            row,
            count,
            digest: 0,
        }
        .row_of(task)
    }
}
