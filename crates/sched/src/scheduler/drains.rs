//! Drains: times in which the tasks of one master or of all are kept away from hosts and sites. And workers that end by themselves, with their batch
//! job for example.
//!
//! Before a drain begins, only tasks start that will have ended by then: by their time limit or, without one, by twice the
//! recent run time of their category.

use std::collections::BTreeSet;

use muster_proto::fit::outlasts;
use muster_proto::limits::DRAINS_MAX;
use muster_proto::machine::Deadline;
use muster_proto::wire::DrainWindow;
use muster_proto::{MasterId, Span, Time, WallStart};

use super::child::Child;
use super::{ChildId, Scheduler};

/// A time in which no task starts at the children of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Drain {
    name: String,
    begins: Time,
    ends: Time,
}

impl Drain {
    /// Whether a task that starts now and takes `span` may not start at `child`.
    fn forbids(&self, now: Time, span: Span, child: &Child) -> bool {
        let is_named = [&child.host, &child.site, &child.name].contains(&&self.name);
        is_named && now + span >= self.begins && now < self.ends
    }
}

impl Scheduler {
    /// Replaces the drains for the tasks of a master.
    pub fn set_drains(&mut self, owner: MasterId, windows: &[DrainWindow], wall: WallStart) {
        self.replace_drains(Some(owner), windows, wall);
    }

    /// Replaces the drains for the tasks of all masters.
    pub fn set_site_drains(&mut self, windows: &[DrainWindow], wall: WallStart) {
        self.replace_drains(None, windows, wall);
    }

    /// Returns the names that are drained now for the tasks of all masters.
    pub fn site_drained_names(&self) -> impl Iterator<Item = &String> {
        let drains = self.drains.get(&None).into_iter().flatten();
        let present = drains.filter(|drain| drain.begins <= self.now && self.now < drain.ends);
        present.map(|drain| &drain.name)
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
            self.drains.remove(&owner)
        } else {
            self.drains.insert(owner, drains)
        };
        self.children.mark_all_changed();
    }

    /// Returns the names that masters keep their tasks away from now, as many as may be told.
    pub fn drained_names(&self) -> Vec<String> {
        let drains = self.drains.values().flatten();
        let present = drains.filter(|drain| drain.begins <= self.now && self.now < drain.ends);
        let names: BTreeSet<&String> = present.map(|drain| &drain.name).collect();
        names.into_iter().take(DRAINS_MAX).cloned().collect()
    }

    /// Sets the time by which drains and exclusions are judged. Returns whether one has begun or ended.
    pub fn advance_drains(&mut self, now: Time) -> bool {
        let edge = self.next_drain_edge();
        self.now = now;
        let has_changed = edge.is_some_and(|edge| edge <= now);
        if has_changed {
            self.drains.retain(|_, drains| {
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
        self.next_drain_edge().map(|at| Deadline {
            at,
            why: "a drain begins or ends",
        })
    }

    fn next_drain_edge(&self) -> Option<Time> {
        let drains = self.drains.values().flatten();
        let edges = drains.flat_map(|drain| [drain.begins, drain.ends]);
        let later = edges.filter(|at| *at > self.now && *at < Time(u64::MAX));
        later.min()
    }

    /// Whether a drain keeps tasks of a class away from a child now.
    pub(super) fn is_drained(&self, class: u32, child: &Child) -> bool {
        if self.drains.is_empty() {
            return false;
        }
        let class = self.classes.get(class);
        let owners = [None, Some(class.spec.owner)];
        let mut drains = owners.iter().filter_map(|it| self.drains.get(it)).flatten();
        let recent = self.categories.get(class.category).run_times.recent();
        let usual = recent.map_or(Span::ZERO, |recent| recent + recent);
        let span = class.spec.policy.wall_max.unwrap_or(usual);
        drains.any(|drain| drain.forbids(self.now, span, child))
    }

    /// Notes that a child will end by itself in so much time.
    pub fn set_end(&mut self, child: ChildId, now: Time, left: Span) {
        if let Some(number) = self.children.find(child) {
            let ends = Some((now + left, left));
            self.children.change(number, |child| child.ends = ends);
        }
    }

    /// Whether a child ends before a task of a class would: by its time limit or, without one, by the recent run time of its
    /// category. If the whole time of the child is less than the latter, the task is tried: it may be a short one.
    pub(super) fn lacks_time(&self, class: u32, child: &Child) -> bool {
        let Some((ends, whole)) = child.ends else {
            return false;
        };
        let class = self.classes.get(class);
        let usual = self.categories.get(class.category).run_times.recent();
        let left = ends.since(self.now);
        outlasts(class.spec.policy.wall_max, usual, left, whole)
            || (class.spec.time_need).is_some_and(|need| need.exceeds(left, whole))
    }

    /// Returns the time at which a child ends by itself, if it has said so.
    pub fn end_of(&self, child: ChildId) -> Option<Time> {
        let (ends, _) = self.children.get(self.children.find(child)?).ends?;
        Some(ends)
    }
}
