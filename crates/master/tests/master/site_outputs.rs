//! Tests for site outputs.
//!
//! In most tests, task 1 has produced a site output at the foreman `holder`, and task 2, the
//! *reader*, needs that file as its input. An attempt is a pair of a task id and
//! `attempt_no(epoch, n)`.

use muster_master::MasterEvent;
use muster_proto::limits::{FOREMAN_GRACE, SITE_OUTPUT_GRACE, UNNEEDED_GRACE};
use muster_proto::machine::{FetchResult, Input};
use muster_proto::outcome::{AttemptEnd, Failure};
use muster_proto::task::{InputFile, InputKind, TaskBody, Template};
use muster_proto::wire::{Frame, Retention, Submit};
use muster_proto::{LinkId, RelPath, Role, Span, TaskId};

use crate::harness::{Harness, TaskAttempt, attempt_no, digest, file, peer, ran, template};

/// The number of a sample file that is reported as a site output. Sample files are 10 bytes long,
/// so a download appears in `harness.fetches` as `(link, digest, 10)`.
pub const SITE_OUTPUT: u8 = 107;

impl Harness {
    /// Connects a foreman that offers one core and holds nothing.
    pub fn add_foreman(&mut self, name: &str) -> LinkId {
        let link = self.connect(&peer(Role::Foreman, name));
        self.offer(link, 1);
        self.list_held(link, &[]);
        link
    }

    /// Returns a master and the links to two foremen: `f2`, which has run task 1 and holds its site
    /// output, and `f1`, which holds nothing. The user has received the outcome of task 1.
    pub fn with_output() -> (Harness, LinkId, LinkId) {
        let mut harness = Harness::new();
        harness.submit_tasks(template(0), 1);
        let holder = harness.add_foreman("f2");
        let attempt = harness.take_assigned(holder)[0];
        harness.finish(holder, attempt, &[SITE_OUTPUT]);
        let user = harness.add_user();
        harness.deliver(user, &[1]);
        let other = harness.add_foreman("f1");
        harness.tick();
        (harness, holder, other)
    }

    /// Submits a task that reads `SITE_OUTPUT`.
    pub fn submit_site_output_reader(&mut self) {
        let user = self.add_user();
        let input = InputFile {
            name: RelPath::new("in").expect("the path is valid"),
            file: file(SITE_OUTPUT),
            kind: InputKind::Data,
        };
        let body = TaskBody { inputs: [input].into(), ..TaskBody::default() };
        let template: Template = template(0);
        self.receive(
            user,
            Submit {
                session: 9,
                sequence: self.journal.len() as u64,
                template: template.into(),
                tasks: vec![body],
                ..Submit::default()
            },
        );
    }

    /// Reports that a reader's attempt has failed because `SITE_OUTPUT` was missing.
    pub fn fail_without_input(&mut self, link: LinkId, attempt: TaskAttempt) {
        let name = RelPath::new("in").expect("the path is valid");
        let end = AttemptEnd::Ran(ran(Err(Failure::InputMissing(name)), &[]));
        self.end(link, attempt, end);
    }

    /// Simulates a request for `SITE_OUTPUT` that the master's store cannot serve.
    pub fn request_missing(&mut self) {
        self.input(Input::Missed { digest: digest(SITE_OUTPUT) });
        let lost = muster_proto::machine::StoreEvent::Lost(vec![digest(SITE_OUTPUT)]);
        self.input(Input::Store(lost));
        self.tick();
    }
}

/// Returns the master's instructions in `frames` to keep or free `SITE_OUTPUT`. The flag is true if
/// the instruction precedes the acknowledgement of a result. The order matters because a foreman
/// may drop a result once it is acknowledged.
pub fn retentions(frames: &[Frame]) -> Vec<(Retention, bool)> {
    let acked = frames.iter().position(|frame| matches!(frame, Frame::Ack(_)));
    let instructions = frames.iter().enumerate().filter_map(|(index, frame)| {
        let Frame::RetainFiles(retain) = frame else {
            return None;
        };
        let [.., (file_digest, retention)] = retain.files[..] else { panic!("{retain:?}") };
        assert_eq!(file_digest, digest(SITE_OUTPUT));
        Some((retention, acked.is_some_and(|acked| index < acked)))
    });
    instructions.collect()
}

