//! Extends a plan along dependencies. A task joins the reserve of the site that holds or reserves
//! all its unfinished predecessors. The chains grow step by step, so that a reserve that cannot take
//! them whole still has work for all its slots.

use std::collections::VecDeque;

use muster_proto::{Span, TaskId};

use super::{ClassAtSite, Placed, Planner};
use crate::attempts::live_tasks::TaskStage;
use crate::chains::leases_ahead::SiteDependencies;

/// Which successors a pass over the chains adds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Successors {
    /// Those that are leased ahead. Unlike a lease, an entry outlasts the loss of a predecessor's
    /// worker, and a restart of the foreman.
    LeasedAhead,
    All,
}

impl Planner<'_> {
    /// Returns the tasks that have successors, and that run or have run at a site.
    pub(super) fn running_predecessors(&self) -> Vec<TaskId> {
        if self.dependents.count() == 0 {
            return Vec::new();
        }
        let tasks = self.leases.tasks.iter().map(|(task, _)| task);
        tasks
            .filter(|task| self.dependents.is_watched(*task) && self.place_of(*task).is_some())
            .collect()
    }

    /// Plans the successors of `starts`, breadth-first. Returns `starts` and the planned tasks.
    pub(super) fn follow_chains(
        &mut self,
        starts: Vec<TaskId>,
        successors: Successors,
    ) -> Vec<TaskId> {
        let mut to_visit = VecDeque::from(starts);
        let mut visited = Vec::new();
        let dependents = self.dependents;
        while let Some(predecessor) = to_visit.pop_front() {
            visited.push(predecessor);
            for task in dependents.waiting_for(predecessor) {
                if self.placed.contains_key(&task) {
                    continue;
                }
                if !self.may_examine() {
                    return visited;
                }
                let is_wanted = match self.leases.tasks.stage_of(task) {
                    Some(TaskStage::Ahead { .. }) => true,
                    Some(TaskStage::Ready) | None => successors == Successors::All,
                    Some(TaskStage::Leased { .. } | TaskStage::Arriving { .. }) => false,
                };
                if is_wanted && self.add_successor(task).is_some() {
                    to_visit.push_back(task);
                }
            }
        }
        visited
    }

    /// Returns the length of one chain of successors of `task`, as far as the reserve would last if
    /// each step took as long as `task`.
    pub(super) fn count_following_steps(&self, task: TaskId, at_site: &ClassAtSite) -> u64 {
        let steps_max = self.sites[at_site.site].offer.span.0 / at_site.run_time.0.max(1);
        let chain =
            std::iter::successors(Some(task), |task| self.dependents.waiting_for(*task).next());
        chain.skip(1).take(steps_max.min(FOLLOWING_STEPS_MAX) as usize).count() as u64
    }

    /// Adds a task to the plan of its predecessors' site, if it may be there.
    fn add_successor(&mut self, task: TaskId) -> Option<()> {
        let state = self.state;
        let leases = self.leases;
        let waits = SiteDependencies::of(state, self.dependents, task)?;
        let mut places = waits.predecessors.iter().map(|predecessor| self.place_of(*predecessor));
        let first = places.next()??;
        let Placed { site, end } = places.try_fold(first, |latest, place| {
            place.filter(|place| place.site == latest.site).map(|place| latest.max(place))
        })?;
        let holder = self.holder_of(task)?;
        let site_plan = &self.sites[site];
        // A task that would start after the reserve's time is of no use to it.
        let is_in_time = end < site_plan.offer.span
            || holder == Some(site) && end.0 < 2 * site_plan.offer.span.0;
        let is_elsewhere =
            leases.tasks.holder_of(task).is_some_and(|child| child != site_plan.child);
        if !is_in_time || is_elsewhere || leases.is_withheld(state, task) {
            return None;
        }
        let template = self.queues.variants.for_first_attempt(state.open.get(&task)?.template);
        let mut eligible = self.eligible_sites(self.queues.classes.get(template)?).to_vec();
        eligible.retain(|at_site| at_site.site == site);
        self.place(task, holder, &eligible, end).map(drop)
    }

    /// Returns the site that will have a task's result, as far as the plan has got.
    fn place_of(&self, task: TaskId) -> Option<Placed> {
        let tasks = &self.leases.tasks;
        match tasks.stage_of(task) {
            Some(TaskStage::Leased { .. } | TaskStage::Arriving { .. })
                if !tasks.has_failed(task) =>
            {
                let foreman = self.leases.children.peer_of(tasks.holder_of(task)?)?;
                Some(Placed { site: self.index_of(foreman)?, end: Span::ZERO })
            }
            Some(_) | None => self.placed.get(&task).copied(),
        }
    }
}

/// How many successors of a queued task count when it is dealt. This bounds the cost of a plan.
const FOLLOWING_STEPS_MAX: u64 = 32;
