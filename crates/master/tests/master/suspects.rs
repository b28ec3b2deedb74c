//! Tests for suspects: tasks whose workers keep dying. The master runs them one at a time, to find
//! and fail the task that is responsible.

use muster_proto::limits::WORKER_GRACE;
use muster_proto::outcome::{Failure, OutcomeKind};
use muster_proto::{LinkId, Role, TaskId};

use crate::harness::{Harness, peer, template};

/// Disconnects a worker abruptly, and waits for its grace period to end.
fn kill(harness: &mut Harness, worker: LinkId) {
    harness.disconnect(worker);
    harness.advance(WORKER_GRACE);
}

#[test]
fn only_the_task_that_kills_its_workers_fails() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 4);
    // Three workers die while running all four tasks, which makes every task a suspect.
    for name in ["w1", "w2", "w3"] {
        let worker = harness.add_worker(name, 4);
        assert_eq!(harness.take_assigned(worker).len(), 4);
        kill(&mut harness, worker);
    }
    let culprit = TaskId(2);
    let mut deaths = 0;
    let mut worker = harness.add_worker("w4", 4);
    while harness.outcomes().len() < 4 {
        let assigned = harness.take_assigned(worker);
        assert!(assigned.len() == 1 || deaths > 0, "one at a time");
        if deaths == 0 {
            let explanation = harness.explain(4).concat();
            assert!(explanation.contains("one at a time"), "{explanation}");
        }
        if assigned.iter().any(|(task, _)| *task == culprit) {
            deaths += 1;
            kill(&mut harness, worker);
            worker = harness.add_worker("another", 4);
        } else {
            for attempt in assigned {
                harness.succeed(worker, attempt);
            }
        }
    }
    // The master waits for a second death, because a single death could be a coincidence.
    assert_eq!(deaths, 2);
    for outcome in harness.outcomes() {
        let given_up = OutcomeKind::GivenUp(Failure::LostTooOften);
        assert_eq!(outcome.kind == given_up, outcome.task == culprit, "{outcome:?}");
    }
}

#[test]
fn reconnecting_worker_does_not_make_its_tasks_suspects() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let identity = peer(Role::Worker, "w1");
    let mut worker = harness.add_worker("w1", 2);
    let assigned = harness.take_assigned(worker);
    // Each time, the worker comes back and still holds both tasks, so no death is counted.
    for _ in 0..5 {
        kill(&mut harness, worker);
        worker = harness.connect(&identity);
        harness.offer(worker, 2);
        harness.list_held(worker, &assigned);
    }
    kill(&mut harness, worker);
    let other = harness.add_worker("w2", 2);
    assert_eq!(
        harness.take_assigned(other).len(),
        2,
        "both tasks run together, so neither is a suspect"
    );
}

#[test]
fn the_last_task_of_a_run_survives_unrelated_evictions() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    for evictions in 0..12 {
        let worker = harness.add_worker(&format!("w{evictions}"), 2);
        let assigned = harness.take_assigned(worker);
        // One task finishes on the first worker. The other is evicted 11 times, and finishes on the
        // last worker.
        if [0, 11].contains(&evictions) {
            harness.succeed(worker, assigned[0]);
        }
        kill(&mut harness, worker);
    }
    let outcomes = harness.outcomes();
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_done()).count(), 2);
}
