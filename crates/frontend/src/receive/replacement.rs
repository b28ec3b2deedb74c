//! Decides whether a result may replace a file. The table in the book's page on files describes it.

use muster_proto::TaskId;

use super::result_places::{FileTime, RenameReason};
use crate::records::deliveries::ResultSource;

/// What is known of the task that a result comes from.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskOrigin {
    /// When the task was submitted.
    pub submitted: Option<FileTime>,
    /// The task's place in a recorded run.
    pub recorded: Option<ResultSource>,
    /// Whether the task was cancelled, so that its files may be incomplete.
    pub is_interrupted: bool,
    pub provenance: Provenance,
}

/// Where a task was submitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Provenance {
    /// By a command on this computer, for the directory that receives its results.
    #[default]
    Here,
    /// On this computer, in another directory.
    OtherDirectory,
    /// By a program in this directory, or on another computer.
    Foreign { has_succeeded: bool },
    /// By the retry of a foreign task. The age of its inputs is unknown.
    ForeignRetry,
}

/// An existing file that has a result's name but different contents.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExistingFile {
    /// This command wrote the file for the given task.
    JustPlaced(TaskId, Option<ResultSource>, Provenance),
    /// The file is unchanged since a recorded task delivered it.
    Delivered {
        source: ResultSource,
        is_since_submit: bool,
    },
    /// The file matches no recorded delivery.
    Unknown { is_since_submit: bool },
}

/// What happens to the existing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Replace,
    /// Overwrite the file, and tell the user.
    ReplaceAndName,
    /// Keep the file, and save the result under another name.
    Keep(RenameReason),
    /// Rename the file, which is an outdated result of the given task.
    MoveAside(TaskId),
}

/// Decides between the result of `task` and an existing file.
pub(super) fn decide(task: TaskId, result: TaskOrigin, file: ExistingFile) -> Verdict {
    let own = result.recorded;
    let (source, is_since_submit) = match file {
        ExistingFile::JustPlaced(other, source, provenance) => {
            return match source.zip(own) {
                Some((source, own)) if source.may_be_overwritten_by(own) => Verdict::Replace,
                Some((source, own)) if source.is_outdated_by(own) => Verdict::MoveAside(other),
                None if [provenance, result.provenance] == [FOREIGN_SUCCESS; 2] && other < task => {
                    Verdict::MoveAside(other)
                }
                Some(_) | None => Verdict::Keep(RenameReason::SameName(other)),
            };
        }
        ExistingFile::Delivered {
            source,
            is_since_submit,
        } => (Some(source), is_since_submit),
        ExistingFile::Unknown { is_since_submit } => (None, is_since_submit),
    };
    let success = source.filter(|source| source.has_succeeded);
    let is_of_same_study = source
        .zip(own)
        .is_some_and(|(source, own)| source.directory == own.directory);
    match (result.provenance, source.zip(own)) {
        (Provenance::ForeignRetry, _) => Verdict::Keep(RenameReason::UnknownOrigin),
        (_, Some((source, own))) if is_later(source, own) => Verdict::Keep(RenameReason::LaterRun),
        (Provenance::OtherDirectory, _) if !is_of_same_study => {
            Verdict::Keep(RenameReason::OtherDirectory)
        }
        _ if result.is_interrupted && success.is_some() => Verdict::Keep(RenameReason::Interrupted),
        (_, Some((source, own))) if is_since_submit && source.is_outdated_by(own) => {
            Verdict::MoveAside(source.task)
        }
        (_, Some((source, own))) if source.may_be_overwritten_by(own) => Verdict::Replace,
        _ if is_since_submit => Verdict::Keep(RenameReason::ChangedMeanwhile),
        (FOREIGN_SUCCESS, _) => success.map_or(Verdict::ReplaceAndName, |source| {
            Verdict::MoveAside(source.task)
        }),
        (Provenance::Foreign { .. }, _) => success.map_or(Verdict::ReplaceAndName, |_| {
            Verdict::Keep(RenameReason::UnknownOrigin)
        }),
        (Provenance::Here | Provenance::OtherDirectory, _) => Verdict::Replace,
    }
}

/// Returns whether `source` is a success that was submitted after the task `own`.
pub(super) fn is_later(source: ResultSource, own: ResultSource) -> bool {
    ResultSource {
        has_succeeded: true,
        ..own
    }
    .is_outdated_by(source)
}

const FOREIGN_SUCCESS: Provenance = Provenance::Foreign {
    has_succeeded: true,
};