#[test]
fn a_task_that_lacks_its_input_waits_for_the_input_and_not_for_recovery() {
    let (mut harness, holder, other) = Harness::with_output();
    harness.submit_site_output_reader();
    let attempt = harness.take_assigned(holder)[0];
    harness.disconnect(other);
    let mut harness = harness.restart();
    // The input's site stays disconnected, so the restarted master remains in recovery: it is still
    // waiting to hear which tasks that site runs.
    let other = harness.connect(&peer(Role::Foreman, "f1"));
    harness.offer(other, 8);
    harness.list_held(other, &[attempt]);
    harness.fail_without_input(other, attempt);
    harness.advance(FOREMAN_GRACE);
    let reassigned: Vec<TaskId> =
        harness.take_assigned(other).into_iter().map(|(task, _)| task).collect();
    assert!(!reassigned.contains(&attempt.0), "{reassigned:?}");
}

#[test]
fn a_result_that_is_arriving_is_not_run_again_when_the_input_is_back() {
    let (mut harness, holder, other) = Harness::with_output();
    harness.submit_site_output_reader();
    let attempt = harness.take_assigned(holder)[0];
    harness.disconnect(holder);
    harness.advance(FOREMAN_GRACE);
    let second_attempt = harness.take_assigned(other)[0];
    assert_eq!(second_attempt.0, attempt.0);
    harness.fail_without_input(other, second_attempt);
    assert_eq!(harness.take_assigned(other)[0].0, TaskId(3), "task 3 recomputes the input");
    // The first attempt turns out to have finished at the input's site.
    let holder = harness.connect(&peer(Role::Foreman, "f2"));
    harness.offer(holder, 1);
    harness.finish(holder, attempt, &[1]);
    harness.list_held(holder, &[]);
    assert_eq!(harness.take_assigned(holder), []);
    assert_eq!(harness.take_assigned(other), []);
    harness.finish_fetch(holder, 1, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 2);
}

#[test]
fn a_site_output_is_not_fetched_and_is_retained_before_the_result_may_be_dropped() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let holder = harness.add_foreman("f2");
    let attempt = harness.take_assigned(holder)[0];
    harness.finish(holder, attempt, &[1, SITE_OUTPUT]);
    assert_eq!(harness.fetches, [(holder, digest(1), 10)]);
    harness.finish_fetch(holder, 1, FetchResult::Stored);
    assert_eq!(harness.outcomes().len(), 1);
    assert_eq!(retentions(&harness.take_frames(holder)), [(Retention::Kept, true)]);
    let [.., MasterEvent::Kept(keeper, files), MasterEvent::Accounted(_)] = &harness.journal[..]
    else {
        panic!("{:?}", harness.journal);
    };
    assert_eq!((keeper, &files[..]), (&peer(Role::Foreman, "f2"), &[file(SITE_OUTPUT)][..]));
    // Repeat the report, as if the acknowledgement was lost.
    harness.finish(holder, attempt, &[1, SITE_OUTPUT]);
    assert_eq!(retentions(&harness.take_frames(holder)), [(Retention::Kept, true)]);
}

#[test]
fn an_output_that_two_sites_have_made_stays_at_one_of_them() {
    for is_holder_disconnected in [false, true] {
        let (mut harness, holder, other) = Harness::with_output();
        harness.take_frames(holder);
        if is_holder_disconnected {
            harness.disconnect(holder);
        }
        // Submit enough tasks for every connected foreman to get one.
        harness.submit_tasks(template(0), 2);
        let attempt = harness.take_assigned(other)[0];
        harness.finish(other, attempt, &[SITE_OUTPUT]);
        // The last retention message is the one that applies.
        let last_retention =
            retentions(&harness.take_frames(other)).pop().map(|(retention, _)| retention);
        let expected = if is_holder_disconnected { Retention::Kept } else { Retention::Freed };
        assert_eq!(last_retention, Some(expected));
        if is_holder_disconnected {
            let holder = harness.add_foreman("f2");
            harness.tick();
            assert_eq!(retentions(&harness.take_frames(holder)), [(Retention::Freed, false)]);
        }
    }
}

