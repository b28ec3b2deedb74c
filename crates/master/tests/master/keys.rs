//! Tests for idempotency keys: resubmitting a key returns the same task and result, even across
//! restarts (guarantee U3). Also tests submits with several task groups.
//!
//! `submit` returns the number of the key's task. The same number as before means that the task was
//! reused, and a new number means that a new task was created.
//!
//! Besides its name, a key has two hashes: `identity` for what the task computes, and `options` for
//! how it runs.

use std::sync::Arc;

use muster_master::MasterEvent;
use muster_proto::limits::KEY_AGE_MAX;
use muster_proto::machine::FetchResult;
use muster_proto::task::{Dependency, DependencyKind, InputFile, InputKind, TaskBody};
use muster_proto::wire::{Frame, ReleaseKeys, RetryTasks, Submit, TaskGroup, WorkKey};
use muster_proto::{LinkId, RelPath, Role, TaskId};

use crate::harness::{Harness, digest, file, peer, template};

#[test]
fn u3_a_key_outlasts_delivery_and_restarts_until_it_is_released() {
    let (harness, _) = master_with_delivered_task();
    let mut harness = harness.restart();
    let user = harness.add_user();

    assert_eq!(submit(&mut harness, user, key(1), TaskBody::default()), 1);
    // Resubmitting the key offers the result for delivery again, with its output file.
    assert_eq!(harness.counts().undelivered, 1);
    assert!(harness.master.state().is_referenced(digest(7)));

    let mut harness = harness.restart();
    let user = harness.add_user();
    harness.receive(user, ReleaseKeys { tasks: vec![TaskId(1)], includes_delivered: false });
    assert_eq!(harness.counts().undelivered, 0);
    assert_eq!(submit(&mut harness, user, key(1), TaskBody::default()), 2);
}

#[test]
fn u3_keys_are_per_user_and_expire_after_the_user_disconnects() {
    let (mut harness, user) = master_with_delivered_task();
    let other = harness.connect(&peer(Role::Submitter, "carol"));
    assert_eq!(submit(&mut harness, other, key(1), TaskBody::default()), 2);
    // Carol tries to release the first user's key, which has no effect.
    harness.receive(other, ReleaseKeys { tasks: vec![TaskId(1)], includes_delivered: true });
    harness.advance(KEY_AGE_MAX);
    assert_eq!(
        submit(&mut harness, user, key(1), TaskBody::default()),
        1,
        "a key does not expire while its user is connected"
    );

    harness.cancel(other, &[(2, 2)]);
    harness.deliver(other, &[2]);
    harness.disconnect(other);
    harness.advance(KEY_AGE_MAX);

    assert!(harness.journal.contains(&MasterEvent::KeysReleased(vec![TaskId(2)])));
}

#[test]
fn u3_inputs_are_compared_by_content_regardless_of_source() {
    let (mut harness, user) = master_with_delivered_task();
    let name = RelPath::new("in").expect("the path is valid");
    let kind =
        DependencyKind::of_output(RelPath::new("out7").expect("the path is valid"), name.clone());
    let from_task = TaskBody {
        dependencies: [Dependency { first: TaskId(1), last: TaskId(1), kind }].into(),
        ..TaskBody::default()
    };
    let from_user = |n| TaskBody {
        inputs: [InputFile { name: name.clone(), file: file(n), kind: InputKind::Data }].into(),
        ..TaskBody::default()
    };

    let tasks = [from_task.clone(), from_user(7), from_user(8), from_task]
        .map(|body| submit(&mut harness, user, key(2), body));

    // Task 1 produced file 7, so uploading file 7 reuses task 2. File 8 differs and replaces it
    // with task 3. Going back to the first input replaces task 3 in turn.
    assert_eq!(tasks, [2, 2, 3, 4]);
    let counts = harness.counts();
    assert_eq!((counts.waiting + counts.leased, counts.undelivered), (1, 0));
    // The restart checks that replaying the journal gives the same state.
    harness.restart();
}

