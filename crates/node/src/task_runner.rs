//! Executes task attempts for a worker's state machine, and reports their results.
//!
//! Attempts run in slots. Each slot consists of a supervisor process and an async task that talks
//! to the supervisor. Slots are added whenever none is idle, and are never removed. The state
//! machine limits the number of attempts, so the task runner needs no limit of its own. If a
//! supervisor dies, its slot starts a new supervisor for the next attempt.

mod gpus;
mod left_results;
mod overlay;
mod owned_job;
mod parallel_programs;
mod protected_tasks;
mod slot;
mod translate;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use muster_executor::{ForkServer, SharedSpec, ToSupervisor};
use muster_proto::Resources;
use muster_proto::task::Template;
use muster_proto::wire::{OutputChunk, OutputUnavailable};
use muster_transfer::StoreHandle;
use muster_transport::runtime::ThreadPool;
use muster_transport::tasks::Tasks;
use muster_worker::{OutputRead, RunId, RunnerCommand, RunnerEvent, StartRun};
use tokio::sync::mpsc;

use crate::driver::LocalEffects;

pub use gpus::Gpus;
pub(crate) use left_results::RESULTS_DIR;
pub use left_results::read_left_results;
pub use muster_executor::file_access;
pub use overlay::{Overlay, OverlayRule};
pub use owned_job::OwnedJob;
pub use protected_tasks::TaskProtection;
pub use translate::{BaseEnv, EnvSource};

/// Capacity of a slot's request queue. The state machine queues up to 8 attempts in a slot, and
/// each can need three requests: start, recall (take back before it starts) and cancel. The queue
/// must hold twice those 24 requests, because the state machine may react to results and queue more
/// attempts before the slot has read the earlier requests.
const SLOT_REQUESTS_MAX: usize = 64;

/// Capacity of `TaskRunner::spec_cache`. It exceeds the usual number of active templates.
const SPEC_CACHE_MAX: usize = 16;

/// Executes the attempts of one worker.
#[derive(Debug)]
pub struct TaskRunner {
    fork_server: Arc<ForkServer>,
    base_env: BaseEnv,
    protection: Option<TaskProtection>,
    overlay: OverlayRule,
    gpus: Gpus,
    /// Threads for starting supervisors and reading live output, both of which can block on the
    /// disk.
    threads: ThreadPool,
    /// Cache of the settings that all runs of a task template share.
    spec_cache: VecDeque<CachedSpec>,
    store: StoreHandle,
    tasks: Tasks,
    slots: Vec<SlotHandle>,
    idle_slots: Vec<usize>,
    slot_by_run: BTreeMap<RunId, usize>,
    /// Runs that have finished. Slots report them here before they notify the state machine.
    finished_runs: mpsc::Receiver<RunId>,
    finished_sender: mpsc::Sender<RunId>,
    event_sender: mpsc::Sender<RunnerEvent>,
}

/// A slot, as the task runner sees it.
#[derive(Debug)]
struct SlotHandle {
    requests: mpsc::Sender<ToSupervisor>,
    /// The number of unfinished attempts in the slot, running or queued.
    unfinished_runs: usize,
    /// The GPUs of the slot's current attempts, or of its last attempt.
    gpus: Vec<u32>,
    /// The CPUs of the slot's current attempts, or of its last attempt.
    cpus: Vec<u32>,
}

/// A `SharedSpec`, with the template and the assigned resources from which it was built.
#[derive(Debug)]
struct CachedSpec {
    template: Arc<Template>,
    resources: Resources,
    gpus: Vec<u32>,
    cpus: Vec<u32>,
    spec: Arc<SharedSpec>,
}

