//! Parses option values in Slurm's syntax.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use muster_proto::limits::BATCH_MAX;
use muster_proto::text::quantity::parse_slurm_time;
use serde::{Deserialize, Serialize};

/// The indexes of a job array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArraySpec {
    pub indexes: BTreeSet<u32>,
    /// Maximum number of array elements that may run at once.
    pub running_max: Option<u32>,
}

/// The value of `--signal`: a signal that is sent `before_s` seconds before the time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeLimitSignal {
    pub signal: i32,
    pub before_s: u64,
    /// Whether the signal goes to the batch script instead of its job steps.
    pub is_for_script: bool,
}

/// Parses a time limit, rounded up to minutes. Returns 0 for no limit. A bare number means minutes,
/// or hours if it follows `DAYS-`.
pub fn parse_minutes(text: &str) -> Result<u64> {
    if ["infinite", "unlimited", "-1"].contains(&text.to_lowercase().as_str()) {
        return Ok(0);
    }
    let minutes = text.parse::<u32>().ok();
    let seconds = minutes.map(|minutes| 60 * u64::from(minutes)).or_else(|| parse_slurm_time(text));
    let seconds = seconds.context("use MINUTES, HOURS:MINUTES:SECONDS or DAYS-HOURS")?;
    ensure!(seconds <= u32::MAX.into(), "the time is longer than a century");
    Ok(seconds.div_ceil(60))
}

/// Parses an array specification such as `1,3,10-20:2%4`, where `:2` is the step of the range and
/// `%4` lets at most four elements run at once.
pub fn parse_array(text: &str) -> Result<ArraySpec> {
    let (list, running_max) = text.split_once('%').unwrap_or((text, "0"));
    let mut indexes = BTreeSet::new();
    for part in list.trim_matches(['[', ']']).trim_end_matches(',').split(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: u32 = first.parse()?;
        let last: u32 = last.parse()?;
        let step: usize = step.parse()?;
        ensure!(first <= last && step > 0, "{part} is empty");
        indexes.extend((first..=last).step_by(step).take(ARRAY_MAX + 1));
        ensure!(indexes.len() <= ARRAY_MAX, "an array can have at most {ARRAY_MAX} jobs");
    }
    Ok(ArraySpec { indexes, running_max: Some(running_max.parse()?).filter(|limit| *limit > 0) })
}

/// Parses the value of `--signal`: `[B:]SIGNAL[@SECONDS]`.
pub fn parse_time_limit_signal(text: &str) -> Result<TimeLimitSignal> {
    let (flags, rest) = text.split_once(':').unwrap_or(("", text));
    ensure!(flags.chars().all(|flag| "BR".contains(flag)), "give [B:]SIGNAL[@SECONDS]");
    let (signal, before_s) = rest.split_once('@').unwrap_or((rest, "60"));
    Ok(TimeLimitSignal {
        signal: parse_signal(signal)?,
        before_s: before_s.parse()?,
        is_for_script: flags.contains('B'),
    })
}

/// Parses a signal name or number.
pub fn parse_signal(text: &str) -> Result<i32> {
    let name = text.to_uppercase();
    let mut signals = (1..).zip(SIGNALS.split(' '));
    let matching = signals.find(|(number, candidate)| {
        *candidate == name.trim_start_matches("SIG") || number.to_string() == name
    });
    Ok(matching.context("unknown signal")?.0)
}

/// Maximum number of jobs in an array. They must fit in one message to get consecutive numbers.
pub const ARRAY_MAX: usize = BATCH_MAX;
/// Linux signal names in numeric order, starting at 1.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN TTOU URG XCPU";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limits_parse_to_minutes() {
        let times = ["5", "0:61", "1:02:00", "1-2", "1-2:3", "1-0:0:1", "UNLIMITED"];
        assert_eq!(
            times.map(|text| parse_minutes(text).unwrap()),
            [5, 2, 62, 1_560, 1_563, 1_441, 0]
        );
        assert!(parse_minutes("1h").is_err());
    }

    #[test]
    fn array_specs_are_expanded_and_validated() {
        assert_eq!(
            parse_array("9,1-5:2%2").unwrap(),
            ArraySpec { indexes: [1, 3, 5, 9].into(), running_max: Some(2) }
        );
        assert!(["0-4000000000", "3-1", "1-2:0", ""].iter().all(|text| parse_array(text).is_err()));
    }

    #[test]
    fn signal_numbers_match_libc() {
        assert_eq!(
            ["usr2", "SIGXCPU", "15"].map(|text| parse_signal(text).unwrap()),
            [libc::SIGUSR2, libc::SIGXCPU, libc::SIGTERM]
        );
    }
}
