//! Tests how a foreman tracks the projects of its tasks, including through a parent foreman. A
//! project is *replaced* when its owner recreates it under the same name. All projects here are
//! named `fold`.

use std::sync::Arc;

use muster_foreman::{ForemanInput, ServedProjects, SiteRules};
use muster_proto::machine::{Input, Relation};
use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, ProjectInfo};
use muster_proto::{LinkId, MasterId, Role};

use crate::harness::{Harness, MASTER, first, peer};

const NEW_MASTER: MasterId = MasterId(MASTER.0 + 1);

#[test]
fn replaced_project_yields_only_needed_slots_and_keeps_its_results() {
    let (mut harness, worker) = site_with_old_project();

    // Ada recreates her project. An old task is cancelled only when a new task needs its slot.
    let new_link = connect_project(&mut harness, NEW_MASTER, "ada");
    assert_eq!(harness.take_summary(worker).cancelled, []);
    harness.assign(new_link, NEW_MASTER, 1, &[first(9)], &[]);

    let worker_frames = harness.take_summary(worker);
    assert_eq!((worker_frames.cancelled, worker_frames.assigned), (vec![first(3)], vec![first(9)]));
    // When the old master returns, it still gets the result of task 1.
    harness.disconnect(new_link);
    let old_link = connect_project(&mut harness, MASTER, "ada");
    harness.assign(old_link, MASTER, 1, &[], &[]);
    assert_eq!(harness.take_summary(old_link).ran, [first(1)]);
}

#[test]
fn another_persons_project_of_the_same_name_takes_no_slot() {
    let (mut harness, worker) = site_with_old_project();

    let new_link = connect_project(&mut harness, NEW_MASTER, "eve");
    harness.assign(new_link, NEW_MASTER, 1, &[first(9)], &[]);

    assert_eq!(harness.take_summary(worker).cancelled, []);
}

#[test]
fn a_site_below_a_foreman_refuses_a_banned_project() {
    let mut harness = Harness::new();
    let parent = harness.connect(&peer(Role::Foreman, "upper"), Relation::Parent);
    let worker = harness.add_worker("w1", 2);
    harness.input(Input::Local(ForemanInput::Rules(SiteRules {
        projects: Some(ServedProjects {
            text: "not fold".to_owned(),
            allows: Arc::new(|name| name != "fold"),
        }),
        ..SiteRules::default()
    })));
    harness.receive(parent, project(MASTER, "ada"));

    harness.assign(parent, MASTER, 1, &[first(1)], &[]);

    assert_eq!(harness.take_summary(parent).lost, [(first(1), Loss::NotServed)]);
    assert_eq!(harness.take_summary(worker).assigned, []);
}

#[test]
fn projects_are_sent_to_a_child_foreman_after_a_restart() {
    let mut harness = Harness::new();
    connect_project(&mut harness, MASTER, "ada");
    let mut harness = harness.restart();

    let child = harness.connect(&peer(Role::Foreman, "lower"), Relation::Child);

    assert!(harness.take_frames(child).contains(&Frame::from(project(MASTER, "ada"))));
}

/// Returns a two-slot site whose master has disconnected, and the link to its worker. Task 1 has
/// finished, and tasks 2 and 3 are running.
fn site_with_old_project() -> (Harness, LinkId) {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 2);
    let old_link = connect_project(&mut harness, MASTER, "ada");
    harness.assign(old_link, MASTER, 1, &[1, 2, 3].map(first), &[]);
    harness.disconnect(old_link);
    harness.finish(worker, first(1), &[]);
    harness.take_frames(worker);
    (harness, worker)
}

fn connect_project(harness: &mut Harness, master: MasterId, owner: &str) -> LinkId {
    let link = harness.connect_parent("fold");
    harness.receive(link, project(master, owner));
    harness.tick();
    link
}

fn project(master: MasterId, owner: &str) -> ProjectInfo {
    ProjectInfo {
        master,
        name: "fold".to_owned(),
        owner: Some(owner.to_owned()),
        is_replaced: false,
    }
}