impl TaskRunner {
    /// Creates a task runner that uses `fork_server` and reports results through `event_sender`.
    pub fn new(
        fork_server: ForkServer,
        base_env: BaseEnv,
        gpus: Gpus,
        store: StoreHandle,
        event_sender: mpsc::Sender<RunnerEvent>,
    ) -> Self {
        let (finished_sender, finished_runs) = mpsc::channel(muster_proto::limits::RUNS_MAX + 1);
        Self {
            fork_server: Arc::new(fork_server),
            base_env,
            protection: None,
            overlay: OverlayRule::NEVER,
            threads: ThreadPool::new("slots", 2),
            gpus,

            spec_cache: VecDeque::new(),
            store,
            tasks: Tasks::new(),
            slots: Vec::new(),
            idle_slots: Vec::new(),
            slot_by_run: BTreeMap::new(),
            finished_runs,
            finished_sender,
            event_sender,
        }
    }

    /// Limits the files that tasks can reach.
    #[must_use]
    pub fn with_protection(self, protection: Option<TaskProtection>) -> Self {
        Self { protection, ..self }
    }

    /// Sets when runs get an overlay mount for large inputs on a worker without root.
    #[must_use]
    pub fn with_overlay(self, overlay: OverlayRule) -> Self {
        Self { overlay, ..self }
    }

    fn start(&mut self, start: &StartRun) {
        while let Ok(run) = self.finished_runs.try_recv() {
            if let Some(slot) = self.slot_by_run.remove(&run) {
                self.slots[slot].unfinished_runs -= 1;
                if self.slots[slot].unfinished_runs == 0 {
                    self.idle_slots.push(slot);
                }
            }
        }
        // `start.after` names a run that this run should follow in the same slot. If there is no
        // such run or it has finished, any idle slot will do.
        let preceding = start.after.and_then(|preceding| self.slot_by_run.get(&preceding).copied());
        let slot =
            preceding.or_else(|| self.take_idle_slot(start)).unwrap_or_else(|| self.add_slot());
        let handle = &mut self.slots[slot];
        if handle.unfinished_runs == 0 {
            handle.gpus.clone_from(&start.gpus);
            handle.cpus.clone_from(&start.cpus);
        }
        handle.unfinished_runs += 1;
        self.slot_by_run.insert(start.run, slot);
        let shared = self.shared_spec(start, slot);
        let run = translate::run_spec(start, &self.base_env, shared);
        self.send_to_slot(slot, ToSupervisor::Run(Box::new(run)));
    }

    /// Takes an idle slot, preferring a slot whose last attempt used the GPUs and CPUs that `start`
    /// needs. Such a slot can reuse its function server.
    fn take_idle_slot(&mut self, start: &StartRun) -> Option<usize> {
        let last = self.idle_slots.len().checked_sub(1)?;
        let matching = self.idle_slots.iter().rposition(|slot| {
            self.slots[*slot].gpus == start.gpus && self.slots[*slot].cpus == start.cpus
        });
        Some(self.idle_slots.remove(matching.unwrap_or(last)))
    }

    /// Reads a running attempt's output on a thread, because the disk may be slow.
    fn read_live_output(&mut self, request: Box<OutputRead>) {
        let slot = self.slot_by_run.get(&request.run).copied();
        let fork_server = Arc::clone(&self.fork_server);
        let events = self.event_sender.clone();
        let threads = self.threads.clone();
        self.tasks.spawn("look", async move {
            let OutputRead { source, from, .. } = (*request).clone();
            let attempt_no = request.attempt.attempt_no;
            let read = threads.run(move || match slot {
                Some(slot) => fork_server.read_live_output(slot, &source, from),
                None => Err(io::ErrorKind::NotFound.into()),
            });
            let output = match read.await {
                Ok(Ok((at, bytes))) => Ok(OutputChunk { attempt_no, at, bytes }),
                Ok(Err(_)) | Err(_) => Err(OutputUnavailable::NoFile),
            };
            // Ignore the error, which means that the worker has stopped.
            events.send(RunnerEvent::OutputRead(request, output)).await.ok();
        });
    }

