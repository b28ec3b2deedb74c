//! Generates a chaos test's world from a seed: its actors, workload and faults.

mod chains;
mod shared;
mod sites;
mod submits;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use muster_bookkeeping::SiteGrace;
use muster_foreman::SiteRules;
use muster_proto::counted::Counted;
use muster_proto::features::PROCESSOR;
use muster_proto::nodes::JobLayout;
use muster_proto::rng::Rng;
use muster_proto::{MasterId, Peer, Resources, Role, Span};

use crate::checkers::{ActorsByRole, Feature};
use crate::federation::fault_plan::FaultPlan;
use crate::federation::focus::{Focus, faults_favour};
use crate::federation::{Profile, Topology};
use muster_sim::actor::{ActorId, ActorSpec};
use muster_sim::role_machine::{OperatorSettings, RoleConfig};
use muster_sim::scripted_task::{CARD, LICENCE, SEATS};
use muster_sim::world::{Codec, HostClock, Mutant, WorldConfig};

/// A generated world.
#[derive(Debug)]
pub struct GeneratedWorld {
    pub config: WorldConfig,
    /// The actors, indexed by `ActorId`.
    pub actors: Vec<ActorSpec<RoleConfig>>,
    /// The actors by role, for the checkers.
    pub actors_by_role: ActorsByRole,
    /// The clock of each actor's host, indexed by `ActorId`.
    pub clocks: Vec<HostClock>,
    pub fault_plan: FaultPlan,
    /// The time that all tasks take if run sequentially, including every retry.
    pub total_work: Span,
    /// The run time of the longest task.
    pub longest_run: Span,
    /// The pair of product features that this world is biased to exercise, if any.
    pub focus: Focus,
}

impl fmt::Display for GeneratedWorld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.fault_plan)?;
        let descriptions = self.actors.iter().enumerate().map(|(n, actor_spec)| {
            let parents = actor_spec.parents.iter().map(|parent| parent.0.to_string());
            let parents: Vec<String> = parents.collect();
            format!("{n} {} -> {}", actor_spec.peer.role, parents.join(" "))
        });
        let mut descriptions: Vec<String> = descriptions.collect();
        let omitted = descriptions.len().saturating_sub(DESCRIBED_ACTORS_MAX);
        descriptions.truncate(DESCRIBED_ACTORS_MAX);
        write!(f, "{}", descriptions.join(", "))?;
        match omitted {
            0 => Ok(()),
            omitted => write!(f, " and {omitted} more"),
        }
    }
}

/// Generates the world of a seed.
pub fn generate_world(seed: u64, profile: &Profile) -> GeneratedWorld {
    // `fork(n)` derives a separate random stream. The number only tells the streams apart.
    let mut rng = Rng::new(seed).fork(1);
    let focus = if profile.is_steered { Focus::of_seed(seed) } else { Focus::default() };
    let fault_rng = &mut rng.fork(5);
    // Draw fault plans until one suits the features in `focus`.
    let mut fault_plan =
        focus.redraw(faults_favour, || FaultPlan::draw(fault_rng, &profile.allowed_faults));
    if profile.topology == Topology::Sites {
        fault_plan.duration = Span::ZERO;
    }
    let mut builder = TopologyBuilder {
        advertises_double: profile.mutant == Some(Mutant::OfferTooMuch),
        focus,
        ..TopologyBuilder::default()
    };
    match profile.topology {
        Topology::Random | Topology::Catalog | Topology::Standby => {
            builder.add_random_topology(&mut rng, profile)
        }
        Topology::SharedForeman => builder.add_shared_foreman_topology(&mut rng, profile),
        Topology::Sites => builder.add_sites_topology(&mut rng, profile),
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
        has_power_cuts: true,
        cache_disk_bytes: fault_plan.cache_disk_bytes,
        workers_without_program: builder.actors_by_role.lacking_program.clone(),
        mutant: profile.mutant,
        ..WorldConfig::default()
    };
    let drift = fault_plan.clock_drift_permille;
    let mut clock = || HostClock {
        rate_permille: 1_000 + rng.below(2 * drift + 1) - drift,
        offset: Span(rng.below(1_000_000)),
    };
    let clocks: Vec<HostClock> = builder.actors.iter().map(|_| clock()).collect();
    builder.actors_by_role.clocks.clone_from(&clocks);
    GeneratedWorld {
        config,
        clocks,
        actors: builder.actors,
        actors_by_role: builder.actors_by_role,
        fault_plan,
        total_work: builder.total_work,
        longest_run: builder.longest_run,
        focus,
    }
}

