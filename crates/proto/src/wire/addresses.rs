//! The network addresses that a process announces to its children and clients.

use serde::{Deserialize, Serialize};

use super::bounds::{Bounded, is_line};
use crate::limits::{ADDRESS_BYTES_MAX, ADDRESSES_MAX};
use crate::time::Span;

/// Sent on each new link by the accepting side, and again when the catalog's addresses change. The
/// IO driver handles this frame, so it never reaches a state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The receiver's IP address as the sender sees it.
    pub seen_from: String,
    /// The catalog's replicas, as `HOST:PORT`. Empty if the sender is itself a replica.
    pub catalog: Vec<String>,
    /// If the sender is a replica, its longest round trip to another replica.
    pub round_trip: Span,
    /// The sender's clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Bounded for Addresses {
    fn within(&self) -> bool {
        let mut addresses = self.catalog.iter().chain([&self.seen_from]);
        self.catalog.len() <= ADDRESSES_MAX
            && addresses.all(|address| is_line(address, ADDRESS_BYTES_MAX))
    }
}
