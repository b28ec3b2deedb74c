//! The threads that drive the extra QUIC connections and TCP streams used for large files, so that
//! fast transfers do not slow down the event loop.
//!
//! The threads start on first use and run until the process exits.

use std::sync::mpsc;
use std::thread;

use tokio::runtime::Handle;

use muster_host::runtime::{PerProcess, Runtime, limits};
use muster_host::tasks::{BoxFuture, Tasks};

/// Returns the number of transfer threads: two, or one on a host with fewer than four cores, to
/// leave CPU time for hashing and writing.
pub fn transfer_threads() -> usize {
    static COUNT: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
    let cores = || thread::available_parallelism().map_or(1, usize::from);
    *COUNT.get_or_init(|| (cores() / 2).clamp(1, THREADS_MAX))
}

/// Runs `work` on a transfer thread, and aborts it if the caller stops waiting.
///
/// # Panics
/// Panics if `work` does.
pub async fn on_transfer_thread<T: Send + 'static>(work: BoxFuture<'static, T>) -> T {
    let mut task = Tasks::new();
    let (sender, result) = tokio::sync::oneshot::channel();
    task.spawn_on(&next_runtime(), "transfer", async move {
        sender.send(work.await).ok();
    });
    result.await.expect("a transfer thread outlives its tasks")
}

/// Returns the runtime for a new connection. Falls back to the caller's runtime if no thread can be
/// started.
pub fn next_runtime() -> Handle {
    static RUNTIMES: PerProcess<Vec<Handle>> = PerProcess::new(Vec::new);
    RUNTIMES.with(|runtimes| {
        if runtimes.len() < transfer_threads()
            && let Some(runtime) = start_thread()
        {
            runtimes.push(runtime.clone());
            return runtime;
        }
        let least_used = runtimes.iter().min_by_key(|runtime| runtime.metrics().num_alive_tasks());
        least_used.cloned().unwrap_or_else(Handle::current)
    })
}

fn start_thread() -> Option<Handle> {
    muster_host::memory::reuse_transfer_buffers();
    let runtime = Runtime::for_daemon().ok()?;
    let handle = runtime.handle().clone();
    let (sender, receiver) = mpsc::sync_channel::<Runtime>(1);
    let run = move || receiver.recv().map(|runtime| runtime.block_on(std::future::pending::<()>()));
    if let Err(error) = thread::Builder::new().name("transfer".to_owned()).spawn(run) {
        limits::warn_limit_reached(&error);
        runtime.shutdown_background();
        return None;
    }
    sender.send(runtime).ok().map(|()| handle)
}

/// Maximum number of transfer threads. It is small because head nodes are shared and limit each
/// user's threads.
const THREADS_MAX: usize = 2;
