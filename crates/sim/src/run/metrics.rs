//! Measures a simulation: attempts from lease to outcome, core time, bytes, latencies and the
//! timeline.
//!
//! All measurements come from observed events, not from the state of the processes. An attempt is
//! tracked from its lease until its outcome reaches the user or the next attempt is leased.
//!
//! Results are aggregated in two ways:
//!
//! - Traffic is summed by the *kind* of each actor. For example, all foremen from one `[[site]]`
//!   table of the scenario are one kind.
//! - Task statistics are summed by *group*. Each master, category, pool and site is a group with
//!   its own row in the report.

mod absences;
mod attempts;
mod file_traffic;
mod groups;
mod scaling;
mod summary;
mod task_rows;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::wire::Frame;
use muster_proto::{AttemptId, Digest, MasterId, Resources, Span, TaskKey, Time};

pub(super) use attempts::LossCause;
pub(super) use summary::make_report;
pub(super) use traffic::ActorLevel;

use crate::actor::{ActorId, Observation, Observer, SimulatedRun};
use crate::event_hash::EventHash;
use crate::run::quantiles::Quantiles;
use crate::run::report::{Mark, TimelinePoint};
use crate::scenario::Scenario;
use crate::user::UserAction;

use attempts::AttemptMetrics;
use file_traffic::FileTraffic;
use groups::GroupKind;
use traffic::Traffic;

/// All measurements of one simulation.
#[derive(Debug)]
pub(super) struct RunMetrics {
    event_hash: EventHash,
    attempts: AttemptMetrics,
    /// Each category's index in `attempts.groups`, by name.
    category_groups: BTreeMap<String, u16>,
    /// Each master's index in `attempts.groups`.
    master_groups: BTreeMap<MasterId, u16>,
    traffic: Traffic,
    /// The loss cause to record when the next process is killed.
    pub kill_cause: LossCause,
    actors: Vec<ActorMetrics>,
    /// The kind of each actor. Kept outside `actors` for speed, because the kinds of the sender and
    /// receiver are looked up for every message.
    kind_of_actor: Vec<u16>,
    /// Machines that have run an attempt.
    machines_used: BTreeSet<u32>,
    /// Running workers by pool.
    workers_up_by_pool: Vec<u32>,
    /// The number of attempts that are running now.
    running_attempts: u64,
    /// The core microseconds for which workers were present (cores times uptime). A worker is added
    /// when it stops. The method of the same name also counts the running workers.
    present_core_us: u128,
    /// The workers' core time before the first submit, in core microseconds.
    core_us_before_submit: u128,
    /// The CPUs, disks and links whose load is reported.
    pub watched: scaling::WatchedResources,
    timeline: Timeline,
    /// The scenario's events, to be shown on the timeline.
    event_marks: Vec<Mark>,
    inputs: InputCounts,
    file_traffic: FileTraffic,
}

/// The observed state of one simulated process.
#[derive(Clone, Copy, Debug, Default)]
struct ActorMetrics {
    /// A worker's current machine.
    machine: u32,
    /// When the actor's process started, if it is running.
    up_since: Option<Time>,
    /// A worker's cores, in thousandths.
    cores_milli: u32,
    memory_bytes: u64,
    /// Why the worker was asked to leave (shut down).
    leave_cause: Option<LossCause>,
    /// Whether the worker ever received a task.
    was_used: bool,
    /// Whether `machine` has been added to `machines_used`.
    is_machine_counted: bool,
    /// The master's ID, if this actor is a master.
    master_id: MasterId,
}

/// Files that attempts needed, and files that were fetched.
#[derive(Clone, Debug, Default)]
struct InputCounts {
    /// The inputs of all attempts that started.
    needed: FileTotals,
    /// Fetched by workers from their parents.
    by_workers: FileTotals,
    /// Fetched by workers from foremen.
    from_foremen: FileTotals,
    /// Fetched by foremen from their parents.
    by_foremen: FileTotals,
}

