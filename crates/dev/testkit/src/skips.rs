//! Skips checks whose prerequisites are missing. Rust tests must not skip checks in any other way.
//!
//! Each function takes a `case`, which names what would be skipped: one row of a table-driven test,
//! or the whole test. Call the functions on the test's own thread, because they take the test's
//! name from the thread's name.
//!
//! ```no_run
//! if !muster_testkit::require_root("mounting a disk") {
//!     return;
//! }
//! ```
//!
//! The functions append to the file that `MUSTER_SKIP_LOG` names. `cargo xtask test` reads it,
//! lists the skipped cases, and decides whether they are failures. See `tests/README.md`.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::{env, thread};

/// Returns whether the test runs as root, and records the case as skipped otherwise.
///
/// When root runs `cargo xtask test`, a test that calls this function runs twice: first as an
/// unprivileged user, then as root. A case is listed as skipped only if both runs skip it.
#[must_use]
pub fn require_root(case: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        record("ran", case, "");
    } else {
        record("needs-root", case, "it needs root");
    }
    is_root
}

/// Returns whether the test runs without root, and records the case as skipped otherwise.
#[must_use]
pub fn require_unprivileged(case: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        record("needs-user", case, "it needs an unprivileged user");
    } else {
        record("ran", case, "");
    }
    !is_root
}

/// Returns whether `program` is in the search path, and records the case as skipped otherwise.
#[must_use]
pub fn require_program(case: &str, program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if !is_installed {
        skip(case, &format!("{program} is not installed"));
    }
    is_installed
}

/// Records that a case is skipped because this host lacks a prerequisite.
pub fn skip(case: &str, reason: &str) {
    record("skipped", case, reason);
}

/// Appends one line of tab-separated fields: event, test, case and reason.
fn record(event: &str, case: &str, reason: &str) {
    let Some(log) = env::var_os("MUSTER_SKIP_LOG") else {
        return println!("{event}: {case}: {reason}");
    };
    let thread = thread::current();
    let test = thread.name().expect("the caller runs on a named test thread");
    let fields = [event, test, case, reason].map(|field| field.trim().replace(['\t', '\n'], " "));
    let log = OpenOptions::new().append(true).open(log);
    // Use a single write, so that lines from concurrent tests do not interleave.
    log.and_then(|mut log| log.write_all((fields.join("\t") + "\n").as_bytes()))
        .expect("the skip log is writable");
}
