//! A bounded pool of threads for calls that may block.
//!
//! Tokio's blocking pool is unsuitable for three reasons:
//!
//! - All disks would share it, so one stalled disk could occupy every thread.
//! - It panics if it cannot create its first thread.
//! - It waits for stalled calls when the process exits.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io, thread};

use muster_proto::sync::Locked as _;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Sleep, sleep};

use super::limits;

/// Runs jobs in FIFO order. Threads start on demand, and all but one exit when idle.
#[derive(Clone, Debug)]
pub struct ThreadPool(Arc<PoolOwner>);

/// Closes the pool when the last `ThreadPool` clone is dropped, so that its last thread exits.
#[derive(Debug)]
struct PoolOwner(Arc<Shared>);

struct Shared {
    name: &'static str,
    threads_max: usize,
    state: Mutex<PoolState>,
    job_queued: Condvar,
    became_idle: Condvar,
    queue_permits: Arc<Semaphore>,
}

#[derive(Default)]
struct PoolState {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
    running_jobs: usize,
    is_closed: bool,
}

/// The future result of a job. The job continues if this value is dropped.
#[derive(Debug)]
pub struct BlockingTask<T> {
    result: oneshot::Receiver<T>,
    /// Set while the pool has no thread because none could be created.
    retry: Option<StartRetry>,
}

/// Keeps trying to start the pool's first thread, with a pause before each try.
#[derive(Debug)]
struct StartRetry {
    pool: Arc<Shared>,
    pause: Option<Pin<Box<Sleep>>>,
}

/// A job has panicked. Its message has been printed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a background job has panicked")]
pub struct JobPanicked;

/// Wraps a value so that it is dropped on a pool thread, because closing a file can block on a file
/// server.
#[derive(Debug)]
pub struct DropOn<T: Send + 'static> {
    value: Option<T>,
    pool: ThreadPool,
}

impl ThreadPool {
    /// Creates a pool of up to `threads_max` threads called `name`.
    pub fn new(name: &'static str, threads_max: usize) -> ThreadPool {
        ThreadPool(Arc::new(PoolOwner(Arc::new(Shared {
            name,
            threads_max,
            state: Mutex::default(),
            job_queued: Condvar::new(),
            became_idle: Condvar::new(),
            queue_permits: Arc::new(Semaphore::new(QUEUED_MAX)),
        }))))
    }

    /// Waits for space in the queue, runs `work`, and returns its result.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JobPanicked> {
        let permit = Arc::clone(&self.shared().queue_permits).acquire_owned().await;
        self.spawn(move || {
            drop(permit);
            work()
        })
        .await
    }

    /// Queues work whose result is not needed. Returns false if the queue is full.
    pub fn try_spawn(&self, work: impl FnOnce() + Send + 'static) -> bool {
        let Ok(permit) = Arc::clone(&self.shared().queue_permits).try_acquire_owned() else {
            return false;
        };
        self.shared().push(Box::new(move || {
            drop(permit);
            work();
        }));
        true
    }

    /// Wraps a value so that this pool drops it.
    pub fn drop_on_pool<T: Send + 'static>(&self, value: T) -> DropOn<T> {
        DropOn { value: Some(value), pool: self.clone() }
    }

    /// Blocks until all jobs have ended, for at most `limit`.
    pub fn wait_until_idle(&self, limit: Duration) {
        let is_busy =
            |state: &mut PoolState| state.threads > 0 && state.running_jobs + state.jobs.len() > 0;
        drop(self.shared().became_idle.wait_timeout_while(
            self.shared().state.locked(),
            limit,
            is_busy,
        ));
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BlockingTask<T> {
        let (sender, result) = oneshot::channel();
        let runtime = Handle::try_current();
        let has_thread = self.shared().push(Box::new(move || {
            let _entered = runtime.as_ref().map(Handle::enter);
            sender.send(work()).ok();
        }));
        let retry =
            (!has_thread).then(|| StartRetry { pool: Arc::clone(self.shared()), pause: None });
        BlockingTask { result, retry }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.0.0
    }
}

impl Shared {
    /// Queues a job, and returns whether the pool has a thread.
    fn push(self: &Arc<Self>, job: Box<dyn FnOnce() + Send>) -> bool {
        self.state.locked().jobs.push_back(job);
        self.job_queued.notify_one();
        self.grow()
    }

