//! Simulated batch systems, which start, evict, restart and stop a scenario's workers.
//!
//! A pool issues *pilots*: worker requests that the batch system starts, evicts and starts again on
//! another machine until the pilot's time is over. Other processes see a pilot as one worker with
//! one name. Each session is a new process on a new machine without state.

use std::collections::{BTreeMap, VecDeque};

use muster_pool::JobTime;
use muster_proto::fit::usable_time;
use muster_proto::limits::BATCH_MAX;
use muster_proto::{Peer, Resources, Role, Span, Time};

use crate::actor::{ActorId, ActorSpec};
use crate::event_queue::EventQueue;
use crate::role_machine::{RoleConfig, RoleMachine};
use crate::run::kept_pool::{OnDemandPool, PilotState};
use crate::run::metrics::{LossCause, RunMetrics};
use crate::scenario::{HostTimes, PoolSpec, Scenario};
use crate::world::{LinkChannels, World};
use muster_proto::rng::Rng;

/// The time that a worker takes to stop when told to; SIGTERM ends within 10 s (D2).
const SHUTDOWN_TIME: Span = Span::secs(2);

/// An event of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) enum PoolEvent {
    /// Another worker is requested.
    RequestWorker { pool: usize },
    /// The batch system starts a pilot.
    StartSession { pool: usize, pilot: usize },
    /// The batch system warns a pilot that its session will end.
    AnnounceEnd {
        pool: usize,
        pilot: usize,
        session: u32,
    },
    /// A session ends.
    EndSession {
        pool: usize,
        pilot: usize,
        session: u32,
        cause: LossCause,
    },
    /// All workers of a pool stop until its daily hours begin again.
    CloseForDay { pool: usize },
    /// All workers of a pool stop until the outage is over.
    BeginOutage { pool: usize },
    /// An on-demand pool polls for waiting tasks.
    Keep { pool: usize },
    /// The scenario's event with this index.
    ScenarioEvent(usize),
}

/// The site of a pool's workers.
#[derive(Clone, Debug)]
pub(super) struct PoolSite {
    pub site_name: String,
    /// The routes to parents, assigned to the workers round-robin. Never empty.
    pub routes: Vec<ParentRoute>,
    /// The link between the workers and their parents, if they are at a campus without a foreman.
    pub link: Option<LinkChannels>,
    /// Bandwidth between the site's workers, in bytes per second.
    pub peer_bytes_per_s: u64,
}

/// The route from workers to their parent.
#[derive(Clone, Copy, Debug)]
pub(super) struct ParentRoute {
    pub parent: ActorId,
    /// The parent's link, which the workers share.
    pub channel: LinkChannels,
    /// One-way latency in microseconds.
    pub latency_us: u64,
    /// Packet loss in parts per million.
    pub loss_ppm: u64,
}

/// A pool at one site.
#[derive(Debug)]
struct Pool {
    spec: PoolSpec,
    site: PoolSite,
    kind: u16,
    cache_bytes_max: u64,
    /// The speeds of the machines that are ever free.
    machines: Vec<f64>,
    /// The index of the pool's first machine among the machines of all pools.
    first_machine: u32,
    pilots: Vec<Pilot>,
    /// The number of remaining pilots. `ended_at` is the time when the last pilot left.
    pilots_left: usize,
    ended_at: Option<Time>,
    /// The time until which no worker starts.
    closed_until: Time,
    rng: Rng,
    kept: Option<OnDemandPool>,
}

#[derive(Debug)]
struct Pilot {
    actor: ActorId,
    shape: Resources,
    /// When the pool first saw the worker idle.
    idle_since: Option<Time>,
    /// The pilot is restarted after an eviction until this time.
    returns_until: Time,
    sessions: u32,
    is_up: bool,
    is_gone: bool,
    /// The pilot's host and its periods of availability, if they are known in advance.
    host: Option<HostSessions>,
}

/// The sessions that a worker has on one host.
#[derive(Debug)]
struct HostSessions {
    machine: usize,
    times: VecDeque<(Time, Time)>,
}

/// All pools and their scheduled events.
#[derive(Debug, Default)]
pub(super) struct Pools {
    event_queue: EventQueue<PoolEvent>,
    pools: Vec<Pool>,
    machine_count: u32,
    /// Whether an evicted worker uses its whole notice period, to upload checkpoints.
    pub waits_for_checkpoints: bool,
    /// How often pools with `max_workers` look for waiting tasks.
    pub poll_interval: Span,
    /// Whether pools report their full size, which only reserves need.
    pub reports_limits: bool,
    /// Pilots that are not gone.
    pilots_left: usize,
}

