//! Tests for retrying failed tasks under new numbers, and for how long the master keeps them.

use muster_proto::limits::{FAILED_TASK_AGE_MAX, UNNEEDED_GRACE};
use muster_proto::machine::FetchResult;
use muster_proto::task::{InputFile, InputKind, Template};
use muster_proto::wire::{Frame, Retried, RetryTasks};
use muster_proto::{LinkId, RelPath, TaskId};

use crate::harness::{Harness, digest, file, template};

/// Retries tasks, and returns their `(old, new)` numbers.
///
/// In `tasks`, `(1, None)` asks the master to resubmit task 1. `(1, Some(3))` tells the master that
/// the user has already resubmitted task 1 as task 3.
fn retry(harness: &mut Harness, user: LinkId, tasks: &[(u64, Option<u64>)]) -> Vec<(u64, u64)> {
    let tasks = tasks.iter().map(|(task, new)| (TaskId(*task), new.map(TaskId)));
    harness.take_frames(user);
    let tasks = tasks.collect();
    harness.receive(user, RetryTasks { tasks });
    let frames = harness.take_frames(user);
    let [Frame::Retried(Retried { tasks })] = &frames[..] else {
        panic!("expected one Retried frame, got {frames:?}")
    };
    tasks.iter().map(|(task, new)| (task.0, new.0)).collect()
}

fn template_with_input(file_number: u8) -> Template {
    let mut template = template(0);
    template.inputs.push(InputFile {
        name: RelPath::new("data").expect("the path is valid"),
        file: file(file_number),
        kind: InputKind::Data,
    });
    template
}

/// Submits two tasks that read sample file 7. Task 1 fails, task 2 succeeds, and both outcomes are
/// delivered. Returns the harness, the user's link and the worker's link.
fn master_with_one_failure() -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template_with_input(7), 2);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    harness.fail(worker, attempts[0]);
    harness.succeed(worker, attempts[1]);
    harness.watch(user, &[(1, 2)]);
    harness.tick();
    harness.deliver(user, &[1, 2]);
    (harness, user, worker)
}

#[test]
fn a_failed_task_runs_again_under_a_new_number_with_its_input() {
    let (mut harness, user, worker) = master_with_one_failure();
    assert_eq!(harness.status().failed, 1);
    // Task 2 has succeeded, so it is not retried.
    assert_eq!(retry(&mut harness, user, &[(1, None), (2, None)]), [(1, 3)]);
    assert_eq!(harness.status().failed, 0);
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts.iter().map(|(task, _)| task.0).collect::<Vec<_>>(), [3]);
    let inputs: Vec<_> = harness.master.state().inputs(TaskId(3)).collect();
    assert_eq!(inputs[0].file.digest, digest(7));
    assert_eq!(
        retry(&mut harness, user, &[(1, None)]),
        [(1, 3)],
        "a repeated request returns the same retry"
    );
    harness.fail(worker, attempts[0]);
    assert_eq!(retry(&mut harness, user, &[(3, None)]), [(3, 4)]);
    // The outcomes of tasks 1 and 2 are delivered, but not that of task 3. Task 4 is unfinished.
    let counts = harness.counts();
    assert_eq!((counts.submitted, counts.delivered, counts.undelivered), (4, 2, 1));
}

#[test]
fn a_restarted_master_keeps_failed_tasks_and_what_was_retried() {
    let (mut harness, ..) = master_with_one_failure();
    harness.stored = vec![file(7)];
    let mut harness = harness.restart();
    let user = harness.add_user();
    assert_eq!(retry(&mut harness, user, &[(1, None)]), [(1, 3)]);
    let mut harness = harness.restart();
    let user = harness.add_user();
    assert_eq!(retry(&mut harness, user, &[(1, None)]), [(1, 3)]);
    assert_eq!(harness.counts().waiting, 1);
}

#[test]
fn a_failed_task_whose_files_are_gone_is_dropped_at_the_start() {
    let (harness, ..) = master_with_one_failure();
    // `harness.stored` is empty, so the restarted master does not find file 7.
    let mut harness = harness.restart();
    assert_eq!(harness.status().failed, 0);
    let user = harness.add_user();
    assert_eq!(retry(&mut harness, user, &[(1, None)]), []);
}

#[test]
fn a_task_that_its_user_has_submitted_again_is_not_kept() {
    let (mut harness, user, _) = master_with_one_failure();
    harness.submit(user, 2, template(0), 1);
    assert_eq!(retry(&mut harness, user, &[(1, Some(3))]), [(1, 3)]);
    assert_eq!(harness.status().failed, 0);
    assert_eq!(retry(&mut harness, user, &[(1, None)]), [(1, 3)]);
    assert_eq!(
        retry(&mut harness, user, &[(1, Some(9))]),
        [],
        "task 9 does not exist, so the request is ignored"
    );
    assert_eq!(harness.counts().submitted, 3);
}

#[test]
fn inputs_of_failed_tasks_stay_for_a_week() {
    let (mut harness, user, _) = master_with_one_failure();
    // After this grace period, an input without references would be deleted.
    harness.advance(UNNEEDED_GRACE);
    harness.tick();
    assert!(harness.master.state().is_referenced(digest(7)));
    harness.advance(FAILED_TASK_AGE_MAX);
    harness.tick();
    assert_eq!(harness.status().failed, 0);
    assert_eq!(retry(&mut harness, user, &[(1, None)]), []);
}

#[test]
fn failed_tasks_are_dropped_when_the_disk_is_full() {
    let (mut harness, user, worker) = master_with_one_failure();
    harness.submit(user, 2, template(0), 1);
    let attempt = harness.take_assigned(worker)[0];
    // The master's disk fills up while it fetches the new task's output, sample file 9.
    harness.finish(worker, attempt, &[9]);
    harness.finish_fetch(worker, 9, FetchResult::DiskFull);
    harness.tick();
    assert_eq!(harness.status().failed, 0);
    assert_eq!(retry(&mut harness, user, &[(1, None)]), []);
}
