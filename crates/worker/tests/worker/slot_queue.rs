//! Tests of slot queues. To avoid idle time between very short runs, the worker queues further runs
//! in a busy slot. The worker recalls a queued run that could start sooner in another slot.
//!
//! `template(1, &[9])` requests one core and input file 9. `end_run(run, None)` confirms that a run
//! was recalled before it started. `summarize_reports` returns the pair (finished attempts, lost
//! attempts).

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::{LinkId, Span};
use muster_worker::RunId;

use crate::harness::{
    Harness, KILLED, StartedRun, digest, first, success_after, summarize_reports, template,
};

/// Creates a four-core worker that has finished task 1 in 1 ms, and assigns it `tasks` one-core
/// tasks, numbered from 2. Also returns the runs that it started or queued.
///
/// Task `n` gets run `n`. Runs 2 to 5 occupy the four slots. Run 6 is queued behind run 2, run 7
/// behind run 3, and so on.
fn worker_with_short_runs(tasks: u64) -> (Harness, LinkId, Vec<StartedRun>) {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1)]);
    let (run, _) = harness.take_started()[0];
    harness.end_run(run, success_after(Span::millis(1), Vec::new()));
    let attempts: Vec<_> = (2..2 + tasks).map(first).collect();
    harness.assign(link, &template(1, &[]), &attempts);
    let runs = harness.take_started_or_queued();
    (harness, link, runs)
}

#[test]
fn no_run_is_queued_before_runs_are_known_to_be_short() {
    let (mut harness, link) = Harness::linked();
    let tasks: Vec<_> = (1..=9).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    assert_eq!(harness.take_started().len(), 4);
}

#[test]
fn short_runs_are_queued_evenly_in_all_slots() {
    let (_, _, runs) = worker_with_short_runs(10);
    let after: Vec<_> =
        runs.iter().map(|(run, after, _)| (run.0, after.map(|ahead| ahead.0))).collect();
    // Each pair is (run, the run that it is queued behind).
    let running = [(2, None), (3, None), (4, None), (5, None)];
    let queued =
        [(6, Some(2)), (7, Some(3)), (8, Some(4)), (9, Some(5)), (10, Some(6)), (11, Some(7))];
    assert_eq!(after, [&running[..], &queued[..]].concat());
}

#[test]
fn the_first_queued_run_takes_the_slot_of_a_run_that_ends() {
    let (mut harness, link, _) = worker_with_short_runs(6);
    harness.end_run(RunId(2), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.take_started_or_queued(), [], "a queued run needs no second start command");
    harness.end_run(RunId(6), success_after(Span::millis(1), Vec::new()));
    for run in [3, 4, 5, 7] {
        harness.end_run(RunId(run), success_after(Span::millis(1), Vec::new()));
    }
    // Task 1 and the six short tasks have all finished.
    assert_eq!(summarize_reports(&harness.take_frames(link)).0.len(), 7);
}

#[test]
fn tasks_with_fast_abort_or_different_resources_are_not_queued() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1)]);
    harness.end_run(RunId(1), success_after(Span::millis(1), Vec::new()));
    let mut fast_abort_template = template(2, &[]);
    fast_abort_template.policy.fast_abort_percent = Some(300);
    harness.assign(link, &fast_abort_template, &[first(2), first(3), first(4)]);
    // Task 1 has run, and tasks 2 and 3 fill the cores. Task 4 is not queued, because fast abort
    // (of unusually slow attempts) needs a report of its start.
    assert_eq!(harness.take_started().len(), 1 + 2);

    let (mut harness, link, _) = worker_with_short_runs(4);
    // A two-core task is not queued behind one-core runs.
    harness.assign(link, &template(2, &[]), &[first(20)]);
    assert_eq!(harness.take_started_or_queued(), []);
}

#[test]
fn a_run_that_is_queued_for_long_is_recalled_and_starts_elsewhere() {
    let (mut harness, link, _) = worker_with_short_runs(5);
    // A run may stay queued for 20 ms.
    harness.now = harness.now + Span::millis(21);
    harness.end_run(RunId(3), success_after(Span::millis(22), Vec::new()));
    assert_eq!(harness.recalled, [RunId(6)]);
    harness.end_run(RunId(6), None);
    let restarted = harness.take_started_or_queued();
    assert_eq!(
        restarted,
        [(RunId(7), None, first(6))],
        "the recalled attempt starts in the free slot"
    );
    assert_eq!(summarize_reports(&harness.take_frames(link)).1, []);
}

#[test]
fn a_free_slot_takes_the_last_queued_run() {
    let (mut harness, _, _) = worker_with_short_runs(6);
    harness.end_run(RunId(4), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [RunId(7)]);
    harness.end_run(RunId(5), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [RunId(7), RunId(6)], "each is recalled once");
    // The recall comes too late: run 7 has started, and ends normally.
    harness.end_run(RunId(3), success_after(Span::millis(1), Vec::new()));
    harness.end_run(RunId(7), success_after(Span::millis(1), Vec::new()));
    harness.end_run(RunId(6), None);
    assert_eq!(harness.take_started_or_queued().len(), 1);
}

#[test]
fn nothing_is_queued_behind_a_recalled_run() {
    let (mut harness, link, _) = worker_with_short_runs(5);
    harness.end_run(RunId(4), success_after(Span::millis(1), Vec::new()));
    assert_eq!(harness.recalled, [RunId(6)]);
    let tasks: Vec<_> = (7..=14).map(first).collect();
    harness.assign(link, &template(1, &[]), &tasks);
    let started = harness.take_started_or_queued();
    assert_eq!(started.len(), 8);
    let has_follower = |run: u64| started.iter().any(|(_, after, _)| *after == Some(RunId(run)));
    // Until the recall is confirmed, it is unknown whether run 6 is still queued behind run 2. No
    // run can therefore be queued behind either of them.
    assert!(!has_follower(6) && !has_follower(2) && has_follower(3), "{started:?}");
}

#[test]
fn a_cancelled_run_leaves_its_queue_and_the_others_keep_their_order() {
    let (mut harness, link, _) = worker_with_short_runs(12);
    // One slot has the runs 2, 6 and 10, in that order.
    harness.cancel(link, &[first(6)]);
    assert_eq!(harness.killed, [RunId(6)]);
    harness.end_run(RunId(6), KILLED);
    harness.end_run(RunId(2), success_after(Span::millis(1), Vec::new()));
    harness.end_run(RunId(10), success_after(Span::millis(1), Vec::new()));
    let (ran, lost) = summarize_reports(&harness.take_frames(link));
    assert!(ran.iter().any(|(tried, _)| *tried == first(10)));
    assert_eq!(lost, []);
}

#[test]
fn the_inputs_of_a_cancelled_queued_run_are_kept_until_it_has_ended() {
    let (mut harness, link, _) = worker_with_short_runs(4);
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
    harness.end_run(RunId(6), KILLED);
    harness.finish_fetch(link, 8, FetchResult::DiskFull);
    assert!(harness.deleted_files.contains(&digest(9)));
}

#[test]
fn all_runs_of_a_failed_slot_can_be_lost_in_any_order() {
    let (mut harness, link, _) = worker_with_short_runs(8);
    for run in [2, 6] {
        harness.end_run(RunId(run), AttemptEnd::Lost(Loss::WorkerFault));
    }
    let lost = summarize_reports(&harness.take_frames(link)).1;
    assert_eq!(lost, [(first(2), Loss::WorkerFault), (first(6), Loss::WorkerFault)]);
}
