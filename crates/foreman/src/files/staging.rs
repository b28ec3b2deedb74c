//! Staging: fetching the inputs of a lease into the site's cache.
//!
//! Once the disk has been full, `leases.admission` limits the total size of the requested inputs. A
//! new lease is then parked until its inputs fit within the limit and the lease is *admitted*.

use std::collections::BTreeSet;

use muster_bookkeeping::Cache;
use muster_proto::TaskKey;

use crate::Effect;
use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::attempts::leases_ahead;
use crate::files::full_disk::DiskPressure;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;

/// Requests the inputs of a new lease, or parks it if they do not fit yet.
pub(crate) fn stage_or_park(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    parents: &ParentLinks,
    disk: &DiskPressure,
    key: TaskKey,
    out: &mut Vec<Effect>,
) {
    if !leases.admission.is_limited() {
        return stage(leases, cache, parents, key, out);
    }
    leases.admission.park(key);
    admit_parked(leases, cache, parents, disk, out);
}

/// Stages parked leases in order, for as long as their inputs fit.
pub(crate) fn admit_parked(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    parents: &ParentLinks,
    disk: &DiskPressure,
    out: &mut Vec<Effect>,
) {
    loop {
        let missing_bytes = |key: TaskKey| {
            let task = leases.by_task.get(&key).and_then(Lease::assigned);
            task.map_or(0, |task| cache.unpinned_bytes(&task.template, &task.body))
        };
        // Fetch no new inputs while results wait for space. Results have priority, because they
        // soon move on to the parent, and downloading them frees the workers' disks.
        if disk.has_refused_results()
            && leases.admission.first().is_some_and(|key| missing_bytes(key) > 0)
        {
            return;
        }
        let admitted = leases.admission.admit_next(cache.bytes_needed(), missing_bytes);
        let Some(key) = admitted else { return };
        stage(leases, cache, parents, key, out);
    }
}

/// Requests the inputs of a lease, and queues the lease for a worker if no input is missing.
pub(crate) fn stage(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    parents: &ParentLinks,
    key: TaskKey,
    out: &mut Vec<Effect>,
) {
    let link = parents.link_to(key.master);
    let Some(lease) = leases.by_task.get_mut(&key) else {
        return;
    };
    let Some(task) = lease.assigned() else { return };
    let template = &task.template;
    let body = &task.body;
    let missing = cache.request_inputs(key, template, body, link, out);
    lease.stage = LeaseStage::Staging { missing };
    lease.pins_inputs = true;
    if missing == 0 {
        leases.enqueue(cache, key, None);
    }
}

/// Parks every staging lease except the first, so that one task gets all the remaining space. Also
/// gives back the leases that wait for other tasks. Called when the disk is full.
pub(crate) fn park_all_but_first(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
) {
    leases_ahead::return_all_waiting(leases, cache, links);
    let is_staging = |lease: &Lease| matches!(lease.stage, LeaseStage::Staging { .. });
    let staging = leases.by_task.iter().filter(|(_, lease)| is_staging(lease));
    let staging: BTreeSet<TaskKey> = staging.map(|(key, _)| *key).collect();
    staging.into_iter().skip(1).for_each(|key| leases.park(cache, key));
    leases.admission.limit(cache.bytes_needed());
}
