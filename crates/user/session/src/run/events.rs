//! The events that a command such as `muster run` observes while its tasks are submitted and their
//! results arrive.

use std::path::{Path, PathBuf};

use muster_plan::ensemble::{Ensemble, EnsembleTask};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::Outcome;
use muster_study::records::submitted_tasks::SubmitDescription;

use crate::places::{PlacedFile, RenamedResult, UnplacedResult};
use crate::receive::download::TaskStreams;
use crate::receive::notes::TaskFacts;

/// Receives the events of a run.
pub trait RunObserver {
    /// Handles an event.
    ///
    /// # Errors
    /// An error ends the run. Results since the last [`RunEvent::Flush`] then stay at the master.
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError>;
}

/// Something that has happened in a run.
#[derive(Debug)]
pub enum RunEvent<'a> {
    /// An informational message for the user.
    Note(String),
    /// A warning for the user.
    Warning(String),
    /// After a restore of the master, a result differs from one that was delivered before.
    Diverged(String),
    /// Tasks that were not submitted because their inputs cannot be read, each as its position and
    /// the error.
    Unreadable(&'a Ensemble, &'a [(u64, String)]),
    /// Another command has collected the result of the task at this position.
    CollectedElsewhere(u64),
    /// A task has ended, and its outputs are written.
    Ended(&'a DeliveredTask<'a>, TaskStreams),
    /// The ended tasks are about to be recorded and will not be delivered again, so the observer
    /// must flush its output now.
    Flush,
}

/// A task that has ended.
#[derive(Debug)]
pub struct DeliveredTask<'a> {
    pub outcome: &'a Outcome,
    pub output_dir: &'a Path,
    /// Whether all outputs could be placed at their destinations.
    pub is_placed: bool,
    /// The first output that could not be placed, and where the result is kept instead.
    pub unplaced: Option<(&'a UnplacedResult, KeptAt)>,
    /// The files that were written.
    pub files: &'a [PlacedFile],
    /// The results that have got another name: the task's own, and those that have made way for it.
    pub renamed: &'a [RenamedResult],
    /// Whether an earlier command already printed the task's stdout and stderr, which are then
    /// empty.
    pub was_printed: bool,
    /// The ensemble and the task's position in it, if this command submitted or resumed the task.
    pub row: Option<EnsembleTask<'a>>,
    /// The master's record of the task. Never fetched if `row` is set. Otherwise it is fetched when
    /// needed, for example for a failed task or with `RunPolicy::lists_successes`.
    pub master_record: Option<&'a TaskRecord>,
    /// If this computer submitted the task: the first task id and the description of that submit.
    pub submit: Option<(TaskId, &'a SubmitDescription)>,
    /// The step and the arguments of an unsuccessful row in a named step.
    pub label: Option<String>,
}

/// Where a result is kept that could not be written to its destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptAt {
    Nowhere,
    /// The result is not acknowledged.
    Master,
    Directory(PathBuf),
}

impl DeliveredTask<'_> {
    /// Returns the first output for which a concurrent task has returned different contents.
    pub fn conflict(&self) -> Option<&RenamedResult> {
        self.renamed.iter().find(|result| result.is_conflict())
    }

    /// Returns the task's command line, including its shell. The result is empty if the command is
    /// unknown.
    pub fn command(&self) -> Vec<String> {
        match &self.row {
            Some(EnsembleTask { ensemble, position: at }) if self.outcome.is_in_bash(true) => {
                ensemble.shown_command_of(*at)
            }
            Some(EnsembleTask { ensemble, position: at }) => ensemble.command_of(*at),
            None => self.master_record.map(TaskRecord::shown_command).unwrap_or_default(),
        }
    }

    /// Returns what the notes about the task need to know.
    pub fn facts(&self) -> TaskFacts {
        self.row.as_ref().map_or_else(
            || TaskFacts {
                prefers_bash: self.submit.is_some_and(|(_, submit)| submit.prefers_bash),
                program: self.master_record.and_then(|record| record.command.first().cloned()),
            },
            TaskFacts::of,
        )
    }
}
