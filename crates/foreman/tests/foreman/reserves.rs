//! Tests for reserves. While the master is disconnected, the site runs them and restarts lost
//! executions by itself (guarantee F8).
//!
//! Input files are numbered: `add_to_reserve(.., &[2], &[7])` adds task 2 with input file 7.

use std::sync::Arc;

use muster_foreman::{ForemanInput, SiteRules, SiteState};
use muster_proto::limits::{RESERVE_LIFETIME, SETTLE};
use muster_proto::machine::{FetchResult, Input, Relation, Urgency};
use muster_proto::outcome::{AttemptEnd, Failure, Interruption, Loss};
use muster_proto::task::{Checkpoint, TaskBody};
use muster_proto::wire::{
    Assigned, DrainChange, DrainWindow, Drains, Frame, Inventory, Reserve, ReserveBatch,
};
use muster_proto::{Epoch, LinkId, Role, Span, TaskId, TemplateId};
use muster_testkit::samples::{attempt, input, offer};

use crate::harness::{Harness, MASTER, digest, first, peer, ran, reports, summarize};

#[test]
fn reserve_runs_only_while_the_master_is_disconnected() {
    let (mut harness, master, worker) = site();
    add_to_reserve(&mut harness, master, &[1, 2, 3, 4], &[]);
    harness.receive(master, Reserve { withdrawn: vec![TaskId(1)], ..empty_reserve_frame() });
    harness.advance(Span::secs(60));
    assert_eq!(harness.take_summary(worker).assigned, []);

    harness.disconnect(master);
    assert_eq!(harness.take_summary(worker).assigned, [first(2)]);

    let master = harness.connect_parent("m1");
    let frames = harness.take_frames(master);
    assert_eq!(summarize(&frames).held, [first(2)]);
    assert_eq!(inventory(&frames).reserved, [attempt(first(3)), attempt(first(4))]);
    harness.finish(worker, first(2), &[]);
    assert_eq!(harness.take_summary(worker).assigned, []);
}

#[test]
fn inputs_wait_for_an_idle_link_and_a_task_without_its_inputs_does_not_start() {
    let (mut harness, master, worker) = site();
    harness.assign(master, MASTER, 1, &[first(1)], &[1]);
    add_to_reserve(&mut harness, master, &[2], &[2]);
    add_to_reserve(&mut harness, master, &[3], &[3]);
    // Only the assigned task's input is fetched at first.
    assert_eq!(harness.fetches, [(master, digest(1))]);

    harness.finish_fetch(master, 1, FetchResult::Stored);
    assert_eq!(harness.urgencies[&digest(2)], Urgency::Background);
    harness.finish_fetch(master, 3, FetchResult::Stored);
    harness.disconnect(master);
    harness.finish(worker, first(1), &[]);

    // Task 2 is skipped, because file 2 never arrived.
    assert_eq!(harness.take_summary(worker).assigned, [first(1), first(3)]);
}

#[test]
fn full_disk_evicts_reserve_inputs() {
    let (mut harness, master, _) = site();
    add_to_reserve(&mut harness, master, &[2], &[2]);
    harness.finish_fetch(master, 2, FetchResult::Stored);

    harness.assign(master, MASTER, 1, &[first(1)], &[1]);
    harness.finish_fetch(master, 1, FetchResult::DiskFull);

    assert_eq!(harness.deleted_files, [digest(2)]);
}

#[test]
fn a_lost_execution_is_restarted_twice_unless_it_has_side_effects() {
    for (side_effects, runs) in [(false, 3), (true, 1)] {
        let (mut harness, master, worker) = site();
        harness.template.side_effects = side_effects;
        harness.assign(master, MASTER, 1, &[first(1)], &[]);
        harness.disconnect(master);

        for _ in 0..runs {
            assert_eq!(harness.take_summary(worker).assigned, [first(1)]);
            harness.lose(worker, first(1), Loss::Evicted);
        }

        assert_eq!(harness.take_summary(worker).assigned, []);
        let mut harness = restart(harness);
        let master = harness.connect_parent("m1");
        let lost = inventory(&harness.take_frames(master)).lost;
        // The site journals only the losses of tasks that it may restart itself.
        assert_eq!(lost.len(), if side_effects { 0 } else { 3 });
    }
}

