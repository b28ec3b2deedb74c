//! Simulated batch systems, which start, evict, restart and stop a scenario's workers.
//!
//! A pool submits pilots. The batch system may evict a pilot and restart it on another machine,
//! until the pilot's restart period ends. Each run of a pilot on one machine is a *session*. The
//! worker keeps its name across sessions, but each session starts a new process without state.
//!
//! Most pools request pilots at times that the scenario sets. An *on-demand* pool requests pilots
//! only for waiting tasks. Pools, pilots and machines are identified by index.

use std::collections::{BTreeMap, VecDeque};

use muster_pool::JobTime;
use muster_proto::counted::Counted;
use muster_proto::fit::usable_time;
use muster_proto::limits::BATCH_MAX;
use muster_proto::rng::to_unit_interval;
use muster_proto::{Peer, Resources, Role, Span, Time};

use crate::actor::{ActorId, ActorSpec};
use crate::event_queue::EventQueue;
use crate::role_machine::{RoleConfig, RoleMachine};
use crate::run::draws::draw_speed;
use crate::run::kept_pool::{OnDemandPool, PilotState};
use crate::run::metrics::{LossCause, RunMetrics};
use crate::scenario::{HostTimes, PoolSpec, Scenario};
use crate::world::{LinkChannels, World};
use muster_proto::rng::Rng;

/// How long a worker takes to exit after SIGTERM. A real worker takes at most 10 s.
const SHUTDOWN_TIME: Span = Span::secs(2);

/// An event of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) enum PoolEvent {
    /// Another worker is requested.
    RequestWorker { pool: usize },
    /// The batch system starts a pilot.
    StartSession { pool: usize, pilot: usize },
    /// The batch system warns a pilot that its session will end.
    AnnounceEnd { pool: usize, pilot: usize, session: u32 },
    /// A session ends.
    EndSession { pool: usize, pilot: usize, session: u32, cause: LossCause },
    /// All workers of a pool stop until its daily hours begin again.
    CloseForDay { pool: usize },
    /// All workers of a pool stop until the outage is over.
    BeginOutage { pool: usize },
    /// An on-demand pool polls for waiting tasks.
    PollDemand { pool: usize },
    /// The scenario's event with this index. The caller of `pop_event` handles it.
    ScenarioEvent(usize),
}

/// The site of a pool's workers.
#[derive(Clone, Debug)]
pub(super) struct PoolSite {
    pub site_name: String,
    /// The routes to parents, assigned to the workers round-robin. Never empty.
    pub routes: Vec<ParentRoute>,
    /// The shared link to the masters, if the workers connect without a foreman.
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

/// A pool at one site. A scenario's pool that spans several sites has one `Pool` for each site.
#[derive(Debug)]
struct Pool {
    spec: PoolSpec,
    site: PoolSite,
    metrics_kind: u16,
    cache_bytes_max: u64,
    /// The relative speed of each machine that the pool may use.
    machine_speeds: Vec<f64>,
    /// The index of the pool's first machine among the machines of all pools.
    first_machine: u32,
    pilots: Vec<Pilot>,
    /// The number of this pool's pilots that are running or may still start.
    pilots_left: usize,
    /// When `pilots_left` reached zero.
    ended_at: Option<Time>,
    /// The time until which no worker starts.
    closed_until: Time,
    rng: Rng,
    on_demand_pool: Option<OnDemandPool>,
}

#[derive(Debug)]
struct Pilot {
    actor: ActorId,
    /// The worker's size.
    shape: Resources,
    counted: Counted,
    /// When the pool first saw the worker idle.
    idle_since: Option<Time>,
    /// The pilot is restarted after an eviction until this time.
    restarts_until: Time,
    /// The number of the latest session. Events for earlier sessions are ignored.
    latest_session: u32,
    is_up: bool,
    /// Whether the pilot has ended permanently.
    has_ended: bool,
    /// The pilot's machine and its periods of availability, if the scenario lists them.
    fixed_machine: Option<MachineAvailability>,
}

/// The periods, as `(from, until)`, in which a specific machine is available to a worker.
#[derive(Debug)]
struct MachineAvailability {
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
    /// How often on-demand pools poll for waiting tasks.
    pub poll_interval: Span,
    /// Whether pools report their maximum size. This is only needed if sites keep a reserve of
    /// tasks to run without their master.
    pub reports_limits: bool,
    /// The number of pilots that are running or may still start.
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

