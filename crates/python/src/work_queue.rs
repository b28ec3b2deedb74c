//! Python bindings for the `work_queue` compatibility package. They only convert values; see
//! `muster_embedded::work_queue` (imported as `rules`) for what each call does. "Manager" is Work
//! Queue's name for a master.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_embedded::queue::PortRange;
use muster_embedded::work_queue as rules;
use muster_embedded::work_queue::{
    Amounts, FileSpec, ListenerChange, ServerCall, SharedManager, Stats, StatsScope, TaskFile,
    TaskSpec, Waited,
};
use muster_plan::library::NewTask;
use muster_session::queue::CallError;
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::core::{Core, parse_seconds};
use crate::errors::{to_python, value_error};
use crate::inputs::{Input, parse_input};
use crate::outcome::Outcome;
use crate::outputs::{Output, parse_output};

/// The manager behind Python's `WorkQueue` class.
#[pyclass(frozen, module = "muster._core")]
pub struct Manager(SharedManager);

/// A task that has ended.
#[pyclass(frozen, get_all, module = "muster._core")]
pub struct TaskReport {
    id: u64,
    result: i32,
    return_status: i32,
    measured: Amounts,
    limits_exceeded: Option<Amounts>,
    outcome: Option<Py<Outcome>>,
    reason: Option<String>,
}

#[pymethods]
impl Manager {
    #[new]
    fn new(py: Python<'_>, ports: PortRange, name: Option<String>) -> PyResult<Manager> {
        py.detach(|| SharedManager::start(ports, name)).map(Manager).map_err(to_python)
    }

    fn submit(&self, py: Python<'_>, fields: &Bound<'_, PyAny>) -> PyResult<(u64, Amounts)> {
        let spec = parse_spec(fields)?;
        self.try_with_manager(py, |manager| manager.submit(spec))
    }

    /// Waits up to `seconds` for a task to end, and appends its report to `reports`. The report is
    /// not returned, because a Python signal handler could raise an exception before the caller has
    /// stored it. Returns `false` if there is no task to wait for.
    fn wait(
        &self,
        py: Python<'_>,
        tag: Option<&str>,
        seconds: f64,
        reports: &Bound<'_, PyList>,
    ) -> PyResult<bool> {
        let timeout = parse_seconds(seconds)?;
        match py.detach(|| self.0.wait(tag, timeout)).map_err(to_python)? {
            Waited::Empty => return Ok(false),
            Waited::TimedOut => {}
            Waited::Ended(report) => reports.append(TaskReport {
                id: report.id,
                result: report.result,
                return_status: report.return_status,
                measured: report.measured(),
                limits_exceeded: report.limits_exceeded(),
                outcome: report.ended.map(|ended| Py::new(py, Outcome::from(ended))).transpose()?,
                reason: report.reason,
            })?,
        }
        Ok(true)
    }

    fn stats(&self, py: Python<'_>, hierarchy: bool, category: Option<&str>) -> PyResult<String> {
        let default_scope = if hierarchy { StatsScope::Hierarchy } else { StatsScope::Master };
        let stats = self.try_with_manager(py, |manager| {
            manager.stats(category.map_or(default_scope, StatsScope::Category))
        })?;
        Ok(stats.to_json().to_string())
    }

    fn set_bound(
        &self,
        py: Python<'_>,
        category: Option<String>,
        bound: &str,
        amounts: Amounts,
    ) -> PyResult<()> {
        let bound = match bound {
            "min" => rules::Bound::Min,
            "first" => rules::Bound::First,
            "max" => rules::Bound::Max,
            _ => return Err(value_error("the bound must be min, first or max")),
        };
        self.with_manager(py, |manager| manager.settings.set_bound(category, bound, &amounts))
    }

    fn hungry(&self, py: Python<'_>) -> PyResult<u64> {
        self.try_with_manager(py, |manager| manager.hungry())
    }

    fn task_state(&self, py: Python<'_>, id: u64) -> PyResult<i32> {
        self.try_with_manager(py, |manager| manager.task_state(id))
    }

    fn status(&self, py: Python<'_>, request: &str) -> PyResult<String> {
        self.try_with_manager(py, |manager| Ok(manager.status(request)?.to_string()))
    }

    fn workers_by_cores(&self, py: Python<'_>) -> PyResult<BTreeMap<u64, u64>> {
        self.try_with_manager(py, |manager| manager.workers_by_cores())
    }

    fn workers_named(&self, py: Python<'_>, name: &str) -> PyResult<usize> {
        self.try_with_manager(py, |manager| manager.workers_named(name))
    }

    fn set_name(&self, py: Python<'_>, name: String) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.restart(ListenerChange::Name(name)))
    }

    fn set_password(&self, py: Python<'_>, password: Vec<u8>) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.restart(ListenerChange::Password(password)))
    }

    fn set_catalog(&self, py: Python<'_>, addresses: String) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.restart(ListenerChange::Catalog(addresses)))
    }

    fn block(&self, py: Python<'_>, host: String, seconds: f64) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.listener.block(host, seconds))
    }

    fn unblock(&self, py: Python<'_>, host: Option<&str>) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.listener.unblock(host))
    }

    fn open_stats_log(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.try_with_manager(py, |manager| Ok(manager.logs.open_stats(&path)?))
    }

    fn open_transactions_log(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.try_with_manager(py, |manager| Ok(manager.logs.open_transactions(&path)?))
    }

    fn set_algorithm(&self, py: Python<'_>, algorithm: i32) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.settings.set_algorithm(algorithm))
    }

    fn set_task_order(&self, py: Python<'_>, order: i32) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.settings.set_task_order(order))
    }

    fn set_mode(&self, py: Python<'_>, category: String, mode: i32) -> PyResult<()> {
        self.try_with_manager(py, |manager| manager.settings.set_mode(category, mode))
    }

