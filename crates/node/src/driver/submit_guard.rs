//! Rejects submits while the journal cannot be written. The exception is a submit that the state
//! machine has already accepted and that a user resends on a new link.

use std::collections::VecDeque;

use muster_proto::Lsn;
use muster_proto::limits::SESSIONS_MAX;
use muster_proto::wire::{Frame, Submit, SubmitRefusal, Submitted};

/// Remembers the submits that the state machine has taken and that may not be durable yet.
#[derive(Debug, Default)]
pub(super) struct SubmitGuard {
    taken: VecDeque<TakenSubmit>,
}

#[derive(Debug)]
struct TakenSubmit {
    id: SubmitId,
    /// The earliest journal record that may belong to this submit.
    first_record: Lsn,
}

/// Identifies a submit, also when it is repeated on another link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SubmitId {
    session: u64,
    sequence: u64,
}

impl SubmitGuard {
    /// Returns the refusal of a submit that cannot be taken now; `None` for frames that the state machine may get.
    pub(super) fn refuse(&self, frame: &Frame, is_journal_failing: bool) -> Option<Frame> {
        let submit = submit_in(frame).filter(|_| is_journal_failing)?;
        let id = SubmitId::of(submit);
        let is_taken = self.taken.iter().any(|taken| taken.id == id);
        (!is_taken).then(|| {
            Frame::from(Submitted {
                sequence: submit.sequence,
                result: Err(SubmitRefusal::NoSpace),
            })
        })
    }

    /// Remembers `frame`, if it is a submit. The state machine gets it now and has made records up to `last` so far.
    pub(super) fn record(&mut self, frame: &Frame, last: Lsn) {
        if let Some(submit) = submit_in(frame) {
            self.taken.push_back(TakenSubmit {
                id: SubmitId::of(submit),
                first_record: Lsn(last.0 + 1),
            });
        }
        // Submits that the state machine refuses have no record that would remove them.
        if self.taken.len() > SESSIONS_MAX {
            self.taken.pop_front();
        }
    }

    /// Forgets the submits whose records are durable.
    pub(super) fn discard_durable(&mut self, durable: Lsn) {
        let is_durable = |taken: &TakenSubmit| taken.first_record <= durable;
        while self.taken.front().is_some_and(is_durable) {
            self.taken.pop_front();
        }
    }
}

impl SubmitId {
    fn of(submit: &Submit) -> SubmitId {
        SubmitId {
            session: submit.session,
            sequence: submit.sequence,
        }
    }
}

fn submit_in(frame: &Frame) -> Option<&Submit> {
    if let Frame::Submit(submit) = frame {
        Some(submit)
    } else {
        None
    }
}
