//! Tasks that are padded with sleep and report when they started.
//!
//! The arrival of a result does not tell when its task ran, because sites keep results while a
//! master is dead. So each task prints the host's uptime when it starts.

use std::fs;

use muster_proto::outcome::{Outcome, RunResult};
use muster_session::FileError;

use super::evidence::FinishedTask;
use crate::rounds::successful_result;

/// Measures the seconds since the demo's start, with a clock that a shell can read too.
#[derive(Clone, Copy, Debug)]
pub struct HostClock {
    start_uptime: f64,
}

impl HostClock {
    pub fn start() -> Result<HostClock, FileError> {
        let text = fs::read(UPTIME_FILE).map_err(|error| FileError::new(UPTIME_FILE, error))?;
        Ok(HostClock { start_uptime: first_number(&text).unwrap_or(0.0) })
    }

    pub fn now(self) -> f64 {
        fs::read(UPTIME_FILE).ok().and_then(|text| self.parse(&text)).unwrap_or(0.0)
    }

    /// Converts a text that begins with an uptime.
    pub fn parse(self, text: &[u8]) -> Option<f64> {
        Some(first_number(text)? - self.start_uptime)
    }

    /// Returns the times and the result of a task that succeeded, or a description of its failure.
    pub fn read_outcome(
        self,
        outcome: &Outcome,
        submitted: f64,
    ) -> Result<(FinishedTask, &RunResult), String> {
        let result = successful_result(outcome)?;
        let start = self.parse(&result.stderr.tail).ok_or("it did not print its start time")?;
        let running = start..start + result.measured.wall.as_secs_f64();
        Ok((FinishedTask { site: outcome.site.to_string(), submitted, running }, result))
    }
}

/// Returns a command that prints the uptime to standard error, runs `command`, and sleeps.
pub fn padded(command: Vec<String>) -> Vec<String> {
    let script = format!(r#"read t _ <{UPTIME_FILE}; echo $t >&2; "$@" && exec sleep {SLEEP_S}"#);
    in_shell(script, command)
}

/// Returns a command that hangs before `command`, but only in its first attempt. That attempt
/// writes the uptime to the file `marker`.
pub fn hanging_once(marker: &str, command: Vec<String>) -> Vec<String> {
    let script = format!(
        r#"[ -e "$1" ] || {{ cat {UPTIME_FILE} >"$1"; sleep {HANG_S}; }}; shift; exec "$@""#
    );
    in_shell(script, [marker.to_owned()].into_iter().chain(command))
}

fn in_shell(script: String, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let shell = ["/bin/sh".to_owned(), "-c".to_owned(), script, "sh".to_owned()];
    shell.into_iter().chain(arguments).collect()
}

fn first_number(text: &[u8]) -> Option<f64> {
    String::from_utf8_lossy(text).split_whitespace().next()?.parse().ok()
}

const UPTIME_FILE: &str = "/proc/uptime";

/// The seconds that every task sleeps.
pub const SLEEP_S: f64 = 0.8;

/// The seconds that the straggler hangs unless it is aborted.
pub const HANG_S: f64 = 20.0;
