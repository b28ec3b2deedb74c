//! Tests for leases ahead. A result's basis must match the results that the master accepted.
//!
//! `attempt_no(1, 2)` is a second attempt. `ran(Ok(()), &[101])` is a successful result whose
//! output is sample file 101.

use std::sync::Arc;

use muster_proto::limits::{DEPTH_AHEAD_MAX, FOREMAN_GRACE};
use muster_proto::machine::FetchResult;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, OutcomeKind, RunResult};
use muster_proto::task::{Basis, Dependency, DependencyKind, LeaseAhead, TaskBody, Template};
use muster_proto::wire::{Frame, Submit};
use muster_proto::{LinkId, Role, TaskId};
use muster_testkit::samples::{self, first};

use crate::harness::{Harness, TaskAttempt, acked, attempt_no, cancelled, peer, ran, template};

/// Submits a task that depends on the tasks `first..=last`.
fn submit_after(
    harness: &mut Harness,
    template: Template,
    first: u64,
    last: u64,
    kind: DependencyKind,
) {
    let dependency = Dependency { first: TaskId(first), last: TaskId(last), kind };
    let user = harness.add_user();
    let submit = Submit {
        session: 7,
        sequence: harness.journal.len() as u64,
        template: Arc::new(template),
        tasks: vec![TaskBody { dependencies: [dependency].into(), ..TaskBody::default() }],
        ..Submit::default()
    };
    harness.receive(user, submit);
    harness.tick();
}

/// Returns a master with a chain of `steps` tasks, and the link to a one-core site. The frames sent
/// to the site have not been taken yet.
fn chain(steps: u64) -> (Harness, LinkId) {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    for task in 1..steps {
        submit_after(&mut harness, template(0), task, task, Succeeded);
    }
    let site = harness.add_foreman("f1");
    (harness, site)
}

/// Returns the basis of a successor that used `run_result`.
fn basis_after(attempt: TaskAttempt, run_result: &RunResult) -> Basis {
    let (task, attempt_no) = attempt;
    let mut lease = LeaseAhead { attempt_no, awaited: vec![task], basis: Basis::default() };
    lease.follow(task, Some((attempt_no, run_result)));
    lease.basis
}

/// Returns the successful result of a successor that used `run_result`.
fn success_after(attempt: TaskAttempt, run_result: &RunResult) -> Arc<RunResult> {
    let mut result = ran(Ok(()), &[]);
    Arc::make_mut(&mut result).basis = basis_after(attempt, run_result);
    result
}

fn succeeded_tasks(harness: &Harness) -> Vec<u64> {
    let outcomes = harness.outcomes().into_iter().filter(|outcome| outcome.is_done());
    outcomes.map(|outcome| outcome.task.0).collect()
}

fn recalled(frames: Vec<Frame>) -> Vec<TaskAttempt> {
    let recalls = frames.into_iter().filter_map(|frame| match frame {
        Frame::Recall(recall) => Some(recall.attempts),
        _ => None,
    });
    recalls.flatten().collect()
}

use DependencyKind::{Ended, Failed, Succeeded};

#[test]
fn a_site_of_one_slot_gets_a_whole_chain_and_each_step_runs_once() {
    let (mut harness, site) = chain(3);

    let tasks = harness.take_tasks(site);

    let dependency_counts = tasks.iter().map(|task| task.body.dependencies.len());
    assert_eq!(Vec::from_iter(dependency_counts), [0, 1, 1]);
    // Tasks 2 and 3 are only leased ahead, so the counts do not include them yet.
    assert_eq!((harness.counts().leased, harness.counts().attempts), (1, 1));
    assert!(harness.explain(3).concat().contains("leased ahead to"));
    let mut result = ran(Ok(()), &[]);
    for task in 1..=3 {
        harness.end(site, first(task), AttemptEnd::Ran(result.clone()));
        result = success_after(first(task), &result);
    }
    assert_eq!(succeeded_tasks(&harness), [1, 2, 3]);
    assert_eq!(harness.take_assigned(site), []);
    assert_eq!(harness.counts().attempts, 3);
}

#[test]
fn a_chain_is_leased_to_the_stated_depth_and_further_as_it_advances() {
    let (mut harness, site) = chain(DEPTH_AHEAD_MAX as u64 + 5);
    assert_eq!(harness.take_assigned(site).len(), DEPTH_AHEAD_MAX + 1);

    harness.succeed(site, first(1));

    let next = first(DEPTH_AHEAD_MAX as u64 + 2);
    assert_eq!(harness.take_assigned(site), [next]);
}

