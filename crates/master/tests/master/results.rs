//! Tests of how the master handles reported results. Each task must get exactly one outcome, even
//! if results are duplicated or late. Also covers retries, and aborting stragglers.
//!
//! `template(2)` returns task settings that allow two retries. `attempt_no(1, 2)` is a task's
//! second attempt in epoch 1, that is, before any restart of the master. `finish(.., &[1, 2])`
//! reports a success whose outputs are sample files 1 and 2.

use muster_proto::limits::{LOSSES_PER_TASK_MAX, WORKER_GRACE};
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, OutcomeKind, Resource};
use muster_proto::wire::{Frame, Offer};
use muster_proto::{AttemptNo, LinkId, Resources, Role, Span, TaskId};

use crate::harness::{
    Harness, acked, attempt_no, cancelled, failure, peer, ran, report, reports, template,
};

const T1: TaskId = TaskId(1);

#[test]
fn a_result_is_acknowledged_only_after_it_is_durable() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.succeed(worker, attempt);
    assert_eq!(harness.outcomes().len(), 1);
    let frames = harness.take_gated_frames(worker);
    let (ack, gate_lsn) = frames
        .iter()
        .find(|(frame, _)| matches!(frame, Frame::Ack(_)))
        .expect("the result is acknowledged");
    assert_eq!(acked(std::slice::from_ref(ack)), [attempt]);
    assert_eq!(
        *gate_lsn,
        harness.lsn(),
        "the acknowledgement waits for the outcome's journal record"
    );
}

#[test]
fn a_repeated_report_is_acknowledged_again_and_counts_once() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.succeed(worker, attempt);
    harness.succeed(worker, attempt);
    assert_eq!(acked(&harness.take_frames(worker)), [attempt, attempt]);
    assert_eq!(harness.outcomes().len(), 1);
}

#[test]
fn duplicate_report_in_a_frame_is_accepted_once() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let user = harness.add_user();
    harness.watch(user, &[(1, 2)]);
    let worker = harness.add_worker("w1", 2);
    let attempt = harness.take_assigned(worker)[0];
    let report = report(attempt, AttemptEnd::Ran(ran(Ok(()), &[])));
    harness.report(worker, vec![report.clone(), report]);
    assert_eq!(harness.outcomes().len(), 1);
    let unfinished_counts = harness.take_frames(user).into_iter().map(|frame| match frame {
        Frame::Outcomes(outcomes) => outcomes.open,
        other => panic!("{other:?}"),
    });
    assert_eq!(
        unfinished_counts.collect::<Vec<_>>(),
        [1],
        "the user is told that one task is still unfinished"
    );
}

#[test]
fn late_success_is_accepted_and_cancels_the_newer_attempt() {
    let (mut harness, old_worker, old_attempt) = Harness::with_attempt();
    harness.disconnect(old_worker);
    harness.advance(WORKER_GRACE);
    let new_worker = harness.add_worker("w2", 1);
    let new_attempt = harness.take_assigned(new_worker)[0];
    assert_eq!((old_attempt.1, new_attempt.1), (attempt_no(1, 1), attempt_no(1, 2)));

    let old_worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.succeed(old_worker, old_attempt);
    assert_eq!(harness.outcomes().len(), 1);
    assert_eq!(
        cancelled(&harness.take_frames(new_worker)),
        [new_attempt],
        "the second attempt is not needed"
    );
    harness.succeed(new_worker, new_attempt);
    assert_eq!(harness.outcomes().len(), 1, "each task has one outcome");
    assert_eq!(
        acked(&harness.take_frames(new_worker)),
        [new_attempt],
        "the redundant result is acknowledged too"
    );
}

#[test]
fn a_late_failure_does_not_end_a_task_that_runs_elsewhere() {
    let (mut harness, old_worker, old_attempt) = Harness::with_attempt();
    harness.disconnect(old_worker);
    harness.advance(WORKER_GRACE);
    let new_worker = harness.add_worker("w2", 1);
    let new_attempt = harness.take_assigned(new_worker)[0];
    let old_worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.fail(old_worker, old_attempt);
    assert_eq!(harness.outcomes().len(), 0);
    harness.succeed(new_worker, new_attempt);
    assert!(harness.outcomes()[0].is_done());
}

#[test]
fn the_result_of_an_attempt_that_was_never_made_is_ignored() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let worker = harness.add_worker("w1", 1);
    harness.take_assigned(worker);
    for unknown_attempt in [
        // A task that is still queued.
        (TaskId(2), attempt_no(1, 1)),
        // A future attempt, and a future epoch.
        (T1, attempt_no(1, 2)),
        (T1, attempt_no(9, 1)),
        // A task that does not exist.
        (TaskId(7), attempt_no(1, 1)),
    ] {
        harness.succeed(worker, unknown_attempt);
        assert_eq!(
            acked(&harness.take_frames(worker)),
            [unknown_attempt],
            "an ignored result is still acknowledged"
        );
    }
    assert_eq!(harness.outcomes().len(), 0);
    assert_eq!(harness.counts().leased, 1);
}

