//! The worker's state machine. It accepts task attempts, stages (fetches) their inputs, runs as
//! many as fit, and keeps each result until its parent has acknowledged it.
//!
//! ```text
//! assigned ──> Staging ─────────> Waiting ───────────> Running ──> (Held) ──> reported ──> acknowledged
//!               │   ^  inputs here        resources free
//!     disk full v   │ space freed
//!               Parked
//! ```
//!
//! Staging starts before resources are free, so that inputs arrive while other attempts run. A
//! worker keeps no journal: if it dies, its tasks are leased again. A lost link costs no work,
//! because the worker continues and reports later.
//!
//! The state machine does no IO. Its driver has a task runner for processes, sandboxes and files,
//! which carries out [`RunnerCommand`]s and answers with [`RunnerEvent`]s. An attempt that has been
//! handed to the runner is called an *execution*.
//!
//! An execution occupies a *slot*, a share of the worker's resources. Short executions may be
//! *queued* in a busy slot, where the runner starts them one after another without a further
//! command. A *parked* attempt waits for disk space without holding its inputs. A disk has
//! *stalled* if it has stopped responding. `muster-proto` defines the shared terms.
//!
//! # Where to change what
//!
//! - Downloading inputs: `staging.rs`.
//! - Starting attempts: `attempts.rs` and `slot_queue.rs`.
//! - CPUs, GPUs and counted resources: `devices.rs`, `topology.rs` and `binding.rs`.
//! - When a checkpoint is taken: `checkpoints.rs`.
//! - Handling a full disk: `full_disk.rs`.
//! - Handling a stalled disk: `stalls.rs`.
//! - Live output: `live_output.rs`.
//! - The reaction to SIGTERM: `drain` in `parent.rs`, and `held_results.rs`.

mod activity;
mod attempts;
pub mod binding;
mod checkpoints;
mod devices;
mod full_disk;
mod held_results;
mod live_output;
mod parent;
mod replaced_project;
mod runner;
mod slot_queue;
mod staging;
mod stalls;
mod topology;

pub use crate::topology::{Cpu, Pinning, Topology};
pub use runner::{
    CheckpointSettings, ExecutionId, OutputRead, RunnerCommand, RunnerEvent, StartExecution,
};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_bookkeeping::{
    Admission, Cache, FetchCompletion, Gates, Linger, Outbox, parent_link_status, send_now,
};
use muster_proto::counted::{Counted, CountedWorker};
use muster_proto::features::{FeaturedWorker, processor_level, within_offer};
use muster_proto::machine::{
    Deadline, FetchResult, Gate, Input, Machine, Never, Output, Relation, StoreEvent,
};
use muster_proto::outcome::{AttemptEnd, AttemptReport, RunResult};
use muster_proto::protection::Protection;
use muster_proto::served_people::ServedPeople;
use muster_proto::task::{FileRef, Template};
use muster_proto::wire::{CloseCode, Frame, Offer, StatusReply, TaskCounts};
use muster_proto::{
    AttemptId, Digest, Epoch, LinkId, Lsn, MasterId, Peer, Resources, TaskKey, TemplateId, Time,
};
use muster_sched::SmallMap;

use crate::attempts::{ActiveAttempt, StartPosition};
use crate::devices::Devices;
use crate::slot_queue::SlotQueues;

/// An effect that the worker asks its driver to perform.
pub type Effect = Output<Never, RunnerCommand>;

/// The settings of a worker.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// The worker's name, which is recorded in results.
    pub name: String,
    /// The host name, which is matched against the preferred hosts of tasks.
    pub host: String,
    /// The worker's total resources.
    pub shape: Resources,
    /// The maximum size of the cached files that no attempt currently needs.
    pub cache_bytes_max: u64,
    /// When the worker exits on its own, if it has a time limit.
    pub ends: Option<Time>,
    /// The users whose tasks the worker may run.
    pub people: ServedPeople,
    /// The features that the worker offers to tasks.
    pub features: BTreeSet<String>,
}

