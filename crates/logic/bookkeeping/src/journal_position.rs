//! Tracks a master's or foreman's position in its journal. Outgoing messages are held back until
//! the records that they depend on are durable.

use muster_proto::Lsn;

use crate::Gates;

/// Two log sequence numbers (`Lsn`): the last record that was appended, and the record that must be
/// durable before more tasks are assigned to children.
#[derive(Debug)]
pub struct JournalPosition {
    last: Lsn,
    assign_after: Lsn,
}

impl JournalPosition {
    /// Creates the position after the replayed records, which are already durable.
    pub fn new(last: Lsn) -> JournalPosition {
        JournalPosition { last, assign_after: Lsn(0) }
    }

    /// Returns the sequence number of the last appended record.
    pub fn last(&self) -> Lsn {
        self.last
    }

    /// Returns the record that must be durable before an assignment is sent.
    pub fn assign_after(&self) -> Lsn {
        self.assign_after
    }

    /// Counts a new record, and returns its number.
    pub fn advance(&mut self) -> Lsn {
        self.last.0 += 1;
        self.last
    }

    /// Makes all later task assignments wait until the record that was just appended is durable.
    pub fn hold_assignments(&mut self) {
        self.assign_after = self.last;
    }

    /// Returns the records that must be durable before the currently queued messages are sent.
    pub fn gates(&self) -> Gates {
        Gates { recorded: self.last, assigned: self.assign_after }
    }
}
