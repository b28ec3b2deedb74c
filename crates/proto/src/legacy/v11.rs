//! Downgrades frames for peers that speak wire version 10 or 11.

use std::sync::Arc;

use crate::outcome::{AttemptEnd, AttemptReport, Failure, OutcomeKind};
use crate::wire::Frame;
use crate::wire::{Recall, Started};

/// The failure that peers up to version 11 get instead of [`Failure::Overlapped`].
pub(super) const OVERLAPPED_SUBSTITUTE: Failure = Failure::LostTooOften;

/// Returns a replacement for `frame` if it uses anything added in version 12, and otherwise `None`.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    let has_overlapped = |report: &AttemptReport| matches!(&report.end, AttemptEnd::Ran(ran) if ran.has_overlapped());
    let overlap_outcome = OutcomeKind::GivenUp(Failure::Overlapped);
    if let Frame::Reports(frame) = frame
        && frame.reports.iter().any(has_overlapped)
    {
        let mut frame = frame.clone();
        for report in &mut frame.reports {
            if let AttemptEnd::Ran(ran) = &mut report.end
                && ran.has_overlapped()
            {
                Arc::make_mut(ran).result = Err(OVERLAPPED_SUBSTITUTE);
            }
        }
        Some(frame.into())
    } else if let Frame::Outcomes(frame) = frame
        && frame.outcomes.iter().any(|outcome| outcome.kind == overlap_outcome)
    {
        let mut frame = frame.clone();
        for outcome in frame.outcomes.iter_mut().filter(|outcome| outcome.kind == overlap_outcome) {
            outcome.kind = OutcomeKind::GivenUp(OVERLAPPED_SUBSTITUTE);
        }
        Some(frame.into())
    } else {
        replace_unknown_frame(frame)
    }
}

/// Maps a daemon-to-daemon frame added in version 12 to its closest older equivalent.
pub(super) fn replace_unknown_frame(frame: &Frame) -> Option<Frame> {
    // Both `Revise` and `Recall` make the receiver give back attempts that have not started.
    if let Frame::Revise(frame) = frame {
        return Some(Recall { master: frame.master, attempts: frame.attempts.clone() }.into());
    }
    // Replace `UsageRows` with an empty `Started` frame, which is a no-op.
    matches!(frame, Frame::UsageRows(_))
        .then(|| Started { master: crate::MasterId(0), attempts: Vec::new() }.into())
}
