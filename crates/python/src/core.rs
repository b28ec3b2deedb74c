//! `Core`, the Python class that wraps a task queue.
//!
//! A task runs a command, or is a *call* of a Python function. It has up to three identifiers:
//!
//! - Its *number* is assigned by this queue.
//! - Its *id* is assigned by the master.
//! - Its optional *key* lets a restarted script find a task that an earlier process of the script
//!   submitted, instead of running the task again.

use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_embedded::local_sites::StopMode;
use muster_embedded::queue::{LocalWorkers, MasterSettings, OwningQueue};
use muster_plan::library::NewTask;
use muster_proto::TaskId;
use muster_proto::sync::Locked as _;
use muster_proto::wire::{LogPosition, OutputSource};
use muster_session::connect::status_json;
use muster_session::program;
use muster_session::queue::{
    OutputReceiver, QueueRequest, RemoteMaster, ReplySender, WatchedOutput,
};
use pyo3::prelude::*;

use crate::errors::{MusterError, to_python, value_error};
use crate::inputs::{Awaited, Input, parse_dependency, parse_input};
use crate::options::Options;
use crate::outcome::{Outcome, Written};
use crate::outputs::{Output, parse_output};

/// A queue of tasks at a master.
#[pyclass(frozen, module = "muster._core")]
pub struct Core(pub Arc<OwningQueue>);

/// A task as Python passes it: command, inputs, outputs, dependencies, note and key. The note is
/// stored with the task, so that a restarted script can read it.
type TaskParts =
    (Vec<String>, Vec<Input>, Vec<Output>, Vec<Awaited>, Option<String>, Option<String>);

/// A position in the event log: an offset, and the length and the hash of the line before it.
type Position = (u64, u32, u64);

#[pymethods]
impl Core {
    /// Creates a queue whose master runs in this process.
    #[staticmethod]
    fn open(py: Python<'_>, fields: &Bound<'_, PyAny>) -> PyResult<Core> {
        let settings = MasterSettings {
            project: fields.get_item("project")?.extract()?,
            host: fields.get_item("host")?.extract()?,
            ports: fields.get_item("ports")?.extract()?,
            base: fields.get_item("base")?.extract()?,
            persistent_dir: fields.get_item("kept")?.extract()?,
            keys: fields.get_item("keys")?.extract()?,
            register: fields.get_item("register")?.extract()?,
            catalog: fields.get_item("catalog")?.extract()?,
        };
        let queue = py.detach(|| OwningQueue::open(&settings, CLIENT_TYPE));
        Ok(Core(Arc::new(queue.map_err(to_python)?)))
    }

    /// Connects to a running master by project name or address. `patience` overrides how many
    /// seconds the master may be unreachable.
    #[staticmethod]
    fn connect(
        py: Python<'_>,
        project: &str,
        keys: PathBuf,
        catalog: Vec<String>,
        patience: Option<f64>,
    ) -> PyResult<Core> {
        let remote = RemoteMaster {
            keys: Some(keys),
            catalog: Some(catalog.join(",")),
            base: None,
            reconnect_timeout: patience.map(parse_seconds).transpose()?,
        };
        let queue = py.detach(|| OwningQueue::connect(project, remote, CLIENT_TYPE));
        Ok(Core(Arc::new(queue.map_err(to_python)?)))
    }

    /// Starts foremen and workers for the master of this process.
    fn add_sites(&self, py: Python<'_>, wanted: &Bound<'_, PyAny>) -> PyResult<()> {
        let wanted = LocalWorkers {
            binary: wanted.get_item("binary")?.extract()?,
            sites: wanted.get_item("sites")?.extract()?,
            workers: wanted.get_item("workers")?.extract()?,
            cores: wanted.get_item("cores")?.extract()?,
            memory_bytes: wanted.get_item("memory_bytes")?.extract()?,
        };
        py.detach(|| self.0.add_sites(wanted)).map_err(to_python)
    }

    /// Stops the foremen and workers that were started last.
    fn drop_sites(&self, py: Python<'_>, kill: bool) -> PyResult<()> {
        let stop_mode = if kill { StopMode::Kill } else { StopMode::Ask };
        py.detach(|| self.0.stop_last_sites(stop_mode)).map_err(to_python)
    }

