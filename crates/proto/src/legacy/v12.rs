//! Downgrades frames for peers that speak wire version 12 or earlier, and so do not know
//! [`JobEndCause::Disk`].

use crate::outcome::{Failure, OutcomeKind};
use crate::wire::{Frame, JobEndCause, Started};

/// Returns a replacement for `frame` if it uses anything added in version 13, and otherwise `None`.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    let lacks_disk = |kind: &OutcomeKind| matches!(kind, OutcomeKind::GivenUp(Failure::OutlastsJobs(job)) if job.cause == JobEndCause::Disk);
    if let Frame::Outcomes(frame) = frame
        && frame.outcomes.iter().any(|outcome| lacks_disk(&outcome.kind))
    {
        let mut frame = frame.clone();
        for outcome in frame.outcomes.iter_mut().filter(|outcome| lacks_disk(&outcome.kind)) {
            outcome.kind = OutcomeKind::GivenUp(Failure::LostTooOften);
        }
        Some(frame.into())
    } else if let Frame::JobEnded(frame) = frame
        && frame.end.cause == JobEndCause::Disk
    {
        // An empty `Started` frame is a no-op.
        Some(Started { master: frame.master, attempts: Vec::new() }.into())
    } else if let Frame::Pools(frame) = frame
        && frame.ended.iter().any(|job| job.cause == JobEndCause::Disk)
    {
        let mut frame = frame.clone();
        frame.ended.retain(|job| job.cause != JobEndCause::Disk);
        Some(frame.into())
    } else {
        None
    }
}