impl Pools {
    pub fn schedule(&mut self, at: Time, event: PoolEvent) {
        self.event_queue.schedule(at, event);
    }

    pub fn next_at(&self) -> Option<Time> {
        self.event_queue.next_at()
    }

    pub fn pop_event(&mut self) -> Option<PoolEvent> {
        self.event_queue.pop().map(|(_, event)| event)
    }

    /// Opens a pool at a site; `kind` is the kind of its workers in the metrics.
    ///
    /// For an on-demand pool, `reader` is the process that polls for waiting tasks.
    pub fn open_pool(
        &mut self,
        spec: &PoolSpec,
        site: PoolSite,
        kind: u16,
        reader: Option<ActorId>,
        mut rng: Rng,
    ) {
        let machines: Vec<f64> = (0..spec.machines)
            .filter_map(|_| {
                let free = draw_unit(&mut rng) >= spec.unused_share;
                let speed = draw_speed(spec, &mut rng);
                free.then_some(speed)
            })
            .collect();
        let pool = self.pools.len();
        let from = Time(0) + spec.opens_at.0;
        if let Some(every) = &spec.request_interval {
            let at = from + every.draw(&mut rng);
            self.event_queue
                .schedule(at, PoolEvent::RequestWorker { pool });
        }
        let kept = spec.kept.as_ref().zip(reader).map(|(kept, reader)| {
            self.event_queue.schedule(from, PoolEvent::Keep { pool });
            OnDemandPool::new(spec, kept, reader, rng.fork(1))
        });
        let first_machine = self.machine_count;
        self.machine_count += machines.len() as u32;
        self.pools.push(Pool {
            spec: spec.clone(),
            site,
            kind,
            cache_bytes_max: spec.disk.0,
            machines,
            first_machine,
            pilots: Vec::new(),
            pilots_left: 0,
            ended_at: None,
            closed_until: Time(0),
            rng,
            kept,
        });
        self.begin_hours(pool, from);
        for _ in 0..spec.initial_workers {
            self.enqueue_pilot(pool, from);
        }
        let hosts = spec.hosts.iter().flat_map(HostTimes::hosts);
        for (machine, times) in hosts.enumerate() {
            let times = times
                .iter()
                .map(|(from, to)| (Time(0) + *from, Time(0) + *to));
            self.add_host_pilot(pool, machine, times.collect());
        }
    }

    /// Schedules a pool's first daily closing time and first outage, which stop all its workers.
    fn begin_hours(&mut self, pool: usize, from: Time) {
        let Pool {
            spec,
            rng,
            closed_until,
            ..
        } = &mut self.pools[pool];
        if let Some(hours) = &spec.hours {
            if !hours.is_open(from) {
                *closed_until = hours.next_open(from);
            }
            let at = hours.next_close(from);
            self.event_queue
                .schedule(at, PoolEvent::CloseForDay { pool });
        }
        if let Some(outages) = &spec.outages {
            let at = from + outages.interval.draw(rng);
            self.event_queue
                .schedule(at, PoolEvent::BeginOutage { pool });
        }
    }

    /// Adds the worker of a host that is free at certain times.
    fn add_host_pilot(&mut self, pool: usize, machine: usize, times: VecDeque<(Time, Time)>) {
        let Some((first, _)) = times.front().copied() else {
            return;
        };
        let pilot = self.add_pilot(pool, first);
        self.pools[pool].pilots[pilot].host = Some(HostSessions { machine, times });
        self.event_queue
            .schedule(first, PoolEvent::StartSession { pool, pilot });
    }

    /// Requests workers in a pool, evenly over its sites.
    pub fn request_workers(
        &mut self,
        name: &str,
        workers: u32,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let now = world.now();
        let named = self.pools_named(name);
        for n in 0..workers as usize {
            if let Some(pool) = named.get(n % named.len().max(1)) {
                self.enqueue_pilot(*pool, now);
            }
        }
    }

    /// Permanently removes workers of a pool, oldest first.
    pub fn remove_workers(
        &mut self,
        name: &str,
        workers: u32,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let mut left = workers;
        for pool in self.pools_named(name) {
            for pilot in 0..self.pools[pool].pilots.len() {
                if left == 0 {
                    return;
                }
                left -= u32::from(self.remove_pilot(pool, pilot, world));
            }
        }
    }

