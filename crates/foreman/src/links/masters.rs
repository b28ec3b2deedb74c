//! What masters have told the site besides their tasks: epochs, templates and drains.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::task::Template;
use muster_proto::wire::{Drains, RetireTemplates};
use muster_proto::{Epoch, LinkId, MasterId, TemplateId, Time, WallStart};
use muster_sched::{Cache, send_now};

use crate::Effect;
use crate::attempts::leases::SiteLeases;
use crate::links::parent_links::ParentLinks;
use crate::links::site_links::SiteLinks;

/// A master that sends tasks to this site, directly or through a foreman.
#[derive(Debug, Default)]
pub(crate) struct KnownMaster {
    /// The highest epoch seen. Assignments with a lower epoch are stale.
    pub epoch: Epoch,
    /// The templates that the master's tasks refer to.
    pub templates: BTreeMap<TemplateId, Arc<Template>>,
    /// The hosts that the master has drained.
    pub drains: Option<Drains>,
    /// When the link to the master was last lost.
    pub disconnected_at: Option<Time>,
}

/// Adds a template. A restarted master of wire version 8 reuses template numbers for new variants,
/// so all references to a different template with this number are dropped.
pub(crate) fn add_template(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    master: MasterId,
    number: TemplateId,
    template: Arc<Template>,
) {
    let known = links.masters.entry(master).or_default();
    let before = known.templates.insert(number, Arc::clone(&template));
    if before.is_none_or(|before| before == template) {
        return;
    }
    leases.release_class(master, number);
    // The children get the new template before its first task.
    links.children.retire_template(master, number);
    leases.forget_tasks_of(now, cache, links, master, number);
}

/// Forgets templates that no more tasks refer to, and tells the children.
pub(crate) fn retire_templates(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    link: LinkId,
    retire: &RetireTemplates,
) {
    if !links.parents.brings(link, retire.master) {
        return;
    }
    for template in &retire.templates {
        if let Some(known) = links.masters.get_mut(&retire.master) {
            known.templates.remove(template);
        }
        leases.release_class(retire.master, *template);
        for link in links.children.retire_template(retire.master, *template) {
            links.outbox.retire_template(link, retire.master, *template);
        }
    }
}

/// Keeps the tasks of a master away from hosts of this site and the sites below. Any parent may be
/// the first to bring its tasks.
pub(crate) fn set_drains(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    wall: WallStart,
    link: LinkId,
    drains: Drains,
    out: &mut Vec<Effect>,
) {
    let master = drains.master;
    let is_of_other = links
        .parents
        .link_to(master)
        .is_some_and(|known| known != link);
    if !links.parents.contains(link) || is_of_other {
        return;
    }
    leases.sched.set_drains(master, &drains.windows, wall);
    note_changed_drains(leases, &mut links.parents);
    for link in links.children.foreman_links() {
        out.push(send_now(link, drains.clone()));
    }
    links.masters.entry(master).or_default().drains = Some(drains);
}

/// Looks for stranded leases after a drain has begun or ended.
pub(crate) fn note_changed_drains(leases: &mut SiteLeases, parents: &mut ParentLinks) {
    leases.may_have_stranded = true;
    parents.withdraw_refusals();
}

/// Sends the drains of all masters to a child foreman that has just connected.
pub(crate) fn tell_drains(links: &SiteLinks, link: LinkId, out: &mut Vec<Effect>) {
    let drains = links
        .masters
        .values()
        .filter_map(|known| known.drains.clone());
    out.extend(drains.map(|drains| send_now(link, drains)));
}
