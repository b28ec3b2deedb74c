//! Builds the simulated world for a scenario: masters, foremen, users, and the pools that start
//! workers.
//!
//! A scenario table such as `[[site]]` with `count = 3` creates three actors of one *kind*, which
//! has the table's name.
//!
//! Disks and network links are modelled as *channels* of limited bandwidth. A link has one channel
//! for each direction.

use std::collections::BTreeMap;

use muster_proto::certificates::PEOPLE;
use muster_proto::{MasterId, Peer, Resources, Role, Span, TaskId, Time};

use crate::actor::{ActorId, ActorSpec};
use crate::demand_reader::INTERVAL_MAX;
use crate::role_machine::{RoleConfig, RoleMachine};
use crate::run::metrics::{ActorLevel, RunMetrics};
use crate::run::pools::{ParentRoute, PoolSite, Pools};
use crate::run::{RecordedWork, RunOptions, submits};
use crate::scenario::{Costs, EventAction, LinkSpec, PoolSpec, Scenario, SiteSpec, WorkSpec};
use crate::task_model::{RandomTasks, TaskModel};
use crate::user::{self, Script};
use crate::world::{Codec, JournalDetail, LinkChannels, World, WorldConfig};
use muster_proto::rng::{Rng, mix};

/// Masters and foremen by their names.
pub(super) type ActorsByName = BTreeMap<String, ActorId>;

/// A world that is ready to run.
pub(super) struct BuiltScenario {
    pub world: World<RoleMachine, RunMetrics>,
    pub pools: Pools,
    pub actors_by_name: ActorsByName,
    /// The total number of tasks that will be submitted.
    pub task_count: u64,
}

/// The parts of the world built so far.
struct ScenarioBuilder<'a> {
    scenario: &'a Scenario,
    /// Tasks recorded from a real run. If there are any, they replace the scenario's own work.
    recorded_work: &'a [RecordedWork],
    world: World<RoleMachine, RunMetrics>,
    actors_by_name: ActorsByName,
    /// The actors of each `[[master]]` and `[[site]]` table, each with the link to its children.
    actors_by_kind: BTreeMap<String, Vec<(ActorId, LinkChannels)>>,
    /// Each master's relative share of a site, in thousandths. Has only the masters for which the
    /// scenario sets a weight.
    master_weights: BTreeMap<String, u32>,
    rng: Rng,
}

pub(super) fn build_world(
    scenario: &Scenario,
    recorded_work: &[RecordedWork],
    options: &RunOptions,
) -> BuiltScenario {
    // 17 only labels this stream of random numbers.
    let mut rng = Rng::new(options.seed).fork(17);
    let mut config = world_config(scenario, options);
    config.task_models.extend(recorded_task_models(recorded_work));
    let mut metrics = RunMetrics::new(scenario);
    for work in &scenario.work {
        work.kinds().iter().for_each(|task_settings| metrics.add_category(&task_settings.category));
    }
    for work in recorded_work {
        metrics.add_category(&work.template.category);
    }
    if options.lists_tasks {
        metrics.list_tasks();
    }
    let world = World::new(rng.next(), config, metrics);
    let mut builder = ScenarioBuilder {
        scenario,
        recorded_work,
        world,
        actors_by_name: ActorsByName::new(),
        actors_by_kind: BTreeMap::new(),
        master_weights: BTreeMap::new(),
        rng,
    };
    builder.add_masters();
    builder.add_sites();
    let task_count = builder.add_users();
    let mut pools = Pools::default();
    pools.waits_for_checkpoints = scenario.work.iter().any(|work| work.checkpoint_bytes.is_some());
    pools.poll_interval = poll_interval(scenario);
    pools.reports_limits = scenario.sites.iter().any(|site| site.reserve_hours > 0.0);
    builder.open_pools(&mut pools);
    BuiltScenario {
        world: builder.world,
        pools,
        actors_by_name: builder.actors_by_name,
        task_count,
    }
}