    /// Permanently removes a pilot. Returns false if it was already gone.
    fn remove_pilot(
        &mut self,
        pool: usize,
        pilot: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) -> bool {
        if !self.end_pilot(pool, pilot, world.now()) {
            return false;
        }
        let known = &mut self.pools[pool].pilots[pilot];
        let session = known.sessions;
        if known.is_up {
            self.dismiss_worker(pool, pilot, session, LossCause::Removed, world);
        }
        true
    }

    fn pools_named(&self, name: &str) -> Vec<usize> {
        let pools = self.pools.iter().enumerate();
        pools
            .filter(|(_, pool)| pool.spec.name == name)
            .map(|(n, _)| n)
            .collect()
    }

    pub fn handle_event(&mut self, event: PoolEvent, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        match event {
            PoolEvent::RequestWorker { pool } => {
                self.enqueue_pilot(pool, now);
                let Pool { spec, rng, .. } = &mut self.pools[pool];
                if let Some(every) = &spec.request_interval {
                    let at = now + every.draw(rng).max(Span(1));
                    self.event_queue
                        .schedule(at, PoolEvent::RequestWorker { pool });
                }
            }
            PoolEvent::StartSession { pool, pilot } => self.start_session(pool, pilot, world),
            PoolEvent::AnnounceEnd {
                pool,
                pilot,
                session,
            } => {
                if self.is_current_session(pool, pilot, session) {
                    let actor = self.pools[pool].pilots[pilot].actor;
                    world.observer.set_leave_cause(actor, LossCause::Evicted);
                    world.drain_process(actor);
                }
            }
            PoolEvent::EndSession {
                pool,
                pilot,
                session,
                cause,
            } => self.end_session(pool, pilot, session, cause, world),
            PoolEvent::CloseForDay { pool } => {
                if let Some(hours) = self.pools[pool].spec.hours {
                    self.close(pool, hours.next_open(now), world);
                    let next = PoolEvent::CloseForDay { pool };
                    self.event_queue.schedule(hours.next_close(now), next);
                }
            }
            PoolEvent::BeginOutage { pool } => {
                let Pool { spec, rng, .. } = &mut self.pools[pool];
                if let Some(outages) = &spec.outages {
                    let until = now + outages.duration.draw(rng);
                    let next = until + outages.interval.draw(rng);
                    self.close(pool, until, world);
                    self.event_queue
                        .schedule(next, PoolEvent::BeginOutage { pool });
                }
            }
            PoolEvent::Keep { pool } => self.keep(pool, world),
            PoolEvent::ScenarioEvent(_) => {}
        }
    }

    /// Stops all workers of a pool. They restart after `until`.
    fn close(&mut self, pool: usize, until: Time, world: &mut World<RoleMachine, RunMetrics>) {
        let closed = &mut self.pools[pool];
        closed.closed_until = closed.closed_until.max(until);
        for pilot in 0..self.pools[pool].pilots.len() {
            let session = self.pools[pool].pilots[pilot].sessions;
            self.end_session(pool, pilot, session, LossCause::Evicted, world);
        }
    }

    /// Lets an on-demand pool submit and cancel jobs, and removes its idle workers.
    fn keep(&mut self, pool: usize, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        let next = PoolEvent::Keep { pool };
        self.event_queue.schedule(now + self.poll_interval, next);
        self.dismiss_idle(pool, world);
        let Pool { kept, pilots, .. } = &mut self.pools[pool];
        let Some(kept) = kept else {
            return;
        };
        kept.pilots.retain(|_, pilot| !pilots[*pilot].is_gone);
        let state = |(job, pilot): (&u64, &usize)| {
            let pilot = &pilots[*pilot];
            let tasks = if pilot.is_up {
                // A worker that only fetches inputs is not idle.
                let is_busy = world
                    .state_machine(pilot.actor)
                    .is_some_and(|worker| !worker.is_idle());
                (world.running(pilot.actor).count() as u32).max(is_busy.into())
            } else {
                0
            };
            let (is_up, shape) = (pilot.is_up, pilot.shape);
            (
                *job,
                PilotState {
                    is_up,
                    tasks,
                    shape,
                },
            )
        };
        let states = kept.pilots.iter().map(state).collect();
        let mut waiting = Vec::new();
        if let Some(RoleMachine::DemandReader(reader)) = world.state_machine_mut(kept.reader) {
            (reader.room, reader.interval) = (kept.room(now), self.poll_interval);
            reader.limit = self.reports_limits.then(|| kept.limit());
            waiting = reader.waiting();
        }
        let requests = kept.decide(now, &waiting, &states);
        self.pools[pool].report_retired(world);
        for (job, shape) in requests.submit {
            let pilot = self.enqueue_pilot(pool, now);
            self.pools[pool].pilots[pilot].shape = shape;
            if let Some(kept) = &mut self.pools[pool].kept {
                kept.pilots.insert(job, pilot);
            }
        }
        for job in requests.cancel {
            let kept = self.pools[pool].kept.as_ref();
            if let Some(pilot) = kept.and_then(|kept| kept.pilots.get(&job)) {
                self.remove_pilot(pool, *pilot, world);
            }
        }
    }

