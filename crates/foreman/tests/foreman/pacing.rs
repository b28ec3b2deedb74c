//! Tests for tasks submitted with `--delay`, a minimum interval between starts. The master must
//! permit each start, even of a speculative execution, and then waits until the foreman reports the
//! start. Restarting a lost task on another worker would be a start without a permit, so the
//! foreman returns the task to the master instead.

use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, Speculate, Started};
use muster_proto::{LinkId, Span};

use crate::harness::{Harness, MASTER, first};

#[test]
fn the_start_of_a_permitted_speculative_execution_is_reported() {
    let (mut harness, master, _) = site_with_started_task();
    let other = harness.add_worker("w2", 1);
    permit_speculative_execution(&mut harness, master);
    assert_eq!(harness.take_summary(other).assigned, [first(1)]);
    assert!(!was_start_reported(&mut harness, master));

    harness.receive(other, started_frame());

    assert!(was_start_reported(&mut harness, master));
}

#[test]
fn a_permit_that_finds_no_slot_does_not_keep_the_master_waiting() {
    let (mut harness, master, _) = site_with_started_task();
    permit_speculative_execution(&mut harness, master);
    // The only worker is busy, so nothing starts. The foreman reports a start anyway.
    assert!(was_start_reported(&mut harness, master));
}

#[test]
fn task_goes_back_to_the_master_after_a_host_fault() {
    let (mut harness, master, worker) = site_with_started_task();
    harness.add_worker("w2", 1);

    harness.lose(worker, first(1), Loss::HostFault);

    assert_eq!(harness.take_summary(master).lost, [(first(1), Loss::HostFault)]);
}

#[test]
fn a_started_task_that_a_child_refuses_later_goes_back_to_the_master() {
    let (mut harness, master, child) = site_with_started_task();
    let other = harness.add_worker("w2", 1);

    harness.lose(child, first(1), Loss::NotServed);

    assert_eq!(harness.take_summary(other).assigned, []);
    // The loss becomes `Evicted`, because `NotServed` would say that the whole site refuses the
    // task.
    assert_eq!(harness.take_summary(master).lost, [(first(1), Loss::Evicted)]);
}

/// Returns a foreman whose worker has started a `--delay` task, and the links to its master and
/// that worker.
fn site_with_started_task() -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    (harness.template.start_interval, harness.template.speculation) = (Some(Span::secs(2)), true);
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.receive(worker, started_frame());
    assert!(was_start_reported(&mut harness, master));
    (harness, master, worker)
}

fn permit_speculative_execution(harness: &mut Harness, master: LinkId) {
    harness.receive(master, Speculate { master: MASTER, attempts: vec![first(1)] });
    harness.tick();
}

fn was_start_reported(harness: &mut Harness, master: LinkId) -> bool {
    harness.tick();
    harness.take_frames(master).contains(&Frame::from(started_frame()))
}

fn started_frame() -> Started {
    Started { master: MASTER, attempts: vec![first(1)] }
}