    /// Returns the cached or newly built `SharedSpec` for a run's template and resources.
    fn shared_spec(&mut self, start: &StartRun, slot: usize) -> Arc<SharedSpec> {
        let SlotHandle { gpus, cpus, .. } = &self.slots[slot];
        let is_same = |cached: &CachedSpec| {
            Arc::ptr_eq(&cached.template, &start.template)
                && cached.resources == start.resources
                && cached.gpus == *gpus
                && cached.cpus == *cpus
        };
        if let Some(cached) = self.spec_cache.iter().find(|cached| is_same(cached)) {
            return Arc::clone(&cached.spec);
        }
        // In a job of several nodes, the batch system assigns the GPUs.
        let variables = if self.base_env.owned_job.is_some() {
            Vec::new()
        } else {
            self.gpus.environment(gpus)
        };
        let shared = translate::shared_spec(start, &self.base_env, variables);
        let shared = Arc::new(SharedSpec {
            file_access: self
                .protection
                .as_ref()
                .and_then(|protection| protection.access_for(&start.template)),
            ..shared
        });
        if self.spec_cache.len() == SPEC_CACHE_MAX {
            self.spec_cache.pop_front();
        }
        self.spec_cache.push_back(CachedSpec {
            template: Arc::clone(&start.template),
            resources: start.resources,
            gpus: gpus.clone(),
            cpus: cpus.clone(),
            spec: Arc::clone(&shared),
        });
        shared
    }

    fn add_slot(&mut self) -> usize {
        let number = self.slots.len();
        let (requests, requests_receiver) = mpsc::channel(SLOT_REQUESTS_MAX);
        let slot = slot::SlotTask {
            number: u32::try_from(number).unwrap_or(u32::MAX),
            fork_server: Arc::clone(&self.fork_server),
            requests: requests_receiver,
            store: self.store.clone(),
            finished_runs: self.finished_sender.clone(),
            event_sender: self.event_sender.clone(),
            overlay: self.overlay,
            owned_job: self.base_env.owned_job.clone(),
            threads: self.threads.clone(),
            confinements: overlay::KnownConfinements::default(),
        };
        self.tasks.spawn("slot", slot.serve());
        self.slots.push(SlotHandle {
            requests,
            unfinished_runs: 0,
            gpus: Vec::new(),
            cpus: Vec::new(),
        });
        number
    }

    /// Sends a request to the slot of `run`. Ignored if the run has finished.
    fn send_to_run(&self, run: RunId, request: ToSupervisor) {
        if let Some(slot) = self.slot_by_run.get(&run) {
            self.send_to_slot(*slot, request);
        }
    }

    fn send_to_slot(&self, slot: usize, request: ToSupervisor) {
        if let Err(error) = self.slots[slot].requests.try_send(request) {
            tracing::error!(slot, %error, "a slot supervisor accepts no requests");
        }
    }
}

impl LocalEffects<RunnerCommand> for TaskRunner {
    fn perform(&mut self, effect: RunnerCommand) {
        match effect {
            RunnerCommand::Start(start) => self.start(&start),
            RunnerCommand::Recall(run) => {
                self.send_to_run(run, ToSupervisor::Recall { run_id: run.0 })
            }
            RunnerCommand::Kill(run, grace_max) => {
                let run_id = run.0;
                self.send_to_run(run, ToSupervisor::Cancel { run_id, grace_max });
            }
            RunnerCommand::Stop(run) => self.send_to_run(run, ToSupervisor::Stop { run_id: run.0 }),
            RunnerCommand::Extend(run, wall_max) => {
                self.send_to_run(run, ToSupervisor::Extend { run_id: run.0, wall_max })
            }
            RunnerCommand::ReadOutput(request) => self.read_live_output(request),
            RunnerCommand::FreeSpace => {
                for slot in &self.slots {
                    // Skip a slot whose queue is full. The next `FreeSpace` command reaches it.
                    slot.requests.try_send(ToSupervisor::DropIdleCopies).ok();
                }
            }
        }
    }
}