    /// Opens a pool at a site. `kind` identifies its workers in the metrics.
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
        let machine_speeds: Vec<f64> = (0..spec.machines)
            .filter_map(|_| {
                let is_available = to_unit_interval(rng.next()) >= spec.unavailable_share;
                let speed = draw_speed(spec, &mut rng);
                is_available.then_some(speed)
            })
            .collect();
        let pool = self.pools.len();
        let from = Time(0) + spec.opens_at.0;
        if let Some(interval) = &spec.request_interval {
            let at = from + interval.draw(&mut rng);
            self.event_queue.schedule(at, PoolEvent::RequestWorker { pool });
        }
        let on_demand = spec.on_demand.as_ref().zip(reader).map(|(on_demand, reader)| {
            self.event_queue.schedule(from, PoolEvent::PollDemand { pool });
            OnDemandPool::new(spec, on_demand, reader, rng.fork(1))
        });
        let first_machine = self.machine_count;
        self.machine_count += machine_speeds.len() as u32;
        self.pools.push(Pool {
            spec: spec.clone(),
            site,
            metrics_kind: kind,
            cache_bytes_max: spec.disk.0,
            machine_speeds,
            first_machine,
            pilots: Vec::new(),
            pilots_left: 0,
            ended_at: None,
            closed_until: Time(0),
            rng,
            on_demand_pool: on_demand,
        });
        self.schedule_closures(pool, from);
        for _ in 0..spec.initial_workers {
            self.enqueue_pilot(pool, from);
        }
        let hosts = spec.hosts.iter().flat_map(HostTimes::hosts);
        for (machine, times) in hosts.enumerate() {
            let times = times.iter().map(|(from, to)| (Time(0) + *from, Time(0) + *to));
            self.add_fixed_pilot(pool, machine, times.collect());
        }
    }

    /// Schedules a pool's first daily closing time and first outage, which stop all its workers.
    fn schedule_closures(&mut self, pool: usize, from: Time) {
        let Pool { spec, rng, closed_until, .. } = &mut self.pools[pool];
        if let Some(hours) = &spec.hours {
            if !hours.is_open(from) {
                *closed_until = hours.next_open(from);
            }
            let at = hours.next_close(from);
            self.event_queue.schedule(at, PoolEvent::CloseForDay { pool });
        }
        if let Some(outages) = &spec.outages {
            let at = from + outages.interval.draw(rng);
            self.event_queue.schedule(at, PoolEvent::BeginOutage { pool });
        }
    }

    /// Adds a pilot that runs on one fixed machine whenever that machine is available.
    fn add_fixed_pilot(&mut self, pool: usize, machine: usize, times: VecDeque<(Time, Time)>) {
        let Some((first, _)) = times.front().copied() else {
            return;
        };
        let pilot = self.add_pilot(pool, first);
        self.pools[pool].pilots[pilot].fixed_machine = Some(MachineAvailability { machine, times });
        self.event_queue.schedule(first, PoolEvent::StartSession { pool, pilot });
    }

