//! Tests that two masters that share a foreman are isolated from each other, and that foremen can
//! be nested.
//!
//! Each master numbers its own tasks, so both can have a `first(1)`. The arguments of `assign` are
//! the link, the master's id (`MASTER` or `OTHER`), its epoch, the attempts, and the numbers of
//! their input files. `finish` always refers to `MASTER`.

use muster_proto::machine::{FetchResult, Relation};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{
    Assign, CloseCode, Frame, OutputChunk, OutputSource, OutputUnavailable, ReadOutput,
    ReadOutputReply, Started,
};
use muster_proto::{Epoch, Role, TaskId};

use crate::harness::{Harness, MASTER, OTHER, attempt_no, digest, first, peer, reports, summarize};

#[test]
fn each_master_learns_of_its_own_tasks_only() {
    let mut harness = Harness::new();
    let master_a = harness.connect_parent("m1");
    let master_b = harness.connect_parent("m2");
    let worker = harness.add_worker("w1", 2);
    harness.assign(master_a, MASTER, 1, &[first(1)], &[]);
    harness.assign(master_b, OTHER, 1, &[first(1)], &[]);
    assert_eq!(summarize(&harness.take_frames(worker)).assigned, [first(1), first(1)]);
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master_a)).ran, [first(1)]);
    assert_eq!(summarize(&harness.take_frames(master_b)).ran, []);
    // After reconnecting, m1 is told only of its result, and m2 only of its running attempt.
    for (link, name) in [(master_a, "m1"), (master_b, "m2")] {
        harness.disconnect(link);
        let link = harness.connect_parent(name);
        let summary = summarize(&harness.take_frames(link));
        let (ran, held) =
            if name == "m1" { (vec![first(1)], vec![]) } else { (vec![], vec![first(1)]) };
        assert_eq!((summary.ran, summary.held), (ran, held), "{name}");
    }
}

#[test]
fn shared_input_is_fetched_from_the_remaining_master() {
    let mut harness = Harness::new();
    let master_a = harness.connect_parent("m1");
    let master_b = harness.connect_parent("m2");
    let worker = harness.add_worker("w1", 2);
    harness.assign(master_a, MASTER, 1, &[first(1)], &[9]);
    harness.assign(master_b, OTHER, 1, &[first(1)], &[9]);
    assert_eq!(
        harness.fetches,
        [(master_a, digest(9))],
        "the shared input is fetched from one master only"
    );
    harness.disconnect(master_a);
    assert_eq!(harness.fetches[1..], [(master_b, digest(9))]);
    harness.finish_fetch(master_b, 9, FetchResult::Stored);
    assert_eq!(summarize(&harness.take_frames(worker)).assigned, [first(1), first(1)]);
}

#[test]
fn a_master_cannot_change_the_tasks_of_another() {
    let mut harness = Harness::new();
    let master_a = harness.connect_parent("m1");
    let master_b = harness.connect_parent("m2");
    let worker = harness.add_worker("w1", 2);
    harness.assign(master_a, MASTER, 1, &[first(1), first(2)], &[]);
    harness.finish(worker, first(1), &[]);
    harness.take_frames(worker);
    // Master B sends messages with master A's id.
    harness.acknowledge(master_b, MASTER, &[first(1)]);
    harness.cancel(master_b, MASTER, &[first(1), first(2)]);
    assert_eq!(harness.foreman.spool().results.len(), 1, "the result waits for its own master");
    assert_eq!(
        summarize(&harness.take_frames(worker)).cancelled,
        [],
        "the running task is not cancelled"
    );
    harness.acknowledge(master_a, MASTER, &[first(1)]);
    assert_eq!(harness.foreman.spool().results.len(), 0);
}

