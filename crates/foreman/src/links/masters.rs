//! What the site knows about each master:
//!
//! - its epoch;
//! - its templates;
//! - its drains.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::{Cache, send_now};
use muster_proto::task::Template;
use muster_proto::wire::{Drains, RetireTemplates};
use muster_proto::{Epoch, LinkId, MasterId, TemplateId, Time, WallStart};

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

/// Adds a template. If its id already names a different template, drops all references to the old
/// template. Ids can repeat if two masters have started from copies of one state.
pub(crate) fn add_template(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    master: MasterId,
    template_id: TemplateId,
    template: Arc<Template>,
) {
    let master_state = links.masters.entry(master).or_default();
    let previous = master_state.templates.insert(template_id, Arc::clone(&template));
    if previous.is_none_or(|previous| previous == template) {
        return;
    }
    leases.release_class(master, template_id);
    // Mark the template as unsent, so that children get the new version before its first task.
    links.children.retire_template(master, template_id);
    leases.forget_tasks_of(now, cache, links, master, template_id);
}

/// Drops the templates that a master no longer uses, and tells the children.
pub(crate) fn retire_templates(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    link: LinkId,
    retire: &RetireTemplates,
) {
    if !links.parents.is_route_to(link, retire.master) {
        return;
    }
    for template in &retire.templates {
        if let Some(master_state) = links.masters.get_mut(&retire.master) {
            master_state.templates.remove(template);
        }
        leases.release_class(retire.master, *template);
        for child_link in links.children.retire_template(retire.master, *template) {
            links.outbox.retire_template(child_link, retire.master, *template);
        }
    }
}

/// Applies a master's drains and forwards them to child foremen. Ignores the frame if the sender is
/// not a parent, or if the master is reached through a different parent.
pub(crate) fn set_drains(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    wall: WallStart,
    link: LinkId,
    drains: Drains,
    out: &mut Vec<Effect>,
) {
    let master = drains.master;
    let is_routed_elsewhere = links.parents.link_to(master).is_some_and(|route| route != link);
    if !links.parents.contains(link) || is_routed_elsewhere {
        return;
    }
    leases.sched.set_drains(master, &drains.windows, wall);
    note_changed_drains(leases, &mut links.parents);
    for child_link in links.children.foreman_links() {
        out.push(send_now(child_link, drains.clone()));
    }
    links.masters.entry(master).or_default().drains = Some(drains);
}

/// Handles the start or end of a drain: schedules a check for stranded leases, which no child can
/// run, and lets parents retry the tasks that the site has refused.
pub(crate) fn note_changed_drains(leases: &mut SiteLeases, parents: &mut ParentLinks) {
    leases.may_have_stranded = true;
    parents.withdraw_refusals();
}

/// Sends the drains of all masters to a child foreman that has just connected.
pub(crate) fn send_drains(links: &SiteLinks, link: LinkId, out: &mut Vec<Effect>) {
    let drains = links.masters.values().filter_map(|master_state| master_state.drains.clone());
    out.extend(drains.map(|drains| send_now(link, drains)));
}
