//! Python classes for a finished task (`Outcome`) and for a chunk of a running task's output
//! (`Written`).

use std::path::PathBuf;

use muster_plan::destinations::OutputDestination;
use muster_proto::text::error_excerpt::ErrorExcerpt;
use muster_proto::wire::OutputSource;
use muster_session::StreamContents;
use muster_session::queue::{EndedTask, LiveChunk, TaskError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// A task that has ended.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct Outcome(EndedTask);

/// A part of what a running task has written to a standard stream.
#[pyclass(frozen, get_all, module = "muster._core")]
#[derive(Debug)]
pub struct Written {
    /// The number that `submit` returned.
    number: u64,
    /// Whether it was written to standard error.
    is_error: bool,
    attempt: String,
    /// Its position in the stream.
    at: u64,
    data: Vec<u8>,
}

impl From<LiveChunk> for Written {
    fn from(LiveChunk { number, source, chunk }: LiveChunk) -> Written {
        let is_error = source == OutputSource::Stderr;
        let attempt = chunk.attempt_no.to_string();
        Written { number, is_error, attempt, at: chunk.at, data: chunk.bytes.to_vec() }
    }
}

impl From<EndedTask> for Outcome {
    fn from(ended: EndedTask) -> Outcome {
        Outcome(ended)
    }
}

impl Outcome {
    /// Returns the frontend's record that this Python object wraps.
    pub fn ended(&self) -> &EndedTask {
        &self.0
    }
}

#[pymethods]
impl Outcome {
    /// The number that `submit` returned.
    #[getter]
    fn number(&self) -> u64 {
        self.0.record.number
    }

    /// The master's id of the task; 0 if it was not submitted.
    #[getter]
    fn task(&self) -> u64 {
        self.0.task
    }

    /// The end of the task in one word: `done`, `exit`, `signal`, `cancelled`, ...
    #[getter]
    fn kind(&self) -> &'static str {
        self.0.status_word()
    }

    /// Exit code, signal or error number, if `kind` has one.
    #[getter]
    fn code(&self) -> i32 {
        self.0.error.as_ref().map_or(0, TaskError::code)
    }

    /// Why the task did not succeed, as a phrase that follows "the task".
    #[getter]
    fn error(&self) -> Option<String> {
        self.0.error.as_ref().map(ToString::to_string)
    }

    /// The worker that ran it.
    #[getter]
    fn worker(&self) -> &str {
        &self.0.worker
    }

    /// The site that ran it.
    #[getter]
    fn site(&self) -> &str {
        &self.0.site
    }

    /// Attempts made.
    #[getter]
    fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// The attempt that ran, as text; empty if none did.
    #[getter]
    fn attempt(&self) -> String {
        let attempt = self.0.attempt_no.map(|attempt_no| attempt_no.to_string());
        attempt.unwrap_or_default()
    }

    /// Seconds it ran.
    #[getter]
    fn seconds(&self) -> f64 {
        self.0.usage.wall.as_secs_f64()
    }

    /// CPU time in seconds.
    #[getter]
    fn cpu_seconds(&self) -> f64 {
        self.0.usage.cpu.as_secs_f64()
    }

    /// Largest resident size of one of its processes.
    #[getter]
    fn rss_bytes(&self) -> u64 {
        self.0.usage.rss_bytes_max
    }

    /// Milliseconds since 1970 when it was submitted; 0 if an earlier process did that.
    #[getter]
    fn submitted_ms(&self) -> u64 {
        self.0.record.submitted_ms
    }

    /// Milliseconds since 1970 when its outcome arrived.
    #[getter]
    fn finished_ms(&self) -> u64 {
        self.0.record.finished_ms
    }

    /// Returned outputs: name in the sandbox, path here if it was downloaded, bytes.
    #[getter]
    fn outputs(&self) -> Vec<(String, Option<PathBuf>, u64)> {
        let outputs = self.0.downloaded.outputs.iter();
        outputs.map(|output| (output.name.clone(), output.path.clone(), output.bytes)).collect()
    }

    /// Outputs that stay at their site: name, and the reference by which tasks get them as inputs.
    #[getter]
    fn staying(&self) -> Vec<(String, String)> {
        self.0.downloaded.site_outputs.clone()
    }

    /// Outputs in sites' storage: name, place, bytes and digest.
    #[getter]
    fn stored(&self) -> Vec<(String, String, u64, String)> {
        let stored = self.0.stored_outputs();
        stored.map(|output| (output.name, output.place, output.bytes, output.digest)).collect()
    }

    /// Declared outputs that were not returned.
    #[getter]
    fn missing(&self) -> Vec<String> {
        self.0.downloaded.missing.clone()
    }

    /// Warnings for the user, which even a successful task may have.
    #[getter]
    fn warning(&self) -> Option<String> {
        self.0.warning.clone()
    }

    /// Whether the shell command ran in bash instead of `sh`.
    #[getter]
    fn ran_in_bash(&self) -> bool {
        self.0.ran.as_ref().is_some_and(|ran| ran.ran_in_bash)
    }

    /// The task's note, if an earlier process submitted the task.
    #[getter]
    fn note(&self) -> Option<&str> {
        self.0.record.note.as_deref()
    }

    /// All that was written to standard output.
    #[getter]
    fn stdout<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        read_stream(py, &self.0.downloaded.stdout)
    }

    /// All that was written to standard error.
    #[getter]
    fn stderr<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        read_stream(py, &self.0.downloaded.stderr)
    }

    fn __repr__(&self) -> String {
        format!("<Outcome {} {} {}>", self.number(), self.kind(), self.code())
    }
}

/// Returns the paths below `directory` that match the pattern of an output, each with the path that
/// it gets at `destination`.
#[pyfunction]
pub fn find_matches(
    py: Python<'_>,
    pattern: String,
    directory: PathBuf,
    destination: PathBuf,
) -> PyResult<Vec<(PathBuf, PathBuf)>> {
    let output = OutputDestination { name: pattern, path: Some(destination), required: false };
    Ok(py.detach(|| output.find_matches(&directory))?)
}

fn read_stream<'py>(py: Python<'py>, contents: &StreamContents) -> PyResult<Bound<'py, PyBytes>> {
    match contents {
        StreamContents::Memory(bytes) => Ok(PyBytes::new(py, bytes)),
        StreamContents::File(_) | StreamContents::Spooled(_) | StreamContents::Stored(_) => {
            Ok(PyBytes::new(py, &py.detach(|| contents.read())?))
        }
    }
}

/// Returns the error message of a failed program.
#[pyfunction]
pub fn error_message(stderr: &str, stdout: &str) -> String {
    let excerpt = ErrorExcerpt::of(stderr);
    if excerpt.lacks_message && !stdout.trim().is_empty() {
        ErrorExcerpt::of(stdout).cause
    } else {
        excerpt.cause
    }
}
