//! Runs many workers in one process, for benchmarks. Instead of running a task's command, they
//! only wait for as long as the command would take.
//!
//! Each worker has a real state machine, driver, certificate and connections. The workers share one
//! store, and neither measure its disk nor renew their certificates.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_host::tasks::Tasks;
use muster_proto::outcome::{AttemptEnd, Loss, RunResult};
use muster_proto::wire::OutputUnavailable;
use muster_proto::{Resources, Role, Span};
use muster_transfer::StoreHandle;
use muster_transport::identity::Credentials;
use muster_worker::{ExecutionId, RunnerCommand, RunnerEvent, Worker, WorkerConfig};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::sleep;

use super::event_loop::Driver;
use super::{DriverConfig, LocalEffects, Parent, Parents};

/// Spawns a single-core worker as an async task in `tasks`. The worker treats the last argument of
/// each assigned command as a number of seconds to sleep.
pub fn start(tasks: &mut Tasks, credentials: Credentials, parent: SocketAddr, store: StoreHandle) {
    let name = credentials.peer().name.clone();
    let config = WorkerConfig {
        host: name.clone(),
        name,
        shape: Resources { memory_bytes: 1 << 30, disk_bytes: 1 << 40, ..Resources::cores(1) },
        cache_bytes_max: 1 << 30,
        ends: None,
        people: Default::default(),
        features: Default::default(),
    };
    let (results, local_inputs) = mpsc::channel(16);
    let setup = DriverConfig {
        clock: Clock::start(),
        credentials: Arc::new(credentials),
        journal: None,
        store,
        link_rate: None,
        parents: Parents::fixed(vec![Parent::at(parent, &[Role::Foreman, Role::Master])]),
        acceptor: None,
        copies: None,
        observer: None,
        effects: WaitingRunner {
            results,
            slot: Arc::default(),
            kills: BTreeMap::new(),
            executions: Tasks::new(),
        },
        local_inputs,
        shutdown: Box::pin(std::future::pending()),
        is_drained: Worker::is_drained,
        drain_timeout: |_| Duration::ZERO,
    };
    let worker = Worker::new(config, Vec::new()).with_activity(None);
    tasks.spawn("waiting worker", async move {
        if let Err(error) = async { Driver::start(worker, setup)?.run().await }.await {
            tracing::warn!(%error, "a worker of the benchmark has ended");
        }
    });
}

/// Simulates executions with timers, one execution at a time.
struct WaitingRunner {
    results: mpsc::Sender<RunnerEvent>,
    slot: Arc<Mutex<()>>,
    /// One sender per execution. Dropping the sender kills the execution.
    kills: BTreeMap<ExecutionId, oneshot::Sender<()>>,
    executions: Tasks,
}

impl WaitingRunner {
    fn start(&mut self, execution: ExecutionId, duration: Span) {
        let (kill, killed) = oneshot::channel();
        self.kills.retain(|_, sender| !sender.is_closed());
        self.kills.insert(execution, kill);
        let slot = Arc::clone(&self.slot);
        let results = self.results.clone();
        self.executions.spawn("waiting run", async move {
            let wait = async {
                let _slot = slot.lock().await;
                sleep(Duration::from_micros(duration.0)).await;
                let mut result = RunResult::without_run(String::new(), Ok(()));
                (result.measured.wall, result.measured.ended_ms) = (duration, wall_ms());
                AttemptEnd::Ran(Arc::new(result))
            };
            let end = tokio::select! {
                end = wait => end,
                _ = killed => AttemptEnd::Lost(Loss::WorkerFault),
            };
            let event =
                RunnerEvent::Ended { execution, end: Some(end), missing_inputs: Vec::new() };
            results.send(event).await.ok();
        });
    }
}

impl LocalEffects<RunnerCommand> for WaitingRunner {
    fn perform(&mut self, command: RunnerCommand) {
        match command {
            RunnerCommand::Start(start) => {
                let seconds =
                    start.argv.iter().last().and_then(|argument| argument.parse::<f64>().ok());
                self.start(start.execution, Span((seconds.unwrap_or(0.0) * 1e6) as u64));
            }
            RunnerCommand::Kill(execution, _) | RunnerCommand::Stop(execution) => {
                drop(self.kills.remove(&execution))
            }
            RunnerCommand::ReadOutput(read) => {
                let event = RunnerEvent::OutputRead(read, Err(OutputUnavailable::NoFile));
                self.results.try_send(event).ok();
            }
            // A recall applies only to executions that have not started. This runner treats every
            // execution as started, even while it waits for the slot.
            RunnerCommand::Recall(_) | RunnerCommand::Extend(..) | RunnerCommand::FreeSpace => {}
        }
    }
}
