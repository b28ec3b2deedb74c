//! Tests of a master that restarts from its journal. `attempt_no(2, 1)` is a task's first attempt
//! after the first restart. `template(n)` returns the settings for tasks with `n` retries.
//!
//! Tasks may still be running at a lessee. So before leasing old tasks again, the master waits for
//! each lessee's inventory. The tests send it with `list_held`. After `FOREMAN_GRACE`, the master
//! gives up on an absent foreman and journals a `Cleared` record.

use muster_master::MasterEvent;
use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::outcome::Loss;
use muster_proto::wire::Frame;
use muster_proto::{Role, TaskId};

use crate::harness::{Harness, acked, attempt_no, cancelled, peer, template};

/// Submits two tasks, leases the first to foreman f1, and restarts the master.
fn restarted_with_one_lease() -> (Harness, (TaskId, muster_proto::AttemptNo)) {
    let mut harness = Harness::new();
    harness.submit_tasks(template(1), 2);
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 1);
    harness.list_held(foreman, &[]);
    let attempt = harness.take_assigned(foreman)[0];
    assert_eq!(attempt, (TaskId(1), attempt_no(1, 1)));
    (harness.restart(), attempt)
}

#[test]
fn a_restart_has_the_same_queue_under_the_next_epoch() {
    let (mut harness, _) = restarted_with_one_lease();
    let opened = harness.journal.iter().filter_map(|event| match event {
        MasterEvent::Opened(opened) => Some((opened.master, opened.epoch.0)),
        _ => None,
    });
    assert_eq!(
        opened.collect::<Vec<_>>(),
        [(crate::harness::MASTER, 1), (crate::harness::MASTER, 2)]
    );
    assert_eq!((harness.counts().submitted, harness.counts().waiting), (2, 2));
    assert_eq!(harness.status().epoch, 2);
}

#[test]
fn an_attempt_that_a_child_still_runs_is_adopted() {
    let (mut harness, attempt) = restarted_with_one_lease();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 2);
    harness.list_held(foreman, &[attempt]);
    assert_eq!(
        harness.take_assigned(foreman),
        [(TaskId(2), attempt_no(2, 1))],
        "only the task that no child holds is leased"
    );
    harness.advance(FOREMAN_GRACE);
    harness.succeed(foreman, attempt);
    let outcome = harness.outcomes()[0];
    assert_eq!((outcome.task, &*outcome.site), (TaskId(1), "campus"));
    assert_eq!(cancelled(&harness.take_frames(foreman)), []);
}

#[test]
fn old_tasks_wait_for_the_inventories_of_lessees_and_new_ones_do_not() {
    let (mut harness, attempt) = restarted_with_one_lease();
    let worker = harness.add_worker("w1", 8);
    assert_eq!(harness.take_assigned(worker), []);
    assert_eq!(harness.status().notes.len(), 1, "the status has a note about the recovery");
    harness.submit_tasks(template(0), 1);
    assert_eq!(harness.take_assigned(worker), [(TaskId(3), attempt_no(2, 1))]);
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 1);
    harness.list_held(foreman, &[attempt]);
    assert_eq!(
        harness.take_assigned(worker),
        [(TaskId(2), attempt_no(2, 1))],
        "task 2 is leased as soon as the last inventory arrives"
    );
    assert_eq!(harness.status().notes, []);
}

#[test]
fn absent_lessee_is_not_awaited_after_a_second_restart() {
    let (mut harness, _) = restarted_with_one_lease();
    let worker = harness.add_worker("w1", 8);
    harness.advance(FOREMAN_GRACE);
    assert_eq!(harness.take_assigned(worker).len(), 2);
    assert!(harness.journal.contains(&MasterEvent::Cleared(peer(Role::Foreman, "f1"))));
    let mut harness = harness.restart();
    let reconnected = harness.connect(&peer(Role::Worker, "w1"));
    harness.offer(reconnected, 8);
    harness.list_held(reconnected, &[]);
    assert_eq!(harness.take_assigned(reconnected).len(), 2, "the second restart waits only for w1");
}

#[test]
fn an_expired_child_that_came_back_with_work_is_awaited_again() {
    let (mut harness, attempt) = restarted_with_one_lease();
    harness.advance(FOREMAN_GRACE);
    assert!(harness.journal.contains(&MasterEvent::Cleared(peer(Role::Foreman, "f1"))));
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.list_held(foreman, &[attempt]);
    let mut harness = harness.restart();
    let worker = harness.add_worker("w1", 8);
    // The master waits for f1's inventory again.
    assert_eq!(harness.take_assigned(worker), []);
}

#[test]
fn result_held_during_a_restart_is_accepted() {
    let (mut harness, attempt) = restarted_with_one_lease();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 1);
    harness.succeed(foreman, attempt);
    harness.list_held(foreman, &[]);
    harness.tick();
    assert_eq!(harness.outcomes().len(), 1);
    let frames = harness.take_frames(foreman);
    assert_eq!(acked(&frames), [attempt]);
    assert_eq!(harness.status().losses, []);
}

#[test]
fn a_failure_of_an_earlier_epoch_is_tried_again_as_the_policy_says() {
    let (mut harness, attempt) = restarted_with_one_lease();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 2);
    harness.fail(foreman, attempt);
    harness.list_held(foreman, &[]);
    let mut assigned = harness.take_assigned(foreman);
    assigned.sort_unstable();
    assert_eq!(assigned, [(TaskId(1), attempt_no(2, 1)), (TaskId(2), attempt_no(2, 1))]);
}

