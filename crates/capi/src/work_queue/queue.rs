//! The core functions of `work_queue.h`: create a queue, and submit, wait for and cancel tasks.

use std::collections::BTreeMap;
use std::ffi::{c_char, c_int};
use std::mem;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use muster_embedded::work_queue::{Manager, SharedManager, Waited, result_name};
use muster_host::clock::wall_ms;
use muster_proto::sync::Locked as _;
use muster_session::queue::CallError;

use super::constants::{work_queue_result_t, work_queue_task_state_t};
use super::messages::{checked, refuse};
use super::task_struct::work_queue_task;
use crate::boundary::{in_range, present, without_signals};
use crate::text::{OwnedText, Text};

/// A queue whose master runs in this process. Several threads may use it.
pub struct work_queue {
    state: Arc<SharedQueueState>,
    /// The queue's name as the C string that `work_queue_name` returns.
    pub name: Mutex<OwnedText>,
    port: u16,
    watches_children: AtomicBool,
}

/// The queue state to which each submitted task holds a weak reference.
pub struct SharedQueueState {
    /// Implements Work Queue's operations on top of the master that runs in this process.
    pub manager: SharedManager,
    /// The submitted tasks by id. To hold both locks, lock `manager` first.
    tasks: Mutex<BTreeMap<u64, SubmittedTask>>,
}

/// A pointer to a submitted task. It never dangles, because a task is removed from its queue before
/// it is freed.
struct SubmittedTask(NonNull<work_queue_task>);

// SAFETY: the application does not use a submitted task until the queue returns it.
unsafe impl Send for SubmittedTask {}

/// Creates a queue. With port 0, it uses `WORK_QUEUE_PORT`, a port between `WORK_QUEUE_LOW_PORT`
/// and `WORK_QUEUE_HIGH_PORT`, or any free port.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_create(port: c_int) -> Option<Box<work_queue>> {
    checked("create", || {
        let port = in_range("the port", port.max(0))?;
        let manager = without_signals(|| SharedManager::start((port, port), None))?;
        let name = manager.lock()?.listener.name.as_ref().map(OwnedText::new).unwrap_or_default();
        let port = manager.lock()?.listener.queue.address().port();
        Ok(Box::new(work_queue {
            port,
            state: Arc::new(SharedQueueState { manager, tasks: Mutex::default() }),
            name: Mutex::new(name),
            watches_children: AtomicBool::new(false),
        }))
    })
}

/// Equivalent to `work_queue_create`, because every connection uses TLS with Muster's own keys.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_ssl_create(
    port: c_int,
    key: Text,
    certificate: Text,
) -> Option<Box<work_queue>> {
    if key.bytes().or(certificate.bytes()).is_some() {
        // Print a warning. The second argument is the key under which its text is looked up.
        refuse("ssl_create with a key", "ssl=(key, cert)");
    }
    work_queue_create(port)
}

/// Deletes a queue and cancels its tasks. The caller must still free the tasks.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_delete(queue: Option<Box<work_queue>>) {
    let Some(queue) = queue else { return };
    checked("delete", || {
        let close_result = queue.state.manager.lock().map(|mut manager| manager.close());
        if close_result.is_err() {
            // Leak the queue, because it belongs to the parent of this forked process.
            mem::forget(queue);
        }
        Ok(())
    });
}

/// Returns the port that workers connect to. A forked child may call it, to become a worker.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_port(queue: Option<&work_queue>) -> c_int {
    checked("port", || Ok(present(queue)?.port.into())).unwrap_or(0)
}

