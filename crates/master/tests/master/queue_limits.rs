//! Tests that the master limits its queue, and deletes input files when they are no longer needed.
//!
//! An unneeded file is deleted after `UNNEEDED_GRACE`.

use muster_proto::limits::{ANNOUNCED_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::Input;
use muster_proto::task::Template;
use muster_proto::wire::{Frame, QueueSize, SubmitRefusal, Submitted};
use muster_testkit::samples::input;

use crate::harness::{Harness, digest, template};

#[test]
fn tasks_beyond_a_limit_are_refused_until_others_have_ended() {
    for (tasks, bytes, refusal) in [
        (100, u64::MAX, SubmitRefusal::TooManyTasks(100)),
        (u64::MAX, 16_000, SubmitRefusal::TooManyBytes(16_000)),
    ] {
        let mut harness = Harness::with(&[], |config| config.open_max = QueueSize { tasks, bytes });
        let user = harness.add_user();
        // Submit number 1, with 70 tasks, fits. Submit number 2 would make 140.
        harness.submit(user, 1, template(0), 70);
        harness.submit(user, 2, template(0), 70);
        let refused = Frame::from(Submitted { sequence: 2, result: Err(refusal) });
        assert_eq!(harness.take_frames(user).pop(), Some(refused));
        // Cancelling 40 tasks leaves 30, so 70 more fit.
        harness.cancel(user, &[(1, 40)]);
        harness.submit(user, 3, template(0), 70);
        assert_eq!(harness.counts().waiting, 100);
    }
}

#[test]
fn common_inputs_stay_while_their_session_is_connected_or_a_retry_needs_them() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    let worker = harness.add_worker("w1", 2);
    harness.input(Input::Announced { sender: 1, digest: digest(2) });
    harness.submit(user, 1, template_with_input(1), 1);
    harness.submit(user, 2, template_with_input(2), 1);
    let attempts = harness.take_assigned(worker);
    // File 1 stays for a retry of the failed task. File 2 stays only while the user is connected.
    harness.fail(worker, attempts[0]);
    harness.succeed(worker, attempts[1]);
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, []);
    // A master that restarts from this journal has no connected user, so it also deletes file 2.
    let mut restarted = Harness::with(&harness.journal, |_| {});
    harness.disconnect(user);
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [digest(2)]);
    restarted.advance(UNNEEDED_GRACE);
    assert!(restarted.deleted_files.contains(&digest(2)));
}

#[test]
fn reconnected_session_reuses_its_template() {
    let mut harness = Harness::new();
    harness.submit_tasks(template_with_input(1), 1);
    let mut harness = harness.restart();
    harness.submit_tasks(template_with_input(1), 1);
    assert_eq!(harness.master.state().templates.len(), 1);
}

#[test]
fn announced_file_is_kept_until_its_grace_period_ends() {
    let mut harness = Harness::new();
    harness.submit_tasks(template_with_input(1), 1);
    harness.input(Input::Announced { sender: 1, digest: digest(1) });
    let user = harness.add_user();
    harness.cancel(user, &[(1, 1)]);
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, []);
    harness.advance(ANNOUNCED_GRACE);
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [digest(1)]);
}

fn template_with_input(file: u8) -> Template {
    Template { inputs: vec![input(file)], ..template(0) }
}