    fn set_fast_abort(
        &self,
        py: Python<'_>,
        category: Option<String>,
        multiplier: f64,
    ) -> PyResult<()> {
        self.with_manager(py, |manager| manager.settings.set_fast_abort(category, multiplier))
    }

    fn set_max_concurrent(&self, py: Python<'_>, category: &str, most: i64) -> PyResult<()> {
        self.with_manager(py, |manager| manager.set_max_concurrent(category, most))
    }

    fn tune(&self, py: Python<'_>, name: &str, value: f64) -> PyResult<bool> {
        self.with_manager(py, |manager| manager.settings.tune(name, value))
    }

    fn raise_next_id(&self, py: Python<'_>, least: i64) -> PyResult<u64> {
        self.with_manager(py, |manager| manager.raise_next_id(least))
    }

    fn cancel(&self, py: Python<'_>, id: u64) -> PyResult<bool> {
        self.with_manager(py, |manager| manager.cancel(id))
    }

    fn name(&self, py: Python<'_>) -> PyResult<Option<String>> {
        self.with_manager(py, |manager| manager.listener.name.clone())
    }

    fn project(&self, py: Python<'_>) -> PyResult<String> {
        self.with_manager(py, |manager| manager.listener.settings.project.clone())
    }

    fn keys(&self, py: Python<'_>) -> PyResult<Option<PathBuf>> {
        self.with_manager(py, |manager| manager.listener.settings.keys.clone())
    }

    fn core(&self, py: Python<'_>) -> PyResult<Core> {
        self.with_manager(py, |manager| Core(Arc::clone(&manager.listener.queue)))
    }

    /// Does nothing in a forked process.
    fn close(&self, py: Python<'_>) {
        self.with_manager(py, rules::Manager::close).ok();
    }
}

impl Manager {
    /// Calls `call` with the manager locked and the GIL released.
    fn with_manager<T: Send>(
        &self,
        py: Python<'_>,
        call: impl Send + FnOnce(&mut rules::Manager) -> T,
    ) -> PyResult<T> {
        py.detach(|| self.0.lock().map(|mut manager| call(&mut manager))).map_err(to_python)
    }

    /// Like `with_manager`, for a call that may fail.
    fn try_with_manager<T: Send>(
        &self,
        py: Python<'_>,
        call: impl Send + FnOnce(&mut rules::Manager) -> Result<T, CallError>,
    ) -> PyResult<T> {
        self.with_manager(py, call)?.map_err(to_python)
    }
}

/// Returns empty statistics as JSON.
#[pyfunction]
pub fn empty_stats() -> String {
    Stats::default().to_json().to_string()
}

#[pyfunction]
pub fn limitation(name: &str) -> Option<&'static str> {
    rules::limitation(name)
}

#[pyfunction]
pub fn remote_name(local: PathBuf, remote: Option<&str>) -> PyResult<String> {
    rules::remote_name(&local.to_string_lossy(), remote).map_err(to_python)
}

#[pyfunction]
pub fn result_name(result: i32) -> String {
    rules::result_name(result).to_string_lossy().into_owned()
}

/// A remote function call: the command that starts the function server, then the call's arguments,
/// inputs and outputs.
type CallFields = (Vec<String>, Vec<String>, Vec<Input>, Vec<Output>);

/// A task's file as Python passes it: (kind, sandbox name, value). The type of the value depends on
/// the kind.
type FileFields<'py> = (String, String, Bound<'py, PyAny>);

fn parse_spec(fields: &Bound<'_, PyAny>) -> PyResult<TaskSpec> {
    let files: Vec<_> = fields.get_item("files")?.extract()?;
    let call: Option<CallFields> = fields.get_item("call")?.extract()?;
    Ok(TaskSpec {
        command: fields.get_item("command")?.extract()?,
        tag: fields.get_item("tag")?.extract()?,
        category: fields.get_item("category")?.extract()?,
        priority: fields.get_item("priority")?.extract()?,
        algorithm: fields.get_item("algorithm")?.extract()?,
        preferred: fields.get_item("preferred")?.extract()?,
        features: fields.get_item("features")?.extract()?,
        environment: fields.get_item("environment")?.extract()?,
        resources: fields.get_item("resources")?.extract()?,
        time_limit_s: fields.get_item("time_limit_s")?.extract()?,
        end_ms: fields.get_item("end_ms")?.extract()?,
        files: files.into_iter().map(parse_file).collect::<PyResult<_>>()?,
        call: call.map(parse_call).transpose()?,
    })
}

fn parse_call((server, command, inputs, outputs): CallFields) -> PyResult<ServerCall> {
    let inputs = inputs.into_iter().map(parse_input).collect::<PyResult<_>>()?;
    let outputs = outputs.into_iter().map(parse_output).collect::<PyResult<_>>()?;
    Ok(ServerCall { server, task: NewTask { command, inputs, outputs, ..NewTask::default() } })
}

fn parse_file((kind, remote, value): FileFields<'_>) -> PyResult<TaskFile> {
    let spec = match kind.as_str() {
        "input" => FileSpec::Input(value.extract()?),
        "piece" => value.extract().map(|(path, first, last)| FileSpec::Piece(path, first, last))?,
        "buffer" => FileSpec::Buffer(value.extract::<&[u8]>()?.to_vec()),
        "directory" => FileSpec::EmptyDirectory,
        "url" => FileSpec::Url(value.extract()?),
        "command" => FileSpec::Command(value.extract()?),
        "output" => value.extract().map(|(path, flags)| FileSpec::Output(path, flags))?,
        _ => return Err(value_error(format!("{kind:?} is not a kind of file"))),
    };
    Ok(TaskFile { remote, spec })
}
