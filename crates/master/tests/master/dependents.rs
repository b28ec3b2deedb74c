//! Tests for dependencies between tasks, including outputs that are passed on as inputs.
//!
//! Tasks are numbered from 1 in the order of submission. `submit(user, 1, template(0), 2)` sends
//! the user's first submit, with two tasks that have no retries. `finish(worker, attempt, &[9])`
//! ends an attempt with sample file 9 as its output `out9`.

use std::sync::Arc;

use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, OutcomeKind};
use muster_proto::task::{Dependency, DependencyKind, InputFile, InputKind, TaskBody};
use muster_proto::wire::{Frame, RetryTasks, Submit, SubmitRefusal, Submitted};
use muster_proto::{LinkId, RelPath, TaskId};

use crate::harness::{Harness, digest, file, ran, template};

/// Submits a task with dependencies, each given as (first task, last task, kind).
fn submit_after(harness: &mut Harness, user: LinkId, dependencies: &[(u64, u64, DependencyKind)]) {
    let dependency = |(first, last, kind): &(u64, u64, DependencyKind)| Dependency {
        first: TaskId(*first),
        last: TaskId(*last),
        kind: kind.clone(),
    };
    // Choose a sequence number above those of all earlier submits.
    let sequence = harness.counts().submitted + 10;
    let submit = Submit {
        session: 5,
        sequence,
        template: Arc::new(template(0)),
        tasks: vec![TaskBody {
            dependencies: dependencies.iter().map(dependency).collect(),
            ..TaskBody::default()
        }],
        ..Submit::default()
    };
    harness.receive(user, submit);
    harness.tick();
}

fn output(name: &str) -> DependencyKind {
    Output(RelPath::new(name).expect("the path is valid"))
}

fn take_assigned_ids(harness: &mut Harness, worker: LinkId) -> Vec<u64> {
    let attempts = harness.take_assigned(worker);
    attempts.iter().map(|(task, _)| task.0).collect()
}

fn failure_of(harness: &Harness, task: u64) -> Option<Failure> {
    match &harness.master.state().undelivered.get(&TaskId(task))?.kind {
        OutcomeKind::GivenUp(failure) => Some(failure.clone()),
        _ => None,
    }
}

use DependencyKind::{Ended, Failed, Output, Succeeded};

#[test]
fn task_starts_when_all_predecessors_have_succeeded() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 2);
    submit_after(&mut harness, user, &[(1, 2, Succeeded)]);
    let worker = harness.add_worker("w1", 4);
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts.len(), 2);
    harness.succeed(worker, attempts[1]);
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    assert!(harness.explain(3).join("\n").contains("waits for t1"));
    // The dependency must survive a restart.
    let mut harness = harness.restart();
    let worker = harness.connect(&crate::harness::peer(muster_proto::Role::Worker, "w1"));
    harness.offer(worker, 4);
    harness.list_held(worker, &[attempts[0]]);
    harness.tick();
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    harness.succeed(worker, attempts[0]);
    assert_eq!(take_assigned_ids(&mut harness, worker), [3]);
}

#[test]
fn failure_propagates_to_dependents_with_its_cause() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 1);
    submit_after(&mut harness, user, &[(1, 1, Succeeded)]);
    submit_after(&mut harness, user, &[(2, 2, Succeeded)]);
    submit_after(&mut harness, user, &[(1, 1, Failed)]);
    submit_after(&mut harness, user, &[(1, 2, Ended)]);
    let worker = harness.add_worker("w1", 4);
    let attempt = harness.take_assigned(worker)[0];
    harness.fail(worker, attempt);
    harness.tick();
    harness.tick();
    assert_eq!(failure_of(&harness, 2), Some(Failure::Dependency(TaskId(1))));
    assert_eq!(failure_of(&harness, 3), Some(Failure::Dependency(TaskId(2))));
    // Task 4 needed task 1 to fail, and task 5 only needed tasks 1 and 2 to end.
    assert_eq!(take_assigned_ids(&mut harness, worker), [4, 5]);
}

/// The cancellation must be remembered even after its outcome is delivered and the journal is
/// compacted, which the harness does at each restart.
#[test]
fn a_cancelled_task_never_counts_as_succeeded() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 2);
    harness.watch(user, &[(1, 2)]);
    harness.cancel(user, &[(1, 1)]);
    harness.deliver(user, &[1]);
    assert!(harness.master.state().undelivered.is_empty());
    let mut harness = harness.restart();
    let user = harness.add_user();
    submit_after(&mut harness, user, &[(1, 1, Succeeded)]);
    submit_after(&mut harness, user, &[(1, 1, Failed)]);
    let cause = Failure::Dependency(TaskId(1));
    assert_eq!(failure_of(&harness, 3), Some(cause));
    // The cancellation satisfies task 4's `Failed` dependency.
    assert_eq!(failure_of(&harness, 4), None);
}