#[derive(Clone, Copy, Debug, Default)]
struct FileTotals {
    files: u64,
    bytes: u64,
}

/// Points of the timeline: a few hundred at most, evenly spread however long the run lasts.
#[derive(Clone, Debug)]
struct Timeline {
    points: Vec<TimelinePoint>,
    step: Span,
    next_point_at: Time,
}

/// The target number of timeline points. At twice as many, every other point is removed.
const TIMELINE_POINTS: usize = 360;

impl RunMetrics {
    pub fn new(scenario: &Scenario) -> Self {
        Self {
            event_hash: EventHash::without_contents(),
            attempts: AttemptMetrics::new(scenario),
            category_groups: BTreeMap::new(),
            master_groups: BTreeMap::new(),
            traffic: Traffic::default(),
            kill_cause: LossCause::Evicted,
            actors: Vec::new(),
            kind_of_actor: Vec::new(),
            machines_used: BTreeSet::new(),
            workers_up_by_pool: vec![0; scenario.pools.len()],
            running_attempts: 0,
            present_core_us: 0,
            core_us_before_submit: 0,
            watched: Default::default(),
            timeline: Timeline { points: Vec::new(), step: Span::secs(1), next_point_at: Time(0) },
            event_marks: Vec::new(),
            inputs: InputCounts::default(),
            file_traffic: FileTraffic::new(scenario),
        }
    }

    /// Registers an actor kind and returns its index.
    pub fn add_kind(&mut self, name: &str, level: ActorLevel) -> u16 {
        self.traffic.add_kind(name, level)
    }

    /// Enables the per-task rows of the report.
    pub fn list_tasks(&mut self) {
        self.attempts.task_rows = Some(task_rows::TaskRows::default());
    }

    /// Adds a category to the report.
    pub fn add_category(&mut self, name: &str) {
        let group = self.attempts.groups.index_or_insert(GroupKind::Category, name);
        self.category_groups.insert(name.to_owned(), group);
    }

    /// Registers the shared inputs of a planned submit, so that their traffic is reported by name.
    pub fn register_submit(&mut self, action: &UserAction) {
        match action {
            UserAction::Submit(template, _) | UserAction::SubmitGenerated(template, _) => {
                self.file_traffic.add_shared_inputs(template)
            }
            UserAction::Cancel { .. }
            | UserAction::Retry
            | UserAction::RunAgain(_)
            | UserAction::FindData(_)
            | UserAction::Drain(_)
            | UserAction::Update(_) => {}
        }
    }

    pub fn set_kind(&mut self, actor: ActorId, kind: u16) {
        if self.actors.len() <= actor.0 {
            self.actors.resize(actor.0 + 1, ActorMetrics::default());
            self.kind_of_actor.resize(actor.0 + 1, 0);
        }
        self.kind_of_actor[actor.0] = kind;
    }

    /// Sets the machine on which a worker will next start.
    pub fn set_machine(&mut self, actor: ActorId, machine: u32) {
        let state = &mut self.actors[actor.0];
        (state.machine, state.is_machine_counted) = (machine, false);
        state.leave_cause = None;
    }

    /// Records why a worker is asked to leave (shut down).
    pub fn set_leave_cause(&mut self, actor: ActorId, cause: LossCause) {
        self.actors[actor.0].leave_cause = Some(cause);
    }

    /// Returns how many tasks have an outcome that reached their user.
    pub fn tasks_ended(&self) -> u64 {
        self.attempts.tasks_ended()
    }

    /// Whether a user has submitted tasks.
    pub fn has_submit(&self) -> bool {
        self.attempts.first_submit.is_some()
    }

    /// Returns when the latest outcome reached its user.
    pub fn latest_outcome(&self) -> Time {
        self.attempts.latest_outcome
    }

