//! Runs syncs, copies and hashes in parallel on short-lived threads. A process-wide budget limits
//! the number of threads.

use std::panic::resume_unwind;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

/// Permission to run one helper thread. Returned to the budget on drop.
struct Permit;

/// Applies `work` to all items, and returns the results in order.
///
/// Uses up to `threads` threads, including the caller's. If the budget is used up or a thread
/// cannot be spawned, the caller does that share of the work itself.
pub fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    // Count from 1, because the calling thread needs no permit.
    let permits = Vec::from_iter((1..threads.min(items.len())).map_while(|_| Permit::take()));
    let process_part = &|part: &[T]| part.iter().map(&work).collect::<Vec<R>>();
    let mut parts = items.chunks(items.len().div_ceil(permits.len() + 1).max(1));
    let first = parts.next().unwrap_or_default();
    thread::scope(|scope| {
        // A failed spawn returns its part as the error, and the loop below processes that part.
        let spawn_helper = |part| {
            thread::Builder::new().spawn_scoped(scope, move || process_part(part)).map_err(|_| part)
        };
        let helpers: Vec<_> = parts.map(spawn_helper).collect();
        let mut results = process_part(first);
        for helper in helpers {
            results.extend(helper.map_or_else(process_part, |thread| {
                thread.join().unwrap_or_else(|panic| resume_unwind(panic))
            }));
        }
        results
    })
}

/// Raises the budget by eight threads, once per process. This is for client commands, which access
/// many files on slow file servers.
pub fn extend_budget() {
    static EXTENDED: Once = Once::new();
    EXTENDED.call_once(|| {
        AVAILABLE_THREADS.fetch_add(8, Relaxed);
    });
}

impl Permit {
    fn take() -> Option<Permit> {
        AVAILABLE_THREADS
            .try_update(Relaxed, Relaxed, |free| free.checked_sub(1))
            .ok()
            .map(|_| Permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        AVAILABLE_THREADS.fetch_add(1, Relaxed);
    }
}

/// The remaining thread budget. It is small because login nodes often allow a user 100 threads,
/// which five Muster processes have to share.
static AVAILABLE_THREADS: AtomicUsize = AtomicUsize::new(4);
