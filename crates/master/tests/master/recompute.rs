//! Tests for recomputing lost site outputs. In most tests, task 1 produced the output, task 2 reads
//! it, and task 3 is the master's rerun of task 1.
//!
//! The file is `SITE_OUTPUT`, and `SITE_OUTPUT + 1` is a file with different contents.
//! `Harness::with_output` starts with the file at the foreman "f2" (`holder`).

use muster_master::MasterEvent;
use muster_proto::limits::{FOREMAN_GRACE, SESSIONS_MAX, SITE_OUTPUT_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::{FetchResult, Input};
use muster_proto::task::{InputFile, InputKind};
use muster_proto::wire::{CloseCode, Frame, Retention, Submit};
use muster_proto::{AttemptNo, LinkId, RelPath, Role, Span, TaskId};

use crate::harness::{Harness, attempt_no, digest, file, peer, template};
use crate::site_outputs::{SITE_OUTPUT, retentions};

/// Returns a master whose first foreman has lost the output of task 1. Also returns the link to a
/// second foreman, and the attempt that recomputes the output there.
fn master_with_lost_output() -> (Harness, LinkId, (TaskId, AttemptNo)) {
    let (mut harness, holder, other_site) = Harness::with_output();
    // The holder offers no cores, so the reader runs at the other site.
    harness.offer(holder, 0);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    // The master is asked for the file and tries to fetch it, but the holder no longer has it.
    harness.request_missing();
    harness.finish_fetch(holder, SITE_OUTPUT, FetchResult::Absent);
    harness.fail_without_input(other_site, reader);
    let recomputation = harness.take_assigned(other_site)[0];
    assert_eq!(recomputation, (TaskId(3), attempt_no(1, 1)));
    (harness, other_site, recomputation)
}

#[test]
fn a_lost_site_output_is_recomputed_before_the_task_that_needs_it_runs() {
    let (mut harness, other_site, recomputation) = master_with_lost_output();
    let explanation = harness.explain(2).concat();
    assert!(explanation.contains("input in was lost and is computed again"), "{explanation}");
    assert_eq!(harness.status().notes.len(), 1, "{:?}", harness.status().notes);
    harness.finish(other_site, recomputation, &[SITE_OUTPUT]);
    assert_eq!(harness.take_assigned(other_site), [(TaskId(2), attempt_no(1, 2))]);
    harness.succeed(other_site, (TaskId(2), attempt_no(1, 2)));
    // Only the reader's outcome is undelivered. The recomputation counts as delivered.
    let counts = harness.counts();
    assert_eq!((counts.submitted, counts.delivered, counts.undelivered), (3, 2, 1));
}

#[test]
fn a_recomputation_survives_a_restart() {
    let (harness, _, _) = master_with_lost_output();
    let mut harness = harness.restart();
    let other_site = harness.add_foreman("f1");
    // Let the restarted master's wait for its former foremen expire.
    harness.advance(Span::secs(61));
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    let recomputation = harness.take_assigned(other_site)[0];
    assert_eq!((reader.0, recomputation.0), (TaskId(2), TaskId(3)));
    harness.finish(other_site, recomputation, &[SITE_OUTPUT]);
    assert_eq!(harness.take_assigned(other_site)[0].0, TaskId(2));
}

#[test]
fn a_recomputation_goes_to_the_head_of_the_queue() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.offer(holder, 0);
    harness.submit_site_output_reader();
    harness.submit_tasks(template(0), 3);
    let reader = harness.take_assigned(other_site)[0];
    harness.request_missing();
    harness.finish_fetch(holder, SITE_OUTPUT, FetchResult::Absent);
    harness.fail_without_input(other_site, reader);
    assert_eq!(
        harness.take_assigned(other_site)[0].0,
        TaskId(6),
        "the recomputation (task 6) runs before tasks 3 to 5"
    );
}

