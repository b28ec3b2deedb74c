//! Tests for outputs that are lost at their site and recomputed with different contents. Readers
//! (tasks that take the output as an input) must get the new contents, and any use of both versions
//! must be reported as a mixed input (guarantee M10).
//!
//! Sample files are identified by number. `submit_reader(template(0), 1, SITE_OUTPUT)` submits a
//! task without retries that reads the file `SITE_OUTPUT` from task 1.

use muster_proto::machine::FetchResult;
use muster_proto::outcome::MixedInput;
use muster_proto::wire::Assigned;
use muster_proto::{LinkId, Span, TaskId};

use crate::checkpoints::checkpointing_template;
use crate::harness::{Harness, TaskAttempt, file, template};
use crate::site_outputs::SITE_OUTPUT;

/// The new contents of `SITE_OUTPUT` after it is recomputed.
const RECOMPUTED_FILE: u8 = SITE_OUTPUT + 1;

#[test]
fn m14_a_waiting_reader_gets_the_new_bytes() {
    let (mut harness, site) = master_with_site_output();
    harness.submit_reader(template(0), 1, SITE_OUTPUT);
    let reader = harness.take_assigned(site)[0];
    recompute(&mut harness, site, reader);

    let retry = harness.take_tasks(site).remove(0);
    harness.succeed(site, attempt_of(&retry));

    assert_eq!(retry.body.made_inputs()[0].files[0].file, file(RECOMPUTED_FILE));
    assert_eq!(last_mixed_input(&harness), None, "no task has read the lost version");
}

#[test]
fn m10_an_earlier_reader_of_the_lost_bytes_is_reported() {
    let (mut harness, site) = master_with_site_output();
    (0..2).for_each(|_| harness.submit_reader(template(0), 1, SITE_OUTPUT));
    let early_reader = harness.take_assigned(site)[0];
    harness.succeed(site, early_reader);
    let late_reader = harness.take_assigned(site)[0];
    recompute(&mut harness, site, late_reader);
    let mut harness = harness.restart();
    let site = harness.add_foreman("f1");

    let retry = harness.take_assigned(site)[0];
    harness.succeed(site, retry);

    assert_eq!(
        last_mixed_input(&harness),
        Some(MixedInput { producer: TaskId(1), earlier_reader: early_reader.0 })
    );
}

#[test]
fn m10_mixing_outputs_of_two_executions_is_reported() {
    let (mut harness, site) = master_with_site_output();
    harness.submit_reader(template(0), 1, SITE_OUTPUT);
    let reader = harness.take_assigned(site)[0];
    harness.fail_without_input(site, reader);
    harness.finish_fetch(site, SITE_OUTPUT, FetchResult::Absent);
    let producer = harness.take_assigned(site)[0];
    // The rerun changes the lost output, and also returns a second output, file 9.
    let mut ran = crate::harness::ran(Ok(()), &[SITE_OUTPUT, 9]);
    std::sync::Arc::make_mut(&mut ran).outputs[0].file = file(RECOMPUTED_FILE);
    harness.end(site, producer, muster_proto::outcome::AttemptEnd::Ran(ran));
    harness.finish_fetch(site, 9, FetchResult::Stored);

    let retry = harness.take_assigned(site)[0];
    harness.succeed(site, retry);

    // No task has read the lost version. The report then names the producer as `earlier_reader`,
    // which means that the producer's outputs come from two different executions.
    let mixed_input = last_mixed_input(&harness).expect("the outcome reports a mixed input");
    assert_eq!((mixed_input.producer, mixed_input.earlier_reader), (TaskId(1), TaskId(1)));
}

#[test]
fn m13_reader_discards_a_checkpoint_based_on_lost_contents() {
    let (mut harness, site) = master_with_site_output();
    harness.submit_reader(checkpointing_template(0), 1, SITE_OUTPUT);
    let initial_attempt = harness.take_assigned(site)[0];
    // The reader saves a checkpoint after working for 10 s with the original contents.
    harness.save(site, initial_attempt, 10);
    let resumed_attempt = harness.take_assigned(site)[0];
    recompute(&mut harness, site, resumed_attempt);
    let attempt_after_loss = harness.take_tasks(site).remove(0);
    assert_eq!(
        attempt_after_loss.body.saved_time(),
        Span::secs(10),
        "the checkpoint is kept while a cache may have the lost input"
    );

    // No cache has the original contents either, so the reader must start over.
    harness.fail_without_input(site, attempt_of(&attempt_after_loss));
    let mut harness = harness.restart();
    let site = harness.add_foreman("f1");
    // These late reports are from an attempt with the original contents, and must be ignored.
    harness.save(site, resumed_attempt, 20);
    harness.succeed(site, resumed_attempt);

    let fresh_attempt = harness.take_tasks(site).remove(0);
    assert_eq!(fresh_attempt.body.saved_time(), Span::ZERO);
    assert_eq!(fresh_attempt.body.made_inputs()[0].files[0].file, file(RECOMPUTED_FILE));
}

#[test]
fn a_lost_output_is_recomputed_from_an_intermediate_one_that_was_freed() {
    let (mut harness, site) = master_with_site_output();
    // Task 3 reads from task 2, which reads from task 1. Without an output cache, the output of
    // task 1 is freed once task 2 has finished.
    harness.master = harness.master.with_output_cache(0);
    let user = harness.add_user();
    let task_2_output = SITE_OUTPUT + 2;
    harness.submit_reader(template(0), 1, SITE_OUTPUT);
    let task_2 = harness.take_assigned(site)[0];
    harness.deliver(user, &[1]);
    harness.finish(site, task_2, &[task_2_output]);
    harness.submit_reader(template(0), 2, task_2_output);
    let task_3 = harness.take_assigned(site)[0];
    // The output of task 2 is lost, and the rerun of task 2 lacks the output of task 1.
    harness.fail_without_input(site, task_3);
    harness.finish_fetch(site, task_2_output, FetchResult::Absent);
    let task_2_rerun = harness.take_assigned(site)[0];

    harness.fail_without_input(site, task_2_rerun);

    let task_1_rerun = harness.take_tasks(site).remove(0);
    assert_eq!(
        task_1_rerun.body.progress.and_then(|progress| progress.recomputes),
        Some(TaskId(1))
    );
}

/// Returns a master whose task 1 has left an output at a site, and the link to that site.
fn master_with_site_output() -> (Harness, LinkId) {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let site = harness.add_foreman("f1");
    let attempt = harness.take_assigned(site)[0];
    harness.finish(site, attempt, &[SITE_OUTPUT]);
    (harness, site)
}

/// Fails `reader` on a lost site output, and recomputes the output with different contents.
fn recompute(harness: &mut Harness, site: LinkId, reader: TaskAttempt) {
    harness.fail_without_input(site, reader);
    harness.finish_fetch(site, SITE_OUTPUT, FetchResult::Absent);
    let producer = harness.take_assigned(site)[0];
    let mut ran = crate::harness::ran(Ok(()), &[SITE_OUTPUT]);
    std::sync::Arc::make_mut(&mut ran).outputs[0].file = file(RECOMPUTED_FILE);
    harness.end(site, producer, muster_proto::outcome::AttemptEnd::Ran(ran));
}

fn attempt_of(task: &Assigned) -> TaskAttempt {
    (task.task, task.attempt_no)
}

fn last_mixed_input(harness: &Harness) -> Option<MixedInput> {
    harness.outcomes().pop()?.mixed_input.as_deref().copied()
}
