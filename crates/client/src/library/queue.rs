//! The async `Queue`, to which applications submit tasks. A task is called open from its submission
//! until its outcome has been returned.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use muster_embedded::local_sites::StopMode;
use muster_embedded::queue::{LocalWorkers, MasterSettings, OwningQueue};
use muster_plan::task_options::OptionValue;
use muster_proto::Resources;
use muster_proto::sync::Locked as _;
use muster_session::program::{check_program, find_program};
use muster_session::queue::{CallError, QueueRequest};

use super::outcome::into_outcome;
use super::threads::unblock;
use super::{ConnectOptions, Error, LocalOptions, Outcome, Task, TaskNumber};

/// A queue of tasks. Each submitted task has exactly one [`Outcome`].
///
/// The queue runs on its own threads, so it works with any async runtime, and tasks make progress
/// while your code is busy. Clones share one queue. Dropping the last clone closes the queue like
/// [`close`](Self::close), and blocks the thread until the queue is closed.
#[derive(Clone, Debug)]
pub struct Queue(Arc<SharedQueue>);

#[derive(Debug)]
struct SharedQueue {
    handle: OwningQueue,
    /// Command lines of the open tasks, by task number.
    open: Mutex<BTreeMap<u64, String>>,
    /// The cores and memory of the worker, if the queue is local.
    worker_resources: Option<Resources>,
}

/// The stream returned by [`Queue::outcomes`].
#[derive(Debug)]
#[must_use = "a stream does nothing unless it is polled"]
pub struct Outcomes(Queue);

impl Queue {
    /// Creates a queue that runs tasks on all CPU cores of this computer. Closing the queue kills
    /// its tasks.
    ///
    /// # Errors
    /// Fails if the `muster` executable is neither named by `MUSTER_BIN` nor in `PATH`,
    /// or does not start.
    pub async fn local() -> Result<Queue, Error> {
        Queue::local_with(LocalOptions::default()).await
    }

    /// Creates a queue as [`local`](Self::local) does, with options.
    pub async fn local_with(options: LocalOptions) -> Result<Queue, Error> {
        let cores = options.cores.unwrap_or_else(muster_host::machine::cores);
        let handle = unblock(move || start_local(options, cores)).await??;
        let worker_resources = Resources {
            memory_bytes: muster_host::machine::memory_bytes(),
            ..Resources::cores(cores)
        };
        Ok(Queue::new(handle, Some(worker_resources)))
    }

    /// Connects to a running master, given by the name of its project or as `HOST:PORT`. A name is
    /// looked up in the catalog, and then among your masters on this computer.
    ///
    /// # Errors
    /// Fails if the master is not found, or rejects your keys.
    pub async fn connect(project: &str) -> Result<Queue, Error> {
        Queue::connect_with(project, ConnectOptions::default()).await
    }

    /// Connects as [`connect`](Self::connect) does, with options.
    pub async fn connect_with(project: &str, options: ConnectOptions) -> Result<Queue, Error> {
        let project = project.to_owned();
        let handle =
            unblock(move || OwningQueue::connect(&project, options.0, CLIENT_TYPE)).await??;
        Ok(Queue::new(handle, None))
    }

    /// Reads the inputs of a task and submits the task, which is sent to the master in the
    /// background.
    ///
    /// If the future is dropped before it is ready, the task may still be submitted.
    ///
    /// # Errors
    /// Fails if an option is invalid, an input cannot be read, or the queue is disconnected.
    /// The task then has no outcome.
    pub async fn submit(&self, task: Task) -> Result<TaskNumber, Error> {
        if !task.reads_files() {
            return self.submit_blocking(task);
        }
        let queue = self.clone();
        unblock(move || queue.submit_blocking(task)).await?
    }

    /// Waits for the next task to end, and returns its outcome after downloading its outputs.
    /// Returns `None` if no task is open.
    ///
    /// If the master is lost, a single [`Error::Disconnected`] is returned for all open tasks. This
    /// method is cancel-safe, so you can use it with a timeout or in `select!` without losing an
    /// outcome.
    #[must_use = "the task may have failed"]
    pub async fn wait(&self) -> Option<Outcome> {
        poll_fn(|context| self.poll_outcome(context)).await
    }

    /// Returns the outcomes of [`wait`](Self::wait) as a stream, which ends when no task is open.
    pub fn outcomes(&self) -> Outcomes {
        Outcomes(self.clone())
    }

    /// Changes an option of an unfinished task, like `muster update`. For example, pass `"memory"` with
    /// `Some("8G")`, or `"hold"` with `None`.
    ///
    /// # Errors
    /// Fails if the option cannot be changed, if its value is invalid, or if the master cannot be
    /// reached.
    pub async fn update(
        &self,
        task: TaskNumber,
        option: &str,
        value: Option<&str>,
    ) -> Result<(), Error> {
        let value =
            value.map_or(OptionValue::Flag(true), |text| OptionValue::Text(text.to_owned()));
        let queue = self.clone();
        let settings = [(option.to_owned(), value)];
        unblock(move || queue.0.handle.update(vec![task.0], &settings)).await??;
        Ok(())
    }

