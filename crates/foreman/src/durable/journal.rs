//! Pairs the spool with its journal position. Every change to the spool goes through this wrapper,
//! so that it is also journaled.

use muster_bookkeeping::{Gates, JournalPosition};
use muster_proto::Lsn;
use muster_proto::machine::Output;

use crate::{Effect, Spool, SpoolEvent};

/// The spool and its position in the journal.
#[derive(Debug)]
pub(crate) struct SpoolJournal {
    spool: Spool,
    position: JournalPosition,
}

impl SpoolJournal {
    /// Continues a journal. `spool` is the result of replaying the records up to `last`.
    pub fn new(spool: Spool, last: Lsn) -> Self {
        let position = JournalPosition::new(last);
        Self { spool, position }
    }

    /// Returns the state after all records, including records that are not durable yet.
    pub fn spool(&self) -> &Spool {
        &self.spool
    }

    /// Applies an event to the spool and appends it to the journal.
    pub fn record(&mut self, event: SpoolEvent, out: &mut Vec<Effect>) {
        self.spool.apply(&event);
        self.position.advance();
        out.push(Output::Record(event));
    }

    /// Holds back later assignments of tasks to children until the last record is durable. A
    /// restarted foreman must find in its journal which children may hold tasks, and which parents
    /// those tasks came from.
    pub fn hold_assignments(&mut self) {
        self.position.hold_assignments();
    }

    /// Returns the LSN of the last record.
    pub fn last(&self) -> Lsn {
        self.position.last()
    }

    /// Returns the record that must be durable before an assignment is sent.
    pub fn assign_after(&self) -> Lsn {
        self.position.assign_after()
    }

    /// Returns the records that must be durable before queued messages may be sent.
    pub fn gates(&self) -> Gates {
        self.position.gates()
    }
}
