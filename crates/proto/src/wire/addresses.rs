//! The network addresses that a process announces to its children and clients.

use super::bounds::{Bounded, is_line};
use crate::limits::{ADDRESS_BYTES_MAX, ADDRESSES_MAX};
use crate::tagged_fields;
use crate::time::Span;

/// Announces addresses. Sent on each new link by the side that has accepted it, and again when the
/// catalog changes. Drivers handle it; no state machine does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The IP address from which the receiver's packets come.
    pub seen_from: String,
    /// The replicas of the catalog, as `HOST:PORT`. A replica lists none.
    pub catalog: Vec<String>,
    /// If the sender is a replica, its longest round trip to another replica.
    pub round_trip: Span,
    /// The sender's clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

tagged_fields!(Addresses {
    fixed: [seen_from, catalog, round_trip, wall_ms],
    required: [],
    ignorable: [],
});

impl Bounded for Addresses {
    fn within(&self) -> bool {
        let mut texts = self.catalog.iter().chain([&self.seen_from]);
        self.catalog.len() <= ADDRESSES_MAX && texts.all(|text| is_line(text, ADDRESS_BYTES_MAX))
    }
}
