//! The threads that drive parallel connections and TCP streams, so that fast transfers do not slow
//! down the event loop.
//!
//! The threads start on first use and run until the process exits.

use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;

use tokio::runtime::{Builder, Handle};

use crate::tasks::{BoxFuture, Tasks};

/// Returns the number of threads: half of the cores, because the other half hashes and writes.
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
    let (mut task, (sender, result)) = (Tasks::new(), tokio::sync::oneshot::channel());
    task.spawn_on(&next_runtime(), "transfer", async move {
        sender.send(work.await).ok();
    });
    result.await.expect("a transfer thread outlives its tasks")
}

/// Returns the runtime for a new connection; the caller's if the system provides no thread.
pub fn next_runtime() -> Handle {
    let mut threads = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    if threads.process != std::process::id() {
        // A forked process has none of its parent's threads.
        threads.process = std::process::id();
        std::mem::forget(std::mem::take(&mut threads.runtimes));
    }
    if threads.runtimes.len() < transfer_threads()
        && let Some(runtime) = start_thread()
    {
        threads.runtimes.push(runtime.clone());
        return runtime;
    }
    let least_used = threads
        .runtimes
        .iter()
        .min_by_key(|it| it.metrics().num_alive_tasks());
    least_used.cloned().unwrap_or_else(Handle::current)
}

fn start_thread() -> Option<Handle> {
    crate::memory::keep_chunks();
    let (sender, started) = mpsc::channel();
    let run = move || {
        let mut builder = Builder::new_current_thread();
        builder
            .enable_all()
            .thread_name("transfer-disk")
            .max_blocking_threads(DISK_THREADS_MAX);
        if let Ok(runtime) = builder.build() {
            sender.send(runtime.handle().clone()).ok();
            runtime.block_on(std::future::pending::<()>());
        }
    };
    thread::Builder::new()
        .name("transfer".to_owned())
        .spawn(run)
        .ok()?;
    started.recv().ok()
}

struct TransferThreads {
    process: u32,
    runtimes: Vec<Handle>,
}

static THREADS: Mutex<TransferThreads> = Mutex::new(TransferThreads {
    process: 0,
    runtimes: Vec::new(),
});
/// A head node is shared with other people.
const THREADS_MAX: usize = 8;
/// Reads and writes that the connections of one thread wait for at once.
const DISK_THREADS_MAX: usize = 8;
