//! Decides how long the tasks of a disconnected site stay there (F5).

use std::collections::BTreeMap;

use muster_proto::Span;
use muster_proto::limits::{FOREMAN_GRACE, FOREMAN_GRACE_MAX};

/// The grace times that an operator has set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteGrace {
    /// The grace time for sites that have no entry in `sites`.
    pub all: Option<Span>,
    /// The grace times of individual sites.
    pub sites: BTreeMap<String, Span>,
}

impl SiteGrace {
    /// Returns the grace time of a task at `site` that would lose the run time `at_stake`. The
    /// default is `at_stake` itself, within fixed bounds, so that waiting at most doubles the loss.
    pub fn of(&self, site: &str, at_stake: Span) -> Span {
        let set = self.sites.get(site).copied().or(self.all);
        set.unwrap_or_else(|| at_stake.clamp(FOREMAN_GRACE, FOREMAN_GRACE_MAX))
    }
}