/// The layouts of tasks that span nodes. The last two have equally many cores.
const LAYOUTS: [JobLayout; 3] = [
    JobLayout { nodes: 2, cores: 1, gpus: 0 },
    JobLayout { nodes: 2, cores: 2, gpus: 0 },
    JobLayout { nodes: 4, cores: 1, gpus: 0 },
];

/// The maximum number of actors listed in a world's description.
const DESCRIBED_ACTORS_MAX: usize = 40;

/// Collects the actors of a world, and totals of their workload, while they are generated.
#[derive(Debug, Default)]
struct TopologyBuilder {
    actors: Vec<ActorSpec<RoleConfig>>,
    actors_by_role: ActorsByRole,
    masters: Vec<ActorId>,
    foremen: Vec<ActorId>,
    tasks_generated: u64,
    total_work: Span,
    longest_run: Span,
    /// Whether workers advertise twice their real resources, as a deliberately injected bug.
    advertises_double: bool,
    focus: Focus,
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
        let peer = Peer { role, site: site_of(actor.0), name: format!("{role}{}", actor.0) };
        self.actors_by_role.peers.push(peer.clone());
        self.actors_by_role.parents.push(parents.clone());
        self.actors.push(ActorSpec {
            peer,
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
            let master_id = MasterId(1_000 + self.actors.len() as u64);
            let config = RoleConfig::Master {
                seed: rng.next(),
                queue: master_id,
                settings: OperatorSettings {
                    project: Some(format!("master{}", self.actors.len())),
                    site_grace: draw_site_grace(rng),
                    output_cache_bytes: *rng.pick(&[0, 200_000, 1 << 30, 1 << 30]),
                    resources: Counted::from_iter([SEATS]),
                    // Every other master buffers only 16 bytes of undelivered stdout and stderr.
                    unsent_stream_bytes: (self.actors.len().is_multiple_of(2)).then_some(16),
                    location: 0,
                    take_over: None,
                },
            };
            let master = self.add_actor(Role::Master, config, Vec::new(), 0);
            self.masters.push(master);
            self.actors_by_role.masters.push((master, master_id));
        }
    }

    /// Adds foremen below some of the masters, or below another foreman.
    fn foremen(&mut self, rng: &mut Rng, profile: &Profile) {
        for _ in 0..rng.between(profile.foremen_min, profile.foremen_max) {
            // Nest always if the test focuses on nested foremen, and otherwise 30% of the time.
            let nested_permille = self.focus.prefer(&[Feature::NestedForeman], 1_000, 300);
            let under_foreman = !self.foremen.is_empty() && rng.permille(nested_permille);
            let parents = if under_foreman {
                vec![*rng.pick(&self.foremen)]
            } else {
                pick_nonempty_subset(&self.masters, rng)
            };
            let config = RoleConfig::Foreman {
                rules: SiteRules {
                    // How much work the site takes in advance, to run while its master is
                    // unreachable.
                    reserve: Span::secs(*rng.clone().pick(&[0, 60, 12 * 3_600])),
                    ..SiteRules::default()
                },
                site_grace: draw_site_grace(rng),
                site: Some(site_of(self.actors.len())),
                name: format!("foreman{}", self.actors.len()),
                seed: rng.next(),
                cache_bytes_max: *rng.pick(&[0, 50_000, 1 << 30]),
            };
            let latency_us = *rng.pick(&[300, 5_000, 40_000, 120_000]);
            let foreman = self.add_actor(Role::Foreman, config, parents, latency_us);
            self.record_grace_periods(foreman);
            self.foremen.push(foreman);
            self.actors_by_role.foremen.push(foreman);
        }
    }

