//! The runtime that every daemon and command uses: one event loop, and a few threads that may block.
//!
//! Any file system may stall for minutes, so a daemon's event loop does no file IO.
//!
//! | work | runs on |
//! |---|---|
//! | files of a store or of a data directory | a [`ThreadPool`] for that directory |
//! | keys, addresses and ports | the pool of [`key_files`] |
//! | polls of keys, rules, locks and free space | one [`housekeeping`] thread for each file system |
//! | log lines | the thread of [`log_queue`] |
//! | name lookups, and a command's files | the general pool, with [`spawn_blocking`] |
//!
//! No pool grows with the number of cores or peers. [`stalls`] tracks the calls that do not return.

pub mod housekeeping;
pub mod key_files;
pub mod limits;
pub mod log_queue;
pub mod stalls;
mod thread_pool;

use std::cell::RefCell;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use muster_proto::sync::Locked as _;
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep_until};

pub use thread_pool::{BlockingTask, DropOn, JobPanicked, ThreadPool};

/// An event loop on the calling thread. Dropping it waits for the jobs of its general pool.
#[derive(Debug)]
pub struct Runtime {
    tokio: tokio::runtime::Runtime,
    context: LoopContext,
    /// Declared last so that it is dropped last, because a blocking job may not finish until an
    /// async task is dropped.
    jobs: AwaitedJobs,
}

#[derive(Clone, Debug)]
struct LoopContext {
    pool: ThreadPool,
    started: Instant,
    is_daemon: bool,
}

/// Waits for the runtime's blocking jobs when dropped. `shutdown_background` skips the wait by
/// setting this to `None`.
#[derive(Debug)]
struct AwaitedJobs(Option<LoopContext>);

/// Restores the thread's previous context, also after a panic.
struct ContextGuard(Option<LoopContext>);

impl Runtime {
    /// Creates a runtime for a command-line tool.
    ///
    /// # Errors
    /// Fails if the process has no free descriptors.
    pub fn new() -> io::Result<Runtime> {
        let mut builder = Builder::new_current_thread();
        let tokio = builder.enable_all().max_blocking_threads(1).build()?;
        let context =
            LoopContext { started: Instant::now(), pool: general_pool(), is_daemon: false };
        Ok(Runtime { tokio, jobs: AwaitedJobs(Some(context.clone())), context })
    }

    /// Creates a runtime for a daemon. Unlike a command, a daemon also moves the IO of its key
    /// files and its log to other threads.
    ///
    /// # Errors
    /// Fails if the process has no free descriptors.
    pub fn for_daemon() -> io::Result<Runtime> {
        let mut runtime = Runtime::new()?;
        runtime.context.is_daemon = true;
        runtime.jobs.0 = Some(runtime.context.clone());
        Ok(runtime)
    }

    /// Runs the event loop until `future` completes.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let _guard = ContextGuard(CURRENT.replace(Some(self.context.clone())));
        self.tokio.block_on(future)
    }

    /// Returns a handle with which other threads can spawn tasks on this runtime.
    pub fn handle(&self) -> &Handle {
        self.tokio.handle()
    }

    /// Shuts down without waiting for blocking jobs, which may be stuck reading a terminal.
    pub fn shutdown_background(mut self) {
        self.jobs.0 = None;
        self.tokio.shutdown_background();
    }
}

impl Drop for AwaitedJobs {
    fn drop(&mut self) {
        let Some(context) = &self.0 else { return };
        context.pool.wait_until_idle(Duration::MAX);
        if context.is_daemon {
            key_files::pool().wait_until_idle(FLUSH_TIMEOUT);
            log_queue::flush();
        }
    }
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs `work` in the general pool. The work continues if the result is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    current_pool().spawn(work)
}

/// Runs `work` on a dedicated thread, for jobs that last as long as a connection or a pipe.
pub fn spawn_long<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    ThreadPool::new(name, 1).spawn(work)
}

/// Waits for the next tick, which comes every four seconds. Periodic checks use it instead of timers
/// of their own, so that an idle process wakes once for all of them.
pub async fn next_tick() {
    sleep_until(round_up(Instant::now() + Duration::from_millis(1), TICK_MS)).await;
}

/// Returns the time of the next even-numbered tick, for work that runs every eight seconds.
pub fn next_slow_tick() -> Instant {
    round_up(Instant::now() + Duration::from_millis(1), 2 * TICK_MS)
}

/// Rounds a deadline up to a multiple of `step_ms` since the start of the runtime.
///
/// Tokio's timer wheel has slots of 64 ms and 4,096 ms, and wakes at the start of a timer's slot.
/// If the timer is not due yet, tokio moves it to a finer slot and sleeps again. A deadline aligned
/// with a slot therefore costs one wake-up instead of two or three.
pub fn round_up(deadline: Instant, step_ms: u64) -> Instant {
    let Some(started) = CURRENT.with_borrow(|current| Some(current.as_ref()?.started)) else {
        return deadline + Duration::from_millis(step_ms);
    };
    // Shift the origin back, because tokio started its clock slightly earlier and rounds up to
    // whole milliseconds.
    let origin = started - Duration::from_micros(900);
    let elapsed_ms = (deadline - origin).as_millis() as u64 + 1;
    origin + Duration::from_millis(elapsed_ms.next_multiple_of(step_ms))
}

fn current_pool() -> ThreadPool {
    static FALLBACK_POOL: PerProcess<ThreadPool> = PerProcess::new(general_pool);
    let runtime_pool = CURRENT.with_borrow(|current| Some(current.as_ref()?.pool.clone()));
    runtime_pool.unwrap_or_else(|| FALLBACK_POOL.with(|pool| pool.clone()))
}

fn general_pool() -> ThreadPool {
    ThreadPool::new("blocking", GENERAL_THREADS)
}

/// Returns whether the calling thread runs the event loop of a daemon.
pub fn is_daemon_loop() -> bool {
    CURRENT
        .try_with(|current| current.borrow().as_ref().is_some_and(|context| context.is_daemon))
        .unwrap_or(false)
}

/// A global value that is recreated after a fork, because the child does not inherit the threads
/// that the value owns.
pub struct PerProcess<T> {
    create: fn() -> T,
    /// The ID of the process that created the value, and the value.
    value: Mutex<Option<(u32, T)>>,
}

impl<T> PerProcess<T> {
    pub const fn new(create: fn() -> T) -> PerProcess<T> {
        PerProcess { create, value: Mutex::new(None) }
    }

    pub fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        let process = std::process::id();
        let mut value = self.value.locked();
        // After a fork, leak the parent's value, whose threads do not exist in this process.
        std::mem::forget(value.take_if(|(owner, _)| *owner != process));
        let (_, current) = value.get_or_insert_with(|| (process, (self.create)()));
        access(current)
    }
}

thread_local! {
    static CURRENT: RefCell<Option<LoopContext>> = const { RefCell::new(None) };
}

const GENERAL_THREADS: usize = 6;

const TICK_MS: u64 = 4_096;

/// How long an exiting daemon waits for its last log lines and key files.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits for a blocking task, and propagates its panic.
pub async fn join_blocking<T: 'static>(task: BlockingTask<T>) -> T {
    match task.await {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(Box::new(error)),
    }
}
