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
mod shared_specs;
mod slot;
mod slot_requests;
mod translate;
mod variable_owners;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use muster_executor::{ForkServer, ToSupervisor};
use muster_host::runtime::ThreadPool;
use muster_host::tasks::Tasks;
use muster_proto::wire::{OutputChunk, OutputUnavailable};
use muster_transfer::StoreHandle;
use muster_worker::{ExecutionId, OutputRead, RunnerCommand, RunnerEvent, StartExecution};
use tokio::sync::mpsc;

use crate::driver::LocalEffects;
use shared_specs::{SpecCache, read_private_variables};
use slot_requests::{SlotRequest, SlotRequests};

pub use gpus::Gpus;
pub(crate) use left_results::RESULTS_DIR;
pub use left_results::read_left_results;
pub use muster_executor::file_access;
pub use overlay::{Overlay, OverlayRule};
pub use owned_job::OwnedJob;
pub use protected_tasks::{TaskProtection, allow_prolog_software};
pub use shared_specs::TaskSettings;
pub use translate::{BaseEnv, EnvSource};

/// Capacity of a slot's request queue. The state machine queues up to 8 attempts in a slot, and
/// each can need three requests: start, recall (take back before it starts) and cancel. The queue
/// must hold twice those 24 requests, because the state machine may react to results and queue more
/// attempts before the slot has read the earlier requests.
const SLOT_REQUESTS_MAX: usize = 64;

/// Executes the attempts of one worker.
#[derive(Debug)]
pub struct TaskRunner {
    fork_server: Arc<ForkServer>,
    settings: Arc<TaskSettings>,
    overlay: OverlayRule,
    gpus: Gpus,
    /// Threads for starting supervisors and reading live output, both of which can block on the
    /// disk.
    threads: ThreadPool,
    spec_cache: SpecCache,
    store: StoreHandle,
    tasks: Tasks,
    slots: Vec<SlotHandle>,
    idle_slots: Vec<usize>,
    slot_by_execution: BTreeMap<ExecutionId, usize>,
    /// Executions that have finished. Slots report them here before they notify the state machine.
    finished_executions: mpsc::Receiver<ExecutionId>,
    finished_sender: mpsc::Sender<ExecutionId>,
    event_sender: mpsc::Sender<RunnerEvent>,
}

/// A slot, as the task runner sees it.
#[derive(Debug)]
struct SlotHandle {
    requests: mpsc::Sender<SlotRequest>,
    /// The number of unfinished attempts in the slot, running or queued.
    unfinished_executions: usize,
    /// The GPUs of the slot's current attempts, or of its last attempt.
    gpus: Vec<u32>,
    /// The CPUs of the slot's current attempts, or of its last attempt.
    cpus: Vec<u32>,
}

impl TaskRunner {
    /// Creates a task runner that uses `fork_server` and reports results through `event_sender`.
    pub fn new(
        fork_server: ForkServer,
        settings: TaskSettings,
        gpus: Gpus,
        store: StoreHandle,
        event_sender: mpsc::Sender<RunnerEvent>,
    ) -> Self {
        let (finished_sender, finished_executions) =
            mpsc::channel(muster_proto::limits::RUNS_MAX + 1);
        Self {
            fork_server: Arc::new(fork_server),
            settings: Arc::new(settings),
            overlay: OverlayRule::NEVER,
            threads: ThreadPool::new("slots", 2),
            gpus,
            spec_cache: SpecCache::default(),
            store,
            tasks: Tasks::new(),
            slots: Vec::new(),
            idle_slots: Vec::new(),
            slot_by_execution: BTreeMap::new(),
            finished_executions,
            finished_sender,
            event_sender,
        }
    }

    /// Sets when executions get an overlay mount for large inputs on a worker without root.
    #[must_use]
    pub fn with_overlay(self, overlay: OverlayRule) -> Self {
        Self { overlay, ..self }
    }

    fn start(&mut self, start: &StartExecution) {
        while let Ok(execution) = self.finished_executions.try_recv() {
            if let Some(slot) = self.slot_by_execution.remove(&execution) {
                self.slots[slot].unfinished_executions -= 1;
                if self.slots[slot].unfinished_executions == 0 {
                    self.idle_slots.push(slot);
                }
            }
        }
        // `start.after` names an execution that this execution should follow in the same slot. If
        // there is no such execution or it has finished, any idle slot will do.
        let preceding =
            start.after.and_then(|preceding| self.slot_by_execution.get(&preceding).copied());
        let slot =
            preceding.or_else(|| self.take_idle_slot(start)).unwrap_or_else(|| self.add_slot());
        let handle = &mut self.slots[slot];
        if handle.unfinished_executions == 0 {
            handle.gpus.clone_from(&start.gpus);
            handle.cpus.clone_from(&start.cpus);
        }
        handle.unfinished_executions += 1;
        self.slot_by_execution.insert(start.execution, slot);
        let request = self.execute_request(start, slot);
        self.send_to_slot(slot, request);
    }

