//! Tests for drains, for workers with limited time, and for the demand that the master reports to
//! worker pools.

use muster_proto::wire::{DrainChange, DrainWindow, Drains, Frame, PoolCapacity, TimeLeft};
use muster_proto::{MasterId, Peer, Role, Span};

use crate::harness::{Harness, template};

/// Applies a change to the drains, and returns the full list from the master's reply.
fn drain(harness: &mut Harness, change: DrainChange, window: &DrainWindow) -> Vec<DrainWindow> {
    let user = harness.add_user();
    let drains = Drains { master: MasterId(0), change, windows: vec![window.clone()] };
    harness.receive(user, drains);
    let frames = harness.take_frames(user).into_iter();
    let mut answers = frames.filter_map(|frame| match frame {
        Frame::Drains(drains) => Some(drains.windows),
        _ => None,
    });
    answers.next_back().expect("the master replies")
}

fn now_ms(harness: &Harness) -> u64 {
    harness.now.0 / 1_000
}

#[test]
fn drain_blocks_a_worker_until_it_ends_even_across_a_restart() {
    let mut harness = Harness::new();
    let window = DrainWindow {
        name: "w1".to_owned(),
        begins_ms: now_ms(&harness),
        ends_ms: now_ms(&harness) + 600_000,
    };
    let answer = drain(&mut harness, DrainChange::Add, &window);
    assert_eq!(answer, [window]);
    let drained = harness.add_worker("w1", 4);
    harness.submit_tasks(template(0), 2);
    assert_eq!(harness.take_assigned(drained), []);
    let explanation = harness.explain(1).concat();
    assert!(explanation.contains("drained"), "{explanation}");

    let mut harness = harness.restart();
    let drained = harness.add_worker("w1", 4);
    harness.advance(Span::secs(300));
    assert_eq!(harness.take_assigned(drained), []);
    harness.advance(Span::secs(301));
    assert_eq!(harness.take_assigned(drained).len(), 2);
}

#[test]
fn only_tasks_that_end_before_a_drain_may_start() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 4);
    let window = DrainWindow {
        name: "w1".to_owned(),
        begins_ms: now_ms(&harness) + 60_000,
        ends_ms: u64::MAX,
    };
    drain(&mut harness, DrainChange::Add, &window);
    let [mut short, mut long] = [template(0), template(0)];
    short.policy.wall_max = Some(Span::secs(50));
    long.policy.wall_max = Some(Span::secs(70));
    harness.submit_tasks(long, 1);
    assert_eq!(harness.take_assigned(worker), []);
    harness.submit_tasks(short, 1);
    assert_eq!(harness.take_assigned(worker).len(), 1);
    // Without the drain, the long task can start too.
    assert_eq!(drain(&mut harness, DrainChange::Remove, &window), []);
    harness.tick();
    assert_eq!(harness.take_assigned(worker).len(), 1);
}

#[test]
fn a_worker_gets_no_task_that_would_outlast_it() {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 4);
    harness.receive(worker, TimeLeft { span: Span::secs(60) });
    let [mut short, mut long] = [template(0), template(0)];
    short.policy.wall_max = Some(Span::secs(50));
    long.policy.wall_max = Some(Span::secs(70));
    harness.submit_tasks(long, 1);
    assert_eq!(harness.take_assigned(worker), []);
    let explanation = harness.explain(1).concat();
    assert!(explanation.contains("start a worker with more time"), "{explanation}");
    harness.submit_tasks(short.clone(), 1);
    assert_eq!(harness.take_assigned(worker).len(), 1);
    harness.advance(Span::secs(20));
    harness.submit_tasks(short, 1);
    assert_eq!(
        harness.take_assigned(worker),
        [],
        "a 50 s task does not fit in the worker's last 40 s"
    );
    let other = harness.add_worker("w2", 4);
    assert_eq!(harness.take_assigned(other).len(), 2);
}

#[test]
fn s4_every_undrained_site_gets_the_full_demand() {
    let mut harness = Harness::new();
    let sites = ["campus", "lab"].map(|site| {
        harness.connect(&Peer { role: Role::Foreman, site: site.to_owned(), name: "f1".to_owned() })
    });
    harness.submit_tasks(template(0), 30);
    // Returns each site's demand, which is the master's reply to `PoolCapacity`.
    let query_demand = |harness: &mut Harness| {
        for site in sites {
            harness.receive(site, PoolCapacity { workers: 10 });
        }
        // Ask again, now that the master has answered every site once.
        sites.map(|site| {
            harness.take_frames(site);
            harness.receive(site, PoolCapacity { workers: 10 });
            let frames = harness.take_frames(site).into_iter();
            let mut demands = frames.filter_map(|frame| match frame {
                Frame::Demand(demand) => Some(demand.tasks),
                _ => None,
            });
            let tasks = demands.next_back().expect("the master replies").into_iter();
            tasks.map(|tasks| tasks.count).sum::<u64>()
        })
    };
    assert_eq!(query_demand(&mut harness), [30, 30]);
    let window =
        DrainWindow { name: "lab".to_owned(), begins_ms: now_ms(&harness), ends_ms: u64::MAX };
    drain(&mut harness, DrainChange::Add, &window);
    assert_eq!(query_demand(&mut harness), [30, 0]);
}

#[test]
fn idle_pools_are_notified_of_new_tasks_once() {
    let mut harness = Harness::new();
    harness.master = harness.master.with_idle_pools();
    let site = harness.connect(&Peer {
        role: Role::Foreman,
        site: "lab".to_owned(),
        name: "f1".to_owned(),
    });
    harness.receive(site, PoolCapacity { workers: 10 });
    harness.take_frames(site);

    harness.submit_tasks(template(0), 30);
    harness.advance(Span::secs(3));

    let demands = harness.take_frames(site).into_iter().filter_map(|frame| match frame {
        Frame::Demand(demand) => Some(demand.tasks[0].count),
        _ => None,
    });
    assert_eq!(Vec::from_iter(demands), [30]);
}
