//! The format of results in wire versions 1 to 8, and in the journals of the same releases.
//!
//! The types here convert to and from the current types, which are imported as `model`.
//!
//! In schema 7, a payload that contains results is followed by a list of extra measurements, one
//! entry per result. Earlier schemas lack that list.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::outputs::{self, OutputEntry};
use crate::outcome::{self as model, CapturedStream, Failure, Loss, Resource, ResourceUsage};
use crate::tagged::{self, DecodeError};
use crate::{AttemptNo, RelPath, Span, TaskId};

/// The last legacy schema for payloads that contain results.
pub const RESULT_SCHEMA: u8 = 7;

/// The earlier form of [`model::RunResult`].
#[derive(Debug, Serialize, Deserialize)]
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

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct ExtraMeasurements {
    read_bytes: u64,
    written_bytes: u64,
    disk_bytes: u64,
    processor_level: u8,
}

/// The measurements included in journal exports.
#[derive(Debug, Serialize)]
pub(crate) struct Measured {
    wall: Span,
    cpu: Span,
    rss_bytes_max: u64,
}

impl From<&ResourceUsage> for Measured {
    fn from(&ResourceUsage { wall, cpu, rss_bytes_max, .. }: &ResourceUsage) -> Measured {
        Measured { wall, cpu, rss_bytes_max }
    }
}

/// The earlier form of [`model::AttemptReport`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AttemptReport {
    task: TaskId,
    attempt_no: AttemptNo,
    end: AttemptEnd,
}

#[derive(Debug, Serialize, Deserialize)]
enum AttemptEnd {
    Ran(Box<RunResult>),
    Lost(Loss),
}

/// The earlier form of [`model::Outcome`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Outcome {
    task: TaskId,
    kind: OutcomeKind,
    attempts: u32,
    site: Arc<str>,
}

#[derive(Debug, Serialize, Deserialize)]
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

/// Appends the extra measurements for `results`, as [`RESULT_SCHEMA`] requires.
pub(super) fn append_measurements<'a>(
    results: impl Iterator<Item = &'a mut RunResult>,
    bytes: &mut Vec<u8>,
) {
    let list: Vec<ExtraMeasurements> = results.map(|result| result.more).collect();
    tagged::append(&list, bytes);
}

impl RunResult {
    fn downgrade_to_v1(&mut self) {
        if let Err(failure) = &mut self.result {
            downgrade_failure_to_v1(failure);
        }
        outputs::downgrade_to_v1(&mut self.outputs);
    }
}

impl AttemptReport {
    pub(super) fn result_mut(&mut self) -> Option<&mut RunResult> {
        match &mut self.end {
            AttemptEnd::Ran(run_result) => Some(run_result),
            AttemptEnd::Lost(_) => None,
        }
    }

    /// Replaces values that wire version 1 cannot read with their closest equivalents.
    pub(super) fn downgrade_to_v1(&mut self) {
        match &mut self.end {
            AttemptEnd::Ran(run_result) => run_result.downgrade_to_v1(),
            AttemptEnd::Lost(loss) => {
                *loss = match *loss {
                    Loss::NotServed => Loss::NotStaged,
                    Loss::DiskFull => Loss::NoSpace,
                    Loss::Returned => Loss::Evicted,
                    Loss::HostFault => Loss::WorkerFault,
                    known @ (Loss::Evicted
                    | Loss::LinkLost
                    | Loss::Forgotten
                    | Loss::FastAbort
                    | Loss::WorkerFault
                    | Loss::NoSpace
                    | Loss::NotStaged) => known,
                }
            }
        }
    }
}

impl Outcome {
    pub fn result_mut(&mut self) -> Option<&mut RunResult> {
        match &mut self.kind {
            OutcomeKind::Ran(_, run_result) => Some(run_result),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        }
    }

    /// Replaces values that wire version 1 cannot read with their closest equivalents.
    pub(super) fn downgrade_to_v1(&mut self) {
        match &mut self.kind {
            OutcomeKind::Ran(_, run_result) if run_result.result == Err(Failure::Cancelled) => {
                self.kind = OutcomeKind::Cancelled;
            }
            OutcomeKind::Ran(_, run_result) => run_result.downgrade_to_v1(),
            OutcomeKind::GivenUp(failure) => downgrade_failure_to_v1(failure),
            OutcomeKind::Cancelled => {}
        }
    }
}

/// Maps a failure to its closest equivalent in wire version 8.
fn to_v8_failure(failure: &Failure) -> Failure {
    if let Failure::NoCheckpoint(_) = failure {
        Failure::Exit(crate::task::EXIT_CODE_RESTART)
    } else if let Failure::OutputGone(_, name) = failure {
        Failure::InputMissing(name.clone())
    } else {
        super::v9::downgrade_failure(failure).unwrap_or_else(|| failure.clone())
    }
}