    /// Reserves the number of a task.
    fn reserve(&self) -> PyResult<u64> {
        self.0.check_not_forked().map_err(to_python)?;
        Ok(self.0.state().reserve_number())
    }

    /// Submits the task with a reserved number. It is durable when `flush` returns.
    fn submit(
        &self,
        py: Python<'_>,
        number: u64,
        options: &Options,
        task: TaskParts,
    ) -> PyResult<()> {
        let (command, inputs, outputs, predecessors, note, key) = task;
        let task = NewTask {
            command,
            inputs: inputs.into_iter().map(parse_input).collect::<PyResult<_>>()?,
            outputs: outputs.into_iter().map(parse_output).collect::<PyResult<_>>()?,
            dependencies: predecessors
                .into_iter()
                .map(parse_dependency)
                .collect::<PyResult<_>>()?,
            note,
            key,
        };
        // Release the GIL only if submitting may block on reading inputs.
        let has_inputs = !task.inputs.is_empty()
            || options.0.options().has_inputs()
            || options.0.adds_named_files() && task.has_files();
        let submit = || self.0.submit_with(number, &options.0, task);
        if has_inputs { py.detach(submit) } else { submit() }.map_err(to_python)
    }

    /// Follows the standard streams of a task while it runs: `take_written` returns what it writes.
    fn follow(&self, number: u64) {
        let streams = [OutputSource::Stdout, OutputSource::Stderr];
        let outputs =
            streams.map(|source| WatchedOutput { source, receiver: OutputReceiver::Program });
        self.0.state().watch_outputs(number, outputs.into());
    }

    /// Removes and returns what followed tasks have written.
    fn take_written(&self) -> Vec<Written> {
        let parts = self.0.state().take_live_output().into_iter();
        parts.map(Written::from).collect()
    }

