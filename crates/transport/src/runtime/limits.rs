//! Handles the per-user limits on threads and descriptors: retries when a limit is reached, and
//! names the limit in messages.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use super::lock;
use crate::clock::wall_ms;

/// The pause before a refused thread or descriptor is requested again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Returns the text of an error, with the limits that may have caused it.
pub fn describe(error: &io::Error) -> String {
    let value = |resource, unit: u64| {
        getrlimit(resource)
            .current
            .map_or("unlimited".to_owned(), |limit| (limit / unit).to_string())
    };
    if lacks_descriptors(error) {
        format!(
            "{error}; `ulimit -n` (open files) is {}",
            value(Resource::Nofile, 1)
        )
    } else if matches!(
        Errno::from_io_error(error),
        Some(Errno::AGAIN | Errno::NOMEM)
    ) {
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
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Warns that the process waits for a thread or descriptor, at most once a minute.
pub fn note_refusal(error: &io::Error) {
    static WARNED_MS: AtomicU64 = AtomicU64::new(0);
    if wall_ms().abs_diff(WARNED_MS.load(Ordering::Relaxed)) >= 60_000 {
        WARNED_MS.store(wall_ms(), Ordering::Relaxed);
        tracing::warn!(
            "slowing down at a limit of this account: {}",
            describe(error)
        );
    }
}

/// Logs that a limit was reached, and blocks until the next attempt. Polling is necessary because
/// the system does not signal a free thread or descriptor.
pub fn pause_after(error: &io::Error) {
    note_refusal(error);
    thread::sleep(RETRY_PAUSE);
}

/// Starts a thread like [`thread::spawn`], but blocks instead of panicking while the system refuses.
pub fn spawn_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let shared = Arc::new(Mutex::new(Some(work)));
    loop {
        let work = Arc::clone(&shared);
        match thread::Builder::new()
            .spawn(move || lock(&work).take().expect("only one thread starts")())
        {
            Ok(thread) => return thread,
            Err(error) => pause_after(&error),
        }
    }
}

/// Returns how many large files a process may receive at once. It may send twice as many streams.
///
/// A transfer has up to three descriptors, so about half of the limit stays free for connections.
pub fn transfers_max() -> usize {
    getrlimit(Resource::Nofile)
        .current
        .map_or(u64::MAX, |limit| limit / 16)
        .clamp(2, 64) as usize
}
