//! The task queue that all libraries and workflow engines use, through a [`QueueHandle`].
//!
//! `QueueConnection` runs a [`Client`] on its own thread. Callers exchange requests and finished
//! tasks with it through [`QueueState`]. An outcome is acknowledged to the master only after the
//! application has accepted it, so an application that was killed receives the outcome again.

mod awaited;
mod batches;
mod call_error;
mod handle;
mod legacy_keys;
mod live_output;
mod notes;
mod observer;
mod outcome;
mod recorded_run;
mod remote_master;
mod session;
mod site_data;
mod state;
mod submission_log;
mod task_error;
mod task_keys;
mod unsent_tasks;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};

use muster_describe::library::QueueInputs;
use muster_describe::url_inputs::UrlInputs;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;

use crate::{Client, ClientError, ClientOptions, MasterUse};

pub use call_error::CallError;
pub use handle::{QueueHandle, QueueParts};
pub use live_output::{LiveChunk, OutputReceiver, WatchedOutput};
pub use outcome::{EndedTask, StoredOutput};
pub use recorded_run::{BegunRun, QueueRun, RunRequest};
pub use remote_master::{RemoteMaster, catalog_addresses, check_project, queues_dir, resolve};
pub use state::{PendingTask, QueueFailed, QueueRequest, QueueState, ReplySender};
pub use task_error::TaskError;

use session::{QueueSession, SubmitProgress};
use submission_log::SubmissionLog;

/// A thread that owns the connection to the master. Dropping this value submits the pending tasks
/// and closes the connection.
#[derive(Debug)]
struct QueueConnection {
    state: Arc<QueueState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct QueueOptions {
    pub client: ClientOptions,
    /// How long to wait for the master's first answer.
    pub connect_timeout: std::time::Duration,
    /// Whether other applications share the master.
    pub master_use: MasterUse,
    /// The directory that holds large stdout and stderr contents until they are read.
    pub streams_dir: PathBuf,
    /// The log from which a later process can resume the submitted tasks, or `None` if the project
    /// is not resumable.
    pub submission_log: Option<PathBuf>,
    /// Inputs from files and memory.
    pub inputs: Arc<Mutex<QueueInputs>>,
    /// Inputs from URLs.
    pub url_inputs: Arc<UrlInputs>,
}

/// The reason why a queue cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    /// The master cannot be reached, or refuses a request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A file or thread cannot be created.
    #[error(transparent)]
    System(#[from] io::Error),
    /// Results cannot be delivered.
    #[error("{0}")]
    Delivery(CommandError),
}

impl QueueConnection {
    /// Connects to the master; returns when tasks can be submitted.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or a file or thread cannot be created.
    fn start(options: QueueOptions, state: Arc<QueueState>) -> Result<QueueConnection, QueueError> {
        let (connected_sender, connected_receiver) = mpsc::sync_channel(1);
        let thread_state = Arc::clone(&state);
        let thread = thread::Builder::new().name("muster-line".to_owned());
        let thread = thread.spawn(move || {
            let reason = match run(options, &thread_state, &connected_sender) {
                Ok(()) => QueueFailed::new("the queue is closed"),
                Err(error) => {
                    let failure = QueueFailed::from(&error);
                    // There is a receiver only during startup. Later errors reach callers through
                    // `QueueState`.
                    connected_sender.send(Err(error)).ok();
                    failure
                }
            };
            thread_state.fail(reason);
        })?;
        connected_receiver.recv().map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))??;
        let thread = Some(thread);
        Ok(QueueConnection { state, thread })
    }
}

impl Drop for QueueConnection {
    fn drop(&mut self) {
        if thread::panicking() {
            // Keep the tasks' idempotency keys, so that a rerun can reuse their results.
            self.state.keep_keys();
        }
        // Ignore the error if the connection has already failed.
        self.state.send_request(QueueRequest::Close).ok();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic, which the thread has already reported.
            thread.join().ok();
        }
    }
}

/// Connects, reports it to `connected_sender`, and serves the queue until it is closed.
fn run(
    options: QueueOptions,
    state: &QueueState,
    connected_sender: &mpsc::SyncSender<Result<(), QueueError>>,
) -> Result<(), QueueError> {
    let runtime = muster_transport::runtime::Runtime::new()?;
    runtime.block_on(async {
        let client =
            Client::connect_within(options.client.clone(), options.connect_timeout).await?;
        let mut progress = SubmitProgress::default();
        let numbering = client.numbering().await?;
        // If the master serves only this application, its existing tasks were submitted before the
        // application restarted. Resume the tasks whose outcomes are undelivered.
        if options.master_use == MasterUse::Exclusive {
            let all_tasks = TaskSet::from_iter([(TaskId(1), numbering.last_used)]);
            let pending = client.pending(&all_tasks).await?.unwrap_or_default();
            let mut log_entries = submission_log::empty_entries(&pending);
            if let Some(path) = &options.submission_log {
                (progress.log, log_entries) = SubmissionLog::open(path, &pending)?;
            }
            progress.next_task = numbering.next_task();
            let keyed_entries = log_entries.iter().filter(|(_, entry)| entry.has_key);
            progress.keys.add_earlier(keyed_entries.map(|(task, _)| *task));
            state.resume(numbering.last_used, log_entries);
        }
        let session = QueueSession::new(client, state, options);
        // This cannot fail, because `QueueConnection::start` is waiting on the receiver.
        connected_sender.send(Ok(())).ok();
        session.run(progress).await
    })
}
