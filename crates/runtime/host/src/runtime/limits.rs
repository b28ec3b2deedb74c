//! Copes with `ulimit` limits on threads and file descriptors: retries when a limit is reached, and
//! names the limit in messages.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use muster_proto::sync::Locked as _;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::clock::wall_ms;

/// Delay before retrying after a thread or file descriptor could not be created.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Formats an error, adding the current values of the limits that may have caused it.
pub fn describe(error: &io::Error) -> String {
    let value = |resource, unit: u64| {
        getrlimit(resource)
            .current
            .map_or("unlimited".to_owned(), |limit| (limit / unit).to_string())
    };
    if lacks_descriptors(error) {
        format!("{error}; `ulimit -n` (open files) is {}", value(Resource::Nofile, 1))
    } else if matches!(Errno::from_io_error(error), Some(Errno::AGAIN | Errno::NOMEM)) {
        format!(
            "{error}; `ulimit -u` (processes and threads) is {}, and `ulimit -v` is {}",
            value(Resource::Nproc, 1),
            value(Resource::As, 1_024)
        )
    } else {
        error.to_string()
    }
}

/// Returns whether a file could not be opened because too many files are open.
pub fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Warns, at most once a minute, that the process has hit a limit on threads or file descriptors.
pub fn warn_limit_reached(error: &io::Error) {
    static WARNED_MS: AtomicU64 = AtomicU64::new(0);
    if wall_ms().abs_diff(WARNED_MS.load(Ordering::Relaxed)) >= 60_000 {
        WARNED_MS.store(wall_ms(), Ordering::Relaxed);
        tracing::warn!("slowing down at a limit of this account: {}", describe(error));
    }
}

/// Logs that a limit was reached, and blocks until the next attempt. Polling is necessary because
/// the system does not signal a free thread or descriptor.
pub fn pause_after(error: &io::Error) {
    warn_limit_reached(error);
    thread::sleep(RETRY_PAUSE);
}

/// Like [`thread::spawn`], but retries instead of panicking if the thread cannot be created.
pub fn spawn_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // A failed spawn drops its closure, so keep `work` outside the closure for the next attempt.
    let shared = Arc::new(Mutex::new(Some(work)));
    loop {
        let work = Arc::clone(&shared);
        match thread::Builder::new()
            .spawn(move || work.locked().take().expect("only one thread starts")())
        {
            Ok(thread) => return thread,
            Err(error) => pause_after(&error),
        }
    }
}

/// Returns how many large files a process may receive at once. The limit for sending is twice as
/// high.
///
/// A transfer uses up to three file descriptors. For example, a `ulimit -n` of 512 allows 32
/// incoming and 64 outgoing transfers. They use up to 288 descriptors, which leaves almost half for
/// connections.
pub fn transfers_max() -> usize {
    getrlimit(Resource::Nofile).current.map_or(u64::MAX, |limit| limit / 16).clamp(2, 64) as usize
}
