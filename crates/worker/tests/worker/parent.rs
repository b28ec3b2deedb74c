//! Tests of the worker's link to its parent: reconnecting, resending results, and draining.
//!
//! The worker gives each attempt that it starts the next `ExecutionId`. It has four cores, and
//! `template(1, &[7])` describes tasks that need one core and sample file 7. `summarize_reports`
//! returns the pair (finished attempts, lost attempts).

use muster_proto::machine::{FetchResult, Input};
use muster_proto::outcome::{Loss, ReturnedFile};
use muster_proto::task::{FileRef, OutputLocation};
use muster_proto::wire::{CloseCode, Frame, Offer};
use muster_proto::{AttemptId, RelPath, Resources, TaskKey};
use muster_worker::ExecutionId;

use crate::harness::{
    Harness, KILLED, MASTER, digest, first, success, summarize_reports, template,
};

/// Returns the attempts listed in the inventory frames.
fn inventory_attempts(frames: &[Frame]) -> Vec<AttemptId> {
    let parts = frames.iter().filter_map(|frame| match frame {
        Frame::Inventory(part) => Some(&part.held),
        _ => None,
    });
    parts.flatten().map(|held| held.attempt).collect()
}

#[test]
fn a_new_parent_gets_the_offer_and_an_empty_inventory() {
    let mut harness = Harness::new();
    let link = harness.connect_parent("f1");
    harness.tick();
    let frames = harness.take_frames(link);
    let shape = Resources { memory_bytes: 8 << 30, ..Resources::cores(4) };
    assert_eq!(
        frames[0],
        Frame::from(Offer {
            host: "node07".to_owned(),
            shapes: vec![(shape, 1)],
            processor_level: 0,
            featured: vec![muster_proto::features::FeaturedWorker {
                features: ["matlab".to_owned()].into(),
                shape,
                counted: muster_proto::counted::Counted::NONE
            }],
            sites: Vec::new(),
            counted: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
            holds_results: false,
        })
    );
    assert!(
        matches!(&frames[1..], [Frame::Inventory(part)] if part.last && part.settled && part.held.is_empty())
    );
}

#[test]
fn a_result_is_sent_on_every_new_link_until_it_is_acknowledged() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[]), &[first(1), first(2)]);
    let output = ReturnedFile::new(
        RelPath::new("out").expect("a good path"),
        FileRef { digest: digest(5), bytes: 10 },
        OutputLocation::Master,
    );
    harness.end_execution(ExecutionId(1), success(vec![output]));
    assert_eq!(summarize_reports(&harness.take_frames(link)).0, [(first(1), Ok(()))]);
    harness.disconnect(link);
    let link = harness.connect_parent("f1");
    let frames = harness.take_frames(link);
    let reports = frames.iter().position(|frame| matches!(frame, Frame::Reports(_)));
    let inventory = frames.iter().position(|frame| matches!(frame, Frame::Inventory(_)));
    // Task 1's result is resent before the inventory, which lists only the running task 2.
    assert!(reports.is_some() && reports < inventory, "{frames:?}");
    let (task, attempt_no) = first(2);
    assert_eq!(
        inventory_attempts(&frames),
        [AttemptId { key: TaskKey { master: MASTER, task }, attempt_no }]
    );
    harness.acknowledge(link, &[first(1)]);
    harness.disconnect(link);
    let link = harness.connect_parent("f2");
    assert_eq!(
        summarize_reports(&harness.take_frames(link)).0,
        [],
        "an acknowledged result is not sent to the next parent"
    );
}

#[test]
fn executions_continue_while_disconnected() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(4, &[]), &[first(1), first(2)]);
    harness.take_started();
    harness.disconnect(link);
    harness.succeed(ExecutionId(1));
    assert_eq!(
        harness.take_started(),
        [(ExecutionId(2), first(2))],
        "a waiting task starts without a parent"
    );
    let link = harness.connect_parent("f1");
    assert_eq!(summarize_reports(&harness.take_frames(link)).0, [(first(1), Ok(()))]);
}

#[test]
fn unfinished_fetches_continue_from_the_next_parent() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(1, &[7]), &[first(1)]);
    harness.disconnect(link);
    harness.finish_fetch(link, 7, FetchResult::Failed);
    let new_link = harness.connect_parent("f1");
    assert_eq!(harness.fetches, [(link, digest(7)), (new_link, digest(7))]);
    harness.finish_fetch(new_link, 7, FetchResult::Stored);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
}

#[test]
fn a_newer_link_to_a_parent_replaces_the_older() {
    let (mut harness, older) = Harness::linked();
    let newer = harness.connect_parent("f1");
    assert_eq!(harness.closed, [(older, CloseCode::Superseded)]);
    harness.disconnect(older);
    harness.assign(newer, &template(1, &[]), &[first(1)]);
    assert_eq!(harness.take_started(), [(ExecutionId(1), first(1))]);
}

#[test]
fn a_draining_worker_hands_attempts_back_and_keeps_results_until_they_are_acknowledged() {
    let (mut harness, link) = Harness::linked();
    harness.assign(link, &template(2, &[]), &[first(1), first(2), first(3)]);
    harness.succeed(ExecutionId(1));
    harness.take_frames(link);
    harness.input(Input::Drain);
    harness.tick();
    let frames = harness.take_frames(link);
    let evicted: Vec<_> = [2, 3].map(|task| (first(task), Loss::Evicted)).into();
    assert_eq!(summarize_reports(&frames), (Vec::new(), evicted));
    // The worker withdraws its resources with an empty offer.
    assert!(
        frames.iter().any(|frame| matches!(frame, Frame::Offer(offer) if offer.shapes.is_empty()))
    );
    assert!(!harness.worker.is_drained());
    for execution in harness.killed.clone() {
        harness.end_execution(execution, KILLED);
    }
    assert!(!harness.worker.is_drained(), "the result of task 1 is not acknowledged yet");
    harness.assign(link, &template(1, &[]), &[first(9)]);
    assert_eq!(
        summarize_reports(&harness.take_frames(link)).1,
        [(first(9), Loss::Evicted)],
        "a task that is assigned during the drain is handed back"
    );
    harness.acknowledge(link, &[first(1)]);
    assert!(harness.worker.is_drained());
}

#[test]
fn only_the_parent_can_assign_and_cancel() {
    let (mut harness, link) = Harness::linked();
    harness.disconnect(link);
    // The link no longer belongs to the parent.
    harness.assign(link, &template(1, &[]), &[first(1)]);
    assert_eq!(harness.closed, [(link, CloseCode::WrongRole)]);
    let link = harness.connect_parent("f1");
    // A parent must not send an offer.
    harness.receive(
        link,
        Offer {
            host: String::new(),
            shapes: Vec::new(),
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
    assert_eq!(harness.closed.last(), Some(&(link, CloseCode::Protocol)));
}