    /// Requests workers, spread evenly over the pools called `name` (one pool per site).
    pub fn request_workers(
        &mut self,
        name: &str,
        workers: u32,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let now = world.now();
        let matching = self.pools_named(name);
        for n in 0..workers as usize {
            if let Some(pool) = matching.get(n % matching.len().max(1)) {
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
        let mut remaining = workers;
        for pool in self.pools_named(name) {
            for pilot in 0..self.pools[pool].pilots.len() {
                if remaining == 0 {
                    return;
                }
                remaining -= u32::from(self.remove_pilot(pool, pilot, world));
            }
        }
    }

    /// Permanently removes a pilot. Returns false if it had already ended.
    fn remove_pilot(
        &mut self,
        pool: usize,
        pilot: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) -> bool {
        if !self.end_pilot(pool, pilot, world.now()) {
            return false;
        }
        let pilot_state = &mut self.pools[pool].pilots[pilot];
        let session = pilot_state.latest_session;
        if pilot_state.is_up {
            self.dismiss_worker(pool, pilot, session, LossCause::Removed, world);
        }
        true
    }

    fn pools_named(&self, name: &str) -> Vec<usize> {
        let pools = self.pools.iter().enumerate();
        pools.filter(|(_, pool)| pool.spec.name == name).map(|(n, _)| n).collect()
    }

    pub fn handle_event(&mut self, event: PoolEvent, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        match event {
            PoolEvent::RequestWorker { pool } => {
                self.enqueue_pilot(pool, now);
                let Pool { spec, rng, .. } = &mut self.pools[pool];
                if let Some(interval) = &spec.request_interval {
                    let at = now + interval.draw(rng).max(Span(1));
                    self.event_queue.schedule(at, PoolEvent::RequestWorker { pool });
                }
            }
            PoolEvent::StartSession { pool, pilot } => self.start_session(pool, pilot, world),
            PoolEvent::AnnounceEnd { pool, pilot, session } => {
                if self.is_current_session(pool, pilot, session) {
                    let actor = self.pools[pool].pilots[pilot].actor;
                    world.observer.set_leave_cause(actor, LossCause::Evicted);
                    world.drain_process(actor);
                }
            }
            PoolEvent::EndSession { pool, pilot, session, cause } => {
                self.end_session(pool, pilot, session, cause, world)
            }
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
                    self.event_queue.schedule(next, PoolEvent::BeginOutage { pool });
                }
            }
            PoolEvent::PollDemand { pool } => self.poll_on_demand(pool, world),
            PoolEvent::ScenarioEvent(_) => {}
        }
    }

    /// Stops all workers of a pool. They restart after `until`.
    fn close(&mut self, pool: usize, until: Time, world: &mut World<RoleMachine, RunMetrics>) {
        let closed = &mut self.pools[pool];
        closed.closed_until = closed.closed_until.max(until);
        for pilot in 0..self.pools[pool].pilots.len() {
            let session = self.pools[pool].pilots[pilot].latest_session;
            self.end_session(pool, pilot, session, LossCause::Evicted, world);
        }
    }

    /// Lets an on-demand pool submit and cancel jobs, and removes its idle workers.
    fn poll_on_demand(&mut self, pool: usize, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        let next = PoolEvent::PollDemand { pool };
        self.event_queue.schedule(now + self.poll_interval, next);
        self.dismiss_idle(pool, world);
        let Pool { on_demand_pool: on_demand, pilots, .. } = &mut self.pools[pool];
        let Some(on_demand) = on_demand else {
            return;
        };
        on_demand.pilot_indices.retain(|_, pilot| !pilots[*pilot].has_ended);
        let state = |(job, pilot): (&u64, &usize)| {
            let pilot = &pilots[*pilot];
            let tasks = if pilot.is_up {
                // Count a worker that is only fetching inputs as running one task, because it is
                // not idle.
                let is_busy =
                    world.state_machine(pilot.actor).is_some_and(|worker| !worker.is_idle());
                (world.running(pilot.actor).count() as u32).max(is_busy.into())
            } else {
                0
            };
            let is_up = pilot.is_up;
            let shape = pilot.shape;
            (*job, PilotState { is_up, tasks, shape })
        };
        let states = on_demand.pilot_indices.iter().map(state).collect();
        let mut waiting = Vec::new();
        if let Some(RoleMachine::DemandReader(reader)) =
            world.state_machine_mut(on_demand.demand_reader)
        {
            (reader.remaining_capacity, reader.interval) =
                (on_demand.remaining_capacity(now), self.poll_interval);
            reader.limit = self.reports_limits.then(|| on_demand.limit());
            waiting = reader.waiting();
        }
        let requests = on_demand.decide(now, &waiting, &states);
        self.pools[pool].report_retired(world);
        for (job, worker) in requests.submit {
            let pilot = self.enqueue_pilot(pool, now);
            self.pools[pool].pilots[pilot].shape = worker.shape;
            self.pools[pool].pilots[pilot].counted = worker.counted;
            if let Some(on_demand) = &mut self.pools[pool].on_demand_pool {
                on_demand.pilot_indices.insert(job, pilot);
            }
        }
        for job in requests.cancel {
            let on_demand = self.pools[pool].on_demand_pool.as_ref();
            if let Some(pilot) = on_demand.and_then(|on_demand| on_demand.pilot_indices.get(&job)) {
                self.remove_pilot(pool, *pilot, world);
            }
        }
    }

