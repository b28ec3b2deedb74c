//! Tests of user requests: submitting, watching for outcomes, cancelling, and querying the status
//! and a task's history.
//!
//! `submit(user, 1, template(0), 3)` sends request number 1, with three tasks that allow no
//! retries. `take_gated_frames` pairs each frame with the LSN that must be on disk before the frame
//! is sent. `watch` and `cancel` take inclusive ranges of task ids, and `deliver` is the user's
//! acknowledgement of outcomes.

use muster_proto::limits::UNNEEDED_GRACE;
use muster_proto::limits::{EXPLAINED_MAX, OUTCOMES_OUT_MAX};
use muster_proto::machine::{FetchResult, Input};
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::wire::{
    CacheStatus, Cancelled, Frame, Status, StatusReply, SubmitRefusal, Submitted,
};
use muster_proto::{LinkId, Peer, Role, TaskId};

use crate::harness::{Harness, cancelled, failure, peer, template};

/// Takes the outcomes sent to a user, and the count of unfinished tasks in the last frame.
fn take_outcomes(harness: &mut Harness, user: LinkId) -> (Vec<Outcome>, Option<u64>) {
    let mut sent = Vec::new();
    let mut unfinished = None;
    for frame in harness.take_frames(user) {
        if let Frame::Outcomes(outcomes) = frame {
            sent.extend(outcomes.outcomes);
            unfinished = Some(outcomes.open);
        }
    }
    (sent, unfinished)
}

#[test]
fn a_submit_is_answered_only_after_it_is_durable() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 3);
    let answer = Submitted { sequence: 1, result: Ok((TaskId(1), 3)) };
    assert_eq!(harness.take_gated_frames(user), [(Frame::from(answer), harness.lsn())]);
    assert_eq!(harness.counts().waiting, 3);
}

#[test]
fn a_repeated_submit_adds_nothing_and_gets_the_same_answer() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 3);
    let answer = harness.take_frames(user);
    harness.disconnect(user);
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 3);
    assert_eq!(harness.take_frames(user), answer);
    let mut harness = harness.restart();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 3);
    assert_eq!(harness.take_frames(user), answer, "a restart keeps the answer");
    assert_eq!(harness.counts().submitted, 3);
    harness.submit(user, 2, template(0), 1);
    assert_eq!(harness.counts().submitted, 4);
}

#[test]
fn tasks_are_assigned_only_after_their_submit_is_durable() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 1);
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 1);
    harness.tick();
    let submitted = harness
        .journal
        .iter()
        .position(|event| matches!(event, muster_master::MasterEvent::Submitted(_)));
    let submitted = submitted.expect("the submit is in the journal") as u64 + 1;
    for (frame, gate_lsn) in harness.take_gated_frames(worker) {
        assert!(gate_lsn.0 >= submitted, "{frame:?} waits only for {gate_lsn}");
    }
}

#[test]
fn a_draining_master_accepts_and_assigns_nothing() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    harness.input(Input::Drain);
    let user = harness.add_user();
    harness.submit(user, 9, template(0), 1);
    let refused = Submitted { sequence: 9, result: Err(SubmitRefusal::Leaving) };
    assert_eq!(harness.take_frames(user), [Frame::from(refused)]);
    let worker = harness.add_worker("w1", 4);
    assert_eq!(harness.take_assigned(worker), []);
}

#[test]
fn watcher_gets_each_outcome_once_with_the_unfinished_count() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 3);
    let user = harness.add_user();
    harness.watch(user, &[(1, 3)]);
    assert_eq!(take_outcomes(&mut harness, user), (Vec::new(), None));
    let worker = harness.add_worker("w1", 3);
    let attempts = harness.take_assigned(worker);
    for (attempt, remaining) in attempts.into_iter().zip([2, 1, 0]) {
        harness.succeed(worker, attempt);
        let (outcomes, unfinished) = take_outcomes(&mut harness, user);
        assert_eq!((outcomes[0].task, outcomes.len(), unfinished), (attempt.0, 1, Some(remaining)));
        harness.deliver(user, &[attempt.0.0]);
    }
    assert_eq!(harness.counts().delivered, 3);
    harness.watch(user, &[(1, 3)]);
    assert_eq!(
        take_outcomes(&mut harness, user),
        (Vec::new(), Some(0)),
        "watching only delivered tasks completes immediately"
    );
}