    /// Waits until all submitted tasks are durable at the master.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        self.request(py, QueueRequest::Flush)
    }

    /// Returns whether a task is submitted and has no outcome yet.
    fn holds(&self, number: u64) -> bool {
        self.0.state().has_open_task(number)
    }

    /// Waits up to `timeout` seconds for an outcome or for output of a followed task. Returns
    /// whether either is available. Signals do not interrupt the wait.
    fn ready(&self, py: Python<'_>, timeout: f64) -> PyResult<bool> {
        let timeout = parse_seconds(timeout)?;
        py.detach(|| self.0.state().wait_for_ended(timeout)).map_err(to_python)
    }

    /// Removes and returns up to `most` outcomes.
    fn take(&self, most: usize) -> Vec<Outcome> {
        let ended = self.0.state().take_ended(most);
        ended.into_iter().map(Outcome::from).collect()
    }

    /// Acknowledges the outcomes of the tasks with these ids, so that the master may remove the
    /// outcomes. The id 0 stands for a task that was never submitted, and is ignored.
    fn accept(&self, tasks: Vec<u64>) {
        let tasks = tasks.into_iter().filter(|task| *task > 0);
        self.0.state().accept_outcomes(tasks.map(TaskId));
    }

    /// Records that the script has taken the result of the task with the id `task`, so that the
    /// task's key is released when the queue closes.
    fn mark_taken(&self, task: u64) {
        self.0.state().mark_taken(TaskId(task));
    }

    /// Keeps all task keys after the queue closes, so that a script that has failed can reuse the
    /// results when it runs again.
    fn keep_keys(&self) {
        self.0.state().keep_keys();
    }

    /// Starts receiving the outcomes of *dormant* tasks: tasks with keys that an earlier process
    /// submitted. Does nothing once this process has submitted a task with a key, because the
    /// script then finds its earlier tasks by key.
    fn await_dormant(&self) {
        self.0.state().await_dormant_tasks();
    }

    /// Returns the number of tasks of earlier processes whose outcomes have not been taken.
    fn untaken(&self) -> u64 {
        self.0.state().earlier_pending_count()
    }

    /// Changes tasks like `muster update`; returns how many had no outcome.
    fn update(
        &self,
        py: Python<'_>,
        numbers: Vec<u64>,
        settings: Vec<crate::options::Setting<'_>>,
    ) -> PyResult<u64> {
        let request = Box::new(crate::options::collect_update(&settings)?);
        self.request(py, |reply| QueueRequest::Update(numbers, request, reply))
    }

    /// Cancels tasks; returns how many had no outcome. Their outcomes say that they were cancelled.
    fn cancel(&self, py: Python<'_>, numbers: Vec<u64>) -> PyResult<u64> {
        self.request(py, |reply| QueueRequest::Cancel(numbers, reply))
    }

    /// Returns the master's status as JSON.
    fn status(&self, py: Python<'_>) -> PyResult<String> {
        let status = self.request(py, QueueRequest::Status)?;
        Ok(status_json::status(None, &status).to_string())
    }

    /// Returns the event log's lines after `after`, and the position at which to continue. That
    /// position is `None` at the end of the log.
    fn events(&self, py: Python<'_>, after: Position) -> PyResult<(String, Option<Position>)> {
        let (offset, line_bytes, line_hash) = after;
        let position = LogPosition { offset, line_bytes, line_hash };
        let lines = self.request(py, |reply| QueueRequest::Events(position, reply))?;
        let lines = lines.ok_or_else(|| MusterError::new_err(
            "the master sends no events: the queue has no project, or the master runs an earlier \
             release (MU0318)"
        ))?;
        if lines.is_restart {
            return Err(MusterError::new_err(
                "the event log has dropped lines while they were read: read it again",
            ));
        }
        let end = (lines.end.offset, lines.end.line_bytes, lines.end.line_hash);
        Ok((lines.text, (!lines.is_last).then_some(end)))
    }

    /// Returns the history of a task, oldest event first.
    fn explain(&self, py: Python<'_>, number: u64) -> PyResult<Vec<String>> {
        let lines = self.request(py, |reply| QueueRequest::Explain(number, reply))?;
        Ok(lines.iter().map(ToString::to_string).collect())
    }

    /// Returns whether a call waits, and no connected worker accepts it.
    fn is_refused(&self, py: Python<'_>, number: u64) -> PyResult<bool> {
        let lines = self.request(py, |reply| QueueRequest::Explain(number, reply))?;
        Ok(lines.iter().any(|line| line.is_refused_call()))
    }

    /// Returns the given tasks that are assigned to a worker or foreman.
    fn find_running(&self, py: Python<'_>, numbers: Vec<u64>) -> PyResult<Vec<u64>> {
        self.request(py, |reply| QueueRequest::FindRunning(numbers, reply))
    }

    /// The master's address.
    #[getter]
    fn address(&self) -> (String, u16) {
        (self.0.address().ip().to_string(), self.0.address().port())
    }

    /// Closes the queue. With `kill`, running tasks are killed.
    fn close(&self, py: Python<'_>, kill: bool) {
        py.detach(|| self.0.close(if kill { StopMode::Kill } else { StopMode::Ask }));
    }
}

impl Core {
    /// Sends a request and waits for its reply. Ctrl-C interrupts the wait.
    pub fn request<T: Send>(
        &self,
        py: Python<'_>,
        request: impl FnOnce(ReplySender<T>) -> QueueRequest,
    ) -> PyResult<T> {
        let reply = Mutex::new(self.0.send(request).map_err(to_python)?);
        loop {
            let received = py.detach(|| {
                let reply = reply.locked();
                reply.recv_timeout(SIGNAL_INTERVAL)
            });
            match received {
                Ok(value) => return Ok(value),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(to_python(self.0.state().failure()));
                }
                Err(RecvTimeoutError::Timeout) => py.check_signals()?,
            }
        }
    }
}

/// Finds the `muster` binary, trying `MUSTER_BIN`, `bundled` and `PATH` in that order.
#[pyfunction]
pub fn find_program(bundled: PathBuf) -> PyResult<PathBuf> {
    Ok(program::find_program(&[bundled])?)
}

/// Converts seconds to a duration, treating negative values as 0.
pub fn parse_seconds(seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(seconds.max(0.0))
        .map_err(|_| value_error("the number of seconds is too large"))
}

/// The client type shown on status pages.
const CLIENT_TYPE: &str = "python";
/// How often `request` checks for Ctrl-C while it waits; short enough to seem immediate.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(20);