#[test]
fn a_master_reads_the_live_output_of_its_own_tasks_only() {
    let mut harness = Harness::new();
    let master_a = harness.connect_parent("m1");
    let master_b = harness.connect_parent("m2");
    let worker = harness.add_worker("w1", 2);
    harness.assign(master_a, MASTER, 1, &[first(1)], &[]);
    for link in [master_a, master_b, worker] {
        harness.take_frames(link);
    }
    // `ask` is the request id, which the reply repeats.
    let read_request = |ask, master| ReadOutput {
        ask,
        master,
        task: TaskId(1),
        source: OutputSource::Stdout,
        from: 0,
    };
    let read_reply = |ask, seen| [Frame::from(ReadOutputReply { ask, seen })];
    // Master B cannot read the output, whichever master it names.
    for master in [Some(MASTER), Some(OTHER), None] {
        harness.receive(master_b, read_request(7, master));
        assert_eq!(harness.take_frames(master_b), read_reply(7, Err(OutputUnavailable::Unknown)));
    }
    harness.receive(master_a, read_request(7, Some(MASTER)));
    let Some(Frame::ReadOutput(forwarded)) = harness.take_frames(worker).pop() else {
        panic!("the request was not forwarded to the worker")
    };
    let chunk = OutputChunk { attempt_no: first(1).1, at: 0, bytes: b"step 1".to_vec() };
    let ReadOutput { ask, .. } = forwarded;
    let seen = Ok(chunk);
    harness.receive(worker, ReadOutputReply { ask, seen: seen.clone() });
    assert_eq!(harness.take_frames(master_a), read_reply(7, seen));
    assert_eq!(harness.take_frames(master_b), []);

    // A request is answered even if the worker disconnects before it replies.
    harness.receive(master_a, read_request(8, Some(MASTER)));
    harness.disconnect(worker);
    assert_eq!(
        harness.take_frames(master_a).pop(),
        read_reply(8, Err(OutputUnavailable::Waiting)).into_iter().next()
    );
}

#[test]
fn a_child_foreman_cannot_assign_tasks() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.finish(worker, first(1), &[]);
    let child = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    harness.acknowledge(child, MASTER, &[first(1)]);
    assert_eq!(harness.foreman.spool().results.len(), 1);
    harness.receive(
        child,
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(1),
            templates: Vec::new(),
            tasks: Vec::new(),
        },
    );
    harness.cancel(child, MASTER, &[first(1)]);
    // The assignment and the cancellation each close the link. The acknowledgement is just ignored.
    assert_eq!(harness.closed, [(child, CloseCode::WrongRole), (child, CloseCode::WrongRole)]);
}

#[test]
fn a_foreman_can_be_the_parent_of_a_foreman() {
    let mut harness = Harness::new();
    let parent = harness.connect(&peer(Role::Foreman, "f0"), Relation::Parent);
    let child = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    let shapes = vec![(muster_proto::Resources::cores(8), 10)];
    harness.receive(
        child,
        muster_proto::wire::Offer {
            host: "f2".to_owned(),
            shapes: shapes.clone(),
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
    harness.list_held(child, &[]);
    harness.tick();
    harness.assign(parent, MASTER, 3, &[(TaskId(1), attempt_no(3, 1))], &[]);
    assert_eq!(
        summarize(&harness.take_frames(child)).assigned,
        [(TaskId(1), attempt_no(3, 1))],
        "the task keeps the master's attempt number"
    );
    harness.finish(child, (TaskId(1), attempt_no(3, 1)), &[]);
    assert_eq!(summarize(&harness.take_frames(parent)).ran, [(TaskId(1), attempt_no(3, 1))]);
    assert_eq!(summarize(&harness.take_frames(child)).acked, [(TaskId(1), attempt_no(3, 1))]);
    harness.acknowledge(parent, MASTER, &[(TaskId(1), attempt_no(3, 1))]);
    assert!(harness.foreman.is_idle());
}

#[test]
fn reports_about_the_lease_of_another_child_change_nothing() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.take_frames(worker);
    harness.take_frames(master);
    let other_worker = harness.add_worker("w2", 1);
    // w2 claims to have started and lost the attempt that w1 holds.
    let started = Started { master: MASTER, attempts: vec![first(1)] };
    harness.receive(other_worker, started);
    harness.receive(other_worker, reports(first(1), AttemptEnd::Lost(Loss::Evicted)));
    harness.tick();
    assert_eq!(summarize(&harness.take_frames(master)).lost, []);
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
}
