//! Enforces the rules that a site's operator sets, such as who may run tasks and on how many cores.
//! They take precedence over what masters request.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use muster_bookkeeping::{Cache, ChildRegistry, PoolTracker};
use muster_proto::outcome::Loss;
use muster_proto::reason::NoteKind;
use muster_proto::served_people::OWNER;
use muster_proto::served_people::ServedPeople;
use muster_proto::task::Template;
use muster_proto::usage::Budget;
use muster_proto::wire::{DrainWindow, Offer, WaitingTasks};
use muster_proto::{LinkId, MasterId, Resources, TaskKey};
use muster_sched::{ChildId, Scheduler};

use crate::Spool;
use crate::attempts::leases::{Lease, LeaseStage, SiteLeases};
use crate::attempts::long_attempts;
use crate::links::offers::{ChildOffers, UntrimmedOffer};
use crate::links::projects;
use crate::links::site_links::SiteLinks;

/// What the site allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteRules {
    /// Whether tasks may run.
    pub state: SiteState,
    /// The maximum number of cores that all tasks together may use, in thousandths.
    pub cores_milli_max: Option<u64>,
    /// The maximum number of connected workers and foremen.
    pub links_max: Option<u32>,
    /// How much work the site takes from each master in advance, to run while that master is
    /// unreachable, for example enough for two hours. Zero disables this.
    pub reserve: muster_proto::Span,
    /// The people whose tasks may run.
    pub people: ServedPeople,
    /// The subset of `people` who may write to the site's storage.
    pub writers: ServedPeople,
    /// The projects whose tasks may run. `None` allows all projects.
    pub projects: Option<ServedProjects>,
    /// The fair-share weight of each project, in thousandths. The default is 1000.
    pub weights: BTreeMap<String, u32>,
    /// The periods in which a host or the site gets no tasks from any project.
    pub drains: Vec<DrainWindow>,
    /// The notice shown to users while the site is not open, including whom to contact.
    pub note: Option<NoteKind>,
    /// The limits on core time.
    pub budgets: Vec<Budget>,
    /// The contact for questions about a budget.
    pub contact: Option<String>,
    /// Whether the rules file has an error, so that these are the last valid rules.
    pub is_outdated: bool,
}