#[test]
fn outputs_of_workers_are_kept_by_the_master() {
    let (mut harness, worker, attempt) = Harness::with_attempt();
    harness.finish(worker, attempt, &[SITE_OUTPUT]);
    assert_eq!(harness.fetches, [(worker, digest(SITE_OUTPUT), 10)]);
    harness.finish_fetch(worker, SITE_OUTPUT, FetchResult::Stored);
    assert_eq!(retentions(&harness.take_frames(worker)), []);
    let user = harness.add_user();
    harness.deliver(user, &[1]);
    harness.advance(Span(SITE_OUTPUT_GRACE.0 - 1));
    assert_eq!(harness.deleted_files, []);
    harness.advance(Span::secs(1));
    harness.advance(UNNEEDED_GRACE);
    assert_eq!(harness.deleted_files, [digest(SITE_OUTPUT)]);
}

#[test]
fn task_runs_at_its_inputs_site_even_after_a_restart() {
    let (mut harness, holder, other) = Harness::with_output();
    harness.submit_site_output_reader();
    assert_eq!(harness.take_assigned(holder), [(TaskId(2), attempt_no(1, 1))]);
    assert_eq!(harness.take_assigned(other), []);
    let mut harness = harness.restart();
    // Both foremen reconnect without task 2, so it is leased again. The new reader, task 3, shows
    // that the master still knows which site has the input.
    let other = harness.add_foreman("f1");
    let holder = harness.add_foreman("f2");
    harness.advance(Span::secs(1));
    harness.submit_site_output_reader();
    assert_eq!(harness.take_assigned(other), [(TaskId(2), attempt_no(2, 1))]);
    assert_eq!(harness.take_assigned(holder), [(TaskId(3), attempt_no(2, 1))]);
}

#[test]
fn a_requested_site_output_is_fetched_once() {
    let (mut harness, holder, _) = Harness::with_output();
    harness.fetches.clear();
    harness.request_missing();
    harness.request_missing();
    assert_eq!(harness.fetches, [(holder, digest(SITE_OUTPUT), 10)]);
    harness.finish_fetch(holder, SITE_OUTPUT, FetchResult::Stored);
    // Once the site has lost the output too, the master stops fetching it.
    harness.request_missing();
    harness.finish_fetch(holder, SITE_OUTPUT, FetchResult::Absent);
    harness.fetches.clear();
    harness.request_missing();
    assert_eq!(harness.fetches, []);
}

#[test]
fn a_task_waits_for_the_disconnected_site_of_its_input() {
    let (mut harness, holder, other) = Harness::with_output();
    harness.disconnect(holder);
    harness.submit_site_output_reader();
    let attempt = harness.take_assigned(other)[0];
    harness.request_missing();
    harness.fail_without_input(other, attempt);
    assert_eq!(harness.outcomes().len(), 1, "the reader has no outcome yet");
    harness.advance(Span(FOREMAN_GRACE.0 - 1));
    assert_eq!(harness.take_assigned(other), [], "the reader waits for its input");
    let holder = harness.add_foreman("f2");
    assert_eq!(harness.take_assigned(holder), [(attempt.0, attempt_no(1, 2))]);
}

#[test]
fn a_site_output_is_freed_after_a_day_without_references() {
    let (mut harness, holder, _) = Harness::with_output();
    harness.take_frames(holder);
    harness.advance(Span(SITE_OUTPUT_GRACE.0 / 2));
    // A reader refers to the output after half a day, so the day starts again.
    harness.submit_site_output_reader();
    let attempt = harness.take_assigned(holder)[0];
    harness.succeed(holder, attempt);
    harness.advance(Span(SITE_OUTPUT_GRACE.0 - 1));
    assert_eq!(retentions(&harness.take_frames(holder)), []);
    harness.advance(Span(1));
    assert_eq!(retentions(&harness.take_frames(holder)), [(Retention::Freed, false)]);
    assert!(harness.journal.contains(&MasterEvent::Freed(vec![digest(SITE_OUTPUT)])));
}

#[test]
fn an_attempt_that_lacked_the_output_before_a_restart_does_not_fail_its_task() {
    let (mut harness, holder, other) = Harness::with_output();
    // The holder offers no cores, so the reader goes to the other site.
    harness.offer(holder, 0);
    harness.submit_site_output_reader();
    let reader = harness.take_assigned(other)[0];
    let mut harness = harness.restart();
    let other = harness.add_foreman("f1");

    harness.fail_without_input(other, reader);

    // Only task 1 has an outcome.
    assert_eq!(harness.outcomes().len(), 1);
}