#[test]
fn outcomes_are_delivered_only_after_they_are_durable() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let user = harness.add_user();
    harness.watch(user, &[(1, 1)]);
    let worker = harness.add_worker("w1", 1);
    let attempt = harness.take_assigned(worker)[0];
    harness.succeed(worker, attempt);
    let frames = harness.take_gated_frames(user);
    assert!(
        matches!(frames.as_slice(), [(Frame::Outcomes(_), lsn)] if *lsn == harness.lsn()),
        "{frames:?}"
    );
}

#[test]
fn undelivered_outcomes_are_sent_again_after_a_restart() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let worker = harness.add_worker("w1", 2);
    for attempt in harness.take_assigned(worker) {
        harness.succeed(worker, attempt);
    }
    let user = harness.add_user();
    harness.watch(user, &[(1, 2)]);
    assert_eq!(take_outcomes(&mut harness, user).0.len(), 2);
    harness.deliver(user, &[1]);
    for _ in 0..2 {
        harness = harness.restart();
        let user = harness.add_user();
        harness.watch(user, &[(1, 2)]);
        let (outcomes, unfinished) = take_outcomes(&mut harness, user);
        assert_eq!((outcomes.len(), outcomes[0].task, unfinished), (1, TaskId(2), Some(0)));
    }
    let user = harness.add_user();
    // Only task 2 counts: task 1 was already delivered, and task 99 does not exist.
    harness.deliver(user, &[2, 1, 99]);
    harness = harness.restart();
    assert_eq!(harness.counts().undelivered, 0);
    assert_eq!(harness.counts().delivered, 2);
}

#[test]
fn a_watcher_that_acknowledges_nothing_gets_one_window_and_then_the_rest() {
    let mut harness = Harness::new();
    let tasks = OUTCOMES_OUT_MAX + 1_000;
    harness.submit_tasks(template(0), tasks);
    let user = harness.add_user();
    harness.cancel(user, &[(1, tasks as u64)]);
    harness.take_frames(user);
    harness.watch(user, &[(1, tasks as u64)]);
    let (outcomes, unfinished) = take_outcomes(&mut harness, user);
    assert_eq!(
        (outcomes.len(), unfinished),
        (OUTCOMES_OUT_MAX, Some(1_000)),
        "the watcher knows that more follow"
    );
    assert!(outcomes.iter().all(|outcome| outcome.kind == OutcomeKind::Cancelled));
    harness.tick();
    assert_eq!(take_outcomes(&mut harness, user).0.len(), 0, "the window is full");
    let received: Vec<u64> = outcomes.iter().map(|outcome| outcome.task.0).collect();
    for part in received.chunks(4_096) {
        harness.deliver(user, part);
    }
    let (outcomes, unfinished) = take_outcomes(&mut harness, user);
    assert_eq!((outcomes.len(), unfinished), (1_000, Some(0)));
}

#[test]
fn cancel_covers_waiting_leased_and_downloading_tasks() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 3);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts.len(), 2, "the third task waits for a slot");
    // The first task frees its slot, but the master has yet to download its output, file 1.
    harness.finish(worker, attempts[0], &[1]);
    let downloading = attempts[0];
    let newly_assigned = harness.take_assigned(worker);
    let user = harness.add_user();
    harness.cancel(user, &[(1, 3)]);
    let mut cancelled_attempts = cancelled(&harness.take_frames(worker));
    cancelled_attempts.sort_unstable();
    let mut held = [vec![downloading, attempts[1]], newly_assigned].concat();
    held.sort_unstable();
    assert_eq!(
        cancelled_attempts, held,
        "the worker is told to cancel every attempt that it holds"
    );
    assert_eq!(
        harness.take_frames(user),
        [Frame::from(muster_proto::wire::Cancelled { count: 3 })]
    );
    assert!(harness.outcomes().iter().all(|outcome| outcome.kind == OutcomeKind::Cancelled));
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    harness.succeed(worker, attempts[1]);
    assert_eq!(
        harness.outcomes().len(),
        3,
        "results that arrive after the cancellation are ignored"
    );
}

#[test]
fn overlapping_and_reversed_ranges_name_each_task_once() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 6);
    let user = harness.add_user();
    // A reversed range is empty, so this watches tasks 1 to 6 and cancels tasks 2 to 5.
    harness.watch(user, &[(3, 6), (1, 4), (6, 2), (5, 5)]);
    harness.cancel(user, &[(2, 4), (3, 5), (6, 1)]);
    let frames = harness.take_frames(user);
    assert!(
        frames.contains(&Frame::from(muster_proto::wire::Cancelled { count: 4 })),
        "{frames:?}"
    );
    let mut unfinished = frames.iter().filter_map(|frame| match frame {
        Frame::Outcomes(outcomes) => Some(outcomes.open),
        _ => None,
    });
    assert_eq!(unfinished.next_back(), Some(2), "tasks 1 and 6 are unfinished");
    assert_eq!(harness.outcomes().len(), 4);
}

