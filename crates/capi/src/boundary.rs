//! Helpers for functions that C calls. They stop panics from unwinding into C, block the
//! application's signals on library threads, and check arguments.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::{mem, ptr};

use muster_session::queue::{CallError, QueueFailed};

/// Runs the body of an exported function. A panic becomes an error and prints nothing.
pub fn catch_panic<T, E: From<CallError>>(call: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| panic::set_hook(Box::new(|_| {})));
    panic::catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or(payload.downcast_ref::<&str>().copied()).unwrap_or_default();
        Err(CallError::from(QueueFailed::new(format!("internal error in Muster: {text}"))).into())
    })
}

/// Runs `start` with all signals blocked. New threads inherit the signal mask, so the application's
/// signal handlers never run on a thread that `start` spawns.
pub fn without_signals<T>(start: impl FnOnce() -> T) -> T {
    struct Restore(libc::sigset_t);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: the set is initialised.
            unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.0, ptr::null_mut()) };
        }
    }
    // SAFETY: a zeroed `sigset_t` is valid, and both sets outlive the calls.
    let _restore = unsafe {
        let mut all_signals = mem::zeroed();
        let mut previous_mask = mem::zeroed();
        libc::sigfillset(&mut all_signals);
        libc::pthread_sigmask(libc::SIG_BLOCK, &all_signals, &mut previous_mask);
        Restore(previous_mask)
    };
    start()
}

/// Unwraps a pointer argument, or fails if it is NULL.
pub fn present<T>(argument: Option<T>) -> Result<T, CallError> {
    argument.ok_or_else(|| CallError::invalid("an argument is NULL"))
}

/// Converts the argument `name` to a narrower integer type, or fails if it is out of range.
pub fn in_range<T: TryFrom<i64>>(name: &str, value: impl Into<i64>) -> Result<T, CallError> {
    let value = value.into();
    T::try_from(value).map_err(|_| CallError::invalid(format!("{name} cannot be {value}")))
}
