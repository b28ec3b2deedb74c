//! Downgrades frames for peers that speak wire version 9.

use std::sync::Arc;

use crate::TaskId;
use crate::outcome::{AttemptEnd, Failure, Loss, OutcomeKind, RunResult};
use crate::wire::{
    DataUnavailable, FoundData, Frame, JobEndCause, OutputSource, ReadOutput, Started,
    SubmitRefusal, Submitted,
};

/// Replaces the failures, losses and frame kinds that version 9 does not know. Returns `None` if
/// the frame needs no conversion.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    if let Frame::Reports(frame) = frame {
        let mut frame = frame.clone();
        for report in &mut frame.reports {
            match &mut report.end {
                AttemptEnd::Ran(run_result) => downgrade_result(run_result),
                AttemptEnd::TooLarge(_) => report.end = AttemptEnd::Lost(Loss::NoSpace),
                AttemptEnd::Lost(_) => {}
            }
        }
        Some(frame.into())
    } else if let Frame::Outcomes(frame) = frame {
        let mut frame = frame.clone();
        for outcome in &mut frame.outcomes {
            match &mut outcome.kind {
                OutcomeKind::Ran { ran: run_result, .. } => downgrade_result(run_result),
                OutcomeKind::GivenUp(failure) => {
                    if let Some(earlier) = downgrade_failure(failure) {
                        *failure = earlier;
                    }
                }
                OutcomeKind::Cancelled => {}
            }
        }
        Some(frame.into())
    } else if let Frame::Submitted(frame) = frame
        && let Err(SubmitRefusal::OutputOfOthers(_)) = frame.result
    {
        let sequence = frame.sequence;
        let result = Err(SubmitRefusal::MissingFile);
        Some(Submitted { sequence, result }.into())
    } else {
        replace_unknown_frame(frame)
    }
}

/// Returns a harmless replacement for a frame that only version 10 and later can read.
pub(super) fn replace_unknown_frame(frame: &Frame) -> Option<Frame> {
    let master = if let Frame::Backlog(frame) = frame {
        frame.master
    } else if let Frame::JobEnded(frame) = frame {
        frame.master
    } else {
        return replace_site_data_frame(frame).or_else(|| super::v11::replace_unknown_frame(frame));
    };
    // An empty `Started` frame is a no-op.
    let attempts = Vec::new();
    Some(Started { master, attempts }.into())
}

fn replace_site_data_frame(frame: &Frame) -> Option<Frame> {
    if let Frame::WriteData(write) = frame {
        // Version 9 has no `WriteData`. Ask for the output of a nonexistent task instead, so that
        // the foreman replies "not found".
        let ask = write.ask;
        let master = Some(write.master);
        Some(
            ReadOutput { ask, master, task: TaskId(0), source: OutputSource::Stdout, from: 0 }
                .into(),
        )
    } else if let Frame::DataPaths(paths) = frame {
        Some(super::frames::noop_for_child(paths.master))
    } else if let Frame::FoundData(reply) = frame
        && let Some(earlier) = reply.found.err().and_then(downgrade_reason)
    {
        let ask = reply.ask;
        let found = Err(earlier);
        Some(FoundData { ask, found }.into())
    } else {
        None
    }
}

/// Maps a reason added in version 10 to its closest version 9 equivalent.
fn downgrade_reason(reason: DataUnavailable) -> Option<DataUnavailable> {
    use DataUnavailable::{BeingWritten, NoFile, NoRoom, NoSite, NotAllowed, NotOffered, Storage};
    match reason {
        Storage | BeingWritten => Some(NoFile),
        NotAllowed => Some(NoSite),
        NoSite | NotOffered | NoFile | NoRoom => None,
    }
}

/// Maps a failure added after version 9 to its closest version 9 equivalent.
pub(super) fn downgrade_failure(failure: &Failure) -> Option<Failure> {
    if *failure == Failure::Overlapped {
        return Some(super::v11::OVERLAPPED_SUBSTITUTE);
    }
    if let Failure::OutlastsJobs(job) = failure {
        let hit_time_limit = job.cause == JobEndCause::TimeLimit;
        return Some(if hit_time_limit { Failure::TimeLimit } else { Failure::LostTooOften });
    }
    if let Failure::NotStored(destination, _) = failure {
        return Some(Failure::OutputMissing(destination.path.clone()));
    }
    // Report a full disk as `ENOSPC`, for which the peer prints the operating system's message.
    matches!(failure, Failure::NoRoom(_) | Failure::DirectoryFull)
        .then_some(Failure::CannotStart(ENOSPC))
}

fn downgrade_result(run_result: &mut Arc<RunResult>) {
    if let Some(earlier) = run_result.result.as_ref().err().and_then(downgrade_failure) {
        Arc::make_mut(run_result).result = Err(earlier);
    }
}

const ENOSPC: i32 = 28;
