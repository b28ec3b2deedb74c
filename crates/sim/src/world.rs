//! The simulated world: hosts, processes, disks, network, and the event loop.
//!
//! This is a discrete-event simulation with a virtual clock in microseconds. An actor has a disk (a
//! journal and stored files) and at most one process, which runs one state machine. The disk
//! outlives the process, except on workers.
//!
//! Events carry the incarnation, so that an event for a killed process does not reach its
//! replacement.
//!
//! The world replaces the daemons' IO drivers. It opens connections, delivers frames in order,
//! holds back "gated" effects until their journal record is durable, transfers files, and executes
//! runs. An [`Observer`] sees every event.
//!
//! The caller chooses a world's actors and faults; see `chaos` and `run`.

mod bandwidth;
mod clock;
mod disk_stalls;
mod effects;
mod host_faults;
mod link_table;
mod links;
mod mutants;
mod peer_transfer;
mod process;
mod processor;
mod runs;
mod scheduled_event;
mod site_data;
mod stale_frames;
mod stores;
mod transfers;

use std::collections::{BTreeMap, VecDeque};

use muster_bookkeeping::BroadcastTrees;
use muster_proto::limits::PEER_FETCH_BYTES_MIN;
use muster_proto::machine::{Input, Output};
use muster_proto::outcome::Loss;
use muster_proto::peer::Role;
use muster_proto::rng::Rng;
use muster_proto::wire::Frame;
use muster_proto::{Digest, LinkId, Lsn, Peer, Span, Time};
use muster_sched::SmallMap;
use scheduled_event::ScheduledEvent;

use crate::actor::{
    ActorId, ActorSpec, LocalEffect, LocalInput, Observation, Observer, RoleStateMachine,
    SimulatedRun,
};
use crate::disk::SimulatedJournal;
use crate::event_queue::EventQueue;
use crate::network::{ConnId, ConnectionSide, Network};
use crate::scenario::Dist;
use crate::task_model::TaskModel;
use crate::world::bandwidth::{Bandwidth, StartedTransfer};
use crate::world::link_table::LinkTable;
use crate::world::stale_frames::StaleFrames;

pub use bandwidth::{ChannelId, LinkChannels};
pub use clock::HostClock;
pub use mutants::Mutant;
pub use processor::HostChannels;

/// A simulated world of state machines `B`, observed by `O`.
#[derive(Debug)]
pub struct World<B: RoleStateMachine, O> {
    now: Time,
    event_queue: EventQueue<ScheduledEvent>,
    /// Processes to wake after all other events at the current instant, as `(actor, incarnation)`.
    due_now: VecDeque<(ActorId, u32)>,
    actors: Vec<Host<B>>,
    /// The bandwidth-limited channels, such as one direction of a link, and their transfers.
    bandwidth: Bandwidth,
    /// The files written to site storage. Injected faults never damage them.
    storage:
        std::collections::BTreeMap<muster_proto::task::DataPlace, muster_proto::wire::FileVersion>,
    network: Network,
    stale_frames: StaleFrames,
    /// Whether two processes have been given the same name.
    has_shared_names: bool,
    rng: Rng,
    pub config: WorldConfig,
    pub observer: O,
    /// The latest planned end time of any run started so far.
    latest_run_end: Time,
    /// The new end time of each run whose time limit was raised, by actor, incarnation and run ID.
    /// The run's original end event is ignored.
    extended_ends: BTreeMap<(ActorId, u32, u64), Time>,
    inputs_this_instant: u64,
    event_count: u64,
    /// A reusable buffer for the outputs of one input.
    output_buffer: Vec<Output<Vec<u8>, LocalEffect>>,
    /// A reusable buffer for the bytes of one frame.
    frame_buffer: Vec<u8>,
}