/// Submits a task and returns its id, or 0 on error. The queue owns the task until it is returned.
/// A task that cannot run is returned as `WORK_QUEUE_RESULT_FORSAKEN`, with the reason as its
/// output.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn work_queue_submit(
    queue: Option<&work_queue>,
    task: Option<NonNull<work_queue_task>>,
) -> c_int {
    let id = with_manager("submit", queue, |manager| {
        let state = &present(queue)?.state;
        let mut pointer = present(task)?;
        // SAFETY: the caller passes a valid task that it owns.
        let task = unsafe { pointer.as_mut() };
        // A task refers to a queue only from its submission until it is returned.
        if task.muster.queue.strong_count() > 0 {
            return Err(CallError::invalid(format!(
                "task {} is already submitted and has not been returned yet",
                task.taskid
            )));
        }
        // `raise_next_id(0)` returns the next id without changing it. The id must fit in a C `int`.
        let taskid = in_range("the next id", manager.raise_next_id(0).cast_signed())?;
        task.begin(taskid);
        let id = match check_supported(task).and_then(|()| manager.submit(task.spec())) {
            Ok((id, _)) => id,
            Err(error) => manager.add_refused(&task.spec(), &error),
        };
        task.muster.queue = Arc::downgrade(state);
        state.tasks.locked().insert(id, SubmittedTask(pointer));
        Ok(taskid)
    });
    id.unwrap_or(0)
}

/// Returns a finished task, or NULL if the queue is empty or no task ends within `timeout` seconds.
/// A negative timeout waits indefinitely.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_wait(
    queue: Option<&work_queue>,
    timeout: c_int,
) -> Option<NonNull<work_queue_task>> {
    checked("wait", || present(queue)?.wait(None, timeout.into()))?
}

/// Like `work_queue_wait`, but only for tasks with this tag. NULL matches all tasks.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_wait_for_tag(
    queue: Option<&work_queue>,
    tag: Text,
    timeout: c_int,
) -> Option<NonNull<work_queue_task>> {
    checked("wait_for_tag", || present(queue)?.wait(tag.optional().as_deref(), timeout.into()))?
}

/// Like `work_queue_wait`, but accepts fractions of a second. This is a Muster extension.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_wait_seconds(
    queue: Option<&work_queue>,
    seconds: f64,
) -> Option<NonNull<work_queue_task>> {
    checked("wait", || present(queue)?.wait(None, seconds))?
}

/// Makes the wait functions return NULL when a child process of the application has exited.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_enable_process_module(queue: Option<&work_queue>) {
    if let Some(queue) = queue {
        queue.watches_children.store(true, Ordering::Relaxed);
    }
}

/// Returns whether all tasks have been returned, or no more can be returned.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_empty(queue: Option<&work_queue>) -> c_int {
    with_manager("empty", queue, |manager| Ok(manager.first_task(None).is_none()))
        .unwrap_or(true)
        .into()
}

/// Returns whether more tasks would keep more workers busy.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_hungry(queue: Option<&work_queue>) -> c_int {
    (with_manager("hungry", queue, |manager| manager.hungry()) > Some(0)).into()
}

/// Returns one of `WORK_QUEUE_TASK_*`. A task that was already returned is reported as unknown.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_state(
    queue: Option<&work_queue>,
    id: c_int,
) -> work_queue_task_state_t {
    with_manager("task_state", queue, |manager| manager.task_state(id.try_into().unwrap_or(0)))
        .unwrap_or(0)
}

/// Cancels a task and returns it; NULL if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_cancel_by_taskid(
    queue: Option<&work_queue>,
    id: c_int,
) -> Option<NonNull<work_queue_task>> {
    let mut task = checked("cancel_by_taskid", || present(queue)?.state.cancel(id))??;
    // SAFETY: see `SubmittedTask`.
    unsafe { task.as_mut() }.muster.queue = Weak::new();
    Some(task)
}

/// Cancels and returns the oldest task with this tag, or NULL if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_cancel_by_tasktag(
    queue: Option<&work_queue>,
    tag: Text,
) -> Option<NonNull<work_queue_task>> {
    let id = with_manager("cancel_by_tasktag", queue, |manager| {
        Ok(manager.first_task(Some(&tag.required()?)))
    })??;
    work_queue_cancel_by_taskid(queue, id.try_into().ok()?)
}

