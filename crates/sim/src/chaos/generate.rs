//! Generates a world from a seed: actors, work and faults.

mod shared;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{
    Algorithm, Command, Dependency, DependencyKind, InputFile, InputKind, OutputFile,
    OutputLocation, OutputNeed, Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::task::{Argv, FileRef};
use muster_proto::{MasterId, Peer, RelPath, Resources, Role, Span, TaskId, Time};

use crate::actor::{ActorId, ActorSpec};
use crate::chaos::fault_plan::FaultPlan;
use crate::chaos::{Profile, Topology};
use crate::chaos_task::{ChaosTask, digest_from_seed, output_name};
use crate::checkers::ActorsByRole;
use crate::role_machine::RoleConfig;
use crate::user::{Script, UserAction};
use crate::world::{Clock, Codec, Mutant, WorldConfig};
use muster_proto::rng::Rng;

/// A generated world.
#[derive(Debug)]
pub struct GeneratedWorld {
    /// The configuration of the simulated world.
    pub config: WorldConfig,
    /// The actors, in order of their numbers.
    pub actors: Vec<ActorSpec<RoleConfig>>,
    /// The actors by role, for the checkers.
    pub actors_by_role: ActorsByRole,
    /// The clocks of their hosts, in the same order.
    pub clocks: Vec<Clock>,
    /// The faults to inject.
    pub fault_plan: FaultPlan,
    /// The time that all tasks take one after the other, with every retry.
    pub total_work: Span,
    /// The run time of the longest task.
    pub longest_run: Span,
}

impl fmt::Display for GeneratedWorld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.fault_plan)?;
        let who = self.actors.iter().enumerate().map(|(n, actor_spec)| {
            let dials = actor_spec.parents.iter().map(|dial| dial.0.to_string());
            let dials: Vec<String> = dials.collect();
            format!("{n} {} -> {}", actor_spec.peer.role, dials.join(" "))
        });
        let mut who: Vec<String> = who.collect();
        let more = who.len().saturating_sub(DESCRIBED_ACTORS_MAX);
        who.truncate(DESCRIBED_ACTORS_MAX);
        write!(f, "{}", who.join(", "))?;
        match more {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Generates the world of a seed.
pub fn generate_world(seed: u64, profile: &Profile) -> GeneratedWorld {
    let mut rng = Rng::new(seed).fork(1);
    let fault_plan = FaultPlan::draw(&mut rng.fork(5), &profile.allowed_faults);
    let mut builder = TopologyBuilder {
        doubles_offers: profile.mutant == Some(Mutant::OfferTooMuch),
        ..TopologyBuilder::default()
    };
    match profile.topology {
        Topology::Random | Topology::Catalog => builder.add_random_topology(&mut rng, profile),
        Topology::SharedForeman => builder.add_shared_foreman_topology(&mut rng, profile),
    }
    let config = WorldConfig {
        codec: Codec::On,
        fsync_us: fault_plan.fsync_us,
        fetch_failure_permille: fault_plan.fetch_failure_permille,
        disk_full_permille: fault_plan.disk_full_permille,
        transfer_bytes_per_s: fault_plan.transfer_bytes_per_s,
        stream_above_bytes: fault_plan.stream_above_bytes,
        peer_transfer_bytes_min: fault_plan.peer_transfer_bytes_min,
        loss_permille: fault_plan.loss_permille,
        duplicate_permille: fault_plan.duplicate_permille,
        jitter_percent: fault_plan.jitter_percent,
        check_interval: 7,
        mutant: profile.mutant,
        ..WorldConfig::default()
    };
    let drift = fault_plan.clock_drift_permille;
    let mut clock = || Clock {
        rate_permille: 1_000 + rng.below(2 * drift + 1) - drift,
        offset: Span(rng.below(1_000_000)),
    };
    GeneratedWorld {
        config,
        clocks: builder.actors.iter().map(|_| clock()).collect(),
        actors: builder.actors,
        actors_by_role: builder.actors_by_role,
        fault_plan,
        total_work: builder.total_work,
        longest_run: builder.longest_run,
    }
}

/// Actors listed in a description.
const DESCRIBED_ACTORS_MAX: usize = 40;

#[derive(Debug, Default)]
struct TopologyBuilder {
    actors: Vec<ActorSpec<RoleConfig>>,
    actors_by_role: ActorsByRole,
    masters: Vec<ActorId>,
    foremen: Vec<ActorId>,
    tasks_made: u64,
    total_work: Span,
    longest_run: Span,
    /// Whether workers offer twice what they have.
    doubles_offers: bool,
}

impl TopologyBuilder {
    fn add_random_topology(&mut self, rng: &mut Rng, profile: &Profile) {
        self.masters(rng, profile);
        self.foremen(rng, profile);
        self.add_workers(rng, profile);
        self.add_users(rng, profile);
    }

    fn add_actor(
        &mut self,
        role: Role,
        config: RoleConfig,
        parents: Vec<ActorId>,
        latency_us: u64,
    ) -> ActorId {
        let actor = ActorId(self.actors.len());
        self.actors.push(ActorSpec {
            peer: Peer {
                role,
                site: format!("site{}", actor.0 % 3),
                name: format!("{role}{}", actor.0),
            },
            config,
            parents,
            latency_us,
            loss_ppm: 0,
            parent_links: Vec::new(),
            own_link: None,
            task_cost: Span::ZERO,
            peer_bytes_per_s: 0,
            shape: Resources::default(),
        });
        actor
    }

    fn masters(&mut self, rng: &mut Rng, profile: &Profile) {
        for _ in 0..rng.between(1, profile.masters_max) {
            let queue = MasterId(1_000 + self.actors.len() as u64);
            let part = RoleConfig::Master {
                seed: rng.next(),
                queue,
            };
            let master = self.add_actor(Role::Master, part, Vec::new(), 0);
            self.masters.push(master);
            self.actors_by_role.masters.push((master, queue));
        }
    }

    /// Adds foremen below some of the masters, or below another foreman.
    fn foremen(&mut self, rng: &mut Rng, profile: &Profile) {
        for _ in 0..rng.between(profile.foremen_min, profile.foremen_max) {
            let under_foreman = !self.foremen.is_empty() && rng.permille(300);
            let dials = if under_foreman {
                vec![*rng.pick(&self.foremen)]
            } else {
                pick_some(&self.masters, rng)
            };
            let part = RoleConfig::Foreman {
                weights: BTreeMap::new(),
                name: format!("foreman{}", self.actors.len()),
                seed: rng.next(),
                cache_bytes_max: *rng.pick(&[0, 50_000, 1 << 30]),
            };
            let latency_us = *rng.pick(&[300, 5_000, 40_000, 120_000]);
            let foreman = self.add_actor(Role::Foreman, part, dials, latency_us);
            self.foremen.push(foreman);
            self.actors_by_role.foremen.push(foreman);
        }
    }

    /// Adds at least one worker below every parent, so that every task can run.
    fn add_workers(&mut self, rng: &mut Rng, profile: &Profile) {
        let parents: Vec<ActorId> = self.masters.iter().chain(&self.foremen).copied().collect();
        let more = rng.between(0, profile.workers_max);
        for n in 0..parents.len() as u64 + more {
            let parent = match parents.get(n as usize) {
                Some(parent) => *parent,
                None => *rng.pick(&parents),
            };
            let shape = Resources {
                cores_milli: 1_000 * rng.between(1, 4) as u32,
                gpus: u32::from(rng.permille(300)),
                memory_bytes: rng.between(2, 8) << 30,
                disk_bytes: 100 << 30,
            };
            self.add_worker(rng, parent, shape);
        }
    }

    fn add_worker(&mut self, rng: &mut Rng, parent: ActorId, shape: Resources) {
        let told = if self.doubles_offers {
            shape.plus(&shape)
        } else {
            shape
        };
        let name = format!("worker{}", self.actors.len());
        let part = RoleConfig::Worker {
            host: name.clone(),
            name,
            shape: told,
            cache_bytes_max: *rng.pick(&[0, 50_000, 1 << 30]),
        };
        let worker = self.add_actor(Role::Worker, part, vec![parent], rng.between(100, 2_000));
        self.actors[worker.0].shape = shape;
        self.actors_by_role.workers.push((worker, shape));
    }

    fn add_users(&mut self, rng: &mut Rng, profile: &Profile) {
        for master in self.masters.clone() {
            for _ in 0..rng.between(1, 2) {
                let largest = self.shape_of_worker_under(master);
                let mut actions = Vec::new();
                for _ in 0..rng.between(1, profile.submits_max) {
                    let at = Time(rng.below(60_000_000));
                    let (template, tasks) = self.draw_submit(rng, profile, largest);
                    actions.push((at, UserAction::Submit(Arc::new(template), tasks)));
                }
                if rng.permille(400) {
                    let divisor = rng.between(2, 9);
                    let remainder = rng.below(divisor);
                    actions.push((
                        Time(rng.below(90_000_000)),
                        UserAction::Cancel { divisor, remainder },
                    ));
                }
                actions.sort_by_key(|(at, _)| *at);
                let script = Script {
                    session: rng.next(),
                    actions,
                    status_interval: Span::secs(rng.between(3, 30)),
                };
                let latency_us = rng.between(500, 50_000);
                self.add_actor(
                    Role::User,
                    RoleConfig::User(script),
                    vec![master],
                    latency_us,
                );
            }
        }
    }

    /// Returns the shape of the worker directly below a master.
    fn shape_of_worker_under(&self, master: ActorId) -> Resources {
        let direct = self
            .actors
            .iter()
            .filter(|actor_spec| actor_spec.peer.role == Role::Worker);
        let mut direct = direct.filter(|actor_spec| actor_spec.parents.contains(&master));
        direct
            .next()
            .map(|actor_spec| actor_spec.shape)
            .unwrap_or_default()
    }

    fn draw_submit(
        &mut self,
        rng: &mut Rng,
        profile: &Profile,
        largest: Resources,
    ) -> (Template, Vec<TaskBody>) {
        let outputs = *rng.pick(&[0, 0, 1, 3]);
        let slow = *rng.pick(&[4_000, 20_000, 500_000, 4_000_000, 20_000_000]);
        let failure_permille = *rng.pick(&[0, 0, 100, 500]);
        let template = Template {
            command: Command::Exec(Argv::new(&["play"]).unwrap_or_default()),
            inputs: draw_inputs(rng, "t"),
            outputs: (0..outputs).map(optional_output).collect(),
            resources: draw_request(rng, largest),
            policy: Policy {
                priority: rng.between(0, 4) as i32 - 2,
                retries: rng.between(0, 3) as u16,
                wall_max: rng.permille(200).then_some(Span(slow)),
                fast_abort_percent: rng.permille(200).then_some(400),
                algorithm: rng.pick(&Algorithm::ALL).0,
                preferred: vec!["site1".to_owned()],
            },
            // One category per submit: in a shared one, tasks much slower than the rest would be aborted as
            // stragglers each time.
            category: format!("c{}", self.tasks_made),
            ..draw_settings(self.tasks_made)
        };
        let mut tasks = Vec::new();
        for _ in 0..rng.between(1, profile.tasks_max) {
            self.tasks_made += 1;
            let play = ChaosTask {
                task_uid: self.tasks_made,
                run_time_us: rng.between(slow / 10, slow + slow / 2),
                failure_permille,
                outputs,
                memory_bytes: draw_memory(&mut Rng::new(self.tasks_made).fork(4)),
            };
            let second_tries = if play.memory_bytes > USUAL_MEMORY_BYTES {
                3
            } else {
                0
            };
            let tries = 1 + u64::from(template.policy.retries) + second_tries;
            self.total_work += Span(2 * play.run_time_us * tries);
            self.longest_run = self.longest_run.max(Span(play.run_time_us));
            let inputs = draw_inputs(rng, "b");
            // From a generator of its own, so that the other draws stay as they are.
            let dependency = draw_dependency(&mut Rng::new(self.tasks_made).fork(2));
            tasks.push(TaskBody {
                argv: play.to_argv().unwrap_or_default(),
                inputs: inputs.into(),
                dependencies: dependency.into_iter().collect(),
                ..TaskBody::default()
            });
        }
        (template, tasks)
    }
}

/// Draws the settings of a submit, with an environment that no other has. Some submits have
/// speculative execution, and some an allocation by their category.
fn draw_settings(submit: u64) -> Template {
    let mut rng = Rng::new(submit).fork(3);
    let speculation = rng.permille(500);
    let mode = rng.permille(500).then(|| rng.pick(&AllocationMode::ALL).0);
    Template {
        environment: vec![("SUBMIT".to_owned(), submit.to_string())],
        speculation,
        allocation: mode.unwrap_or_default(),
        submit: Some(SubmitKey(u128::from(submit).to_le_bytes())),
        ..Template::default()
    }
}

/// Draws the memory of a task. Some exceed their request or allocation, and get a second try.
fn draw_memory(rng: &mut Rng) -> u64 {
    if rng.permille(100) {
        3 << 29
    } else {
        USUAL_MEMORY_BYTES
    }
}

/// The memory of most tasks.
const USUAL_MEMORY_BYTES: u64 = 400 << 20;

/// Makes some tasks wait for earlier ones. The user puts tasks that exist in the place of these numbers.
fn draw_dependency(rng: &mut Rng) -> Option<Dependency> {
    if !rng.permille(60) {
        return None;
    }
    let first = rng.between(1, 40);
    let kinds = [
        DependencyKind::Ended,
        DependencyKind::Ended,
        DependencyKind::Succeeded,
        DependencyKind::Failed,
    ];
    Some(Dependency {
        first: TaskId(first),
        last: TaskId(first + rng.below(3)),
        kind: rng.pick(&kinds).clone(),
    })
}

fn pick_some(actors: &[ActorId], rng: &mut Rng) -> Vec<ActorId> {
    let mut some: Vec<ActorId> = actors
        .iter()
        .copied()
        .filter(|_| rng.permille(600))
        .collect();
    if some.is_empty() {
        some.push(*rng.pick(actors));
    }
    some
}

/// Draws a request that fits `largest`.
fn draw_request(rng: &mut Rng, largest: Resources) -> Resources {
    Resources {
        cores_milli: *rng.pick(&[500, 1_000, largest.cores_milli]),
        gpus: if rng.permille(200) { largest.gpus } else { 0 },
        memory_bytes: *rng.pick(&[0, 1 << 30, largest.memory_bytes]),
        disk_bytes: *rng.pick(&[0, 1 << 30]),
    }
}

/// Draws inputs from a small set of files, so that tasks share some.
fn draw_inputs(rng: &mut Rng, prefix: &str) -> Vec<InputFile> {
    let count = *rng.pick(&[0, 0, 0, 1, 2]);
    let file = |n: u64, seed: u64| InputFile {
        name: RelPath::new(&format!("{prefix}{n}")).expect("a letter and a number are a path"),
        file: FileRef {
            digest: digest_from_seed(seed),
            bytes: 1_000 + seed * 10_000,
        },
        kind: InputKind::Data,
    };
    (0..count).map(|n| file(n, rng.below(12))).collect()
}

fn optional_output(n: u64) -> OutputFile {
    OutputFile {
        name: output_name(n),
        need: OutputNeed::Optional,
        when: ReturnWhen::Always,
        location: OutputLocation::Master,
    }
}
