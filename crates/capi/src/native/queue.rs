//! The queue functions of `muster.h`: create a queue, submit and cancel tasks, wait for results and
//! read statistics.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use muster_embedded::local_sites::StopMode;
use muster_embedded::queue::{LocalWorkers, MasterSettings, OwningQueue};
use muster_host::clock::Clock;
use muster_plan::task_options::OptionValue;
use muster_proto::sync::Locked as _;
use muster_session::connect::status_json;
use muster_session::program::find_program;
use muster_session::queue::{CallError, QueueRequest, RemoteMaster, catalog_addresses};

use super::error::{Error, MUSTER_EMPTY, MUSTER_TIMEOUT, code_of, value_of};
use super::program::program_dirs;
use super::result::muster_result;
use super::task::{TaggedTask, muster_task};
use crate::boundary::{catch_panic, in_range, present, without_signals};
use crate::text::{OwnedText, Text};

/// A queue of tasks.
pub struct muster_queue {
    queue: OwningQueue,
    tasks: Mutex<Tasks>,
}

struct Tasks {
    /// Tags of the tasks whose results have not been returned yet, by task number.
    pending_tags: BTreeMap<u64, OwnedText>,
    returned: u64,
    failed: u64,
}

/// Statistics of a queue.
#[repr(C)]
pub struct muster_stats {
    /// Tasks that this queue has submitted.
    pub submitted: i64,
    /// Tasks whose results `muster_wait` has returned.
    pub returned: i64,
    /// Returned tasks that did not succeed.
    pub failed: i64,
    /// Tasks of the whole project that wait for a worker.
    pub waiting: i64,
    /// Tasks of the whole project that are assigned to a worker or site.
    pub running: i64,
    /// Connected workers, including the workers at sites.
    pub workers: i64,
    /// Total CPU cores of the connected workers.
    pub cores: i64,
}

/// Creates a private queue with one worker on this host. If `cores` is 0, the worker uses all CPU
/// cores.
#[unsafe(no_mangle)]
pub extern "C" fn muster_queue_local(cores: c_int) -> Option<Box<muster_queue>> {
    value_of(|| muster_queue::local(in_range("cores", cores)?))
}

/// Creates a queue whose master runs in this process and accepts workers and foremen that have the
/// user's keys. They find the master by its port, or by `project` if that is not NULL. If `port` is
/// 0, a free port is chosen.
#[unsafe(no_mangle)]
pub extern "C" fn muster_queue_listen(project: Text, port: c_int) -> Option<Box<muster_queue>> {
    value_of(|| {
        let port = in_range("the port", port)?;
        let mut settings = MasterSettings::listening("queue", (port, port))?;
        if let Some(project) = project.optional() {
            settings.register_as(project, catalog_addresses(None))?;
        }
        Ok(muster_queue::new(without_signals(|| OwningQueue::open(&settings, CLIENT_TYPE))?))
    })
}

/// Connects to a running master, given as a project name or HOST:PORT. The queue tolerates losing
/// the connection for up to a minute at a time.
#[unsafe(no_mangle)]
pub extern "C" fn muster_queue_connect(project: Text) -> Option<Box<muster_queue>> {
    value_of(|| muster_queue::connect(project.required()?))
}

/// Frees a queue. No other thread may be using it. If the queue started its own master and workers,
/// they are stopped together with their tasks. Tasks at a separate master keep running.
#[unsafe(no_mangle)]
pub extern "C" fn muster_queue_free(queue: Option<Box<muster_queue>>) {
    // Leave the thread's last error unchanged, because a garbage collector may call this function
    // at any time.
    catch_panic(|| {
        if let Err(error) = queue.as_ref().map_or(Ok(()), |queue| queue.queue.check_not_forked()) {
            // Leak the queue, because after a fork its locks may be held by threads that no longer
            // exist.
            std::mem::forget(queue);
            return Err(error);
        }
        drop(queue);
        Ok(())
    })
    .ok();
}

/// Returns the port of the queue's master, or 0 on error.
#[unsafe(no_mangle)]
pub extern "C" fn muster_queue_port(queue: Option<&muster_queue>) -> c_int {
    value_of(|| Ok(check_queue(queue)?.queue.address().port().into())).unwrap_or(0)
}

