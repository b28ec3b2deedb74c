//! The task queue that all libraries and workflow engines use, through a [`QueueHandle`].
//!
//! `QueueConnection` runs a [`Client`](crate::Client) on its own thread. Callers exchange requests and finished
//! tasks with it through [`QueueState`]. An outcome is acknowledged to the master only after the
//! application has accepted it, so an application that was killed receives the outcome again.

mod awaited;
mod batches;
mod call_error;
mod handle;
mod keyed_submits;
mod live_output;
mod notes;
mod observer;
mod outcome;
mod pending_files;
mod recorded_run;
mod remote_master;
mod session;
mod site_data;
mod state;
mod submission_log;
mod task_error;
mod task_keys;
mod task_origin;
mod unsent_tasks;

use std::io;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use muster_host::runtime::Runtime;
use muster_plan::library::TaskInputs;
use muster_transport::identity::Credentials;

use crate::scratch::Scratch;

pub use call_error::CallError;
pub use handle::{QueueHandle, QueueParts};
pub use live_output::{LiveChunk, OutputReceiver, WatchedOutput};
pub use outcome::{EndedTask, StoredOutput};
pub use recorded_run::{BegunRun, QueueRun, RunRequest};
pub use remote_master::{RemoteMaster, catalog_addresses, check_project, queues_dir, resolve};
pub use state::{PendingTask, QueueFailed, QueueRequest, QueueState, ReplySender};
pub use task_error::TaskError;

use session::QueueSession;

/// A thread that owns the connection to the master. Dropping this value submits the pending tasks
/// and closes the connection.
#[derive(Debug)]
struct QueueConnection {
    state: Arc<QueueState>,
    thread: Option<JoinHandle<()>>,
    _scratch: Arc<Scratch>,
}

impl QueueConnection {
    /// Connects to the master; returns when tasks can be submitted.
    fn start(
        parts: QueueParts,
        credentials: Credentials,
        inputs: Arc<TaskInputs>,
        state: Arc<QueueState>,
    ) -> Result<QueueConnection, CallError> {
        let (connected_sender, connected_receiver) = mpsc::sync_channel(1);
        let thread_state = Arc::clone(&state);
        let scratch = Arc::clone(&parts.scratch);
        let thread = thread::Builder::new().name("muster-line".to_owned());
        let thread = thread.spawn(move || {
            let serve = async {
                let (session, progress) =
                    QueueSession::connect(parts, credentials, inputs, &thread_state).await?;
                connected_sender.send(Ok(())).ok();
                session.run(progress).await
            };
            match Runtime::new()
                .map_err(CallError::from)
                .and_then(|runtime| runtime.block_on(serve))
            {
                Ok(()) => thread_state.fail(QueueFailed::new("the queue is closed")),
                Err(error) => {
                    thread_state.fail(QueueFailed::from(&error));
                    // There is a receiver only during startup.
                    connected_sender.send(Err(error)).ok();
                }
            }
        })?;
        connected_receiver.recv().map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))??;
        Ok(QueueConnection { state, thread: Some(thread), _scratch: scratch })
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
