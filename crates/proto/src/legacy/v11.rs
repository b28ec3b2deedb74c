//! Converts frames for peers of wire versions 10 and 11.

use std::sync::Arc;

use crate::outcome::{AttemptEnd, AttemptReport, Failure, OutcomeKind};
use crate::wire::Frame;
use crate::wire::{Recall, Started};

/// The failure that peers up to version 11 get instead of [`Failure::Overlapped`].
pub(super) const OVERLAPPED: Failure = Failure::LostTooOften;

/// Returns the frame to send instead, if `frame` has something that the peer does not know.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    let has_overlapped = |report: &AttemptReport| matches!(&report.end, AttemptEnd::Ran(ran) if ran.has_overlapped());
    let given_up = OutcomeKind::GivenUp(Failure::Overlapped);
    if let Frame::Reports(frame) = frame
        && frame.reports.iter().any(has_overlapped)
    {
        let mut frame = frame.clone();
        for report in &mut frame.reports {
            if let AttemptEnd::Ran(ran) = &mut report.end
                && ran.has_overlapped()
            {
                Arc::make_mut(ran).result = Err(OVERLAPPED);
            }
        }
        Some(frame.into())
    } else if let Frame::Outcomes(frame) = frame
        && frame
            .outcomes
            .iter()
            .any(|outcome| outcome.kind == given_up)
    {
        let mut frame = frame.clone();
        for outcome in frame
            .outcomes
            .iter_mut()
            .filter(|outcome| outcome.kind == given_up)
        {
            outcome.kind = OutcomeKind::GivenUp(OVERLAPPED);
        }
        Some(frame.into())
    } else {
        substitute(frame)
    }
}

/// Returns the closest earlier frame for the kinds that version 12 has added between daemons.
pub(super) fn substitute(frame: &Frame) -> Option<Frame> {
    if let Frame::Revise(frame) = frame {
        return Some(
            Recall {
                master: frame.master,
                attempts: frame.attempts.clone(),
            }
            .into(),
        );
    }
    // An empty report of starts does nothing.
    matches!(frame, Frame::UsageRows(_)).then(|| {
        Started {
            master: crate::MasterId(0),
            attempts: Vec::new(),
        }
        .into()
    })
}
