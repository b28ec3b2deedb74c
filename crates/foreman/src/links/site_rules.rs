//! What the site allows, whatever masters want.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use muster_proto::outcome::Loss;
use muster_proto::served_people::ServedPeople;
use muster_proto::task::Template;
use muster_proto::wire::Offer;
use muster_proto::{LinkId, MasterId, Resources, TaskKey};
use muster_sched::ChildId;

use crate::Foreman;
use crate::attempts::leases::{Lease, LeaseStage};

/// What the site allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteRules {
    /// Whether tasks may run.
    pub state: SiteState,
    /// The most cores that tasks may use together, in thousandths.
    pub cores_milli_max: Option<u64>,
    /// The most workers and foremen that may be linked.
    pub links_max: Option<u32>,
    /// The people whose tasks may run.
    pub people: ServedPeople,
    /// The projects whose tasks may run, if not all may.
    pub projects: Option<ServedProjects>,
    /// The weights of projects, by which masters share the site, in thousandths; 1000 for each that is not named.
    pub weights: BTreeMap<String, u32>,
    /// What users are told about a site that is not open, and whom to ask.
    pub note: Option<String>,
}

/// A rule about the names of projects.
#[derive(Clone)]
pub struct ServedProjects {
    /// The rule as text. Rules with the same text are the same.
    pub text: String,
    /// Whether it allows a name.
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
    /// They may.
    #[default]
    Open,
    /// None begins. Those that run go on.
    Closed,
    /// None runs. Those that ran are returned to their masters, and run again elsewhere.
    Stopped,
}

impl Foreman {
    /// Applies new rules.
    pub(crate) fn set_rules(&mut self, rules: SiteRules) {
        let serves_others =
            rules.people != self.rules.people || rules.projects != self.rules.projects;
        let has_new_limit = rules.cores_milli_max != self.rules.cores_milli_max;
        self.rules = rules;
        self.parents.request_update();
        if serves_others {
            self.withdraw_refusals();
        }
        if has_new_limit {
            self.limit_offers();
        }
        let masters: Vec<MasterId> = self.spool.masters.keys().copied().collect();
        masters
            .into_iter()
            .for_each(|master| self.set_weight(master));
        let loss_of = |key: &TaskKey, lease: &Lease| match self.rules.state {
            _ if { lease.assigned() }
                .is_some_and(|task| !self.serves(key.master, &task.template)) =>
            {
                Some(Loss::NotServed)
            }
            SiteState::Open => None,
            SiteState::Closed if matches!(lease.stage, LeaseStage::Leased { .. }) => None,
            SiteState::Closed | SiteState::Stopped => Some(Loss::Evicted),
        };
        let ended = self.leases.iter();
        let ended = ended.filter_map(|(key, lease)| Some((*key, loss_of(key, lease)?)));
        let mut ended: Vec<(TaskKey, Loss)> = ended.collect();
        ended.sort_unstable();
        for (key, loss) in ended {
            self.vacate(key, loss);
        }
    }

    /// Applies the weight of a master's project.
    pub(crate) fn set_weight(&mut self, master: MasterId) {
        let weight = { self.project_of(master) }.and_then(|name| self.rules.weights.get(name));
        let weight = weight.copied().unwrap_or(1_000);
        self.sched.set_weight(master, weight);
    }

    /// Whether the site runs tasks of this master and template.
    pub(crate) fn serves(&self, master: MasterId, template: &Template) -> bool {
        self.rules.people.allow(template) && self.serves_project(master)
    }

    /// Whether the site runs tasks of this master, and gives it its data.
    pub(crate) fn serves_project(&self, master: MasterId) -> bool {
        let rule = self.rules.projects.as_ref().zip(self.project_of(master));
        rule.is_none_or(|(projects, name)| (projects.allows)(name))
    }

    /// Says which parts of the site masters have, if there are several.
    pub(crate) fn share_notes(&self) -> impl Iterator<Item = String> {
        let shares = self.sched.shares().into_iter();
        shares.map(|(master, part, due)| {
            let name = self
                .project_of(master)
                .unwrap_or("a project of another site");
            format!("{name} uses {part} % of what is used here, and is due {due} %")
        })
    }

