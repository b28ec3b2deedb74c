//! Serves one of a worker's slots. This module starts the supervisor, and relays requests and
//! results.
//!
//! Several functions return `io::Result<Result<(), RunnerGone>>`. The outer error means that the
//! supervisor has failed and must be replaced. The inner error means that the worker has stopped.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use muster_executor::{
    Confinement, Decoder, ExecutionSpec, ExitReason, FinishedExecution, ForkServer, FromSupervisor,
    SharedSpec, ToSupervisor, UserNamespace, encode,
};
use muster_host::runtime::ThreadPool;
use muster_proto::Digest;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::InputFile;
use muster_store::is_full;
use muster_transfer::store_handle::{StoreHandle, StoreResult};
use muster_worker::{ExecutionId, RunnerEvent};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::overlay::{KnownConfinements, OverlayRule};
use super::owned_job::{JobCondition, OwnedJob};
use super::slot_requests::SlotRequests;
use super::translate::attempt_end;

/// Size of the buffer for reading from a supervisor. A typical result takes a few hundred bytes.
const READ_BYTES: usize = 16 << 10;
/// Maximum total size of the small outputs that one execution returns in memory. Further outputs
/// are stored as separate files.
const SMALL_OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// The async task that serves one slot.
pub(super) struct SlotTask {
    pub(super) number: u32,
    pub(super) fork_server: Arc<ForkServer>,
    pub(super) requests: SlotRequests,
    pub(super) finished_executions: mpsc::Sender<ExecutionId>,
    pub(super) event_sender: mpsc::Sender<RunnerEvent>,
    pub(super) overlay: OverlayRule,
    pub(super) owned_job: Option<Arc<OwnedJob>>,
    pub(super) threads: ThreadPool,
    pub(super) store: StoreHandle,
    pub(super) confinements: KnownConfinements,
}

/// The connection to the supervisor of a slot.
struct SupervisorConnection {
    stream: UnixStream,
    /// Identifies the fork server that forked this supervisor.
    fork_server_id: u32,
    confinement: Confinement,
    /// Whether the supervisor has a user namespace only to mount inputs as an overlay file system.
    is_for_overlay: bool,
    /// A pending execution that needs a supervisor with a different namespace.
    deferred_execution: Option<ToSupervisor>,
    decoder: Decoder,
    buffer: Vec<u8>,
    /// Buffer for encoded requests.
    frame: Vec<u8>,
    /// The settings that consecutive executions share, as last sent to the supervisor. They are
    /// only resent when they change.
    shared: Arc<SharedSpec>,
    /// Executions that the supervisor was given and has not reported as finished.
    executions: VecDeque<AssignedExecution>,
    /// Whether storing an execution's small outputs has failed. The execution's `Finished` message,
    /// which comes next, then gets the exit reason `DiskFull`.
    has_lost_outputs: bool,
}

struct AssignedExecution {
    execution: ExecutionId,
    inputs: Vec<InputFile>,
}

/// The task runner was dropped, so results can no longer be delivered.
struct RunnerGone;

