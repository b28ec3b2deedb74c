//! Tests for changing the options of submitted tasks, putting tasks on hold, and `--max-fails`.

use muster_proto::outcome::{AttemptEnd, Failure};
use muster_proto::reason::WaitCause;
use muster_proto::task::{FailureLimit, TaskChanges, Template};
use muster_proto::wire::{Frame, RetryTasks, UpdateTasks};
use muster_proto::{Span, TaskId};

use crate::harness::{Harness, ran, template};

#[test]
fn failure_under_a_superseded_limit_uses_no_retry_even_after_a_restart() {
    let (mut harness, _, attempt) = Harness::with_attempt();
    update(
        &mut harness,
        TaskChanges { time_limit: Some(Some(Span::secs(7_200))), ..TaskChanges::default() },
        None,
    );
    let mut harness = harness.restart();
    let worker = harness.add_worker("late", 1);
    // The first attempt still had the old time limit, so the task runs again after it times out.
    // The second attempt has the new limit, so its timeout is final.
    let timed_out = || AttemptEnd::Ran(ran(Err(Failure::TimeLimit), &[]));

    harness.end(worker, attempt, timed_out());
    harness.advance(Span::secs(600));
    assert_eq!(harness.outcomes().len(), 0);

    let second_attempt = harness.take_assigned(worker)[0];
    harness.end(worker, second_attempt, timed_out());
    assert_eq!(harness.outcomes().len(), 1);
}

#[test]
fn held_tasks_survive_a_restart_and_create_no_demand() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 3);
    update(&mut harness, TaskChanges::default(), Some(true));
    let mut harness = harness.restart();
    // A pool connects like a user.
    let pool = harness.add_user();
    harness.receive(pool, muster_proto::wire::PoolCapacity { workers: 5 });
    assert!(
        matches!(&harness.take_frames(pool)[..], [.., Frame::Demand(demand)] if demand.tasks.is_empty())
    );
    let worker = harness.add_worker("first", 3);
    assert_eq!(
        (harness.wait_cause(2), harness.take_assigned(worker).len()),
        (Some(WaitCause::Held), 0)
    );

    update(&mut harness, TaskChanges::default(), Some(false));
    assert_eq!(harness.take_assigned(worker).len(), 3);
}

#[test]
fn failure_limit_cancels_only_its_own_tasks_and_a_retry_resets_it() {
    let mut harness = Harness::new();
    let failure_limit = Some(FailureLimit { command: 1, tolerated: 0, keeps_running: false });
    let user = harness.add_user();
    let worker = harness.add_worker("first", 1);
    // Submit 1 has five tasks and tolerates no failure. Submit 2 has two tasks and no limit.
    harness.submit(user, 1, Template { failure_limit, ..template(0) }, 5);
    harness.submit(user, 2, template(0), 2);

    let first = harness.take_assigned(worker)[0];
    harness.fail(worker, first);
    harness.advance(Span::secs(30));
    // One failed and four cancelled tasks. The second submit is unaffected.
    assert_eq!(harness.outcomes().len(), 5);

    // The retry adds an eighth task, which must not be cancelled.
    harness.receive(user, RetryTasks { tasks: vec![(TaskId(1), None)] });
    harness.advance(Span::secs(30));
    assert_eq!((harness.counts().submitted, harness.outcomes().len()), (8, 5));
}

#[test]
fn resubmit_applies_only_the_options_that_differ_from_the_last_submit() {
    // `template(n)` allows `n` retries. The user submits with 0 retries and then raises the
    // priority. Resubmitting with 2 or 0 retries sets the retries, and keeps that priority.
    let prioritised =
        TaskChanges { priority: Some(5), ..TaskChanges::default() }.update(&template(0));
    let with_retries = TaskChanges::of(&template(2)).resubmit(&prioritised);

    assert_eq!(TaskChanges::of(&template(0)).resubmit(&prioritised), prioritised);
    assert_eq!((with_retries.policy.priority, with_retries.policy.retries), (5, 2));
    assert_eq!(TaskChanges::of(&template(0)).resubmit(&with_retries), prioritised);
}

/// Applies `changes` to all tasks. `Some(true)` puts them on hold, and `Some(false)` releases them.
fn update(harness: &mut Harness, changes: TaskChanges, hold: Option<bool>) {
    let user = harness.add_user();
    harness.receive(
        user,
        UpdateTasks {
            ranges: vec![(TaskId(1), TaskId(u64::MAX))],
            changes,
            hold,
            ..UpdateTasks::default()
        },
    );
    harness.tick();
}