    /// Records that the process of `actor` is down or suspended from `now` for `duration`.
    pub fn add_outage(&mut self, now: Time, actor: ActorId, duration: Span) {
        if self.level_of(actor) == ActorLevel::Master {
            self.attempts.absences.add(now, now + duration);
        }
    }

    /// Adds an event of the scenario to the timeline.
    pub fn add_mark(&mut self, now: Time, label: &str, what: String) {
        self.event_marks.push(Mark { at_s: now.0 / 1_000_000, label: label.to_owned(), what });
    }

    /// Adds the points of the timeline that are due by `now`.
    pub fn sample_timeline(&mut self, now: Time) {
        while self.timeline.next_point_at <= now {
            let at = self.timeline.next_point_at;
            self.add_point(at);
            self.timeline.next_point_at = at + self.timeline.step;
            if self.timeline.points.len() >= 2 * TIMELINE_POINTS {
                let mut keep = false;
                self.timeline.points.retain(|_| {
                    keep = !keep;
                    keep
                });
                self.timeline.step = self.timeline.step + self.timeline.step;
                self.timeline.next_point_at = at + self.timeline.step;
            }
            // Skip ahead over long periods without events.
            if now.since(self.timeline.next_point_at).0 > 64 * self.timeline.step.0 {
                self.timeline.next_point_at = now;
            }
        }
    }

    fn add_point(&mut self, at: Time) {
        self.timeline.points.push(TimelinePoint {
            at_s: at.0 / 1_000_000,
            workers: self.workers_up_by_pool.clone(),
            running: self.running_attempts,
            received: self.attempts.succeeded,
            assigned: self.attempts.leased_count,
        });
    }

