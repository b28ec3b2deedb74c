//! Rejects new task submissions while the journal cannot be written.
//!
//! There is one exception. A user who reconnects resends the submissions that were not
//! acknowledged. If the state machine has already accepted the original, its tasks exist, so the
//! resent copy must not be rejected.

use std::collections::VecDeque;

use muster_proto::Lsn;
use muster_proto::limits::SESSIONS_MAX;
use muster_proto::wire::{Frame, Submit, SubmitRefusal, Submitted};

/// Remembers the submissions that were passed to the state machine and may not be durable yet.
#[derive(Debug, Default)]
pub(super) struct SubmitGuard {
    accepted: VecDeque<AcceptedSubmit>,
}

#[derive(Debug)]
struct AcceptedSubmit {
    id: SubmitId,
    /// The earliest journal record that may belong to this submission.
    first_record: Lsn,
}

/// Identifies a submission, even when it is resent on another link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SubmitId {
    session: u64,
    sequence: u64,
}

impl SubmitGuard {
    /// Returns a refusal if `frame` is a new submission and the journal is failing. Returns `None`
    /// if the frame may go to the state machine.
    pub(super) fn refuse(&self, frame: &Frame, is_journal_failing: bool) -> Option<Frame> {
        let submit = as_submit(frame).filter(|_| is_journal_failing)?;
        let id = SubmitId::of(submit);
        let is_accepted = self.accepted.iter().any(|accepted| accepted.id == id);
        (!is_accepted).then(|| {
            Frame::from(Submitted {
                sequence: submit.sequence,
                result: Err(SubmitRefusal::NoSpace),
            })
        })
    }

    /// Remembers `frame` if it is a submission. Call this just before the state machine handles the
    /// frame. `last` is the journal's last record so far.
    pub(super) fn record(&mut self, frame: &Frame, last: Lsn) {
        if let Some(submit) = as_submit(frame) {
            self.accepted.push_back(AcceptedSubmit {
                id: SubmitId::of(submit),
                first_record: Lsn(last.0 + 1),
            });
        }
        // Cap the queue. A submission that the state machine refuses writes no journal record, so
        // `discard_durable` may never remove its entry.
        if self.accepted.len() > SESSIONS_MAX {
            self.accepted.pop_front();
        }
    }

    /// Forgets the submissions whose records are durable.
    pub(super) fn discard_durable(&mut self, durable: Lsn) {
        let is_durable = |accepted: &AcceptedSubmit| accepted.first_record <= durable;
        while self.accepted.front().is_some_and(is_durable) {
            self.accepted.pop_front();
        }
    }
}

impl SubmitId {
    fn of(submit: &Submit) -> SubmitId {
        SubmitId { session: submit.session, sequence: submit.sequence }
    }
}

fn as_submit(frame: &Frame) -> Option<&Submit> {
    if let Frame::Submit(submit) = frame { Some(submit) } else { None }
}
