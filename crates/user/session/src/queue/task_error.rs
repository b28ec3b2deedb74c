//! The reasons why a queue's task can fail, and their conversion to the name, code and detail
//! string that the Python and C bindings expose.

use std::fmt;

use muster_proto::outcome::OWN_OUTPUT;
use muster_proto::outcome::{ArchiveFault, Failure, Resource};
use muster_proto::task::EXIT_CODE_RESTART;
use muster_proto::text::failure_text::describe_cause;
use muster_proto::wire::JobEndCause;

/// Why a task did not succeed. The `Display` text completes the sentence "The task ...".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskError {
    /// The master recorded this failure.
    Failed(Failure),
    /// The task was not submitted, because an input cannot be read.
    InputUnreadable(String),
    /// The task was not submitted, because the predecessor with this number was not submitted.
    PredecessorNotSubmitted(u64),
    /// The master rejected the task or one of its inputs.
    Refused(String),
    /// Another command has collected the task's result.
    ResultTaken,
    /// One of the task's files cannot be downloaded.
    NotDownloaded {
        /// The file's path and the error message.
        cause: String,
        /// The task's own exit code, signal or error number; 0 if it succeeded.
        code: i32,
    },
}

impl TaskError {
    /// Returns the stable word that names the error's kind, such as `time_limit`.
    pub fn word(&self) -> &'static str {
        match self {
            TaskError::Failed(failure) => match failure {
                Failure::Exit(_) | Failure::NoCheckpoint(_) => "exit",
                Failure::Signal(_) => "signal",
                Failure::Cancelled => "cancelled",
                Failure::TimeLimit => "time_limit",
                Failure::NotFound | Failure::NoInterpreter(_) => "not_found",
                Failure::NotExecutable => "not_executable",
                Failure::CannotStart(_) => "cannot_start",
                Failure::OutputGone(OWN_OUTPUT, _) => "not_brought",
                Failure::InputMissing(_) | Failure::OutputGone(..) | Failure::Denied(_) => {
                    "input_missing"
                }
                Failure::OutputMissing(_) | Failure::OutputUnchanged(_) => "output_missing",
                Failure::NotStored(..) | Failure::WroteOutside(_) => "not_brought",
                Failure::Dependency(_) => "dependency",
                Failure::TooMuchOutput => "too_much_output",
                Failure::Overlapped | Failure::LostTooOften => "lost_too_often",
                Failure::OutlastsJobs(job) if job.cause == JobEndCause::Memory => "exhausted",
                Failure::OutlastsJobs(_) => "time_limit",
                Failure::Exhausted { .. } | Failure::NoRoom(_) | Failure::DirectoryFull => {
                    "exhausted"
                }
                Failure::BadArchive { .. } => "bad_archive",
            },
            TaskError::InputUnreadable(_) => "input_missing",
            TaskError::PredecessorNotSubmitted(_) => "dependency",
            TaskError::Refused(_) => "refused",
            TaskError::ResultTaken => "delivered",
            TaskError::NotDownloaded { .. } => "not_brought",
        }
    }

    /// Returns the exit status that a shell would report, if the program exited or could not be
    /// executed.
    pub fn exit_code(&self) -> Option<i32> {
        match self {
            TaskError::Failed(Failure::Exit(code)) => Some(*code),
            TaskError::Failed(Failure::NoCheckpoint(_)) => Some(EXIT_CODE_RESTART),
            TaskError::Failed(Failure::NotFound | Failure::NoInterpreter(_)) => Some(127),
            TaskError::Failed(Failure::NotExecutable) => Some(126),
            TaskError::Failed(_)
            | TaskError::InputUnreadable(_)
            | TaskError::PredecessorNotSubmitted(_)
            | TaskError::Refused(_)
            | TaskError::ResultTaken
            | TaskError::NotDownloaded { .. } => None,
        }
    }

    /// Returns the exit code, signal or `errno`, or 0 if there is none.
    pub fn code(&self) -> i32 {
        if let TaskError::Failed(Failure::Signal(code) | Failure::CannotStart(code))
        | TaskError::NotDownloaded { code, .. } = self
        {
            return *code;
        }
        self.exit_code().unwrap_or(0)
    }

    /// Returns the affected file or resource, or a short explanation. May be empty.
    pub fn detail(&self) -> String {
        match self {
            TaskError::Failed(failure) => detail_of(failure),
            TaskError::InputUnreadable(cause)
            | TaskError::Refused(cause)
            | TaskError::NotDownloaded { cause, .. } => cause.clone(),
            TaskError::PredecessorNotSubmitted(number) => {
                format!("task {number}, which was not submitted")
            }
            TaskError::ResultTaken => String::new(),
        }
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskError::Failed(failure) => f.write_str(&describe_cause(failure)),
            TaskError::InputUnreadable(cause) => write!(f, "could not get an input: {cause}"),
            TaskError::PredecessorNotSubmitted(number) => {
                write!(f, "did not run, because its predecessor, task {number}, was not submitted")
            }
            TaskError::Refused(cause) => write!(f, "was refused: {cause}"),
            TaskError::ResultTaken => {
                f.write_str("has ended, and another command has taken its result or reused its key")
            }
            TaskError::NotDownloaded { cause, .. } => {
                write!(f, "has an output that could not be written here: {cause}")
            }
        }
    }
}