#[test]
fn result_with_a_wrong_basis_is_discarded_and_rerun() {
    let accepted = ran(Ok(()), &[101]);
    let other_bytes = basis_after(first(1), &ran(Ok(()), &[102]));
    let other_attempt = basis_after((TaskId(1), attempt_no(1, 2)), &accepted);
    for basis in [other_bytes, other_attempt, Basis::default()] {
        let (mut harness, site) = chain(3);
        harness.take_assigned(site);
        harness.end(site, first(1), AttemptEnd::Ran(accepted.clone()));
        let mut result = ran(Ok(()), &[]);
        Arc::make_mut(&mut result).basis = basis;

        harness.end(site, first(2), AttemptEnd::Ran(result));

        assert_eq!(succeeded_tasks(&harness), [1]);
        let summary = samples::summarize(&harness.take_frames(site));
        let retries = [2, 3].map(|task| (TaskId(task), attempt_no(1, 2)));
        assert_eq!(summary.assigned, retries);
        assert!(summary.cancelled.contains(&first(3)), "{summary:?}");
        assert!(harness.explain(2).concat().contains("discarded"));
    }
}

#[test]
fn result_is_accepted_only_after_its_predecessors_result() {
    let (mut harness, site) = chain(2);
    harness.take_assigned(site);
    // The result of task 1 is not accepted until the master has downloaded its output, file 9.
    let with_file = ran(Ok(()), &[9]);
    harness.end(site, first(1), AttemptEnd::Ran(with_file.clone()));

    let result = success_after(first(1), &with_file);
    harness.end(site, first(2), AttemptEnd::Ran(result));

    assert_eq!(succeeded_tasks(&harness), []);
    assert_eq!(acked(&harness.take_frames(site)), []);
    harness.finish_fetch(site, 9, FetchResult::Stored);
    assert_eq!(succeeded_tasks(&harness), [1, 2]);
}

#[test]
fn late_sites_results_are_not_mixed_with_another_sites_chain() {
    let (mut harness, lost_site) = chain(2);
    harness.take_assigned(lost_site);
    harness.disconnect(lost_site);
    harness.advance(FOREMAN_GRACE);
    let other = harness.add_foreman("f2");
    let retries = harness.take_assigned(other);
    let accepted = ran(Ok(()), &[101]);
    harness.end(other, retries[0], AttemptEnd::Ran(accepted.clone()));

    let reconnected_site = harness.add_foreman("f1");
    let late = ran(Ok(()), &[102]);
    harness.end(reconnected_site, first(1), AttemptEnd::Ran(late.clone()));
    let successor_result = success_after(first(1), &late);
    harness.end(reconnected_site, first(2), AttemptEnd::Ran(successor_result));

    assert_eq!(succeeded_tasks(&harness), [1]);
    let successor_result = success_after(retries[0], &accepted);
    harness.end(other, retries[1], AttemptEnd::Ran(successor_result));
    assert_eq!(succeeded_tasks(&harness), [1, 2]);
}

#[test]
fn a_restarted_master_adopts_leases_ahead_and_still_checks_their_results() {
    for has_valid_basis in [true, false] {
        let (mut harness, site) = chain(3);
        let held = harness.take_assigned(site);
        let mut harness = harness.restart();
        let site = harness.connect(&peer(Role::Foreman, "f1"));
        harness.offer(site, 1);
        harness.list_held(site, &held);
        harness.tick();
        assert_eq!(samples::summarize(&harness.take_frames(site)).assigned, []);

        harness.finish(site, first(1), &[101]);
        let predecessor_result = ran(Ok(()), &[if has_valid_basis { 101 } else { 102 }]);
        let result = success_after(first(1), &predecessor_result);
        harness.end(site, first(2), AttemptEnd::Ran(result));

        assert_eq!(succeeded_tasks(&harness).contains(&2), has_valid_basis);
    }
}

