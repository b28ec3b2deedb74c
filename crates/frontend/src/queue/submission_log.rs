//! Records the submitted tasks of a project for a later process: where their outputs go, and the program's note.
//!
//! A line is written before its task is submitted, with the id that the task will get. The id is known because no other
//! program submits to this master. The file is not synced: it survives the process, not a crash of the machine.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use muster_proto::TaskId;
use serde_json::{Value, json};

use super::{OutputDestination, PendingTask};

/// The record of one task.
#[derive(Clone, Debug, Default)]
pub struct LoggedTask {
    /// The destinations of its outputs.
    pub destinations: Vec<OutputDestination>,
    /// The program's note.
    pub note: Option<String>,
}

/// The open log, or none.
#[derive(Debug)]
pub struct SubmissionLog(Option<File>);

impl SubmissionLog {
    /// Records nothing.
    pub fn none() -> SubmissionLog {
        SubmissionLog(None)
    }

    /// Opens the log at `path` and reads it. If no task is `open`, it starts empty.
    ///
    /// # Errors
    /// It cannot be read or written.
    pub fn open(
        path: &Path,
        open: u64,
    ) -> io::Result<(SubmissionLog, BTreeMap<TaskId, LoggedTask>)> {
        let text = match fs::read_to_string(path) {
            Ok(text) if open > 0 => text,
            Ok(_) => String::new(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let mut options = OpenOptions::new();
        let file = match open {
            0 => options.write(true).create(true).truncate(true).open(path)?,
            _ => options.append(true).create(true).open(path)?,
        };
        Ok((
            SubmissionLog(Some(file)),
            text.lines().filter_map(parse_line).collect(),
        ))
    }

    /// Records tasks that are about to be submitted, with ids from `first` on.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&mut self, first: TaskId, tasks: &[PendingTask]) -> io::Result<()> {
        let Some(file) = &mut self.0 else {
            return Ok(());
        };
        let mut text = String::new();
        for (task, number) in tasks.iter().zip(first.0..) {
            let destinations: Vec<Value> = task
                .destinations
                .iter()
                .map(|destination| {
                    json!([destination.name, destination.path, destination.required])
                })
                .collect();
            text +=
                &json!({"task": number, "outputs": destinations, "note": task.note}).to_string();
            text.push('\n');
        }
        file.write_all(text.as_bytes())
    }
}

/// Parses a line; `None` if it is incomplete. Later lines replace earlier ones of the same task.
fn parse_line(line: &str) -> Option<(TaskId, LoggedTask)> {
    let line: Value = serde_json::from_str(line).ok()?;
    let destination = |value: &Value| {
        Some(OutputDestination {
            name: value[0].as_str()?.to_owned(),
            path: value[1].as_str().map(PathBuf::from),
            required: value[2].as_bool()?,
        })
    };
    let logged = LoggedTask {
        destinations: line["outputs"]
            .as_array()?
            .iter()
            .filter_map(destination)
            .collect(),
        note: line["note"].as_str().map(str::to_owned),
    };
    Some((TaskId(line["task"].as_u64()?), logged))
}