/// Returns how often pools poll for waiting tasks.
///
/// Real pools poll every second, which would make simulating a month slow. The interval is
/// therefore a sixtieth of the mean run time, clamped to between one and five seconds. Scenarios
/// whose submits or events span more than a day always use five seconds.
fn poll_interval(scenario: &Scenario) -> Span {
    // A `[[work]]` table has either a job list or a distribution of run times. Use the table with
    // the longest mean.
    let mean_us = |work: &WorkSpec| {
        let listed = work.listed().iter().map(|job| job.run_time.0 / work.tasks);
        listed.sum::<u64>().max(work.run_time.mean().0)
    };
    let longest_mean_us = scenario.work.iter().map(mean_us).max().unwrap_or(0);
    let spans_over_a_day = scenario.last_action_at().0 > Span::secs(86_400);
    if spans_over_a_day {
        INTERVAL_MAX
    } else {
        Span(longest_mean_us / 60).clamp(Span::secs(1), INTERVAL_MAX)
    }
}

fn world_config(scenario: &Scenario, options: &RunOptions) -> WorldConfig {
    let is_crash =
        |event: &crate::scenario::EventSpec| matches!(event.action, EventAction::Crash { .. });
    let task_model = |work: &WorkSpec| {
        let random_tasks = RandomTasks {
            run_time: work.run_time.clone(),
            failure_probability: work.failure_probability,
            hang_probability: work.hang_probability,
            output_bytes: work.output_bytes.0,
            checkpoint_bytes: work.checkpoint_bytes.unwrap_or_default().0,
            keeps_intermediates: work.keeps_intermediates,
            list_index: work.table as u64,
            salt: mix(options.seed),
        };
        match &work.jobs {
            Some(jobs) => TaskModel::Listed(random_tasks, jobs.clone()),
            None => TaskModel::Random(random_tasks),
        }
    };
    WorldConfig {
        codec: Codec::Off,
        fsync: Some(scenario.disk.fsync.clone()),
        journal_detail: if scenario.events.iter().any(is_crash) {
            JournalDetail::Full
        } else {
            JournalDetail::CountOnly
        },
        task_models: scenario.work.iter().map(task_model).collect(),
        stopwatch: options.stopwatch,
        costs: scenario.costs,
        placement: options.placement.clone(),
        peer_transfer_bytes_min: if scenario.has_peer_transfers {
            muster_proto::limits::PEER_FETCH_BYTES_MIN
        } else {
            u64::MAX
        },
        // In effect, turn off the periodic checks of the state machines' invariants.
        check_interval: u64::MAX,
        ..WorldConfig::default()
    }
}

/// Returns a task model for each entry of `recorded`. Tasks are numbered from 1 across all entries.
fn recorded_task_models(recorded: &[RecordedWork]) -> Vec<TaskModel> {
    let mut first_task = 1;
    let mut models = Vec::new();
    for work in recorded {
        models.push(work.task_model(TaskId(first_task)));
        first_task += work.tasks.len() as u64;
    }
    models
}