#[test]
fn retried_dependents_wait_for_the_retries() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 1);
    submit_after(&mut harness, user, &[(1, 1, Succeeded)]);
    submit_after(&mut harness, user, &[(2, 2, Succeeded)]);
    let worker = harness.add_worker("w1", 4);
    let attempt = harness.take_assigned(worker)[0];
    harness.fail(worker, attempt);
    harness.tick();
    harness.tick();
    harness.take_frames(user);
    // Tasks 1, 2 and 3 run again as tasks 4, 5 and 6, although they come in separate requests.
    for task in 1..=3 {
        harness.receive(user, RetryTasks { tasks: vec![(TaskId(task), None)] });
    }
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts[0].0, TaskId(4));
    assert_eq!(attempts.len(), 1);
    harness.succeed(worker, attempts[0]);
    let attempts = harness.take_assigned(worker);
    assert_eq!(attempts[0].0, TaskId(5));
    harness.succeed(worker, attempts[0]);
    assert_eq!(take_assigned_ids(&mut harness, worker), [6]);
}

#[test]
fn an_output_of_one_task_is_the_input_of_the_next() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 1);
    submit_after(&mut harness, user, &[(1, 1, output("out9"))]);
    let worker = harness.add_worker("w1", 1);
    let attempt = harness.take_assigned(worker)[0];
    harness.finish(worker, attempt, &[9]);
    harness.finish_fetch(worker, 9, FetchResult::Stored);
    assert_eq!(take_assigned_ids(&mut harness, worker), [2]);
    let inputs: Vec<_> = harness.master.state().inputs(TaskId(2)).collect();
    assert_eq!((inputs[0].file.digest, inputs[0].kind), (digest(9), InputKind::Data));
}

#[test]
fn a_task_that_does_not_exist_cannot_be_waited_for() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    submit_after(&mut harness, user, &[(1, 1, Succeeded)]);
    let frames = harness.take_frames(user);
    // `MissingFile` is also the refusal for a missing task.
    let is_refused = |frame: &Frame| {
        matches!(frame, Frame::Submitted(Submitted { result: Err(SubmitRefusal::MissingFile), .. }))
    };
    assert!(frames.iter().any(is_refused), "{frames:?}");
}

/// Task 1 writes `out200`, and task 2 reads it. The file stays at the site, like all sample files
/// from number `SITE_OUTPUTS_FROM` on.
#[test]
fn uncached_intermediate_output_is_freed_and_can_be_recomputed() {
    let mut harness = Harness::new();
    harness.master = harness.master.with_output_cache(0);
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 1);
    let dependency = Dependency { first: TaskId(1), last: TaskId(1), kind: output("out200") };
    // A task with side effects is leased only after its predecessors have finished.
    let submit = |sequence, body: TaskBody| Submit {
        session: 5,
        sequence,
        template: Arc::new(muster_proto::task::Template { side_effects: true, ..template(0) }),
        tasks: vec![body],
        ..Submit::default()
    };
    harness.receive(
        user,
        submit(2, TaskBody { dependencies: [dependency].into(), ..TaskBody::default() }),
    );
    let site = harness.connect(&crate::harness::peer(muster_proto::Role::Foreman, "site"));
    harness.offer(site, 1);
    harness.list_held(site, &[]);
    let attempt = harness.take_assigned(site)[0];
    harness.finish(site, attempt, &[200]);
    let attempt = harness.take_assigned(site)[0];
    let is_kept =
        |harness: &Harness, n| harness.master.state().site_outputs.contains_key(&digest(n));
    assert!(is_kept(&harness, 200));
    harness.finish(site, attempt, &[201]);
    harness.watch(user, &[(1, 2)]);
    harness.deliver(user, &[1, 2]);
    harness.tick();
    assert!(!is_kept(&harness, 200), "the consumed output is freed");
    assert!(is_kept(&harness, 201), "the final output is kept");
    // Task 3 needs the freed output after all, so the master repeats task 1 as task 4.
    let freed_input = InputFile {
        name: RelPath::new("out200").expect("the path is valid"),
        file: file(200),
        kind: InputKind::Data,
    };
    harness.receive(
        user,
        submit(3, TaskBody { inputs: [freed_input.clone()].into(), ..TaskBody::default() }),
    );
    let attempt = harness.take_assigned(site)[0];
    let missing = Err(Failure::InputMissing(freed_input.name));
    harness.end(site, attempt, AttemptEnd::Ran(ran(missing, &[])));
    let attempt = harness.take_assigned(site)[0];
    assert_eq!(attempt.0, TaskId(4), "the output's producer runs again");
    harness.finish(site, attempt, &[200]);
    assert_eq!(take_assigned_ids(&mut harness, site), [3]);
}

/// Task 1's output must be kept for task 3 even if task 1's outcome is delivered before task 2
/// ends.
#[test]
fn output_is_kept_while_its_reader_has_other_dependencies() {
    let mut harness = Harness::new();
    let user = harness.add_user();
    harness.submit(user, 1, template(0), 2);
    harness.watch(user, &[(1, 3)]);
    submit_after(&mut harness, user, &[(1, 1, output("out9")), (2, 2, Succeeded)]);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    harness.finish(worker, attempts[0], &[9]);
    harness.finish_fetch(worker, 9, FetchResult::Stored);
    harness.tick();
    harness.deliver(user, &[1]);
    assert_eq!(take_assigned_ids(&mut harness, worker), []);
    harness.succeed(worker, attempts[1]);
    assert_eq!(take_assigned_ids(&mut harness, worker), [3]);
    let inputs: Vec<_> = harness.master.state().inputs(TaskId(3)).collect();
    assert_eq!(inputs.len(), 1);
    assert_eq!(inputs[0].file.digest, digest(9));
}
