//! The result and the return status that programs of Work Queue expect of a task.

use std::ffi::CStr;
use std::io;

use super::Amounts;
use super::task_spec::{MIB, UNMADE_MARK};
use crate::queue::EndedTask;

/// A task that has ended, in the terms of Work Queue.
#[derive(Debug, Default)]
pub struct TaskReport {
    /// The number that its submit returned.
    pub id: u64,
    /// One of `WORK_QUEUE_RESULT_*`.
    pub result: i32,
    /// The exit code, the signal that ended the command, or -1 if it did not run.
    pub return_status: i32,
    /// The resources that it had.
    pub allocated: Amounts,
    /// Its outcome, if it has one.
    pub ended: Option<EndedTask>,
    /// Why it has none.
    pub reason: Option<String>,
}

impl TaskReport {
    /// The report of a task with an outcome.
    pub(super) fn of(ended: EndedTask) -> TaskReport {
        let files = &ended.downloaded;
        let (result, return_status) = match files
            .outputs
            .iter()
            .any(|output| output.name == UNMADE_MARK)
        {
            true => (INPUT_MISSING, 1),
            false => numbers(ended.kind, ended.code, !files.missing.is_empty()),
        };
        TaskReport {
            result,
            return_status,
            ended: Some(ended),
            ..TaskReport::default()
        }
    }

    /// The report of a task without an outcome. `kind` is a word as in [`EndedTask::kind`].
    pub(super) fn without_outcome(kind: &str, reason: Option<String>) -> TaskReport {
        let (result, return_status) = numbers(kind, 0, false);
        TaskReport {
            result,
            return_status,
            reason,
            ..TaskReport::default()
        }
    }

    /// Returns its standard output and error, or why it did not run.
    pub fn output(&self) -> io::Result<Vec<u8>> {
        let mut output = self.reason.clone().unwrap_or_default().into_bytes();
        if let Some(ended) = &self.ended {
            ended.downloaded.stdout.write_to(&mut output)?;
            ended.downloaded.stderr.write_to(&mut output)?;
        }
        Ok(output)
    }

    /// Its run time in microseconds.
    pub fn run_us(&self) -> u64 {
        self.ended.as_ref().map_or(0, |ended| ended.usage.wall.0)
    }

    /// The resources that it has used.
    pub fn measured(&self) -> Amounts {
        let Some(EndedTask { usage, record, .. }) = &self.ended else {
            return Amounts::new();
        };
        let (wall, cpu) = (usage.wall.as_secs_f64(), usage.cpu.as_secs_f64());
        let (cores, end) = (cpu / wall.max(1e-6), record.finished_ms as f64 / 1e3);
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
        measured
            .map(|(name, value)| (name.to_owned(), value))
            .into()
    }

    /// The limit that has ended it, if one has.
    pub fn limits_exceeded(&self) -> Option<Amounts> {
        let ended = self
            .ended
            .as_ref()
            .filter(|_| self.result == RESOURCE_EXHAUSTION)?;
        let mut limits = self.allocated.clone();
        limits.retain(|name, _| ended.detail.contains(name));
        Some(limits)
    }
}

/// Returns the name of one of `WORK_QUEUE_RESULT_*`.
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

fn numbers(kind: &str, code: i32, is_output_missing: bool) -> (i32, i32) {
    match kind {
        "done" | "exit" | "not_found" | "not_executable" => match is_output_missing {
            true => (OUTPUT_MISSING, code),
            false => (SUCCESS, code),
        },
        "signal" => (SIGNAL, code),
        "output_missing" => (OUTPUT_MISSING, 0),
        "input_missing" | "bad_archive" => (INPUT_MISSING, NOT_RUN),
        "time_limit" => (MAX_RUN_TIME, KILLED),
        "end_time" => (END_TIME, KILLED),
        "exhausted" => (RESOURCE_EXHAUSTION, KILLED),
        "too_much_output" => (STDOUT_MISSING, KILLED),
        "lost_too_often" => (MAX_RETRIES, NOT_RUN),
        "cannot_start" => (FORSAKEN, NOT_RUN),
        "not_brought" => (OUTPUT_TRANSFER_ERROR, code),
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
/// That of one that was killed.
const KILLED: i32 = 9;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_those_that_are_documented() {
        let cases = [
            (("done", 0, false), (SUCCESS, 0)),
            (("exit", 7, false), (SUCCESS, 7)),
            (("not_found", 127, false), (SUCCESS, 127)),
            (("exit", 7, true), (OUTPUT_MISSING, 7)),
            (("output_missing", 0, true), (OUTPUT_MISSING, 0)),
            (("input_missing", 0, false), (INPUT_MISSING, -1)),
            (("time_limit", 0, false), (MAX_RUN_TIME, 9)),
            (("end_time", 0, false), (END_TIME, 9)),
            (("signal", 15, false), (SIGNAL, 15)),
            (("something new", 3, false), (UNKNOWN, -1)),
        ];
        for ((kind, code, is_output_missing), expected) in cases {
            assert_eq!(numbers(kind, code, is_output_missing), expected, "{kind}");
        }
    }
}
