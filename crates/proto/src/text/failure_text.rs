//! Formats task failure messages for the command line and the client libraries.
//!
//! A message consists of a cause and optional advice, as in "ran longer than its time limit; raise
//! --time-limit". The cause is worded to follow the task's name. The advice mentions command-line
//! options, so libraries omit the advice.

use std::io;

use crate::limits::{FILES_PER_TASK_MAX, OUTPUT_BYTES_MAX, SANDBOX_FILES_MAX, STREAM_BYTES_MAX};
use crate::os_text;
use crate::outcome::OWN_OUTPUT;
use crate::outcome::{ArchiveFault, Failure, Outcome, OutcomeKind, Resource, RunResult};
use crate::path::RelPath;
use crate::task::EXIT_CODE_RESTART;
use crate::text::escape::escape_control;
use crate::wire::{JobEnd, JobEndCause};

/// Describes a task's outcome as a phrase that follows the task's name, such as "was cancelled".
pub fn describe_outcome(outcome: &Outcome) -> String {
    match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => match &ran.result {
            Ok(()) => "succeeded".to_owned(),
            Err(failure @ Failure::Cancelled) => describe_failure(failure),
            Err(failure) => describe_failed_attempt(failure, ran),
        },
        OutcomeKind::GivenUp(failure) => describe_failure(failure),
        OutcomeKind::Cancelled => "was cancelled".to_owned(),
    }
}

/// Describes why a task failed, and what to do about it on the command line.
pub fn describe_failure(failure: &Failure) -> String {
    with_advice(describe_cause(failure), failure)
}

/// Like [`describe_failure`], with details from the attempt's result, such as the worker.
pub fn describe_failed_attempt(failure: &Failure, ran: &RunResult) -> String {
    let streams = [("output", &ran.stdout), ("error", &ran.stderr)];
    let oversized_stream = (streams.iter())
        .find(|(_, stream)| stream.bytes > STREAM_BYTES_MAX && stream.file.is_none());
    let cause = match (failure, oversized_stream) {
        (Failure::TooMuchOutput, Some((name, stream))) => describe_long_stream(name, stream.bytes),
        _ => describe_cause(failure),
    };
    let worker = escape_control(&ran.worker);
    let text = with_advice(format!("{cause} (on {worker})"), failure);
    if ran.failed_in_user_namespace && lacks_privileges(&ran.stderr.tail) {
        return format!(
            "{text}; it ran in a user namespace, where setuid programs fail, as do `chgrp` and a \
             rename from TMPDIR: start its worker or pool with --overlay never"
        );
    }
    text
}

/// Returns whether standard error suggests missing privileges. Such failures are typical in a user
/// namespace, which a worker may use to mount a task's inputs as an overlay file system.
fn lacks_privileges(stderr: &[u8]) -> bool {
    let stderr = String::from_utf8_lossy(stderr).to_lowercase();
    let keywords = [
        "suid",
        "setuid",
        "uid 0",
        "root",
        "privilege",
        "not permitted",
        "permission denied",
        "namespace",
        "cross-device",
        "changing group",
        "bad owner",
    ];
    keywords.iter().any(|keyword| stderr.contains(keyword))
}

