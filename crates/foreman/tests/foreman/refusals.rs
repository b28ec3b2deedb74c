//! Tests that a site gives back the tasks that it cannot run, so that they are neither stuck nor
//! passed back and forth without explanation (guarantee M14).
//!
//! The site reports a refusal as `Loss::NotServed`. Its next offer of resources *withdraws* the
//! refusal, which lets the master try again. A task that the site gives back for another reason,
//! such as a recall, is reported as `Loss::Evicted`.

use muster_foreman::SiteState;
use muster_proto::outcome::Loss;
use muster_proto::wire::{DrainChange, DrainWindow, Drains, Frame, Recall};
use muster_proto::{LinkId, Span};
use muster_testkit::samples::offer;

use crate::harness::{Harness, MASTER, first};

#[test]
fn m14_queued_tasks_are_refused_once_every_worker_refuses_them() {
    let (mut harness, master, worker) = site_with_tasks(2);

    harness.lose(worker, first(1), Loss::NotServed);

    assert_eq!(
        harness.take_summary(master).lost,
        [1, 2].map(|task| (first(task), Loss::NotServed))
    );
}

#[test]
fn new_child_offer_withdraws_a_refusal() {
    let (mut harness, master, worker) = site_with_tasks(1);
    harness.lose(worker, first(1), Loss::NotServed);
    harness.take_frames(master);

    harness.receive(worker, offer(1));
    harness.tick();

    assert!(matches!(harness.take_frames(master)[..], [Frame::Offer(_)]));
}

#[test]
fn a_later_offer_does_not_overtake_a_refusal() {
    let (mut harness, master, worker) = site_with_tasks(1);
    harness.lose(worker, first(1), Loss::NotServed);

    harness.add_worker("w2", 1);

    // Each frame comes with the journal position that must be durable before it is sent. The offer
    // must not be sent first, because it would then fail to withdraw the refusal.
    let frames = harness.take_gated_frames(master);
    assert!(
        matches!(&frames[..], [(Frame::Reports(_), refusal), (Frame::Offer(_), offer)] if refusal <= offer)
    );
}

#[test]
fn m14_a_recall_returns_no_task_that_can_start_in_the_same_turn() {
    let (mut harness, master, worker) = site_with_tasks(3);
    // The worker gains a second core, so task 2 can start when the master asks for it back.
    harness.receive(worker, offer(2));

    harness.receive(master, Recall { master: MASTER, attempts: vec![first(2), first(3)] });
    harness.tick();

    assert_eq!(harness.take_summary(master).lost, [(first(3), Loss::Evicted)]);
}

#[test]
fn closed_site_returns_a_late_assignment() {
    let (mut harness, master, _) = site_with_tasks(1);
    harness.set_state(SiteState::Closed);

    harness.assign(master, MASTER, 1, &[first(2)], &[]);

    assert_eq!(harness.take_summary(master).lost, [(first(2), Loss::Evicted)]);
}

#[test]
fn closed_site_ignores_straggler_deadlines() {
    let mut harness = Harness::new();
    // Tasks 1 to 10 set the typical run time. An open site would abort task 11 for being slow.
    harness.template.policy.fast_abort_percent = Some(200);
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 11);
    harness.assign(master, MASTER, 1, &Vec::from_iter((1..=11).map(first)), &[]);
    (1..=10).for_each(|task| harness.finish(worker, first(task), &[]));
    harness
        .receive(worker, muster_proto::wire::Started { master: MASTER, attempts: vec![first(11)] });

    harness.set_state(SiteState::Closed);
    harness.advance(Span::secs(600));

    assert_eq!(harness.take_summary(worker).cancelled, []);
}

#[test]
fn a_refusal_for_a_drain_is_withdrawn_when_the_drain_ends() {
    let (mut harness, master, worker) = site_with_tasks(1);
    harness.add_worker("w2", 1);
    // w2 is drained and w1 refuses the task, so no worker can run it.
    let windows = vec![DrainWindow { name: "w2".to_owned(), begins_ms: 0, ends_ms: 60_000 }];
    harness.receive(master, Drains { master: MASTER, change: DrainChange::All, windows });

    harness.lose(worker, first(1), Loss::NotServed);

    assert_eq!(harness.take_summary(master).lost, [(first(1), Loss::NotServed)]);

    // End the drain by replacing all drain windows with an empty list.
    harness
        .receive(master, Drains { master: MASTER, change: DrainChange::All, windows: Vec::new() });
    harness.tick();

    let frames = harness.take_frames(master);
    assert!(
        frames.iter().any(|frame| matches!(frame, muster_proto::wire::Frame::Offer(_))),
        "{frames:?}"
    );
}

/// Returns a foreman with `count` tasks, and the links to its master and its one-core worker.
fn site_with_tasks(count: u64) -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.assign(master, MASTER, 1, &Vec::from_iter((1..=count).map(first)), &[]);
    harness.take_frames(master);
    (harness, master, worker)
}
