//! Tests for speculative executions: if the user enables them, a straggler is started a second time
//! on another worker. Otherwise, a straggler is aborted and retried.

use muster_proto::limits::WORKER_GRACE;
use muster_proto::outcome::Loss;
use muster_proto::{LinkId, Role, Span};

use crate::harness::{Harness, TaskAttempt, cancelled, peer, template};

/// Runs 11 tasks on a slow worker. Ten finish, and the straggler exceeds 200% of their mean run
/// time, so a quick worker gets a copy of the same attempt.
///
/// Returns the harness, the slow worker, the quick worker and the straggler's attempt.
fn master_with_speculative_execution() -> (Harness, LinkId, LinkId, TaskAttempt) {
    let mut harness = Harness::new();
    let mut speculative_template = template(0);
    speculative_template.policy.fast_abort_percent = Some(200);
    speculative_template.speculation = true;
    harness.submit_tasks(speculative_template, 11);
    let slow = harness.add_worker("slow", 11);
    let attempts = harness.take_assigned(slow);
    let (straggler, others) = attempts.split_first().expect("the tasks are leased");
    for attempt in others {
        harness.succeed(slow, *attempt);
    }
    let quick = harness.add_worker("quick", 1);
    harness.start(slow, &[*straggler]);
    harness.advance(Span::secs(3));
    assert_eq!(harness.take_assigned(quick), [*straggler]);
    assert_eq!(cancelled(&harness.take_frames(slow)), []);
    (harness, slow, quick, *straggler)
}

#[test]
fn first_result_wins_and_the_other_execution_is_cancelled() {
    for speculative_wins in [false, true] {
        let (mut harness, slow, quick, straggler) = master_with_speculative_execution();
        let (winner, loser) = if speculative_wins { (quick, slow) } else { (slow, quick) };
        harness.succeed(winner, straggler);
        assert_eq!(cancelled(&harness.take_frames(loser)), [straggler]);
        assert_eq!(harness.outcomes().len(), 11);
        // The loser's late failure changes nothing.
        harness.fail(loser, straggler);
        let outcomes = harness.outcomes();
        assert!(outcomes.iter().all(|outcome| outcome.is_done()));
        assert_eq!(outcomes.len(), 11);
        assert_eq!(harness.status().losses, []);
    }
}

#[test]
fn s1_a_straggler_at_a_full_site_runs_a_second_time_at_another() {
    for speculation in [true, false] {
        let mut harness = Harness::new();
        let mut speculative_template = template(0);
        (speculative_template.policy.fast_abort_percent, speculative_template.speculation) =
            (Some(200), speculation);
        harness.submit_tasks(speculative_template, 11);
        let slow = add_site(&mut harness, "slow", 11);
        let attempts = harness.take_assigned(slow);
        let (straggler, others) = attempts.split_first().expect("the tasks are leased");
        for attempt in others {
            harness.succeed(slow, *attempt);
        }
        let idle = add_site(&mut harness, "idle", 1);
        harness.start(slow, &[*straggler]);

        harness.advance(Span::secs(10));

        let second_executions = harness.take_assigned(idle);
        assert_eq!(
            Vec::from_iter(second_executions.iter().map(|attempt| attempt.0)),
            [straggler.0]
        );
        let is_aborted = cancelled(&harness.take_frames(slow)) == [*straggler];
        assert_eq!(is_aborted, !speculation);
    }
}

fn add_site(harness: &mut Harness, name: &str, cores: u32) -> LinkId {
    let link = harness.connect(&peer(Role::Foreman, name));
    harness.offer(link, cores);
    harness.list_held(link, &[]);
    link
}

#[test]
fn task_is_retried_only_after_both_executions_are_lost() {
    let (mut harness, slow, quick, straggler) = master_with_speculative_execution();
    harness.disconnect(slow);
    harness.advance(WORKER_GRACE);
    // The 11 original executions and the speculative copy, but no retry yet.
    assert_eq!(harness.counts().attempts, 12);
    harness.lose(quick, straggler, Loss::Evicted);
    let retries = harness.take_assigned(quick);
    assert_eq!(retries.len(), 1);
    assert_ne!(retries, [straggler]);
    harness.succeed(quick, retries[0]);
    assert_eq!(harness.outcomes().len(), 11);
}

#[test]
fn attempt_is_not_adopted_after_its_late_failure_was_acknowledged() {
    let (mut harness, slow, quick, straggler) = master_with_speculative_execution();
    harness.disconnect(slow);
    harness.disconnect(quick);
    harness.advance(WORKER_GRACE);
    let slow = harness.connect(&peer(Role::Worker, "slow"));
    // Both executions share one attempt. Once this failure is acknowledged, the master must not
    // take up (adopt) the execution that continues on the other worker.
    harness.fail(slow, straggler);

    let quick = harness.reconnect_running(&peer(Role::Worker, "quick"), straggler, Span::ZERO);

    assert_eq!(cancelled(&harness.take_frames(quick)), [straggler]);
}

#[test]
fn speculative_result_is_accepted_after_a_reconnect() {
    let (mut harness, slow, quick, straggler) = master_with_speculative_execution();
    harness.disconnect(quick);
    let quick = harness.connect(&peer(Role::Worker, "quick"));
    harness.succeed(quick, straggler);
    assert_eq!(harness.outcomes().len(), 11);
    assert_eq!(cancelled(&harness.take_frames(slow)), [straggler]);
}

#[test]
fn reconnected_original_continues_if_it_has_run_longer() {
    let (mut harness, slow, quick, straggler) = master_with_speculative_execution();
    harness.disconnect(slow);
    harness.advance(WORKER_GRACE);

    let slow = harness.reconnect_running(
        &peer(Role::Worker, "slow"),
        straggler,
        WORKER_GRACE + Span::secs(3),
    );

    assert_eq!(cancelled(&harness.take_frames(slow)), []);
    assert_eq!(cancelled(&harness.take_frames(quick)), [straggler]);
}