#[test]
fn recomputations_of_equal_tasks_share_a_template() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let holder = harness.add_foreman("f2");
    for file in [SITE_OUTPUT, SITE_OUTPUT + 1] {
        let attempt = harness.take_assigned(holder)[0];
        harness.finish(holder, attempt, &[file]);
    }
    for file in [SITE_OUTPUT, SITE_OUTPUT + 1] {
        let digest = digest(file);
        harness.input(Input::Missed { digest });
        harness.finish_fetch(holder, file, FetchResult::Absent);
    }
    let templates = harness.journal.iter().filter_map(|event| match event {
        MasterEvent::Submitted(submitted) => Some(submitted.template),
        _ => None,
    });
    let templates: Vec<_> = templates.collect();
    assert_eq!(templates.len(), 3, "one submit and two recomputations");
    assert_eq!(templates[1], templates[2]);
}

#[test]
fn an_output_that_comes_out_different_is_not_recomputed_again() {
    let (mut harness, other_site, recomputation) = master_with_lost_output();
    harness.finish(other_site, recomputation, &[SITE_OUTPUT + 1]);
    let reader = harness.take_assigned(other_site)[0];
    harness.request_missing();
    harness.fail_without_input(other_site, reader);
    let last = harness.outcomes().pop().map(|outcome| outcome.task);
    assert_eq!(last, Some(TaskId(2)), "the reader fails for its missing input");
}

#[test]
fn a_task_waits_for_a_disconnected_site_if_recomputing_fails() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    harness.advance(FOREMAN_GRACE);
    let recomputation = harness.take_assigned(other_site)[0];
    harness.fail(other_site, recomputation);
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    harness.advance(Span::secs(3_600));
    assert_eq!(harness.take_assigned(other_site), []);
    let holder = harness.add_foreman("f2");
    assert_eq!(harness.take_assigned(holder)[0].0, TaskId(2));
}

#[test]
fn m14_reader_of_a_fixed_digest_fails_if_the_recomputed_output_differs() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    harness.advance(FOREMAN_GRACE);
    let recomputation = harness.take_assigned(other_site)[0];
    harness.finish(other_site, recomputation, &[SITE_OUTPUT + 1]);
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    let outcome = harness.outcomes().pop().expect("the reader has an outcome");
    assert_eq!((outcome.task, outcome.is_done()), (TaskId(2), false));
}

#[test]
fn a_disconnected_site_is_awaited_as_long_as_recomputing_would_take() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.take_frames(holder);
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    // The producer ran only briefly, so the minimum wait of `FOREMAN_GRACE` applies.
    harness.advance(Span(FOREMAN_GRACE.0 - 1));
    assert_eq!(harness.take_assigned(other_site), []);
    harness.advance(Span(1));
    let recomputation = harness.take_assigned(other_site)[0];
    harness.finish(other_site, recomputation, &[SITE_OUTPUT]);
    assert_eq!(harness.take_assigned(other_site)[0].0, TaskId(2));
    let holder = harness.add_foreman("f2");
    harness.tick();
    assert_eq!(
        // The original holder is told to free its copy, because the other site now has the file.
        retentions(&harness.take_frames(holder)),
        [(Retention::Freed, false)]
    );
}

#[test]
fn the_wait_for_a_site_counts_from_its_disconnect() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.disconnect(holder);
    harness.advance(FOREMAN_GRACE);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];

    harness.fail_without_input(other_site, reader);

    assert_eq!(
        harness.take_assigned(other_site)[0].0,
        TaskId(3),
        "the recomputation (task 3) is leased"
    );
}

#[test]
fn a_site_that_disconnects_during_a_fetch_is_awaited() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.offer(holder, 0);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    assert_eq!(harness.fetches.last(), Some(&(holder, digest(SITE_OUTPUT), 10)));
    harness.disconnect(holder);
    harness.advance(FOREMAN_GRACE);
    assert_eq!(
        harness.take_assigned(other_site)[0].0,
        TaskId(3),
        "the recomputation (task 3) is leased"
    );
}

#[test]
fn waiting_reader_uses_an_identical_output_from_another_site() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);
    harness.submit_tasks(template(0), 1);
    let same_output_task = harness.take_assigned(other_site)[0];
    harness.finish(other_site, same_output_task, &[SITE_OUTPUT]);
    assert_eq!(harness.take_assigned(other_site)[0].0, reader.0);
}

