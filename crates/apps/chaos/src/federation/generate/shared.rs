//! Generates the topology for fairness tests: several masters share one foreman, and each has more
//! work than its fair share of the workers can run.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::task::{Argv, Command, Policy, TaskBody, Template};
use muster_proto::{Resources, Role, Span, Time};

use crate::federation::Profile;
use crate::federation::generate::TopologyBuilder;
use muster_proto::rng::Rng;
use muster_sim::actor::ActorId;
use muster_sim::role_machine::RoleConfig;
use muster_sim::scripted_task::ScriptedTask;
use muster_sim::user::{Script, UserAction};

impl TopologyBuilder {
    pub(super) fn add_shared_foreman_topology(&mut self, rng: &mut Rng, profile: &Profile) {
        // Each call of `masters` adds between one and `masters_max` masters. Call it twice, because
        // a fairness test needs at least two.
        let all_but_one_master =
            Profile { masters_max: profile.masters_max - 1, ..profile.clone() };
        self.masters(rng, &all_but_one_master);
        let last_master = Profile { masters_max: 1, ..profile.clone() };
        self.masters(rng, &last_master);
        let config = RoleConfig::Foreman {
            site: None,
            rules: muster_foreman::SiteRules::default(),
            site_grace: muster_bookkeeping::SiteGrace::default(),
            name: "foreman".to_owned(),
            seed: rng.next(),
            cache_bytes_max: 1 << 30,
        };
        let latency_us = *rng.pick(&[300, 5_000, 40_000]);
        let foreman = self.add_actor(Role::Foreman, config, self.masters.clone(), latency_us);
        self.foremen.push(foreman);
        self.actors_by_role.foremen.push(foreman);
        let shape = Resources {
            cores_milli: 1_000 * rng.between(1, 4) as u32,
            gpus: 0,
            memory_bytes: 8 << 30,
            disk_bytes: 100 << 30,
        };
        let workers = rng.between(1, profile.workers_max);
        for _ in 0..workers {
            self.add_worker(rng, foreman, shape, BTreeSet::new());
        }
        let slots = workers * u64::from(shape.cores_milli / 1_000);
        for (n, master) in self.masters.clone().into_iter().enumerate() {
            // The first user submits at once, and the others while that user's work is still
            // running.
            let submit_time = if n == 0 { 0 } else { rng.below(WORK_PER_MASTER.0 / 2) };
            self.add_busy_user(rng, master, slots, Time(submit_time));
        }
    }

    /// Adds a user whose equally long tasks keep all slots busy for a long time.
    fn add_busy_user(&mut self, rng: &mut Rng, master: ActorId, slots: u64, submit_time: Time) {
        let run_time_us = *rng.pick(&[1_000_000, 4_000_000, 16_000_000]);
        let template = Template {
            // `play` is the simulated program. Its arguments describe how it behaves.
            command: Command::Exec(Argv::new(&["play"]).unwrap_or_default()),
            environment: Vec::new(),
            inputs: Vec::new(),
            outputs: Vec::new(),
            resources: Resources { cores_milli: 1_000, ..Resources::default() },
            policy: Policy::default(),
            category: format!("c{}", master.0),
            ..Template::default()
        };
        let tasks = (0..(slots * WORK_PER_MASTER.0 / run_time_us).max(1)).map(|_| {
            self.tasks_generated += 1;
            let task = ScriptedTask::plain(self.tasks_generated, run_time_us);
            // Extend the test's deadline by the run time, with a margin.
            self.total_work += Span(2 * run_time_us);
            TaskBody { argv: task.to_argv().unwrap_or_default(), ..TaskBody::default() }
        });
        let tasks: Vec<TaskBody> = tasks.collect();
        // Allow for stragglers, which take ten times as long.
        self.longest_run = self.longest_run.max(Span(10 * run_time_us));
        let submits = tasks.chunks(TASKS_PER_SUBMIT);
        let submit =
            |tasks: &[TaskBody]| UserAction::Submit(Arc::new(template.clone()), tasks.to_vec());
        let script = Script {
            session: rng.next(),
            actions: submits.map(|tasks| (submit_time, submit(tasks))).collect(),
            status_interval: Span::secs(30),
            defers_deliveries: false,
            fetches_site_outputs: false,
        };
        let latency_us = rng.between(500, 50_000);
        self.add_actor(Role::User, RoleConfig::User(script), vec![master], latency_us);
    }
}

/// How long one master's work would take if it had all workers to itself.
const WORK_PER_MASTER: Span = Span::secs(120);
const TASKS_PER_SUBMIT: usize = 1_000;