/// Starts workers on this host. They stop when the queue is freed.
#[unsafe(no_mangle)]
pub extern "C" fn muster_add_workers(
    queue: Option<&muster_queue>,
    workers: c_int,
    cores: c_int,
) -> c_int {
    code_of(|| {
        check_queue(queue)?.add_workers(in_range("workers", workers)?, in_range("cores", cores)?)
    })
}

/// Submits a copy of a task. Returns the task's number, starting at 1, or 0 on error.
#[unsafe(no_mangle)]
pub extern "C" fn muster_submit(queue: Option<&muster_queue>, task: Option<&muster_task>) -> i64 {
    let number = value_of(|| {
        let queue = check_queue(queue)?;
        let task = present(task)?.0.locked().clone();
        queue.submit(task)
    });
    number.unwrap_or(0).cast_signed()
}

/// Waits until the master has written all submitted tasks to disk.
#[unsafe(no_mangle)]
pub extern "C" fn muster_flush(queue: Option<&muster_queue>) -> c_int {
    code_of(|| Ok(check_queue(queue)?.queue.request(QueueRequest::Flush)?))
}

/// Returns the next result, after downloading its output files. Waits for at most `seconds`, or
/// indefinitely if `seconds` is negative. Signals do not interrupt the wait. If there is no result,
/// returns NULL and sets the error code to `MUSTER_TIMEOUT`, `MUSTER_EMPTY` or another error.
#[unsafe(no_mangle)]
pub extern "C" fn muster_wait(
    queue: Option<&muster_queue>,
    seconds: f64,
) -> Option<Box<muster_result>> {
    let timeout = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    value_of(|| check_queue(queue)?.wait(timeout).map(Box::new))
}

/// Changes an option of an unfinished task, like `muster update`. For example, pass "memory" with
/// "8G", or "hold" with NULL.
#[unsafe(no_mangle)]
pub extern "C" fn muster_update(
    queue: Option<&muster_queue>,
    id: i64,
    name: Text,
    value: Text,
) -> c_int {
    code_of(|| {
        let queue = check_queue(queue)?;
        let number = in_range("the id", id)?;
        if !queue.tasks.locked().pending_tags.contains_key(&number) {
            return Err(CallError::invalid(format!("task {id} is not in this queue")).into());
        }
        let value = value.optional().map_or(OptionValue::Flag(true), OptionValue::Text);
        queue.queue.update(vec![number], &[(name.required()?, value)])?;
        Ok(())
    })
}

/// Cancels a task. `muster_wait` still returns a result for the task, of the kind "cancelled"
/// unless the task had already ended.
#[unsafe(no_mangle)]
pub extern "C" fn muster_cancel(queue: Option<&muster_queue>, id: i64) -> c_int {
    code_of(|| {
        let queue = check_queue(queue)?;
        let number = in_range("the id", id)?;
        if !queue.tasks.locked().pending_tags.contains_key(&number) {
            return Err(CallError::invalid(format!("task {id} is not in this queue")).into());
        }
        queue.queue.request(|reply| QueueRequest::Cancel(vec![number], reply))?;
        Ok(())
    })
}

/// Fills `stats`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_get_stats(
    queue: Option<&muster_queue>,
    stats: Option<&mut std::mem::MaybeUninit<muster_stats>>,
) -> c_int {
    code_of(|| {
        let queue = check_queue(queue)?;
        let status = queue.queue.request(QueueRequest::Status)?;
        let tasks = queue.tasks.locked();
        let children = status.links.iter().filter(|link| link.is_below);
        present(stats)?.write(muster_stats {
            submitted: (tasks.returned + tasks.pending_tags.len() as u64).cast_signed(),
            returned: tasks.returned.cast_signed(),
            failed: tasks.failed.cast_signed(),
            waiting: status.tasks.waiting.cast_signed(),
            running: status.tasks.leased.cast_signed(),
            workers: status_json::worker_count(&status).cast_signed(),
            cores: children.map(|link| i64::from(link.slots)).sum(),
        });
        Ok(())
    })
}

