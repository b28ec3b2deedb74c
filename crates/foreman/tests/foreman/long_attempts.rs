//! Tests that a long attempt is vacated before it moves, and is not killed in favour of an attempt
//! that has made less progress.

use muster_foreman::SiteState;
use muster_proto::limits::WORKER_GRACE;
use muster_proto::machine::Relation;
use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, Vacate};
use muster_proto::{LinkId, Role, Span, TaskId};
use muster_testkit::samples::inventory;

use crate::harness::{Harness, MASTER, attempt_no, first, peer};

#[test]
fn stopping_a_site_lets_tasks_save_a_checkpoint() {
    let (mut harness, master, worker) = site_with_running_task();

    harness.set_state(SiteState::Stopped);

    assert_eq!(harness.take_frames(worker), [Frame::from(vacate_frame())]);
    assert_eq!(harness.take_summary(master).lost, []);
}

#[test]
fn a_vacated_attempt_goes_to_no_other_worker() {
    let (mut harness, master, worker) = site_with_running_task();
    let other = harness.add_worker("w2", 1);
    harness.receive(master, vacate_frame());

    // The master has asked for the task back, so the foreman reports this loss instead of retrying.
    harness.lose(worker, first(1), Loss::HostFault);

    assert_eq!(harness.take_summary(other).assigned, []);
    assert_eq!(harness.take_summary(master).lost, [(first(1), Loss::HostFault)]);
}

#[test]
fn abandoned_long_attempt_is_adopted_when_its_worker_reconnects() {
    // The foreman gives the attempt up after the grace period. It takes the attempt back only if
    // the attempt has run for at least ten seconds.
    for (run_time_s, is_kept) in [(80, true), (5, false)] {
        let (mut harness, master, worker) = site_with_running_task();
        harness.disconnect(worker);
        harness.advance(WORKER_GRACE);
        let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
        let mut held = inventory(&[first(1)], true);
        held.held[0].run_time = Span::secs(run_time_s);

        harness.receive(worker, held);
        harness.tick();

        assert_eq!(harness.take_summary(master).held == [first(1)], is_kept);
        assert_eq!(harness.take_summary(worker).cancelled.is_empty(), is_kept);
    }
}

#[test]
fn new_attempt_replaces_a_short_attempt_but_not_a_long_one() {
    let second_attempt = (TaskId(1), attempt_no(1, 2));
    // Each case is how long the first attempt has run, and which attempt the foreman gives up.
    for (run_time_s, evicted) in [(80, second_attempt), (5, first(1))] {
        let (mut harness, master, worker) = site_with_running_task();
        harness.advance(Span::secs(run_time_s));

        harness.assign(master, MASTER, 1, &[second_attempt], &[]);

        let master_frames = harness.take_summary(master);
        assert_eq!(master_frames.lost, [(evicted, Loss::Evicted)]);
        assert_eq!(master_frames.held == [first(1)], evicted == second_attempt);
        assert_eq!(harness.take_summary(worker).cancelled.is_empty(), evicted == second_attempt);
    }
}

/// Returns a foreman whose worker runs a checkpointing task, and the links to its master and that
/// worker.
fn site_with_running_task() -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    harness.template.checkpoint = true;
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    assert_eq!(harness.take_summary(worker).assigned, [first(1)]);
    harness.take_frames(master);
    (harness, master, worker)
}

fn vacate_frame() -> Vacate {
    Vacate { master: MASTER, attempts: vec![first(1)] }
}
