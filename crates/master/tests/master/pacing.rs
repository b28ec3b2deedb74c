//! Limits of the tasks of one submit: how many run at once, and how fast they start.

use muster_proto::task::Template;
use muster_proto::wire::{CancelWaiting, Cancelled, Frame};
use muster_proto::{Span, TaskId};

use crate::harness::{Harness, template};

fn assigned(harness: &mut Harness, worker: muster_proto::LinkId) -> Vec<u64> {
    let attempts = harness.take_assigned(worker);
    attempts.into_iter().map(|(task, _)| task.0).collect()
}

#[test]
fn tasks_of_a_submit_start_at_intervals() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 8);
    let interval = Span::secs(2);
    let spaced = Template {
        start_interval: Some(interval),
        ..template(0)
    };
    harness.submit_tasks(spaced, 3);
    harness.submit_tasks(template(0), 1);
    assert_eq!(assigned(&mut harness, worker), [1, 4]);
    assert_eq!(
        harness.explain(2).last().map(String::as_str),
        Some("t2 waits: the tasks of its submit start one after the other")
    );
    harness.advance(Span::secs(1));
    assert_eq!(assigned(&mut harness, worker), []);
    harness.advance(Span::secs(1));
    assert_eq!(assigned(&mut harness, worker), [2]);
    harness.advance(interval);
    assert_eq!(assigned(&mut harness, worker), [3]);
}

#[test]
fn equal_submits_have_limits_of_their_own() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 8);
    let limited = Template {
        running_max: Some(1),
        ..template(0)
    };
    for session in [7, 8] {
        let user = harness.add_user();
        harness.submit_as(user, (session, 1), limited.clone(), 2);
    }
    assert_eq!(assigned(&mut harness, worker), [1, 3]);
}

#[test]
fn only_waiting_tasks_are_cancelled_if_that_is_wanted() {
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
