//! The arguments of each `muster submit`, so that `muster retry` can read the files of its tasks again.
//!
//! The master keeps them, signed, as the note of the submit. They are in a file of this computer
//! only if the master's release keeps no submits, or if they are too long for a note.

use super::recorded_tasks::RecordedTasks;
use crate::FileError;
use muster_proto::task::DependencyKind;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use muster_proto::limits::SUBMIT_NOTE_BYTES_MAX;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::submit::{RowRun, SubmitKey};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{TaskId, os_text};
use serde::{Deserialize, Serialize};

use crate::describe::ensemble::TaskDependency;
use crate::records::dirs;
use crate::records::signer::Signer;
use crate::submit::task_rows::TaskRows;
use crate::{Client, ClientError};

/// The submits to one master from here.
#[derive(Debug)]
pub struct RememberedSubmits(Option<PathBuf>);

/// A line of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Submit(RememberedSubmit),
    /// Tasks that were submitted again.
    Retried(Vec<u64>),
}

/// A submit. Its texts are encoded by [`os_text`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedSubmit {
    /// The directory in which it was typed.
    pub directory: String,
    /// The arguments of `muster submit`.
    pub arguments: Vec<String>,
    /// Consecutive tasks that are consecutive rows of the ensemble: first task, first row, count.
    runs: Vec<(u64, u64, u64)>,
    /// Its last task; none if a release without incarnations has submitted it.
    #[serde(default)]
    last: Option<TaskIdentity>,
    /// What its arguments meant then; none if an earlier release has submitted it.
    #[serde(default)]
    pub context: Option<SubmitContext>,
    /// Its key, if the master keeps it.
    #[serde(skip)]
    pub key: Option<SubmitKey>,
    /// The digest of its rows, if they came from a file and the master keeps it.
    #[serde(skip)]
    pub table: Option<u64>,
    /// Whether the arguments are those of `muster run`.
    #[serde(skip)]
    pub is_run: bool,
}

/// What the arguments of a submit took from the time at which it was typed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitContext {
    /// The variables of its tasks.
    pub environment: Vec<(String, String)>,
    /// The tasks that its options `--after...` selected.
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
    /// The master cannot be reached.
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
                let runs = record.runs.iter().map(|it| (it.first.0, it.row, it.count));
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
                });
            }
        }
        Ok(submits)
    }

    /// Returns the recorded commands `muster run` that have submitted some of `tasks`.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn of_runs(
        client: &Client,
        records: &mut RecordedTasks,
        tasks: &TaskSet,
    ) -> Result<Vec<RememberedSubmit>, FileError> {
        let mut starts = BTreeMap::new();
        for task in records.submitted.samples_of_runs(tasks) {
            if let Some(found) = records
                .find(client, task)?
                .filter(|it| !it.run.start.job_log.is_empty())
            {
                starts
                    .entry(found.run.number)
                    .or_insert_with(|| found.run.start.clone());
            }
        }
        let submits = starts.into_iter().map(|(run, start)| {
            let runs = records.submitted.tasks_of_run(client, run).into_iter();
            RememberedSubmit {
                directory: start.directory,
                arguments: start.words.into_iter().skip(1).collect(),
                runs: runs.map(|it| (it.first.0, it.row, it.count)).collect(),
                last: None,
                context: None,
                key: None,
                table: None,
                is_run: true,
            }
        });
        Ok(submits.collect())
    }

    /// Returns the tasks whose successes one of its own waits for.
    pub fn predecessors_of(&self, task: TaskId) -> impl Iterator<Item = crate::TaskRange> {
        let all = self.context.iter().flat_map(|it| &it.predecessors);
        let own = all.filter_map(move |it| it.of_task(self.row(task)? + 1));
        own.filter(|it| it.kind == DependencyKind::Succeeded)
            .map(|it| (it.first, it.last))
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

impl RememberedSubmits {
    /// Opens those of the master `name`.
    pub fn of_master(name: &str) -> RememberedSubmits {
        let name = format!("{}.submits", name.replace('/', "_"));
        let file = |state: PathBuf| state.join("submitted").join(name);
        RememberedSubmits(dirs::state().ok().map(file))
    }

    /// Remembers a submit of the tasks `rows` with its arguments. `row_of` returns the row of the ensemble at a place of those
    /// that were selected.
    ///
    /// # Errors
    /// The disk.
    pub fn add(
        &self,
        arguments: Vec<String>,
        context: SubmitContext,
        rows: &TaskRows,
        last: Option<TaskIdentity>,
        row_of: impl Fn(u64) -> u64,
    ) -> io::Result<()> {
        let directory = env::current_dir()?;
        let mut runs: Vec<(u64, u64, u64)> = Vec::new();
        for (first, at, count) in rows.runs() {
            for n in 0..count {
                let (task, row) = (first + n, row_of(at + n));
                match runs.last_mut() {
                    Some((first, from, count))
                        if *first + *count == task && *from + *count == row =>
                    {
                        *count += 1;
                    }
                    Some(_) | None => runs.push((task, row, 1)),
                }
            }
        }
        let submit = RememberedSubmit {
            directory: os_text::encode(directory.as_os_str().as_encoded_bytes()).into_owned(),
            arguments,
            runs,
            last,
            context: Some(context),
            key: None,
            table: None,
            is_run: false,
        };
        // A master that counts from 1 is a new one.
        let is_first = rows
            .ranges()
            .first()
            .is_some_and(|(first, _)| *first == TaskId(1));
        if let Some(path) = self.0.as_ref().filter(|_| is_first) {
            fs::remove_file(path).ok();
        }
        self.write(&Line::Submit(submit))
    }

    /// Notes that tasks were submitted again.
    ///
    /// # Errors
    /// The disk.
    pub fn add_retried(&self, tasks: &[TaskId]) -> io::Result<()> {
        if tasks.is_empty() {
            return Ok(());
        }
        self.write(&Line::Retried(tasks.iter().map(|task| task.0).collect()))
    }

    fn write(&self, line: &Line) -> io::Result<()> {
        let Some(path) = &self.0 else {
            return Ok(());
        };
        dirs::create_private(path.parent().unwrap_or(Path::new(".")))?;
        let mut file = OpenOptions::new().create(true).append(true).open(path)?;
        let line = serde_json::to_string(line).map_err(io::Error::other)?;
        writeln!(file, "{line}")
    }

    /// Returns the submits that the master has, and the tasks that they submitted again.
    pub fn read(&self, numbering: &Numbering) -> (Vec<RememberedSubmit>, BTreeSet<TaskId>) {
        let (mut submits, mut retried) = (Vec::new(), BTreeSet::new());
        let file = self.0.as_ref().and_then(|path| File::open(path).ok());
        let lines = file
            .into_iter()
            .flat_map(|file| BufReader::new(file).lines());
        // A line of retried tasks follows the submit that runs them again.
        let mut is_kept = true;
        for line in lines.map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(Line::Submit(submit)) => {
                    let mut firsts = submit.runs.iter().map(|(first, ..)| TaskId(*first));
                    is_kept = firsts.all(|first| numbering.is_issued(first))
                        && submit.last.is_none_or(|last| numbering.contains(last));
                    submits.extend(is_kept.then_some(submit));
                }
                Ok(Line::Retried(tasks)) => {
                    retried.extend(tasks.into_iter().filter(|_| is_kept).map(TaskId));
                }
                // Cut by a crash, or of a later release.
                Err(_) => {}
            }
        }
        (submits, retried)
    }
}
