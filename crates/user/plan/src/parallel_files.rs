//! Runs file operations in parallel to hide the latency of network file systems.

use std::sync::Mutex;

use muster_host::clock::Clock;
use muster_proto::Span;
use muster_store::helper_threads::{extend_budget, in_parallel};

/// Applies `work` to all items, and returns the results in order.
///
/// Runs sequentially until an item is slow and has blocked on IO. If the work is slow only because
/// the CPUs are busy, threads would make it slower. After a few chunks in parallel, a single item
/// is timed again, to see whether the file system is still slow.
pub fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    if items.len() <= 2 {
        return items.iter().map(work).collect();
    }
    let mut results = Vec::with_capacity(items.len());
    let mut waits_before = count_waits();
    while let Some(item) = items.get(results.len()) {
        let clock = Clock::start();
        results.push(work(item));
        if clock.now().0 > SLOW_ITEM_THRESHOLD.0 && count_waits() > waits_before {
            // Raise the process-wide limit on helper threads. Only the first call has an effect.
            extend_budget();
            // `in_parallel` borrows helper threads that the whole process shares. Call it once per
            // chunk, because threads that are busy now may be free for the next chunk.
            for chunk in items[results.len()..].chunks(4 * THREADS).take(CHUNKS_BETWEEN_TIMINGS) {
                results.extend(in_parallel(chunk, THREADS, &work));
            }
            waits_before = count_waits();
        }
    }
    results
}

/// Like [`map`], where each row holds one task's arguments. The first rows are processed
/// sequentially, so that a warning that applies to many tasks names the first task.
pub(crate) fn map_rows<T: Sync, R: Send>(rows: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (first, rest) = rows.split_at(rows.len().min(THREADS));
    let mut results = Vec::from_iter(first.iter().map(&work));
    results.extend(map(rest, work));
    results
}

/// Like [`map`], but passes the items to `work` by value.
pub fn map_owned<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let cells = Vec::from_iter(items.into_iter().map(|item| Mutex::new(Some(item))));
    map(&cells, |cell| cell.lock().ok()?.take().map(&work)).into_iter().flatten().collect()
}

/// Returns how often this thread has had to wait (its voluntary context switches).
fn count_waits() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/thread-self/status").ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?
        .trim()
        .parse()
        .ok()
}

/// How many chunks run in parallel before a single item is timed again.
const CHUNKS_BETWEEN_TIMINGS: usize = 4;
/// The time in microseconds above which an item counts as slow: about one round trip to a nearby
/// file server.
const SLOW_ITEM_THRESHOLD: Span = Span(300);
/// Maximum number of threads per call. The limit leaves helper threads free, for example for a
/// download that runs during an upload.
const THREADS: usize = 8;
