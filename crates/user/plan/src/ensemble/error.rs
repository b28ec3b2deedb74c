//! Errors from expanding a command line into an ensemble.

use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::os_text::printable;
use muster_proto::task::InvalidArgv;
use muster_proto::text::quantity::counted;

use crate::arguments::InvalidArguments;
use crate::command_files::TooLarge;
use crate::sandbox_name::InvalidName;
use crate::syntax::Syntax;
use crate::task_options::InvalidOption;

/// The reason why the tasks cannot be built from the command line and its files.
#[derive(Debug, thiserror::Error)]
pub enum EnsembleError {
    /// The arguments are invalid or cannot be read.
    #[error(transparent)]
    ArgumentSources(#[from] InvalidArguments),
    /// An option has an invalid value.
    #[error(transparent)]
    Option(#[from] InvalidOption),
    /// A resource or time option expands to an invalid value for one row.
    #[error("row {number} ({arguments}): {option} cannot be {value:?}: {reason}")]
    RowValue {
        /// The task's number.
        number: u64,
        /// The row's arguments, shortened for display.
        arguments: String,
        /// The option with its placeholders.
        option: String,
        /// The expanded value.
        value: String,
        /// What a valid value looks like.
        reason: String,
    },
    /// A resource or time option contains a placeholder that cannot be filled in.
    #[error("the placeholder in {option} cannot be expanded: {reason}")]
    Unfilled {
        /// The option and its value as typed.
        option: String,
        reason: String,
    },
    /// A command line cannot be executed.
    #[error("task {number}: {source}; pass long arguments in a file")]
    Argv {
        /// The task's number.
        number: u64,
        source: InvalidArgv,
    },
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    /// The command names a file in a directory that is not sent.
    #[error(
        "the command names {}, and its program may need other files beside it, but this directory {reason}, \
         so it is not sent; add {} to run in it on workers that can see it, {} to send only the files \
         that the command names, or {} to send all of it",
        printable(path),
        syntax.directory_options()[0],
        syntax.directory_options()[1],
        syntax.directory_options()[2]
    )]
    DirectoryNotSent { path: String, reason: String, syntax: Syntax },
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// A file name is not valid in a task's directory.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// Two different files would have the same name.
    #[error("task {number} would get both {} and {} as {name}; name one of them with --input PATH=NAME", one.display(), other.display())]
    SameName {
        /// The task's number, or 0 if the files are shared by all tasks.
        number: u64,
        name: RelPath,
        one: PathBuf,
        other: PathBuf,
    },
    /// An input taken from another task's output has the same name as a different input.
    #[error(
        "two different inputs would be called {0}; give one another name with --input-from TASK:OUTPUT=NAME"
    )]
    ConflictingInputName(RelPath),
    /// An input made by another task (`--input-from`) is combined with `--in-place`.
    #[error(
        "--in-place copies no files, so it cannot be used with --input-from; use --after, and let both tasks run in place"
    )]
    MadeInPlace,
    /// A predecessor's output has not been downloaded yet, and cannot be passed directly to an
    /// `--in-place` task.
    #[error(
        "{name} is an output of {task} that is not here yet, and an in-place task gets no copies: wait for that task first, or let both steps run in place"
    )]
    PassedInPlace {
        /// The predecessor.
        task: muster_proto::TaskId,
        name: String,
    },
    /// An input could not be uploaded to the master, for this reason.
    #[error("{0}")]
    NotSent(String),
    /// A task names too many outputs of its predecessors.
    #[error(
        "a task gets more outputs of its predecessors than the limit of {}: wait for these tasks first, or use --sandbox if it does not read them",
        muster_proto::limits::PREDECESSORS_MAX - 1
    )]
    ManyPassedFiles,
    /// `--after-each` names fewer predecessors than there are new tasks.
    #[error(
        "--after-each names {named} for {new}; name one predecessor for each, or use --after",
        named = counted(predecessors, "task"),
        new = counted(tasks, "new task")
    )]
    FewPredecessors {
        /// The number of tasks in the ensemble.
        tasks: u64,
        /// The number of tasks that `--after-each` names.
        predecessors: u64,
    },
    /// Results cannot be placed in the output directory.
    #[error("cannot write results to {}: {source}; choose another directory with --output-dir", path.display())]
    Place {
        /// The directory, or the file that blocks its creation.
        path: PathBuf,
        source: std::io::Error,
    },
    /// Several tasks would return the same file.
    #[error(
        "{} would return {name}, and only the last copy would be kept; put a placeholder into \
         --output or --output-dir, such as {{#}}",
        match number { 0 => "every task".to_owned(), number => format!("task {number} and an earlier task") }
    )]
    SharedOutput {
        /// The second task that returns the file; 0 if every task returns it.
        number: u64,
        name: String,
    },
}

impl EnsembleError {
    pub(super) fn file(path: &Path, source: std::io::Error) -> EnsembleError {
        EnsembleError::File { path: path.to_owned(), source }
    }
}

impl Diagnostic for EnsembleError {
    fn code(&self) -> &'static str {
        match self {
            EnsembleError::ArgumentSources(_)
            | EnsembleError::Option(_)
            | EnsembleError::RowValue { .. }
            | EnsembleError::Unfilled { .. }
            | EnsembleError::MadeInPlace
            | EnsembleError::PassedInPlace { .. }
            | EnsembleError::ManyPassedFiles
            | EnsembleError::FewPredecessors { .. } => "MU0502",
            EnsembleError::Argv { .. } => "MU0503",
            EnsembleError::NotSent(_) => "MU0308",
            EnsembleError::File { .. } => "MU0504",
            EnsembleError::DirectoryNotSent { .. } | EnsembleError::TooLarge(_) => "MU0520",
            EnsembleError::Name { .. } => "MU0505",
            EnsembleError::SameName { .. } | EnsembleError::ConflictingInputName(_) => "MU0506",
            EnsembleError::SharedOutput { .. } => "MU0507",
            EnsembleError::Place { .. } => "MU0508",
        }
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
