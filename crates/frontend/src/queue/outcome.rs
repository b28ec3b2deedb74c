//! How a task of a queue ended, with what was downloaded of it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::AttemptNo;
use muster_proto::outcome::{
    ArchiveFault, Failure, Outcome, OutcomeKind, Resource, ResourceUsage, RunResult,
};

use crate::StreamContents;

/// A task that has ended.
#[derive(Debug, Default)]
pub struct EndedTask {
    /// The queue's record of the task.
    pub record: TaskRecord,
    /// The master's number; 0 for a task that no master took.
    pub task: u64,
    /// The end of the task in one word: `done`, `exit`, `signal`, `cancelled`, ...
    pub kind: &'static str,
    /// Exit code, signal or error number, if `kind` has one.
    pub code: i32,
    /// The file or resource concerned, or a sentence.
    pub detail: String,
    /// The worker that ran it.
    pub worker: String,
    /// The site that ran it.
    pub site: String,
    /// Attempts made.
    pub attempts: u32,
    /// The attempt that ran, if one did.
    pub attempt_no: Option<AttemptNo>,
    /// Time and memory it took.
    pub usage: ResourceUsage,
    /// What a user must know although it may have succeeded.
    pub warning: Option<String>,
    /// The result of the attempt that ran, if one did.
    pub ran: Option<Arc<RunResult>>,
    /// The downloaded files.
    pub downloaded: DownloadedFiles,
}

/// A queue's record of a task, without its outcome.
#[derive(Debug, Default)]
pub struct TaskRecord {
    /// The queue's number of the task.
    pub number: u64,
    /// Milliseconds since 1970 when it was submitted; 0 if an earlier process did that.
    pub submitted_ms: u64,
    /// Milliseconds since 1970 when its outcome arrived.
    pub finished_ms: u64,
    /// The program's note, if an earlier process submitted the task.
    pub note: Option<String>,
}

/// The downloaded files of a task.
#[derive(Debug, Default)]
pub struct DownloadedFiles {
    /// Outputs that were returned.
    pub outputs: Vec<ReturnedOutput>,
    /// Outputs that stay at their site: name, and the reference by which tasks get them as inputs.
    pub site_outputs: Vec<(String, String)>,
    /// What else their readers get: the names of the executable ones, and the references of the archives with links and empty directories.
    pub site_layout: Vec<String>,
    /// Declared outputs that were not returned.
    pub missing: Vec<String>,
    /// Sockets, pipes, devices and links that lead elsewhere. They are among the outputs, and are not sent.
    pub left_out: Vec<String>,
    /// Patterns of outputs that match nothing that was returned.
    pub unmatched: Vec<String>,
    /// Standard output.
    pub stdout: StreamContents,
    /// Standard error.
    pub stderr: StreamContents,
    /// The reason why something could not be downloaded.
    pub error: Option<String>,
    /// An archive of further outputs, until it is unpacked.
    pub(super) pack: Option<PathBuf>,
}

/// An output that was returned.
#[derive(Clone, Debug)]
pub struct ReturnedOutput {
    /// Its name in the sandbox.
    pub name: String,
    /// Its path here, if it was downloaded.
    pub path: Option<PathBuf>,
    /// Its size.
    pub bytes: u64,
}

/// The destination of an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputDestination {
    /// Its name or pattern in the sandbox.
    pub name: String,
    /// Its path on this host; `None` if it is not downloaded.
    pub path: Option<PathBuf>,
    /// Whether it must be returned.
    pub required: bool,
}

impl EndedTask {
    /// Whether an earlier process submitted the task.
    pub fn is_earlier(&self) -> bool {
        self.record.submitted_ms == 0
    }

