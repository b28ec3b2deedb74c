//! A task's result code and return status, as Work Queue applications expect them.
//!
//! The result code says whether the command ran to its end, and the return status how it exited.
//! For example, a command that exits with status 7 has the result `SUCCESS` and return status 7.

use std::ffi::CStr;
use std::io;

use muster_proto::outcome::OWN_OUTPUT;
use muster_proto::outcome::{Failure, Resource};
use muster_proto::wire::JobEndCause;
use muster_session::queue::{CallError, EndedTask, TaskError};

use super::Amounts;
use super::task_spec::{INPUT_FAILED_MARKER, MIB};

/// A finished task, described in Work Queue's terms.
#[derive(Debug, Default)]
pub struct TaskReport {
    /// The id that `submit` returned.
    pub id: u64,
    /// One of `WORK_QUEUE_RESULT_*`.
    pub result: i32,
    /// The exit code, the signal that ended the command, or -1 if it did not run.
    pub return_status: i32,
    pub allocated: Amounts,
    /// The task's outcome, if it has one.
    pub ended: Option<EndedTask>,
    /// Why the task was not submitted.
    pub reason: Option<String>,
}

impl TaskReport {
    /// Creates the report for a task with an outcome.
    pub(super) fn of(ended: EndedTask) -> TaskReport {
        let files = &ended.downloaded;
        let (result, return_status) =
            if files.outputs.iter().any(|output| output.name == INPUT_FAILED_MARKER) {
                // A command that creates one of the task's inputs has failed.
                (INPUT_MISSING, 1)
            } else {
                result_and_status(ended.error.as_ref(), !files.missing.is_empty())
            };
        TaskReport { result, return_status, ended: Some(ended), ..TaskReport::default() }
    }

    /// Creates the report for a task whose deadline has passed.
    pub(super) fn expired(ended: Option<EndedTask>) -> TaskReport {
        TaskReport { result: END_TIME, return_status: KILLED, ended, ..TaskReport::default() }
    }

    /// Creates the report for a task that never reached the master.
    pub(super) fn not_submitted(error: &CallError) -> TaskReport {
        let (result, reason) = if matches!(error, CallError::File(_)) {
            (INPUT_MISSING, format!("an input is missing: {error}\n"))
        } else {
            (FORSAKEN, format!("{error}\n"))
        };
        TaskReport { result, return_status: NOT_RUN, reason: Some(reason), ..TaskReport::default() }
    }

    /// Returns the task's standard output and error, or the reason why it did not run.
    pub fn output(&self) -> io::Result<Vec<u8>> {
        let mut output = self.reason.clone().unwrap_or_default().into_bytes();
        if let Some(ended) = &self.ended {
            ended.downloaded.stdout.write_to(&mut output)?;
            ended.downloaded.stderr.write_to(&mut output)?;
        }
        Ok(output)
    }

    /// Returns the task's run time in microseconds.
    pub fn run_us(&self) -> u64 {
        self.ended.as_ref().map_or(0, |ended| ended.usage.wall.0)
    }

    /// Returns the resources that the task used.
    pub fn measured(&self) -> Amounts {
        let Some(EndedTask { usage, record, .. }) = &self.ended else {
            return Amounts::new();
        };
        let wall = usage.wall.as_secs_f64();
        let cpu = usage.cpu.as_secs_f64();
        let cores = cpu / wall.max(1e-6);
        let end = record.finished_ms as f64 / 1e3;
        let megabytes = |bytes: u64| (bytes as f64 / MIB).ceil();
        let measured = [
            ("cores", cores.ceil()),
            ("cores_avg", cores),
            ("memory", megabytes(usage.rss_bytes_max)),
            ("bytes_read", megabytes(usage.read_bytes)),
            ("bytes_written", megabytes(usage.written_bytes)),
            ("wall_time", wall),
            ("cpu_time", cpu),
            ("start", end - wall),
            ("end", end),
        ];
        measured.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Returns the limit that the task was stopped for exceeding, if any.
    pub fn limits_exceeded(&self) -> Option<Amounts> {
        let Failure::Exhausted { resource, .. } = self.ended.as_ref()?.failure()? else {
            return None;
        };
        let mut limits = self.allocated.clone();
        limits.retain(|name, _| {
            matches!(
                (resource, name.as_str()),
                (Resource::Disk, "disk") | (Resource::Memory, "memory")
            )
        });
        Some(limits)
    }
}

/// Returns the name of a `WORK_QUEUE_RESULT_*` value.
pub fn result_name(result: i32) -> &'static CStr {
    match result {
        SUCCESS => c"SUCCESS",
        INPUT_MISSING => c"INPUT_MISS",
        OUTPUT_MISSING => c"OUTPUT_MISS",
        STDOUT_MISSING => c"STDOUT_MISS",
        SIGNAL => c"SIGNAL",
        RESOURCE_EXHAUSTION => c"RESOURCE_EXHAUSTION",
        END_TIME => c"END_TIME",
        FORSAKEN => c"FORSAKEN",
        MAX_RETRIES => c"MAX_RETRIES",
        MAX_RUN_TIME => c"MAX_WALL_TIME",
        DISK_FULL => c"DISK_FULL",
        MONITOR_ERROR => c"MONITOR_ERROR",
        OUTPUT_TRANSFER_ERROR => c"OUTPUT_TRANSFER_ERROR",
        _ => c"UNKNOWN",
    }
}