#[test]
fn an_interrupted_task_continues_from_its_checkpoint_and_the_master_gets_one_result() {
    // The task saves checkpoints after 30 s and 70 s of work. If its third execution succeeds,
    // which takes 1 s, the result covers all 71 s. If that execution is lost, the result has the
    // last checkpoint and the 1 s that every sample result reports.
    for (last_end, checkpoint_s, wall_s) in [
        (AttemptEnd::Ran(ran(Ok(()), &[])), None, 71),
        (AttemptEnd::Lost(Loss::Evicted), Some(70), 1),
    ] {
        let (mut harness, master, worker) = site();
        harness.template.checkpoint = true;
        add_to_reserve(&mut harness, master, &[1], &[]);
        harness.disconnect(master);

        for seconds in [30, 70] {
            harness.take_frames(worker);
            harness.receive(worker, reports(first(1), interrupted(seconds)));
            harness.tick();
            let [Frame::Ack(_), Frame::Assign(next)] = &harness.take_frames(worker)[..] else {
                panic!("the acknowledgement precedes the next run");
            };
            assert_eq!(next.tasks[0].body.saved_time(), Span::secs(seconds));
        }
        // Saved progress is no loss, so the site gives up only after three lost executions.
        for _ in 0..if checkpoint_s.is_some() { 3 } else { 1 } {
            harness.receive(worker, reports(first(1), last_end.clone()));
            harness.tick();
        }
        let master = harness.connect_parent("m1");
        harness.tick();

        assert_eq!(harness.take_summary(master).ran, [first(1)]);
        let result = &harness.foreman.spool().results[&attempt(first(1))];
        assert_eq!(
            result.checkpoint().map(|checkpoint| checkpoint.run_time),
            checkpoint_s.map(Span::secs)
        );
        assert_eq!(result.measured.wall, Span::secs(wall_s));
    }
}

#[test]
fn a_reserved_successor_starts_again_after_a_loss_and_a_restart() {
    let (mut harness, master, worker) = site();
    let mut added = batch(&harness, &[1], &[]);
    added.tasks.push(crate::leases_ahead::successor(2));
    harness.receive(master, Reserve { added, ..empty_reserve_frame() });
    harness.disconnect(master);
    assert_eq!(harness.take_summary(worker).assigned, [first(1)]);

    harness.receive(worker, reports(first(1), AttemptEnd::Ran(ran(Ok(()), &[9]))));
    harness.input(Input::Fetched {
        link: worker,
        digest: crate::harness::digest(9),
        end: muster_proto::machine::FetchResult::Stored,
    });
    harness.advance(Span::secs(1));
    assert_eq!(harness.take_summary(worker).assigned, [first(2)]);
    harness.lose(worker, first(2), Loss::Evicted);
    assert_eq!(harness.take_summary(worker).assigned, [first(2)]);

    let mut harness = restart(harness);
    let worker = harness.add_worker("w1", 1);
    harness.advance(SETTLE);
    assert_eq!(harness.take_summary(worker).assigned, [first(2)]);
}

#[test]
fn unconfirmed_loss_is_restarted_when_the_master_disconnects() {
    for end in [AttemptEnd::Lost(Loss::Evicted), interrupted(30)] {
        for is_loss_confirmed in [false, true] {
            let (mut harness, master, worker) = site();
            harness.template.checkpoint = true;
            harness.assign(master, MASTER, 1, &[first(1)], &[]);
            harness.receive(worker, reports(first(1), end.clone()));
            harness.advance(Span::secs(10));
            harness.take_frames(worker);
            if is_loss_confirmed {
                // A `Reserve` frame confirms a loss, and an `Ack` confirms an interruption.
                harness.receive(master, empty_reserve_frame());
                harness.receive(
                    master,
                    muster_proto::wire::Ack { master: MASTER, attempts: vec![first(1)] },
                );
            }
            harness.disconnect(master);
            assert_eq!(harness.take_summary(worker).assigned.is_empty(), is_loss_confirmed);
        }
    }
}