#[test]
fn the_loss_of_an_old_attempt_does_not_end_a_newer_one() {
    let (mut harness, old) = restarted_with_one_lease();
    let worker = harness.add_worker("w1", 2);
    harness.advance(FOREMAN_GRACE);
    let newer = harness.take_assigned(worker)[0];
    assert_eq!(newer, (TaskId(1), attempt_no(2, 1)));
    let mut harness = harness.restart();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(foreman, 8);
    harness.list_held(foreman, &[old]);
    harness.lose(foreman, old, Loss::LinkLost);
    assert_eq!(
        harness.take_assigned(foreman),
        [],
        "nothing is leased before w1 sends its inventory"
    );
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.succeed(worker, newer);
    harness.list_held(worker, &[]);
    assert_eq!(harness.take_assigned(foreman), [(TaskId(2), attempt_no(3, 1))]);
    assert_eq!(harness.outcomes().len(), 1);
}

#[test]
fn an_attempt_that_was_leased_again_elsewhere_is_cancelled() {
    let (mut harness, attempt) = restarted_with_one_lease();
    let worker = harness.add_worker("w1", 2);
    harness.advance(FOREMAN_GRACE);
    assert_eq!(harness.take_assigned(worker).len(), 2);
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.list_held(foreman, &[attempt]);
    harness.tick();
    assert_eq!(cancelled(&harness.take_frames(foreman)), [attempt]);
    harness.succeed(foreman, attempt);
    assert_eq!(
        harness.outcomes().len(),
        1,
        "the cancelled attempt's result is accepted if it arrives first"
    );
    assert_eq!(cancelled(&harness.take_frames(worker)), [(TaskId(1), attempt_no(2, 1))]);
}

#[test]
fn an_outcome_survives_restarts_and_is_made_once() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.succeed(worker, attempt);
    let mut harness = harness.restart();
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.offer(worker, 1);
    harness.succeed(worker, attempt);
    harness.list_held(worker, &[]);
    harness.tick();
    assert_eq!(harness.outcomes().len(), 1);
    let frames = harness.take_frames(worker);
    assert_eq!(acked(&frames), [attempt], "the restarted master acknowledges the repeated report");
    assert!(!frames.iter().any(|frame| matches!(frame, Frame::Assign(_))));
}

#[test]
fn batch_job_outcome_counts_as_delivered_after_a_crash() {
    let mut harness = Harness::new();
    let mut job = template(0);
    // Mark the task as submitted with `sbatch`. No client waits for the outcome of such a task.
    job.batch_job = Some("{}".to_owned());
    harness.submit_tasks(job, 1);
    let worker = harness.add_worker("w1", 1);
    let attempt = harness.take_assigned(worker)[0];
    harness.succeed(worker, attempt);

    // The crash loses all records after the outcome (`Accounted`).
    while !matches!(harness.journal.last(), Some(muster_master::MasterEvent::Accounted(_))) {
        harness.journal.pop();
    }

    assert_eq!(harness.restart().counts().undelivered, 0);
}

#[test]
fn m11_task_numbers_lost_in_a_crash_do_not_keep_their_submitter() {
    let mut harness = Harness::new();
    let carol = harness.connect(&crate::harness::peer(muster_proto::Role::Submitter, "carol"));
    // The journal records the submitter and then the three tasks. The crash loses the second
    // record.
    harness.submit(carol, 1, template(0), 3);
    assert!(matches!(harness.journal.pop(), Some(muster_master::MasterEvent::Submitted(_))));

    let mut harness = harness.restart();
    harness.submit_tasks(template(0), 1);

    // The new task reuses number 1. It belongs to the project's owner (`None`), not to carol.
    assert_eq!(harness.master.state().submitters.of(muster_proto::TaskId(1)), None);
}

#[test]
fn an_adopted_attempt_that_lacks_an_input_is_repeated() {
    let (harness, _, attempt) = Harness::with_attempt();
    let mut harness = harness.restart();
    let worker = harness.reconnect_running(
        &crate::harness::peer(muster_proto::Role::Worker, "w1"),
        attempt,
        muster_proto::Span::ZERO,
    );

    harness.fail_without_input(worker, attempt);

    // The task has no retries, but does not fail: an attempt from before the restart may have
    // lacked a file that a new attempt does not need.
    assert!(harness.outcomes().is_empty());
}

#[test]
fn repeated_report_of_an_old_failure_uses_no_retry() {
    let mut harness = Harness::new();
    harness.submit_tasks(crate::harness::template(2), 1);
    let worker = harness.add_worker("w1", 1);
    let first_attempt = harness.take_assigned(worker)[0];
    harness.fail(worker, first_attempt);
    let second_attempt = harness.take_assigned(worker)[0];
    harness.fail(worker, second_attempt);
    let mut harness = harness.restart();

    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.fail(foreman, first_attempt);

    assert_eq!(harness.counts().accounted, 0, "the task still has a retry left");
}

#[test]
fn m7_a_child_that_was_lost_before_its_inventory_is_awaited_after_the_next_restart() {
    let (mut harness, _) = restarted_with_one_lease();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.advance(muster_proto::Span::secs(1));
    harness.disconnect(foreman);
    harness.advance(muster_proto::Span::secs(10));
    let mut harness = harness.restart();

    let worker = harness.add_worker("w1", 2);

    assert_eq!(harness.take_assigned(worker), []);
}
