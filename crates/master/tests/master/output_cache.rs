//! Tests for the output cache. After a task's outcome is delivered to the user, the cache keeps the
//! task's outputs for later tasks to read, within size and age limits.

use muster_proto::limits::{DISK_BLOCK_BYTES, OUTPUT_CACHE_AGE_MAX, UNNEEDED_GRACE};
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{Failure, OutcomeKind};
use muster_proto::{LinkId, Span, TaskId};

use crate::harness::{Harness, digest, file, template};

#[test]
fn cached_output_survives_a_restart() {
    let (mut harness, _) = master_with_delivered_tasks(u64::MAX, 1);
    // The restarted master finds the output in its store.
    harness.stored = vec![file(1)];
    let mut harness = harness.restart();
    let worker = harness.add_worker("w1", 1);
    assert!(can_read(&mut harness, worker, 1));
}

#[test]
fn oldest_outputs_are_evicted_above_the_size_limit() {
    // Each output counts as one disk block, so the cache holds two of the three.
    let (mut harness, worker) = master_with_delivered_tasks(2 * DISK_BLOCK_BYTES, 3);
    // An evicted file is deleted only after a grace period.
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [digest(1)]);
    assert_eq!([1, 2, 3].map(|task| can_read(&mut harness, worker, task)), [false, true, true]);
}

#[test]
fn cached_outputs_expire() {
    let (mut harness, worker) = master_with_delivered_tasks(u64::MAX, 1);
    harness.advance(Span(OUTPUT_CACHE_AGE_MAX.0 - 1));
    assert!(can_read(&mut harness, worker, 1));
    harness.advance(Span(1));
    assert!(!can_read(&mut harness, worker, 1));
}

#[test]
fn an_output_that_the_store_lacks_after_a_restart_is_gone() {
    let (harness, _) = master_with_delivered_tasks(u64::MAX, 1);
    // `harness.stored` is empty, so the restarted master finds no files.
    let mut harness = harness.restart();
    let worker = harness.add_worker("w1", 1);
    assert!(!can_read(&mut harness, worker, 1));
}

/// Returns a master with delivered tasks, where task `n` has produced sample file `n`, and the link
/// to its worker.
fn master_with_delivered_tasks(cache_bytes: u64, tasks: u8) -> (Harness, LinkId) {
    let mut harness = Harness::new();
    harness.master = harness.master.with_output_cache(cache_bytes);
    let worker = harness.add_worker("w1", 1);
    let user = harness.add_user();
    for task in 1..=tasks {
        harness.submit_tasks(template(0), 1);
        let attempt = harness.take_assigned(worker)[0];
        harness.finish(worker, attempt, &[task]);
        harness.finish_fetch(worker, task, FetchResult::Stored);
        harness.deliver(user, &[task.into()]);
    }
    (harness, worker)
}

/// Submits a reader of a task's output, and returns whether the reader receives the output. A
/// reader that does not run must fail with `OutputGone`.
fn can_read(harness: &mut Harness, worker: LinkId, task: u8) -> bool {
    harness.submit_reader(template(0), task.into(), task);
    let Some(reader) = harness.take_tasks(worker).pop() else {
        let kind = &harness.outcomes().pop().expect("the reader has failed").kind;
        assert!(
            matches!(kind, OutcomeKind::GivenUp(Failure::OutputGone(of, _)) if *of == TaskId(task.into()))
        );
        return false;
    };
    harness.succeed(worker, (reader.task, reader.attempt_no));
    reader.body.made_inputs()[0].files[0].file == file(task)
}