    /// Takes an idle slot, preferring a slot whose last attempt used the GPUs and CPUs that `start`
    /// needs. Such a slot can reuse its function server.
    fn take_idle_slot(&mut self, start: &StartExecution) -> Option<usize> {
        let last = self.idle_slots.len().checked_sub(1)?;
        let matching = self.idle_slots.iter().rposition(|slot| {
            self.slots[*slot].gpus == start.gpus && self.slots[*slot].cpus == start.cpus
        });
        Some(self.idle_slots.remove(matching.unwrap_or(last)))
    }

    /// Reads a running attempt's output on a thread, because the disk may be slow.
    fn read_live_output(&mut self, request: Box<OutputRead>) {
        let slot = self.slot_by_execution.get(&request.execution).copied();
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

    /// Returns the request that executes `start` in `slot`.
    fn execute_request(&mut self, start: &StartExecution, slot: usize) -> SlotRequest {
        let SlotHandle { gpus, cpus, .. } = &self.slots[slot];
        let entry = self.spec_cache.entry(start, gpus, cpus);
        // In a job of several nodes, the batch system assigns the GPUs.
        let owns_job = self.settings.base_env.owned_job.is_some();
        let gpu_variables = || if owns_job { Vec::new() } else { self.gpus.environment(gpus) };
        if start.template.private_variables.is_none() {
            entry.get_or_init(|| Arc::new(self.settings.shared_spec(start, gpu_variables())));
        }
        if let Some(shared) = entry.get() {
            let execution =
                translate::execution_spec(start, &self.settings.base_env, Arc::clone(shared));
            return SlotRequest::Ready(ToSupervisor::Execute(Box::new(execution)));
        }
        let gpu_variables = gpu_variables();
        let settings = Arc::clone(&self.settings);
        let threads = self.threads.clone();
        let mut start = start.clone();
        SlotRequest::Unprepared(Box::pin(async move {
            let template = Arc::clone(&start.template);
            if entry.get().is_none()
                && let Ok(Some(template)) =
                    threads.run(move || read_private_variables(&template)).await
            {
                start.template = Arc::new(template);
                entry.get_or_init(|| Arc::new(settings.shared_spec(&start, gpu_variables)));
            }
            let shared = entry.get().cloned().unwrap_or_default();
            let mut execution = translate::execution_spec(&start, &settings.base_env, shared);
            if let Some(in_place) = &mut execution.in_place {
                in_place.lacks_variables = entry.get().is_none();
            }
            ToSupervisor::Execute(Box::new(execution))
        }))
    }

    fn add_slot(&mut self) -> usize {
        let number = self.slots.len();
        let (requests, requests_receiver) = mpsc::channel(SLOT_REQUESTS_MAX);
        let slot = slot::SlotTask {
            number: u32::try_from(number).unwrap_or(u32::MAX),
            fork_server: Arc::clone(&self.fork_server),
            requests: SlotRequests::new(requests_receiver),
            store: self.store.clone(),
            finished_executions: self.finished_sender.clone(),
            event_sender: self.event_sender.clone(),
            overlay: self.overlay,
            owned_job: self.settings.base_env.owned_job.clone(),
            threads: self.threads.clone(),
            confinements: overlay::KnownConfinements::default(),
        };
        self.tasks.spawn("slot", slot.serve());
        self.slots.push(SlotHandle {
            requests,
            unfinished_executions: 0,
            gpus: Vec::new(),
            cpus: Vec::new(),
        });
        number
    }

    /// Sends a request to the slot of `execution`. Ignored if the execution has finished.
    fn send_to_execution(&self, execution: ExecutionId, request: ToSupervisor) {
        if let Some(slot) = self.slot_by_execution.get(&execution) {
            self.send_to_slot(*slot, SlotRequest::Ready(request));
        }
    }

    fn send_to_slot(&self, slot: usize, request: SlotRequest) {
        if let Err(error) = self.slots[slot].requests.try_send(request) {
            tracing::error!(slot, %error, "a slot supervisor accepts no requests");
        }
    }
}

impl LocalEffects<RunnerCommand> for TaskRunner {
    fn perform(&mut self, effect: RunnerCommand) {
        match effect {
            RunnerCommand::Start(start) => self.start(&start),
            RunnerCommand::Recall(execution) => self
                .send_to_execution(execution, ToSupervisor::Recall { execution_id: execution.0 }),
            RunnerCommand::Kill(execution, grace_max) => {
                let execution_id = execution.0;
                self.send_to_execution(execution, ToSupervisor::Cancel { execution_id, grace_max });
            }
            RunnerCommand::Stop(execution) => {
                self.send_to_execution(execution, ToSupervisor::Stop { execution_id: execution.0 })
            }
            RunnerCommand::Extend(execution, wall_max) => self.send_to_execution(
                execution,
                ToSupervisor::Extend { execution_id: execution.0, wall_max },
            ),
            RunnerCommand::ReadOutput(request) => self.read_live_output(request),
            RunnerCommand::FreeSpace => {
                for slot in &self.slots {
                    // Skip a slot whose queue is full. The next `FreeSpace` command reaches it.
                    slot.requests.try_send(SlotRequest::Ready(ToSupervisor::DropIdleCopies)).ok();
                }
            }
        }
    }
}
