//! The grace period for a disconnected site: how long its parent waits for it to reconnect before
//! leasing its tasks elsewhere (guarantee F5).

use std::collections::BTreeMap;

use muster_proto::Span;
use muster_proto::limits::{FOREMAN_GRACE, FOREMAN_GRACE_MAX};

/// The grace periods that an operator has configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteGrace {
    /// The grace period for sites that have no entry in `sites`.
    pub all: Option<Span>,
    /// Grace periods by site name.
    pub sites: BTreeMap<String, Span>,
}

impl SiteGrace {
    /// Returns the grace period for a task at `site`, where `at_stake` is the run time that
    /// restarting the task would lose. Unless configured, the period is `at_stake` within fixed
    /// bounds, so that waiting in vain at most doubles the loss.
    pub fn of(&self, site: &str, at_stake: Span) -> Span {
        let configured = self.sites.get(site).copied().or(self.all);
        configured.unwrap_or_else(|| at_stake.clamp(FOREMAN_GRACE, FOREMAN_GRACE_MAX))
    }
}
