//! Tests for tasks that fail immediately, possibly because of their host. A faulty host must not
//! fail a task that another host could run (S2 in `docs/reference/guarantees.md`).

use std::sync::Arc;

use muster_proto::outcome::{AttemptEnd, Failure};
use muster_proto::wire::{Frame, Offer, PoolCapacity};
use muster_proto::{LinkId, Span};
use muster_testkit::samples;

use crate::harness::{Harness, ran, template};

#[test]
fn a_host_without_the_program_fails_no_task_and_is_named() {
    let mut harness = Harness::new();
    let hosts = [("bad", Err(Failure::NotFound)), ("good", Ok(()))];

    let attempts_per_worker = run_all(&mut harness, 200, &hosts);

    assert_eq!(count_done(&harness), 200);
    assert!(attempts_per_worker[0] < 10, "{attempts_per_worker:?}");
    let notes = notes_of(&mut harness);
    assert!(notes.contains("fails on bad"), "{notes}");
}

#[test]
fn tasks_move_away_from_a_host_where_they_fail_immediately() {
    let mut harness = Harness::new();
    let hosts = [("bad", Err(Failure::Exit(1))), ("good", Ok(()))];

    let attempts_per_worker = run_all(&mut harness, 200, &hosts);

    assert_eq!(count_done(&harness), 200);
    assert!(attempts_per_worker[0] < 15, "{attempts_per_worker:?}");
}

#[test]
fn tasks_that_cannot_start_wait_for_the_workers_of_another_sites_pool() {
    for (tasks, pool_capacity) in [(200, 2), (1, 2), (200, 0)] {
        let mut harness = Harness::new();
        // The site `south` has no workers yet, but its pool can start `pool_capacity` workers.
        let south = harness.connect(&samples::peer(muster_proto::Role::Foreman, "south"));
        harness.list_held(south, &[]);
        harness.receive(south, PoolCapacity { workers: pool_capacity });

        let attempts_per_worker = run_all(&mut harness, tasks, &[("bad", Err(Failure::NotFound))]);

        // If the other site's pool cannot start workers, each task runs once and fails for good.
        if pool_capacity == 0 {
            assert_eq!((harness.outcomes().len(), attempts_per_worker[0]), (tasks, tasks));
            continue;
        }
        assert_eq!(harness.outcomes().len(), 0);
        assert!(notes_of(&mut harness).contains("fails on bad"));
        harness.take_frames(south);
        // The master answers the pool's next report with the tasks that wait for workers.
        harness.receive(south, PoolCapacity { workers: pool_capacity });
        let frames = harness.take_frames(south);
        let Some(Frame::Demand(demand)) = frames.last() else {
            panic!("{frames:?}");
        };
        assert_eq!(demand.tasks[0].count, tasks as u64);
        assert_eq!(demand.tasks[0].excluded, ["bad"]);
        // The pool's workers arrive, with 200 cores.
        harness.offer(south, 200);
        harness.advance(ROUND);
        for attempt in harness.take_assigned(south) {
            harness.succeed(south, attempt);
        }
        assert_eq!(count_done(&harness), tasks);
    }
}

#[test]
fn missing_program_fails_if_the_other_sites_pool_never_starts_a_worker() {
    for tasks in [1, 200] {
        let mut harness = Harness::new();
        let south = harness.connect(&samples::peer(muster_proto::Role::Foreman, "south"));
        harness.list_held(south, &[]);
        harness.receive(south, PoolCapacity { workers: 2 });

        run_for(
            &mut harness,
            // 8 000 rounds are 80 s, long enough for the master to stop waiting for the pool.
            8_000,
            tasks,
            &[("any", Err(Failure::NotFound))],
        );

        assert_eq!(harness.outcomes().len(), tasks);
        assert!(!notes_of(&mut harness).contains("fails on"));
    }
}

#[test]
fn on_a_single_host_nothing_runs_twice() {
    let mut harness = Harness::new();
    // Two workers on the same host.
    let hosts = [0, 1].map(|_| ("only", Err(Failure::Exit(127))));

    let attempts_per_worker = run_all(&mut harness, 50, &hosts);

    assert_eq!(harness.outcomes().len(), 50);
    assert_eq!(attempts_per_worker.iter().sum::<usize>(), 50);
}

#[test]
fn a_submit_that_fails_everywhere_ends_with_few_extra_attempts_and_blames_no_host() {
    for failure in [Failure::NotFound, Failure::Exit(1)] {
        let mut harness = Harness::new();
        let hosts = ["a", "b", "c"].map(|host| (host, Err(failure.clone())));

        let attempts_per_worker = run_all(&mut harness, 200, &hosts);

        assert_eq!(harness.outcomes().len(), 200);
        // Allow some extra attempts, because a failed task is tried on other hosts until tasks have
        // failed there too.
        assert!(
            attempts_per_worker.iter().sum::<usize>() < 280,
            "{failure:?}: {attempts_per_worker:?}"
        );
        assert_eq!(notes_of(&mut harness), "");
    }
}

/// Runs `tasks` tasks on one-core workers, and returns the number of attempts per worker. Each
/// entry of `hosts` gives a worker's host name and the result of every task there. Time advances in
/// steps of `ROUND`. Failures are immediate, and successes take five rounds.
fn run_all(
    harness: &mut Harness,
    tasks: usize,
    hosts: &[(&str, Result<(), Failure>)],
) -> Vec<usize> {
    run_for(harness, 2_000, tasks, hosts)
}

/// Like `run_all`, but stops after at most `rounds` rounds.
fn run_for(
    harness: &mut Harness,
    rounds: u32,
    tasks: usize,
    hosts: &[(&str, Result<(), Failure>)],
) -> Vec<usize> {
    let links =
        Vec::from_iter((hosts.iter().enumerate()).map(|(n, host)| add_host(harness, n, host.0)));
    harness.submit_tasks(template(0), tasks);
    let mut attempts_per_worker = vec![0; hosts.len()];
    for round in 0..rounds {
        for (n, (_, result)) in hosts.iter().enumerate() {
            // A good host reports only in every fifth round, because its tasks take time.
            if result.is_ok() && round % 5 != 4 {
                continue;
            }
            for attempt in harness.take_assigned(links[n]) {
                let mut run_result = ran(result.clone(), &[]);
                Arc::make_mut(&mut run_result).measured.wall = ROUND;
                harness.end(links[n], attempt, AttemptEnd::Ran(run_result));
                attempts_per_worker[n] += 1;
            }
        }
        if harness.outcomes().len() == tasks {
            break;
        }
        harness.advance(ROUND);
    }
    attempts_per_worker
}

fn add_host(harness: &mut Harness, number: usize, host: &str) -> LinkId {
    let link = harness.connect(&samples::peer(muster_proto::Role::Worker, &format!("w{number}")));
    let offer = Offer { host: host.to_owned(), ..samples::offer(1) };
    harness.receive(link, offer);
    harness.list_held(link, &[]);
    link
}

fn count_done(harness: &Harness) -> usize {
    harness.outcomes().iter().filter(|outcome| outcome.is_done()).count()
}

fn notes_of(harness: &mut Harness) -> String {
    String::from_iter(harness.status().notes.iter().map(ToString::to_string))
}

/// The time that passes in each round of `run_for`.
const ROUND: Span = Span::millis(10);
