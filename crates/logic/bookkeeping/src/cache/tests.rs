//! Tests for the file cache's index. A file cannot be evicted while it is pinned (a task or result
//! needs it) or retained (a master wants it kept). `request` pins a file for a task, and `release`
//! removes that pin. `check` asserts the cache's invariants.

use super::*;
use muster_proto::{MasterId, TaskId};

/// The network link over which missing files are fetched.
const LINK: LinkId = LinkId(1);

fn task(n: u64) -> TaskKey {
    TaskKey { master: MasterId(1), task: TaskId(n) }
}

fn file(n: u8) -> FileRef {
    FileRef { digest: Digest([n; 32]), bytes: 10 }
}

#[test]
fn a_file_that_many_tasks_need_is_fetched_once() {
    let mut cache = Cache::new(10 * DISK_BLOCK_BYTES, []);
    assert_eq!(cache.request(task(1), file(1), Some(LINK)), InputState::ToFetch);
    assert_eq!(cache.request(task(2), file(1), Some(LINK)), InputState::Fetching);
    assert_eq!(
        cache.finish_fetch(LINK, file(1).digest, FetchResult::Stored),
        FetchCompletion::Stored(vec![task(1), task(2)])
    );
    assert_eq!(cache.request(task(3), file(1), Some(LINK)), InputState::Available);
    for n in 1..=3 {
        assert_eq!(cache.pinned_count(), 1);
        cache.release(task(n), file(1).digest);
        cache.check();
    }
    assert_eq!(cache.pinned_count(), 0);
    assert!(cache.is_stored(file(1).digest), "an unpinned file stays until its space is needed");
}

#[test]
fn eviction_is_lru_and_skips_pinned_files() {
    let mut cache = Cache::new(2 * DISK_BLOCK_BYTES, [file(1), file(2)]);
    cache.request(task(1), file(1), None);
    cache.insert_pinned(file(3));
    cache.check();
    assert_eq!(cache.evict(), [file(2).digest]);
    cache.insert_pinned(file(4));
    assert_eq!(cache.evict(), [], "all remaining files are pinned");
    cache.release(task(1), file(1).digest);
    assert_eq!(cache.evict(), [file(1).digest]);
    cache.check();
}

#[test]
fn a_retained_file_is_neither_evicted_nor_counted_as_needed() {
    let mut cache = Cache::new(0, []);
    cache.insert_pinned(file(1));
    cache.begin_retention(file(1));
    cache.begin_retention(file(1));
    cache.unpin(file(1).digest);
    cache.check();
    assert_eq!((cache.pinned_count(), cache.bytes_needed()), (0, 0));
    cache.end_retention(file(1).digest);
    assert_eq!(cache.evict_all(), [], "one retention is left");
    assert_eq!(cache.request(task(1), file(1), Some(LINK)), InputState::Available);
    cache.end_retention(file(1).digest);
    cache.check();
    assert_eq!(cache.evict(), [], "task 1 still pins the file");
    cache.release(task(1), file(1).digest);
    assert_eq!(cache.evict(), [file(1).digest]);
    cache.check();
}

#[test]
fn a_damaged_file_is_fetched_again_only_while_it_is_needed() {
    let mut cache = Cache::new(10 * DISK_BLOCK_BYTES, [file(1), file(2)]);
    assert_eq!(cache.request(task(1), file(1), Some(LINK)), InputState::Available);
    // Task 1 needs file 1, so its 10 bytes must be fetched again. No task needs file 2.
    assert_eq!(cache.mark_missing(file(1).digest, Some(LINK)), Some(10));
    assert_eq!(cache.mark_missing(file(2).digest, Some(LINK)), None);
    cache.check();
    assert_eq!(cache.request(task(2), file(1), Some(LINK)), InputState::Fetching);
    assert_eq!(cache.request(task(2), file(2), Some(LINK)), InputState::ToFetch);
    // Only task 2 is waiting, because task 1 requested file 1 while it was still available.
    let expected = FetchCompletion::Stored(vec![task(2)]);
    assert_eq!(cache.finish_fetch(LINK, file(1).digest, FetchResult::Stored), expected);
    cache.check();
    cache.release(task(1), file(1).digest);
    cache.release(task(2), file(1).digest);
    cache.release(task(2), file(2).digest);
    assert_eq!(cache.pinned_count(), 0);
    cache.check();
}