    fn level_of(&self, actor: ActorId) -> ActorLevel {
        self.traffic.level_of(self.kind_of_actor[actor.0])
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "few frames are measured")]
    fn frame_received(
        &mut self,
        now: Time,
        from: ActorId,
        to: ActorId,
        frame: &Frame,
        bytes: usize,
    ) {
        let sender = self.kind_of_actor[from.0];
        let receiver = self.kind_of_actor[to.0];
        self.traffic.count_message(sender, receiver, bytes);
        match frame {
            Frame::Assign(assign) => {
                if let ActorLevel::Worker { .. } = self.level_of(to) {
                    for task in &assign.tasks {
                        let key = TaskKey { master: assign.master, task: task.task };
                        self.attempts.attempt_reached_worker(now, key, task.attempt_no, to);
                    }
                    let state = &mut self.actors[to.0];
                    if !assign.tasks.is_empty() && !state.is_machine_counted {
                        (state.was_used, state.is_machine_counted) = (true, true);
                        self.machines_used.insert(state.machine);
                    }
                }
            }
            Frame::Reports(reports) => {
                let leave_cause = self.actors[from.0].leave_cause;
                self.attempts.attempts_reported(reports, leave_cause);
            }
            Frame::Submit(submit) => {
                if let Some(rows) = &mut self.attempts.task_rows {
                    rows.add_submit(from, self.traffic.name_of(receiver), submit);
                }
            }
            Frame::Submitted(reply) => {
                if let Some(rows) = &mut self.attempts.task_rows {
                    rows.add_submit_reply(to, self.actors[from.0].master_id, reply);
                }
            }
            Frame::Outcomes(outcomes) => {
                let master = self.actors[from.0].master_id;
                self.attempts.outcomes_received(now, master, outcomes);
            }
            _ => {}
        }
    }

    fn frame_sent(&mut self, now: Time, from: ActorId, frame: &Frame) {
        if let Frame::Submit(_) = frame
            && !self.has_submit()
        {
            self.attempts.first_submit = Some(now);
            self.core_us_before_submit = self.present_core_us(now);
        }
        if let Frame::Submitted(submitted) = frame
            && let Ok((task, _)) = submitted.result
        {
            let master = self.actors[from.0].master_id;
            self.attempts.submit_times.add(TaskKey { master, task }, now);
        }
        if let Frame::Reserve(reserve) = frame {
            let keys = reserve
                .added
                .tasks
                .iter()
                .map(|entry| TaskKey { master: reserve.master, task: entry.task });
            self.attempts.reserved.extend(keys);
        }
        if let Frame::Assign(assign) = frame
            && self.level_of(from) == ActorLevel::Master
        {
            for task in &assign.tasks {
                let key = TaskKey { master: assign.master, task: task.task };
                self.attempts.attempt_leased(now, key, task.attempt_no);
            }
        }
    }

    fn content_fetched(&mut self, actor: ActorId, peer: ActorId, digest: Digest, bytes: u64) {
        let receiver_level = self.level_of(actor);
        let sender_level = self.level_of(peer);
        let sender = self.kind_of_actor[peer.0];
        let receiver = self.kind_of_actor[actor.0];
        self.traffic.count_file(sender, receiver, bytes);
        let from_parent = self.traffic.is_above(sender, receiver);
        self.file_traffic.file_arrived(digest, bytes, receiver_level, from_parent);
        let add = |totals: &mut FileTotals| {
            totals.files += 1;
            totals.bytes += bytes;
        };
        match (receiver_level, sender_level) {
            (ActorLevel::Worker { .. }, ActorLevel::Foreman) => {
                add(&mut self.inputs.by_workers);
                add(&mut self.inputs.from_foremen);
            }
            (ActorLevel::Worker { .. }, _) => add(&mut self.inputs.by_workers),
            (ActorLevel::Foreman, ActorLevel::Master) => add(&mut self.inputs.by_foremen),
            (ActorLevel::Foreman, ActorLevel::Foreman) if from_parent => {
                add(&mut self.inputs.by_foremen);
            }
            (ActorLevel::Foreman | ActorLevel::Master | ActorLevel::User, _) => {}
        }
    }

    fn process_started(&mut self, now: Time, actor: ActorId) {
        let level = self.level_of(actor);
        let state = &mut self.actors[actor.0];
        state.up_since = Some(now);
        if let ActorLevel::Worker { pool } = level {
            self.workers_up_by_pool[pool] += 1;
        }
    }

    fn process_killed(&mut self, now: Time, actor: ActorId) {
        let level = self.level_of(actor);
        let state = &mut self.actors[actor.0];
        let Some(since) = state.up_since.take() else {
            return;
        };
        if let ActorLevel::Worker { pool } = level {
            self.workers_up_by_pool[pool] -= 1;
            self.present_core_us += core_microseconds(state.cores_milli, now.since(since));
            self.attempts.worker_died(actor, self.kill_cause);
        }
    }

    pub fn set_master_id(&mut self, actor: ActorId, master_id: MasterId) {
        self.actors[actor.0].master_id = master_id;
        let kind = self.traffic.name_of(self.kind_of_actor[actor.0]);
        let group = self.attempts.groups.index_or_insert(GroupKind::Master, kind);
        self.master_groups.insert(master_id, group);
    }

    /// Records a worker's total cores and memory.
    pub fn set_shape(&mut self, actor: ActorId, shape: Resources) {
        let worker = &mut self.actors[actor.0];
        (worker.cores_milli, worker.memory_bytes) = (shape.cores_milli, shape.memory_bytes);
    }

    fn run_started(&mut self, now: Time, actor: ActorId, run: &SimulatedRun) {
        self.running_attempts += 1;
        self.inputs.needed.files += run.inputs.len() as u64;
        self.inputs.needed.bytes += run.inputs.iter().map(|input| input.file.bytes).sum::<u64>();
        let ActorLevel::Worker { pool } = self.level_of(actor) else {
            return;
        };
        let category = self.category_groups.get(&run.template.category).copied();
        let master = self.master_groups.get(&run.attempt.key.master).copied();
        let groups = self.attempts.groups.of_run(
            master.unwrap_or_default(),
            category.unwrap_or_default(),
            pool,
        );
        let cores_milli = run.resources.cores_milli;
        let worker_cores_milli = self.actors[actor.0].cores_milli;
        // Work out how much of the worker this task blocks. For example, if an 8-core worker has
        // memory for only 2 such tasks, it has 2 slots of 4 cores, even if each task uses 1 core.
        let slots_by_memory =
            self.actors[actor.0].memory_bytes.checked_div(run.resources.memory_bytes);
        let slots = u64::from(worker_cores_milli / cores_milli.max(1))
            .min(slots_by_memory.unwrap_or(u64::MAX));
        let slot_milli = worker_cores_milli / slots.max(1) as u32;
        self.attempts.run_started(
            actor,
            run.attempt,
            attempts::ActiveRun { since: now, cores_milli, slot_milli, groups },
        );
    }

    fn run_ended(
        &mut self,
        now: Time,
        actor: ActorId,
        attempt: AttemptId,
        end: attempts::RunEndKind,
    ) {
        self.running_attempts -= 1;
        self.attempts.run_ended(now, actor, attempt, end);
    }
}