/// The state machine of a worker.
#[derive(Debug)]
pub struct Worker {
    config: WorkerConfig,
    parent: Option<ParentLink>,
    has_lost_parent: bool,
    /// The settings that groups of tasks share, such as their command and resources.
    templates: BTreeMap<(MasterId, TemplateId), Arc<Template>>,
    /// The highest epoch seen from each master, and when it was first seen. A master's epoch
    /// increases when it restarts or a standby takes over.
    epochs: SmallMap<MasterId, (Epoch, Time)>,
    attempts: BTreeMap<TaskKey, Box<ActiveAttempt>>,
    /// Staged attempts that wait for resources, in the order in which they start.
    waiting: BTreeSet<StartPosition>,
    slots: SlotQueues,
    devices: Devices,
    /// The inputs of queued executions that the worker has abandoned. The inputs stay pinned in the
    /// cache, because the runner may start such an execution before it gets the command to kill it.
    abandoned_inputs: BTreeMap<ExecutionId, Vec<FileRef>>,
    /// Abandoned attempts that are being killed and that run in place: in the user's directory
    /// instead of a sandbox. They are remembered because the parent must still learn if two
    /// attempts used that directory at the same time.
    abandoned_in_place: BTreeMap<ExecutionId, AttemptId>,
    holds: held_results::Holds,
    /// Results that the parent has not acknowledged.
    results: BTreeMap<AttemptId, Arc<RunResult>>,
    cache: Cache,
    /// Admits attempts to staging while their inputs fit on the disk, and parks the others.
    admission: Admission<StartPosition>,
    /// The first parked attempt, and when to give it back to the parent.
    parked_until: Option<(TaskKey, Time)>,
    /// The number of consecutive executions that found the disk full while running alone.
    full_disk_retries: u32,
    /// The task whose execution last found the disk full. While this is set, no executions are
    /// queued in slots.
    task_short_of_space: Option<TaskKey>,
    /// The bytes of input files that each slot has copied from the cache and keeps for later tasks,
    /// by slot number.
    copy_bytes_by_slot: BTreeMap<u32, u64>,
    /// The limit on concurrent executions. It is `usize::MAX` unless the disk was full.
    concurrent_max: usize,
    /// Executions that have ended with a result, even a failure, since `concurrent_max` last
    /// changed.
    successes: usize,
    /// No execution starts before this time. Set when an execution finds the disk full while
    /// running alone.
    paused_until: Time,
    /// The number of attempts accepted so far, used to order them by arrival.
    accepted_count: u64,
    outbox: Outbox,
    is_draining: bool,
    /// See [`Worker::with_hard_disk_limit`].
    input_bytes_max: Option<u64>,
    /// Whether the worker finishes its attempts and takes no others, in order to change its parent.
    is_changing_parent: bool,
    is_stalled: bool,
    /// The masters that have been this worker's parent, used to detect a recreated project.
    direct_masters: replaced_project::DirectMasters,
    /// How well this worker shields private keys from tasks, as reported to its parent.
    /// `None` if the worker trusts everybody.
    protection: Option<Protection>,
    search_paths_hash: u64,
    /// Activity reports. `None` if nothing displays them, as in simulations.
    activity: Option<Box<activity::ActivityReports>>,
    /// Delays messages to the parent while the worker is busy, so that they are sent in batches.
    linger: Linger,
    /// Whether a report in `outbox` must be sent without delay, because other tasks depend on its
    /// result.
    has_urgent_report: bool,
    /// Whether there is pending work for the next tick.
    needs_tick: bool,
}

#[derive(Debug)]
struct ParentLink {
    link: LinkId,
    peer: Peer,
}

impl Worker {
    /// Creates a worker whose store holds `files`.
    pub fn new(config: WorkerConfig, files: impl IntoIterator<Item = FileRef>) -> Self {
        Self {
            parent: None,
            has_lost_parent: false,
            templates: BTreeMap::new(),
            epochs: SmallMap::new(),
            attempts: BTreeMap::new(),
            waiting: BTreeSet::new(),
            slots: SlotQueues::new(config.shape),
            devices: Devices::new(config.shape.gpus),
            abandoned_inputs: BTreeMap::new(),
            abandoned_in_place: BTreeMap::new(),
            holds: held_results::Holds::default(),
            results: BTreeMap::new(),
            admission: Admission::default(),
            parked_until: None,
            full_disk_retries: 0,
            task_short_of_space: None,
            copy_bytes_by_slot: BTreeMap::new(),
            concurrent_max: usize::MAX,
            successes: 0,
            paused_until: Time(0),
            cache: Cache::new(config.cache_bytes_max, files),
            accepted_count: 0,
            outbox: Outbox::default(),
            is_draining: false,
            input_bytes_max: None,
            is_changing_parent: false,
            is_stalled: false,
            direct_masters: replaced_project::DirectMasters::default(),
            protection: None,
            search_paths_hash: 0,
            activity: None,
            linger: Linger::default(),
            has_urgent_report: false,
            needs_tick: false,
            config,
        }
    }

