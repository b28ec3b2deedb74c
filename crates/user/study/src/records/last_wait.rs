//! Remembers which work the latest waits have covered.
//!
//! `muster wait all` judges the runs that have pending tasks. Without pending tasks, it judges the
//! runs of the previous waits, so that repeating it cannot turn a failure into a success. It does
//! not judge the whole history, because one abandoned failure would then fail every later script.

use std::collections::BTreeSet;

use muster_migrate::named_files;
use muster_proto::MasterId;
use muster_proto::diagnostic::ExitCode;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::{TaskRange, TaskSet};
use serde::{Deserialize, Serialize};

use super::submitted_tasks::{IndexEntry, SubmittedTasks, append_to_index};
use crate::dirs;

/// The latest waits at one master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastWaits {
    /// The scope of the last `muster wait all`.
    pub all: WaitScope,
    /// Whether that wait stopped before all its tasks had ended.
    pub is_interrupted: bool,
    /// The scope of the last other wait since then.
    pub other: WaitScope,
    /// A failure that no task's state shows, such as the loss of tasks in a restore.
    pub exit: u8,
}

/// The work that a wait judges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitScope {
    pub runs: BTreeSet<u64>,
    /// The tasks that belong to no recorded run.
    pub external: Vec<TaskRange>,
}

impl WaitScope {
    /// Adds `tasks`, each with its whole run.
    pub fn add(&mut self, numbering: &Numbering, index: &SubmittedTasks, tasks: &TaskSet) {
        // Look up the earlier external tasks again, because their submit may have been in progress.
        let tasks = TaskSet::from_iter(tasks.ranges().chain(self.external.drain(..)));
        self.runs.extend(index.runs_of(numbering, &tasks));
        self.external.extend(index.external(numbering, &tasks).ranges());
    }
}

impl LastWaits {
    /// Returns the last waits at a master. The master is called `name`.
    pub fn read(master: MasterId, name: &str) -> LastWaits {
        let recorded = SubmittedTasks::read(master).ok().and_then(|index| index.last_waits);
        let converted = || {
            let (exit, is_complete) = named_files::last_wait(&dirs::state().ok()?, master, name)?;
            Some(LastWaits { exit, is_interrupted: !is_complete, ..LastWaits::default() })
        };
        recorded.or_else(converted).unwrap_or_default()
    }

    /// Returns the failure in [`LastWaits::exit`].
    pub fn exit_code(&self) -> ExitCode {
        let mut failures = [ExitCode::Failed, ExitCode::Cancelled].into_iter();
        failures.find(|exit| *exit as u8 == self.exit).unwrap_or(ExitCode::Success)
    }

    /// Saves the waits, or prints a warning if that fails.
    pub fn write(&self, master: MasterId) {
        if let Err(error) = append_to_index(master, &[IndexEntry::WaitedFor(self.clone())]) {
            tracing::warn!(%error, "the next `muster wait all` will not know about these tasks");
        }
    }
}