/// The configuration of a world, besides its actors.
#[derive(Clone, Debug)]
pub struct WorldConfig {
    /// Whether frames are encoded and decoded, which tests the codec.
    pub codec: Codec,
    /// Shortest and longest fsync, in microseconds.
    pub fsync_us: (u64, u64),
    /// The distribution of fsync times; overrides `fsync_us`.
    pub fsync: Option<Dist>,
    /// Whether disks store records, for restarts and checkers, or only count them.
    pub journal_detail: JournalDetail,
    /// The models that determine how tasks behave. A task's command line holds an index into this
    /// list.
    pub task_models: Vec<TaskModel>,
    /// A real clock in nanoseconds, to measure the time that masters' state machines take.
    pub stopwatch: Option<fn() -> u64>,
    /// Fetches that fail at random, per thousand.
    pub fetch_failure_permille: u64,
    /// Fetches that find the disk full, per thousand.
    pub disk_full_permille: u64,
    /// The disk size of foremen and workers, if limited. A disk grows as needed, so that the files
    /// of any single task fit.
    pub cache_disk_bytes: Option<u64>,
    /// The workers whose hosts lack the program that some tasks need.
    pub workers_without_program: std::collections::BTreeSet<ActorId>,
    /// Whether a crash drops the files that were not synced.
    pub has_power_cuts: bool,
    /// Whether masters and foremen account for core time, which adds many events.
    pub has_ledgers: bool,
    /// Throughput of one transfer, in bytes per second.
    pub transfer_bytes_per_s: u64,
    /// Files above this size are forwarded while they are still arriving.
    pub stream_above_bytes: u64,
    /// Workers of a site fetch files of at least this size from each other.
    pub peer_transfer_bytes_min: u64,
    /// Packets that are lost and sent again, per thousand.
    pub loss_permille: u64,
    /// Frames that are delivered twice, per thousand; their order is kept.
    pub duplicate_permille: u64,
    /// The maximum jitter, in percent of the latency.
    pub jitter_percent: u64,
    /// The number of inputs between checks of a state machine's invariants.
    pub check_interval: u64,
    /// The CPU costs of work on hosts with a simulated CPU. If set, the world also simulates
    /// queueing on saturated links.
    pub costs: Option<crate::scenario::Costs>,
    /// A custom policy for choosing a task's worker. It overrides the scheduling algorithm that
    /// each task requests.
    pub placement: Option<std::sync::Arc<dyn muster_sched::PlacementPolicy>>,
    /// A deliberately injected bug, for testing the checkers.
    pub mutant: Option<Mutant>,
}

/// Whether a disk stores records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalDetail {
    /// Records are stored.
    Full,
    /// Records are only counted, so no process can restart from this disk.
    CountOnly,
}

/// Whether frames are encoded for delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// Frames are encoded and decoded.
    On,
    /// Frames are passed as values, which is faster.
    Off,
}

impl Default for WorldConfig {
    fn default() -> Self {
        Self {
            codec: Codec::On,
            fsync_us: (200, 8_000),
            fsync: None,
            journal_detail: JournalDetail::Full,
            task_models: Vec::new(),
            stopwatch: None,
            fetch_failure_permille: 0,
            disk_full_permille: 0,
            cache_disk_bytes: None,
            workers_without_program: std::collections::BTreeSet::new(),
            has_power_cuts: false,
            has_ledgers: false,
            transfer_bytes_per_s: 100_000_000,
            stream_above_bytes: 1 << 20,
            peer_transfer_bytes_min: PEER_FETCH_BYTES_MIN,
            loss_permille: 0,
            duplicate_permille: 0,
            jitter_percent: 10,
            check_interval: 1,
            costs: None,
            placement: None,
            mutant: None,
        }
    }
}

/// A host with its current process.
#[derive(Debug)]
struct Host<B: RoleStateMachine> {
    process: Option<Process<B>>,
    clock: HostClock,
    /// How many times the host's process has started.
    incarnation: u32,
    is_paused: bool,
    role: Role,
    /// The hardware's relative speed; 1 is the reference.
    speed: f64,
    /// Real time spent in the state machine, in nanoseconds, if measured.
    state_machine_ns: u64,
    /// The number of inputs that the state machine has handled.
    input_count: u64,
    journal: SimulatedJournal,
    processor: Option<Box<processor::Processor>>,
    details: Box<HostDetails<B>>,
}

