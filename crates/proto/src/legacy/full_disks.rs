//! Reports and outcomes about full disks, as wire version 9 has them.

use std::sync::Arc;

use crate::outcome::{AttemptEnd, Failure, Loss, OutcomeKind, RunResult};
use crate::wire::Frame;

/// Returns a frame of reports or outcomes without the ends that version 10 has added.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    if let Frame::Reports(frame) = frame {
        let mut frame = frame.clone();
        for report in &mut frame.reports {
            match &mut report.end {
                AttemptEnd::Ran(ran) => reduce_run(ran),
                AttemptEnd::TooLarge(_) => report.end = AttemptEnd::Lost(Loss::NoSpace),
                AttemptEnd::Lost(_) => {}
            }
        }
        Some(frame.into())
    } else if let Frame::Outcomes(frame) = frame {
        let mut frame = frame.clone();
        for outcome in &mut frame.outcomes {
            match &mut outcome.kind {
                OutcomeKind::Ran { ran, .. } => reduce_run(ran),
                OutcomeKind::GivenUp(failure) => {
                    if let Some(earlier) = earlier_failure(failure) {
                        *failure = earlier;
                    }
                }
                OutcomeKind::Cancelled => {}
            }
        }
        Some(frame.into())
    } else {
        None
    }
}

/// Returns the failure that stands for one of a full disk. It shows the system's text of ENOSPC.
pub(super) fn earlier_failure(failure: &Failure) -> Option<Failure> {
    matches!(failure, Failure::NoRoom(_) | Failure::DirectoryFull)
        .then_some(Failure::CannotStart(ENOSPC))
}

fn reduce_run(ran: &mut Arc<RunResult>) {
    if let Some(earlier) = ran.result.as_ref().err().and_then(earlier_failure) {
        Arc::make_mut(ran).result = Err(earlier);
    }
}

const ENOSPC: i32 = 28;
