//! Parses `--max-fails`.

use muster_host::random_number;
use muster_proto::task;

/// The value of `--max-fails`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FailureLimit {
    Count(u64),
    Percent(f64),
}

impl FailureLimit {
    /// Returns how many of `total` tasks may fail.
    pub fn of(self, total: u64) -> u64 {
        match self {
            FailureLimit::Count(count) => count,
            FailureLimit::Percent(percent) => (total as f64 * percent / 100.0).floor() as u64,
        }
    }

    /// Returns the limit that the master enforces on one new group of `total` tasks.
    pub fn for_master(self, total: u64, keeps_running: bool) -> task::FailureLimit {
        let command = random_number();
        task::FailureLimit { command, tolerated: self.of(total), keeps_running }
    }
}

/// Parses a number or a percentage.
///
/// # Errors
/// Returns a usage message if `text` is neither.
pub fn parse_failure_limit(text: &str) -> Result<FailureLimit, String> {
    let syntax_error =
        || "expected a number such as 0 or 10, or a percentage such as 5%".to_owned();
    match text.strip_suffix('%') {
        None => text.parse().map(FailureLimit::Count).map_err(|_| syntax_error()),
        Some(part) => {
            let percent = part.parse().ok().filter(|part| (0.0..=100.0).contains(part));
            percent.map(FailureLimit::Percent).ok_or_else(syntax_error)
        }
    }
}