#[test]
fn unreferenced_files_are_deleted() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[1]);
    harness.finish_fetch(worker, 1, FetchResult::Stored);
    assert_eq!(harness.deleted_files, []);
    let user = harness.add_user();
    harness.deliver(user, &[1]);
    assert_eq!(harness.deleted_files, [], "the output is kept just after its delivery");
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [], "the output is still cached");
    harness.advance(muster_proto::limits::OUTPUT_CACHE_AGE_MAX);
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [crate::harness::digest(1)]);
}

#[test]
fn long_task_history_is_truncated() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(2_000), 1);
    let worker = harness.add_worker("w1", 1);
    for _ in 0..1_000 {
        let attempt = harness.take_assigned(worker)[0];
        harness.receive(worker, failure(attempt));
    }
    let lines = harness.explain(1);
    // `EXPLAINED_MAX` leaves space for five optional lines that this task does not have: submitter,
    // submit, allocation, checkpoint and mixed inputs.
    assert_eq!(lines.len(), EXPLAINED_MAX - 5);
    assert_eq!(lines[0], "1496 earlier events");
}

#[test]
fn the_history_of_a_task_outlives_the_delivery_of_its_outcome() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    harness.receive(worker, failure(attempts[0]));
    harness.succeed(worker, attempts[1]);
    let user = harness.add_user();
    harness.deliver(user, &[1, 2]);
    let explanations = [1, 2].map(|task| harness.explain(task).concat());
    assert!(
        explanations[0].contains("ended: failed: it ended with exit code 1"),
        "{explanations:?}"
    );
    assert!(explanations[1].contains("ended: done in"), "{explanations:?}");
}

#[test]
fn a_status_lists_the_sites_that_foremen_report() {
    let mut harness = Harness::new();
    let foreman = harness.connect(&peer(Role::Foreman, "f1"));
    harness.list_held(foreman, &[]);
    let user = harness.add_user();
    harness.receive(user, Status {});
    assert_eq!(harness.take_frames(user), [], "the foreman is asked first");
    let child_site = StatusReply::default().site(peer(Role::Foreman, "f2"));
    let cache = CacheStatus { hits: 9, ..CacheStatus::default() };
    harness.receive(
        foreman,
        StatusReply {
            cache: Box::new(cache),
            sites: vec![child_site],
            notes: vec![muster_proto::reason::Sentence::cut_text("its disk is full")],
            ..StatusReply::default()
        },
    );
    harness.input(Input::Tick);
    let Some(Frame::StatusReply(reply)) = harness.take_frames(user).pop() else {
        panic!("no status")
    };
    let sites: Vec<_> =
        reply.sites.iter().map(|site| (site.peer.name.as_str(), site.cache.hits)).collect();
    assert_eq!(sites, [("f1", 9), ("f2", 0)]);
    let has_note =
        reply.notes.iter().any(|note| note.to_string().ends_with("f1: its disk is full"));
    assert!(has_note, "{:?}", reply.notes);
}

#[test]
fn a_submitter_touches_only_tasks_of_their_own() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let person = |role, name: &str| Peer { role, site: "people".to_owned(), name: name.to_owned() };
    let carol = harness.connect(&person(Role::Submitter, "carol"));
    let dave = harness.connect(&person(Role::Submitter, "dave"));
    // Carol (session 11) submits tasks 3 to 5, and Dave (session 12) submits task 6.
    harness.submit_as(carol, 11, 1, template(0), 3);
    harness.submit_as(dave, 12, 1, template(0), 1);
    assert_eq!(harness.explain(4)[0], "submitted by carol");
    let mut harness = harness.restart();
    let dave = harness.connect(&person(Role::Submitter, "dave"));
    harness.take_frames(dave);
    harness.cancel(dave, &[(1, 6)]);
    harness.tick();
    assert_eq!(harness.take_frames(dave), [Frame::from(Cancelled { count: 1 })]);
    harness.watch(dave, &[(1, 6)]);
    let (outcomes, unfinished) = take_outcomes(&mut harness, dave);
    let tasks: Vec<TaskId> = outcomes.iter().map(|outcome| outcome.task).collect();
    assert_eq!((tasks, unfinished), (vec![TaskId(6)], Some(0)));
    let owner = harness.connect(&person(Role::User, "olga"));
    harness.cancel(owner, &[(1, 6)]);
    harness.tick();
    assert_eq!(harness.take_frames(owner), [Frame::from(Cancelled { count: 5 })]);
}
