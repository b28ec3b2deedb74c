//! Tests for tasks that are leased ahead. For example, if task 2 reads an output of task 1, the
//! master sends both to the site, and the foreman starts task 2 as soon as task 1 succeeds.
//!
//! File 9 is the output `out9`.

use std::sync::Arc;

use muster_proto::machine::{FetchResult, Relation};
use muster_proto::outcome::{AttemptEnd, Failure, Loss};
use muster_proto::task::{Basis, Dependency, DependencyKind, LeaseAhead, TaskBody};
use muster_proto::wire::{Assign, Assigned, Frame, Recall};
use muster_proto::{Epoch, LinkId, RelPath, Role, TaskId, TemplateId};
use muster_testkit::samples::offer;

use crate::harness::{Harness, MASTER, digest, first, peer, ran, reports};

/// Returns a task that reads the output `out9` of the task before it.
pub fn successor(task: u64) -> Assigned {
    let path = |name| RelPath::new(name).expect("a good path");
    let predecessor = TaskId(task - 1);
    let mut body = TaskBody {
        dependencies: [Dependency {
            first: predecessor,
            last: predecessor,
            kind: DependencyKind::of_output(path("out9"), path("in")),
        }]
        .into(),
        ..TaskBody::default()
    };
    let (task, attempt_no) = first(task);
    body.progress.get_or_insert_default().lease_ahead =
        Some(LeaseAhead { attempt_no, awaited: vec![predecessor], basis: Basis::default() });
    Assigned { task, attempt_no, template: TemplateId(1), body }
}

fn lease_ahead(harness: &mut Harness, master: LinkId, tasks: &[u64]) {
    let assign = Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master: MASTER,
        epoch: Epoch(1),
        templates: vec![(TemplateId(1), Arc::new(harness.template.clone()))],
        tasks: tasks.iter().copied().map(successor).collect(),
    };
    harness.receive(master, assign);
    harness.tick();
}

/// Returns a site with the chain 1 → 2 → 3 in which task 1 is running, and the links to its master
/// and its worker.
fn site_with_chain() -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 4);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    lease_ahead(&mut harness, master, &[2, 3]);
    assert_eq!(harness.take_summary(worker).assigned, [first(1)]);
    (harness, master, worker)
}

#[test]
fn successor_starts_without_the_master_once_its_predecessor_is_durable() {
    let (mut harness, master, worker) = site_with_chain();
    harness.disconnect(master);

    harness.finish(worker, first(1), &[9]);
    assert_eq!(harness.take_summary(worker).assigned, []);
    harness.finish_fetch(worker, 9, FetchResult::Stored);

    let mut frames = harness.take_gated_frames(worker).into_iter();
    let assigned = frames.find_map(|(frame, gate)| match frame {
        Frame::Assign(assign) => Some((assign.tasks, gate)),
        _ => None,
    });
    let (tasks, gate) = assigned.expect("the successor is assigned");
    assert_eq!(gate, harness.lsn(), "the assignment waits until the result is durable");
    let [Assigned { task, body, .. }] = &tasks[..] else { panic!("{tasks:?}") };
    assert_eq!(*task, TaskId(2));
    let inputs = body.files().map(|input| (input.name.as_str(), input.file.digest));
    assert_eq!(Vec::from_iter(inputs), [("in", digest(9))]);
    // The basis identifies the result of task 1 that task 2 was started from.
    let mut expected = successor(2).body.lease_ahead().cloned().expect("a lease");
    expected.follow(TaskId(1), Some((first(1).1, &ran(Ok(()), &[9]))));
    assert_eq!(body.basis(), expected.basis);
}

#[test]
fn a_successor_goes_to_the_worker_that_has_made_its_input() {
    for producer in 0..3 {
        let mut harness = Harness::new();
        let master = harness.connect_parent("m1");
        let workers = ["w1", "w2", "w3"].map(|name| harness.add_worker(name, 1));
        harness.assign(master, MASTER, 1, &[1, 3, 5].map(first), &[]);
        let held = workers.map(|worker| harness.take_summary(worker).assigned[0]);
        // Each entry of `held` is `(task, attempt)`. The successor has the next task number.
        let successor_id = held[producer].0.0 + 1;
        lease_ahead(&mut harness, master, &[successor_id]);
        for other in (0..3).filter(|index| *index != producer) {
            harness.finish(workers[other], held[other], &[]);
        }

        harness.finish(workers[producer], held[producer], &[9]);
        harness.finish_fetch(workers[producer], 9, FetchResult::Stored);

        assert_eq!(harness.take_summary(workers[producer]).assigned, [first(successor_id)]);
    }
}

#[test]
fn lease_ahead_starts_at_once_if_its_predecessor_has_finished() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.finish(worker, first(1), &[9]);
    harness.finish_fetch(worker, 9, FetchResult::Stored);
    harness.take_frames(worker);

    // Task 2 depends on the finished task 1. Task 8 depends on task 7, which is not at this site.
    lease_ahead(&mut harness, master, &[2, 8]);

    assert_eq!(harness.take_summary(worker).assigned, [first(2)]);
    let without_predecessor = (first(8), Loss::Returned);
    assert_eq!(harness.take_summary(master).lost, [without_predecessor]);
}

#[test]
fn successors_are_returned_unless_their_predecessor_succeeds_with_their_input() {
    // Task 1 either fails, or succeeds without writing `out9`.
    let ends =
        [AttemptEnd::Ran(ran(Err(Failure::Exit(1)), &[])), AttemptEnd::Ran(ran(Ok(()), &[]))];
    for end in ends {
        let (mut harness, master, worker) = site_with_chain();

        harness.receive(worker, reports(first(1), end));
        harness.tick();

        let returned = [2, 3].map(|task| (first(task), Loss::Returned));
        assert_eq!(harness.take_summary(master).lost, returned);
        assert_eq!(harness.take_summary(worker).assigned, []);
    }
}

#[test]
fn a_recalled_or_cancelled_lease_never_starts() {
    for is_recalled in [true, false] {
        let (mut harness, master, worker) = site_with_chain();

        if is_recalled {
            let attempts = vec![first(2)];
            let recall = Recall { master: MASTER, attempts };
            harness.receive(master, recall);
            harness.tick();
        } else {
            harness.cancel(master, MASTER, &[first(2)]);
        }
        harness.finish(worker, first(1), &[9]);
        harness.finish_fetch(worker, 9, FetchResult::Stored);

        assert_eq!(harness.take_summary(worker).assigned, []);
        let lost = harness.take_summary(master).lost;
        assert!(lost.contains(&(first(3), Loss::Returned)), "{lost:?}");
    }
}

#[test]
fn child_foreman_gets_the_successors_of_its_tasks() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let child_foreman = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    harness.receive(child_foreman, offer(1));
    harness.list_held(child_foreman, &[]);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);

    lease_ahead(&mut harness, master, &[2, 3]);

    assert_eq!(harness.take_summary(child_foreman).assigned, [1, 2, 3].map(first));
    harness.finish(child_foreman, first(1), &[9]);
    harness.finish_fetch(child_foreman, 9, FetchResult::Stored);
    assert_eq!(
        harness.take_summary(child_foreman).assigned,
        [],
        "the successors are not assigned a second time"
    );
}
