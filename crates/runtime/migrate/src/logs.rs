//! Recognises what earlier releases wrote to the logs in users' directories.

/// The host, run time, exit code and signal with which a job log listed a cancelled task. Such a
/// task is no longer listed.
pub const CANCELLED_JOB: (&str, &str, i32, i32) = (":", "0.000", -1, 15);

/// Returns whether a workflow log without a `# MUSTER` line is from release 0.2. That release formatted
/// floating-point numbers like JSON, and the workflow's file names may depend on that.
pub fn has_json_decimals(log: &str) -> bool {
    // The log began with `# STARTED` and a time in whole milliseconds. Makeflow uses microseconds
    // and a different first line.
    let first = log.lines().next().unwrap_or_default();
    first.starts_with("# STARTED ") && first.ends_with("000")
        || log.lines().any(|line| line.starts_with("# DONE ") || line.starts_with("# TASK "))
}
