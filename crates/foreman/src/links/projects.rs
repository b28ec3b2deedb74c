//! Tracks the projects whose tasks reach this site, directly or through another foreman. Each
//! project has one master, and is recorded in the spool.
//!
//! If an owner recreates a project under the same name, the site may still hold tasks of the old
//! project. The old project is then marked as *replaced*, and its tasks run only while no other
//! tasks wait.

use muster_bookkeeping::{AwaitedInventories, Cache, ChildRegistry, send_now};
use muster_proto::wire::ProjectInfo;
use muster_proto::{LinkId, MasterId, Peer, Role, TaskKey, Time};

use crate::attempts::leases::{LeaseStage, SiteLeases};
use crate::attempts::placement;
use crate::durable::journal::SpoolJournal;
use crate::links::site_links::SiteLinks;
use crate::{Effect, Spool};

/// Returns the known projects that `project` replaces, marked as replaced.
pub(crate) fn replaced_projects(
    spool: &Spool,
    parent: &Peer,
    project: &ProjectInfo,
) -> Vec<ProjectInfo> {
    let is_replaced = |known: &ProjectInfo| {
        parent.role == Role::Master
            && known.master != project.master
            && known.name == project.name
            && (known.owner.is_none() || known.owner == project.owner)
    };
    let replaced = known_projects(spool).into_iter().filter(is_replaced);
    replaced.map(|known| ProjectInfo { is_replaced: true, ..known }).collect()
}

/// Sends a master's project information to the child foremen.
pub(crate) fn forward_project(
    children: &ChildRegistry,
    spool: &Spool,
    master: MasterId,
    out: &mut Vec<Effect>,
) {
    if let Some(project) = project_info(spool, master) {
        let child_links = children.foreman_links().into_iter();
        out.extend(child_links.map(|link| send_now(link, project.clone())));
    }
}

/// Sends all known projects to a child foreman that has just connected.
pub(crate) fn send_projects(spool: &Spool, link: LinkId, out: &mut Vec<Effect>) {
    out.extend(known_projects(spool).into_iter().map(|project| send_now(link, project)));
}

/// Returns the name of a master's project. Returns `None` if the parent is a foreman that has not
/// relayed the name.
pub(crate) fn project_of(spool: &Spool, master: MasterId) -> Option<&str> {
    let announced_name = spool.projects.get(&master).map(|project| &project.name);
    let parent = spool.parent_by_master.get(&master).filter(|peer| peer.role == Role::Master);
    announced_name.or(parent.map(|peer| &peer.name)).map(String::as_str)
}

/// Returns whether an invited person's project has the name of somebody else's project, for example
/// because it was started while that project was down. A rule for the name is not meant for it.
pub(crate) fn has_name_of_other_person(spool: &Spool, master: MasterId) -> bool {
    let Some(ProjectInfo { name, owner: Some(owner), .. }) = spool.projects.get(&master) else {
        return false;
    };
    let mut namesakes = spool.projects.values().filter(|other| other.name == *name);
    owner != muster_proto::served_people::OWNER
        && namesakes.any(|other| other.owner.as_ref().is_some_and(|other| other != owner))
}

/// Returns the project to which a master's attempts are charged. Falls back to the parent's name if
/// the project is unknown.
pub(crate) fn charged_project(spool: &Spool, master: MasterId) -> &str {
    let parent = spool.parent_by_master.get(&master).map(|peer| peer.name.as_str());
    project_of(spool, master).or(parent).unwrap_or_default()
}

fn project_info(spool: &Spool, master: MasterId) -> Option<ProjectInfo> {
    spool.projects.get(&master).cloned().or_else(|| {
        let name = project_of(spool, master)?.to_owned();
        Some(ProjectInfo { master, name, owner: None, is_replaced: false })
    })
}

fn known_projects(spool: &Spool) -> Vec<ProjectInfo> {
    let unannounced =
        spool.parent_by_master.keys().filter(|master| !spool.projects.contains_key(master));
    let masters = spool.projects.keys().chain(unannounced);
    masters.filter_map(|master| project_info(spool, *master)).collect()
}

/// If any task is queued, evicts the leases of replaced projects: all waiting leases, and as many
/// running leases as it takes to empty the queue.
pub(crate) fn evict_replaced_projects(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    awaited_inventories: Option<&AwaitedInventories>,
    out: &mut Vec<Effect>,
) {
    if !leases.may_have_replaced_project || leases.sched.counts().ready == 0 {
        return;
    }
    let is_replaced =
        |master| journal.spool().projects.get(&master).is_some_and(|project| project.is_replaced);
    let replaced_leases = leases
        .by_task
        .iter()
        .filter(|(key, lease)| is_replaced(key.master) && lease.stage != LeaseStage::Arriving);
    // The pairs are `(is_waiting, task)`. They are sorted so that the reverse loop below evicts
    // waiting leases first, and then the newest tasks.
    let mut to_evict: Vec<(bool, TaskKey)> = replaced_leases
        .map(|(key, lease)| (!matches!(lease.stage, LeaseStage::Leased { .. }), *key))
        .collect();
    to_evict.sort_unstable();
    // Check again later if any lease was found. Also check again while a restarted foreman waits
    // for its children to list their running attempts, which may belong to replaced projects.
    leases.may_have_replaced_project = !to_evict.is_empty() || awaited_inventories.is_some();
    for (is_waiting, key) in to_evict.into_iter().rev() {
        // Fill the slots freed so far. Evict this running task only if tasks are still queued.
        if !is_waiting {
            placement::place_tasks(now, leases, links, journal, out);
            if leases.sched.counts().ready == 0 {
                return;
            }
        }
        leases.evict(cache, links, key);
    }
}
