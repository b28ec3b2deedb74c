//! Tests for a master that starts from an older copy of its state. It must never confuse its tasks
//! or attempts with those of the original master (guarantee M11).
//!
//! `attempt_no(e, n)` is attempt `n` of epoch `e`.

use std::sync::Arc;

use muster_master::MasterEvent;
use muster_proto::limits::TASK_NUMBER_MAX;
use muster_proto::task::{Dependency, DependencyKind, TaskBody};
use muster_proto::wire::{CloseCode, RaiseEpoch, Submit};
use muster_proto::{Epoch, Role, TaskId};

use crate::harness::{Harness, attempt_no, cancelled, peer, template};
use crate::site_outputs::SITE_OUTPUT;

#[test]
fn copies_issue_distinct_task_and_template_numbers() {
    let copy = copy_with_tasks(2);
    // A plain restart, a start in another directory, and two take-overs one second apart.
    let mut masters = [
        Harness::with(&copy, |_| {}),
        Harness::with(&copy, |config| config.location = 2),
        take_over(&copy, 1),
        take_over(&copy, 2),
    ];
    masters.iter_mut().for_each(|harness| harness.submit_tasks(template(0), 1));
    assert_eq!(last_task(&masters[0]), TaskId(3), "a restart skips no ids");
    for (index, current) in masters.iter().enumerate() {
        assert!(last_task(current).0 <= TASK_NUMBER_MAX);
        for other in &masters[..index] {
            let ours = current.master.state();
            let theirs = other.master.state();
            assert!(!theirs.numbering.is_issued(last_task(current)));
            assert_ne!(ours.template_count, theirs.template_count);
            assert_eq!(ours.numbering.identify(TaskId(2)), theirs.numbering.identify(TaskId(2)));
        }
    }
    for harness in masters {
        assert_eq!(harness.restart().counts().submitted, 3);
    }
}

#[test]
fn copy_accepts_only_results_of_its_own_tasks() {
    // The copy was made while the original ran, and starting on it looks like a plain restart. Both
    // masters know task 1, but each has its own, different tasks 2 and 3.
    let mut harness = Harness::with(&copy_with_tasks(1), |_| {});
    harness.submit_tasks(template(0), 2);
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    // A foreman reports the original's attempts: tasks 1 and 2 have succeeded, and 3 still runs.
    let original_attempt = |task| (TaskId(task), attempt_no(1, 1));
    harness.succeed(foreman, original_attempt(1));
    harness.succeed(foreman, original_attempt(2));
    harness.list_held(foreman, &[original_attempt(3)]);
    harness.tick();
    assert_eq!(finished_tasks(&harness), [TaskId(1)]);
    assert_eq!(cancelled(&harness.take_frames(foreman)), [original_attempt(3)]);
}

#[test]
fn attempts_from_another_copys_take_over_are_rejected() {
    let copy = copy_with_tasks(2);
    let other_copy_epoch = take_over(&copy, 1).master.epoch();
    let mut harness = take_over(&copy, 2).restart();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.succeed(foreman, (TaskId(1), attempt_no(other_copy_epoch.0, 1)));
    // A take-over derives a large epoch from the clock. The small epoch 3 can therefore be a
    // restart of the original master, so this result is accepted.
    harness.succeed(foreman, (TaskId(2), attempt_no(3, 1)));
    assert_eq!(finished_tasks(&harness), [TaskId(2)]);
}

#[test]
fn copy_rejects_the_originals_result_of_a_dependent_task() {
    let mut original = Harness::with(&copy_with_tasks(1), |_| {});
    let first = TaskId(1);
    let last = TaskId(1);
    let kind = DependencyKind::Succeeded;
    let tasks = vec![TaskBody {
        dependencies: [Dependency { first, last, kind }].into(),
        ..TaskBody::default()
    }];
    let user = original.add_user();
    original.receive(
        user,
        Submit {
            session: 9,
            sequence: 1,
            template: Arc::new(template(0)),
            tasks,
            ..Submit::default()
        },
    );
    let mut harness = take_over(&original.journal, 1).restart();
    let worker = harness.add_worker("w1", 1);
    let rerun = harness.take_assigned(worker)[0];
    harness.succeed(worker, rerun);
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    // The original (epoch 2) ran task 2 after its own execution of task 1, not after the copy's
    // rerun.
    harness.succeed(foreman, (TaskId(2), attempt_no(2, 1)));
    assert_eq!(finished_tasks(&harness), [TaskId(1)]);
}

#[test]
fn copy_rejects_the_originals_result_of_a_site_output_reader() {
    let mut original = Harness::with(&copy_with_tasks(1), |_| {});
    let site = original.add_foreman("f1");
    let producer = original.take_assigned(site)[0];
    original.finish(site, producer, &[SITE_OUTPUT]);
    original.submit_reader(template(0), 1, SITE_OUTPUT);
    let reader = original.take_assigned(site)[0];
    let mut harness = take_over(&original.journal, 1);

    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    // The original master leased this attempt at task 2. The copy rejects its result, because the
    // attempt read an output that task 1 left at the site.
    harness.succeed(foreman, reader);

    assert_eq!(finished_tasks(&harness), [TaskId(1)]);
}

#[test]
fn later_take_over_gets_a_higher_epoch_from_the_clock_or_a_child() {
    let copy = copy_with_tasks(1);
    let earlier = take_over(&copy, 100).master.epoch();
    assert!(take_over(&copy, 101).master.epoch() > earlier);
    // This take-over's clock is behind, so its epoch is too low. A worker tells the master to raise
    // the epoch, and the master closes the link so that the worker reconnects under the new epoch.
    let mut slow_clock = take_over(&copy, 1);
    let worker = slow_clock.add_worker("w1", 1);
    let epoch = Epoch(earlier.0 + 1_000);
    slow_clock.receive(worker, RaiseEpoch { epoch });
    assert_eq!(slow_clock.closed, [(worker, CloseCode::Done)]);
    let mut restarted = slow_clock.restart();
    let worker = restarted.add_worker("w1", 1);
    restarted.receive(worker, RaiseEpoch { epoch: Epoch(epoch.0 + 50) });
    assert_eq!(
        restarted.master.epoch().0,
        epoch.0 + 1,
        "after a plain restart, a child cannot raise the epoch"
    );
}

#[test]
fn a_client_that_watches_a_skipped_number_loses_its_link() {
    let mut harness = take_over(&copy_with_tasks(1), 1);
    let user = harness.add_user();
    harness.watch(user, &[(1, u64::MAX)]);
    assert_eq!(harness.closed, []);
    // The take-over skipped task number 2, because the original may have used it.
    harness.watch(user, &[(1, 2)]);
    assert_eq!(harness.closed, [(user, CloseCode::Protocol)]);
}

fn copy_with_tasks(count: usize) -> Vec<MasterEvent> {
    let mut original = Harness::new();
    original.submit_tasks(template(0), count);
    original.journal
}

/// Takes over from a copied journal, `offset_s` seconds after a fixed wall-clock time.
fn take_over(copy: &[MasterEvent], offset_s: u64) -> Harness {
    Harness::with(copy, |config| {
        config.take_over = Some(Epoch(0));
        config.wall.ms = (1_800_000_000 + offset_s) * 1_000;
    })
}

fn last_task(harness: &Harness) -> TaskId {
    harness.master.state().numbering.last_task().expect("a task was submitted")
}

fn finished_tasks(harness: &Harness) -> Vec<TaskId> {
    harness.outcomes().iter().map(|outcome| outcome.task).collect()
}
