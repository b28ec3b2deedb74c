//! The durable state, which is rebuilt by replaying the journal, and the formats of the journal's
//! records.
//!
//! It owns the results that were acknowledged to children, and the files that masters retain here.
//! It reads no live state. Its only effects are the records that `journal` appends.
//!
//! A result enters the `spool` by the `event` `Spooled`, and leaves it by `Released` when its
//! master has acknowledged it.

pub(crate) mod event;
pub(crate) mod journal;
pub(crate) mod legacy;
pub(crate) mod spool;