    /// Starts a thread if a job needs one, and returns whether the pool has any thread.
    fn grow(self: &Arc<Self>) -> bool {
        let mut state = self.state.locked();
        if state.threads >= self.threads_max.min(state.running_jobs + state.jobs.len()) {
            return true;
        }
        let pool = Arc::clone(self);
        let started = thread::Builder::new()
            .name(self.name.to_owned())
            .spawn(move || pool.run_worker_thread());
        state.threads += usize::from(started.is_ok());
        let has_thread = state.threads > 0;
        // Unlock first, because the warning below is written to the log by a job, which may be
        // queued in this same pool.
        drop(state);
        if let Err(error) = started {
            limits::warn_limit_reached(&error);
        }
        has_thread
    }

    fn run_worker_thread(&self) {
        let mut state = self.state.locked();
        loop {
            while let Some(job) = state.jobs.pop_front() {
                state.running_jobs += 1;
                drop(state);
                // Keep the thread alive after a panic. The caller notices it because the job's
                // sender is dropped.
                catch_unwind(AssertUnwindSafe(job)).ok();
                state = self.state.locked();
                state.running_jobs -= 1;
            }
            if state.running_jobs == 0 {
                self.became_idle.notify_all();
            }
            let idle_timeout = if state.threads > 1 { IDLE_TIMEOUT } else { Duration::MAX };
            let wait_result = self.job_queued.wait_timeout_while(state, idle_timeout, |state| {
                state.jobs.is_empty() && !state.is_closed
            });
            state = wait_result.unwrap_or_else(PoisonError::into_inner).0;
            if state.jobs.is_empty() && (state.is_closed || state.threads > 1) {
                state.threads -= 1;
                return;
            }
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Drop for PoolOwner {
    fn drop(&mut self) {
        self.0.state.locked().is_closed = true;
        self.0.job_queued.notify_all();
    }
}

impl<T> Future for BlockingTask<T> {
    type Output = Result<T, JobPanicked>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.retry.take_if(|retry| retry.poll_started(context));
        Pin::new(&mut self.result).poll(context).map_err(|_| JobPanicked)
    }
}

impl StartRetry {
    fn poll_started(&mut self, context: &mut Context<'_>) -> bool {
        loop {
            let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(limits::RETRY_PAUSE)));
            if pause.as_mut().poll(context).is_pending() {
                return false;
            }
            if self.pool.grow() {
                return true;
            }
            self.pause = None;
        }
    }
}

impl From<JobPanicked> for io::Error {
    fn from(error: JobPanicked) -> io::Error {
        io::Error::other(error)
    }
}

impl<T: Send> DropOn<T> {
    /// Unwraps the value. The caller must then drop it on a thread that may block.
    pub fn into_inner(mut self) -> T {
        self.value.take().expect("only a drop takes the value")
    }
}

impl<T: Send> Deref for DropOn<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("only a drop takes the value")
    }
}

impl<T: Send> DerefMut for DropOn<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("only a drop takes the value")
    }
}

impl<T: Send> Drop for DropOn<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            self.pool.shared().push(Box::new(move || drop(value)));
        }
    }
}

/// The capacity of the job queue.
const QUEUED_MAX: usize = 4_096;

const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use super::*;

    #[tokio::test]
    async fn stalled_pool_is_bounded_and_does_not_delay_another() {
        let stalled = ThreadPool::new("stalled", 2);
        let healthy = ThreadPool::new("healthy", 2);
        // The channel simulates a stalled disk: each job blocks on it until `resume` is dropped.
        let (resume, disk) = std::sync::mpsc::channel::<()>();
        let disk = Arc::new(Mutex::new(disk));
        let ended = Arc::new(RwLock::new(0));
        let queue = |_: &usize| {
            let disk = Arc::clone(&disk);
            let ended = Arc::clone(&ended);
            stalled.try_spawn(move || {
                disk.locked().recv().ok();
                *ended.write().unwrap() += 1;
            })
        };

        let accepted = (0..2 * QUEUED_MAX).filter(queue).count();

        // Each of the two threads may already have taken one job out of the queue.
        assert!((QUEUED_MAX..=QUEUED_MAX + 2).contains(&accepted));
        assert_eq!(stalled.shared().state.locked().threads, 2);
        assert!(healthy.run(|| panic!("a bug")).await.is_err());
        assert_eq!(healthy.run(|| 7).await.unwrap(), 7);
        drop(resume);
        stalled.wait_until_idle(Duration::MAX);
        assert_eq!(*ended.read().unwrap(), accepted);
    }
}
