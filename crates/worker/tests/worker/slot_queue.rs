//! Tests of slot queues. To avoid idle time between very short executions, the worker queues
//! further executions in a busy slot. The worker recalls a queued execution that could start sooner
//! in another slot.
//!
//! `template(1, &[9])` requests one core and input file 9. `end_execution(execution, None)`
//! confirms that an execution was recalled before it started. `summarize_reports` returns the pair
//! (finished attempts, lost attempts).

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{LinkId, Span};
use muster_worker::ExecutionId;

use crate::harness::{
    Harness, KILLED, StartedExecution, digest, first, success_after, summarize_reports, template,
};

/// Creates a four-core worker that has finished task 1 in 1 ms, and assigns it `tasks` one-core
/// tasks, numbered from 2. Also returns the executions that it started or queued.
///
/// Task `n` gets execution `n`. Executions 2 to 5 occupy the four slots. Execution 6 is queued
/// behind execution 2, execution 7 behind execution 3, and so on.
fn worker_with_short_executions(tasks: u64) -> (Harness, LinkId, Vec<StartedExecution>) {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1)]);
    let (execution, _) = harness.take_started()[0];
    harness.end_execution(execution, success_after(Span::millis(1), Vec::new()));
    let attempts: Vec<_> = (2..2 + tasks).map(first).collect();
    harness.assign(link, &template(1, &[]), &attempts);
    let executions = harness.take_started_or_queued();
    (harness, link, executions)
}

#[test]
fn no_execution_is_queued_before_executions_are_known_to_be_short() {
    let (mut harness, link) = Harness::linked();
    let tasks: Vec<_> = (1..=9).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    assert_eq!(harness.take_started().len(), 4);
}

#[test]
fn short_executions_are_queued_evenly_in_all_slots() {
    let (_, _, executions) = worker_with_short_executions(10);
    let after: Vec<_> = executions
        .iter()
        .map(|(execution, after, _)| (execution.0, after.map(|ahead| ahead.0)))
        .collect();
    // Each pair is (execution, the execution that it is queued behind).
    let running = [(2, None), (3, None), (4, None), (5, None)];
    let queued =
        [(6, Some(2)), (7, Some(3)), (8, Some(4)), (9, Some(5)), (10, Some(6)), (11, Some(7))];
    assert_eq!(after, [&running[..], &queued[..]].concat());
}

#[test]
fn the_first_queued_execution_takes_the_slot_of_an_execution_that_ends() {
    let (mut harness, link, _) = worker_with_short_executions(6);
    harness.end_execution(ExecutionId(2), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.take_started_or_queued(), [], "a queued run needs no second start command");
    harness.end_execution(ExecutionId(6), success_after(Span::millis(1), Vec::new()));
    for execution in [3, 4, 5, 7] {
        harness.end_execution(ExecutionId(execution), success_after(Span::millis(1), Vec::new()));
    }
    // Task 1 and the six short tasks have all finished.
    assert_eq!(summarize_reports(&harness.take_frames(link)).0.len(), 7);
}

#[test]
fn tasks_with_fast_abort_or_different_resources_are_not_queued() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1)]);
    harness.end_execution(ExecutionId(1), success_after(Span::millis(1), Vec::new()));
    let mut fast_abort_template = template(2, &[]);
    fast_abort_template.policy.fast_abort_percent = Some(300);
    harness.assign(link, &fast_abort_template, &[first(2), first(3), first(4)]);
    // Task 1 has run, and tasks 2 and 3 fill the cores. Task 4 is not queued, because fast abort
    // (of unusually slow attempts) needs a report of its start.
    assert_eq!(harness.take_started().len(), 1 + 2);

    let (mut harness, link, _) = worker_with_short_executions(4);
    // A two-core task is not queued behind one-core executions.
    harness.assign(link, &template(2, &[]), &[first(20)]);
    assert_eq!(harness.take_started_or_queued(), []);
}

