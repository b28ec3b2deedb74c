//! Reports errors and unsupported calls through `errno`. They are also printed to standard error,
//! because most Work Queue functions return nothing.

use std::collections::BTreeSet;
use std::ffi::c_int;
use std::io::{self, Write};
use std::sync::Mutex;

use muster_embedded::work_queue::limitation;
use muster_proto::sync::Locked as _;
use muster_session::queue::CallError;

use crate::boundary::catch_panic;

/// Runs the body of the function `work_queue_<name>`. On failure, prints the error, sets `errno`
/// and returns `None`.
pub fn checked<T>(name: &str, call: impl FnOnce() -> Result<T, CallError>) -> Option<T> {
    let report = |error: &CallError| {
        print(name, &error.to_string());
        set_errno(match error {
            CallError::Invalid(_) => libc::EINVAL,
            CallError::File(error) => error_number(&error.source),
            CallError::System(error) => error_number(error),
            CallError::Master(error) => error_number(&**error),
            CallError::Keys(_)
            | CallError::NotFound(_)
            | CallError::Unreachable(_)
            | CallError::Failed(_) => libc::ENOTCONN,
            CallError::Forked => libc::EPERM,
        });
    };
    catch_panic(call).inspect_err(report).ok()
}

/// Warns, once per process, that `work_queue_<name>` is not supported, and sets `errno`. `reason`
/// is either the explanation or the key of a [`limitation`].
pub fn refuse(name: &str, reason: &str) {
    static WARNED_FUNCTIONS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if WARNED_FUNCTIONS.locked().insert(name.to_owned()) {
        print(name, &format!("not supported by Muster: {}", limitation(reason).unwrap_or(reason)));
    }
    set_errno(libc::ENOSYS);
}

/// Returns the `errno` of the underlying OS error, or `EIO` if there is none.
fn error_number(error: &(dyn std::error::Error + 'static)) -> c_int {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error()).unwrap_or(libc::EIO)
}

fn print(name: &str, text: &str) {
    // Ignore a write error, because there is nowhere left to report it.
    writeln!(io::stderr(), "work_queue_{name}: {text}").ok();
}

fn set_errno(number: c_int) {
    // SAFETY: `__errno_location` returns a valid pointer to this thread's `errno`.
    unsafe { *libc::__errno_location() = number };
}