/// Cancels and returns the oldest task, or NULL if there is none. This is a Muster extension.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_cancel_oldest(
    queue: Option<&work_queue>,
) -> Option<NonNull<work_queue_task>> {
    let id = with_manager("cancel_oldest", queue, |manager| Ok(manager.first_task(None)))??;
    work_queue_cancel_by_taskid(queue, id.try_into().ok()?)
}

/// Returns the name of one of `WORK_QUEUE_RESULT_*`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_result_str(result: work_queue_result_t) -> *const c_char {
    result_name(result).as_ptr()
}

/// Runs the body of the function `work_queue_<name>` with the queue's manager locked. Errors are
/// reported as in `checked`.
pub fn with_manager<T>(
    name: &str,
    queue: Option<&work_queue>,
    call: impl FnOnce(&mut Manager) -> Result<T, CallError>,
) -> Option<T> {
    checked(name, || call(&mut *present(queue)?.state.manager.lock()?))
}

impl work_queue {
    fn wait(
        &self,
        tag: Option<&str>,
        seconds: f64,
    ) -> Result<Option<NonNull<work_queue_task>>, CallError> {
        let mut remaining = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        let report = loop {
            let wait_result = self.state.manager.wait(tag, remaining.min(CHILD_POLL_INTERVAL));
            remaining = remaining.saturating_sub(CHILD_POLL_INTERVAL);
            match wait_result {
                Ok(Waited::Ended(report)) => break report,
                Ok(Waited::TimedOut) if !remaining.is_zero() && !self.has_exited_child() => {}
                Ok(Waited::TimedOut | Waited::Empty) => return Ok(None),
                // Fail all tasks, because applications loop until the queue is empty and do not
                // check for errors.
                Err(error) => self.state.manager.lock()?.fail_all(&error),
            }
        };
        Ok(self.state.tasks.locked().remove(&report.id).map(|SubmittedTask(mut pointer)| {
            // SAFETY: see `SubmittedTask`.
            let task = unsafe { pointer.as_mut() };
            task.muster.queue = Weak::new();
            task.end(&report);
            pointer
        }))
    }

    fn has_exited_child(&self) -> bool {
        // SAFETY: a zeroed `siginfo_t` is valid. `WNOWAIT` leaves the child for the application to
        // reap.
        self.watches_children.load(Ordering::Relaxed)
            && unsafe {
                let mut info: libc::siginfo_t = mem::zeroed();
                libc::waitid(
                    libc::P_ALL,
                    0,
                    &mut info,
                    libc::WEXITED | libc::WNOHANG | libc::WNOWAIT,
                );
                info.si_pid() != 0
            }
    }
}

impl SharedQueueState {
    /// Cancels a task and removes it from the queue.
    pub fn cancel(&self, id: c_int) -> Result<Option<NonNull<work_queue_task>>, CallError> {
        let id = id.try_into().unwrap_or(0);
        self.manager.lock()?.cancel(id);
        Ok(self.tasks.locked().remove(&id).map(|task| task.0))
    }
}

/// Rejects a task that needs an unsupported feature to run correctly.
fn check_supported(task: &mut work_queue_task) -> Result<(), CallError> {
    // Coprocesses are unsupported, and so is an earliest start time (in seconds) in the future.
    let (name, reason) = if task.coprocess.optional().is_some() {
        ("task_specify_coprocess", "coprocesses are available only in Python")
    } else if task.requested().start * 1e3 > (wall_ms() + 1) as f64 {
        ("task_specify_start_time_min", "specify_start_time_min")
    } else {
        return Ok(());
    };
    refuse(name, reason);
    Err(CallError::invalid(format!("work_queue_{name} is not supported by Muster")))
}

/// How often a wait checks for exited child processes.
const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(200);