    /// Removes the workers of an on-demand pool that have reached the idle timeout.
    fn dismiss_idle(&mut self, pool: usize, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        let Pool { kept, pilots, .. } = &mut self.pools[pool];
        let Some(kept) = kept else {
            return;
        };
        let mut idle = Vec::new();
        for (job, pilot) in &kept.pilots {
            let known = &mut pilots[*pilot];
            let worker = known.running_actor();
            let worker = worker.and_then(|actor| world.state_machine(actor));
            let is_idle = worker.is_some_and(RoleMachine::is_idle);
            known.idle_since = known.idle_since.or(Some(now)).filter(|_| is_idle);
            let is_over = |since: Time| now.since(since).0 / 1_000 >= kept.idle_ms();
            if known.idle_since.is_some_and(is_over) && kept.leaves_when_idle(*job) {
                idle.push(*pilot);
            }
        }
        for pilot in idle {
            self.remove_pilot(pool, pilot, world);
        }
    }

    /// Returns the breakdown of job time for each on-demand pool. Pools with the same name at
    /// several sites are summed.
    pub fn job_time(&self) -> BTreeMap<String, JobTime> {
        let mut times: BTreeMap<String, JobTime> = BTreeMap::new();
        for pool in &self.pools {
            if let Some(kept) = &pool.kept {
                let sum = times.entry(pool.spec.name.clone()).or_default();
                sum.add(&kept.time());
            }
        }
        times
    }

    fn is_current_session(&self, pool: usize, pilot: usize, session: u32) -> bool {
        let pilot = &self.pools[pool].pilots[pilot];
        pilot.is_up && pilot.sessions == session
    }

    /// Puts a pilot into the batch system's queue.
    fn enqueue_pilot(&mut self, pool: usize, at: Time) -> usize {
        let pilot = self.add_pilot(pool, at);
        self.wait_in_queue(pool, pilot, at);
        pilot
    }

    fn add_pilot(&mut self, pool: usize, at: Time) -> usize {
        let pool_state = &mut self.pools[pool];
        let stays = pool_state
            .spec
            .returns_for
            .as_ref()
            .map(|stays| stays.draw(&mut pool_state.rng));
        let pilot = pool_state.pilots.len();
        pool_state.pilots.push(Pilot {
            actor: NOT_STARTED,
            shape: pool_state.spec.shape(),
            idle_since: None,
            returns_until: stays.map_or(at, |stays| at + stays),
            sessions: 0,
            is_up: false,
            is_gone: false,
            host: None,
        });
        pool_state.pilots_left += 1;
        self.pilots_left += 1;
        pilot
    }

    /// Marks a pilot as gone, so that it never starts again. Returns false if it was already gone.
    fn end_pilot(&mut self, pool: usize, pilot: usize, now: Time) -> bool {
        let pool = &mut self.pools[pool];
        if std::mem::replace(&mut pool.pilots[pilot].is_gone, true) {
            return false;
        }
        pool.pilots_left -= 1;
        pool.ended_at = Some(now).filter(|_| pool.pilots_left == 0);
        self.pilots_left -= 1;
        true
    }

    /// Whether no worker is left, and none will come unless an event asks for one.
    pub fn have_ended(&self) -> bool {
        self.pilots_left == 0 && self.pools.iter().all(|pool| !pool.asks_for_more())
    }