/// A filter on project names.
#[derive(Clone)]
pub struct ServedProjects {
    /// The filter's source text, which is used to compare filters.
    pub text: String,
    /// Returns whether the rule allows a project name.
    pub allows: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl PartialEq for ServedProjects {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for ServedProjects {}

impl fmt::Debug for ServedProjects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Whether tasks may run at a site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SiteState {
    /// Tasks start and run normally.
    #[default]
    Open,
    /// No new tasks start, but running tasks continue.
    Closed,
    /// No tasks run. Running tasks are returned to their masters, and run again elsewhere.
    Stopped,
    /// Like `Closed`, and the masters download the outputs that they have left at the site.
    Leaving,
}

/// An action to authorize, with the name of the person who requests it, or `None` for the
/// federation's owner.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access<'a> {
    Run(Option<&'a str>),
    Read(Option<&'a str>),
    Write(Option<&'a str>),
    /// A request that names no person, or that is only forwarded to a child site.
    ProjectOnly,
}

/// Decides which work the site accepts, based on its rules. A draining foreman accepts nothing.
#[derive(Debug, Default)]
pub(crate) struct SitePolicy {
    pub rules: SiteRules,
    /// Whether the foreman is shutting down.
    pub is_draining: bool,
    /// The budgets that are used up.
    pub spent_budgets: Vec<Budget>,
}

impl SitePolicy {
    /// Returns status notes if the site is stopped or closed, or if its rules file has an error.
    pub fn notes(&self) -> impl Iterator<Item = NoteKind> {
        let error = self.rules.is_outdated.then_some(NoteKind::RulesInvalid);
        self.rules.note.clone().into_iter().chain(error)
    }

    /// Applies the weight of a master's project.
    pub fn set_weight(&self, sched: &mut Scheduler, spool: &Spool, master: MasterId) {
        let weight =
            { projects::project_of(spool, master) }.and_then(|name| self.rules.weights.get(name));
        let weight = weight.copied().unwrap_or(1_000);
        sched.set_weight(master, weight);
    }

    /// Returns whether the rules allow an access by the project of `master`. All checks of people
    /// and projects are made here.
    pub fn permits(&self, spool: &Spool, master: MasterId, access: Access<'_>) -> bool {
        let rule = self.rules.projects.as_ref().zip(projects::project_of(spool, master));
        let is_served = rule.is_none_or(|(projects, name)| {
            (projects.allows)(name) && !projects::has_name_of_other_person(spool, master)
        });
        is_served && self.permits_person(access)
    }

    fn permits_person(&self, access: Access<'_>) -> bool {
        let SiteRules { people, writers, .. } = &self.rules;
        match access {
            Access::Run(person) | Access::Read(person) => people.allow_person(person),
            Access::Write(person) => people.allow_person(person) && writers.allow_person(person),
            Access::ProjectOnly => true,
        }
    }

    /// Returns whether the site serves the tasks of `template`: the rules must allow both their
    /// project and their submitter.
    pub fn serves(&self, spool: &Spool, master: MasterId, template: &Template) -> bool {
        self.permits(spool, master, Access::Run(template.submitter.as_deref()))
    }

    /// Returns whether the site serves these tasks, and has budget left to start them.
    pub fn may_start(&self, spool: &Spool, master: MasterId, template: &Template) -> bool {
        self.serves(spool, master, template)
            && self.has_budget(spool, master, template.submitter.as_deref())
    }

    pub fn has_budget(&self, spool: &Spool, master: MasterId, person: Option<&str>) -> bool {
        !self.spent_budgets.iter().any(|budget| {
            budget.covers(projects::charged_project(spool, master), person.unwrap_or(OWNER))
        })
    }

    /// Returns the people for whom [`SitePolicy::may_start`] holds in a project, or in an unknown one.
    pub fn people_who_may_start(&self, project: Option<&str>) -> ServedPeople {
        let rule = self.rules.projects.as_ref().zip(project);
        let mut people = self.rules.people.clone();
        let mut is_served = rule.is_none_or(|(rule, name)| (rule.allows)(name));
        for budget in &self.spent_budgets {
            if budget.project.as_deref().is_none_or(|name| Some(name) == project) {
                people.banned.extend(budget.person.clone());
                is_served &= budget.person.is_some();
            }
        }
        if is_served { people } else { ServedPeople::nobody() }
    }

    /// Returns whether a site-wide budget is used up.
    pub fn is_site_budget_spent(&self) -> bool {
        self.spent_budgets.iter().any(|budget| budget.project.is_none() && budget.person.is_none())
    }

    /// Returns whether the site may start tasks.
    pub fn is_open(&self) -> bool {
        !self.is_draining && self.rules.state == SiteState::Open && !self.is_site_budget_spent()
    }

    /// Returns whether the connection limit allows another child.
    pub fn has_room_for_child(&self, children: &ChildRegistry) -> bool {
        let links = children.connected().count();
        let links_max = self.rules.links_max.map(|links_max| links_max as usize);
        links_max.is_none_or(|links_max| links < links_max)
    }

    /// Returns the millicores that remain under the site's limit after counting its current
    /// workers.
    pub fn cores_milli_left(&self, offers: &ChildOffers) -> u64 {
        self.rules
            .cores_milli_max
            .map_or(u64::MAX, |limit| limit.saturating_sub(offers.cores_milli()))
    }

    /// Returns whether the submitter of these waiting tasks may use the site.
    pub fn serves_waiting(&self, tasks: &WaitingTasks) -> bool {
        self.permits_person(Access::Run(tasks.submitter.as_deref()))
    }
}

/// Stops and gives back the leases that the rules no longer allow.
pub(crate) fn vacate_forbidden(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    spool: &Spool,
    policy: &SitePolicy,
) {
    // Returns why a lease must end, or `None` if it may stay. A closed site keeps the leases that
    // children already hold.
    let loss_of = |key: &TaskKey, lease: &Lease| match policy.rules.state {
        _ if { lease.assigned() }
            .is_some_and(|task| !policy.serves(spool, key.master, &task.template)) =>
        {
            // A refusal means that the task has not started.
            Some(if lease.holder().is_some() { Loss::Evicted } else { Loss::NotServed })
        }
        SiteState::Open => None,
        SiteState::Closed | SiteState::Leaving
            if matches!(lease.stage, LeaseStage::Leased { .. }) =>
        {
            None
        }
        SiteState::Closed | SiteState::Leaving | SiteState::Stopped => Some(Loss::Evicted),
    };
    let forbidden = leases.by_task.iter();
    let forbidden = forbidden.filter_map(|(key, lease)| Some((*key, loss_of(key, lease)?)));
    let mut forbidden: Vec<(TaskKey, Loss)> = forbidden.collect();
    forbidden.sort_unstable();
    for (key, loss) in forbidden {
        long_attempts::vacate(leases, cache, links, key, loss);
    }
}

/// Returns status notes with each master's share of the site, if there are several masters.
pub(crate) fn share_notes(sched: &Scheduler, spool: &Spool) -> impl Iterator<Item = NoteKind> {
    let shares = sched.shares().into_iter();
    shares.map(|share| NoteKind::Share {
        project: projects::project_of(spool, share.holder).map(str::to_owned),
        used_percent: share.used_percent,
        due_percent: share.due_percent,
    })
}

/// Removes the offer of a lost child. Other children may then use its part of the site's core
/// limit.
pub(crate) fn forget_offer(
    offers: &mut ChildOffers,
    sched: &mut Scheduler,
    links: &mut SiteLinks,
    pools: &mut PoolTracker,
    policy: &SitePolicy,
    child: ChildId,
) {
    offers.remove(child);
    if policy.rules.cores_milli_max.is_some() {
        limit_offers(offers, sched, links, pools, policy);
    }
}

/// Trims the resources that children offer, so that their total stays within the site's core limit,
/// and passes the trimmed offers to the scheduler.
pub(crate) fn limit_offers(
    offers: &mut ChildOffers,
    sched: &mut Scheduler,
    links: &mut SiteLinks,
    pools: &mut PoolTracker,
    policy: &SitePolicy,
) {
    let mut millicores_left = policy.rules.cores_milli_max.unwrap_or(u64::MAX);
    for UntrimmedOffer { child, link, mut offer } in offers.untrimmed_offers() {
        offer.shapes = trim_shapes(&offer.shapes, &mut millicores_left);
        // Workers with user-defined resources are listed in both `shapes` and `counted`, so trim
        // `counted` too. Cap each entry's cores at those of the largest worker left in `shapes`, or
        // drop all entries if no worker is left.
        let largest_cores_milli = offer.shapes.iter().map(|(shape, _)| shape.cores_milli).max();
        offer.counted.retain(|_| largest_cores_milli.is_some());
        for (worker, _) in &mut offer.counted {
            worker.shape.cores_milli =
                worker.shape.cores_milli.min(largest_cores_milli.unwrap_or(0));
        }
        set_offer(offers, sched, links, pools, child, link, &offer);
    }
}

pub(crate) fn set_offer(
    offers: &mut ChildOffers,
    sched: &mut Scheduler,
    links: &mut SiteLinks,
    pools: &mut PoolTracker,
    child: ChildId,
    link: LinkId,
    offer: &Offer,
) {
    // Let parents retry refused tasks, because the child may now accept them.
    links.parents.withdraw_refusals();
    links.children.set_offer(link, offer, sched);
    offers.set_offer(child, offer.clone());
    pools.set_offer(link, offer, &links.children);
}

/// Trims a list of `(worker resources, worker count)` to a total of at most `millicores_left`. Then
/// reduces `millicores_left` by that total.
fn trim_shapes(shapes: &[(Resources, u32)], millicores_left: &mut u64) -> Vec<(Resources, u32)> {
    let mut trimmed: BTreeMap<Resources, u32> = BTreeMap::new();
    for (shape, workers) in shapes {
        let cores = u64::from(shape.cores_milli).max(1);
        let whole_workers =
            u32::try_from(*millicores_left / cores).unwrap_or(u32::MAX).min(*workers);
        *millicores_left -= u64::from(whole_workers) * cores;
        if whole_workers > 0 {
            *trimmed.entry(*shape).or_default() += whole_workers;
        }
        // Offer the remainder as one worker with fewer cores.
        if whole_workers < *workers && *millicores_left > 0 {
            let cores_milli = u32::try_from(*millicores_left).unwrap_or(u32::MAX);
            let partial_worker = Resources { cores_milli, ..*shape };
            *trimmed.entry(partial_worker).or_default() += 1;
            *millicores_left = 0;
        }
    }
    trimmed.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_are_cut_to_the_cores_that_are_left() {
        let shape = |cores: u32| Resources {
            cores_milli: cores * 1_000,
            gpus: 0,
            memory_bytes: 1 << 30,
            disk_bytes: 1 << 30,
        };
        // Of 10 cores, the first offer (one 4-core worker) takes 4. The second (three such workers)
        // is cut to the other 6, and the third gets nothing.
        let mut millicores_left = 10_000;
        assert_eq!(trim_shapes(&[(shape(4), 1)], &mut millicores_left), [(shape(4), 1)]);
        assert_eq!(
            trim_shapes(&[(shape(4), 3)], &mut millicores_left),
            [(shape(2), 1), (shape(4), 1)]
        );
        assert_eq!(millicores_left, 0);
        assert_eq!(trim_shapes(&[(shape(4), 3)], &mut millicores_left), []);
    }
}
