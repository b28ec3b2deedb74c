//! The sites that have connected to the project. A disconnected site is shown as lost until a user
//! tells the master to forget it.

use muster_proto::limits::SITES_LISTED_MAX;
use muster_proto::wire::{Activity, SiteActivity};

use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// Records the sites in a foreman's activity report that are not known yet.
pub(crate) fn note_sites(journal: &mut MasterJournal, activity: &Activity, out: &mut Vec<Effect>) {
    let Activity::Sites(sites) = activity else {
        return;
    };
    for site in sites.iter().filter(|site| !site.is_silent) {
        let known = &journal.state().known_sites;
        if known.len() < SITES_LISTED_MAX && !known.contains(&site.site) {
            journal.record(MasterEvent::SiteLinked(site.site.clone()), out);
        }
    }
}

/// Forgets a site. Its next report makes it known again.
pub(crate) fn forget_site(journal: &mut MasterJournal, site: String, out: &mut Vec<Effect>) {
    if journal.state().known_sites.contains(&site) {
        journal.record(MasterEvent::SiteForgotten(site), out);
    }
}

/// Makes the sorted list `sites` agree with the known sites. A *lost* site is silent (disconnected)
/// and has no workers or tasks. A known site that is missing from the list is added as lost, and a
/// lost site that has been forgotten is removed.
pub(crate) fn add_lost_sites(state: &DurableState, sites: &mut Vec<SiteActivity>) {
    sites.retain(|activity| !activity.is_lost() || state.known_sites.contains(&activity.site));
    for name in &state.known_sites {
        if let Err(index) = sites.binary_search_by(|activity| activity.site.cmp(name))
            && sites.len() < SITES_LISTED_MAX
        {
            let site =
                SiteActivity { site: name.clone(), is_silent: true, ..SiteActivity::default() };
            sites.insert(index, site);
        }
    }
}
