//! The values of the log field `link_state`.
//!
//! A worker that cannot connect can only report the reason in its log. The pool that started the
//! worker reads that log from the batch job's output. The pool parses only the fields `link_state`
//! and `why`, so the rest of each log message can be reworded freely.

use muster_transport::endpoint::DialError;

/// The link is established.
pub const UP: &str = "up";
/// The parent answered neither over UDP nor over TCP.
pub const SILENT: &str = "silent";

/// Returns the `link_state` value for a failed dial. `error` is `None` if the link opened but was
/// then refused.
pub fn failure_state(error: Option<&DialError>) -> &'static str {
    if matches!(error, Some(DialError::NoAnswer { .. })) { SILENT } else { "failed" }
}

/// Extracts the `link_state` and `why` fields from a log line. `why` is empty unless the link
/// failed.
pub fn parse(line: &str) -> Option<(&str, &str)> {
    let (_, fields) = line.trim_end().split_once(" link_state=")?;
    Some(fields.split_once(" why=").unwrap_or((fields, "")))
}
