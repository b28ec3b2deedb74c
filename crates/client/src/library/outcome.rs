//! The outcome of a task: success or failure, with its output and resource usage.

use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use muster_proto::outcome::Failure;
use muster_proto::outcome::OWN_OUTPUT;
use muster_proto::wire::JobEndCause;
use muster_session::StreamContents;
use muster_session::queue::{EndedTask, StoredOutput, TaskError};

use super::{Error, TaskNumber};

/// The outcome of one task. It is `Ok` only if the program exited with status 0 and all its outputs
/// were delivered. A failed task is reported as [`Error::Task`].
pub type Outcome = Result<FinishedTask, Error>;

/// A task that has ended, with its output and resource usage.
#[derive(Debug)]
pub struct FinishedTask {
    command: String,
    ended: EndedTask,
}

/// A failed task. Its message includes the last line of the task's standard error.
#[derive(Debug)]
pub struct TaskFailure {
    task: FinishedTask,
    error: TaskError,
}

/// The reason why a task has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The program exited with this status.
    Exit(i32),
    /// The program was killed by this signal.
    Signal(i32),
    /// The task exceeded its time limit.
    TimeLimit,
    /// The task exceeded its limit on memory, disk space, files or processes.
    Exhausted,
    /// The program does not exist, or cannot be executed.
    CannotStart,
    /// An input is missing, or cannot be unpacked.
    Input,
    /// The task did not write a declared output.
    OutputMissing,
    /// A task that this task depends on did not end in the required way.
    Dependency,
    /// The task was cancelled.
    Cancelled,
    /// Any other failure. See the error message for details.
    Other,
}

/// Returns the outcome of an ended task that ran `command`.
pub(super) fn into_outcome(ended: EndedTask, command: String) -> Outcome {
    let task = FinishedTask { command, ended };
    match task.ended.error.clone() {
        None => Ok(task),
        Some(error) => Err(Error::Task(Box::new(TaskFailure { task, error }))),
    }
}

impl FinishedTask {
    /// Returns the number that `submit` returned.
    pub fn number(&self) -> TaskNumber {
        TaskNumber(self.ended.record.number)
    }

    /// Returns the task's number at the master, as used by commands such as `muster explain`.
    /// Returns `None` if the task never reached the master.
    pub fn id(&self) -> Option<u64> {
        Some(self.ended.task).filter(|id| *id > 0)
    }

    /// Returns the task's command line, formatted for display.
    pub fn command(&self) -> &str {
        &self.command
    }

    /// Reads the task's standard output as text. Invalid UTF-8 is replaced.
    ///
    /// # Errors
    /// Fails if the temporary file that holds a long stream cannot be read.
    pub fn stdout(&self) -> io::Result<String> {
        read_text(&self.ended.downloaded.stdout)
    }

    /// Reads the task's standard error as text. Fails in the same cases as
    /// [`stdout`](Self::stdout).
    pub fn stderr(&self) -> io::Result<String> {
        read_text(&self.ended.downloaded.stderr)
    }

    /// Copies the task's raw standard output to `sink`.
    ///
    /// # Errors
    /// Fails if the stream cannot be read, or `sink` cannot be written.
    pub fn copy_stdout(&self, sink: &mut impl io::Write) -> io::Result<()> {
        self.ended.downloaded.stdout.write_to(sink)
    }

    /// Copies the task's raw standard error, as [`copy_stdout`](Self::copy_stdout) does.
    pub fn copy_stderr(&self, sink: &mut impl io::Write) -> io::Result<()> {
        self.ended.downloaded.stderr.write_to(sink)
    }

    /// Returns the downloaded files, each with its name in the sandbox and its local path.
    pub fn outputs(&self) -> impl Iterator<Item = (&str, &Path)> {
        let outputs = self.ended.downloaded.outputs.iter();
        outputs.filter_map(|output| Some((output.name.as_str(), output.path.as_deref()?)))
    }

    /// Returns a reference to an output that was kept at its site. To use the file in a later task,
    /// pass the reference to [`Task::input_as`](crate::Task::input_as) instead of a path.
    pub fn output_at_site(&self, name: &str) -> Option<&str> {
        let mut outputs = self.ended.downloaded.site_outputs.iter();
        let (_, reference) = outputs.find(|(output, _)| output == name)?;
        Some(reference)
    }

