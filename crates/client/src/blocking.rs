//! A blocking queue for applications that do not use async code.
//!
//! ```
//! use muster_client::Task;
//! use muster_client::blocking::Queue;
//!
//! # let _home = unsafe { muster_testkit::enter_test_home() };
//! let queue = Queue::local()?;
//! queue.submit(Task::shell("echo $((6 * 7))"))?;
//! for outcome in queue.outcomes() {
//!     assert_eq!(outcome?.stdout()?, "42\n");
//! }
//! # Ok::<(), muster_client::Error>(())
//! ```

use std::iter;
use std::task::Poll;
use std::time::Duration;

use crate::library::threads::{block_for, block_on};
use crate::{ConnectOptions, Error, LocalOptions, Outcome, Task, TaskNumber};

/// A task queue with blocking methods. See [`crate::Queue`] for their behaviour and errors.
#[derive(Clone, Debug)]
pub struct Queue(crate::Queue);

/// No task ended before the timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no task ended before the timeout")]
pub struct TimedOut;

impl Queue {
    /// Creates a queue that runs tasks on all CPU cores of this computer. Closing the queue kills
    /// its tasks.
    pub fn local() -> Result<Queue, Error> {
        block_on(crate::Queue::local()).map(Queue)
    }

    /// Creates a queue as [`local`](Self::local) does, with options.
    pub fn local_with(options: LocalOptions) -> Result<Queue, Error> {
        block_on(crate::Queue::local_with(options)).map(Queue)
    }

    /// Connects to a running master, given by the name of its project or as `HOST:PORT`.
    pub fn connect(project: &str) -> Result<Queue, Error> {
        block_on(crate::Queue::connect(project)).map(Queue)
    }

    /// Connects as [`connect`](Self::connect) does, with options.
    pub fn connect_with(project: &str, options: ConnectOptions) -> Result<Queue, Error> {
        block_on(crate::Queue::connect_with(project, options)).map(Queue)
    }

    /// Reads the inputs of a task and submits it.
    pub fn submit(&self, task: Task) -> Result<TaskNumber, Error> {
        self.0.submit_blocking(task)
    }

    /// Waits for the next task to end, and returns its outcome. Returns `None` once all outcomes
    /// have been returned.
    #[must_use = "the task may have failed"]
    pub fn wait(&self) -> Option<Outcome> {
        block_on(self.0.wait())
    }

    /// Waits as [`wait`](Self::wait) does, but no longer than `timeout`.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<Option<Outcome>, TimedOut> {
        match block_for(timeout, self.0.wait()) {
            Poll::Ready(outcome) => Ok(outcome),
            Poll::Pending => Err(TimedOut),
        }
    }

    /// Returns an iterator that calls [`wait`](Self::wait) until all outcomes have been returned.
    pub fn outcomes(&self) -> impl Iterator<Item = Outcome> {
        iter::from_fn(|| self.wait())
    }

    /// Changes an option of an unfinished task, like `muster update`.
    pub fn update(&self, task: TaskNumber, option: &str, value: Option<&str>) -> Result<(), Error> {
        block_on(self.0.update(task, option, value))
    }

    /// Cancels a task. The queue still returns an outcome for the task.
    pub fn cancel(&self, task: TaskNumber) -> Result<(), Error> {
        block_on(self.0.cancel(task))
    }

    /// Waits until the master has written all submitted tasks to disk.
    pub fn flush(&self) -> Result<(), Error> {
        block_on(self.0.flush())
    }

    /// Returns the number of open tasks. A task is open until its outcome has been returned.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether no task is open.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Closes the queue and its clones. A local queue kills its open tasks.
    pub fn close(self) -> Result<(), Error> {
        block_on(self.0.close())
    }
}