    /// Returns whether the worker has no attempts, executions, results or pinned files.
    pub fn is_idle(&self) -> bool {
        self.attempts.is_empty()
            && self.slots.is_empty()
            && self.results.is_empty()
            && self.cache.pinned_count() == 0
    }

    /// Returns whether the worker has finished the work of the master that is its parent.
    ///
    /// Results of other projects do not count. That master never acknowledges them, so they need
    /// another parent.
    pub fn is_done_with_master(&self) -> bool {
        let master = self.direct_masters.last_id();
        self.attempts.is_empty()
            && self.slots.is_empty()
            && self.results.keys().all(|attempt| Some(attempt.key.master) != master)
    }

    /// Returns whether the worker holds results that its parent has not acknowledged.
    pub fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    /// Sets whom the worker trusts. It refuses other people's tasks unless it can confine them.
    #[must_use]
    pub fn with_protection(mut self, protection: Option<Protection>) -> Self {
        self.protection = protection;
        self
    }

    /// Sets a hash of the worker's Unix user and search paths, such as `PATH`. The hash tells the
    /// parent whether two workers on one host may find different programs.
    #[must_use]
    pub fn with_search_paths(mut self, hash: u64) -> Self {
        self.search_paths_hash = hash;
        self
    }

    /// Sets the worker's counted resources, which are named quantities such as licences.
    #[must_use]
    pub fn with_resources(mut self, counted: Counted) -> Self {
        self.devices.counted = counted;
        self
    }

    /// Sets the numbers of the signals on which the worker shuts down. They may reach its tasks
    /// first.
    #[must_use]
    pub fn with_shutdown_signals(mut self, signals: Vec<i32>) -> Self {
        self.holds.shutdown_signals = signals;
        self
    }

    /// Tells the worker that it runs inside a batch job, which may end at any time.
    #[must_use]
    pub fn in_batch_job(mut self) -> Self {
        self.holds.is_in_job = true;
        self
    }

    /// Makes a task fail at once if its inputs exceed `bytes`. This is for a worker that would be
    /// killed before its disk is full.
    #[must_use]
    pub fn with_hard_disk_limit(mut self, bytes: Option<u64>) -> Self {
        self.input_bytes_max = bytes;
        self
    }

    /// Sets the CPUs to which tasks may be pinned.
    #[must_use]
    pub fn with_topology(mut self, topology: Topology) -> Self {
        self.devices.set_topology(topology);
        self
    }

    /// Returns whether the worker is connected to a parent.
    pub fn has_parent(&self) -> bool {
        self.parent.is_some()
    }

    /// Returns whether a connection to a parent has ever ended.
    pub fn has_lost_parent(&self) -> bool {
        self.has_lost_parent
    }

    /// Returns the instruction set level of the worker's CPU, or 0 if it is unknown.
    pub fn processor_level(&self) -> u8 {
        processor_level(&self.config.features)
    }

    /// Returns whether the worker is draining and has no executions or unacknowledged results left.
    pub fn is_drained(&self) -> bool {
        self.is_draining && self.slots.is_empty() && self.results.is_empty() && !self.needs_tick
    }

    /// Returns whether the worker has ended its last attempt, and takes no other.
    pub fn has_stopped_working(&self) -> bool {
        self.is_draining && self.attempts.is_empty() && self.slots.is_empty()
    }

