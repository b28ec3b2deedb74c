//! A foreman knows the projects of its tasks, also below another foreman.

use std::sync::Arc;

use muster_foreman::{ForemanInput, ServedProjects, SiteRules};
use muster_proto::machine::{Input, Relation};
use muster_proto::outcome::Loss;
use muster_proto::wire::{Frame, ProjectInfo};
use muster_proto::{LinkId, MasterId, Role};

use crate::harness::{Harness, MASTER, first, peer};

const NEW_MASTER: MasterId = MasterId(MASTER.0 + 1);

#[test]
fn a_replaced_project_yields_only_the_slots_that_are_needed_and_its_results_stay() {
    let (mut harness, worker) = with_earlier_project();

    let new = connect_project(&mut harness, NEW_MASTER, "ada");
    assert_eq!(harness.take_summary(worker).cancelled, []);
    harness.assign(new, NEW_MASTER, 1, &[first(9)], &[]);

    let told = harness.take_summary(worker);
    assert_eq!(
        (told.cancelled, told.assigned),
        (vec![first(3)], vec![first(9)])
    );
    harness.disconnect(new);
    let old = connect_project(&mut harness, MASTER, "ada");
    harness.assign(old, MASTER, 1, &[], &[]);
    assert_eq!(harness.take_summary(old).ran, [first(1)]);
}

#[test]
fn another_persons_project_of_the_same_name_takes_no_slot() {
    let (mut harness, worker) = with_earlier_project();

    let new = connect_project(&mut harness, NEW_MASTER, "eve");
    harness.assign(new, NEW_MASTER, 1, &[first(9)], &[]);

    assert_eq!(harness.take_summary(worker).cancelled, []);
}

#[test]
fn a_site_below_a_foreman_refuses_a_banned_project() {
    let mut harness = Harness::new();
    let upper = harness.connect(&peer(Role::Foreman, "upper"), Relation::Parent);
    let worker = harness.add_worker("w1", 2);
    harness.input(Input::Local(ForemanInput::Rules(SiteRules {
        projects: Some(ServedProjects {
            text: "not fold".to_owned(),
            allows: Arc::new(|name| name != "fold"),
        }),
        ..SiteRules::default()
    })));
    harness.receive(upper, project(MASTER, "ada"));

    harness.assign(upper, MASTER, 1, &[first(1)], &[]);

    assert_eq!(
        harness.take_summary(upper).lost,
        [(first(1), Loss::NotServed)]
    );
    assert_eq!(harness.take_summary(worker).assigned, []);
}

#[test]
fn a_foreman_below_is_told_the_projects_also_after_a_restart() {
    let mut harness = Harness::new();
    connect_project(&mut harness, MASTER, "ada");
    let mut harness = harness.restart();

    let lower = harness.connect(&peer(Role::Foreman, "lower"), Relation::Child);

    assert!(
        harness
            .take_frames(lower)
            .contains(&Frame::from(project(MASTER, "ada")))
    );
}

/// Returns a site of two slots whose master is gone. Task 1 has its result, and 2 and 3 run.
fn with_earlier_project() -> (Harness, LinkId) {
    let mut harness = Harness::new();
    let worker = harness.add_worker("w1", 2);
    let old = connect_project(&mut harness, MASTER, "ada");
    harness.assign(old, MASTER, 1, &[1, 2, 3].map(first), &[]);
    harness.disconnect(old);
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
