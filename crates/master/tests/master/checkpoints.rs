//! Tests that interrupted tasks resume from their checkpoints (M13 in
//! `docs/reference/guarantees.md`). A task asks to be restarted by exiting with code 85
//! (`EXIT_CODE_RESTART`). `harness.restart()`, in contrast, restarts the master.
//!
//! - `save(worker, attempt, 10)` ends an attempt with a checkpoint of 10 s of work. The checkpoint
//!   consists of the sample file `input(10)`, which the master downloads.
//! - The argument of `template` and `checkpointing_template` is the number of retries.

use std::sync::Arc;

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Interruption, OutcomeKind};
use muster_proto::task::{
    Checkpoint, EXIT_CODE_RESTART, OutputFile, OutputLocation, OutputNeed, ReturnWhen, Template,
};
use muster_proto::wire::StopTasks;
use muster_proto::{LinkId, RelPath, Role, Span, TaskId};
use muster_testkit::samples::{first, input};

use crate::harness::{Harness, TaskAttempt, peer, ran, template};

#[test]
fn m13_latest_checkpoint_survives_a_restart() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(0));
    harness.save(worker, first(1), 10);
    let second_attempt = harness.take_assigned(worker)[0];
    harness.save(worker, second_attempt, 20);

    let mut harness = harness.restart();
    let worker = harness.add_worker("w1", 1);

    let tasks = harness.take_tasks(worker);
    assert_eq!(tasks[0].body.checkpoint().map(|saved| &saved.files[..]), Some(&[input(20)][..]));
}

#[test]
fn stale_checkpoint_does_not_replace_a_newer_one() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(0));
    harness.save(worker, first(1), 20);
    let second_attempt = harness.take_assigned(worker)[0];

    // A late report from the first attempt has less work than the stored checkpoint.
    harness.save(worker, first(1), 10);

    harness.lose(worker, second_attempt, muster_proto::outcome::Loss::Evicted);
    assert_eq!(harness.take_tasks(worker)[0].body.saved_time(), Span::secs(20));
}

#[test]
fn newer_checkpoint_replaces_one_that_is_still_downloading() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(0));
    harness.lose(worker, first(1), muster_proto::outcome::Loss::Evicted);
    let second_attempt = harness.take_assigned(worker)[0];
    let mut harness = harness.restart();
    let worker = harness.connect(&peer(Role::Worker, "w1"));

    // Unlike `save`, `end` leaves the download of the checkpoint unfinished.
    harness.end(worker, first(1), interrupted(Some(checkpoint_at(10))));
    harness.save(worker, second_attempt, 20);

    // The worker offers a core and reports that it holds no attempts, so it gets the task again.
    harness.offer(worker, 1);
    harness.list_held(worker, &[]);
    assert_eq!(harness.take_tasks(worker)[0].body.saved_time(), Span::secs(20));
}

#[test]
fn restart_without_progress_backs_off_and_then_fails() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(0));
    let mut attempt = first(1);
    // The pause doubles after each exit without a checkpoint, and the sixth exit fails the task.
    for pause_ms in [160, 320, 640, 1_280, 2_560] {
        harness.end(worker, attempt, interrupted(None));
        harness.advance(Span::millis(pause_ms - 1));
        assert_eq!(harness.take_assigned(worker), []);
        assert!(harness.explain(1).concat().contains("checkpoint has not changed"));
        harness.advance(Span::millis(1));
        attempt = harness.take_assigned(worker)[0];
    }

    harness.end(worker, attempt, interrupted(None));

    assert_eq!(first_result(&harness), Err(Failure::NoCheckpoint(checkpoint_pattern())));
}

#[test]
fn progress_resets_the_back_off() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(0));
    let mut attempt = first(1);
    for saved in 1..10 {
        harness.end(worker, attempt, interrupted(None));
        // The shortest pause is enough each time, because the `save` below resets the back-off.
        harness.advance(Span::millis(160));
        let next = harness.take_assigned(worker)[0];
        harness.save(worker, next, saved);
        attempt = harness.take_assigned(worker)[0];
    }
    assert!(harness.outcomes().is_empty());
}