#[test]
fn a_failure_is_tried_again_as_often_as_the_policy_says() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(2), 1);
    let worker = harness.add_worker("w1", 1);
    for n in 1..=3 {
        let attempt = harness.take_assigned(worker)[0];
        assert_eq!(attempt, (T1, attempt_no(1, n)));
        assert_eq!(harness.outcomes().len(), 0);
        harness.receive(worker, failure(attempt));
    }
    harness.tick();
    let outcome = harness.outcomes()[0];
    assert_eq!(outcome.attempts, 3);
    assert!(
        matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if ran.result == Err(Failure::Exit(1)))
    );
}

#[test]
fn losses_do_not_count_as_retries_and_have_their_own_limit() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let worker = harness.add_worker("w1", 1);
    for n in 1..=LOSSES_PER_TASK_MAX {
        let attempt = harness.take_assigned(worker)[0];
        assert_eq!(attempt, (T1, attempt_no(1, n)));
        assert_eq!(harness.outcomes().len(), 0);
        harness.receive(worker, reports(attempt, AttemptEnd::Lost(Loss::NotStaged)));
    }
    harness.tick();
    assert_eq!(harness.outcomes()[0].kind, OutcomeKind::GivenUp(Failure::LostTooOften));
    assert_eq!(
        harness.status().losses,
        [("not_staged".to_owned(), u64::from(LOSSES_PER_TASK_MAX))]
    );
}

#[test]
fn result_is_accepted_once_all_its_files_are_stored() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[1, 2]);
    assert_eq!(harness.fetches.len(), 2);
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 0);
    assert_eq!(acked(&harness.take_frames(worker)), []);
    assert_eq!(
        harness.counts().leased,
        1,
        "the task counts as leased while its files are downloaded"
    );
    harness.finish_fetch(worker, 2, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 1);
    assert_eq!(acked(&harness.take_frames(worker)), [attempt]);
}

#[test]
fn a_result_that_is_reported_again_still_waits_for_all_its_files() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[1, 2]);
    harness.finish(worker, attempt, &[1, 2]);
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 0, "file 2 is still missing");
    harness.finish_fetch(worker, 2, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 1);
}

#[test]
fn a_file_of_a_lost_attempt_does_not_complete_the_next() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[1, 2]);
    harness.finish_fetch(worker, 1, FetchResult::Absent);
    let frames = harness.take_frames(worker);
    assert_eq!(cancelled(&frames), [attempt], "the attempt with the missing file is cancelled");
    let retry = (T1, attempt_no(1, 2));
    assert!(
        frames.iter().any(|frame| matches!(frame, Frame::Assign(_))),
        "the task is leased to the same worker again"
    );
    harness.finish(worker, retry, &[2, 3]);
    // The fetch of file 2 began for the first attempt, and also counts for the second.
    harness.finish_fetch(worker, 2, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 0);
    harness.finish_fetch(worker, 3, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 1);
}

#[test]
fn a_file_is_fetched_three_times_before_the_task_is_tried_again() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[1]);
    for tries in 1..=3 {
        assert_eq!(harness.fetches.len(), tries);
        harness.finish_fetch(worker, 1, FetchResult::Failed);
    }
    assert_eq!(harness.fetches.len(), 3);
    assert_eq!(harness.status().losses, [("not_staged".to_owned(), 1)]);
    assert_eq!(harness.counts().attempts, 2);
}

#[test]
fn a_child_cannot_mark_the_lease_of_another_as_started() {
    let mut harness = Harness::new();
    let mut fast_abort_template = template(0);
    fast_abort_template.policy.fast_abort_percent = Some(150);
    harness.submit_tasks(fast_abort_template, 12);
    let holder = harness.add_worker("w1", 12);
    let other = harness.add_worker("w2", 2);
    let attempts = harness.take_assigned(holder);
    // Ten quick attempts set the mean run time. An attempt is aborted at 150% of that mean, counted
    // from its start, so an abort shows that the master has accepted the report of a start.
    let (unfinished, quick) = attempts.split_at(2);
    for attempt in quick {
        harness.succeed(holder, *attempt);
    }
    harness.start(other, unfinished);
    harness.advance(Span::secs(60));
    assert_eq!(harness.status().losses, [], "a start that another worker reports causes no abort");
    harness.start(holder, unfinished);
    harness.advance(Span::secs(60));
    assert_eq!(
        harness.status().losses,
        [("fast_abort".to_owned(), 2)],
        "both slow attempts are aborted"
    );
}