    /// Cancels a task. The queue still returns an outcome, which may be a success if the task had
    /// already finished.
    ///
    /// # Errors
    /// Fails if the queue is disconnected.
    pub async fn cancel(&self, task: TaskNumber) -> Result<(), Error> {
        let queue = self.clone();
        let request = move |reply| QueueRequest::Cancel(vec![task.0], reply);
        unblock(move || queue.0.handle.request(request)).await??;
        Ok(())
    }

    /// Waits until the master has written all submitted tasks to disk.
    ///
    /// # Errors
    /// Fails if the queue is disconnected.
    pub async fn flush(&self) -> Result<(), Error> {
        let queue = self.clone();
        Ok(unblock(move || queue.0.handle.request(QueueRequest::Flush)).await??)
    }

    /// Returns the number of open tasks. A task is open until its outcome has been returned.
    pub fn len(&self) -> usize {
        self.0.open.locked().len()
    }

    /// Returns whether no task is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Closes the queue and its clones. A local queue kills its open tasks. Tasks submitted to a
    /// separate master keep running, and you can collect their results with `muster wait`.
    ///
    /// # Errors
    /// Fails if the queue was disconnected. The master may then be missing the last tasks.
    pub async fn close(self) -> Result<(), Error> {
        let close = move || {
            let flush_result = self.0.handle.request(QueueRequest::Flush);
            self.0.handle.close(StopMode::Kill);
            flush_result
        };
        Ok(unblock(close).await??)
    }

    fn new(handle: OwningQueue, worker_resources: Option<Resources>) -> Queue {
        Queue(Arc::new(SharedQueue { handle, open: Mutex::default(), worker_resources }))
    }

    pub(crate) fn submit_blocking(&self, task: Task) -> Result<TaskNumber, Error> {
        if let Some(worker_resources) = &self.0.worker_resources {
            check_fit(&task.options.resources(), worker_resources)?;
        }
        let handle = &self.0.handle;
        let number = handle.state().reserve_number();
        // Register the task first, because its outcome may arrive before `submit_to` returns.
        self.0.open.locked().insert(number, task.command_line());
        if let Err(error) = task.submit_to(handle, number) {
            self.0.open.locked().remove(&number);
            handle.state().wake_waiters();
            return Err(error.into());
        }
        Ok(TaskNumber(number))
    }

    fn poll_outcome(&self, context: &Context<'_>) -> Poll<Option<Outcome>> {
        let mut open = self.0.open.locked();
        if open.is_empty() {
            return Poll::Ready(None);
        }
        let state = self.0.handle.state();
        Poll::Ready(Some(match ready!(state.poll_ended(context.waker())) {
            Ok(ended) => {
                state.accept_taken(&ended);
                let command = open.remove(&ended.record.number).unwrap_or_default();
                into_outcome(ended, command)
            }
            Err(failure) => {
                let count = std::mem::take(&mut *open).len();
                Err(Error::Disconnected(format!("{failure}; tasks without an outcome: {count}")))
            }
        }))
    }
}

impl Stream for Outcomes {
    type Item = Outcome;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outcome>> {
        self.0.poll_outcome(context)
    }
}

impl Drop for SharedQueue {
    fn drop(&mut self) {
        self.handle.close(StopMode::Kill);
    }
}

/// Rejects a task that is too large for the only worker, because it would wait forever.
fn check_fit(task: &Resources, worker: &Resources) -> Result<(), Error> {
    let cores = |resources: &Resources| u64::from(resources.cores_milli.div_ceil(1_000));
    let amounts = [
        (cores(task), cores(worker), "cores"),
        (task.memory_bytes, worker.memory_bytes, "bytes of memory"),
    ];
    for (needed, available, unit) in amounts {
        if needed > available {
            let message = format!("the task needs {needed} {unit}, and this queue has {available}");
            return Err(Error::Invalid(message));
        }
    }
    Ok(())
}

/// Starts a master in this process, and one worker.
fn start_local(options: LocalOptions, cores: u32) -> Result<OwningQueue, CallError> {
    if !(1..=CORES_MAX).contains(&cores) {
        return Err(CallError::invalid(format!("a local queue must have 1 to {CORES_MAX} cores")));
    }
    let binary = match &options.program {
        Some(program) => check_program(program, "LocalOptions::program")?,
        None => find_program(&[])?,
    };
    let settings = match options.scratch_dir {
        Some(dir) => MasterSettings::private_below("local", path::absolute(dir)?),
        None => MasterSettings::private("local")?,
    };
    let handle = OwningQueue::open(&settings, CLIENT_TYPE)?;
    handle.add_sites(LocalWorkers {
        binary,
        // No foreman: the worker connects directly to the master.
        sites: 0,
        workers: 1,
        cores,
        memory_bytes: None,
    })?;
    Ok(handle)
}

const CORES_MAX: u32 = 100_000;
/// The client type shown on status pages.
const CLIENT_TYPE: &str = "rust";
