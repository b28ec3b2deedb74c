//! Spreads syncs, copies and hashes over a few short-lived threads. All callers share one budget.

use std::panic::resume_unwind;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

/// Permission to run one helper thread. Returned to the budget on drop.
struct Permit;

/// Applies `work` to all items, and returns the results in order.
///
/// Up to `threads` threads take part, including the caller. The caller does the rest of the work if
/// the budget is spent or the system refuses a thread.
pub fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let permits = Vec::from_iter((1..threads.min(items.len())).map_while(|_| Permit::take()));
    let each = &|part: &[T]| part.iter().map(&work).collect::<Vec<R>>();
    let mut parts = items.chunks(items.len().div_ceil(permits.len() + 1).max(1));
    let first = parts.next().unwrap_or_default();
    thread::scope(|scope| {
        let start = |part| {
            thread::Builder::new()
                .spawn_scoped(scope, move || each(part))
                .map_err(|_| part)
        };
        let others: Vec<_> = parts.map(start).collect();
        let mut results = each(first);
        for other in others {
            results.extend(other.map_or_else(each, |thread| {
                thread.join().unwrap_or_else(|panic| resume_unwind(panic))
            }));
        }
        results
    })
}

/// Adds threads for a user's command, which works on many separate files of a slow file server.
pub fn extend_budget() {
    static EXTENDED: Once = Once::new();
    EXTENDED.call_once(|| {
        FREE.fetch_add(8, Relaxed);
    });
}

impl Permit {
    fn take() -> Option<Permit> {
        FREE.fetch_update(Relaxed, Relaxed, |free| free.checked_sub(1))
            .ok()
            .map(|_| Permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        FREE.fetch_add(1, Relaxed);
    }
}

/// The remaining thread budget. It is small because login nodes often allow a user 100 threads,
/// which five Muster processes have to share.
static FREE: AtomicUsize = AtomicUsize::new(4);
