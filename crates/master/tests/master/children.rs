//! Tests of how the master handles children that connect, disconnect and fail.
//!
//! `list_held` sends a settled inventory. A disconnected child keeps its leases for a *grace*
//! period.
//!
//! `attempt_no(1, 2)` is a task's second attempt since the master's first start. `template(0)`
//! returns the shared settings for tasks with 0 retries, and `add_worker("w1", 2)` has 2 cores.

use muster_proto::limits::{FOREMAN_GRACE, LOSSES_PER_TASK_MAX, WORKER_GRACE};
use muster_proto::machine::{Input, Relation};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::{InPlace, Template};
use muster_proto::wire::{Assign, CloseCode, Frame};
use muster_proto::{Epoch, LinkId, Role, Span, TaskId};

use crate::harness::{Harness, MASTER, attempt_no, cancelled, peer, ran, reports, template};

#[test]
fn nothing_is_leased_before_the_inventory() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.offer(worker, 1);
    assert_eq!(harness.take_assigned(worker), []);
    harness.list_held(worker, &[]);
    assert_eq!(harness.take_assigned(worker), [(TaskId(1), attempt_no(1, 1))]);
}

#[test]
fn a_child_that_reconnects_within_its_grace_keeps_its_leases() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let identity = peer(Role::Worker, "w1");
    let worker = harness.add_worker("w1", 1);
    let attempt = harness.take_assigned(worker)[0];
    harness.disconnect(worker);
    harness.advance(Span(WORKER_GRACE.0 - 1));
    let other = harness.add_worker("w2", 1);
    assert_eq!(
        harness.take_assigned(other),
        [],
        "the task is not leased again during the grace period"
    );
    let worker = harness.connect(&identity);
    harness.offer(worker, 1);
    harness.list_held(worker, &[attempt]);
    // The lease must survive well beyond the end of the worker's grace period.
    harness.advance(FOREMAN_GRACE);
    assert_eq!(cancelled(&harness.take_frames(worker)), []);
    harness.succeed(worker, attempt);
    assert_eq!(harness.outcomes().len(), 1);
    assert_eq!(harness.counts().attempts, 1);
}

#[test]
fn beyond_the_grace_the_task_is_leased_elsewhere() {
    for (role, grace) in [(Role::Worker, WORKER_GRACE), (Role::Foreman, FOREMAN_GRACE)] {
        let mut harness = Harness::new();
        harness.submit_tasks(template(0), 1);
        let original = harness.connect(&peer(role, "first"));
        harness.offer(original, 1);
        harness.list_held(original, &[]);
        let old_attempt = harness.take_assigned(original)[0];
        harness.disconnect(original);
        let replacement = harness.add_worker("second", 1);
        harness.advance(Span(grace.0 - 1));
        assert_eq!(harness.take_assigned(replacement), [], "{role} keeps its lease");
        harness.advance(Span(1));
        assert_eq!(harness.take_assigned(replacement), [(TaskId(1), attempt_no(1, 2))], "{role}");
        let reconnected = harness.connect(&peer(role, "first"));
        harness.list_held(reconnected, &[old_attempt]);
        harness.tick();
        assert_eq!(
            cancelled(&harness.take_frames(reconnected)),
            [old_attempt],
            "the attempt of a child that reconnects too late is cancelled"
        );
        assert_eq!(harness.status().losses, [("link".to_owned(), 1)]);
    }
}

#[test]
fn a_lease_that_the_inventory_does_not_list_is_lost() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let worker = harness.add_worker("w1", 2);
    let attempts = harness.take_assigned(worker);
    harness.disconnect(worker);
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.offer(worker, 2);
    harness.list_held(worker, &attempts[..1]);
    assert_eq!(harness.take_assigned(worker), [(TaskId(2), attempt_no(1, 2))]);
    assert_eq!(harness.status().losses, [("forgotten".to_owned(), 1)]);
}

#[test]
fn an_unsettled_inventory_loses_nothing_until_it_is_settled() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 2);
    let identity = peer(Role::Foreman, "f1");
    let foreman = harness.connect(&identity);
    harness.offer(foreman, 2);
    harness.list_held(foreman, &[]);
    let attempts = harness.take_assigned(foreman);
    harness.disconnect(foreman);
    let foreman = harness.connect(&identity);
    harness.offer(foreman, 2);
    // An empty inventory that is not settled.
    harness.send_inventory(foreman, &[], false);
    harness.tick();
    assert_eq!(harness.status().losses, []);
    harness.list_held(foreman, &attempts[1..]);
    assert_eq!(harness.take_assigned(foreman), [(attempts[0].0, attempt_no(1, 2))]);
    assert_eq!(harness.status().losses, [("forgotten".to_owned(), 1)]);
}

