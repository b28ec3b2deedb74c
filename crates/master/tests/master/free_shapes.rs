//! Tests that the master recalls a task that is queued at one site only if another site could start
//! it (guarantee S1). A site reports its idle capacity as *free shapes*, for example "4 workers
//! with one free core each".

use muster_proto::outcome::Loss;
use muster_proto::wire::{Backlog, Frame, FreeShape, Startable};
use muster_proto::{Resources, Role, Span};
use muster_testkit::samples;

use crate::harness::{Harness, MASTER, template};

#[test]
fn a_task_moves_only_to_a_free_shape_that_it_fits() {
    let free = |cores_milli| {
        let shape = FreeShape { cores_milli, workers: 4, ..FreeShape::default() };
        Startable { shapes: vec![shape], unfit: Vec::new() }
    };
    // The task needs two cores. It stays if workers have one free core, and moves if they have two.
    // Neither site ever starts it, so it then moves in every round.
    assert_eq!(count_moves(free(1_000)), 0);
    assert_eq!(count_moves(free(2_000)), ROUNDS);
}

#[test]
fn a_recalled_task_with_a_speculative_copy_continues_as_that_copy() {
    let mut harness = Harness::new();
    // An attempt that takes more than 200% of the usual run time gets a speculative copy elsewhere.
    let mut speculative_template = template(0);
    (speculative_template.policy.fast_abort_percent, speculative_template.speculation) =
        (Some(200), true);
    harness.submit_tasks(speculative_template, 11);
    let site = harness.connect(&samples::peer(Role::Foreman, "north"));
    harness.list_held(site, &[]);
    harness.offer(site, 11);
    let mut attempts = harness.take_assigned(site);
    // One attempt keeps running. The other ten finish, and so establish the usual run time.
    let slow_attempt = attempts.remove(0);
    attempts.into_iter().for_each(|attempt| harness.succeed(site, attempt));
    let worker = harness.add_worker("idle", 2);
    harness.start(site, &[slow_attempt]);
    // After ten seconds, the idle worker gets a copy, and the site is asked to return the original.
    harness.advance(Span::secs(10));
    assert_eq!(harness.take_assigned(worker), [slow_attempt]);
    assert!(harness.take_frames(site).iter().any(|frame| matches!(frame, Frame::Recall(_))));

    harness.lose(site, slow_attempt, Loss::Evicted);

    // The site has returned the task. The copy continues, so no new attempt is assigned.
    assert_eq!(harness.take_assigned(worker), []);
    harness.succeed(worker, slow_attempt);
    assert_eq!(harness.outcomes().len(), 11);
}

/// Counts how often a two-core task moves between two sites. In each round, the site that has the
/// task reports it as waiting. Both sites report `startable` as their free shapes.
fn count_moves(startable: Startable) -> usize {
    let mut harness = Harness::new();
    let [mut holder, mut other] = ["north", "south"].map(|name| {
        let link = harness.connect(&samples::peer(Role::Foreman, name));
        harness.list_held(link, &[]);
        harness.offer(link, 8);
        link
    });
    let mut two_core_template = template(0);
    two_core_template.resources = Resources::cores(2);
    harness.submit_tasks(two_core_template, 1);
    let empty_backlog = Backlog { master: MASTER, tasks: Vec::new(), startable };
    for moves in 0..ROUNDS {
        let attempt = harness.take_assigned(holder)[0];
        let tasks = vec![attempt.0];
        harness.receive(holder, Backlog { tasks, ..empty_backlog.clone() });
        harness.receive(other, empty_backlog.clone());
        (0..60).for_each(|_| harness.advance(Span::secs(1)));
        let frames = harness.take_frames(holder);
        if !frames.iter().any(|frame| matches!(frame, Frame::Recall(_))) {
            return moves;
        }
        harness.lose(holder, attempt, Loss::Evicted);
        (holder, other) = (other, holder);
    }
    ROUNDS
}

const ROUNDS: usize = 3;