    /// Handles the tick that follows a batch of inputs: starts executions, sends reports and evicts
    /// files.
    fn handle_tick(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.needs_tick = false;
        self.release_results(now);
        self.admit_parked(out);
        self.start_executions(now, out);
        self.return_parked(now);
        let is_busy = !self.slots.is_empty() || !self.waiting.is_empty();
        let may_wait = !std::mem::take(&mut self.has_urgent_report) && is_busy;
        if self.outbox.is_empty() {
            self.linger.end();
        } else if self.linger.is_over(now, self.outbox.report_count()) || !may_wait {
            self.linger.end();
            // The worker has no journal, so messages need not wait for any record.
            let gates = Gates { recorded: Lsn(0), assigned: Lsn(0) };
            self.outbox.flush(gates, out);
        }
        self.report_activity_if_due(now, out);
        out.extend(self.cache.evict().into_iter().map(delete_file));
    }

    fn handle_frame(&mut self, now: Time, link: LinkId, frame: Frame, out: &mut Vec<Effect>) {
        if let Frame::Status(_) = frame {
            return out.push(send_now(link, self.status()));
        }
        if self.link() != Some(link) {
            return out.push(Output::Close { link, code: CloseCode::WrongRole });
        }
        self.handle_parent_frame(now, link, frame, out);
    }

