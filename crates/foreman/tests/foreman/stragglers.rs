//! Tests for speculative executions: if the user enables them, a slow task is started a second time
//! on another worker.

use muster_proto::limits::WORKER_GRACE;
use muster_proto::machine::FetchResult;
use muster_proto::outcome::Loss;
use muster_proto::wire::Started;
use muster_proto::{LinkId, Span};

use crate::harness::{Harness, MASTER, first, summarize};

/// Returns a foreman that runs task 11 twice, and the links to its master, to the worker `slow` and
/// to the worker `quick`.
///
/// Tasks 1 to 10 take 1 s each. After 3 s on `slow`, task 11 has exceeded 200% of that time, so the
/// foreman also starts it on `quick`.
fn site_with_speculative_execution() -> (Harness, LinkId, LinkId, LinkId) {
    let mut harness = Harness::new();
    harness.template.policy.fast_abort_percent = Some(200);
    harness.template.speculation = true;
    let master = harness.connect_parent("m1");
    let slow = harness.add_worker("slow", 11);
    let attempts: Vec<_> = (1..=11).map(first).collect();
    harness.assign(master, MASTER, 1, &attempts, &[]);
    (1..=10).for_each(|task| harness.finish(slow, first(task), &[]));
    let quick = harness.add_worker("quick", 1);
    let started = Started { master: MASTER, attempts: vec![first(11)] };
    harness.receive(slow, started);
    harness.advance(Span::secs(3));
    assert_eq!(summarize(&harness.take_frames(quick)).assigned, [first(11)]);
    assert_eq!(summarize(&harness.take_frames(slow)).cancelled, []);
    harness.take_frames(master);
    (harness, master, slow, quick)
}

#[test]
fn first_result_wins_and_the_other_execution_is_cancelled() {
    for speculative_wins in [false, true] {
        let (mut harness, master, slow, quick) = site_with_speculative_execution();
        let (winner, loser) = if speculative_wins { (quick, slow) } else { (slow, quick) };
        // The winner reports output file 1, and the loser later reports output file 2.
        harness.finish(winner, first(11), &[1]);
        let summary = summarize(&harness.take_frames(loser));
        assert_eq!(summary.cancelled, [first(11)]);
        harness.finish(loser, first(11), &[2]);
        let summary = summarize(&harness.take_frames(loser));
        assert_eq!(summary.cancelled, [first(11)], "the second result is rejected");
        harness.finish_fetch(winner, 1, FetchResult::Stored);
        let summary = summarize(&harness.take_frames(winner));
        assert_eq!(summary.acked, [first(11)]);
        let summary = summarize(&harness.take_frames(master));
        assert_eq!((summary.ran, summary.lost), (vec![first(11)], vec![]));
    }
}

#[test]
fn task_is_lost_only_when_both_executions_are_lost() {
    let (mut harness, master, slow, quick) = site_with_speculative_execution();
    harness.disconnect(slow);
    harness.advance(WORKER_GRACE);
    assert_eq!(summarize(&harness.take_frames(master)).lost, []);
    harness.lose(quick, first(11), Loss::Evicted);
    let summary = summarize(&harness.take_frames(master));
    assert_eq!(summary.lost, [(first(11), Loss::Evicted)]);
}

#[test]
fn a_lost_speculative_execution_changes_nothing() {
    let (mut harness, master, slow, quick) = site_with_speculative_execution();
    harness.lose(quick, first(11), Loss::Evicted);
    harness.finish(slow, first(11), &[]);
    let summary = summarize(&harness.take_frames(master));
    assert_eq!((summary.ran, summary.lost), (vec![first(11)], vec![]));
}

#[test]
fn a_cancelled_task_ends_at_both_workers() {
    let (mut harness, master, slow, quick) = site_with_speculative_execution();
    harness.cancel(master, MASTER, &[first(11)]);
    for worker in [slow, quick] {
        let summary = summarize(&harness.take_frames(worker));
        assert_eq!(summary.cancelled, [first(11)]);
    }
}

#[test]
fn a_task_that_is_being_returned_gets_no_speculative_execution() {
    let mut harness = Harness::new();
    harness.template.policy.fast_abort_percent = Some(200);
    (harness.template.speculation, harness.template.checkpoint) = (true, true);
    let master = harness.connect_parent("m1");
    let slow = harness.add_worker("slow", 11);
    harness.assign(master, MASTER, 1, &Vec::from_iter((1..=11).map(first)), &[]);
    (1..=10).for_each(|task| harness.finish(slow, first(task), &[]));
    let quick = harness.add_worker("quick", 1);
    let attempts = vec![first(11)];
    harness.receive(slow, Started { master: MASTER, attempts: attempts.clone() });

    // The master asks for task 11 back before the task counts as slow.
    harness.receive(master, muster_proto::wire::Vacate { master: MASTER, attempts });
    harness.advance(Span::secs(3));

    assert_eq!(harness.take_summary(quick).assigned, []);
}
