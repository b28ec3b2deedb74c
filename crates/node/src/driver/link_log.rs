//! The values of the log field `link_state`.
//!
//! A worker that cannot connect has only its log to say why. Its pool reads this field from the
//! job's output, so the wording of the log messages is free to change.

use muster_transport::endpoint::DialError;

pub const UP: &str = "up";
/// Nothing has answered, by UDP or by TCP.
pub const SILENT: &str = "silent";

/// Returns the state after a failed dial, or after a link that was refused once it was open.
pub fn failure_state(error: Option<&DialError>) -> &'static str {
    if matches!(error, Some(DialError::NoAnswer { .. })) {
        SILENT
    } else {
        "failed"
    }
}

/// Returns the state in a log line, and the field `why` that follows the state of a failure.
pub fn parse(line: &str) -> Option<(&str, &str)> {
    let (_, fields) = line.trim_end().split_once(" link_state=")?;
    Some(fields.split_once(" why=").unwrap_or((fields, "")))
}