#[test]
fn u3_changed_identity_replaces_a_task_but_changed_options_do_not() {
    let (mut harness, user) = master_with_delivered_task();
    let mut submit = |key| submit(&mut harness, user, key, TaskBody::default());
    let with_options = |name| WorkKey { options: 5, ..key(name) };

    assert_eq!(submit(with_options(1)), 1);
    assert_eq!([submit(key(2)), submit(key(2)), submit(with_options(2))], [2, 2, 2]);
    assert_eq!(submit(WorkKey { identity: 5, ..key(1) }), 3);
}

#[test]
fn u3_a_failed_task_is_replaced_unless_a_retry_has_taken_its_key() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    let worker = harness.add_worker("w1", 1);
    for expected in [1, 2] {
        assert_eq!(submit(&mut harness, user, key(1), TaskBody::default()), expected);
        let attempt = harness.take_assigned(worker)[0];
        harness.fail(worker, attempt);
    }

    harness.receive(user, RetryTasks { tasks: vec![(TaskId(1), None), (TaskId(2), None)] });

    // Task 3 is the retry of task 2, and has inherited its key.
    assert_eq!(submit(&mut harness, user, key(1), TaskBody::default()), 3);
    assert_eq!(harness.restart().counts().submitted, 3);
}

#[test]
fn resent_submit_reports_only_the_journaled_groups() {
    let group = |retries| TaskGroup {
        template: Arc::new(template(retries)),
        tasks: vec![TaskBody::default(); 2],
        keys: Vec::new(),
    };
    let frame = Submit {
        session: 5,
        sequence: 1,
        groups: Vec::from_iter((0..3).map(group)),
        ..Submit::default()
    };
    let answer = |harness: &mut Harness| {
        let user = harness.add_user();
        harness.receive(user, frame.clone());
        match harness.take_frames(user).pop() {
            Some(Frame::Submitted(submitted)) => submitted.result,
            other => panic!("{other:?}"),
        }
    };
    let mut harness = Harness::new();
    assert_eq!([answer(&mut harness), answer(&mut harness)], [Ok((TaskId(1), 6)); 2]);

    // A crash loses the record of the last of the three groups, which leaves 4 of the 6 tasks.
    let mut truncated = Harness::with(&harness.journal[..harness.journal.len() - 1], |_| {});

    assert_eq!(answer(&mut truncated), Ok((TaskId(1), 4)));
}

fn key(name: u8) -> WorkKey {
    WorkKey { name: [name; 16], identity: 1, options: 1 }
}

/// Submits a keyed task in a new session, and returns the task number that the key resolves to.
fn submit(harness: &mut Harness, user: LinkId, key: WorkKey, body: TaskBody) -> u64 {
    let group = TaskGroup { template: Arc::new(template(0)), tasks: vec![body], keys: vec![key] };
    let session = harness.journal.len() as u64;
    harness
        .receive(user, Submit { session, sequence: 1, groups: vec![group], ..Submit::default() });
    let answer = harness.take_frames(user).pop();
    harness.tick();
    match answer {
        Some(Frame::KeyedTasks(keyed)) => keyed.tasks[0].0,
        other => panic!("{other:?}"),
    }
}

/// Returns a master and a user link. Task 1 has key 1, has produced sample file 7, and is
/// delivered.
fn master_with_delivered_task() -> (Harness, LinkId) {
    let mut harness = Harness::new();
    let user = harness.add_user();
    let worker = harness.add_worker("w1", 1);
    submit(&mut harness, user, key(1), TaskBody::default());
    let attempt = harness.take_assigned(worker)[0];
    harness.finish(worker, attempt, &[7]);
    harness.finish_fetch(worker, 7, FetchResult::Stored);
    harness.deliver(user, &[1]);
    harness.disconnect(worker);
    (harness, user)
}