    /// Adds at least one worker to every master and foreman, so that every task can run. Each
    /// master's first worker advertises `LICENCE`, a worker feature that some tasks require.
    fn add_workers(&mut self, rng: &mut Rng, profile: &Profile) {
        let parents: Vec<ActorId> = self.masters.iter().chain(&self.foremen).copied().collect();
        let extra_workers = rng.between(0, profile.workers_max);
        for n in 0..parents.len() as u64 + extra_workers {
            let parent = match parents.get(n as usize) {
                Some(parent) => *parent,
                None => *rng.pick(&parents),
            };
            let shape = Resources {
                cores_milli: 1_000 * rng.between(1, 4) as u32,
                gpus: self.focus.prefer(&[Feature::GpuShare], 1, *rng.pick(&[0, 0, 0, 1, 2])),
                memory_bytes: rng.between(2, 8) << 30,
                disk_bytes: 100 << 30,
            };
            // Every worker supports CPU microarchitecture level 2, and some also support level 3.
            let mut features: BTreeSet<String> =
                (2..=rng.between(2, 3)).map(|level| format!("{PROCESSOR}{level}")).collect();
            if self.masters.get(n as usize).is_some() || rng.permille(400) {
                features.insert(LICENCE.to_owned());
            }
            let worker = self.add_worker(rng, parent, shape, features);
            // Every third worker lacks the program that some tasks need.
            if worker.0 % 3 == 2 {
                self.actors_by_role.lacking_program.insert(worker);
            }
        }
        for (n, parent) in parents.iter().enumerate().filter(|_| profile.spans_nodes) {
            // Each master can run every layout, and a foreman can run some.
            for layout in LAYOUTS {
                if n < self.masters.len() || rng.permille(500) {
                    self.add_job_owner(rng, *parent, layout);
                }
            }
        }
    }

    /// Adds a worker that owns a job of several nodes.
    fn add_job_owner(&mut self, rng: &mut Rng, parent: ActorId, layout: JobLayout) {
        let node =
            Resources { memory_bytes: 8 << 30, disk_bytes: 100 << 30, ..Resources::default() };
        let features =
            BTreeSet::from([LICENCE.to_owned(), format!("{PROCESSOR}2"), format!("{PROCESSOR}3")]);
        let worker = self.add_worker(rng, parent, layout.total(&node), features);
        if let RoleConfig::Worker { counted, .. } = &mut self.actors[worker.0].config {
            *counted = layout.added_to(counted, true);
            self.actors_by_role.counted.insert(worker, counted.clone());
        }
    }

    fn add_worker(
        &mut self,
        rng: &mut Rng,
        parent: ActorId,
        shape: Resources,
        features: BTreeSet<String>,
    ) -> ActorId {
        let advertised = if self.advertises_double { shape.plus(&shape) } else { shape };
        let name = format!("worker{}", self.actors.len());
        // Tasks request up to two units of the custom resource `CARD`. Each master's first worker
        // must fit every task. It always has `LICENCE`, so give all such workers at least two.
        let cards = if features.contains(LICENCE) { rng.between(2, 3) } else { rng.below(3) };
        let counted = Counted::from_iter([(CARD, cards as u32)]);
        let config = RoleConfig::Worker {
            time_limit: None,
            host: name.clone(),
            name,
            shape: advertised,
            features: features.clone(),
            counted: counted.clone(),
            cache_bytes_max: *rng.pick(&[0, 50_000, 1 << 30]),
        };
        let worker = self.add_actor(Role::Worker, config, vec![parent], rng.between(100, 2_000));
        self.actors[worker.0].shape = shape;
        self.actors_by_role.workers.push((worker, shape));
        self.actors_by_role.features.insert(worker, features);
        self.actors_by_role.counted.insert(worker, counted);
        worker
    }

    /// Records for the checkers how long each parent must wait for this foreman after a disconnect.
    fn record_grace_periods(&mut self, foreman: ActorId) {
        let spec = &self.actors[foreman.0];
        for parent in &spec.parents {
            if let RoleConfig::Master { settings: OperatorSettings { site_grace, .. }, .. }
            | RoleConfig::Foreman { site_grace, .. } = &self.actors[parent.0].config
            {
                let grace = site_grace.sites.get(&spec.peer.site).copied().or(site_grace.all);
                self.actors_by_role
                    .site_graces
                    .extend(grace.map(|grace| ((*parent, foreman), grace)));
            }
        }
    }
}

fn site_of(actor: usize) -> String {
    format!("site{}", actor % 3)
}

/// Draws how long a parent waits for a disconnected site: a default, and an override for `site1`.
fn draw_site_grace(rng: &mut Rng) -> SiteGrace {
    let mut draw = || rng.permille(250).then(|| Span::secs(*rng.pick(&[2, 15, 120])));
    SiteGrace {
        all: draw(),
        sites: BTreeMap::from_iter(draw().map(|grace| ("site1".to_owned(), grace))),
    }
}

fn pick_nonempty_subset(actors: &[ActorId], rng: &mut Rng) -> Vec<ActorId> {
    let mut subset: Vec<ActorId> = actors.iter().copied().filter(|_| rng.permille(600)).collect();
    if subset.is_empty() {
        subset.push(*rng.pick(actors));
    }
    subset
}