#[test]
fn cancelled_task_is_not_restarted_by_exit_code_85() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(3));
    let user = harness.add_user();
    harness.receive(user, StopTasks { ranges: vec![(TaskId(1), TaskId(1))] });
    harness.tick();

    harness.save(worker, first(1), 10);

    assert_eq!(first_result(&harness), Err(Failure::Cancelled));
}

#[test]
fn a_time_limit_with_retries_left_keeps_the_checkpoint() {
    let (mut harness, worker) = master_with_running_task(checkpointing_template(1));
    let mut ran = ran(Err(Failure::TimeLimit), &[]);
    Arc::make_mut(&mut ran).interruption =
        Some(Box::new(Interruption { checkpoint: Some(checkpoint_at(10)) }));

    harness.end(worker, first(1), AttemptEnd::Ran(ran));
    harness.finish_fetch(worker, 10, FetchResult::Stored);

    assert_eq!(harness.take_tasks(worker)[0].body.saved_time(), Span::secs(10));
}

#[test]
fn retry_count_survives_a_restart_and_ignores_duplicate_reports() {
    let (mut harness, worker) = master_with_running_task(template(2));
    harness.fail(worker, first(1));
    // The task fails once after each restart. After the first restart, the worker also repeats its
    // report of the first failure.
    for is_repeated in [true, false] {
        harness = harness.restart();
        let worker = harness.add_worker("w1", 1);
        if is_repeated {
            harness.receive(worker, crate::harness::failure(first(1)));
        }
        assert!(harness.outcomes().is_empty());
        let attempt = harness.take_assigned(worker)[0];
        harness.fail(worker, attempt);
    }
    assert_eq!(
        (first_result(&harness), harness.outcomes()[0].attempts),
        (Err(Failure::Exit(1)), 3)
    );
}

impl Harness {
    /// Ends an attempt with exit code 85 and a checkpoint. `seconds` is both the checkpoint's run
    /// time and the number of its sample file.
    pub fn save(&mut self, link: LinkId, attempt: TaskAttempt, seconds: u8) {
        self.end(link, attempt, interrupted(Some(checkpoint_at(seconds))));
        self.finish_fetch(link, seconds, FetchResult::Stored);
    }
}

/// Returns the settings of a task that saves the files `state*` as its checkpoint.
pub fn checkpointing_template(retries: u16) -> Template {
    let state = OutputFile {
        name: checkpoint_pattern(),
        need: OutputNeed::Optional,
        when: ReturnWhen::Checkpoint,
        location: OutputLocation::Master,
    };
    Template { checkpoint: true, outputs: vec![state], ..template(retries) }
}

fn master_with_running_task(template: Template) -> (Harness, LinkId) {
    let mut harness = Harness::new();
    harness.submit_tasks(template, 1);
    let worker = harness.add_worker("w1", 1);
    assert_eq!(harness.take_assigned(worker), [first(1)]);
    (harness, worker)
}

fn checkpoint_pattern() -> RelPath {
    RelPath::new("state*").expect("the path is valid")
}

fn checkpoint_at(seconds: u8) -> Checkpoint {
    Checkpoint {
        files: vec![input(seconds)],
        run_time: Span::secs(seconds.into()),
        ..Checkpoint::default()
    }
}

fn interrupted(checkpoint: Option<Checkpoint>) -> AttemptEnd {
    let mut ran = ran(Err(Failure::Exit(EXIT_CODE_RESTART)), &[]);
    Arc::make_mut(&mut ran).interruption = Some(Box::new(Interruption { checkpoint }));
    AttemptEnd::Ran(ran)
}

fn first_result(harness: &Harness) -> Result<(), Failure> {
    match &harness.outcomes()[0].kind {
        OutcomeKind::Ran { ran, .. } => ran.result.clone(),
        other => panic!("{other:?}"),
    }
}