/// The rarely used parts of a host, boxed so that the other parts stay close together in memory.
#[derive(Debug)]
struct HostDetails<B: RoleStateMachine> {
    spec: ActorSpec<B::Config>,
    /// The size in bytes of each stored file.
    contents: BTreeMap<Digest, u64>,
    store: stores::StoreState,
    /// The channels to other workers of the site, created on first use.
    peer_channel: Option<LinkChannels>,
    /// Events that arrived while the process was paused.
    paused_events: Vec<ScheduledEvent>,
    /// Why the host cannot run tasks, and until when.
    fault: Option<(Loss, Time)>,
    stall: disk_stalls::DiskStall,
}

/// A process: everything that a crash loses.
#[derive(Debug)]
struct Process<B> {
    state_machine: B,
    links: LinkTable,
    dialers: Vec<ParentDialer>,
    wake_at: Option<Time>,
    /// Whether a wake-up at this instant is pending.
    is_due_now: bool,
    /// Effects that wait for a journal record to become durable, ordered by record and then by
    /// arrival, as in the real driver.
    gated_effects: VecDeque<(Lsn, GatedEffect)>,
    /// The file downloads in progress, by fetch ID.
    fetches: BTreeMap<u64, Fetch>,
    fetches_started: u64,
    /// Fetches by other processes that wait for a file which this process is still receiving. Keyed
    /// by the file's digest.
    blocked_fetches: BTreeMap<Digest, Vec<ScheduledEvent>>,
    /// The broadcast trees through which this process's workers fetch large files from each other.
    broadcast_trees: BroadcastTrees,
    runs: SmallMap<u64, Box<SimulatedRun>>,
    /// The runs that wait for a slot, keyed by the ID of the run that occupies the slot.
    queued_runs: BTreeMap<u64, VecDeque<SimulatedRun>>,
}

/// An effect that must wait for a durable record.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are frames")]
enum GatedEffect {
    Frame { link: LinkId, frame: Frame, queued_at: Time },
    DeleteContent(Digest),
}

impl GatedEffect {
    fn deletes(&self, target: Digest) -> bool {
        matches!(self, GatedEffect::DeleteContent(digest) if *digest == target)
    }
}

#[derive(Debug)]
struct ParentDialer {
    parent: ActorId,
    /// The back-off before the next attempt to connect.
    backoff: Span,
}

#[derive(Debug)]
struct Fetch {
    link: LinkId,
    digest: Digest,
    bytes: u64,
    /// The actor that sends the file.
    source: ActorId,
    source_incarnation: u32,
    /// A stack of sources to try if `source` fails.
    other_sources: Vec<ActorId>,
    /// Whether the file is forwarded while it arrives.
    is_streaming: bool,
    /// The transfer in progress, if it uses bandwidth-limited channels.
    transfer: Option<StartedTransfer>,
}

