//! Tests for a submit's limits on how many of its tasks run at once and on the interval between
//! their starts.

use muster_proto::machine::Input;
use muster_proto::reason::WaitCause;
use muster_proto::submit::SubmitKey;
use muster_proto::task::Template;
use muster_proto::wire::{CancelWaiting, Cancelled, Frame, Speculate};
use muster_proto::{Span, TaskId};
use muster_testkit::samples::first;

use crate::harness::{Harness, MASTER, template};

fn take_assigned_ids(harness: &mut Harness, worker: muster_proto::LinkId) -> Vec<u64> {
    let attempts = harness.take_assigned(worker);
    attempts.into_iter().map(|(task, _)| task.0).collect()
}

#[test]
fn tasks_of_a_submit_start_at_intervals() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 8);
    let interval = Span::secs(2);
    let paced = Template { start_interval: Some(interval), ..template(0) };
    harness.submit_tasks(paced, 3);
    harness.submit_tasks(template(0), 1);
    // Tasks 2 and 3 wait for the interval. Task 4 belongs to the submit that has no interval.
    assert_eq!(take_assigned_ids(&mut harness, worker), [1, 4]);
    assert_eq!(harness.wait_cause(2), Some(WaitCause::Paced));
    // The interval begins when the first task starts, not when it is assigned.
    harness.advance(Span::secs(60));
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    harness.start(worker, &[first(1)]);
    harness.advance(Span::secs(1));
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    harness.advance(Span::secs(1));
    assert_eq!(take_assigned_ids(&mut harness, worker), [2]);
    harness.start(worker, &[first(2)]);
    harness.advance(interval);
    assert_eq!(take_assigned_ids(&mut harness, worker), [3]);
}

#[test]
fn identical_submits_have_separate_limits() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 8);
    let limited = Template { running_max: Some(1), ..template(0) };
    for session in [7, 8] {
        let user = harness.add_user();
        harness.submit_as(user, session, 1, limited.clone(), 2);
    }
    assert_eq!(take_assigned_ids(&mut harness, worker), [1, 3]);
}

#[test]
fn cancel_waiting_spares_running_tasks() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 2);
    harness.submit_tasks(template(0), 5);
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts.len(), 2);
    let user = harness.add_user();
    let ranges = vec![(TaskId(1), TaskId(9))];
    harness.receive(user, CancelWaiting { ranges });
    harness.tick();
    let frames = harness.take_frames(user);
    assert_eq!(frames, [Frame::from(Cancelled { count: 3 })]);
    harness.succeed(worker, attempts[0]);
    let outcomes = harness.outcomes().into_iter();
    assert_eq!(outcomes.filter(|outcome| outcome.is_done()).count(), 1);
}

#[test]
fn interval_begins_at_a_result_or_disconnect_if_no_start_was_reported() {
    for is_disconnected in [false, true] {
        let mut harness = Harness::new();
        let slow = harness.add_worker("w1", 1);
        let other = harness.add_worker("w2", 1);
        harness.submit_tasks(paced_template(), 2);
        harness.now = harness.now + Span::secs(60);
        if is_disconnected {
            harness.disconnect(slow);
        } else {
            // Offer no cores, so that task 2 must go to the other worker.
            harness.offer(slow, 0);
            harness.succeed(slow, first(1));
        }
        assert_eq!(take_assigned_ids(&mut harness, other), []);
        harness.advance(Span::secs(2));
        assert_eq!(take_assigned_ids(&mut harness, other), [2]);
    }
}

#[test]
fn the_interval_holds_for_the_next_template_of_a_submit() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 8);
    harness.submit_tasks(paced_template(), 1);
    harness.succeed(worker, first(1));
    harness.take_frames(worker);

    // The template differs, but it has the same `SubmitKey`, so it continues the same submit.
    harness.submit_tasks(Template { category: "other".to_owned(), ..paced_template() }, 1);

    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    harness.advance(Span::secs(2));
    assert_eq!(take_assigned_ids(&mut harness, worker), [2]);
}

#[test]
fn a_speculative_execution_at_a_site_counts_for_the_limit() {
    for (running_max, is_permitted) in [(1, false), (2, true)] {
        let mut harness = Harness::new();
        let site = harness.add_foreman("f1");
        harness.submit_tasks(Template { running_max: Some(running_max), ..template(0) }, 2);
        harness.take_frames(site);

        // Task 1 runs at the site. A limit of 1 forbids its copy. A limit of 2 permits the copy,
        // which then uses up the limit. Either way, task 2 must wait.
        harness.receive(site, speculation_request());
        let worker = harness.add_worker("w1", 1);

        assert_eq!(take_assigned_ids(&mut harness, worker), []);
        assert_eq!(harness.take_frames(site).contains(&speculation_request().into()), is_permitted);
    }
}

#[test]
fn the_interval_after_a_speculative_execution_at_a_site_begins_with_its_start() {
    let mut harness = Harness::new();
    let site = harness.add_foreman("f1");
    harness.submit_tasks(paced_template(), 2);
    harness.start(site, &[first(1)]);
    harness.advance(Span::secs(2));
    harness.receive(site, speculation_request());
    let worker = harness.add_worker("w1", 1);

    harness.advance(Span::secs(60));
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    // This second start report is for the speculative execution.
    harness.start(site, &[first(1)]);
    harness.advance(Span::secs(2));
    assert_eq!(take_assigned_ids(&mut harness, worker), [2]);
}

#[test]
fn draining_master_becomes_idle_although_a_recall_is_due() {
    let mut harness = Harness::new();
    harness.add_foreman("f1");
    harness.submit_tasks(template(0), 1);
    harness.add_worker("w1", 1);
    harness.advance(Span::secs(1));

    // The master would soon recall the task from the site for the idle worker, but it shuts down.
    harness.input(Input::Drain);
    harness.advance(Span::secs(600));

    assert!(harness.master.is_drained());
}

fn paced_template() -> Template {
    Template {
        start_interval: Some(Span::secs(2)),
        submit: Some(SubmitKey([1; 16])),
        ..template(0)
    }
}

/// Returns a site's request for a speculative execution of task 1. The master permits the execution
/// by sending the same frame back.
fn speculation_request() -> Speculate {
    Speculate { master: MASTER, attempts: vec![first(1)] }
}