#[test]
fn a_late_result_that_passes_on_the_awaited_input_leaves_no_lease() {
    let (mut harness, holder, other_site) = Harness::with_output();
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other_site)[0];
    harness.fail_without_input(other_site, reader);

    // The same attempt now reports success, and its output is the very file that it was waiting
    // for.
    harness.finish(other_site, reader, &[SITE_OUTPUT]);

    assert_eq!(harness.outcomes().pop().map(|outcome| outcome.task), Some(TaskId(2)));
    assert_eq!(harness.take_assigned(other_site), []);
    assert_eq!(harness.counts().leased, 0);
}

#[test]
fn an_output_that_the_master_has_lost_is_recomputed() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[SITE_OUTPUT]);
    harness.finish_fetch(worker, SITE_OUTPUT, FetchResult::Stored);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(worker)[0];
    harness.request_missing();
    harness.fail_without_input(worker, reader);
    let recomputation = harness.take_assigned(worker)[0];
    harness.finish(worker, recomputation, &[SITE_OUTPUT]);
    harness.finish_fetch(worker, SITE_OUTPUT, FetchResult::Stored);
    assert_eq!(harness.take_assigned(worker)[0].0, reader.0);
}

#[test]
fn a_watcher_of_all_tasks_learns_of_the_end_after_a_recomputation() {
    let (mut harness, other_site, recomputation) = master_with_lost_output();
    let user = harness.add_user();
    harness.watch(user, &[(1, u64::MAX)]);
    harness.take_frames(user);
    harness.finish(other_site, recomputation, &[SITE_OUTPUT]);
    let reader = harness.take_assigned(other_site)[0];
    harness.succeed(other_site, reader);
    harness.deliver(user, &[2]);
    let is_final_frame = |frame: &Frame| matches!(frame, Frame::Outcomes(news) if news.open == 0);
    assert!(harness.take_frames(user).iter().any(is_final_frame));
}

#[test]
fn the_inputs_of_a_task_are_kept_as_long_as_its_site_outputs() {
    let mut harness = Harness::new();
    let input = InputFile {
        name: RelPath::new("raw").expect("the path is valid"),
        file: file(1),
        kind: InputKind::Data,
    };
    let mut producer_template = template(0);
    producer_template.inputs.push(input);
    harness.submit_tasks(producer_template, 1);
    let holder = harness.add_foreman("f1");
    let attempt = harness.take_assigned(holder)[0];
    harness.finish(holder, attempt, &[SITE_OUTPUT]);
    let user = harness.add_user();
    harness.deliver(user, &[1]);
    // The submitting session could still add tasks with the same input, which would keep the file.
    // Open so many new sessions that the master forgets that session.
    for session in 0..=SESSIONS_MAX as u64 {
        harness.receive(
            user,
            Submit {
                session: 1_000 + session,
                sequence: 1,
                template: template(0).into(),
                tasks: Vec::new(),
                ..Submit::default()
            },
        );
    }
    harness.advance(Span(SITE_OUTPUT_GRACE.0 - 1));
    assert!(!harness.deleted_files.contains(&digest(1)));
    harness.advance(Span::secs(1));
    harness.advance(UNNEEDED_GRACE);
    assert!(harness.deleted_files.contains(&digest(1)));
}

#[test]
fn users_cannot_submit_in_the_recomputation_session() {
    let mut harness = Harness::new();
    let user = harness.connect(&peer(Role::User, "u"));
    harness.receive(
        user,
        Submit {
            // The session id that the master reserves for its own recomputations.
            session: u64::MAX,
            sequence: 1,
            template: template(0).into(),
            tasks: Vec::new(),
            ..Submit::default()
        },
    );
    assert_eq!(harness.closed, [(user, CloseCode::Protocol)]);
    harness.input(Input::Tick);
    assert_eq!(harness.counts().submitted, 0);
}