/// Returns the core microseconds that `cores_milli` millicores provide during `span`.
fn core_microseconds(cores_milli: u32, span: Span) -> u128 {
    u128::from(cores_milli) * u128::from(span.0) / 1_000
}

impl Observer for RunMetrics {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        self.event_hash.observe(now, observation);
        match observation {
            Observation::ProcessStarted { actor, .. } => self.process_started(now, *actor),
            Observation::ProcessKilled { actor } => self.process_killed(now, *actor),
            Observation::FrameSent { from, frame, .. } => self.frame_sent(now, *from, frame),
            Observation::FrameReceived { from, to, frame, bytes } => {
                self.frame_received(now, *from, *to, frame, *bytes)
            }
            Observation::FetchEnded {
                actor,
                peer,
                digest,
                bytes,
                result: muster_proto::machine::FetchResult::Stored,
            } => self.content_fetched(*actor, *peer, *digest, *bytes),
            Observation::RunStarted { actor, run: run_spec } => {
                self.run_started(now, *actor, run_spec)
            }
            Observation::RunEnded { actor, attempt, result } => {
                let cause = result.result.as_ref().err().map(|failure| match result.interruption {
                    Some(_) => LossCause::Checkpoint,
                    None => LossCause::of_failure(failure),
                });
                let end = attempts::RunEndKind::Ended(cause);
                self.run_ended(now, *actor, *attempt, end);
            }
            Observation::RunKilled { actor, attempt, .. } => {
                self.run_ended(now, *actor, *attempt, attempts::RunEndKind::Killed)
            }
            Observation::TaskRepeated { actor, task, cause } => {
                let key = TaskKey { master: self.actors[actor.0].master_id, task: *task };
                self.attempts.task_repeated(key, cause);
            }
            Observation::InvariantBroken { checker, description } => {
                panic!("{checker}: {description}")
            }
            Observation::DiskLost { .. }
            | Observation::FilesDestroyed { .. }
            | Observation::DiskStalled { .. }
            | Observation::Operated { .. }
            | Observation::LinkUp { .. }
            | Observation::LinkDown { .. }
            | Observation::RecordDurable { .. }
            | Observation::FetchEnded { .. }
            | Observation::DataWritten { .. }
            | Observation::ContentDeleted { .. } => {}
        }
    }
}

/// The run time in seconds above which a task is a straggler, by category.
type AbortThresholds = BTreeMap<String, f64>;

/// The latency distribution of each hop on an attempt's way.
#[derive(Debug)]
struct HopLatencies {
    lease_to_worker: Quantiles,
    worker_to_start: Quantiles,
    end_to_user: Quantiles,
    lease_to_user: Quantiles,
}