    /// Removes the workers of an on-demand pool that have reached the idle timeout.
    fn dismiss_idle(&mut self, pool: usize, world: &mut World<RoleMachine, RunMetrics>) {
        let now = world.now();
        let Pool { on_demand_pool: on_demand, pilots, .. } = &mut self.pools[pool];
        let Some(on_demand) = on_demand else {
            return;
        };
        let mut idle = Vec::new();
        for (job, pilot) in &on_demand.pilot_indices {
            let pilot_state = &mut pilots[*pilot];
            let worker = pilot_state.running_actor();
            let worker = worker.and_then(|actor| world.state_machine(actor));
            let is_idle = worker.is_some_and(RoleMachine::is_idle);
            pilot_state.idle_since = pilot_state.idle_since.or(Some(now)).filter(|_| is_idle);
            let has_timed_out = |since: Time| now.since(since).0 / 1_000 >= on_demand.idle_ms(*job);
            if pilot_state.idle_since.is_some_and(has_timed_out) && on_demand.leaves_when_idle(*job)
            {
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
            if let Some(on_demand) = &pool.on_demand_pool {
                let sum = times.entry(pool.spec.name.clone()).or_default();
                sum.add(&on_demand.time());
            }
        }
        times
    }

    fn is_current_session(&self, pool: usize, pilot: usize, session: u32) -> bool {
        let pilot = &self.pools[pool].pilots[pilot];
        pilot.is_up && pilot.latest_session == session
    }

    /// Puts a pilot into the batch system's queue.
    fn enqueue_pilot(&mut self, pool: usize, at: Time) -> usize {
        let pilot = self.add_pilot(pool, at);
        self.wait_in_queue(pool, pilot, at);
        pilot
    }

    fn add_pilot(&mut self, pool: usize, at: Time) -> usize {
        let pool_state = &mut self.pools[pool];
        let restart_period =
            pool_state.spec.restart_period.as_ref().map(|period| period.draw(&mut pool_state.rng));
        let pilot = pool_state.pilots.len();
        pool_state.pilots.push(Pilot {
            actor: NOT_STARTED,
            shape: pool_state.spec.shape(),
            counted: Counted::NONE,
            idle_since: None,
            restarts_until: restart_period.map_or(at, |period| at + period),
            latest_session: 0,
            is_up: false,
            has_ended: false,
            fixed_machine: None,
        });
        pool_state.pilots_left += 1;
        self.pilots_left += 1;
        pilot
    }

    /// Marks a pilot as ended, so that it never starts again. Returns false if it had already
    /// ended.
    fn end_pilot(&mut self, pool: usize, pilot: usize, now: Time) -> bool {
        let pool = &mut self.pools[pool];
        if std::mem::replace(&mut pool.pilots[pilot].has_ended, true) {
            return false;
        }
        pool.pilots_left -= 1;
        pool.ended_at = (pool.pilots_left == 0).then_some(now);
        self.pilots_left -= 1;
        true
    }

    /// Returns whether no workers remain and no pool will request more by itself.
    pub fn have_ended(&self) -> bool {
        self.pilots_left == 0 && self.pools.iter().all(|pool| !pool.requests_more_workers())
    }

    /// Returns the pools that will never have a worker again, each with the time in seconds at
    /// which its last worker left.
    pub fn exhausted_pools(&self, scenario: &Scenario) -> BTreeMap<String, f64> {
        let mut ended = BTreeMap::new();
        for spec in &scenario.pools {
            let mut pools = self.pools.iter().filter(|pool| pool.spec.name == spec.name);
            let ends = pools.try_fold(Time(0), |last, pool| {
                let ended = pool.ended_at.filter(|_| !pool.requests_more_workers());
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
        let queue_wait = spec.queue_wait.as_ref().map(|queue_wait| queue_wait.draw(rng));
        let opens_at = now.max(self.pools[pool].closed_until);
        self.event_queue.schedule(
            opens_at + queue_wait.unwrap_or_default(),
            PoolEvent::StartSession { pool, pilot },
        );
    }

    /// Starts a session and schedules its end. The machine is random unless the pilot has a fixed
    /// one.
    fn start_session(
        &mut self,
        pool: usize,
        pilot: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let now = world.now();
        let pool_state = &mut self.pools[pool];
        if pool_state.pilots[pilot].has_ended || pool_state.machine_speeds.is_empty() {
            return;
        }
        if now < pool_state.closed_until {
            let at = pool_state.closed_until;
            let event = PoolEvent::StartSession { pool, pilot };
            return self.event_queue.schedule(at, event);
        }
        let host = pool_state.pilots[pilot].fixed_machine.as_ref();
        let available_until = host.and_then(|host| Some(host.times.front()?.1));
        let machine = match host {
            Some(host) => host.machine.min(pool_state.machine_speeds.len() - 1),
            None => pool_state.rng.below(pool_state.machine_speeds.len() as u64) as usize,
        };
        pool_state.ensure_actor(pilot, machine, world);
        let config = pool_state.role_config(pilot, machine);
        let speed = pool_state.machine_speeds[machine];
        world.move_host(pool_state.pilots[pilot].actor, config, speed);
        let duration = pool_state.spec.eviction.as_ref();
        let duration = duration.map(|eviction| eviction.draw(&mut pool_state.rng));
        // The session ends at the earliest of an eviction, the end of the machine's availability,
        // and the wall-time limit.
        let available_for = available_until.map(|until| until.since(now).max(Span(1)));
        let duration = duration.into_iter().chain(available_for).min();
        let pilot_state = &mut pool_state.pilots[pilot];
        (pilot_state.latest_session, pilot_state.is_up) = (pilot_state.latest_session + 1, true);
        let session = pilot_state.latest_session;
        let machine = pool_state.first_machine + machine as u32;
        world.observer.set_machine(pilot_state.actor, machine);
        world.restart_process(pilot_state.actor);
        let walltime = pool_state.spec.walltime.map(|walltime| walltime.0);
        let (duration, cause) = match (duration, walltime) {
            (Some(duration), Some(walltime)) if duration <= walltime => {
                (duration, LossCause::Evicted)
            }
            (_, Some(walltime)) => (walltime, LossCause::Walltime),
            (Some(duration), None) => (duration, LossCause::Evicted),
            (None, None) => return,
        };
        let end = PoolEvent::EndSession { pool, pilot, session, cause };
        if let Some(notice) = pool_state.spec.eviction_notice {
            let at = now + (duration - notice.0);
            let announcement = PoolEvent::AnnounceEnd { pool, pilot, session };
            self.event_queue.schedule(at, announcement);
            let shutdown_time = if self.waits_for_checkpoints { notice.0 } else { SHUTDOWN_TIME };
            self.event_queue.schedule((at + shutdown_time).min(now + duration).max(at), end);
        } else {
            self.event_queue.schedule(now + duration, end);
        }
    }

    /// Stops a worker, gracefully if its pool gives notice.
    fn dismiss_worker(
        &mut self,
        pool: usize,
        pilot: usize,
        session: u32,
        cause: LossCause,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        let actor = self.pools[pool].pilots[pilot].actor;
        // Workers of an on-demand pool always stop gracefully: they either exit by themselves or
        // get SIGTERM when their job is cancelled.
        if self.pools[pool].spec.eviction_notice.is_some()
            || self.pools[pool].on_demand_pool.is_some()
        {
            world.observer.set_leave_cause(actor, cause);
            world.drain_process(actor);
            let end = PoolEvent::EndSession { pool, pilot, session, cause };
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
        let pilot_state = &mut self.pools[pool].pilots[pilot];
        pilot_state.is_up = false;
        world.observer.kill_cause = cause;
        world.kill_process(pilot_state.actor, None);
        if let Some(host) = &mut pilot_state.fixed_machine {
            host.times.retain(|(_, until)| *until > now);
            if let Some((from, _)) = host.times.front() {
                let event = PoolEvent::StartSession { pool, pilot };
                return self.event_queue.schedule(now.max(*from), event);
            }
        }
        // A pilot that was stopped by a closure or outage restarts even after its restart period.
        let will_restart = pilot_state.restarts_until > now || self.pools[pool].closed_until > now;
        if will_restart && !self.pools[pool].pilots[pilot].has_ended {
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
    fn requests_more_workers(&self) -> bool {
        self.on_demand_pool.is_some() || self.spec.request_interval.is_some()
    }

    /// Reports the workers that an on-demand pool has retired, which should get no more tasks. The
    /// process that polls for waiting tasks passes their names on to the foreman or master.
    fn report_retired(&self, world: &mut World<RoleMachine, RunMetrics>) {
        if let Some(on_demand) = &self.on_demand_pool
            && let Some(RoleMachine::DemandReader(reader)) =
                world.state_machine_mut(on_demand.demand_reader)
        {
            reader.retiring = on_demand
                .retired_pilots()
                .take(BATCH_MAX)
                .map(|pilot| self.worker_name(pilot))
                .collect();
        }
    }

    /// Creates a pilot's actor when the pilot first starts.
    fn ensure_actor(
        &mut self,
        pilot: usize,
        machine: usize,
        world: &mut World<RoleMachine, RunMetrics>,
    ) {
        if self.pilots[pilot].actor == NOT_STARTED {
            let actor = world.add_host(self.actor_spec(pilot, machine));
            self.pilots[pilot].actor = actor;
            world.observer.set_kind(actor, self.metrics_kind);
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
            counted: self.pilots[pilot].counted.clone(),
            cache_bytes_max: self.cache_bytes_max,
            time_limit: self.spec.walltime.map(|walltime| usable_time(walltime.0)),
        }
    }

    fn actor_spec(&self, pilot: usize, machine: usize) -> ActorSpec<RoleConfig> {
        let route = self.site.routes[pilot % self.site.routes.len()];
        ActorSpec {
            peer: Peer {
                role: Role::Worker,
                site: self.site.site_name.clone(),
                name: self.worker_name(pilot),
            },
            config: self.role_config(pilot, machine),
            parents: vec![route.parent],
            latency_us: route.latency_us,
            loss_ppm: route.loss_ppm,
            parent_links: vec![route.channel],
            own_link: self.site.link,
            task_cost: Span::ZERO,
            peer_bytes_per_s: self.site.peer_bytes_per_s,
            shape: self.pilots[pilot].shape,
        }
    }
}

/// The actor of a pilot that was never started.
const NOT_STARTED: ActorId = ActorId(usize::MAX);
