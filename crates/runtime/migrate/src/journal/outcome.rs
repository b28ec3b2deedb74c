//! The format of results in journal records up to schema 7.
//!
//! The types here convert to the current types, which are imported as `model`.
//!
//! In schema 7, a payload that contains results is followed by a list of extra measurements, one
//! entry per result. Earlier schemas lack that list.

use std::sync::Arc;

use serde::Deserialize;

use muster_proto::outcome::output_list::{self, OutputEntry};
use muster_proto::outcome::{self as model, CapturedStream, Failure, ResourceUsage};
use muster_proto::tagged::{self, DecodeError};
use muster_proto::{AttemptNo, Span, TaskId};

/// The last untagged schema for payloads that contain results.
pub const RESULT_SCHEMA: u8 = 7;

/// The earlier form of [`model::RunResult`].
#[derive(Debug, Deserialize)]
pub struct RunResult {
    result: Result<(), Failure>,
    worker: String,
    wall: Span,
    cpu: Span,
    rss_bytes_max: u64,
    stdout: CapturedStream,
    stderr: CapturedStream,
    outputs: Vec<OutputEntry>,
    /// Not encoded here, but in the list that follows the payload.
    #[serde(skip)]
    more: ExtraMeasurements,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct ExtraMeasurements {
    read_bytes: u64,
    written_bytes: u64,
    disk_bytes: u64,
    processor_level: u8,
}

/// The earlier form of [`model::Outcome`].
#[derive(Debug, Deserialize)]
pub struct Outcome {
    task: TaskId,
    kind: OutcomeKind,
    attempts: u32,
    site: Arc<str>,
}

#[derive(Debug, Deserialize)]
enum OutcomeKind {
    Ran(AttemptNo, Box<RunResult>),
    GivenUp(Failure),
    Cancelled,
}

/// Decodes the extra measurements that follow a payload, and stores them in `results`.
///
/// # Errors
/// Fails if the bytes do not match the schema.
pub fn read_measurements<'a>(
    schema: u16,
    rest: &[u8],
    results: impl Iterator<Item = &'a mut RunResult>,
) -> Result<(), DecodeError> {
    if schema < RESULT_SCHEMA.into() {
        // Older schemas have no extra measurements, so only check that no bytes are left over.
        return tagged::read(rest);
    }
    let mut list = tagged::read::<Vec<ExtraMeasurements>>(rest)?.into_iter();
    for result in results {
        result.more = list.next().ok_or(DecodeError::Malformed)?;
    }
    // More entries than results are malformed too.
    list.next().map_or(Ok(()), |_| Err(DecodeError::Malformed))
}

impl Outcome {
    pub fn result_mut(&mut self) -> Option<&mut RunResult> {
        match &mut self.kind {
            OutcomeKind::Ran(_, run_result) => Some(run_result),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        }
    }
}

impl From<RunResult> for Arc<model::RunResult> {
    fn from(old: RunResult) -> Arc<model::RunResult> {
        let list = output_list::split(old.outputs);
        Arc::new(model::RunResult {
            measured: ResourceUsage {
                wall: old.wall,
                cpu: old.cpu,
                rss_bytes_max: old.rss_bytes_max,
                read_bytes: old.more.read_bytes,
                written_bytes: old.more.written_bytes,
                disk_bytes: old.more.disk_bytes,
                processor_level: old.more.processor_level,
                ..ResourceUsage::default()
            },
            stdout: old.stdout,
            stderr: old.stderr,
            outputs: list.outputs,
            dropped_files: list.dropped_files,
            lower_limits: list.lower_limits,
            output_modes: model::OutputModes::Unmasked,
            ..model::RunResult::without_run(old.worker, old.result)
        })
    }
}

impl From<Outcome> for model::Outcome {
    fn from(old: Outcome) -> model::Outcome {
        model::Outcome {
            task: old.task,
            kind: match old.kind {
                OutcomeKind::Ran(attempt_no, run_result) => {
                    model::OutcomeKind::Ran { attempt_no, ran: (*run_result).into() }
                }
                OutcomeKind::GivenUp(failure) => model::OutcomeKind::GivenUp(failure),
                OutcomeKind::Cancelled => model::OutcomeKind::Cancelled,
            },
            attempts: old.attempts,
            site: old.site,
            output_dir: None,
            mixed_input: None,
        }
    }
}