    /// Returns the pools that will never have a worker again, each with the time in seconds at
    /// which its last worker left.
    pub fn ended(&self, scenario: &Scenario) -> BTreeMap<String, f64> {
        let mut ended = BTreeMap::new();
        for spec in &scenario.pools {
            let mut pools = self.pools.iter().filter(|pool| pool.spec.name == spec.name);
            let ends = pools.try_fold(Time(0), |last, pool| {
                let ended = pool.ended_at.filter(|_| !pool.asks_for_more());
                ended.map(|ended| ended.max(last))
            });
            if let Some(at) = ends.filter(|at| *at > Time(0)) {
                ended.insert(spec.name.clone(), at.0 as f64 / 1e6);
            }
        }
        ended
    }

    fn wait_in_queue(&mut self, pool: usize, pilot: usize, now: Time) {
        let Pool { spec, rng, .. } = &mut self.pools[pool];
        let queue = spec.queue_wait.as_ref().map(|queue| queue.draw(rng));
        let begins = now.max(self.pools[pool].closed_until);
        self.event_queue.schedule(
            begins + queue.unwrap_or_default(),
            PoolEvent::StartSession { pool, pilot },
        );
    }

    /// Starts a session on a random machine.
    fn start_session(
        &mut self,
        pool: usize,
        pilot: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let now = world.now();
        let pool_state = &mut self.pools[pool];
        if pool_state.pilots[pilot].is_gone || pool_state.machines.is_empty() {
            return;
        }
        if now < pool_state.closed_until {
            let (at, event) = (
                pool_state.closed_until,
                PoolEvent::StartSession { pool, pilot },
            );
            return self.event_queue.schedule(at, event);
        }
        let host = pool_state.pilots[pilot].host.as_ref();
        let free_until = host.and_then(|host| Some(host.times.front()?.1));
        let machine = match host {
            Some(host) => host.machine.min(pool_state.machines.len() - 1),
            None => pool_state.rng.below(pool_state.machines.len() as u64) as usize,
        };
        pool_state.ensure_host(pilot, machine, world);
        let (part, speed) = (
            pool_state.role_config(pilot, machine),
            pool_state.machines[machine],
        );
        world.move_host(pool_state.pilots[pilot].actor, part, speed);
        let lasts = pool_state.spec.eviction.as_ref();
        let lasts = lasts.map(|eviction| eviction.draw(&mut pool_state.rng));
        let free = free_until.map(|until| until.since(now).max(Span(1)));
        let lasts = lasts.into_iter().chain(free).min();
        let known = &mut pool_state.pilots[pilot];
        (known.sessions, known.is_up) = (known.sessions + 1, true);
        let session = known.sessions;
        let machine = pool_state.first_machine + machine as u32;
        world.observer.set_machine(known.actor, machine);
        world.restart_process(known.actor);
        let walltime = pool_state.spec.walltime.map(|walltime| walltime.0);
        let (lasts, cause) = match (lasts, walltime) {
            (Some(lasts), Some(walltime)) if lasts <= walltime => (lasts, LossCause::Evicted),
            (_, Some(walltime)) => (walltime, LossCause::Walltime),
            (Some(lasts), None) => (lasts, LossCause::Evicted),
            (None, None) => return,
        };
        let end = PoolEvent::EndSession {
            pool,
            pilot,
            session,
            cause,
        };
        if let Some(notice) = pool_state.spec.eviction_notice {
            let at = now + (lasts - notice.0);
            let told = PoolEvent::AnnounceEnd {
                pool,
                pilot,
                session,
            };
            self.event_queue.schedule(at, told);
            let needed = if self.waits_for_checkpoints {
                notice.0
            } else {
                SHUTDOWN_TIME
            };
            self.event_queue
                .schedule((at + needed).min(now + lasts).max(at), end);
        } else {
            self.event_queue.schedule(now + lasts, end);
        }
    }

    /// Stops a worker, with a warning if its pool gives one.
    fn dismiss_worker(
        &mut self,
        pool: usize,
        pilot: usize,
        session: u32,
        cause: LossCause,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let actor = self.pools[pool].pilots[pilot].actor;
        // A worker of an on-demand pool leaves by itself, or gets SIGTERM when its job is
        // cancelled.
        if self.pools[pool].spec.eviction_notice.is_some() || self.pools[pool].kept.is_some() {
            world.observer.set_leave_cause(actor, cause);
            world.drain_process(actor);
            let end = PoolEvent::EndSession {
                pool,
                pilot,
                session,
                cause,
            };
            self.event_queue.schedule(world.now() + SHUTDOWN_TIME, end);
        } else {
            self.end_session(pool, pilot, session, cause, world);
        }
    }

