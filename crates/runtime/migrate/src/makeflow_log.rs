//! Recognises the workflow logs of release 0.2.

/// Returns whether a log without a `# MUSTER` line is from release 0.2. That release formatted
/// floating-point numbers like JSON, and the workflow's file names may depend on that.
pub fn has_json_decimals(log: &str) -> bool {
    // The log began with `# STARTED` and a time in whole milliseconds. Makeflow uses microseconds
    // and a different first line.
    let first = log.lines().next().unwrap_or_default();
    first.starts_with("# STARTED ") && first.ends_with("000")
        || log.lines().any(|line| line.starts_with("# DONE ") || line.starts_with("# TASK "))
}