    fn handle_parent_frame(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Frame,
        out: &mut Vec<Effect>,
    ) {
        match frame {
            Frame::Assign(assign) => self.accept_assignment(now, link, assign, out),
            Frame::CopyStarted(copy) => self.handle_copied_master(now, link, copy, out),
            Frame::Ack(ack) => self.release_acknowledged(&ack),
            Frame::Cancel(cancel) => self.cancel_attempts(&cancel, out),
            Frame::Stop(stop) => self.stop_attempts(&stop, out),
            Frame::Vacate(vacate) => self.vacate_attempts(&vacate, out),
            Frame::Revise(revise) => self.revise_attempts(&revise, out),
            Frame::Recall(recall) => self.return_waiting(&recall, out),
            Frame::RetireTemplates(retire) => self.retire_templates(&retire),
            Frame::ReadOutput(read) => self.read_output(now, link, read, out),
            // Nothing needs to be retained, because the parent fetches all of a worker's result
            // files.
            Frame::RetainFiles(_) => {}
            Frame::Hello(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::FindData(_)
            | Frame::FoundData(_)
            | Frame::MasterProcess(_)
            | Frame::ProjectInfo(_)
            | Frame::Follow(_)
            | Frame::Activity(_)
            | Frame::Inspect(_)
            | Frame::InspectReply(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::Offer(_)
            | Frame::Reports(_)
            | Frame::Inventory(_)
            | Frame::Started(_)
            | Frame::Speculate(_)
            | Frame::TimeLeft(_)
            | Frame::Backlog(_)
            | Frame::Addresses(_)
            | Frame::JobEnded(_)
            | Frame::Pools(_)
            | Frame::PoolCapacity(_)
            | Frame::Demand(_)
            | Frame::RaiseEpoch(_)
            | Frame::DescribeQueue(_)
            | Frame::QueueInfo(_)
            | Frame::QueryStates(_)
            | Frame::QuerySubmit(_)
            | Frame::SubmitInfo(_)
            | Frame::KeyedTasks(_)
            | Frame::ReleaseKeys(_)
            | Frame::KeysReleased(_)
            | Frame::RetryChanged(_)
            | Frame::ForgetSite(_)
            | Frame::Reserve(_)
            | Frame::WithdrawReserves(_)
            | Frame::UpdateTasks(_)
            | Frame::Updated(_)
            | Frame::UsageRows(_)
            | Frame::CallingTask(_)
            | Frame::WriteData(_)
            | Frame::DataWritten(_)
            | Frame::DataPaths(_)
            | Frame::TaskStates(_)
            | Frame::Submit(_)
            | Frame::Submitted(_)
            | Frame::Watch(_)
            | Frame::Outcomes(_)
            | Frame::Delivered(_)
            | Frame::CancelTasks(_)
            | Frame::StopTasks(_)
            | Frame::RetryTasks(_)
            | Frame::CancelWaiting(_)
            | Frame::Retried(_)
            | Frame::Drains(_)
            | Frame::Cancelled(_)
            | Frame::Status(_)
            | Frame::StatusReply(_)
            | Frame::Explain(_)
            | Frame::ExplainReply(_)
            | Frame::ReadOutputReply(_) => {
                out.push(Output::Close { link, code: CloseCode::Protocol })
            }
        }
    }

    /// Returns the link to the parent, if it is connected.
    fn link(&self) -> Option<LinkId> {
        self.parent.as_ref().map(|parent| parent.link)
    }

    fn status(&self) -> StatusReply {
        let attempt_count = self.attempts.len() as u64;
        let result_count = self.results.len() as u64;
        let leased = self.slots.running_count() as u64;
        let tasks = TaskCounts {
            submitted: attempt_count + result_count,
            waiting: attempt_count - leased,
            leased,
            accounted: result_count,
            delivered: 0,
            undelivered: result_count,
            attempts: self.accepted_count,
        };
        let parent = self.parent.iter();
        StatusReply {
            tasks: Box::new(tasks),
            links: parent.map(|parent| parent_link_status(&parent.peer)).collect(),
            cache: Box::new(self.cache.status()),
            protection: self.protection.iter().map(|own| (own.clone(), 1)).collect(),
            ..StatusReply::default()
        }
    }

    /// Sends the worker's resources to the parent. A worker that is leaving offers none.
    fn send_offer(&self, link: LinkId, out: &mut Vec<Effect>) {
        let is_leaving = self.is_draining || self.is_changing_parent;
        // Foremen send offers too, so an entry has a number of workers. Here it is always 1.
        let shapes = if is_leaving { Vec::new() } else { vec![(self.config.shape, 1)] };
        let host = self.config.host.clone();
        let processor_level = processor_level(&self.config.features);
        // An offer lists workers with features, and workers with counted resources, separately.
        let featured = FeaturedWorker {
            features: self.config.features.clone(),
            shape: self.config.shape,
            counted: self.devices.counted.clone(),
        };
        let has_features = !is_leaving && !featured.features.is_empty();
        let counted =
            CountedWorker { shape: self.config.shape, counted: self.devices.counted.clone() };
        let has_counted = !is_leaving && !counted.counted.is_empty();
        let offer = Offer {
            counted: Vec::from_iter(has_counted.then_some((counted, 1))),
            featured: within_offer(has_features.then_some(&featured)).cloned().collect(),
            host,
            shapes,
            processor_level,
            sites: Vec::new(),
            protection: self.protection.iter().map(|own| (own.clone(), 1)).collect(),
            is_disk_full: false,
            is_stalled: self.is_stalled,
            search_paths: self.search_paths_hash,
            reserve: None,
            holds_results: self.holds.is_in_job,
        };
        out.push(send_now(link, offer));
    }

    fn disconnect(&mut self, link: LinkId) {
        if self.link() == Some(link) {
            self.parent = None;
            self.has_lost_parent = true;
            self.cache.disconnect(link);
            self.outbox.disconnect(link);
        }
    }

    /// Handles a completed or failed fetch.
    fn finish_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        // If no space can be freed, count the fetch as failed, so that the attempt moves to another
        // worker.
        let cannot_free_space = result == FetchResult::DiskFull && !self.park_all_but_first(out);
        let effective_result = if cannot_free_space { FetchResult::Failed } else { result };
        match self.cache.finish_fetch(link, digest, effective_result) {
            FetchCompletion::Stored(tasks) => {
                let bytes = self.cache.bytes_of(digest).unwrap_or_default();
                self.admission.raise_limit(self.cache.bytes_needed(), bytes);
                tasks.into_iter().for_each(|key| self.add_input(key));
            }
            FetchCompletion::Retry(_) => out.extend(self.cache.fetch_from(link, digest)),
            FetchCompletion::Failed(tasks) => {
                tasks.into_iter().for_each(|key| self.fail_input(key, digest, result))
            }
            FetchCompletion::Ignored => {}
        }
        if result == FetchResult::DiskFull && self.cache.bytes_of(digest).is_none() {
            // Nothing needs the file any more, so delete the partial download.
            out.push(delete_file(digest));
        }
    }

    /// Refetches the needed files that are missing or damaged in the store.
    fn replace_missing_inputs(&mut self, digests: &[Digest], out: &mut Vec<Effect>) {
        for digest in digests {
            self.cache.replace_missing(*digest, self.link(), out);
        }
    }

    /// Reports the end of an attempt to the parent. A result is kept until it is acknowledged.
    fn report(&mut self, attempt: AttemptId, end: AttemptEnd) {
        if let AttemptEnd::Ran(run_result) = &end {
            run_result.files().for_each(|file| self.cache.insert_pinned(file));
            // There can be an earlier result, because a foreman may assign the same attempt twice.
            if let Some(earlier) = self.results.insert(attempt, run_result.clone()) {
                earlier.files().for_each(|file| self.cache.unpin(file.digest));
            }
        }
        if let Some(link) = self.link() {
            let AttemptId { key, attempt_no } = attempt;
            let report = AttemptReport { task: key.task, attempt_no, end };
            self.outbox.report(link, key.master, report);
        }
    }
}

/// Returns the effect that deletes a file.
fn delete_file(digest: Digest) -> Effect {
    Output::Forget { digest, gate: Gate::Now }
}

impl Machine for Worker {
    type Input = Input<RunnerEvent>;
    type Output = Effect;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match input {
            Input::Tick => return self.handle_tick(now, out),
            Input::LinkUp { link, peer, relation } => match relation {
                Relation::Parent => self.connect_parent(now, link, peer, out),
                Relation::Child => out.push(Output::Close { link, code: CloseCode::WrongRole }),
                Relation::User => {}
            },
            Input::LinkDown { link } => self.disconnect(link),
            Input::Frame { link, frame } => self.handle_frame(now, link, frame, out),
            Input::Fetched { link, digest, end } => self.finish_fetch(link, digest, end, out),
            // Partial downloads are of no use here, because an execution needs its inputs complete.
            Input::Arriving { .. } | Input::Announced { .. } => {}
            Input::Missed { digest } => self.replace_missing_inputs(&[digest], out),
            Input::Store(StoreEvent::Measured(space)) => self.set_space(now, space, out),
            Input::Store(StoreEvent::Stalls(stalls)) => self.set_stalls(now, stalls, out),
            Input::Store(StoreEvent::CleanRequested) => {
                self.delete_idle_files(out);
            }
            Input::Store(
                StoreEvent::SenderGone { .. }
                | StoreEvent::Saved(_)
                | StoreEvent::Loaded(..)
                | StoreEvent::Lost(_)
                | StoreEvent::Unreadable(_)
                | StoreEvent::Listed,
            ) => {}
            Input::Drain => self.drain(out),
            Input::Local(RunnerEvent::Ended { execution, end, missing_inputs }) => {
                self.replace_missing_inputs(&missing_inputs, out);
                self.finish_execution(now, execution, end, out);
            }
            Input::Local(RunnerEvent::CopiesKept { slot, bytes }) => {
                self.set_copies(slot, bytes, out);
            }
            Input::Local(RunnerEvent::ChangingParent(is_changing)) => {
                self.is_changing_parent = is_changing;
                self.link().into_iter().for_each(|link| self.send_offer(link, out));
            }
            Input::Local(RunnerEvent::JobUnusable) => self.start_nothing_more(out),
            Input::Local(RunnerEvent::EndMoved(ends)) => {
                self.config.ends = Some(ends);
                self.send_time_left(now, out);
            }
            Input::Local(RunnerEvent::OutputRead(read, result)) => {
                return self.answer_read(&read, result, out);
            }
        }
        self.needs_tick = true;
    }

    fn deadline(&self) -> Option<Deadline> {
        let tick = self
            .needs_tick
            .then_some(Deadline { at: Time(0), why: "a turn has something to hand out" });
        let is_paused = self.paused_until > Time(0) && !self.waiting.is_empty();
        let pause = is_paused
            .then_some(Deadline { at: self.paused_until, why: "a full disk may have room again" });
        let activity = self.activity.as_ref().and_then(|reports| reports.debounce.deadline());
        let parked =
            self.parked_until.map(|(_, at)| Deadline { at, why: "attempts without space go back" });
        let deadlines =
            [tick.or(self.linger.deadline()), pause, parked, activity, self.holds.deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn check(&self) {
        self.cache.check();
        self.check_attempts();
    }
}
