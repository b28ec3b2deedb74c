//! Stores the arguments of each `muster submit`, so that `muster retry` can read its tasks' input
//! files again.
//!
//! The arguments are signed and stored at the master, as the submit's *note*. The local run record
//! has them too, in case the arguments are too long.

use std::collections::BTreeSet;
use std::env;

use muster_proto::limits::SUBMIT_NOTE_BYTES_MAX;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::submit::{RowRange, SubmitKey};
use muster_proto::task::ExportedVariables;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::SubmitRecord;
use muster_proto::{TaskId, os_text};
use muster_store::FileError;
use serde::{Deserialize, Serialize};

use super::recorded_run::RecordedRun;
use super::recorded_tasks::RecordedTasks;
use super::run_record::RunStart;
use crate::dependency::TaskDependency;
use crate::signer::Signer;

/// The stored arguments of a submit. Strings are encoded with [`os_text`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedSubmit {
    /// The working directory of the command.
    pub directory: String,
    /// The arguments of `muster submit`.
    pub arguments: Vec<String>,
    /// A run-length encoded map from tasks to argument rows; a row holds the arguments of one task.
    /// Each entry is `(first task id, first row, count)`, so `(10, 0, 3)` means that tasks 10 to 12
    /// have the rows 0 to 2.
    pub(super) runs: Vec<(u64, u64, u64)>,
    /// The submit's last task, used to detect a master that was restored from an older state and
    /// lacks the task. `None` if unknown.
    #[serde(default)]
    pub(super) last: Option<TaskIdentity>,
    /// `None` if it was not recorded.
    #[serde(default)]
    pub context: Option<SubmitContext>,
    /// The id under which the master stores the submit, if it does.
    #[serde(skip)]
    pub key: Option<SubmitKey>,
    /// The digest of the table of argument rows, if the rows came from a file and the master stores
    /// the submit.
    #[serde(skip)]
    pub table: Option<u64>,
    /// Whether the arguments were given to `muster run` instead of `muster submit`.
    #[serde(skip)]
    pub is_run: bool,
    /// The dependencies of a `muster run`, which records no `context`.
    #[serde(skip)]
    pub dependencies: Vec<TaskDependency>,
    /// The tasks of a call to Python's `muster.map`, which the arguments do not describe.
    #[serde(skip)]
    pub map: Option<std::sync::Arc<super::run_record::StoredMap>>,
}

/// The values that a submit's arguments resolved to when the command ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitContext {
    /// The variables that the options declared.
    pub environment: Vec<(String, String)>,
    #[serde(default)]
    pub exported: ExportedVariables,
    /// The tasks that the `--after...` options selected.
    pub predecessors: Vec<TaskDependency>,
}

impl RememberedSubmit {
    /// Builds the signed note for a submit from the current directory. Leaves out the exported
    /// variables if the note would be too long, and returns `None` if it still is.
    pub fn note(
        signer: &Signer,
        arguments: &[String],
        context: &SubmitContext,
        table: Option<u64>,
    ) -> Option<Vec<u8>> {
        let directory = env::current_dir().ok()?;
        let directory = os_text::encode(directory.as_os_str().as_encoded_bytes());
        let seal = |context: &SubmitContext| {
            let note =
                signer.seal(&serde_json::to_vec(&(&directory, arguments, table, context)).ok()?);
            (note.len() <= SUBMIT_NOTE_BYTES_MAX).then_some(note)
        };
        seal(context).or_else(|| {
            seal(&SubmitContext { exported: ExportedVariables::default(), ..context.clone() })
        })
    }

    /// Reads a submit that a master has stored. Returns `None` unless `signer` has signed its note.
    pub fn from_master(signer: &Signer, record: &SubmitRecord) -> Option<RememberedSubmit> {
        let note = serde_json::from_slice(signer.unseal(&record.note)?);
        let (directory, arguments, table, context) = note.ok()?;
        Some(RememberedSubmit {
            directory,
            arguments,
            runs: record.runs.iter().map(|run| (run.first.0, run.row, run.count)).collect(),
            last: None,
            context: Some(context),
            key: Some(record.key),
            table,
            is_run: false,
            dependencies: Vec::new(),
            map: None,
        })
    }

    /// Reads the submits of `tasks` from the local run records, for commands that stored no note at
    /// the master.
    pub fn of_runs(
        numbering: &Numbering,
        records: &mut RecordedTasks,
        tasks: &TaskSet,
    ) -> Result<Vec<RememberedSubmit>, FileError> {
        let mut submits = Vec::new();
        for run in records.submitted.runs_of(numbering, tasks) {
            // Every `muster run` records a job log path, and `muster submit` never does.
            let has_no_note =
                |start: &&RunStart| !start.job_log.is_empty() || start.context.is_some();
            let Some(start) = records.start_of(run)?.filter(has_no_note).cloned() else {
                continue;
            };
            let map_run = start.is_map().then(|| RecordedRun::read(records.state(), run));
            let runs =
                records.submitted.tasks_of_runs(numbering, &BTreeSet::from([run])).into_iter();
            submits.push(RememberedSubmit {
                arguments: start.arguments(),
                directory: start.directory,
                map: map_run.transpose()?.flatten().and_then(|run| run.files.map),
                runs: runs.map(|(_, rows)| (rows.first.0, rows.row, rows.count)).collect(),
                last: None,
                context: start.context,
                key: start.key,
                table: start.table,
                is_run: !start.job_log.is_empty(),
                dependencies: start.dependencies,
            });
        }
        Ok(submits)
    }

    /// Returns the argument row of `task`, counted from 0, if the task belongs to this submit.
    pub fn row(&self, task: TaskId) -> Option<u64> {
        let end_index = self.runs.partition_point(|(first, ..)| *first <= task.0);
        let &(first, row, count) = self.runs[..end_index].last()?;
        RowRange { first: TaskId(first), row, count, digest: 0 }.row_of(task)
    }
}