#[test]
fn fetches_resume_on_the_next_link() {
    let mut cache = Cache::new(10 * DISK_BLOCK_BYTES, []);
    cache.request(task(1), file(1), Some(LINK));
    cache.request(task(2), file(2), Some(LINK));
    cache.disconnect(LINK);
    assert_eq!(
        cache.finish_fetch(LINK, file(1).digest, FetchResult::Failed),
        FetchCompletion::Ignored,
        "a fetch result from the lost link is ignored"
    );
    // File 2 is no longer needed, so only file 1 is fetched over the new link.
    cache.release(task(2), file(2).digest);
    assert_eq!(cache.reconnect(LinkId(2), |_| true), [file(1)]);
    // The cache gives up after three failures. `Retry` lists the tasks that must go back to
    // waiting, and task 1 never stopped waiting.
    assert_eq!(
        cache.finish_fetch(LinkId(2), file(1).digest, FetchResult::Failed),
        FetchCompletion::Retry(vec![])
    );
    assert_eq!(
        cache.finish_fetch(LinkId(2), file(1).digest, FetchResult::Failed),
        FetchCompletion::Retry(vec![])
    );
    assert_eq!(
        cache.finish_fetch(LinkId(2), file(1).digest, FetchResult::Failed),
        FetchCompletion::Failed(vec![task(1)])
    );
    cache.release(task(1), file(1).digest);
    cache.check();
    assert_eq!(cache.pinned_count(), 0);
}

/// A file is streaming if it is passed on while it is still arriving, so tasks need not wait for
/// it. `start_streaming` returns the tasks that stop waiting. `Retry` and `disconnect` list the
/// tasks that must wait again.
#[test]
fn tasks_wait_again_when_a_file_stops_streaming() {
    let mut cache = Cache::new(10 * DISK_BLOCK_BYTES, []);
    cache.request(task(1), file(1), Some(LINK));
    assert_eq!(cache.start_streaming(file(1).digest), [task(1)]);
    assert_eq!(cache.request(task(2), file(1), Some(LINK)), InputState::Available);
    assert_eq!(
        cache.finish_fetch(LINK, file(1).digest, FetchResult::Failed),
        FetchCompletion::Retry(vec![task(1), task(2)])
    );
    assert_eq!(cache.request(task(3), file(1), Some(LINK)), InputState::Fetching);
    cache.start_streaming(file(1).digest);
    assert_eq!(cache.disconnect(LINK), [task(1), task(2), task(3)]);
    assert_eq!(
        cache.start_streaming(file(1).digest),
        [],
        "a file cannot stream while its link is down"
    );
    assert_eq!(cache.reconnect(LinkId(2), |_| true), [file(1)]);
    cache.start_streaming(file(1).digest);
    cache.release(task(2), file(1).digest);
    assert_eq!(
        cache.finish_fetch(LinkId(2), file(1).digest, FetchResult::Absent),
        FetchCompletion::Failed(vec![task(1), task(3)])
    );
    cache.release(task(1), file(1).digest);
    cache.release(task(3), file(1).digest);
    cache.check();
    assert_eq!(cache.bytes_of(file(1).digest), None);
}

#[test]
fn small_files_are_rounded_up_to_a_disk_block() {
    let mut cache = Cache::new(3 * DISK_BLOCK_BYTES + 100, (1..=50).map(file));
    // Each of the 50 files has 10 bytes but takes a whole block, so only 3 fit.
    assert_eq!(cache.evict().len(), 47);
    assert_eq!((cache.status().files, cache.status().bytes), (3, 30));
}

#[test]
fn retention_survives_the_loss_of_a_file() {
    let mut cache = Cache::new(0, []);
    cache.begin_retention(file(1));
    cache.mark_missing(file(1).digest, None);

    // The lost file is stored again.
    cache.insert_pinned(file(1));
    cache.unpin(file(1).digest);

    assert_eq!(cache.evict_all(), []);
    cache.end_retention(file(1).digest);
    assert_eq!(cache.evict_all(), [file(1).digest]);
}

#[test]
fn output_identical_to_a_pending_input_is_evictable_once_released() {
    let mut cache = Cache::new(0, []);
    cache.request(task(1), file(1), None);
    // While task 1 waits for its input, another task produces the same file.
    cache.insert_pinned(file(1));

    cache.release(task(1), file(1).digest);
    cache.unpin(file(1).digest);

    cache.check();
    assert_eq!(cache.evict(), [file(1).digest]);
}

#[test]
fn cache_limits_its_number_of_files() {
    for (bytes, limit) in
        [(SMALL_FILE_BYTES_MAX, CACHE_FILES_MAX), (SMALL_FILE_BYTES_MAX + 1, CACHE_LARGE_FILES_MAX)]
    {
        let file = |number: usize| {
            let mut digest = Digest([0; 32]);
            digest.0[..8].copy_from_slice(&(number as u64).to_le_bytes());
            FileRef { digest, bytes }
        };
        let mut cache = Cache::new(1 << 50, (0..limit + 2).map(file));

        assert_eq!(cache.evict(), [file(0).digest, file(1).digest]);
    }
}