impl muster_queue {
    fn new(queue: OwningQueue) -> Box<muster_queue> {
        let tasks = Mutex::new(Tasks { pending_tags: BTreeMap::new(), returned: 0, failed: 0 });
        Box::new(muster_queue { queue, tasks })
    }

    pub fn local(cores: u16) -> Result<Box<muster_queue>, Error> {
        let settings = MasterSettings::private("local")?;
        let queue =
            muster_queue::new(without_signals(|| OwningQueue::open(&settings, CLIENT_TYPE))?);
        let host_cores = thread::available_parallelism()?.get().try_into().unwrap_or(u16::MAX);
        queue.add_workers(1, if cores == 0 { host_cores } else { cores })?;
        Ok(queue)
    }

    pub fn connect(project: String) -> Result<Box<muster_queue>, Error> {
        let connect = || OwningQueue::connect(&project, RemoteMaster::default(), CLIENT_TYPE);
        let queue = run_on_masked_thread(connect)??;
        Ok(muster_queue::new(queue))
    }

    fn add_workers(&self, workers: u16, cores: u16) -> Result<(), Error> {
        if !(1..=WORKERS_MAX).contains(&workers) || cores == 0 {
            return Err(CallError::invalid(format!(
                "expected 1 to {WORKERS_MAX} workers with at least one core each, not {workers} \
                 with {cores}"
            ))
            .into());
        }
        let local_workers = LocalWorkers {
            binary: find_program(&program_dirs())?,
            sites: 0,
            workers: workers.into(),
            cores: cores.into(),
            memory_bytes: None,
        };
        Ok(without_signals(|| self.queue.add_sites(local_workers))?)
    }

    pub fn submit(&self, TaggedTask { task, tag }: TaggedTask) -> Result<u64, Error> {
        let number = self.queue.state().reserve_number();
        self.tasks.locked().pending_tags.insert(number, tag);
        task.submit_to(&self.queue, number).inspect_err(|_| {
            self.tasks.locked().pending_tags.remove(&number);
        })?;
        Ok(number)
    }

    pub fn wait(&self, timeout: Duration) -> Result<muster_result, Error> {
        let clock = Clock::start();
        let start = clock.now();
        let state = self.queue.state();
        loop {
            let mut tasks = self.tasks.locked();
            if let Some(ended) = state.take_ended(1).pop() {
                state.accept_taken(&ended);
                let tag = tasks.pending_tags.remove(&ended.record.number).unwrap_or_default();
                let result = muster_result::new(ended, tag);
                tasks.returned += 1;
                tasks.failed += u64::from(result.ok == 0);
                return Ok(result);
            }
            if tasks.pending_tags.is_empty() {
                return Err(Error(MUSTER_EMPTY, "there is no task to wait for".to_owned()));
            }
            drop(tasks);
            let remaining =
                timeout.saturating_sub(Duration::from_micros(clock.now().since(start).0));
            state.wait_for_ended(remaining.min(POLL_INTERVAL))?;
            if remaining.is_zero() {
                return Err(Error(MUSTER_TIMEOUT, "no task ended before the timeout".to_owned()));
            }
        }
    }
}

impl Drop for muster_queue {
    fn drop(&mut self) {
        // Close the queue on a thread that blocks signals, because writing to a worker that has
        // exited raises SIGPIPE. If the thread cannot start, the queue closes when it is dropped.
        let queue = &self.queue;
        run_on_masked_thread(|| queue.close(StopMode::Kill)).ok();
    }
}

/// Runs `call` on a thread that blocks signals, and waits for it. The calling thread can still
/// receive Ctrl-C, but never receives a SIGPIPE that `call` causes.
fn run_on_masked_thread<T: Send>(call: impl Send + FnOnce() -> T) -> std::io::Result<T> {
    thread::scope(|scope| {
        let thread = without_signals(|| thread::Builder::new().spawn_scoped(scope, call))?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn check_queue(queue: Option<&muster_queue>) -> Result<&muster_queue, CallError> {
    present(queue).and_then(|queue| queue.queue.check_not_forked().map(|()| queue))
}

/// The client type shown on status pages.
const CLIENT_TYPE: &str = "c";
/// How often a wait checks whether another thread has taken the last result.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of workers that one call can start.
const WORKERS_MAX: u16 = 1_000;
