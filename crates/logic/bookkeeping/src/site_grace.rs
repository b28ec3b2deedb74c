//! The grace period for a disconnected site: how long a parent waits for the site to reconnect
//! before leasing the site's tasks elsewhere (guarantee F5).

use std::collections::BTreeMap;

use muster_proto::Span;
use muster_proto::limits::{FOREMAN_GRACE, FOREMAN_GRACE_MAX, RESERVE_LIFETIME};

/// The grace periods that an operator has configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteGrace {
    /// The grace period for sites that have no entry in `sites`.
    pub all: Option<Span>,
    /// Grace periods by site name.
    pub sites: BTreeMap<String, Span>,
}

impl SiteGrace {
    /// Returns the grace period for a task at `site`. `at_stake` is the run time that restarting
    /// the task would lose.
    ///
    /// If no period is configured, the grace period equals `at_stake`, clamped to fixed bounds. For
    /// example, the parent waits 20 minutes for a task that has run for 20 minutes. If the site
    /// never returns, the wait has only doubled the lost time.
    pub fn of(&self, site: &str, at_stake: Span) -> Span {
        self.configured(site).unwrap_or_else(|| at_stake.clamp(FOREMAN_GRACE, FOREMAN_GRACE_MAX))
    }

    /// Returns how long a master that was away for `absence` waits for a site with a reserve: as
    /// long again, but not beyond the life of the reserve.
    pub fn after_absence(&self, site: &str, absence: Span) -> Span {
        let life_left = Span(RESERVE_LIFETIME.0.saturating_sub(absence.0));
        self.configured(site).unwrap_or(absence.min(life_left).max(LATE_GRACE_MIN))
    }

    fn configured(&self, site: &str) -> Option<Span> {
        self.sites.get(site).copied().or(self.all)
    }
}

/// Enough for a user who has opened a laptop to answer a second factor.
const LATE_GRACE_MIN: Span = Span::secs(5 * 60);
