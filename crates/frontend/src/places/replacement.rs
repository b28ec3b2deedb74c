//! Decides whether a downloaded result may overwrite an existing file. The user guide's page on
//! files has the rules as a table.
//!
//! For example, a rerun may overwrite `out.txt` from an earlier run, but not if the user has edited
//! the file since submitting.
//!
//! A task is *recorded* if this computer has a record of the command that submitted it. In this
//! module, `source` is the recorded task that wrote the existing file, and `incoming` is the
//! recorded task whose result has just arrived.

use muster_history::file_time::FileTime;
use muster_history::records::deliveries::ResultSource;
use muster_proto::TaskId;

use super::RenameReason;

/// What is known about the task that produced a result.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskOrigin {
    /// When the task was submitted.
    pub submitted: Option<FileTime>,
    /// The `muster run` or `muster submit` that created the task, if this computer has a record of
    /// it.
    pub recorded: Option<ResultSource>,
    /// Whether the task was cancelled, so that its files may be incomplete.
    pub is_interrupted: bool,
    pub provenance: Provenance,
    /// The number by which a library calls the task.
    pub label: u64,
}

/// Where a task was submitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Provenance {
    /// Submitted by a command on this computer, for the directory that receives its results.
    #[default]
    Here,
    /// Submitted on this computer, but from another directory.
    OtherDirectory,
    /// Submitted through a library in this directory, or from another computer.
    Foreign { has_succeeded: bool },
    /// A retry of a `Foreign` task. The age of its inputs is unknown.
    ForeignRetry,
}

/// An existing file that has a result's name but different contents. `is_since_submit` is set if
/// the file was written after the incoming result's task was submitted.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExistingFile {
    /// The current command has just downloaded the file as a result. The fields describe the task
    /// that wrote it.
    JustPlaced(TaskId, Option<ResultSource>, Provenance),
    /// The file was downloaded as a result of a recorded task, and has not changed since.
    Delivered { source: ResultSource, is_since_submit: bool },
    /// The file matches no recorded download.
    Unknown { is_since_submit: bool },
}

impl ExistingFile {
    /// Returns whether the file is a successful result of a later run than `result`.
    pub fn is_later_than(self, result: TaskOrigin) -> bool {
        let ExistingFile::Delivered { source, .. } = self else {
            return false;
        };
        result.recorded.is_some_and(|incoming| is_later(source, incoming))
    }
}

/// What happens to the existing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Replace,
    /// Replace the file, and name it in a message to the user.
    ReplaceAndName,
    /// Keep the file, and save the result under another name.
    Keep(RenameReason),
    /// Rename the file to make way for the new result. The ID is the task that wrote the file.
    MoveAside(TaskId),
}

/// Decides what to do when a result of `task` has the same path as an existing file.
pub(super) fn decide(task: TaskId, result: TaskOrigin, file: ExistingFile) -> Verdict {
    // The rules compare two recorded tasks in two ways:
    // - `may_be_overwritten_by`: the file is not worth keeping, for example because `source` failed
    //   and `incoming` is its retry.
    // - `is_outdated`: `source` succeeded, and `incoming` is newer. Even a failure then takes the
    //   file's name, as it does if the older result was downloaded before `incoming` was submitted.
    let incoming = result.recorded;
    let is_outdated = |source: ResultSource, incoming: ResultSource| {
        source.is_outdated_by(ResultSource { has_succeeded: !result.is_interrupted, ..incoming })
    };
    let (source, changed_since_submit) = match file {
        ExistingFile::JustPlaced(other_task, source, provenance) => {
            return match source.zip(incoming) {
                Some((source, incoming)) if source.may_be_overwritten_by(incoming) => {
                    Verdict::Replace
                }
                Some((source, incoming)) if is_outdated(source, incoming) => {
                    Verdict::MoveAside(other_task)
                }
                // Both tasks succeeded, but records are missing, so the higher task id wins.
                None if [provenance, result.provenance] == [FOREIGN_SUCCESS; 2]
                    && other_task < task =>
                {
                    Verdict::MoveAside(other_task)
                }
                Some(_) | None => Verdict::Keep(RenameReason::SameName(other_task)),
            };
        }
        ExistingFile::Delivered { source, is_since_submit: changed_since_submit } => {
            (Some(source), changed_since_submit)
        }
        ExistingFile::Unknown { is_since_submit: changed_since_submit } => {
            (None, changed_since_submit)
        }
    };
    let successful_source = source.filter(|source| source.has_succeeded);
    let is_from_same_directory = source
        .zip(incoming)
        .is_some_and(|(source, incoming)| source.directory == incoming.directory);
    // The first rule that applies decides.
    match (result.provenance, source.zip(incoming)) {
        (Provenance::ForeignRetry, _) => Verdict::Keep(RenameReason::UnknownOrigin),
        _ if file.is_later_than(result) => Verdict::Keep(RenameReason::LaterRun),
        (Provenance::OtherDirectory, _) if !is_from_same_directory => {
            Verdict::Keep(RenameReason::OtherDirectory)
        }
        _ if result.is_interrupted && successful_source.is_some() => {
            Verdict::Keep(RenameReason::Interrupted)
        }
        (_, Some((source, incoming))) if changed_since_submit && is_outdated(source, incoming) => {
            Verdict::MoveAside(source.task)
        }
        (_, Some((source, incoming))) if source.may_be_overwritten_by(incoming) => Verdict::Replace,
        _ if changed_since_submit => Verdict::Keep(RenameReason::ChangedMeanwhile),
        (FOREIGN_SUCCESS, _) => successful_source
            .map_or(Verdict::ReplaceAndName, |source| Verdict::MoveAside(source.task)),
        (Provenance::Foreign { .. }, _) => successful_source
            .map_or(Verdict::ReplaceAndName, |_| Verdict::Keep(RenameReason::UnknownOrigin)),
        (Provenance::Here | Provenance::OtherDirectory, _) => Verdict::Replace,
    }
}

/// Returns whether `source` succeeded and was submitted after `incoming`.
pub(super) fn is_later(source: ResultSource, incoming: ResultSource) -> bool {
    // Pretend that `incoming` succeeded, because `is_outdated_by` only orders successful tasks.
    ResultSource { has_succeeded: true, ..incoming }.is_outdated_by(source)
}

const FOREIGN_SUCCESS: Provenance = Provenance::Foreign { has_succeeded: true };