fn result_and_status(error: Option<&TaskError>, is_output_missing: bool) -> (i32, i32) {
    if let Some(code) = error.map_or(Some(0), TaskError::exit_code) {
        return (if is_output_missing { OUTPUT_MISSING } else { SUCCESS }, code);
    }
    match error {
        Some(TaskError::Failed(Failure::Signal(signal))) => (SIGNAL, *signal),
        Some(TaskError::Failed(Failure::OutputGone(OWN_OUTPUT, _))) => (OUTPUT_TRANSFER_ERROR, 0),
        Some(TaskError::Failed(
            Failure::OutputMissing(_)
            | Failure::OutputUnchanged(_)
            | Failure::NotStored(..)
            | Failure::WroteOutside(_),
        )) => (OUTPUT_MISSING, 0),
        Some(
            TaskError::Failed(
                Failure::InputMissing(_)
                | Failure::OutputGone(..)
                | Failure::Denied(_)
                | Failure::BadArchive { .. },
            )
            | TaskError::InputUnreadable(_),
        ) => (INPUT_MISSING, NOT_RUN),
        Some(TaskError::Failed(Failure::OutlastsJobs(job))) if job.cause == JobEndCause::Memory => {
            (RESOURCE_EXHAUSTION, KILLED)
        }
        Some(TaskError::Failed(Failure::TimeLimit | Failure::OutlastsJobs(_))) => {
            (MAX_RUN_TIME, KILLED)
        }
        Some(TaskError::Failed(
            Failure::Exhausted { .. } | Failure::NoRoom(_) | Failure::DirectoryFull,
        )) => (RESOURCE_EXHAUSTION, KILLED),
        Some(TaskError::Failed(Failure::TooMuchOutput)) => (STDOUT_MISSING, KILLED),
        Some(TaskError::Failed(Failure::LostTooOften | Failure::Overlapped)) => {
            (MAX_RETRIES, NOT_RUN)
        }
        Some(TaskError::Failed(Failure::CannotStart(_))) => (FORSAKEN, NOT_RUN),
        Some(TaskError::NotDownloaded { code, .. }) => (OUTPUT_TRANSFER_ERROR, *code),
        _ => (UNKNOWN, NOT_RUN),
    }
}

// The values of `work_queue_result_t`.
pub(super) const SUCCESS: i32 = 0;
const INPUT_MISSING: i32 = 1;
const OUTPUT_MISSING: i32 = 2;
const STDOUT_MISSING: i32 = 4;
const SIGNAL: i32 = 8;
pub(super) const RESOURCE_EXHAUSTION: i32 = 16;
const END_TIME: i32 = 24;
const UNKNOWN: i32 = 32;
const FORSAKEN: i32 = 40;
const MAX_RETRIES: i32 = 48;
const MAX_RUN_TIME: i32 = 56;
const DISK_FULL: i32 = 64;
const MONITOR_ERROR: i32 = 72;
const OUTPUT_TRANSFER_ERROR: i32 = 80;

/// The return status of a command that was not run.
const NOT_RUN: i32 = -1;
/// The return status of a command that was killed.
const KILLED: i32 = 9;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_map_to_documented_result_codes() {
        let name = || muster_proto::RelPath::new("file").unwrap();
        let cases = [
            (None, false, (SUCCESS, 0)),
            (Some(Failure::Exit(7)), false, (SUCCESS, 7)),
            (Some(Failure::NotFound), false, (SUCCESS, 127)),
            (Some(Failure::Exit(7)), true, (OUTPUT_MISSING, 7)),
            (Some(Failure::OutputMissing(name())), true, (OUTPUT_MISSING, 0)),
            (Some(Failure::InputMissing(name())), false, (INPUT_MISSING, -1)),
            (Some(Failure::TimeLimit), false, (MAX_RUN_TIME, 9)),
            (Some(Failure::Signal(15)), false, (SIGNAL, 15)),
            (Some(Failure::Cancelled), false, (UNKNOWN, -1)),
        ];
        for (failure, is_output_missing, expected) in cases {
            let error = failure.map(TaskError::Failed);
            assert_eq!(result_and_status(error.as_ref(), is_output_missing), expected, "{error:?}");
        }
    }
}