/// Returns the `detail` field of the Python and C libraries. Programs may parse it, so it must stay
/// stable.
fn detail_of(failure: &Failure) -> String {
    match failure {
        Failure::InputMissing(name)
        | Failure::OutputMissing(name)
        | Failure::OutputUnchanged(name) => name.to_string(),
        Failure::WroteOutside(name) => format!("{name}, which is outside the task's directory"),
        Failure::Denied(path) => format!("{path}, which its confinement denies"),
        Failure::NotStored(destination, reason) => format!("{destination}: {reason}"),
        Failure::OutputGone(_, name) => format!("{name}, which the master does not have any more"),
        Failure::NoCheckpoint(name) => format!("its checkpoint {name} does not change"),
        Failure::NoInterpreter(line) => format!("no interpreter {line}"),
        Failure::Dependency(task) => task.to_string(),
        Failure::OutlastsJobs(job) if job.cause == JobEndCause::Memory => {
            format!("the {} memory bytes of a whole job", job.memory_bytes)
        }
        Failure::OutlastsJobs(job) => format!("the {} of a whole job", job.time),
        Failure::NoRoom(bytes) => {
            format!("at least {bytes} disk bytes, more than any worker has free")
        }
        Failure::Overlapped => {
            "two in-place attempts ran at once, so its files may be corrupt".to_owned()
        }
        Failure::DirectoryFull => {
            "all of the disk or quota of its directory, so its files may be truncated".to_owned()
        }
        Failure::Exhausted { resource, measured, limit } => {
            let resource = match resource {
                Resource::Disk => "disk bytes",
                Resource::Files => "files",
                Resource::Memory => "memory bytes",
                Resource::Processes => "processes",
            };
            format!("{measured} of {limit} {resource}")
        }
        Failure::BadArchive { name, fault } => match fault {
            ArchiveFault::Malformed => format!("{name} is not a tar archive"),
            ArchiveFault::LeadsOut => format!("{name} leads out of its directory"),
            ArchiveFault::Irregular => {
                format!("{name} contains an entry that is not a file, directory or link")
            }
        },
        Failure::Exit(_)
        | Failure::Signal(_)
        | Failure::Cancelled
        | Failure::TimeLimit
        | Failure::NotFound
        | Failure::NotExecutable
        | Failure::CannotStart(_)
        | Failure::TooMuchOutput
        | Failure::LostTooOften => String::new(),
    }
}
