//! Logs what a restarted application needs to know about the tasks that it submitted earlier: where
//! each task's outputs go, and the note that the application attached to the task.
//!
//! A line is written before its task is submitted, with the id that the task will get. The id is
//! predictable because no other client submits to this master. The file is not synced, so it
//! survives a crash of the process but not of the machine.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_plan::destinations::OutputDestination;
use muster_proto::TaskId;
use muster_proto::task_set::TaskSet;
use serde_json::{Value, json};

use super::PendingTask;
use super::task_origin::{StateAtSubmit, predecessors_of};

/// The log entry of one task.
#[derive(Clone, Debug, Default)]
pub struct LoggedSubmission {
    pub destinations: Vec<OutputDestination>,
    pub at_submit: StateAtSubmit,
    /// Application data that is returned with the task's outcome.
    pub note: Option<String>,
    /// Whether the task was submitted with an idempotency key.
    pub has_key: bool,
}

/// The open log file. The default value has no file and discards all entries.
#[derive(Debug, Default)]
pub struct SubmissionLog(Option<File>);

impl SubmissionLog {
    /// Opens the log at `path`, and returns the entries of the `pending` tasks. Truncates the log
    /// if no tasks are pending.
    ///
    /// # Errors
    /// Fails if the log cannot be read or written.
    pub fn open(
        path: Option<&Path>,
        pending: &TaskSet,
    ) -> io::Result<(SubmissionLog, BTreeMap<TaskId, LoggedSubmission>)> {
        let mut tasks =
            BTreeMap::from_iter(pending.tasks().map(|task| (task, LoggedSubmission::default())));
        let Some(path) = path else {
            return Ok((SubmissionLog(None), tasks));
        };
        let mut file = OpenOptions::new().append(true).create(true).open(path)?;
        if pending.is_empty() {
            file.set_len(0)?;
        }
        // A crash or a full disk can cut the last line short, even within a character. End that
        // line, so that the next entry does not become part of it.
        let bytes = fs::read(path)?;
        if bytes.last().is_some_and(|byte| *byte != b'\n') {
            file.write_all(b"\n")?;
        }
        let text = String::from_utf8_lossy(&bytes);
        // The last line for a task wins.
        tasks.extend(
            text.lines().filter_map(parse_line).filter(|(task, _)| pending.contains(*task)),
        );
        Ok((SubmissionLog(Some(file)), tasks))
    }

    /// Logs tasks that are about to be submitted and will get consecutive ids from `first`.
    ///
    /// A task with an idempotency key gets only a stub, because the master may answer with the id
    /// of an earlier task. `add_keyed` writes its full entry afterwards.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn log_before_submit(&mut self, first: TaskId, tasks: &[PendingTask]) -> io::Result<()> {
        let tasks = (first.0..).map(TaskId).zip(tasks);
        self.write(tasks.map(|(id, task)| match task.key {
            Some(_) => json!({"task": id, "outputs": [], "has_key": true}),
            None => to_line(id, task),
        }))
    }

    /// Logs the keyed tasks among `tasks`, now that their ids are known.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add_keyed<'a>(
        &mut self,
        tasks: impl Iterator<Item = (TaskId, &'a PendingTask)>,
    ) -> io::Result<()> {
        let keyed_tasks = tasks.filter(|(_, task)| task.key.is_some());
        self.write(keyed_tasks.map(|(id, task)| to_line(id, task)))
    }

    fn write(&mut self, lines: impl Iterator<Item = Value>) -> io::Result<()> {
        let Some(file) = &mut self.0 else {
            return Ok(());
        };
        file.write_all(String::from_iter(lines.map(|line| format!("{line}\n"))).as_bytes())
    }
}

fn to_line(id: TaskId, task: &PendingTask) -> Value {
    let outputs =
        task.destinations.iter().map(|output| json!([output.name, output.path, output.required]));
    json!({
        "task": id,
        "outputs": Vec::from_iter(outputs),
        "at_ms": task.at_submit.at_ms,
        "after": predecessors_of(&task.body),
        "note": task.note,
        "has_key": task.key.is_some(),
    })
}

/// Parses a log line, or returns `None` if it is incomplete.
fn parse_line(line: &str) -> Option<(TaskId, LoggedSubmission)> {
    let line: Value = serde_json::from_str(line).ok()?;
    let destination = |value: &Value| {
        Some(OutputDestination {
            name: value[0].as_str()?.to_owned(),
            path: value[1].as_str().map(PathBuf::from),
            required: value[2].as_bool()?,
        })
    };
    let entry = LoggedSubmission {
        destinations: line["outputs"].as_array()?.iter().filter_map(destination).collect(),
        at_submit: StateAtSubmit {
            // A line may lack the time.
            at_ms: line["at_ms"].as_u64().unwrap_or_else(wall_ms),
            files: Vec::new(),
            predecessors: serde_json::from_value(line["after"].clone()).unwrap_or_default(),
        },
        note: line["note"].as_str().map(str::to_owned),
        has_key: line["has_key"] == true,
    };
    Some((TaskId(line["task"].as_u64()?), entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_half_written_line_loses_no_other_entry() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let pending = TaskSet::from_iter([(TaskId(1), TaskId(2))]);
        let entry = |task: u64| json!({"task": task, "outputs": [], "note": "Zürich"});
        let whole = format!("{}\n{}\n", entry(1), entry(2));
        // Cut the second line after each byte, including the first byte of `ü`.
        for length in whole.len() / 2..whole.len() {
            fs::write(&path, &whole.as_bytes()[..length]).expect("a file");
            let (mut log, _) = SubmissionLog::open(Some(&path), &pending).expect("the log opens");
            log.write([entry(2)].into_iter()).expect("written");

            let (_, tasks) =
                SubmissionLog::open(Some(&path), &pending).expect("the log opens again");
            let notes = Vec::from_iter(tasks.values().map(|task| task.note.as_deref()));
            assert_eq!(notes, [Some("Zürich"); 2], "cut after {length} bytes");
        }
    }
}