#[test]
fn a_restarted_foreman_waits_for_its_workers_and_keeps_the_drains() {
    let (mut harness, master, _) = site();
    add_to_reserve(&mut harness, master, &[1, 2, 3], &[]);
    // Drain w2, so that it gets no new tasks.
    let windows = vec![DrainWindow { name: "w2".to_owned(), begins_ms: 0, ends_ms: u64::MAX }];
    harness.receive(master, Drains { master: MASTER, change: DrainChange::All, windows });
    harness.disconnect(master);

    let mut harness = restart(harness);
    let [drained, idle] = ["w2", "w3"].map(|name| harness.add_worker(name, 1));
    let busy = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    harness.receive(busy, offer(1));
    // w1 still runs task 1. After waiting `SETTLE` for such reports, the foreman starts task 2.
    harness.list_held(busy, &[first(1)]);
    harness.advance(SETTLE);

    let assigned = [drained, idle, busy].map(|worker| harness.take_summary(worker).assigned);
    assert_eq!(assigned, [vec![], vec![first(2)], vec![]]);
}

#[test]
fn a_reserve_expires_a_day_after_the_last_contact_even_across_a_restart() {
    let (mut harness, master, _) = site();
    add_to_reserve(&mut harness, master, &[1, 2], &[]);
    // This day does not count, because the master is still connected.
    harness.advance(RESERVE_LIFETIME);
    harness.disconnect(master);
    harness.advance(RESERVE_LIFETIME - Span::secs(1));
    let mut harness = restart(harness);
    assert_eq!(harness.foreman.spool().reserved_count(), 2);

    harness.advance(Span::secs(1));

    assert_eq!(harness.foreman.spool().reserved_count(), 0);
}

#[test]
fn a_closed_site_keeps_its_reserve_for_later_and_a_stopped_site_drops_it() {
    for (state, runs) in
        [(SiteState::Closed, true), (SiteState::Stopped, false), (SiteState::Leaving, false)]
    {
        let (mut harness, master, worker) = site();
        add_to_reserve(&mut harness, master, &[1], &[]);
        set_rules(&mut harness, state);
        harness.disconnect(master);
        assert_eq!(harness.take_summary(worker).assigned, []);

        set_rules(&mut harness, SiteState::Open);

        assert_eq!(harness.take_summary(worker).assigned == [first(1)], runs);
    }
}

/// Returns a foreman with an empty reserve, and the links to its master and a one-core worker.
fn site() -> (Harness, LinkId, LinkId) {
    let mut harness = Harness::new();
    set_rules(&mut harness, SiteState::Open);
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.receive(master, empty_reserve_frame());
    harness.advance(SETTLE);
    (harness, master, worker)
}

fn restart(harness: Harness) -> Harness {
    let mut harness = harness.restart();
    set_rules(&mut harness, SiteState::Open);
    harness
}

fn set_rules(harness: &mut Harness, state: SiteState) {
    harness.input(Input::Local(ForemanInput::Rules(SiteRules {
        state,
        reserve: Span::secs(3_600),
        ..SiteRules::default()
    })));
    harness.tick();
}

fn empty_reserve_frame() -> Reserve {
    Reserve { master: MASTER, epoch: Epoch(1), is_enabled: true, ..Reserve::default() }
}

fn add_to_reserve(harness: &mut Harness, master: LinkId, tasks: &[u64], files: &[u8]) {
    let added = batch(harness, tasks, files);
    harness.receive(master, Reserve { added, ..empty_reserve_frame() });
    harness.tick();
}

pub fn batch(harness: &Harness, tasks: &[u64], files: &[u8]) -> ReserveBatch {
    let body =
        TaskBody { inputs: files.iter().copied().map(input).collect(), ..TaskBody::default() };
    let tasks = tasks.iter().copied().map(first).map(|(task, attempt_no)| Assigned {
        task,
        attempt_no,
        template: TemplateId(1),
        body: body.clone(),
    });
    ReserveBatch {
        templates: [(TemplateId(1), Arc::new(harness.template.clone()))].into(),
        tasks: tasks.collect(),
    }
}

fn interrupted(saved_seconds: u64) -> AttemptEnd {
    let mut ran = ran(Err(Failure::Cancelled), &[]);
    let checkpoint = Checkpoint { run_time: Span::secs(saved_seconds), ..Checkpoint::default() };
    Arc::make_mut(&mut ran).interruption =
        Some(Box::new(Interruption { checkpoint: Some(checkpoint) }));
    AttemptEnd::Ran(ran)
}

/// Merges the `reserved` and `lost` lists of all inventory frames.
fn inventory(frames: &[Frame]) -> Inventory {
    let mut merged = Inventory::default();
    for frame in frames {
        if let Frame::Inventory(part) = frame {
            merged.reserved.extend(&part.reserved);
            merged.lost.extend(&part.lost);
        }
    }
    merged
}