#[test]
fn a_straggler_gets_more_time_with_each_abort() {
    let (mut harness, worker, other, attempts) = running_tasks_with_fast_abort();
    let (slow, quick) = attempts.split_at(1);
    for attempt in quick {
        harness.succeed(worker, *attempt);
    }
    let aborts = |harness: &mut Harness| {
        let losses = harness.status().losses;
        losses.first().map_or(0, |(_, count)| *count)
    };
    // The other tasks took a second each. The limit is first 150% of the mean, and then 300%.
    harness.start(worker, slow);
    harness.advance(Span::millis(1_600));
    assert_eq!(aborts(&mut harness), 1);
    let retry = harness.take_assigned(other);
    harness.start(other, &retry);
    // The limit is now about 3.5 s, because the mean includes the aborted attempt's time.
    harness.advance(Span::millis(3_300));
    assert_eq!(aborts(&mut harness), 1, "the retry is not aborted yet");
    harness.advance(Span::millis(300));
    assert_eq!(aborts(&mut harness), 2);
}

#[test]
fn an_aborted_straggler_is_not_adopted_from_an_inventory_sent_before_its_cancellation() {
    let (mut harness, worker, other, attempts) = running_tasks_with_fast_abort();
    let (slow, quick) = attempts.split_first().expect("the tasks are leased");
    harness.start(worker, &[*slow]);
    for attempt in quick {
        harness.succeed(worker, *attempt);
    }
    harness.disconnect(worker);
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.advance(Span::secs(5));
    assert_eq!(cancelled(&harness.take_frames(worker)), [*slow]);
    harness.offer(worker, 11);
    harness.list_held(worker, &[*slow]);
    let retry = (slow.0, attempt_no(1, 2));
    assert_eq!(
        harness.take_assigned(other),
        [retry],
        "the task is retried although the inventory lists the old attempt"
    );
    harness.succeed(other, retry);
    assert_eq!(harness.outcomes().len(), 11);
}

/// Returns a worker that runs eleven tasks, and a second, idle worker. A task is aborted when it
/// takes 1.5 times as long as others of its category.
fn running_tasks_with_fast_abort() -> (Harness, LinkId, LinkId, Vec<(TaskId, AttemptNo)>) {
    let mut harness = Harness::new();
    let mut fast_abort_template = template(0);
    fast_abort_template.policy.fast_abort_percent = Some(150);
    harness.submit_tasks(fast_abort_template, 11);
    let worker = harness.add_worker("w1", 11);
    let attempts = harness.take_assigned(worker);
    let other = harness.add_worker("w2", 1);
    (harness, worker, other, attempts)
}

#[test]
fn a_task_that_takes_too_much_memory_gets_twice_as_much_once() {
    let mut harness = Harness::new();
    let mut small = template(0);
    small.resources.memory_bytes = 100;
    harness.submit_tasks(small, 1);
    let worker = harness.add_worker("w1", 1);
    let mut offer = Resources::cores(1);
    offer.memory_bytes = 150;
    let shapes = vec![(offer, 1)];
    let host = String::new();
    let processor_level = 0;
    harness.receive(
        worker,
        Offer {
            host,
            shapes,
            processor_level,
            search_paths: 0,
            featured: Vec::new(),
            counted: Vec::new(),
            sites: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            reserve: None,
            holds_results: false,
        },
    );
    let out_of_memory =
        || Failure::Exhausted { resource: Resource::Memory, measured: 120, limit: 100 };
    let first = harness.take_assigned(worker)[0];
    harness.end(worker, first, AttemptEnd::Ran(ran(Err(out_of_memory()), &[])));
    let frames = harness.take_frames(worker);
    let assigned = frames.iter().find_map(|frame| match frame {
        Frame::Assign(assign) => assign.templates.first().cloned(),
        _ => None,
    });
    let (_, larger) = assigned.expect("the task is assigned again");
    assert_eq!(
        larger.resources.memory_bytes, 150,
        "the doubled request is capped at the worker's memory"
    );
    let second = (first.0, attempt_no(1, 2));
    harness.end(worker, second, AttemptEnd::Ran(ran(Err(out_of_memory()), &[])));
    let outcomes = harness.outcomes();
    assert_eq!((outcomes.len(), outcomes[0].attempts), (1, 2));
}

#[test]
fn task_counts_as_staging_while_its_outputs_are_fetched() {
    let mut harness = Harness::new().with_activity();
    harness.submit_tasks(template(0), 1);
    let worker = harness.add_worker("w1", 1);
    let attempt = harness.take_assigned(worker)[0];
    // Returns the number of staging tasks in the whole project, and at its only site.
    let staging = |harness: &mut Harness| {
        let activity = harness.status().activity.expect("activity is tracked");
        (activity.phases.staging, activity.sites[0].load().staging)
    };

    harness.finish(worker, attempt, &[1]);
    assert_eq!(staging(&mut harness), (1, 1));
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    assert_eq!(staging(&mut harness), (0, 0));
}