    /// Whether the site gives tasks to its workers.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_draining && self.rules.state == SiteState::Open
    }

    /// Whether one more child may be linked.
    pub(crate) fn has_room_for_child(&self) -> bool {
        let links = self.children.connected().count();
        let links_max = self.rules.links_max.map(|links_max| links_max as usize);
        links_max.is_none_or(|links_max| links < links_max)
    }

    /// Takes over what a child offers, as far as the site allows.
    pub(crate) fn accept_offer(&mut self, link: LinkId, offer: Offer) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        self.note_activity(|table| table.set_offer(link, &offer));
        if self.rules.cores_milli_max.is_none() {
            self.set_offer(child, link, &offer);
        }
        self.pools
            .add_sample(link, &offer, &self.children, &self.sched);
        self.offers.set_full_offer(child, link, offer);
        if self.rules.cores_milli_max.is_some() {
            self.limit_offers();
        }
    }

    /// Returns the cores that the site allows beyond those of its workers, in thousandths.
    pub(crate) fn cores_milli_left(&self) -> u64 {
        self.rules.cores_milli_max.map_or(u64::MAX, |most| {
            most.saturating_sub(self.offers.cores_milli())
        })
    }

    /// Forgets what a lost child has offered. Others may use the cores that it had.
    pub(crate) fn forget_offer(&mut self, child: ChildId) {
        self.offers.remove(child);
        if self.rules.cores_milli_max.is_some() {
            self.limit_offers();
        }
    }

    /// Gives each child's offer to the scheduler, until the cores that the site allows are used up.
    fn limit_offers(&mut self) {
        let mut left = self.rules.cores_milli_max.unwrap_or(u64::MAX);
        for (child, link, mut offer) in self.offers.full_offers() {
            offer.shapes = cut(&offer.shapes, &mut left);
            let largest = offer
                .shapes
                .iter()
                .map(|(shape, _)| shape.cores_milli)
                .max();
            offer.counted.retain(|_| largest.is_some());
            for (worker, _) in &mut offer.counted {
                worker.shape.cores_milli = worker.shape.cores_milli.min(largest.unwrap_or(0));
            }
            self.set_offer(child, link, &offer);
        }
    }

    fn set_offer(&mut self, child: ChildId, link: LinkId, offer: &Offer) {
        // The child may take now what the site has refused.
        self.withdraw_refusals();
        self.children.set_offer(link, offer, &mut self.sched);
        self.offers.set_offer(child, offer.clone());
        self.pools.set_offer(link, offer, &self.children);
    }
}

/// Cuts the shapes of an offer to the cores that are `left`, and subtracts what remains.
fn cut(shapes: &[(Resources, u32)], left: &mut u64) -> Vec<(Resources, u32)> {
    let mut within: BTreeMap<Resources, u32> = BTreeMap::new();
    for (shape, workers) in shapes {
        let cores = u64::from(shape.cores_milli).max(1);
        let whole = u32::try_from(*left / cores)
            .unwrap_or(u32::MAX)
            .min(*workers);
        *left -= u64::from(whole) * cores;
        if whole > 0 {
            *within.entry(*shape).or_default() += whole;
        }
        if whole < *workers && *left > 0 {
            let cores_milli = u32::try_from(*left).unwrap_or(u32::MAX);
            let part = Resources {
                cores_milli,
                ..*shape
            };
            *within.entry(part).or_default() += 1;
            *left = 0;
        }
    }
    within.into_iter().collect()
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
        let mut left = 10_000;
        assert_eq!(cut(&[(shape(4), 1)], &mut left), [(shape(4), 1)]);
        assert_eq!(
            cut(&[(shape(4), 3)], &mut left),
            [(shape(2), 1), (shape(4), 1)]
        );
        assert_eq!(left, 0);
        assert_eq!(cut(&[(shape(4), 3)], &mut left), []);
    }
}