    /// A task with an outcome of its master.
    pub fn with_outcome(
        record: TaskRecord,
        outcome: &Outcome,
        mut downloaded: DownloadedFiles,
    ) -> EndedTask {
        let (mut kind, code, mut detail) = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => match &ran.result {
                Ok(()) => ("done", 0, String::new()),
                Err(failure) => describe(failure),
            },
            OutcomeKind::GivenUp(failure) => describe(failure),
            OutcomeKind::Cancelled => ("cancelled", 0, String::new()),
        };
        if let Some(error) = downloaded.error.take() {
            (kind, detail) = ("not_brought", error);
        }
        let (ran, attempt_no) = match &outcome.kind {
            OutcomeKind::Ran { ran, attempt_no } => (Some(Arc::clone(ran)), Some(*attempt_no)),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => (None, None),
        };
        let worker = ran.as_ref().map(|it| it.worker.clone()).unwrap_or_default();
        let usage = ran.as_ref().map(|it| it.measured).unwrap_or_default();
        EndedTask {
            record,
            task: outcome.task.0,
            kind,
            code,
            detail,
            worker,
            site: outcome.site.to_string(),
            attempts: outcome.attempts,
            attempt_no,
            usage,
            ran,
            warning: outcome.mixed_input.as_ref().map(ToString::to_string),
            downloaded,
        }
    }

    /// A task that was not submitted.
    pub fn not_submitted(record: TaskRecord, kind: &'static str, detail: String) -> EndedTask {
        EndedTask {
            record,
            kind,
            detail,
            ..EndedTask::default()
        }
    }
}

/// Describes the failure of an [`EndedTask`] in words that follow "the task".
pub fn describe_failure(kind: &str, code: i32, detail: &str) -> String {
    match kind {
        "exit" => format!("ended with exit code {code}"),
        "signal" => format!("was ended by signal {code}"),
        "time_limit" => "ran longer than its limit".to_owned(),
        "not_found" => "names a program that is not there".to_owned(),
        "not_executable" => "names a program that cannot be executed".to_owned(),
        "cannot_start" => format!(
            "could not be started: {}",
            io::Error::from_raw_os_error(code)
        ),
        "input_missing" => format!("has an input that could not be had: {detail}"),
        "output_missing" => format!("did not leave {detail}"),
        "too_much_output" => "wrote more than it may".to_owned(),
        "lost_too_often" => "was lost too often".to_owned(),
        "exhausted" => format!("occupied {detail}"),
        "bad_archive" => format!("has an input that cannot be unpacked: {detail}"),
        "cancelled" => "was cancelled".to_owned(),
        "dependency" => format!("did not run, because {detail} ended otherwise than it needs"),
        "delivered" => "has ended, and another command has taken its result".to_owned(),
        "refused" => format!("was not taken: {detail}"),
        "not_brought" => format!("has an output that could not be written here: {detail}"),
        _ => format!("ended as {kind}"),
    }
}

/// Describes a failure by a word, a number and a detail.
fn describe(failure: &Failure) -> (&'static str, i32, String) {
    let none = String::new;
    match failure {
        Failure::Exit(code) => ("exit", *code, none()),
        Failure::Signal(signal) => ("signal", *signal, none()),
        Failure::Cancelled => ("cancelled", 0, none()),
        Failure::TimeLimit => ("time_limit", 0, none()),
        Failure::NotFound => ("not_found", 127, none()),
        Failure::NotExecutable => ("not_executable", 126, none()),
        Failure::CannotStart(errno) => ("cannot_start", *errno, none()),
        Failure::InputMissing(name) => ("input_missing", 0, name.to_string()),
        Failure::OutputGone(_, name) => (
            "input_missing",
            0,
            format!("{name}, which the master does not have any more"),
        ),
        Failure::NoCheckpoint(name) => (
            "exit",
            muster_proto::task::GO_ON,
            format!("its checkpoint {name} does not change"),
        ),
        Failure::OutputMissing(name) => ("output_missing", 0, name.to_string()),
        Failure::OutputUnchanged(name) => ("output_missing", 0, name.to_string()),
        Failure::NoInterpreter(line) => ("not_found", 127, format!("no interpreter {line}")),
        Failure::Dependency(task) => ("dependency", 0, task.to_string()),
        Failure::TooMuchOutput => ("too_much_output", 0, none()),
        Failure::LostTooOften => ("lost_too_often", 0, none()),
        Failure::Exhausted {
            resource,
            measured,
            limit,
        } => {
            let resource = match resource {
                Resource::Disk => "disk bytes",
                Resource::Files => "files",
                Resource::Memory => "memory bytes",
                Resource::Processes => "processes",
            };
            ("exhausted", 0, format!("{measured} of {limit} {resource}"))
        }
        Failure::BadArchive { name, fault } => {
            let fault = match fault {
                ArchiveFault::Malformed => "is no tar archive",
                ArchiveFault::LeadsOut => "leads out of its directory",
                ArchiveFault::Irregular => "holds what is no file, directory or link",
            };
            ("bad_archive", 0, format!("{name} {fault}"))
        }
    }
}
