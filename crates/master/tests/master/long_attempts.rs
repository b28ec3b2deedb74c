//! Tests for long attempts at disconnected sites: how long the master waits before it leases the
//! task elsewhere (the grace time, guarantee F5), and which attempt continues if the site returns.

use muster_bookkeeping::SiteGrace;
use muster_proto::limits::{FOREMAN_GRACE, FOREMAN_GRACE_MAX};
use muster_proto::{LinkId, Role, Span};
use muster_testkit::samples::first;

use crate::harness::{Harness, cancelled, peer, template};

#[test]
fn f5_the_grace_time_of_a_site_grows_with_the_run_time_at_stake() {
    let ten_minutes = Span::secs(600);
    let day = Span::secs(86_400);
    for (run_time, grace) in
        [(Span::secs(1), FOREMAN_GRACE), (ten_minutes, ten_minutes), (day, FOREMAN_GRACE_MAX)]
    {
        let (mut harness, worker) = disconnect_site_after(Harness::new(), run_time);
        assert_moves_after(&mut harness, worker, grace);
    }
}

#[test]
fn configured_grace_time_ignores_the_run_time() {
    let mut harness = Harness::new();
    // The test's site is "campus", so its own 5 s override the 500 s for all sites.
    let grace = SiteGrace {
        all: Some(Span::secs(500)),
        sites: [("campus".to_owned(), Span::secs(5))].into(),
    };
    harness.master = harness.master.with_site_grace(harness.now, grace);
    let (mut harness, worker) = disconnect_site_after(harness, Span::secs(600));
    assert_moves_after(&mut harness, worker, Span::secs(5));
}

#[test]
fn a_short_task_moves_before_a_long_one_of_the_same_site() {
    let mut harness = Harness::new();
    let site = harness.add_foreman("f1");
    harness.offer(site, 2);
    harness.submit_tasks(template(0), 1);
    harness.advance(Span::secs(600));
    harness.submit_tasks(template(0), 1);
    harness.disconnect(site);
    let worker = harness.add_worker("w1", 2);

    // Task 2 has just started, so it gets the minimum grace time. Task 1 has run for 600 s, so it
    // gets 600 s.
    harness.advance(FOREMAN_GRACE);

    assert_eq!(Vec::from_iter(harness.take_assigned(worker).iter().map(|(task, _)| task.0)), [2]);
}

#[test]
fn attempt_with_more_progress_continues() {
    // When the site returns, the replacement has run for 20 s. The original attempt is kept if it
    // has run for 80 s, but not if it has run for 10 s.
    for (original_secs, keeps_original) in [(80, true), (10, false)] {
        let (mut harness, worker) = disconnect_site_after(Harness::new(), Span::secs(1));
        harness.advance(FOREMAN_GRACE);
        let replacement = harness.take_assigned(worker)[0];
        harness.advance(Span::secs(20));

        let site = harness.reconnect_running(
            &peer(Role::Foreman, "f1"),
            first(1),
            Span::secs(original_secs),
        );

        let cancels = [site, worker].map(|link| cancelled(&harness.take_frames(link)));
        assert_eq!(
            cancels,
            if keeps_original { [vec![], vec![replacement]] } else { [vec![first(1)], vec![]] }
        );
    }
}

#[test]
fn an_attempt_that_is_behind_the_checkpoint_is_cancelled() {
    let mut harness = Harness::new();
    harness.submit_tasks(crate::checkpoints::checkpointing_template(0), 1);
    let site = harness.add_foreman("f1");
    harness.tick();
    harness.disconnect(site);
    let worker = harness.add_worker("w1", 1);
    harness.advance(FOREMAN_GRACE);
    let replacement = harness.take_assigned(worker)[0];
    // The worker takes no more tasks, and saves a checkpoint with 90 s of work. The site then
    // returns with an attempt that has run for only 60 s.
    harness.offer(worker, 0);
    harness.save(worker, replacement, 90);

    let site = harness.reconnect_running(&peer(Role::Foreman, "f1"), first(1), Span::secs(60));

    assert_eq!(cancelled(&harness.take_frames(site)), [first(1)]);
}

/// Runs a task at a site for `run_time`, and then disconnects the site. Also returns the link to an
/// idle worker.
fn disconnect_site_after(mut harness: Harness, run_time: Span) -> (Harness, LinkId) {
    harness.submit_tasks(template(0), 1);
    let site = harness.add_foreman("f1");
    assert_eq!(harness.take_assigned(site), [first(1)]);
    harness.advance(run_time);
    harness.disconnect(site);
    let worker = harness.add_worker("w1", 1);
    (harness, worker)
}

fn assert_moves_after(harness: &mut Harness, worker: LinkId, grace: Span) {
    harness.advance(grace - Span::secs(1));
    assert_eq!(harness.take_assigned(worker), [], "the task stays at its site for {grace}");
    harness.advance(Span::secs(1));
    assert_eq!(
        harness.take_assigned(worker).len(),
        1,
        "the task moves to the worker after {grace}"
    );
}
