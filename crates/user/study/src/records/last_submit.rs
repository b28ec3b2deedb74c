//! Remembers which tasks each command submitted, so that users need not type task ids. For example,
//! `muster wait last` selects the latest submit, and `muster wait here` selects the latest submit
//! from the current directory.
//!
//! Each command appends a `LastSubmit` entry to a local index file.

use muster_proto::MasterId;
use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::submit::SubmitKey;
use muster_proto::task_set::TaskRange;
use serde::{Deserialize, Serialize};

use super::run_record::{RunStart, describe_command};
use super::submitted_tasks::{IndexEntry, SubmittedTasks, append_to_index};
use crate::file_time::FileTime;

/// The tasks that one command submitted to a master.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastSubmit {
    /// The time at which the command began. A command updates its entry by appending a new entry
    /// with the same `at` and `key`.
    pub at: FileTime,
    /// The name by which the command addressed the master.
    pub name: String,
    /// The working directory; empty if unknown.
    pub directory: String,
    /// The command line, truncated.
    pub command: String,
    /// Whether the command is a `muster run`, which `last` does not select.
    pub is_run: bool,
    /// The submit key, by which the master can list the tasks if the command is killed.
    pub key: Option<SubmitKey>,
    /// The number of the run's record.
    pub run: Option<u64>,
    pub progress: SubmitProgress,
    /// The command's tasks in argument order, including tasks that a resume reused.
    pub ranges: Vec<TaskRange>,
    /// The command's newest task, used to detect a master that was restored from an older state and
    /// lacks the task. `None` if unknown.
    pub newest: Option<TaskIdentity>,
}

/// How far a submit has progressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubmitProgress {
    /// The submit is in progress or was interrupted, so `LastSubmit::ranges` may lack some tasks.
    Begun,
    /// `LastSubmit::ranges` lists all tasks of the submit.
    #[default]
    Complete,
    /// Nothing was submitted, so the entry is ignored.
    Refused,
}

impl LastSubmit {
    /// Creates the entry for the run described by `start`, at the master called `name`.
    pub fn of(start: &RunStart, name: &str) -> LastSubmit {
        let line = describe_command(&start.words);
        LastSubmit {
            at: start.file_time,
            name: name.to_owned(),
            directory: start.directory.clone(),
            command: line.chars().take(COMMAND_CHARS_MAX).collect(),
            is_run: !start.job_log.is_empty(),
            key: start.key,
            ..LastSubmit::default()
        }
    }

    /// Sets `ranges` from `selection`, in argument order. Each range in `selection` comes with the
    /// position of its first task in the argument list.
    pub fn select(&mut self, selection: &mut [(u64, TaskRange)]) {
        selection.sort();
        // A range is `(first id, last id)`. Merge consecutive ranges, so that `(1, 3)` and `(4, 6)`
        // become `(1, 6)`.
        let adjacent_ranges =
            selection.chunk_by(|(_, (_, last)), (_, (next, _))| last.0 + 1 == next.0);
        self.ranges = adjacent_ranges
            .map(|ranges| {
                let (_, (first, _)) = ranges[0];
                let (_, (_, last)) = ranges[ranges.len() - 1];
                (first, last)
            })
            .collect();
    }

    /// Appends this entry to the local index of the tasks submitted to this master. There is one
    /// index per master, whatever name was used to address it.
    pub fn write(&mut self, numbering: &Numbering) -> Result<(), CommandError> {
        self.newest = self
            .ranges
            .iter()
            .map(|&(_, last)| last)
            .max()
            .and_then(|task| numbering.identify(task));
        append_to_index(numbering.master, &[IndexEntry::Command(self.clone())])
    }

    /// Returns the commands that have submitted to the master `name`, the newest first.
    pub fn all(name: &str) -> Result<Vec<LastSubmit>, CommandError> {
        let mut commands = Vec::new();
        for index in SubmittedTasks::of_name(name)? {
            // The commands whose master is known only by its name share the index 0.
            let is_for_master =
                |command: &LastSubmit| index.master != MasterId(0) || command.name == name;
            commands.extend(index.commands.into_iter().rev().filter(is_for_master));
        }
        commands.retain(|command| command.progress != SubmitProgress::Refused);
        Ok(commands)
    }

    /// Returns whether the master still has the submit's tasks. `numbering` describes the task ids
    /// that the master has issued.
    pub fn is_in(&self, numbering: &Numbering) -> bool {
        self.newest.is_none_or(|newest| numbering.contains(newest))
            && self.ranges.iter().all(|(_, last)| numbering.is_issued(*last))
    }
}

/// Maximum number of stored characters of a command line. It only serves to show the user what
/// `last` selected.
const COMMAND_CHARS_MAX: usize = 120;
