//! The calls with which a primary master or its standby reads and replaces their record in the
//! catalog. Only one call is in flight at a time.

use muster_proto::Time;
use muster_proto::catalog::{PrimaryRecord, VersionedRecord};

/// A call to the catalog. The driver answers each one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogCall {
    /// Read the record, linearizably.
    Read,
    /// Compare-and-swap the record.
    Swap {
        /// The version that the current record must have, or 0 if there must be no record.
        expect: u64,
        /// The new record.
        record: PrimaryRecord,
    },
}

/// The answer to a [`CatalogCall`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogAnswer {
    /// The record that was read or written.
    Found(Option<VersionedRecord>),
    /// The call was refused or not answered. A swap may still take effect, at any later time.
    Failed,
}

/// When the next `CatalogCall::Read` is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextCall {
    /// A call awaits its answer.
    Pending,
    At(Time),
}

impl NextCall {
    pub fn time(self) -> Option<Time> {
        match self {
            NextCall::Pending => None,
            NextCall::At(at) => Some(at),
        }
    }

    pub fn is_due(self, now: Time) -> bool {
        self.time().is_some_and(|at| at <= now)
    }

    /// Makes the next read due immediately, unless a call is pending.
    pub fn make_due(&mut self, now: Time) {
        if let NextCall::At(at) = self {
            *at = now;
        }
    }
}