/// The maximum number of inputs at one instant. More inputs mean that a state machine is in an
/// endless loop.
const INPUTS_PER_INSTANT_MAX: u64 = 100_000;

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Creates a world without actors; `seed` determines all random numbers.
    pub fn new(seed: u64, config: WorldConfig, observer: O) -> Self {
        Self {
            now: Time(0),
            event_queue: EventQueue::new(),
            due_now: VecDeque::new(),
            actors: Vec::new(),
            bandwidth: Bandwidth::default(),
            storage: Default::default(),
            network: Network::new(config.loss_permille, config.jitter_percent),
            stale_frames: StaleFrames::default(),
            has_shared_names: false,
            rng: Rng::new(seed),
            config,
            observer,
            latest_run_end: Time(0),
            extended_ends: BTreeMap::new(),
            inputs_this_instant: 0,
            event_count: 0,
            output_buffer: Vec::new(),
            frame_buffer: Vec::new(),
        }
    }

    /// Adds a link with this bandwidth in each direction, in bytes per second.
    pub fn add_channels(&mut self, bytes_per_s: u64) -> LinkChannels {
        LinkChannels {
            down: self.bandwidth.add_channel(bytes_per_s),
            up: self.bandwidth.add_channel(bytes_per_s),
        }
    }

    /// Adds a host and starts its process after `delay`.
    pub fn add_actor(&mut self, actor_spec: ActorSpec<B::Config>, delay: Span) -> ActorId {
        let actor = self.add_host(actor_spec);
        self.event_queue.schedule(self.now + delay, ScheduledEvent::Restart { actor });
        actor
    }

    /// Adds a host without a process.
    pub fn add_host(&mut self, actor_spec: ActorSpec<B::Config>) -> ActorId {
        let actor = ActorId(self.actors.len());
        self.actors.push(Host {
            process: None,
            clock: HostClock::EXACT,
            incarnation: 0,
            is_paused: false,
            role: actor_spec.peer.role,
            speed: 1.0,
            state_machine_ns: 0,
            input_count: 0,
            journal: SimulatedJournal::default(),
            processor: None,
            details: Box::new(HostDetails {
                spec: actor_spec,
                contents: BTreeMap::new(),
                store: stores::StoreState::default(),
                peer_channel: None,
                paused_events: Vec::new(),
                fault: None,
                stall: Default::default(),
            }),
        });
        actor
    }

    /// Returns how many events were processed.
    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Ends the simulation and returns the observer.
    pub fn into_observer(self) -> O {
        self.observer
    }

    /// Returns when all runs started so far will have finished, unless they are killed.
    pub fn latest_run_end(&self) -> Time {
        self.latest_run_end
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns when the next event is due.
    pub fn next_at(&self) -> Option<Time> {
        if !self.due_now.is_empty() || self.bandwidth.has_changed() {
            return Some(self.now);
        }
        let next = [self.event_queue.next_at(), self.bandwidth.next_completion()];
        next.into_iter().flatten().min()
    }

    /// Processes the next event. Returns `false` if there is none.
    ///
    /// A process whose deadline has passed is woken after all other events at the same instant,
    /// because a real driver ticks only when no more input is queued.
    pub fn process_next_event(&mut self) -> bool {
        self.event_count += 1;
        let next_at = self.event_queue.next_at();
        if next_at.is_none_or(|at| at > self.now) {
            if let Some((actor, incarnation)) = self.due_now.pop_front() {
                self.wake_due_now(actor, incarnation);
                return true;
            }
            if self.bandwidth.has_changed() {
                self.bandwidth.recompute_rates(self.now);
                return true;
            }
            if let Some(at) = self.bandwidth.next_completion()
                && next_at.is_none_or(|next| at <= next)
            {
                self.advance(at);
                self.transfers_done();
                return true;
            }
        }
        let Some((at, event)) = self.event_queue.pop() else {
            return false;
        };
        self.advance(at);
        self.process_event(event);
        true
    }

    fn advance(&mut self, at: Time) {
        if at > self.now {
            (self.now, self.inputs_this_instant) = (at, 0);
        }
    }

    /// Processes all events up to and including `until`.
    pub fn run_until(&mut self, until: Time) {
        while self.next_at().is_some_and(|at| at <= until) {
            self.process_next_event();
        }
        self.now = self.now.max(until);
    }

    fn process_event(&mut self, event: ScheduledEvent) {
        if let Some(actor) = self.process_of_event(&event)
            && self.actors[actor.0].is_paused
        {
            self.actors[actor.0].details.paused_events.push(event);
        } else if let Some(event) = self.defer_if_disk_stalled(event) {
            self.apply_event(event);
        }
    }

    fn apply_event(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Wake { actor, incarnation } => self.wake(actor, incarnation),
            ScheduledEvent::Dial { actor, incarnation, dial } => {
                self.dial_parent(actor, incarnation, dial)
            }
            ScheduledEvent::PacketArrived { conn, from } => self.packet_arrived(conn, from),
            ScheduledEvent::IdleTimeout { conn, side, silence_no } => {
                self.idle_timeout(conn, side, silence_no)
            }
            ScheduledEvent::FsyncDone { actor, incarnation } => self.fsync_done(actor, incarnation),
            ScheduledEvent::FetchStarted { actor, incarnation, fetch } => {
                self.fetch_started(actor, incarnation, fetch)
            }
            ScheduledEvent::FetchDone { actor, incarnation, fetch } => {
                self.fetch_done(actor, incarnation, fetch)
            }
            ScheduledEvent::RunDone { actor, incarnation, run } => {
                self.run_done(actor, incarnation, run)
            }
            ScheduledEvent::RunLost { actor, incarnation, run, attempt, loss } => {
                if self.process(actor, incarnation).is_some() {
                    self.run_lost(actor, run, attempt, loss);
                }
            }
            ScheduledEvent::KillDone { actor, incarnation, run } => {
                self.kill_done(actor, incarnation, run)
            }
            ScheduledEvent::RecallDone { actor, incarnation, run } => {
                self.recall_done(actor, incarnation, run)
            }
            ScheduledEvent::OutputRead { actor, incarnation, request } => {
                self.output_read(actor, incarnation, request)
            }
            ScheduledEvent::StoreAnswered { actor, incarnation, event } => {
                self.store_answered(actor, incarnation, *event)
            }
            ScheduledEvent::DataRead { actor, incarnation, request } => {
                self.finish_data_read(actor, incarnation, *request)
            }
            ScheduledEvent::DataWritten { actor, incarnation, request } => {
                self.finish_data_write(actor, incarnation, &request.frame)
            }
            ScheduledEvent::CheckDisk { actor } => self.check_disk(actor),
            ScheduledEvent::Restart { actor } => self.start_process(actor),
            ScheduledEvent::Resume { actor } => self.resume_process(actor),
            ScheduledEvent::Heal { from, to } => self.heal_direction(from, to),
        }
    }

    /// Returns the actor whose process must be running to handle `event`.
    fn process_of_event(&mut self, event: &ScheduledEvent) -> Option<ActorId> {
        match *event {
            ScheduledEvent::Wake { actor, .. }
            | ScheduledEvent::Dial { actor, .. }
            | ScheduledEvent::CheckDisk { actor }
            | ScheduledEvent::FetchStarted { actor, .. }
            | ScheduledEvent::FetchDone { actor, .. }
            | ScheduledEvent::FsyncDone { actor, .. }
            | ScheduledEvent::RunDone { actor, .. }
            | ScheduledEvent::RunLost { actor, .. }
            | ScheduledEvent::KillDone { actor, .. }
            | ScheduledEvent::RecallDone { actor, .. }
            | ScheduledEvent::DataRead { actor, .. }
            | ScheduledEvent::DataWritten { actor, .. }
            | ScheduledEvent::StoreAnswered { actor, .. }
            | ScheduledEvent::OutputRead { actor, .. } => Some(actor),
            ScheduledEvent::PacketArrived { conn, from } => self.endpoint_actor(conn, from.other()),
            ScheduledEvent::IdleTimeout { conn, side, .. } => self.endpoint_actor(conn, side),
            ScheduledEvent::Restart { .. }
            | ScheduledEvent::Resume { .. }
            | ScheduledEvent::Heal { .. } => None,
        }
    }

    fn endpoint_actor(&mut self, conn: ConnId, side: ConnectionSide) -> Option<ActorId> {
        let connection = self.network.get(conn)?;
        Some(connection.endpoints[side as usize].actor)
    }

    /// Passes an input to a state machine and performs its outputs.
    fn handle_input(&mut self, actor: ActorId, input: Input<LocalInput>) {
        let now = self.local_time(actor);
        let host = &mut self.actors[actor.0];
        let Some(process) = &mut host.process else {
            return;
        };
        let mut out = std::mem::take(&mut self.output_buffer);
        let stopwatch = self.config.stopwatch.filter(|_| host.role == Role::Master);
        let start_ns = stopwatch.map(|clock| clock());
        process.state_machine.handle(now, input, &mut out);
        if let (Some(clock), Some(start_ns)) = (stopwatch, start_ns) {
            host.state_machine_ns += clock().saturating_sub(start_ns);
        }
        host.input_count += 1;
        if host.input_count.is_multiple_of(self.config.check_interval) {
            process.state_machine.check();
        }
        self.inputs_this_instant += 1;
        if self.inputs_this_instant > INPUTS_PER_INSTANT_MAX {
            self.inputs_this_instant = 0;
            let deadline_reason = process.state_machine.deadline().map(|deadline| deadline.why);
            self.report_violation(
                "spin",
                format!("the world stands still; actor {} wants {deadline_reason:?}", actor.0),
            );
        }
        self.perform(actor, &mut out);
        // Put the buffer back for reuse. This discards any buffer left by a nested call.
        self.output_buffer = out;
        for answer in std::mem::take(&mut self.actors[actor.0].details.store.immediate_answers) {
            self.handle_input(actor, Input::Store(answer));
        }
        self.schedule_wake(actor);
    }

    fn schedule_wake(&mut self, actor: ActorId) {
        let now = self.now;
        let incarnation = self.actors[actor.0].incarnation;
        let clock = self.actors[actor.0].clock;
        let turn_end = self.actors[actor.0]
            .processor
            .as_ref()
            .map_or(Time(0), |processor| processor.turn_end(now));
        let Some(process) = &mut self.actors[actor.0].process else {
            return;
        };
        let Some(deadline) = process.state_machine.deadline() else {
            return;
        };
        // Convert the deadline from the host's clock, which may drift, to virtual time. If the
        // simulated CPU is busy, the process cannot wake before `turn_end`, the end of its current
        // event loop iteration.
        let at = clock.time_of_reading(deadline.at).max(turn_end);
        if at <= now {
            if !std::mem::replace(&mut process.is_due_now, true) {
                self.due_now.push_back((actor, incarnation));
            }
            return;
        }
        if process.wake_at.is_none_or(|planned| at < planned) {
            process.wake_at = Some(at);
            self.event_queue.schedule(at, ScheduledEvent::Wake { actor, incarnation });
        }
    }

    /// Wakes a process whose deadline has passed. A paused process is woken when it resumes.
    fn wake_due_now(&mut self, actor: ActorId, incarnation: u32) {
        if self.actors[actor.0].is_paused {
            self.actors[actor.0]
                .details
                .paused_events
                .push(ScheduledEvent::Wake { actor, incarnation });
            return;
        }
        let local_now = self.local_time(actor);
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        process.is_due_now = false;
        match process.state_machine.deadline() {
            Some(deadline) if deadline.at <= local_now => self.handle_input(actor, Input::Tick),
            Some(_) | None => self.schedule_wake(actor),
        }
    }

    fn wake(&mut self, actor: ActorId, incarnation: u32) {
        let now = self.now;
        let local_now = self.local_time(actor);
        let Some(process) = self.process(actor, incarnation) else {
            return;
        };
        // Ignore a stale event: the wake-up has already happened or has been rescheduled.
        if process.wake_at.is_none_or(|planned| planned > now) && !process.is_due_now {
            return;
        }
        (process.wake_at, process.is_due_now) = (None, false);
        match process.state_machine.deadline() {
            Some(deadline) if deadline.at <= local_now => self.handle_input(actor, Input::Tick),
            Some(_) | None => self.schedule_wake(actor),
        }
    }

    fn process(&mut self, actor: ActorId, incarnation: u32) -> Option<&mut Process<B>> {
        let actor = &mut self.actors[actor.0];
        (actor.incarnation == incarnation).then_some(actor.process.as_mut()).flatten()
    }

    fn observe(&mut self, observation: &Observation<'_>) {
        self.observer.observe(self.now, observation);
    }

    fn report_violation(&mut self, checker: &'static str, description: String) {
        self.observe(&Observation::InvariantBroken { checker, description });
    }
}

