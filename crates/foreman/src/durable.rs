//! The durable state, which is rebuilt by replaying the journal, and the formats of the journal's
//! records.
//!
//! This module owns the results that were acknowledged to children, and the files that masters
//! retain here. It reads no live state. Its only effects are the records that `journal` appends.
//!
//! The `Spooled` event (see `event`) adds a result to the `spool`. `Released` removes the result
//! after its master has acknowledged it.

pub(crate) mod event;
pub(crate) mod journal;
pub(crate) mod legacy;
pub(crate) mod reserves;
pub(crate) mod spool;
