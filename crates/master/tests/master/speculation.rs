//! Slow tasks run a second time at another worker, if their user wants that.

use muster_proto::limits::WORKER_GRACE;
use muster_proto::outcome::Loss;
use muster_proto::{LinkId, Role, Span};

use crate::harness::{Harness, TaskAttempt, cancelled, peer, template};

/// Returns a slow worker, a second worker that runs a speculative copy, and their shared attempt.
fn run_twice() -> (Harness, LinkId, LinkId, TaskAttempt) {
    let mut harness = Harness::new();
    let mut watched = template(0);
    watched.policy.fast_abort_percent = Some(200);
    watched.speculation = true;
    harness.submit_tasks(watched, 11);
    let slow = harness.add_worker("slow", 11);
    let attempts = harness.take_assigned(slow);
    let (late, quick) = attempts.split_first().expect("all are leased");
    for attempt in quick {
        harness.succeed(slow, *attempt);
    }
    let quick = harness.add_worker("quick", 1);
    harness.start(slow, &[*late]);
    harness.advance(Span::secs(3));
    assert_eq!(harness.take_assigned(quick), [*late]);
    assert_eq!(cancelled(&harness.take_frames(slow)), []);
    (harness, slow, quick, *late)
}

#[test]
fn the_first_of_two_results_counts_and_the_other_run_ends() {
    for wins_second in [false, true] {
        let (mut harness, slow, quick, late) = run_twice();
        let (winner, other) = if wins_second {
            (quick, slow)
        } else {
            (slow, quick)
        };
        harness.succeed(winner, late);
        assert_eq!(cancelled(&harness.take_frames(other)), [late]);
        assert_eq!(harness.outcomes().len(), 11);
        harness.fail(other, late);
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
        let mut watched = template(0);
        (watched.policy.fast_abort_percent, watched.speculation) = (Some(200), speculation);
        harness.submit_tasks(watched, 11);
        let slow = add_site(&mut harness, "slow", 11);
        let attempts = harness.take_assigned(slow);
        let (late, quick) = attempts.split_first().expect("all are leased");
        for attempt in quick {
            harness.succeed(slow, *attempt);
        }
        let idle = add_site(&mut harness, "idle", 1);
        harness.start(slow, &[*late]);

        harness.advance(Span::secs(10));

        let second = harness.take_assigned(idle);
        assert_eq!(
            Vec::from_iter(second.iter().map(|attempt| attempt.0)),
            [late.0]
        );
        let is_aborted = cancelled(&harness.take_frames(slow)) == [*late];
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
fn a_task_is_tried_again_after_both_runs_are_lost_only() {
    let (mut harness, slow, quick, late) = run_twice();
    harness.disconnect(slow);
    harness.advance(WORKER_GRACE);
    assert_eq!(harness.counts().attempts, 12);
    harness.lose(quick, late, Loss::Evicted);
    let again = harness.take_assigned(quick);
    assert_eq!(again.len(), 1);
    assert_ne!(again, [late]);
    harness.succeed(quick, again[0]);
    assert_eq!(harness.outcomes().len(), 11);
}

#[test]
fn no_run_is_adopted_of_an_attempt_whose_late_failure_was_acknowledged() {
    let (mut harness, slow, quick, late) = run_twice();
    harness.disconnect(slow);
    harness.disconnect(quick);
    harness.advance(WORKER_GRACE);
    let slow = harness.connect(&peer(Role::Worker, "slow"));
    harness.fail(slow, late);

    let quick = harness.return_with(&peer(Role::Worker, "quick"), late, Span::ZERO);

    assert_eq!(cancelled(&harness.take_frames(quick)), [late]);
}

#[test]
fn a_worker_that_was_away_brings_the_result_of_its_speculative_run() {
    let (mut harness, slow, quick, late) = run_twice();
    harness.disconnect(quick);
    let quick = harness.connect(&peer(Role::Worker, "quick"));
    harness.succeed(quick, late);
    assert_eq!(harness.outcomes().len(), 11);
    assert_eq!(cancelled(&harness.take_frames(slow)), [late]);
}

#[test]
fn a_first_run_that_returns_ahead_of_its_speculative_run_goes_on() {
    let (mut harness, slow, quick, late) = run_twice();
    harness.disconnect(slow);
    harness.advance(WORKER_GRACE);

    let slow = harness.return_with(
        &peer(Role::Worker, "slow"),
        late,
        WORKER_GRACE + Span::secs(3),
    );

    assert_eq!(cancelled(&harness.take_frames(slow)), []);
    assert_eq!(cancelled(&harness.take_frames(quick)), [late]);
}
