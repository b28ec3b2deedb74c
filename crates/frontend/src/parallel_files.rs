//! Works on several of a user's files at once, because a file server answers each call slowly.

use std::sync::Mutex;

use muster_proto::Span;
use muster_store::helper_threads::{extend_budget, in_parallel};
use muster_transport::clock::Clock;

/// Applies `work` to all items, and returns the results in order.
///
/// Threads only start once the items have proved slow. On a local disk they would cost more than
/// they save.
pub(crate) fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (clock, mut results) = (Clock::start(), Vec::with_capacity(items.len()));
    for (done, item) in items.iter().enumerate() {
        if clock.now().0 > SLOW_ITEM.0 * (done as u64 + 2) {
            extend_budget();
            // Each chunk asks for threads again, because other work may hold them for a moment.
            for chunk in items[done..].chunks(4 * THREADS) {
                results.extend(in_parallel(chunk, THREADS, &work));
            }
            break;
        }
        results.push(work(item));
    }
    results
}

/// Like [`map`], but begins in order, because warnings name the first tasks that they apply to.
pub(crate) fn map_rows<T: Sync, R: Send>(rows: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (first, rest) = rows.split_at(rows.len().min(THREADS));
    let mut results = Vec::from_iter(first.iter().map(&work));
    results.extend(map(rest, work));
    results
}

/// Like [`map`], but gives `work` the items themselves.
pub(crate) fn consume<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let cells = Vec::from_iter(items.into_iter().map(|item| Mutex::new(Some(item))));
    map(&cells, |cell| cell.lock().ok()?.take().map(&work))
        .into_iter()
        .flatten()
        .collect()
}

/// About one round trip to a nearby file server.
const SLOW_ITEM: Span = Span(300);
/// This leaves helper threads for an upload during a download, and the reverse.
const THREADS: usize = 8;