fn downgrade_failure_to_v1(failure: &mut Failure) {
    *failure = match &*failure {
        Failure::Exhausted { resource: Resource::Memory | Resource::Processes, .. } => {
            Failure::Signal(SIGKILL)
        }
        Failure::OutputUnchanged(name) => Failure::OutputMissing(name.clone()),
        Failure::NoInterpreter(_) => Failure::NotFound,
        Failure::Cancelled => Failure::Signal(SIGTERM),
        // Version 1 has no dependency failure, so report a missing input. The client then prints
        // "input (of t3, which it needs) is missing".
        Failure::Dependency(task) => RelPath::new(&format!("(of {task}, which it needs)"))
            .map_or(Failure::LostTooOften, Failure::InputMissing),
        Failure::NoRoom(_)
        | Failure::DirectoryFull
        | Failure::Overlapped
        | Failure::NotStored(..)
        | Failure::OutlastsJobs(_)
        | Failure::NoCheckpoint(_)
        | Failure::OutputGone(..) => to_v8_failure(failure),
        Failure::Exit(_)
        | Failure::Signal(_)
        | Failure::TimeLimit
        | Failure::NotFound
        | Failure::NotExecutable
        | Failure::CannotStart(_)
        | Failure::InputMissing(_)
        | Failure::OutputMissing(_)
        | Failure::TooMuchOutput
        | Failure::LostTooOften
        | Failure::Exhausted { resource: Resource::Disk | Resource::Files, .. }
        | Failure::BadArchive { .. } => return,
    };
}

impl From<&model::RunResult> for Box<RunResult> {
    fn from(run_result: &model::RunResult) -> Box<RunResult> {
        let usage = run_result.measured;
        // The legacy format keeps these fields in one list, together with the outputs.
        let list = outputs::join(
            &run_result.outputs,
            &run_result.dropped_files,
            &run_result.lower_limits,
            &run_result.list_layout,
        );
        Box::new(RunResult {
            result: run_result.result.as_ref().copied().map_err(to_v8_failure),
            worker: run_result.worker.clone(),
            wall: usage.wall,
            cpu: usage.cpu,
            rss_bytes_max: usage.rss_bytes_max,
            stdout: run_result.stdout.clone(),
            stderr: run_result.stderr.clone(),
            outputs: list.to_v8(),
            more: ExtraMeasurements {
                read_bytes: usage.read_bytes,
                written_bytes: usage.written_bytes,
                disk_bytes: usage.disk_bytes,
                processor_level: usage.processor_level,
            },
        })
    }
}

impl From<RunResult> for Arc<model::RunResult> {
    fn from(old: RunResult) -> Arc<model::RunResult> {
        let list = outputs::split(old.outputs);
        Arc::new(model::RunResult {
            result: old.result,
            worker: old.worker,
            measured: ResourceUsage {
                wall: old.wall,
                cpu: old.cpu,
                rss_bytes_max: old.rss_bytes_max,
                read_bytes: old.more.read_bytes,
                written_bytes: old.more.written_bytes,
                disk_bytes: old.more.disk_bytes,
                processor_level: old.more.processor_level,
                ended_ms: 0,
                cores_milli: 0,
            },
            stdout: old.stdout,
            stderr: old.stderr,
            outputs: list.outputs,
            dropped_files: list.dropped_files,
            lower_limits: list.lower_limits,
            list_layout: list.list_layout,
            interruption: None,
            site: None,
            basis: crate::task::Basis::default(),
            ran_in_bash: false,
            killed_processes: crate::task::ThinVec::new(),
            moves: 0,
            kind_works_here: false,
            failed_in_user_namespace: false,
            has_lost_output: false,
            output_modes: crate::outcome::OutputModes::Unmasked,
            stored_at: Default::default(),
        })
    }
}

impl From<&model::AttemptReport> for AttemptReport {
    fn from(report: &model::AttemptReport) -> AttemptReport {
        AttemptReport {
            task: report.task,
            attempt_no: report.attempt_no,
            end: match &report.end {
                model::AttemptEnd::Ran(run_result) => AttemptEnd::Ran((&**run_result).into()),
                model::AttemptEnd::Lost(loss) => AttemptEnd::Lost(*loss),
                model::AttemptEnd::TooLarge(_) => AttemptEnd::Lost(Loss::NoSpace),
            },
        }
    }
}

impl From<AttemptReport> for model::AttemptReport {
    fn from(old: AttemptReport) -> model::AttemptReport {
        model::AttemptReport {
            task: old.task,
            attempt_no: old.attempt_no,
            end: match old.end {
                AttemptEnd::Ran(run_result) => model::AttemptEnd::Ran((*run_result).into()),
                AttemptEnd::Lost(loss) => model::AttemptEnd::Lost(loss),
            },
        }
    }
}

impl From<&model::Outcome> for Outcome {
    fn from(outcome: &model::Outcome) -> Outcome {
        Outcome {
            task: outcome.task,
            kind: match &outcome.kind {
                model::OutcomeKind::Ran { attempt_no, ran: run_result } => {
                    OutcomeKind::Ran(*attempt_no, (&**run_result).into())
                }
                model::OutcomeKind::GivenUp(failure) => {
                    OutcomeKind::GivenUp(to_v8_failure(failure))
                }
                model::OutcomeKind::Cancelled => OutcomeKind::Cancelled,
            },
            attempts: outcome.attempts,
            site: Arc::clone(&outcome.site),
        }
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

/// The signal with which the kernel kills a process that uses too many resources.
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