    /// Returns the files that [`Task::output_to_site`](crate::Task::output_to_site) has written.
    pub fn stored(&self) -> impl Iterator<Item = StoredOutput> {
        self.ended.stored_outputs()
    }

    /// Returns the site that ran the task, or an empty string if the task did not run.
    pub fn site(&self) -> &str {
        &self.ended.site
    }

    /// Returns the worker that ran the task, or an empty string if the task did not run.
    pub fn worker(&self) -> &str {
        &self.ended.worker
    }

    /// Returns the number of attempts that were made to run the task.
    pub fn attempts(&self) -> u32 {
        self.ended.attempts
    }

    /// Returns the run time of the last attempt.
    pub fn wall_time(&self) -> Duration {
        Duration::from_micros(self.ended.usage.wall.0)
    }

    /// Returns the CPU time of the last attempt.
    pub fn cpu_time(&self) -> Duration {
        Duration::from_micros(self.ended.usage.cpu.0)
    }

    /// Returns the peak resident memory of the last attempt.
    pub fn memory_bytes(&self) -> u64 {
        self.ended.usage.rss_bytes_max
    }
}

impl TaskFailure {
    /// Returns why the task has failed.
    pub fn kind(&self) -> FailureKind {
        match &self.error {
            TaskError::Failed(failure) => match failure {
                Failure::Exit(_) | Failure::NoCheckpoint(_) => FailureKind::Exit(self.error.code()),
                Failure::Signal(signal) => FailureKind::Signal(*signal),
                Failure::OutlastsJobs(job) if job.cause == JobEndCause::Memory => {
                    FailureKind::Exhausted
                }
                Failure::TimeLimit | Failure::OutlastsJobs(_) => FailureKind::TimeLimit,
                Failure::Exhausted { .. } | Failure::NoRoom(_) | Failure::DirectoryFull => {
                    FailureKind::Exhausted
                }
                Failure::NotFound
                | Failure::NoInterpreter(_)
                | Failure::NotExecutable
                | Failure::CannotStart(_) => FailureKind::CannotStart,
                Failure::OutputGone(OWN_OUTPUT, _) => FailureKind::Other,
                Failure::InputMissing(_)
                | Failure::OutputGone(..)
                | Failure::Denied(_)
                | Failure::BadArchive { .. } => FailureKind::Input,
                Failure::OutputMissing(_)
                | Failure::OutputUnchanged(_)
                | Failure::WroteOutside(_)
                | Failure::NotStored(..) => FailureKind::OutputMissing,
                Failure::Dependency(_) => FailureKind::Dependency,
                Failure::Cancelled => FailureKind::Cancelled,
                Failure::TooMuchOutput | Failure::LostTooOften | Failure::Overlapped => {
                    FailureKind::Other
                }
            },
            TaskError::InputUnreadable(_) => FailureKind::Input,
            TaskError::PredecessorNotSubmitted(_) => FailureKind::Dependency,
            TaskError::Refused(_) | TaskError::ResultTaken | TaskError::NotDownloaded { .. } => {
                FailureKind::Other
            }
        }
    }

    /// Returns the failed task, which gives access to its number, its standard output and error,
    /// and any output files.
    pub fn task(&self) -> &FinishedTask {
        &self.task
    }
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FinishedTask { command, ended } = &self.task;
        let reason = &self.error;
        write!(f, "task {} ({command}) {reason}", ended.record.number)?;
        // Ignore a read error, because the message is still useful without standard error.
        let stderr = self.task.stderr().unwrap_or_default();
        let Some(line) = stderr.trim_end().lines().next_back() else {
            return Ok(());
        };
        let printable = line.chars().filter(|c| !c.is_control());
        write!(f, ": {}", String::from_iter(printable.take(LINE_CHARS_MAX)))
    }
}

impl std::error::Error for TaskFailure {}

fn read_text(stream: &StreamContents) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&stream.read()?).into_owned())
}

/// The maximum number of characters of standard error in a failure message.
const LINE_CHARS_MAX: usize = 300;
