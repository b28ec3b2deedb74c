//! Tests for the master's table of submits.
//!
//! Several frames can add tasks to one submit. A frame with `begins` starts the submit afresh, and
//! attaches a note to it.

use std::sync::Arc;

use muster_proto::limits::{SUBMIT_NOTE_BYTES_MAX, SUBMITS_BYTES_MAX};
use muster_proto::submit::{OutputDir, Rows, Signature, SubmitKey};
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{Frame, QuerySubmit, RetryTasks, Submit, SubmitRecord};
use muster_proto::{LinkId, Role, TaskId};

use crate::harness::{Harness, peer, template};

#[test]
fn a_submit_has_its_tasks_and_rows_after_a_restart_and_a_retry() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    // Four frames: tasks 1 and 2 begin submit 1, task 3 joins it, task 4 goes to submit 2, and
    // tasks 5 and 6 join submit 1 with explicit rows.
    let begins = Some(b"note".to_vec());
    send(&mut harness, user, Submit { begins, ..submit_frame(1, 2) });
    send(&mut harness, user, submit_frame(1, 1));
    send(&mut harness, user, submit_frame(2, 1));
    send(
        &mut harness,
        user,
        Submit {
            rows: [9, 7].map(|row| Rows { row, count: 1, digest: row }).into(),
            ..submit_frame(1, 2)
        },
    );
    let worker = harness.add_worker("w1", 2);
    let attempt = harness.take_assigned(worker)[1];
    harness.fail(worker, attempt);
    harness.receive(user, RetryTasks { tasks: vec![(TaskId(2), None)] });
    let mut harness = harness.restart();
    let user = harness.add_user();
    let found = query(&mut harness, user, Some(1), 1).expect("the master has the submit");
    assert_eq!(found.note, b"note");
    // Tasks 1 to 3 have rows 0 to 2, and tasks 5 and 6 asked for rows 9 and 7. Task 7 is the retry
    // of task 2, so it inherits row 1. The tuples are `(first task, first row, count)`.
    assert_eq!(row_ranges(&found), [(1, 0, 3), (5, 9, 1), (6, 7, 1), (7, 1, 1)]);
    let found = query(&mut harness, user, None, 4).expect("the master has the submit");
    assert_eq!((found.key, row_ranges(&found)), (key(2), vec![(4, 0, 1)]));
    // The explanation counts from 1, so row 9 is number 10.
    assert!(
        harness
            .explain(5)
            .iter()
            .any(|line| line.starts_with("is number 10 of a submit of 6 tasks"))
    );
}

#[test]
fn submit_keys_are_per_user_and_can_be_restarted() {
    let mut harness = Harness::new();
    let owner = harness.add_user();
    let carol = harness.connect(&peer(Role::Submitter, "carol"));
    send(&mut harness, owner, submit_frame(1, 2));
    assert_eq!(query(&mut harness, carol, Some(1), 1), None);
    assert_eq!(query(&mut harness, carol, None, 1), None);
    // Carol begins a submit with the same key, which leaves the owner's submit unchanged.
    let begins = Some(Vec::new());
    send(&mut harness, carol, Submit { begins: begins.clone(), ..submit_frame(1, 1) });
    assert_eq!(
        query(&mut harness, owner, Some(1), 1).as_ref().map(row_ranges),
        Some(vec![(1, 0, 2)])
    );
    // When the owner begins afresh, the submit loses its earlier tasks.
    send(&mut harness, owner, Submit { begins, ..submit_frame(1, 0) });
    assert_eq!(query(&mut harness, owner, Some(1), 1).as_ref().map(row_ranges), Some(vec![]));
}

#[test]
fn the_tasks_of_a_submit_share_its_limit_across_sessions() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    for key_number in [1, 1, 2] {
        let mut submit = submit_frame(key_number, 2);
        Arc::make_mut(&mut submit.template).running_max = Some(1);
        send(&mut harness, user, submit);
    }
    let worker = harness.add_worker("w1", 8);
    let running = harness.take_assigned(worker).into_iter().map(|(task, _)| task.0);
    // One task of each submit runs. Tasks 1 to 4 belong to the first, and 5 and 6 to the second.
    assert_eq!(Vec::from_iter(running), [1, 5]);
}

#[test]
fn old_submits_are_forgotten_unless_the_master_has_their_tasks() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    send(&mut harness, user, submit_frame(0, 1));
    // Overfill the table with finished submits that have large notes. Submit n has task n + 1.
    let count = (SUBMITS_BYTES_MAX / SUBMIT_NOTE_BYTES_MAX) as u64 + 1;
    for key_number in 1..=count {
        let begins = Some(vec![0; SUBMIT_NOTE_BYTES_MAX]);
        send(&mut harness, user, Submit { begins, ..submit_frame(key_number, 1) });
        harness.cancel(user, &[(key_number + 1, key_number + 1)]);
        harness.deliver(user, &[key_number + 1]);
    }
    let known =
        [0, 1, count].map(|key_number| query(&mut harness, user, Some(key_number), 1).is_some());
    // Submit 0 is kept because its task is unfinished. Submit 1 is the oldest finished submit.
    assert_eq!(known, [true, false, true]);
}

#[test]
fn an_outcome_has_the_output_directory_of_its_task() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    let dir = |path: &str| {
        let base = "/data".to_owned();
        let path = path.to_owned();
        let signature = Signature([0; 16]);
        Some(Arc::new(OutputDir { base, path, signature }))
    };
    let mut submit = submit_frame(1, 2);
    Arc::make_mut(&mut submit.template).output_dir = dir("common");
    submit.tasks[1].output_dir = dir("own");
    send(&mut harness, user, submit);
    harness.cancel(user, &[(1, 2)]);
    let harness = harness.restart();
    let outcomes = harness.master.state().undelivered.values();
    assert_eq!(
        Vec::from_iter(outcomes.map(|outcome| outcome.output_dir.clone())),
        [dir("common"), dir("own")]
    );
}

fn key(key_number: u64) -> SubmitKey {
    SubmitKey(u128::from(key_number).to_le_bytes())
}

/// Returns a frame that adds `tasks` tasks to the submit with the key `key_number`.
fn submit_frame(key_number: u64, tasks: usize) -> Submit {
    let template = Arc::new(Template { submit: Some(key(key_number)), ..template(0) });
    Submit { template, tasks: vec![TaskBody::default(); tasks], ..Submit::default() }
}

/// Sends a submit frame in a new session.
fn send(harness: &mut Harness, user: LinkId, submit: Submit) {
    let session = harness.lsn().0 + 100;
    harness.receive(user, Submit { session, sequence: 1, ..submit });
    harness.tick();
}

/// Looks up the submit with the key `key_number`. If there is no key, searches by task number instead,
/// starting at `first_task`.
fn query(
    harness: &mut Harness,
    user: LinkId,
    key_number: Option<u64>,
    first_task: u64,
) -> Option<SubmitRecord> {
    let range = (TaskId(first_task), TaskId(u64::MAX));
    harness.receive(user, QuerySubmit { key: key_number.map(key), range });
    let Some(Frame::SubmitInfo(info)) = harness.take_frames(user).pop() else {
        panic!("no reply");
    };
    info.record
}

/// Returns the submit's tasks as ranges of `(first task, first row, count)`. For example, `(1, 0,
/// 3)` means that tasks 1 to 3 have rows 0 to 2.
fn row_ranges(record: &SubmitRecord) -> Vec<(u64, u64, u64)> {
    record.runs.iter().map(|rows| (rows.first.0, rows.row, rows.count)).collect()
}
