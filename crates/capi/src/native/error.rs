//! Error codes of `muster.h`. Like `errno`, the last code and its message are stored per thread.

use std::cell::RefCell;
use std::ffi::{c_char, c_int};

use muster_session::queue::CallError;

use crate::boundary::catch_panic;
use crate::text::OwnedText;

/// The call has succeeded.
pub const MUSTER_OK: c_int = 0;
/// No task ended before the timeout.
pub const MUSTER_TIMEOUT: c_int = 1;
/// There is no task to wait for.
pub const MUSTER_EMPTY: c_int = 2;
/// An argument is NULL, invalid or beyond a limit.
pub const MUSTER_INVALID: c_int = 3;
/// An input cannot be read.
pub const MUSTER_FILE: c_int = 4;
/// A port, one of the queue's files or the `muster` executable is unavailable.
pub const MUSTER_SYSTEM: c_int = 5;
/// The master is not found, or refuses the connection.
pub const MUSTER_UNREACHABLE: c_int = 6;
/// The queue has lost its master.
pub const MUSTER_FAILED: c_int = 7;
/// The queue belongs to the process from which this one was forked.
pub const MUSTER_FORKED: c_int = 8;

/// A `MUSTER_*` error code and its message.
pub struct Error(pub c_int, pub String);

thread_local! {
    /// The error code and the message of this thread's most recent call that can fail.
    static LAST: RefCell<(c_int, OwnedText)> = RefCell::default();
}

/// Returns the error code of this thread's most recent call that can fail.
#[unsafe(no_mangle)]
pub extern "C" fn muster_error_code() -> c_int {
    LAST.try_with(|last| last.borrow().0).unwrap_or(MUSTER_FAILED)
}

/// Returns the error message of this thread's most recent call that can fail, or "" if the call
/// succeeded. The string is valid until this thread's next call that can fail.
#[unsafe(no_mangle)]
pub extern "C" fn muster_error_text() -> *const c_char {
    let text = LAST.try_with(|last| last.borrow().1.as_ptr()).ok();
    text.filter(|text| !text.is_null()).unwrap_or(c"".as_ptr())
}

/// Runs `call` and stores its error code and message for this thread. Returns `None` on failure.
pub fn value_of<T>(call: impl FnOnce() -> Result<T, Error>) -> Option<T> {
    let (value, error) = match catch_panic(call) {
        Ok(value) => (Some(value), (MUSTER_OK, OwnedText::default())),
        Err(Error(code, text)) => (None, (code, OwnedText::new(text))),
    };
    // Ignore a failure, because thread-local storage is no longer accessible in `atexit` handlers.
    LAST.try_with(|last| last.replace(error)).ok();
    value
}

/// Like `value_of`, for a call that returns an error code.
pub fn code_of(call: impl FnOnce() -> Result<(), Error>) -> c_int {
    value_of(call).map_or_else(|| muster_error_code(), |()| MUSTER_OK)
}

impl<E: Into<CallError>> From<E> for Error {
    fn from(error: E) -> Error {
        let error = error.into();
        let code = match error {
            CallError::Invalid(_) => MUSTER_INVALID,
            CallError::File(_) => MUSTER_FILE,
            CallError::System(_) | CallError::Master(_) => MUSTER_SYSTEM,
            CallError::NotFound(_) | CallError::Unreachable(_) => MUSTER_UNREACHABLE,
            CallError::Keys(_) | CallError::Failed(_) => MUSTER_FAILED,
            CallError::Forked => MUSTER_FORKED,
        };
        Error(code, error.to_string())
    }
}