#[test]
fn an_execution_that_is_queued_for_long_is_recalled_and_starts_elsewhere() {
    let (mut harness, link, _) = worker_with_short_executions(5);
    // An execution may stay queued for 20 ms.
    harness.now = harness.now + Span::millis(21);
    harness.end_execution(ExecutionId(3), success_after(Span::millis(22), Vec::new()));
    assert_eq!(harness.recalled, [ExecutionId(6)]);
    harness.end_execution(ExecutionId(6), None);
    let restarted = harness.take_started_or_queued();
    assert_eq!(
        restarted,
        [(ExecutionId(7), None, first(6))],
        "the recalled attempt starts in the free slot"
    );
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, []);
}

#[test]
fn a_free_slot_takes_the_last_queued_execution() {
    let (mut harness, _, _) = worker_with_short_executions(6);
    harness.end_execution(ExecutionId(4), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [ExecutionId(7)]);
    harness.end_execution(ExecutionId(5), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [ExecutionId(7), ExecutionId(6)], "each is recalled once");
    // The recall comes too late: execution 7 has started, and ends normally.
    harness.end_execution(ExecutionId(3), success_after(Span::millis(1), Vec::new()));
    harness.end_execution(ExecutionId(7), success_after(Span::millis(1), Vec::new()));
    harness.end_execution(ExecutionId(6), None);
    assert_eq!(harness.take_started_or_queued().len(), 1);
}

#[test]
fn nothing_is_queued_behind_a_recalled_execution() {
    let (mut harness, link, _) = worker_with_short_executions(5);
    harness.end_execution(ExecutionId(4), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [ExecutionId(6)]);
    let tasks: Vec<_> = (7..=14).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    let started = harness.take_started_or_queued();
    assert_eq!(started.len(), 8);
    let has_follower =
        |execution: u64| started.iter().any(|(_, after, _)| *after == Some(ExecutionId(execution)));
    // Until the recall is confirmed, it is unknown whether execution 6 is still queued behind
    // execution 2. No execution can therefore be queued behind either of them.
    assert!(!has_follower(6) && !has_follower(2) && has_follower(3), "{started:?}");
}

#[test]
fn a_cancelled_execution_leaves_its_queue_and_the_others_keep_their_order() {
    let (mut harness, link, _) = worker_with_short_executions(12);
    // One slot has the executions 2, 6 and 10, in that order.
    harness.cancel(link, &[first(6)]);
    assert_eq!(harness.killed, [ExecutionId(6)]);
    harness.end_execution(ExecutionId(6), KILLED);
    harness.end_execution(ExecutionId(2), success_after(Span::millis(1), Vec::new()));
    harness.end_execution(ExecutionId(10), success_after(Span::millis(1), Vec::new()));
    let (ran, lost) = summarize_reports(&harness.take_frames(link));
    assert!(ran.iter().any(|(tried, _)| *tried == first(10)));
    assert_eq!(lost, []);
}

#[test]
fn the_inputs_of_a_cancelled_queued_execution_are_kept_until_it_has_ended() {
    let (mut harness, link, _) = worker_with_short_executions(4);
    harness.assign(link, &template(1, &[9]), &[first(6)]);
    harness.finish_fetch(link, 9, FetchResult::Stored);
    assert_eq!(harness.take_started_or_queued().len(), 1, "task 6 is queued");
    harness.assign(link, &template(1, &[8]), &[first(7)]);
    harness.cancel(link, &[first(6)]);
    // A full disk evicts every unneeded file.
    harness.finish_fetch(link, 8, FetchResult::DiskFull);
    assert!(
        !harness.deleted_files.contains(&digest(9)),
        "the input is kept while the run may still start"
    );
    harness.end_execution(ExecutionId(6), KILLED);
    harness.finish_fetch(link, 8, FetchResult::DiskFull);
    assert!(harness.deleted_files.contains(&digest(9)));
}

#[test]
fn all_executions_of_a_failed_slot_can_be_lost_in_any_order() {
    let (mut harness, link, _) = worker_with_short_executions(8);
    for execution in [2, 6] {
        harness.end_execution(ExecutionId(execution), AttemptEnd::Lost(Loss::WorkerFault));
    }
    let lost = summarize_reports(&harness.take_frames(link)).1;
    assert_eq!(lost, [(first(2), Loss::WorkerFault), (first(6), Loss::WorkerFault)]);
}
