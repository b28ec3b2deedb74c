//! Generates a chaos topology in which masters share several sites. It has long tasks, and hosts
//! that lack a program that some tasks need.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::rng::Rng;
use muster_proto::task::{Argv, Command, Policy, TaskBody, Template};
use muster_proto::{Resources, Role, Span, Time};

use crate::federation::Profile;
use crate::federation::generate::TopologyBuilder;
use muster_sim::actor::ActorId;
use muster_sim::role_machine::RoleConfig;
use muster_sim::scripted_task::{Quirk, ScriptedTask};
use muster_sim::user::{Script, UserAction};

impl TopologyBuilder {
    pub(super) fn add_sites_topology(&mut self, rng: &mut Rng, profile: &Profile) {
        self.masters(rng, profile);
        self.foremen(rng, profile);
        for master in self.masters.clone() {
            let has_site = self.actors_by_role.children(master).next().is_some();
            if !has_site || rng.permille(300) {
                self.add_site_workers(rng, profile, master);
            }
        }
        for foreman in self.foremen.clone() {
            self.add_site_workers(rng, profile, foreman);
        }
        for master in self.masters.clone() {
            self.add_user_of_sites(rng, profile, master);
        }
    }

    /// Adds workers below `parent`. All, some or none of them lack the program.
    fn add_site_workers(&mut self, rng: &mut Rng, profile: &Profile, parent: ActorId) {
        let lacking_permille = *rng.pick(&[0, 0, 0, 300, 1_000]);
        for _ in 0..rng.between(1, profile.workers_max) {
            let shape = Resources {
                cores_milli: 1_000 * rng.between(1, 4) as u32,
                gpus: 0,
                memory_bytes: 8 << 30,
                disk_bytes: 100 << 30,
            };
            let worker = self.add_worker(rng, parent, shape, BTreeSet::new());
            if rng.permille(lacking_permille) {
                self.actors_by_role.lacking_program.insert(worker);
            }
        }
    }

    fn add_user_of_sites(&mut self, rng: &mut Rng, profile: &Profile, master: ActorId) {
        let mut actions = Vec::new();
        let mut at = Time(0) + FIRST_SUBMIT;
        for _ in 0..rng.between(1, profile.submits_max) {
            actions.push((at, self.draw_plain_submit(rng, profile, master)));
            at = at + Span(rng.below(200_000_000));
        }
        let script = Script {
            session: rng.next(),
            actions,
            status_interval: Span::secs(60),
            defers_deliveries: false,
            fetches_site_outputs: false,
        };
        let latency_us = rng.between(500, 50_000);
        self.add_actor(Role::User, RoleConfig::User(script), vec![master], latency_us);
    }

    /// Generates a batch of single-core tasks. Some batches mix in a few long tasks, to test what
    /// happens when a prefetched task runs much longer than expected.
    fn draw_plain_submit(
        &mut self,
        rng: &mut Rng,
        profile: &Profile,
        master: ActorId,
    ) -> UserAction {
        let workers = Vec::from_iter(self.actors_by_role.workers_below(master));
        let is_excluding = workers.len() > 1 && rng.permille(200);
        let excluded = is_excluding.then(|| self.actors[rng.pick(&workers).0].peer.name.clone());
        let template = Template {
            // `play` is the simulated program. Its arguments describe how it behaves.
            command: Command::Exec(Argv::new(&["play"]).unwrap_or_default()),
            resources: Resources::cores(1),
            policy: Policy { retries: *rng.pick(&[0, 0, 1]), ..Policy::default() },
            category: format!("c{}", self.tasks_generated),
            excluded: Vec::from_iter(excluded),
            ..Template::default()
        };
        let quirk = *rng.pick(&[Quirk::None, Quirk::NeedsProgram]);
        let typical_us = *rng.pick(&[100_000, 3_000_000, 60_000_000, 400_000_000]);
        let long_permille = *rng.pick(&[0, 0, 200]);
        let tasks = (0..rng.between(1, profile.tasks_max)).map(|_| {
            let is_long = rng.permille(long_permille);
            let run_max_us = if is_long { 500_000_000 } else { typical_us };
            self.tasks_generated += 1;
            let task = ScriptedTask {
                quirk,
                ..ScriptedTask::plain(self.tasks_generated, rng.between(run_max_us / 2, run_max_us))
            };
            // `total_work` sets the test's deadline. Allow for stragglers, which take ten times as
            // long.
            self.total_work += Span(10 * run_max_us);
            TaskBody { argv: task.to_argv().unwrap_or_default(), ..TaskBody::default() }
        });
        let tasks = tasks.collect();
        self.total_work += Span::secs(200);
        UserAction::Submit(Arc::new(template), tasks)
    }
}

/// Time of the first submit, by which all processes have started and connected.
const FIRST_SUBMIT: Span = Span::secs(30);
