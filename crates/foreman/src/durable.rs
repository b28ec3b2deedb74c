//! The foreman's durable state, called the spool, and the journal from which it is rebuilt.
//!
//! The spool holds the results that the foreman has acknowledged to children, and the files that it
//! retains for masters. This module does not depend on the foreman's in-memory state. Its only
//! effects are the records that `journal` appends.
//!
//! For example, a `Spooled` record adds a result to the spool. A `Released` record removes the
//! result after its master has acknowledged it.

pub(crate) mod event;
pub(crate) mod journal;
pub(crate) mod reserves;
pub(crate) mod spool;