/// Describes why a task failed, without advice.
pub fn describe_cause(failure: &Failure) -> String {
    let display_path = |name: &RelPath| escape_control(&os_text::display(name.as_str()));
    match failure {
        Failure::Exit(code) => format!("ended with exit code {code}"),
        Failure::Signal(signal) => format!("was ended by signal {signal}{}", signal_name(*signal)),
        Failure::Cancelled => "was cancelled".to_owned(),
        Failure::TimeLimit => "ran longer than its time limit".to_owned(),
        Failure::NotFound => "could not start: command not found".to_owned(),
        Failure::NotExecutable => "could not start: the program is not executable".to_owned(),
        Failure::CannotStart(errno) => {
            format!("could not start: {}", io::Error::from_raw_os_error(*errno))
        }
        Failure::InputMissing(name) => format!("could not get its input {}", display_path(name)),
        Failure::Dependency(task) => {
            format!("did not run, because its predecessor {task} did not have the required outcome")
        }
        Failure::OutputGone(OWN_OUTPUT, name) => format!(
            "ran, but its output {} was lost or damaged at the master before it was downloaded",
            display_path(name)
        ),
        Failure::OutputGone(task, name) => format!(
            "did not run: it needs the output {} of {task}, which the master does not have",
            display_path(name)
        ),
        Failure::NoCheckpoint(name) => format!(
            "ended with exit code {EXIT_CODE_RESTART} repeatedly without changing its checkpoint {}",
            display_path(name)
        ),
        Failure::OutputMissing(name) => format!("did not leave its output {}", display_path(name)),
        Failure::OutputUnchanged(name) => format!(
            "did not write its output {}, which existed before the task started",
            display_path(name)
        ),
        Failure::WroteOutside(name) => format!(
            "wrote {}, which is outside its directory and cannot be returned",
            display_path(name)
        ),
        Failure::Denied(path) => format!("is confined, and ran without {}", escape_control(path)),
        Failure::NoInterpreter(line) if has_windows_line_end(line) => format!(
            "could not start: the script has Windows line endings (CRLF), so its #! line names the \
             interpreter {line}"
        ),
        Failure::NoInterpreter(line) => format!(
            "could not start: the worker has no interpreter {line}, which the script's #! line names"
        ),
        Failure::TooMuchOutput => format!(
            "exceeded a limit on output: {} of files, {SANDBOX_FILES_MAX} files, or \
             {FILES_PER_TASK_MAX} files that stay at a site or are missing",
            binary_bytes(OUTPUT_BYTES_MAX)
        ),
        Failure::Exhausted { resource, measured, limit } => {
            describe_limit(*resource, *measured, *limit)
        }
        Failure::BadArchive { name, fault } => format!(
            "could not start: {} cannot be unpacked; {}",
            display_path(name),
            describe_archive(*fault)
        ),
        Failure::NoRoom(bytes) => format!(
            "needs at least {} of disk space, and no worker or site that was tried has that much free",
            binary_bytes(*bytes)
        ),
        Failure::Overlapped => String::from(
            "ran twice at once, because a stalled or suspended node continued; its files may be corrupt",
        ),
        Failure::DirectoryFull => String::from(
            "ended while the disk or quota of its directory was full, so its files may be truncated",
        ),
        Failure::OutlastsJobs(job) => format!(
            "used up {} twice without a new checkpoint, and no worker has more",
            describe_used_job(job)
        ),
        Failure::NotStored(destination, error) => {
            format!("ran, but its output could not be written to {destination}: {error}")
        }
        Failure::LostTooOften => "was abandoned, because its worker was lost too often".to_owned(),
    }
}

/// Appends advice to `cause`, if there is any for this failure.
fn with_advice(cause: String, failure: &Failure) -> String {
    let advice = match failure {
        Failure::TimeLimit => "raise --time-limit",
        Failure::NotExecutable => "run chmod +x on the program",
        Failure::OutputGone(OWN_OUTPUT, _) => "run the task again",
        Failure::OutputGone(..) => "if you have the file, send it with --input",
        Failure::NoCheckpoint(_) => "--checkpoint must name the files that the program saves",
        Failure::WroteOutside(_) => "start from a directory that holds the file, or use --in-place",
        Failure::Denied(_) => "the worker's owner can allow the path with --allow-read",
        Failure::OutputUnchanged(_) => "--allow-unchanged accepts such an output",
        Failure::NoInterpreter(line) if has_windows_line_end(line) => {
            "convert the script with dos2unix"
        }
        Failure::Exhausted { resource, .. } => match resource {
            Resource::Disk => "raise --disk",
            Resource::Memory => "raise --memory",
            Resource::Files | Resource::Processes => return cause,
        },
        Failure::NoRoom(_) => "name a larger disk with MUSTER_SCRATCH or `pool add --scratch`",
        Failure::Overlapped => "delete its files and run the task again",
        Failure::DirectoryFull => "free some space and run the task again",
        Failure::OutlastsJobs(job) => advice_for_job(job),
        Failure::LostTooOften => "the task may need more --memory",
        Failure::Exit(_)
        | Failure::NotStored(..)
        | Failure::Signal(_)
        | Failure::Cancelled
        | Failure::NotFound
        | Failure::CannotStart(_)
        | Failure::InputMissing(_)
        | Failure::Dependency(_)
        | Failure::OutputMissing(_)
        | Failure::NoInterpreter(_)
        | Failure::TooMuchOutput
        | Failure::BadArchive { .. } => return cause,
    };
    format!("{cause}; {advice}")
}

