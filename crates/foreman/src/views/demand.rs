//! Reports demand to pools. Also reports the pools' capacity and state to the parents.

use muster_bookkeeping::{PoolTracker, send_now};
use muster_proto::LinkId;
use muster_proto::limits::POOL_NOTES_MAX;
use muster_proto::reason::NoteKind;
use muster_proto::wire::{Demand, PoolCapacity, PoolNote, Pools, WaitingTasks};
use muster_sched::Scheduler;

use crate::Effect;
use crate::links::offers::ChildOffers;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;
use crate::links::site_rules::SitePolicy;

/// What a foreman or master tells its pools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteAnswer {
    /// The tasks that wait for a worker.
    pub demand: Demand,
    /// The connected workers and foremen.
    pub children: Vec<muster_proto::wire::LinkStatus>,
    /// Whether the site's budget is spent, so that not even a pool's `--min-workers` are started.
    pub is_spent: bool,
}

/// Notes how many workers the pools at `link` can still start, and tells the parents, which
/// answer with their demand.
pub(crate) fn set_pool_capacity(
    pools: &mut PoolTracker,
    parents: &ParentLinks,
    policy: &SitePolicy,
    link: LinkId,
    workers: u32,
    out: &mut Vec<Effect>,
) {
    pools.set_spare_capacity(link, if policy.is_open() { workers } else { 0 });
    send_pool_capacity(pools, parents, out);
}

/// Returns the demand for the pools at `link`. It covers the tasks that wait at this foreman, and
/// the waiting tasks that the parents last reported.
pub(crate) fn current_demand(
    pools: &mut PoolTracker,
    sched: &Scheduler,
    links: &SiteLinks,
    offers: &ChildOffers,
    policy: &SitePolicy,
    spool: &crate::Spool,
    link: LinkId,
) -> Demand {
    if !policy.is_open() {
        return Demand::default();
    }
    let mut waiting = sched.waiting_tasks(links.children.child_at(link));
    waiting.extend(links.parents.demand().cloned());
    let cores_left = policy.cores_milli_left(offers);
    // Keep the tasks that could run here: they do not exclude this site, their submitter is allowed
    // and has budget left, and they fit under the site's core limit.
    waiting.retain(|tasks| {
        !links.site.iter().any(|site| tasks.excluded.contains(site))
            && policy.serves_waiting(tasks)
            && policy.has_budget(spool, tasks.master, tasks.submitter.as_deref())
            && u64::from(tasks.resources.cores_milli) <= cores_left
    });
    pools.demand(link, &waiting, &links.children, sched)
}

/// Returns the reasons why pools at this site or its descendants are not starting workers.
fn pool_notes(
    pools: &PoolTracker,
    parents: &ParentLinks,
    policy: &SitePolicy,
    foreman_name: &str,
) -> Vec<PoolNote> {
    let kind = NoteKind::SubmitterExcluded { foreman: foreman_name.to_owned() };
    let excluded = parents.demand().filter(|tasks| !policy.serves_waiting(tasks));
    let excluded = excluded.map(|tasks| PoolNote::new(Some(tasks), kind.clone()));
    pools.notes().iter().cloned().chain(excluded).take(POOL_NOTES_MAX).collect()
}

/// Stores a parent's waiting tasks. If that changes the result of `pool_notes`, schedules an update
/// for the parents.
pub(crate) fn set_demand(
    pools: &PoolTracker,
    parents: &mut ParentLinks,
    policy: &SitePolicy,
    foreman_name: &str,
    link: LinkId,
    tasks: Vec<WaitingTasks>,
) {
    let previous_notes = pool_notes(pools, parents, policy, foreman_name);
    parents.set_demand(link, tasks);
    if pool_notes(pools, parents, policy, foreman_name) != previous_notes {
        parents.request_update();
    }
}

/// Tells the parents how many more workers the pools at this site and its descendants can start.
pub(crate) fn send_pool_capacity(
    pools: &PoolTracker,
    parents: &ParentLinks,
    out: &mut Vec<Effect>,
) {
    let workers = pools.total_spare_capacity();
    let connected = parents.connected().map(|(_, link)| link);
    out.extend(connected.map(|link| send_now(link, PoolCapacity { workers })));
}

/// Sends the state of the site's pools to the parents, if their copy may be out of date.
pub(crate) fn send_pools(
    pools: &mut PoolTracker,
    parents: &mut ParentLinks,
    policy: &SitePolicy,
    foreman_name: &str,
    out: &mut Vec<Effect>,
) {
    let is_needed = parents.take_needs_pool_update() && pools.has_table();
    if pools.take_changed() || is_needed {
        let frame = Pools {
            pools: pools.summaries(),
            limits: pools.limits(),
            notes: pool_notes(pools, parents, policy, foreman_name),
            ..Pools::default()
        };
        out.extend(parents.links().map(|link| send_now(link, frame.clone())));
    }
}
