//! Drains: periods during which one master's tasks, or all tasks, are kept off a host or site. Also
//! handles workers with a limited lifetime, such as those that a pool starts as batch jobs.
//!
//! Before a drain, a task starts only if it is expected to finish in time. The estimate is the
//! task's time limit or, if it has none, twice the recent run time of similar tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use muster_proto::limits::DRAINS_MAX;
use muster_proto::machine::Deadline;
use muster_proto::wire::{DrainWindow, job_of_worker};
use muster_proto::{MasterId, Span, Time, WallStart};

use super::child::Child;
use super::{ChildId, ClassId, Scheduler};

/// A period during which no task starts on the children whose host, site or own name is `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Drain {
    name: String,
    begins: Time,
    ends: Time,
}

/// The present and future drains.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// The drains of each master. The key `None` holds the site's own drains, which apply to the
    /// tasks of all masters.
    by_master: BTreeMap<Option<MasterId>, Vec<Drain>>,
    /// Whether any batch job is retiring: its pool will cancel it as soon as it is idle.
    has_retiring_jobs: bool,
    /// Whether this site has a pool that can replace workers when they exit.
    has_pool: bool,
}

impl Drains {
    pub fn is_empty(&self) -> bool {
        self.by_master.is_empty()
    }

    /// Returns whether a drain forbids `owner`'s tasks on `child` at any time in the range `period`.
    pub fn forbid(&self, owner: MasterId, period: RangeInclusive<Time>, child: &Child) -> bool {
        let owners = [None, Some(owner)];
        let mut drains = owners.iter().filter_map(|owner| self.by_master.get(owner)).flatten();
        drains.any(|drain| {
            [&child.host, &child.site, &child.name].contains(&&drain.name)
                && *period.end() >= drain.begins
                && *period.start() < drain.ends
        })
    }

    /// Returns the time at which the next drain begins or ends.
    fn next_transition(&self, now: Time) -> Option<Time> {
        let drains = self.by_master.values().flatten();
        let transitions = drains.flat_map(|drain| [drain.begins, drain.ends]);
        transitions.filter(|at| *at > now && *at < Time(u64::MAX)).min()
    }
}

impl Scheduler {
    /// Replaces the drains that apply to one master's tasks. `wall` converts their wall-clock times
    /// to the scheduler's time.
    pub fn set_drains(&mut self, owner: MasterId, windows: &[DrainWindow], wall: WallStart) {
        self.replace_drains(Some(owner), windows, wall);
    }

    /// Replaces the site's own drains, which apply to the tasks of all masters.
    pub fn set_site_drains(&mut self, windows: &[DrainWindow], wall: WallStart) {
        self.replace_drains(None, windows, wall);
    }

    /// Returns the names that are currently drained for all tasks.
    pub fn site_drained_names(&self) -> impl Iterator<Item = &String> {
        let drains = self.drains.by_master.get(&None).into_iter().flatten();
        let active = drains.filter(|drain| drain.begins <= self.now && self.now < drain.ends);
        active.map(|drain| &drain.name)
    }

    fn replace_drains(
        &mut self,
        owner: Option<MasterId>,
        windows: &[DrainWindow],
        wall: WallStart,
    ) {
        let drains = windows.iter().map(|window| Drain {
            name: window.name.clone(),
            begins: wall.time_of(window.begins_ms),
            ends: match window.ends_ms {
                u64::MAX => Time(u64::MAX),
                ends => wall.time_of(ends),
            },
        });
        let drains: Vec<Drain> = drains.filter(|drain| drain.ends > self.now).collect();
        if drains.is_empty() {
            self.drains.by_master.remove(&owner)
        } else {
            self.drains.by_master.insert(owner, drains)
        };
        self.children.mark_all_changed();
    }

    /// Returns the names that are currently drained, up to `DRAINS_MAX`.
    pub fn drained_names(&self) -> Vec<String> {
        let drains = self.drains.by_master.values().flatten();
        let active = drains.filter(|drain| drain.begins <= self.now && self.now < drain.ends);
        let names: BTreeSet<&String> = active.map(|drain| &drain.name).collect();
        names.into_iter().take(DRAINS_MAX).cloned().collect()
    }

    /// Advances the scheduler's clock. Returns whether a drain has begun or ended, or a host
    /// exclusion has expired. A host is excluded for a class whose tasks keep failing on it.
    pub fn advance_drains(&mut self, now: Time) -> bool {
        let transition = self.drains.next_transition(self.now);
        self.now = now;
        let has_changed = transition.is_some_and(|transition| transition <= now);
        if has_changed {
            self.drains.by_master.retain(|_, drains| {
                drains.retain(|drain| drain.ends > now);
                !drains.is_empty()
            });
            self.children.mark_all_changed();
        }
        self.end_avoidance();
        self.end_host_exclusions() || has_changed
    }

    /// Returns the time at which the next drain begins or ends.
    pub(super) fn drain_deadline(&self) -> Option<Deadline> {
        self.drains
            .next_transition(self.now)
            .map(|at| Deadline { at, why: "a drain begins or ends" })
    }

    /// Stops giving tasks to the workers of these batch jobs, because their pool will cancel the
    /// jobs when they are idle. Replaces the previous list.
    pub fn set_retiring_jobs(&mut self, jobs: &[String]) {
        let had_any = std::mem::replace(&mut self.drains.has_retiring_jobs, !jobs.is_empty());
        if !had_any && jobs.is_empty() {
            return;
        }
        let jobs = BTreeSet::from_iter(jobs.iter().map(String::as_str));
        for index in self.children.indices() {
            let child = self.children.get(index);
            let is_retiring = jobs.contains(job_of_worker(&child.name));
            if child.is_retiring != is_retiring {
                self.children.change(index, |child| child.is_retiring = is_retiring);
            }
        }
    }

    /// Notes whether a pool of this site can start workers.
    pub fn set_has_own_pool(&mut self, has_pool: bool) {
        self.drains.has_pool = has_pool;
    }

    /// Returns whether tasks of `class` should wait at this site for a new worker, because `worker`
    /// has too little time left. This requires a pool that can start the new worker, and tasks that
    /// fit within a worker's whole lifetime.
    ///
    /// The alternative is to return the tasks to their master. But then tasks of other classes
    /// would fill the new worker before the returned tasks came back.
    pub(super) fn awaits_new_worker(&self, class: ClassId, worker: &Child) -> bool {
        let entry = self.classes.get(class);
        let fits_new_worker = |(_, lifetime): (Time, Span)| {
            entry.spec.policy.wall_max.is_none_or(|limit| limit < lifetime)
        };
        self.drains.has_pool
            && entry.spec.time_need.is_none()
            && worker.ends.is_some_and(fits_new_worker)
            && self.classes.has_several()
    }

    /// Records how long a child has left until it exits on its own.
    pub fn set_end(&mut self, child: ChildId, now: Time, time_left: Span) {
        if let Some(index) = self.children.find(child) {
            let ends = Some((now + time_left, time_left));
            self.children.change(index, |child| child.ends = ends);
        }
    }

    /// Returns the time at which a child exits on its own, if it has said so.
    pub fn end_of(&self, child: ChildId) -> Option<Time> {
        let (ends, _) = self.children.get(self.children.find(child)?).ends?;
        Some(ends)
    }
}
