//! Tests for faulty workers. If a worker's host cannot run tasks, other workers of the site run
//! them, and no task uses up a retry.
//!
//! `add_worker("w1", 1)` adds a worker with one core. The `1` in `assign` is the master's epoch.
//! A task that the site returns without having started it is reported as `Loss::Evicted`.

use muster_proto::limits::WORKER_GRACE;
use muster_proto::machine::Relation;
use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, Offer, Status};
use muster_proto::{Resources, Role, Span};

use crate::harness::{Harness, MASTER, first, peer, summarize};

/// Returns the cores in the last offer among `frames`, if there is an offer.
fn last_offered_cores(frames: &[Frame]) -> Option<u32> {
    let cores = |offer: &Offer| {
        let shapes = offer.shapes.iter();
        let millicores: u32 = shapes.map(|(shape, count)| shape.cores_milli * count).sum();
        millicores / 1_000
    };
    let mut offers = frames.iter().rev();
    offers.find_map(|frame| match frame {
        Frame::Offer(offer) => Some(cores(offer)),
        _ => None,
    })
}

#[test]
fn task_lost_by_a_faulty_worker_runs_on_another_worker() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let faulty = harness.add_worker("w1", 1);
    let healthy = harness.add_worker("w2", 1);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.tick();
    assert_eq!(summarize(&harness.take_frames(faulty)).assigned, [first(1)]);
    assert_eq!(summarize(&harness.take_frames(healthy)).assigned, [first(2)]);
    harness.take_frames(master);
    harness.lose(faulty, first(1), Loss::HostFault);
    let frames = harness.take_frames(master);
    assert_eq!(summarize(&frames).lost, [], "no loss is reported to the master");
    assert_eq!(last_offered_cores(&frames), Some(1), "the site's offer excludes the faulty worker");
    harness.finish(healthy, first(2), &[]);
    assert_eq!(summarize(&harness.take_frames(healthy)).assigned, [first(1)]);
    // The faulty worker is paused for 1 s. After that, the site offers its core again.
    harness.advance(Span::secs(1));
    assert_eq!(last_offered_cores(&harness.take_frames(master)), Some(2));
    assert_eq!(summarize(&harness.take_frames(faulty)).assigned, []);
}

#[test]
fn a_site_without_another_worker_returns_its_tasks() {
    for loss in [Loss::HostFault, Loss::DiskFull] {
        let mut harness = Harness::new();
        let master = harness.connect_parent("m1");
        let faulty = harness.add_worker("w1", 1);
        harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
        harness.tick();
        harness.take_frames(master);
        harness.lose(faulty, first(1), loss);
        let frames = harness.take_frames(master);
        assert_eq!(summarize(&frames).lost, [(first(1), loss), (first(2), Loss::Evicted)]);
        assert_eq!(last_offered_cores(&frames), Some(0));
        let user = harness.connect(&peer(Role::User, "u1"), Relation::User);
        harness.receive(user, Status {});
        harness.tick();
        let frames = harness.take_frames(user);
        let Some(Frame::StatusReply(status)) = frames.last() else { panic!("{frames:?}") };
        let note = String::from_iter(status.notes.iter().map(ToString::to_string));
        assert!(note.contains("w1 gets its next task in 1"), "{note}");
        assert!(note.contains(muster_proto::text::explanation_text::describe_loss(loss)), "{note}");
    }
}

#[test]
fn tasks_that_wait_at_a_site_without_workers_are_returned() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.tick();
    harness.take_frames(master);
    harness.disconnect(worker);
    assert_eq!(
        summarize(&harness.take_frames(master)).lost,
        [],
        "no task is lost during the worker's grace period"
    );
    harness.advance(WORKER_GRACE);
    let mut lost = summarize(&harness.take_frames(master)).lost;
    lost.sort_unstable();
    assert_eq!(lost, [(first(1), Loss::LinkLost), (first(2), Loss::Evicted)]);
    // The site runs tasks again once a new worker connects.
    let new_worker = harness.add_worker("w2", 4);
    harness.assign(master, MASTER, 1, &[first(3)], &[]);
    harness.receive(
        new_worker,
        Offer {
            host: "w2".to_owned(),
            shapes: vec![(Resources::cores(4), 1)],
            processor_level: 0,
            featured: Vec::new(),
            counted: Vec::new(),
            sites: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
            holds_results: false,
        },
    );
    assert_eq!(summarize(&harness.take_frames(new_worker)).assigned, [first(3)]);
}