/// The site lists an attempt that the master has just cancelled. If the master made that attempt
/// the task's lease again, the task would hang: the site is about to read the cancellation, and
/// will then never report the attempt.
#[test]
fn a_successor_that_was_cancelled_is_not_adopted_when_its_site_lists_it_again() {
    let (mut harness, site) = chain(2);
    harness.take_assigned(site);
    // Losing task 1 cancels the first attempt at task 2. The second attempt at task 2 is lost too.
    harness.lose(site, first(1), Loss::Evicted);
    let retries = harness.take_assigned(site);
    harness.succeed(site, retries[0]);
    harness.lose(site, retries[1], Loss::Evicted);
    let third_attempt = harness.take_assigned(site)[0];
    // The site's list of attempts, still incomplete, has the cancelled first attempt at task 2.
    let mut inventory = samples::inventory(&[first(2)], false);
    inventory.last = false;
    inventory.held[0].run_time = muster_proto::Span::secs(60);
    inventory.held[0].basis = basis_after(retries[0], &ran(Ok(()), &[]));

    harness.receive(site, inventory);
    harness.tick();

    assert_eq!(cancelled(&harness.take_frames(site)), [first(2)]);
    harness.succeed(site, third_attempt);
    assert_eq!(succeeded_tasks(&harness), [1, 2]);
}

#[test]
fn failure_fails_successors_that_are_leased_ahead() {
    let (mut harness, site) = chain(3);
    harness.take_assigned(site);

    harness.fail(site, first(1));

    // The outcome of task 3 names its direct predecessor, task 2.
    let cause = OutcomeKind::GivenUp(Failure::Dependency(TaskId(2)));
    assert_eq!(harness.outcomes()[2].kind, cause);
    assert_eq!(cancelled(&harness.take_frames(site)), [first(3), first(2)]);
}

#[test]
fn cancelling_a_step_also_cancels_its_successors_at_the_site() {
    let (mut harness, site) = chain(3);
    harness.take_assigned(site);
    let user = harness.add_user();

    harness.cancel(user, &[(2, 2)]);

    let mut cancelled_attempts = cancelled(&harness.take_frames(site));
    cancelled_attempts.sort_unstable();
    assert_eq!(cancelled_attempts, [first(2), first(3)]);
    harness.succeed(site, first(1));
    assert_eq!(succeeded_tasks(&harness), [1]);
    assert_eq!(harness.take_assigned(site), []);
}

#[test]
fn a_task_of_a_higher_priority_gets_the_slot_before_the_next_step() {
    let (mut harness, site) = chain(2);
    harness.take_assigned(site);
    let mut urgent = template(0);
    urgent.policy.priority = 5;

    harness.submit_tasks(urgent, 1);

    assert_eq!(recalled(harness.take_frames(site)), [first(2)]);
    harness.lose(site, first(2), Loss::Returned);
    harness.succeed(site, first(1));
    assert_eq!(harness.take_assigned(site)[0], first(3));
    assert_eq!(harness.status().losses, []);
}

#[test]
fn tasks_that_need_the_master_are_not_leased_ahead() {
    let plain = template(0);
    let with_effects = Template { side_effects: true, ..template(0) };
    let limited = Template { running_max: Some(5), ..template(0) };
    // (predecessor, successor, dependency, tasks leased). 2 means that the successor is leased
    // ahead, and 1 that only the predecessor is leased.
    let cases = [
        (&plain, &plain, Succeeded, 2),
        (&plain, &plain, Ended, 1),
        (&plain, &plain, Failed, 1),
        (&plain, &with_effects, Succeeded, 1),
        (&with_effects, &plain, Succeeded, 1),
        (&plain, &limited, Succeeded, 1),
    ];
    for (number, (predecessor, successor, kind, leased)) in cases.into_iter().enumerate() {
        let mut harness = Harness::new();
        harness.submit_tasks(predecessor.clone(), 1);
        submit_after(&mut harness, successor.clone(), 1, 1, kind);

        let site = harness.add_foreman("f1");

        assert_eq!(harness.take_assigned(site).len(), leased, "case {number}");
    }
}

#[test]
fn a_task_whose_predecessors_are_at_two_sites_waits_until_one_site_has_the_rest() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    submit_after(&mut harness, template(0), 1, 2, Succeeded);
    let sites = ["f1", "f2"].map(|name| harness.add_foreman(name));
    let held = sites.map(|site| harness.take_assigned(site));
    assert_eq!(held.each_ref().map(Vec::len), [1, 1]);

    harness.succeed(sites[0], held[0][0]);

    assert_eq!(harness.take_assigned(sites[1]), [first(3)]);
}

#[test]
fn a_worker_gets_no_lease_ahead() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    submit_after(&mut harness, template(0), 1, 1, Succeeded);

    let worker = harness.add_worker("w1", 4);

    assert_eq!(harness.take_assigned(worker), [first(1)]);
}