impl ScenarioBuilder<'_> {
    fn add_masters(&mut self) {
        for spec in &self.scenario.masters {
            let kind_id = self.world.observer.add_kind(&spec.name, ActorLevel::Master);
            for n in 0..spec.count {
                let name = numbered_name(&spec.name, spec.count, n);
                let weight = spec.weight.map(|weight| (weight * 1_000.0).round() as u32);
                self.master_weights.extend(weight.map(|weight| (name.clone(), weight)));
                let channel = self.add_link(&spec.link, &format!("link of master {}", spec.name));
                let master_id = MasterId(1_001 + self.actors_by_name.len() as u64);
                let config = RoleConfig::Master {
                    seed: self.rng.next(),
                    queue: master_id,
                    settings: crate::role_machine::OperatorSettings::default(),
                };
                let mut actor_spec = actor_spec(Role::Master, &name, &name, config, Vec::new());
                actor_spec.task_cost = spec.task_cost.0;
                actor_spec.latency_us = spec.latency_min.0.0;
                let master = self.add_actor(&spec.name, name, actor_spec, kind_id, channel);
                self.add_processor(master, spec.processor_speed, &format!("master {}", spec.name));
                self.world.observer.set_master_id(master, master_id);
            }
        }
    }

    /// Adds the foremen, parents before children.
    fn add_sites(&mut self) {
        let mut remaining: Vec<_> = self.scenario.sites.iter().collect();
        while !remaining.is_empty() {
            let count_before = remaining.len();
            remaining.retain(|spec| {
                let is_ready = spec
                    .parent
                    .as_ref()
                    .is_none_or(|parent_name| self.actors_by_kind.contains_key(parent_name));
                if is_ready {
                    self.add_site(spec);
                }
                !is_ready
            });
            if remaining.len() == count_before {
                // No progress means that the sites form a cycle. Scenario validation rejects
                // cycles.
                return;
            }
        }
    }

    fn add_site(&mut self, spec: &SiteSpec) {
        let kind_id = self.world.observer.add_kind(&spec.name, ActorLevel::Foreman);
        let parent_candidates: Vec<(ActorId, LinkChannels)> = match &spec.parent {
            Some(parent_name) => self.actors_by_kind.get(parent_name).cloned().unwrap_or_default(),
            None => self.master_channels(),
        };
        let mut shared_link = None;
        for n in 0..spec.count {
            let name = numbered_name(&spec.name, spec.count, n);
            // Nested sites get one parent each, round-robin. Top-level sites serve all masters.
            let parents: Vec<(ActorId, LinkChannels)> = match &spec.parent {
                Some(_) => vec![parent_candidates[n as usize % parent_candidates.len()]],
                None => parent_candidates.clone(),
            };
            let own_link = shared_link.unwrap_or_else(|| {
                self.add_link(&spec.link, &format!("link of site {}", spec.name))
            });
            shared_link = spec.shares_link.then_some(own_link);
            let config = RoleConfig::Foreman {
                site: None,
                rules: muster_foreman::SiteRules {
                    weights: self.master_weights.clone(),
                    // How much work the site holds for times when its master does not answer. An
                    // hour has 3.6e9 microseconds.
                    reserve: Span((spec.reserve_hours * 3.6e9) as u64),
                    ..Default::default()
                },
                site_grace: muster_bookkeeping::SiteGrace::default(),
                name: name.clone(),
                seed: self.rng.next(),
                cache_bytes_max: spec.cache.0,
            };
            let parent_ids = parents.iter().map(|(actor, _)| *actor).collect();
            let mut actor_spec = actor_spec(Role::Foreman, &name, &name, config, parent_ids);
            actor_spec.latency_us = spec.link.latency.0.0;
            actor_spec.loss_ppm = loss_ppm(&spec.link);
            actor_spec.task_cost = spec.task_cost.0;
            actor_spec.parent_links = parents.iter().map(|(_, link)| *link).collect();
            actor_spec.own_link = Some(own_link);
            let lan = self.add_link(&spec.lan, &format!("lan of foreman {}", spec.name));
            let foreman = self.add_actor(&spec.name, name, actor_spec, kind_id, lan);
            self.add_processor(foreman, spec.processor_speed, &format!("foreman {}", spec.name));
        }
    }

    /// Adds a link whose load is reported under `name`.
    fn add_link(&mut self, link: &LinkSpec, name: &str) -> LinkChannels {
        let payload_share = self.scenario.costs.map_or(1.0, |_| Costs::PAYLOAD_SHARE);
        let channels =
            self.world.add_channels((link.usable_bytes_per_s() as f64 * payload_share) as u64);
        let watched = &mut self.world.observer.watched.channels;
        watched.push((format!("{name}, towards the workers"), channels.down));
        watched.push((format!("{name}, from the workers"), channels.up));
        channels
    }

    /// Gives a master or foreman a CPU and a disk, whose loads are reported under `name`.
    fn add_processor(&mut self, actor: ActorId, speed: f64, name: &str) {
        let channels = self.world.add_processor(actor, speed);
        let watched = &mut self.world.observer.watched;
        watched.processors.push((format!("processor of {name}"), actor));
        if let Some(channels) = channels {
            watched.channels.push((format!("transfer rate of {name}"), channels.transfers));
            watched.channels.push((format!("disk of {name}"), channels.disk));
        }
    }

    fn add_actor(
        &mut self,
        kind: &str,
        name: String,
        actor_spec: ActorSpec<RoleConfig>,
        kind_id: u16,
        channel: LinkChannels,
    ) -> ActorId {
        let delay = Span(self.rng.below(1_000));
        let actor = self.world.add_actor(actor_spec, delay);
        self.world.observer.set_kind(actor, kind_id);
        self.actors_by_name.insert(name, actor);
        let actors_of_kind = self.actors_by_kind.entry(kind.to_owned()).or_default();
        actors_of_kind.push((actor, channel));
        actor
    }

    fn master_channels(&self) -> Vec<(ActorId, LinkChannels)> {
        let kinds = self.scenario.masters.iter();
        kinds.filter_map(|spec| self.actors_by_kind.get(&spec.name)).flatten().copied().collect()
    }

    /// Adds the owner of each master, and the other people who submit to it. Returns how many tasks
    /// they will submit.
    fn add_users(&mut self) -> u64 {
        let kind_id = self.world.observer.add_kind("users", ActorLevel::User);
        let mut task_count = 0;
        let all_work = &self.scenario.work;
        // Each user needs a unique session number. An owner gets its master's actor ID plus 1,
        // which is at most the number of actors so far. Other users get the numbers above that.
        let mut last_session = self.actors_by_name.len() as u64;
        for spec in &self.scenario.masters {
            let master_work = || all_work.iter().filter(|work| work.is_for(&spec.name));
            for (master, _) in self.actors_by_kind.get(&spec.name).cloned().unwrap_or_default() {
                let session = 1 + master.0 as u64;
                if !self.recorded_work.is_empty() {
                    task_count +=
                        self.recorded_work.iter().map(|work| work.tasks.len() as u64).sum::<u64>();
                    self.add_user(master, kind_id, None, session, self.recorded_actions());
                    continue;
                }
                task_count += master_work().map(|work| work.tasks).sum::<u64>();
                // `person` is `None` for the master's owner.
                for (person, actions) in submits::plan(all_work, &spec.name, session) {
                    last_session += u64::from(person.is_some());
                    let session = person.as_ref().map_or(session, |_| last_session);
                    self.add_user(master, kind_id, person.as_deref(), session, actions);
                }
            }
        }
        task_count
    }

    fn add_user(
        &mut self,
        master: ActorId,
        kind_id: u16,
        person: Option<&str>,
        session: u64,
        mut actions: Vec<(Time, user::UserAction)>,
    ) {
        actions.sort_by_key(|(at, _)| *at);
        for (_, action) in &actions {
            self.world.observer.register_submit(action);
        }
        let config = RoleConfig::User(Script {
            session,
            actions,
            // In effect, never poll the status.
            status_interval: Span::secs(u64::from(u32::MAX)),
            defers_deliveries: true,
            fetches_site_outputs: false,
        });
        let owner = format!("user{session}");
        let (site, name) = person.map_or(("desk", owner.as_str()), |name| (PEOPLE, name));
        let mut actor_spec = actor_spec(Role::User, site, name, config, vec![master]);
        actor_spec.latency_us = 50;
        let user = self.world.add_actor(actor_spec, Span::millis(10));
        self.world.observer.set_kind(user, kind_id);
    }

    /// Returns the submits of the recorded work. Its task models are numbered after those of the
    /// scenario's own work.
    fn recorded_actions(&self) -> Vec<(Time, user::UserAction)> {
        let numbered = (self.scenario.work.len()..).zip(self.recorded_work);
        numbered.flat_map(|(n, work)| work.submit_actions(n)).collect()
    }

    fn open_pools(&mut self, pools: &mut Pools) {
        let scenario = self.scenario;
        for (n, spec) in scenario.pools.iter().enumerate() {
            let kind_id = self.world.observer.add_kind(&spec.name, ActorLevel::Worker { pool: n });
            let site = spec.site.as_ref();
            let site = site
                .and_then(|site| scenario.sites.iter().find(|candidate| candidate.name == *site));
            let Some(site) = site else {
                let pool_site = self.add_direct_site(spec);
                let reader = self.add_demand_reader(spec, &pool_site);
                pools.open_pool(spec, pool_site, kind_id, reader, self.rng.fork(n as u64));
                continue;
            };
            let foremen = self.actors_by_kind.get(&site.name).cloned().unwrap_or_default();
            for (site_index, (foreman, channel)) in foremen.into_iter().enumerate() {
                let pool_site = PoolSite {
                    site_name: numbered_name(&site.name, site.count, site_index as u32),
                    routes: vec![parent_route(foreman, channel, &site.lan)],
                    link: None,
                    peer_bytes_per_s: site.lan.bandwidth.0,
                };
                let spec = &spec.at_site(site_index as u32, site.count);
                let reader = self.add_demand_reader(spec, &pool_site);
                pools.open_pool(spec, pool_site, kind_id, reader, self.rng.fork(n as u64));
            }
        }
    }

    /// Sets up the network for a pool without a foreman, whose workers connect directly to the
    /// masters.
    fn add_direct_site(&mut self, spec: &PoolSpec) -> PoolSite {
        let mut routes = Vec::new();
        for kind in &self.scenario.masters {
            let masters = self.actors_by_kind.get(&kind.name).into_iter().flatten();
            let link = spec.link.as_ref().unwrap_or(&kind.link);
            routes.extend(masters.map(|&(master, channel)| parent_route(master, channel, link)));
        }
        let masters = self.scenario.masters.iter().map(|kind| &kind.link);
        let fastest_link = masters.max_by_key(|link| link.usable_bytes_per_s());
        let link = spec.link.as_ref().or(fastest_link);
        let link = link.map(|link| self.add_link(link, &format!("link of pool {}", spec.name)));
        PoolSite {
            site_name: spec.name.clone(),
            routes,
            link,
            peer_bytes_per_s: LinkSpec::lan().bandwidth.0,
        }
    }

    /// Adds the process that polls the parents of a pool's workers for waiting tasks, if the pool
    /// starts workers on demand.
    fn add_demand_reader(&mut self, spec: &PoolSpec, pool_site: &PoolSite) -> Option<ActorId> {
        let on_demand = spec.on_demand.as_ref()?;
        let kind_id = self.world.observer.add_kind("pools", ActorLevel::User);
        let parents = pool_site.routes.iter().map(|route| route.parent).collect();
        let config = RoleConfig::DemandReader(on_demand.max_workers);
        let name = format!("pool-{}", spec.name);
        let mut actor_spec = actor_spec(Role::User, &pool_site.site_name, &name, config, parents);
        actor_spec.latency_us = pool_site.routes.first().map_or(0, |route| route.latency_us);
        let reader = self.world.add_actor(actor_spec, Span::millis(10));
        self.world.observer.set_kind(reader, kind_id);
        Some(reader)
    }
}

fn actor_spec(
    role: Role,
    site: &str,
    name: &str,
    config: RoleConfig,
    parents: Vec<ActorId>,
) -> ActorSpec<RoleConfig> {
    ActorSpec {
        peer: Peer { role, site: site.to_owned(), name: name.to_owned() },
        config,
        parents,
        latency_us: 0,
        loss_ppm: 0,
        parent_links: Vec::new(),
        own_link: None,
        task_cost: Span::ZERO,
        peer_bytes_per_s: 0,
        shape: Resources::default(),
    }
}

fn parent_route(parent: ActorId, channel: LinkChannels, link: &LinkSpec) -> ParentRoute {
    ParentRoute { parent, channel, latency_us: link.latency.0.0, loss_ppm: loss_ppm(link) }
}

fn loss_ppm(link: &LinkSpec) -> u64 {
    (link.loss * 1e6) as u64
}

fn numbered_name(kind: &str, count: u32, n: u32) -> String {
    match count {
        1 => kind.to_owned(),
        _ => format!("{kind}{}", n + 1),
    }
}