    fn end_session(
        &mut self,
        pool: usize,
        pilot: usize,
        session: u32,
        cause: LossCause,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        if !self.is_current_session(pool, pilot, session) {
            return;
        }
        let now = world.now();
        let known = &mut self.pools[pool].pilots[pilot];
        known.is_up = false;
        world.observer.kill_cause = cause;
        world.kill_process(known.actor, None);
        if let Some(host) = &mut known.host {
            host.times.retain(|(_, until)| *until > now);
            if let Some((from, _)) = host.times.front() {
                let event = PoolEvent::StartSession { pool, pilot };
                return self.event_queue.schedule(now.max(*from), event);
            }
        }
        let comes_back = known.returns_until > now || self.pools[pool].closed_until > now;
        if comes_back && !self.pools[pool].pilots[pilot].is_gone {
            self.wait_in_queue(pool, pilot, now);
        } else {
            self.end_pilot(pool, pilot, now);
        }
    }
}

impl Pilot {
    /// The actor, if its process is up.
    fn running_actor(&self) -> Option<ActorId> {
        self.is_up.then_some(self.actor)
    }
}

impl Pool {
    /// Returns whether the pool keeps requesting new workers.
    fn asks_for_more(&self) -> bool {
        self.kept.is_some() || self.spec.request_interval.is_some()
    }

    /// Makes an on-demand pool tell its workers' parents which workers should get no more tasks.
    fn report_retired(&self, world: &mut World<RoleMachine, RunMetrics>) {
        if let Some(kept) = &self.kept
            && let Some(RoleMachine::DemandReader(reader)) = world.state_machine_mut(kept.reader)
        {
            reader.retiring = kept
                .retired_pilots()
                .take(BATCH_MAX)
                .map(|pilot| self.worker_name(pilot))
                .collect();
        }
    }

    /// Adds the host of a pilot at its first start.
    fn ensure_host(
        &mut self,
        pilot: usize,
        machine: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        if self.pilots[pilot].actor == NOT_STARTED {
            let actor = world.add_host(self.actor_spec(pilot, machine));
            self.pilots[pilot].actor = actor;
            world.observer.set_kind(actor, self.kind);
            world.observer.set_shape(actor, self.pilots[pilot].shape);
        }
    }

    fn worker_name(&self, pilot: usize) -> String {
        format!("{}-{}-{}", self.site.site_name, self.spec.name, pilot + 1)
    }

    fn role_config(&self, pilot: usize, machine: usize) -> RoleConfig {
        RoleConfig::Worker {
            name: self.worker_name(pilot),
            host: format!("{}-m{}", self.spec.name, machine + 1),
            shape: self.pilots[pilot].shape,
            features: std::collections::BTreeSet::new(),
            counted: muster_proto::counted::Counted::NONE,
            cache_bytes_max: self.cache_bytes_max,
            time_limit: self.spec.walltime.map(|walltime| usable_time(walltime.0)),
        }
    }

    fn actor_spec(&self, pilot: usize, machine: usize) -> ActorSpec<RoleConfig> {
        let way = self.site.routes[pilot % self.site.routes.len()];
        ActorSpec {
            peer: Peer {
                role: Role::Worker,
                site: self.site.site_name.clone(),
                name: self.worker_name(pilot),
            },
            config: self.role_config(pilot, machine),
            parents: vec![way.parent],
            latency_us: way.latency_us,
            loss_ppm: way.loss_ppm,
            parent_links: vec![way.channel],
            own_link: self.site.link,
            task_cost: Span::ZERO,
            peer_bytes_per_s: self.site.peer_bytes_per_s,
            shape: self.pilots[pilot].shape,
        }
    }
}

/// Draws a uniform number in `0.0..1.0`.
pub(super) fn draw_unit(rng: &mut Rng) -> f64 {
    (rng.next() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Draws the speed of a machine: normal, as a sum of twelve uniform draws, and at least 0.1.
fn draw_speed(spec: &PoolSpec, rng: &mut Rng) -> f64 {
    let Some(speed) = spec.speed else {
        return 1.0;
    };
    let normal: f64 = (0..12).map(|_| draw_unit(rng)).sum::<f64>() - 6.0;
    (speed.mean + speed.sd * normal).max(0.1)
}

/// The actor of a pilot that was never started.
const NOT_STARTED: ActorId = ActorId(usize::MAX);
