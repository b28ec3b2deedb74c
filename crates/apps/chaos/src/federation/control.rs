//! Makes the simulated users of a chaos test update their tasks: put them on hold so that they do
//! not start, release them again, and change their priority.

use muster_proto::rng::Rng;
use muster_proto::task::TaskChanges;
use muster_proto::wire::UpdateTasks;
use muster_proto::{Span, TaskId, Time};

use super::generate::GeneratedWorld;
use muster_sim::role_machine::RoleConfig;
use muster_sim::user::UserAction;

/// Adds random holds, releases and priority changes to each user's script. None of them may affect
/// a task's result. Also enables the usage ledgers, which account for core time.
pub(super) fn add_updates(rng: &mut Rng, world: &mut GeneratedWorld) {
    world.config.has_ledgers = true;
    let duration = world.fault_plan.duration;
    for actor in &mut world.actors {
        let RoleConfig::User(script) = &mut actor.config else {
            continue;
        };
        for _ in 0..rng.between(2, 12) {
            let first = rng.between(1, 30);
            let request = UpdateTasks {
                ranges: vec![(TaskId(first), TaskId(first + rng.below(200)))],
                // Leave the tasks as they are, hold them, or release them.
                hold: *rng.pick(&[None, Some(true), Some(false)]),
                changes: TaskChanges {
                    priority: *rng.pick(&[None, Some(-1), Some(0), Some(3)]),
                    ..TaskChanges::default()
                },
                is_resubmit: false,
                lists_followers: false,
                includes_later_tasks: false,
            };
            script
                .actions
                .push((Time(rng.between(0, duration.0)), UserAction::Update(Box::new(request))));
        }
        // Release all held tasks. Do this after the last fault, because restoring a master from a
        // backup may put released tasks on hold again.
        let release = UpdateTasks {
            ranges: vec![(TaskId(1), TaskId(u64::MAX))],
            hold: Some(false),
            ..UpdateTasks::default()
        };
        script
            .actions
            .push((Time(0) + duration + Span::secs(30), UserAction::Update(Box::new(release))));
        script.actions.sort_by_key(|(at, _)| *at);
    }
}
