//! Long attempts at disconnected sites: how long the master waits, and which of two attempts
//! continues.

use muster_proto::limits::{FOREMAN_GRACE, FOREMAN_GRACE_MAX};
use muster_proto::{LinkId, Role, Span};
use muster_sched::SiteGrace;
use muster_testkit::samples::first;

use crate::harness::{Harness, cancelled, peer, template};

#[test]
fn f5_the_grace_time_of_a_site_grows_with_the_run_time_at_stake() {
    let (minutes, day) = (Span::secs(600), Span::secs(86_400));
    for (run_time, grace) in [
        (Span::secs(1), FOREMAN_GRACE),
        (minutes, minutes),
        (day, FOREMAN_GRACE_MAX),
    ] {
        let (mut harness, other) = cut_off_after(Harness::new(), run_time);
        assert_moves_after(&mut harness, other, grace);
    }
}

#[test]
fn a_grace_time_that_is_set_holds_for_every_run_time() {
    let mut harness = Harness::new();
    let grace = SiteGrace {
        all: Some(Span::secs(500)),
        sites: [("campus".to_owned(), Span::secs(5))].into(),
    };
    harness.master = harness.master.with_site_grace(harness.now, grace);
    let (mut harness, other) = cut_off_after(harness, Span::secs(600));
    assert_moves_after(&mut harness, other, Span::secs(5));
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
    let other = harness.add_worker("w1", 2);

    harness.advance(FOREMAN_GRACE);

    assert_eq!(
        Vec::from_iter(harness.take_assigned(other).iter().map(|(task, _)| task.0)),
        [2]
    );
}

#[test]
fn run_with_more_progress_continues() {
    for (returned_s, is_kept) in [(80, true), (10, false)] {
        let (mut harness, other) = cut_off_after(Harness::new(), Span::secs(1));
        harness.advance(FOREMAN_GRACE);
        let copy = harness.take_assigned(other)[0];
        harness.advance(Span::secs(20));

        let site =
            harness.return_with(&peer(Role::Foreman, "f1"), first(1), Span::secs(returned_s));

        let cancels = [site, other].map(|link| cancelled(&harness.take_frames(link)));
        assert_eq!(
            cancels,
            if is_kept {
                [vec![], vec![copy]]
            } else {
                [vec![first(1)], vec![]]
            }
        );
    }
}

#[test]
fn a_run_that_is_behind_the_checkpoint_is_cancelled() {
    let mut harness = Harness::new();
    harness.submit_tasks(crate::checkpoints::saving(0), 1);
    let site = harness.add_foreman("f1");
    harness.tick();
    harness.disconnect(site);
    let other = harness.add_worker("w1", 1);
    harness.advance(FOREMAN_GRACE);
    let copy = harness.take_assigned(other)[0];
    harness.offer(other, 0);
    harness.save(other, copy, 90);

    let site = harness.return_with(&peer(Role::Foreman, "f1"), first(1), Span::secs(60));

    assert_eq!(cancelled(&harness.take_frames(site)), [first(1)]);
}

/// Lets a site run a task for a time, and disconnects it. Returns a worker with a free slot.
fn cut_off_after(mut harness: Harness, run_time: Span) -> (Harness, LinkId) {
    harness.submit_tasks(template(0), 1);
    let site = harness.add_foreman("f1");
    assert_eq!(harness.take_assigned(site), [first(1)]);
    harness.advance(run_time);
    harness.disconnect(site);
    let other = harness.add_worker("w1", 1);
    (harness, other)
}

fn assert_moves_after(harness: &mut Harness, other: LinkId, grace: Span) {
    harness.advance(grace - Span::secs(1));
    assert_eq!(harness.take_assigned(other), [], "it stays for {grace}");
    harness.advance(Span::secs(1));
    assert_eq!(
        harness.take_assigned(other).len(),
        1,
        "it moves after {grace}"
    );
}