/// Describes which batch job limit, memory or time, a task has exhausted.
pub(super) fn describe_used_job(job: &JobEnd) -> String {
    if job.cause == JobEndCause::Memory {
        format!("the memory of a whole job ({})", binary_bytes(job.memory_bytes))
    } else if job.cause == JobEndCause::Disk {
        "the disk space of a whole job".to_owned()
    } else {
        format!("the time limit of a whole job ({} for tasks)", job.time)
    }
}

/// Returns advice for a task that has exhausted a batch job's memory or time.
pub(super) fn advice_for_job(job: &JobEnd) -> &'static str {
    if job.cause == JobEndCause::Memory {
        "set --memory for the task, and request as much for the pool's jobs (`pool add --memory`)"
    } else if job.cause == JobEndCause::Disk {
        "set --disk for the task, and count the files that it writes outside its sandbox"
    } else {
        "give its pool longer jobs (`pool add --time-limit`), or save the task's state with --checkpoint"
    }
}

/// Whether a `#!` line, in which control characters are escaped, ends with a carriage return.
fn has_windows_line_end(line: &str) -> bool {
    line.ends_with("\\r")
}

fn describe_long_stream(name: &str, bytes: u64) -> String {
    let written = binary_bytes(bytes);
    format!("wrote {written} to standard {name}; the limit is half of the free disk of its worker")
}

fn describe_archive(fault: ArchiveFault) -> &'static str {
    match fault {
        ArchiveFault::Malformed => {
            "it is not a tar or tar.gz archive, is truncated, or has a file or link where the \
             inputs have a directory"
        }
        ArchiveFault::LeadsOut => "a path or link in the archive leads out of its directory",
        ArchiveFault::Irregular => "the archive has an entry that is not a file, directory or link",
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        4 => " (illegal instruction)",
        6 => " (aborted)",
        7 => " (bus error)",
        8 => " (arithmetic error)",
        9 => " (killed; often out of memory)",
        11 => " (segmentation fault)",
        15 => " (terminated)",
        _ => "",
    }
}

/// Describes a limit that a task has exceeded.
fn describe_limit(resource: Resource, measured: u64, limit: u64) -> String {
    let used = binary_bytes(measured);
    let allowed = binary_bytes(limit);
    match resource {
        Resource::Disk => format!("used {used} of disk space, more than its limit of {allowed}"),
        Resource::Memory => format!("used {used} of memory, more than its limit of {allowed}"),
        Resource::Files => format!("had {measured} files, more than its limit of {limit}"),
        Resource::Processes => {
            format!("had {measured} processes at once, more than its limit of {limit}")
        }
    }
}

/// Formats `bytes` in the largest binary unit that leaves at least two digits.
pub fn binary_bytes(bytes: u64) -> String {
    let unit = ["B", "KiB", "MiB", "GiB"].iter().enumerate();
    let fitting = unit.rev().find(|(power, _)| bytes >> (10 * power) >= 10);
    let (power, unit) = fitting.unwrap_or((0, &"B"));
    format!("{} {unit}", bytes >> (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_added_to_the_failure_but_not_to_the_cause() {
        let failure = Failure::Exhausted {
            resource: Resource::Memory,
            measured: 300 << 20,
            limit: 256 << 20,
        };
        let cause = "used 300 MiB of memory, more than its limit of 256 MiB";
        assert_eq!(describe_cause(&failure), cause);
        assert_eq!(describe_failure(&failure), format!("{cause}; raise --memory"));
    }

    #[test]
    fn a_long_stream_is_named_with_its_size_and_the_limit() {
        assert_eq!(
            describe_long_stream("output", 1_200 << 20),
            "wrote 1200 MiB to standard output; the limit is half of the free disk of its worker"
        );
    }

    #[test]
    fn binary_bytes_have_at_least_two_digits() {
        for (bytes, text) in
            [(0, "0 B"), (9, "9 B"), (10_239, "10239 B"), (10_240, "10 KiB"), (50 << 30, "50 GiB")]
        {
            assert_eq!(binary_bytes(bytes), text);
        }
    }
}