impl SlotTask {
    /// Serves the slot until the task runner is dropped. Every execution is reported as ended,
    /// whatever happens to its supervisor.
    pub(super) async fn serve(mut self) {
        let mut supervisor: Option<SupervisorConnection> = None;
        loop {
            let deferred =
                supervisor.as_mut().and_then(|connection| connection.deferred_execution.take());
            let result = match (&mut supervisor, deferred) {
                (_, Some(request)) => {
                    supervisor = None;
                    self.start_supervisor(&mut supervisor, request).await
                }
                (Some(connection), None) => self.exchange(connection).await,
                (None, None) => match self.requests.recv().await {
                    Some(ToSupervisor::Execute(execution)) => {
                        self.start_supervisor(&mut supervisor, ToSupervisor::Execute(execution))
                            .await
                    }
                    // Ignore these requests, because the execution that they refer to is already
                    // over.
                    Some(
                        ToSupervisor::Shared(_)
                        | ToSupervisor::Cancel { .. }
                        | ToSupervisor::Stop { .. }
                        | ToSupervisor::Extend { .. }
                        | ToSupervisor::Recall { .. }
                        | ToSupervisor::DropIdleCopies,
                    ) => {
                        continue;
                    }
                    None => return,
                },
            };
            match result {
                Ok(Ok(())) => {}
                Ok(Err(RunnerGone)) => return,
                Err(error) => {
                    let Some(SupervisorConnection { executions, fork_server_id, .. }) =
                        supervisor.take()
                    else {
                        continue;
                    };
                    let loss = self.diagnose_supervisor_death(fork_server_id).await;
                    tracing::warn!(slot = self.number, lost = executions.len(), %loss, %error, "a slot supervisor died");
                    let condition = match self.owned_job {
                        Some(_) => JobCondition::Spent,
                        None => JobCondition::Usable,
                    };
                    self.end_job_unless_usable(condition).await;
                    if self.report_lost(executions, loss).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Starts a supervisor and gives it its first execution. If that fails, the execution is
    /// reported as lost.
    async fn start_supervisor(
        &mut self,
        supervisor: &mut Option<SupervisorConnection>,
        request: ToSupervisor,
    ) -> io::Result<Result<(), RunnerGone>> {
        let namespace = self.namespace_for(&request);
        let namespace = namespace.unwrap_or(UserNamespace::AsConfigured);
        match self.connect(namespace).await {
            Ok((stream, fork_server_id, confinement)) => {
                self.confinements.record(namespace, confinement);
                // A supervisor keeps copies of inputs for later executions. A new supervisor
                // removes its predecessor's copies, so report that they now take 0 bytes.
                self.report_copy_bytes(0).await;
                let connection = supervisor.insert(SupervisorConnection {
                    stream,
                    fork_server_id,
                    confinement,
                    is_for_overlay: namespace == UserNamespace::ForOverlay
                        && confinement == Confinement::UserNamespace,
                    deferred_execution: None,
                    decoder: Decoder::default(),
                    buffer: vec![0; READ_BYTES],
                    frame: Vec::new(),
                    shared: Arc::default(),
                    executions: VecDeque::new(),
                    has_lost_outputs: false,
                });
                connection.send(request, &self.store).await?;
                self.handle_messages(connection).await
            }
            Err(error) => {
                tracing::warn!(slot = self.number, %error, "a slot supervisor cannot be started; an attempt is lost");
                let ToSupervisor::Execute(execution) = request else {
                    return Ok(Ok(()));
                };
                let assigned = AssignedExecution {
                    execution: ExecutionId(execution.execution_id),
                    inputs: Vec::new(),
                };
                let loss = if is_full(&error) { Loss::DiskFull } else { Loss::HostFault };
                Ok(self.report_lost(VecDeque::from([assigned]), loss).await)
            }
        }
    }

    async fn report_copy_bytes(&self, bytes: u64) {
        let slot = self.number;
        // Ignore the error, which means that the worker has stopped.
        (self.event_sender.send(RunnerEvent::CopiesKept { slot, bytes }).await).ok();
    }

    /// Waits for either a request to forward to the supervisor or a message from it, and handles
    /// that.
    async fn exchange(
        &mut self,
        connection: &mut SupervisorConnection,
    ) -> io::Result<Result<(), RunnerGone>> {
        tokio::select! {
            read = connection.stream.read(&mut connection.buffer) => {
                let read = read?;
                if read == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                connection.decoder.push(&connection.buffer[..read]);
            }
            request = self.requests.recv() => {
                let Some(request) = request else { return Ok(Err(RunnerGone)) };
                let must_replace = connection.executions.is_empty()
                    && self.needs_new_supervisor(connection, &request);
                if must_replace {
                    connection.deferred_execution = Some(request);
                    return Ok(Ok(()));
                }
                connection.send(request, &self.store).await?;
            }
        }
        self.handle_messages(connection).await
    }

    /// Handles the messages that have arrived from the supervisor.
    async fn handle_messages(
        &mut self,
        connection: &mut SupervisorConnection,
    ) -> io::Result<Result<(), RunnerGone>> {
        while let Some(message) = connection.decoder.next_message().map_err(io::Error::other)? {
            match message {
                FromSupervisor::SmallOutputs(files) => {
                    let results = self.store.store_small(files).await;
                    connection.has_lost_outputs =
                        results.iter().any(|result| *result != StoreResult::Stored);
                }
                FromSupervisor::Finished(mut finished) => {
                    if std::mem::take(&mut connection.has_lost_outputs) {
                        finished.reason = ExitReason::DiskFull;
                    }
                    let Some(assigned) =
                        connection.remove_execution(ExecutionId(finished.execution_id))
                    else {
                        return Err(io::Error::other(
                            "the slot supervisor reported the end of an unknown run",
                        ));
                    };
                    let (finished, condition) =
                        self.check_job(finished, &connection.shared).await?;
                    self.end_job_unless_usable(condition).await;
                    let (mut end, missing_inputs) = attempt_end(*finished, &assigned.inputs);
                    if condition == JobCondition::LostNode {
                        end = Some(AttemptEnd::Lost(Loss::Evicted));
                    }
                    if let Some(AttemptEnd::Ran(run_result)) = &mut end
                        && connection.is_for_overlay
                        && run_result.result.is_err()
                    {
                        Arc::make_mut(run_result).failed_in_user_namespace = true;
                    }
                    if self.report(assigned.execution, end, missing_inputs).await.is_err() {
                        return Ok(Err(RunnerGone));
                    }
                }
                FromSupervisor::CopiesKept(bytes) => self.report_copy_bytes(bytes).await,
                FromSupervisor::Refused(reason) => return Err(io::Error::other(reason)),
                FromSupervisor::Ready(_) => {}
            }
        }
        Ok(Ok(()))
    }

    /// Returns `finished`, and the condition in which it has left the job that the worker owns.
    async fn check_job(
        &self,
        finished: Box<FinishedExecution>,
        shared: &Arc<SharedSpec>,
    ) -> io::Result<(Box<FinishedExecution>, JobCondition)> {
        let Some(job) = self.owned_job.clone() else {
            return Ok((finished, JobCondition::Usable));
        };
        let shared = Arc::clone(shared);
        let check = move || {
            let condition = job.condition_after(&finished, &shared);
            (finished, condition)
        };
        Ok(self.threads.run(check).await?)
    }

    /// Keeps further executions out of an unusable job. The worker exits after the last one.
    async fn end_job_unless_usable(&self, condition: JobCondition) {
        if condition != JobCondition::Usable {
            // Ignore the error, which means that the worker has stopped.
            self.event_sender.send(RunnerEvent::JobUnusable).await.ok();
        }
    }

    /// Reports the executions of a dead supervisor as lost. Any of them may have started, or ended
    /// without a report.
    async fn report_lost(
        &mut self,
        executions: VecDeque<AssignedExecution>,
        loss: Loss,
    ) -> Result<(), RunnerGone> {
        for assigned in executions {
            let lost = Some(AttemptEnd::Lost(loss));
            self.report(assigned.execution, lost, Vec::new()).await?;
        }
        Ok(())
    }

    async fn report(
        &mut self,
        execution: ExecutionId,
        end: Option<AttemptEnd>,
        missing_inputs: Vec<Digest>,
    ) -> Result<(), RunnerGone> {
        self.finished_executions.send(execution).await.map_err(|_| RunnerGone)?;
        let ended = RunnerEvent::Ended { execution, end, missing_inputs };
        self.event_sender.send(ended).await.map_err(|_| RunnerGone)
    }

    /// Determines why a supervisor died: `DiskFull` or `HostFault` if the host has a problem, and
    /// otherwise `WorkerFault`, which the task may have caused.
    async fn diagnose_supervisor_death(&self, fork_server_id: u32) -> Loss {
        let fork_server = Arc::clone(&self.fork_server);
        match self
            .threads
            .run(move || fork_server.check_host(fork_server_id))
            .await
            .unwrap_or(Ok(()))
        {
            Err(error) if is_full(&error) => Loss::DiskFull,
            Err(_) => Loss::HostFault,
            Ok(()) => Loss::WorkerFault,
        }
    }

    fn namespace_for(&self, request: &ToSupervisor) -> Option<UserNamespace> {
        let ToSupervisor::Execute(execution) = request else {
            return None;
        };
        Some(self.overlay.namespace_for(execution))
    }

    /// Returns whether `request` needs a supervisor with a different user namespace setting.
    fn needs_new_supervisor(
        &mut self,
        connection: &SupervisorConnection,
        request: &ToSupervisor,
    ) -> bool {
        let current = connection.confinement;
        (self.namespace_for(request))
            .is_some_and(|namespace| self.confinements.needs_new_supervisor(namespace, current))
    }

    /// Starts a supervisor. Returns its socket, the id of its fork server, and its confinement.
    async fn connect(
        &self,
        namespace: UserNamespace,
    ) -> io::Result<(UnixStream, u32, Confinement)> {
        let fork_server = Arc::clone(&self.fork_server);
        let number = self.number;
        let link =
            self.threads.run(move || fork_server.start_supervisor(number, namespace)).await??;
        link.stream.set_nonblocking(true)?;
        Ok((UnixStream::from_std(link.stream)?, link.server_generation, link.confinement))
    }
}

/// Returns all files that an execution reads from the store.
fn all_inputs(execution: &ExecutionSpec) -> Vec<InputFile> {
    let packs = execution.made_inputs.iter().filter_map(|input| input.pack.as_ref());
    let checkpoint_files = execution.checkpoint.iter().flat_map(|spec| spec.previous.all_files());
    execution
        .inputs
        .iter()
        .chain(&execution.software)
        .chain(packs)
        .chain(checkpoint_files)
        .cloned()
        .collect()
}

impl SupervisorConnection {
    async fn send(&mut self, mut request: ToSupervisor, store: &StoreHandle) -> io::Result<()> {
        self.frame.clear();
        if let ToSupervisor::Execute(execution) = &request
            && !Arc::ptr_eq(&execution.shared, &self.shared)
        {
            self.shared = Arc::clone(&execution.shared);
            encode(&ToSupervisor::Shared(Arc::clone(&execution.shared)), &mut self.frame);
        }
        if let ToSupervisor::Execute(execution) = &mut request {
            let inputs = all_inputs(execution);
            let locate = |input: &InputFile| {
                Some((input.file.digest, store.contents().locate(input.file.digest)?))
            };
            execution.small_inputs = inputs.iter().filter_map(locate).collect();
            execution.small_output_bytes_max = SMALL_OUTPUT_BYTES_MAX;
            self.executions.push_back(AssignedExecution {
                execution: ExecutionId(execution.execution_id),
                inputs,
            });
        }
        encode(&request, &mut self.frame);
        // Keep reading while writing. A supervisor does not read while it sends outputs, so the two
        // sides could otherwise deadlock.
        let (mut reader, mut writer) = self.stream.split();
        let mut write = std::pin::pin!(writer.write_all(&self.frame));
        loop {
            tokio::select! {
                biased;
                written = &mut write => return written,
                Ok(read @ 1..) = reader.read(&mut self.buffer) => self.decoder.push(&self.buffer[..read]),
            }
        }
    }

    fn remove_execution(&mut self, execution: ExecutionId) -> Option<AssignedExecution> {
        let index = self.executions.iter().position(|assigned| assigned.execution == execution)?;
        self.executions.remove(index)
    }
}