/// How many inputs a state machine has handled, and how long they took, if measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct StateMachineCost {
    pub inputs: u64,
    pub nanoseconds: u64,
}

/// Accessors.
impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Returns every actor, in order of addition.
    pub fn actors(&self) -> impl Iterator<Item = ActorId> + use<B, O> {
        (0..self.actors.len()).map(ActorId)
    }

    /// Returns an actor's identity.
    pub fn identity(&self, actor: ActorId) -> &Peer {
        &self.actors[actor.0].details.spec.peer
    }

    /// Returns the actors that an actor dials.
    pub fn parents(&self, actor: ActorId) -> &[ActorId] {
        &self.actors[actor.0].details.spec.parents
    }

    /// Returns the state machine of a running process.
    pub fn state_machine(&self, actor: ActorId) -> Option<&B> {
        self.actors[actor.0].process.as_ref().map(|process| &process.state_machine)
    }

    /// Returns the state machine of a running process, for changes that bypass its inputs.
    pub fn state_machine_mut(&mut self, actor: ActorId) -> Option<&mut B> {
        let process = self.actors[actor.0].process.as_mut();
        process.map(|process| &mut process.state_machine)
    }

    /// Returns the work that an actor's state machine has done.
    pub fn state_machine_cost(&self, actor: ActorId) -> StateMachineCost {
        StateMachineCost {
            inputs: self.actors[actor.0].input_count,
            nanoseconds: self.actors[actor.0].state_machine_ns,
        }
    }

    /// Gives a stopped actor a new configuration and speed, as if it had moved to other hardware.
    pub fn move_host(&mut self, actor: ActorId, config: B::Config, speed: f64) {
        let host = &mut self.actors[actor.0];
        (host.details.spec.config, host.speed) = (config, speed);
    }

    /// Returns the configuration of an actor's state machine.
    pub fn role_config(&self, actor: ActorId) -> &B::Config {
        &self.actors[actor.0].details.spec.config
    }

    /// Returns the configuration of an actor's state machine. Changes apply to later starts.
    pub fn role_config_mut(&mut self, actor: ActorId) -> &mut B::Config {
        &mut self.actors[actor.0].details.spec.config
    }

    /// Returns an actor's journal.
    pub fn journal(&self, actor: ActorId) -> &SimulatedJournal {
        &self.actors[actor.0].journal
    }

    /// Returns the files in an actor's store, with their sizes.
    pub fn contents(&self, actor: ActorId) -> &BTreeMap<Digest, u64> {
        &self.actors[actor.0].details.contents
    }

    /// Returns how many times an actor's process has started.
    pub fn incarnation(&self, actor: ActorId) -> u32 {
        self.actors[actor.0].incarnation
    }

    /// Returns whether a crash could lose records.
    pub fn has_unsynced_records(&self, actor: ActorId) -> bool {
        self.actors[actor.0].journal.has_unsynced()
    }

    /// Returns whether an actor's process is up and not paused.
    pub fn is_running(&self, actor: ActorId) -> bool {
        let actor = &self.actors[actor.0];
        actor.process.is_some() && !actor.is_paused
    }

    /// Returns the runs of a worker.
    pub fn running(&self, actor: ActorId) -> impl Iterator<Item = &SimulatedRun> {
        self.actors[actor.0]
            .process
            .iter()
            .flat_map(|process| process.runs.values().map(|run_spec| &**run_spec))
    }
}

#[cfg(test)]
mod tests;