#[test]
fn unknown_attempt_is_cancelled() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let worker = harness.connect(&peer(Role::Worker, "w1"));
    harness.offer(worker, 1);
    // Task 1 has not been leased yet, the master has had no ninth start, and there is no task 5.
    let unknown_attempts = [
        (TaskId(1), attempt_no(1, 1)),
        (TaskId(1), attempt_no(9, 1)),
        (TaskId(5), attempt_no(1, 1)),
    ];
    harness.list_held(worker, &unknown_attempts);
    harness.tick();
    let frames = harness.take_frames(worker);
    assert_eq!(cancelled(&frames), unknown_attempts);
    assert!(
        frames.iter().any(|frame| matches!(frame, Frame::Assign(_))),
        "the task is leased normally"
    );
}

#[test]
fn reports_about_the_lease_of_another_child_change_nothing() {
    let (mut harness, _, attempt) = Harness::with_attempt();
    let other_worker = harness.add_worker("w2", 1);
    harness.lose(other_worker, attempt, Loss::Evicted);
    assert_eq!(harness.counts().leased, 1);
    assert_eq!(harness.status().losses, []);
}

#[test]
fn template_is_sent_once_per_link() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 4);
    let worker = harness.add_worker("w1", 1);
    let mut templates_sent = 0;
    for _ in 0..4 {
        harness.tick();
        for frame in harness.take_frames(worker) {
            if let Frame::Assign(assign) = frame {
                templates_sent += assign.templates.len();
                for task in assign.tasks {
                    let end = AttemptEnd::Ran(ran(Ok(()), &[]));
                    harness.receive(worker, reports((task.task, task.attempt_no), end));
                }
            }
        }
    }
    harness.tick();
    assert_eq!((templates_sent, harness.outcomes().len()), (1, 4));
}

#[test]
fn links_of_a_wrong_role_are_closed() {
    let mut harness = Harness::new();
    // A master has no parent.
    harness.input(Input::LinkUp {
        link: LinkId(90),
        peer: peer(Role::Master, "m2"),
        relation: Relation::Parent,
    });
    let worker = harness.add_worker("w1", 1);
    let assign = Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master: MASTER,
        epoch: Epoch(1),
        templates: Vec::new(),
        tasks: Vec::new(),
    };
    // A worker must not assign tasks to its master.
    harness.receive(worker, assign);
    assert_eq!(harness.closed, [(LinkId(90), CloseCode::WrongRole), (worker, CloseCode::Protocol)]);
}

#[test]
fn child_without_access_to_a_directory_gets_no_more_tasks_for_it() {
    let mut harness = Harness::new();
    // These tasks run in the user's own directory instead of a sandbox.
    let in_place = Template {
        in_place: Some(InPlace {
            directory: "/data/me".to_owned(),
            inode: 7,
            marker: "/data/me/.muster".to_owned(),
            umask: 0o022,
            limits: Vec::new(),
        }),
        ..template(0)
    };
    harness.submit_tasks(in_place, 4);
    let without_access = harness.add_worker("w1", 4);
    for attempt in harness.take_assigned(without_access) {
        harness.lose(without_access, attempt, Loss::NotServed);
    }
    assert_eq!(harness.take_assigned(without_access), []);
    let explanation = harness.explain(1);
    assert!(
        explanation.iter().any(|line| line.contains("no worker sees the directory")),
        "{explanation:?}"
    );
    harness.submit_tasks(template(0), 1);
    assert_eq!(
        harness.take_assigned(without_access).len(),
        1,
        "the worker still gets tasks that need no directory"
    );
    let with_access = harness.add_worker("w2", 4);
    assert_eq!(harness.take_assigned(with_access).len(), 4);
}

#[test]
fn faulty_host_backs_off_without_using_task_retries() {
    let mut harness = Harness::new();
    harness.submit_tasks(template(0), 1);
    let faulty = harness.add_worker("w1", 1);
    // The worker's pause doubles after each fault, from 1 s up to 300 s.
    let mut interval = Span::secs(1);
    for _ in 0..2 * LOSSES_PER_TASK_MAX {
        let attempt = harness.take_assigned(faulty)[0];
        harness.lose(faulty, attempt, Loss::HostFault);
        harness.advance(Span(interval.0 - 1));
        assert_eq!(harness.take_assigned(faulty), [], "not before {interval}");
        let explanation = harness.explain(1).concat();
        assert!(explanation.contains("tried again in"), "{explanation}");
        harness.advance(Span(1));
        interval = Span(2 * interval.0).min(Span::secs(300));
    }
    let attempt = harness.take_assigned(faulty)[0];
    harness.succeed(faulty, attempt);
    assert!(harness.outcomes()[0].is_done());
}

#[test]
fn a_disconnected_site_is_not_asked_to_make_room_for_a_wide_task() {
    let mut harness = Harness::new();
    let site = harness.add_foreman("f1");
    harness.offer(site, 2);
    harness.submit_tasks(template(0), 100);
    let attempt = harness.take_assigned(site)[0];
    harness.succeed(site, attempt);
    harness.disconnect(site);
    let leased = harness.counts().leased;
    let mut wide = template(0);
    wide.resources = muster_proto::Resources::cores(2);

    // This task needs both of the site's cores, but no lease may be taken back to free them.
    harness.submit_tasks(wide, 1);

    assert_eq!(harness.counts().leased, leased);
}
