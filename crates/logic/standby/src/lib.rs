//! Failover between a primary master and its standby. These state machines decide which of the two
//! may acknowledge writes, so that losing one disk loses nothing that was acknowledged (guarantee
//! M15). The standby's copy of the primary's journal and files is called a *mirror*.
//!
//! The catalog, a separate service, has one versioned record for each master. The record names the
//! primary, and also the mirror if that is in sync. Every change to the record is a
//! compare-and-swap, or *swap* for short. Three rules make failover safe:
//!
//! 1. Before the [`Primary`] adds a mirror to the record, the standby has everything that was
//!    acknowledged, and each further acknowledgement waits for the standby.
//! 2. The primary stops waiting for the standby only after it has read a record that names itself
//!    and no mirror, at a version that makes all its earlier swaps fail. The version matters
//!    because a swap that timed out can still be applied later: a delayed swap that expects
//!    version 7 could add the mirror again, but not once the record has version 8.
//! 3. A [`Standby`] becomes the primary only by replacing a record that names its mirror.
//!
//! The primary reports a new standby as `CatchingUp`. When the mirror is nearly complete,
//! acknowledgements begin to wait for it (rule 1). Once the record names the mirror, the standby is
//! `InSync`. If the standby then falls silent, it is `Blocking`: nothing new is acknowledged until
//! the mirror is out of the record (rule 2), after which the primary continues alone.
//!
//! Safety does not depend on timeouts, which only decide when a process attempts a change. The
//! [`Backlog`] orders the records, files and deletions that go to the standby. The driver handles
//! sockets, disks and clocks.

mod backlog;
mod catalog_calls;
mod mirror;
mod primary;
mod standby;

pub use backlog::{Backlog, Cursor, Step};
pub use catalog_calls::{CatalogAnswer, CatalogCall};
pub use primary::{Primary, PrimaryConfig, PrimaryInput, PrimaryOutput};
pub use standby::{LocalCopy, Standby, StandbyInput, StandbyOutput};

use muster_proto::Span;

/// The interval of heartbeats in both directions.
pub const HEARTBEAT_INTERVAL: Span = Span::millis(500);
/// How long a standby may be silent before the primary tries to continue alone.
pub const STANDBY_TIMEOUT: Span = Span::secs(3);
/// How long the primary may be silent before a standby tries to take over. This exceeds
/// `STANDBY_TIMEOUT`, so that the primary keeps its role if only the link between them is cut.
pub const PRIMARY_TIMEOUT: Span = Span::secs(6);
