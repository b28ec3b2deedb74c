//! Tests for graceful cancellation (`StopTasks`), which lets running tasks save their state.

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, OutcomeKind};
use muster_proto::wire::{Frame, Stop, StopTasks};
use muster_proto::{AttemptNo, LinkId, Span, TaskId};

use crate::harness::{Harness, MASTER, cancelled, ran, report, template};

/// Submits three tasks, of which two start, and asks to stop them all. Returns the user's link, the
/// worker's link and the running attempts.
fn stop_running(harness: &mut Harness) -> (LinkId, LinkId, Vec<(TaskId, AttemptNo)>) {
    // `template(3)` allows three retries, which a stopped task must not use.
    harness.submit_tasks(template(3), 3);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    let user = harness.add_user();
    let ranges = vec![(TaskId(1), TaskId(3))];
    harness.receive(user, StopTasks { ranges });
    harness.tick();
    let stop = Frame::from(Stop { master: MASTER, attempts: attempts.clone() });
    assert_eq!(harness.take_frames(worker), [stop]);
    assert_eq!(harness.take_frames(user), [], "no reply while two tasks still run");
    assert_eq!(harness.outcomes().len(), 1, "the waiting task is cancelled at once");
    (user, worker, attempts)
}

#[test]
fn a_stopped_task_is_cancelled_with_what_it_saved() {
    let mut harness = Harness::new();
    let (user, worker, attempts) = stop_running(&mut harness);
    let end = |attempt, result, files: &[u8]| report(attempt, AttemptEnd::Ran(ran(result, files)));
    // One task saves its state in sample file 1. The other fails without saving anything.
    let saved = end(attempts[0], Err(Failure::Cancelled), &[1]);
    harness.report(worker, vec![saved, end(attempts[1], Err(Failure::Exit(1)), &[])]);
    assert_eq!(harness.take_assigned(worker), [], "nothing is retried");
    // The master replies to the user once it has downloaded file 1.
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    let cancelled = Frame::from(muster_proto::wire::Cancelled { count: 3 });
    assert_eq!(harness.take_frames(user), [cancelled]);
    let outcomes = harness.outcomes();
    assert!(outcomes.iter().all(|outcome| outcome.is_cancelled()));
    let files = outcomes.iter().map(|outcome| match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => ran.files().count(),
        OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => 0,
    });
    assert_eq!(files.sum::<usize>(), 1);
}

#[test]
fn stopped_task_is_cancelled_if_it_does_not_report_in_time() {
    let mut harness = Harness::new();
    let (user, worker, attempts) = stop_running(&mut harness);
    // Losing an attempt ends its task. The other outcome is from the task that never started.
    harness.lose(worker, attempts[0], Loss::Evicted);
    assert_eq!(harness.outcomes().len(), 2);
    // The other running task has 20 s to report. Check just before and just after that deadline.
    harness.advance(Span::secs(19));
    assert_eq!(harness.take_frames(user), []);
    harness.advance(Span::secs(2));
    assert_eq!(cancelled(&harness.take_frames(worker)), attempts[1..]);
    assert_eq!(harness.take_frames(user).len(), 1);
}

#[test]
fn a_task_that_is_stopped_again_is_cancelled_at_once() {
    let mut harness = Harness::new();
    let (_, worker, attempts) = stop_running(&mut harness);
    let user = harness.add_user();
    let ranges = vec![(TaskId(1), TaskId(1))];
    harness.receive(user, StopTasks { ranges });
    harness.tick();
    assert_eq!(cancelled(&harness.take_frames(worker)), attempts[..1]);
    assert_eq!(harness.take_frames(user).len(), 1);
}
