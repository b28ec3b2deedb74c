//! A foreman with two masters, and foremen as parents and children of foremen.

use muster_proto::machine::{FetchResult, Relation};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{
    Assign, CloseCode, Frame, OutputChunk, OutputSource, OutputUnavailable, ReadOutput,
    ReadOutputReply, Started,
};
use muster_proto::{Epoch, Role, TaskId};

use crate::harness::{
    Harness, MASTER, OTHER, attempt_no, digest, first, peer, ran, reports, summarize,
};

#[test]
fn each_master_learns_of_its_own_tasks_only() {
    let mut harness = Harness::new();
    let (one, two) = (harness.connect_parent("m1"), harness.connect_parent("m2"));
    let worker = harness.add_worker("w1", 2);
    harness.assign(one, MASTER, 1, &[first(1)], &[]);
    harness.assign(two, OTHER, 1, &[first(1)], &[]);
    assert_eq!(
        summarize(&harness.take_frames(worker)).assigned,
        [first(1), first(1)]
    );
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(one)).ran, [first(1)]);
    assert_eq!(summarize(&harness.take_frames(two)).ran, []);
    for (link, name) in [(one, "m1"), (two, "m2")] {
        harness.disconnect(link);
        let link = harness.connect_parent(name);
        let said = summarize(&harness.take_frames(link));
        let (ran, held) = if name == "m1" {
            (vec![first(1)], vec![])
        } else {
            (vec![], vec![first(1)])
        };
        assert_eq!((said.ran, said.held), (ran, held), "{name}");
    }
}

#[test]
fn an_input_of_two_masters_comes_from_the_other_when_one_leaves() {
    let mut harness = Harness::new();
    let (one, two) = (harness.connect_parent("m1"), harness.connect_parent("m2"));
    let worker = harness.add_worker("w1", 2);
    harness.assign(one, MASTER, 1, &[first(1)], &[9]);
    harness.assign(two, OTHER, 1, &[first(1)], &[9]);
    assert_eq!(
        harness.fetches,
        [(one, digest(9))],
        "one brings it for both"
    );
    harness.disconnect(one);
    assert_eq!(harness.fetches[1..], [(two, digest(9))]);
    harness.finish_fetch(two, 9, FetchResult::Stored);
    assert_eq!(
        summarize(&harness.take_frames(worker)).assigned,
        [first(1), first(1)]
    );
}

#[test]
fn a_master_cannot_change_the_tasks_of_another() {
    let mut harness = Harness::new();
    let (one, two) = (harness.connect_parent("m1"), harness.connect_parent("m2"));
    let worker = harness.add_worker("w1", 2);
    harness.assign(one, MASTER, 1, &[first(1), first(2)], &[]);
    harness.finish(worker, first(1), &[]);
    harness.take_frames(worker);
    harness.acknowledge(two, MASTER, &[first(1)]);
    harness.cancel(two, MASTER, &[first(1), first(2)]);
    assert_eq!(
        harness.foreman.spool().results.len(),
        1,
        "the result waits for its own master"
    );
    assert_eq!(
        summarize(&harness.take_frames(worker)).cancelled,
        [],
        "and the task that runs goes on"
    );
    harness.acknowledge(one, MASTER, &[first(1)]);
    assert_eq!(harness.foreman.spool().results.len(), 0);
}

#[test]
fn a_master_reads_the_live_output_of_its_own_tasks_only() {
    let mut harness = Harness::new();
    let (one, two) = (harness.connect_parent("m1"), harness.connect_parent("m2"));
    let worker = harness.add_worker("w1", 2);
    harness.assign(one, MASTER, 1, &[first(1)], &[]);
    for link in [one, two, worker] {
        harness.take_frames(link);
    }
    let peek = |ask, master| ReadOutput {
        ask,
        master,
        task: TaskId(1),
        source: OutputSource::Stdout,
        from: 0,
    };
    let peeked = |ask, seen| [Frame::from(ReadOutputReply { ask, seen })];
    for master in [Some(MASTER), Some(OTHER), None] {
        harness.receive(two, peek(7, master));
        assert_eq!(
            harness.take_frames(two),
            peeked(7, Err(OutputUnavailable::Unknown))
        );
    }
    harness.receive(one, peek(7, Some(MASTER)));
    let Some(Frame::ReadOutput(passed)) = harness.take_frames(worker).pop() else {
        panic!("the worker is not asked")
    };
    let chunk = OutputChunk {
        attempt_no: first(1).1,
        at: 0,
        bytes: b"step 1".to_vec(),
    };
    let ReadOutput { ask, .. } = passed;
    let seen = Ok(chunk);
    harness.receive(
        worker,
        ReadOutputReply {
            ask,
            seen: seen.clone(),
        },
    );
    assert_eq!(harness.take_frames(one), peeked(7, seen));
    assert_eq!(harness.take_frames(two), []);

    harness.receive(one, peek(8, Some(MASTER)));
    harness.disconnect(worker);
    assert_eq!(
        harness.take_frames(one).pop(),
        peeked(8, Err(OutputUnavailable::Waiting))
            .into_iter()
            .next()
    );
}

#[test]
fn a_child_foreman_cannot_assign_tasks() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.finish(worker, first(1), &[]);
    let below = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    harness.acknowledge(below, MASTER, &[first(1)]);
    assert_eq!(harness.foreman.spool().results.len(), 1);
    harness.receive(
        below,
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(1),
            templates: Vec::new(),
            tasks: Vec::new(),
        },
    );
    harness.cancel(below, MASTER, &[first(1)]);
    assert_eq!(
        harness.closed,
        [(below, CloseCode::WrongRole), (below, CloseCode::WrongRole)]
    );
}

#[test]
fn a_foreman_can_be_the_parent_of_a_foreman() {
    let mut harness = Harness::new();
    let above = harness.connect(&peer(Role::Foreman, "f0"), Relation::Parent);
    let below = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    let shapes = vec![(muster_proto::Resources::cores(8), 10)];
    harness.receive(
        below,
        muster_proto::wire::Offer {
            host: "f2".to_owned(),
            shapes: shapes.clone(),
            processor_level: 0,
            capabilities: muster_proto::Capabilities::ALL,
            featured: Vec::new(),
            counted: Vec::new(),
            sites: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
        },
    );
    harness.list_held(below, &[]);
    harness.tick();
    harness.assign(above, MASTER, 3, &[(TaskId(1), attempt_no(3, 1))], &[]);
    assert_eq!(
        summarize(&harness.take_frames(below)).assigned,
        [(TaskId(1), attempt_no(3, 1))],
        "with the master's own numbers"
    );
    harness.finish(below, (TaskId(1), attempt_no(3, 1)), &[]);
    assert_eq!(
        summarize(&harness.take_frames(above)).ran,
        [(TaskId(1), attempt_no(3, 1))]
    );
    assert_eq!(
        summarize(&harness.take_frames(below)).acked,
        [(TaskId(1), attempt_no(3, 1))]
    );
    harness.acknowledge(above, MASTER, &[(TaskId(1), attempt_no(3, 1))]);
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
    let liar = harness.add_worker("w2", 1);
    let started = Started {
        master: MASTER,
        attempts: vec![first(1)],
    };
    harness.receive(liar, started);
    harness.receive(liar, reports(first(1), AttemptEnd::Lost(Loss::Evicted)));
    harness.tick();
    assert_eq!(summarize(&harness.take_frames(master)).lost, []);
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
    assert_eq!(ran(Ok(()), &[]).worker, "w1");
}
