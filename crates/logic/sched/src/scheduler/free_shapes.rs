//! Tracks where a task could start immediately.
//!
//! A parent can compute a directly connected worker's free resources from its own leases. That does
//! not work for a site, which also serves other masters, and whose free resources are fragmented:
//! ten workers with 4 GB free each cannot run an 8 GB task. A foreman therefore reports its **free
//! shapes**, the free resources of individual workers. Workers that are reserved for a large
//! waiting task are left out.
//!
//! A parent uses both a site's total resources and its free shapes. The total limits how many tasks
//! are leased to the site. Even a busy site gets tasks, so that its foreman can choose among the
//! projects. The free shapes decide to which site a waiting task is moved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::fit::Request;
use muster_proto::limits::{FREE_SHAPES_MAX, LEASES_PER_CHILD_MAX};
use muster_proto::sizes::Size;
use muster_proto::wire::{Backlog, FreeShape};
use muster_proto::{MasterId, Span, TaskKey};

use super::child::Child;
use super::indices::{ChildIndex, SubmitterIndex};
use super::ladder::StepId;
use super::resource_sum::ResourceSum;
use super::{ChildId, ChildKind, ClassId, Scheduler};
use crate::SmallMap;

/// A histogram that maps an amount of free resources to a number of workers.
#[derive(Clone, Debug, Default)]
pub struct FreeShapes(SmallMap<ResourceSum, u32>);

impl FreeShapes {
    /// Subtracts a request from the smallest shape that it fits. Returns whether it fits any.
    pub fn take(&mut self, request: &Request) -> bool {
        let Some((mut shape, count)) = self.0.iter_mut().find(|(shape, _)| shape.holds(request))
        else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            self.0.remove(shape);
        }
        shape.subtract(request);
        self.add(shape, 1);
        true
    }

    /// Whether no core is free.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the shapes to report, at most `FREE_SHAPES_MAX`. If there are more shapes, a
    /// quarter of the list is filled with the shapes that have the most GPUs, and likewise for
    /// memory, disk and cores.
    pub fn largest(&self) -> Vec<FreeShape> {
        let mut shapes =
            Vec::from_iter(self.0.iter().map(|(shape, count)| shape.to_free_shape(*count)));
        let dimensions: [fn(&FreeShape) -> u64; 4] = [
            |shape| shape.gpus_milli,
            |shape| shape.memory_bytes,
            |shape| shape.disk_bytes,
            |shape| shape.cores_milli,
        ];
        if shapes.len() > FREE_SHAPES_MAX {
            for (index, dimension) in dimensions.iter().enumerate() {
                let rest = &mut shapes[index * FREE_SHAPES_MAX / dimensions.len()..];
                rest.sort_unstable_by_key(|shape| Reverse((dimension(shape), *shape)));
            }
            shapes.truncate(FREE_SHAPES_MAX);
        }
        shapes
    }

    pub(super) fn holds(&self, request: &Request) -> bool {
        self.0.keys().any(|shape| shape.holds(request))
    }

    fn slots(&self, request: &Request) -> u32 {
        let slot_counts =
            self.0.iter().map(|(shape, count)| shape.slots(request).saturating_mul(*count));
        slot_counts.fold(0, u32::saturating_add)
    }

    fn add(&mut self, shape: ResourceSum, workers: u32) {
        if shape.cores_milli > 0 && workers > 0 {
            let count = self.0.or_insert_with(shape, || 0);
            *count = count.saturating_add(workers);
        }
    }
}

/// A foreman's latest report on its current link.
#[derive(Debug, Default)]
pub(super) struct SiteReport {
    /// The tasks that wait for a slot at the site.
    pub waiting: BTreeMap<MasterId, Vec<TaskKey>>,
    /// For each person, the master of their tasks in `waiting`, and the resources that these tasks
    /// request in total.
    pub waiting_by_person: BTreeMap<SubmitterIndex, (MasterId, ResourceSum)>,
    /// Whether the `reservation` module has yet to process this report.
    pub is_new: bool,
    /// The reported shapes, minus the tasks in `leased_since_report`.
    free: FreeShapes,
    /// The number of leases begun since the report, by class.
    leased_since_report: SmallMap<ClassId, u32>,
    /// The steps of each master whose tasks cannot use the free shapes, for example because the
    /// tasks need a feature that the free workers lack.
    unfit_steps: BTreeSet<(MasterId, StepId)>,
}

impl SiteReport {
    pub fn begin_lease(&mut self, class: ClassId, request: &Request) {
        if self.free.take(request) {
            *self.leased_since_report.or_insert_with(class, || 0) += 1;
        }
    }

    pub fn end_lease(&mut self, class: ClassId, request: &Request) {
        if let Some(count @ 1..) = self.leased_since_report.get_mut(class) {
            *count -= 1;
            self.free.add(ResourceSum::of(request), 1);
        }
    }

    pub fn waiting_count(&self) -> u32 {
        self.waiting.values().map(|keys| keys.len() as u32).sum()
    }
}

impl Scheduler {
    /// Applies a foreman's report for one master. `unfit` lists the classes that, according to the
    /// report, cannot use the free shapes.
    pub fn set_backlog(&mut self, child: ChildId, frame: &Backlog, unfit: &[ClassId]) {
        let Some(index) = self.children.find(child) else {
            return;
        };
        let mut free = FreeShapes::default();
        for shape in &frame.startable.shapes {
            free.add(ResourceSum::from(shape), shape.workers);
        }
        let master = frame.master;
        let keys = frame.tasks.iter().map(|&task| TaskKey { master, task });
        let tasks = Vec::from_iter(keys.filter_map(|key| self.task_at(key, index)));
        for task in &tasks {
            // Stop timing this task's download, because its wait for a slot would distort the
            // link's measured speed.
            self.estimates.stop_measuring(self.now, *task);
        }
        let report = self.children.get_mut(index).report.get_or_insert_default();
        let waiting_classes =
            tasks.iter().map(|task| self.classes.get(self.tasks.get(*task).class));
        report.waiting_by_person.retain(|_, (owner, _)| *owner != master);
        for class in waiting_classes.clone() {
            let entry = report.waiting_by_person.entry(class.submitter_share);
            let (_, sum) = entry.or_insert((master, ResourceSum::default()));
            sum.add(&class.spec.request, 1);
        }
        // A task that waits although it fits a free shape evidently cannot use that shape.
        let all_unfit = waiting_classes
            .filter(|class| free.holds(&class.spec.request))
            .chain(unfit.iter().map(|class| self.classes.get(*class)));
        report.unfit_steps.retain(|(owner, _)| *owner != master);
        report.unfit_steps.extend(all_unfit.map(|class| (master, class.step)));
        (report.free, report.leased_since_report) = (free, SmallMap::new());
        report.is_new = true;
        report.waiting.insert(master, tasks.iter().map(|task| self.tasks.get(*task).key).collect());
        report.waiting.retain(|_, keys| !keys.is_empty());
        if report.waiting.is_empty() {
            self.backlogged_foremen.remove(&child);
        } else {
            self.backlogged_foremen.insert(child);
            if !report.free.is_empty() {
                self.children.mark_changed(index);
            }
        }
    }

    /// Returns the free, unreserved shapes of all workers below this scheduler, and the unfit
    /// classes among `classes`.
    ///
    /// A class is unfit if it is small enough for a free shape but still cannot start, for example
    /// because it needs a feature.
    pub fn free_shapes(
        &mut self,
        classes: impl Iterator<Item = ClassId>,
    ) -> (FreeShapes, BTreeSet<ClassId>) {
        let mut free_children = self.open_children_with_shapes();
        free_children.sort_unstable_by_key(|(child, free)| (Reverse(free.0.keys().last()), *child));
        // Leave out the workers that a blocked class (a class that found no slot) is waiting for,
        // emptiest first. For example, an 8-core task waits for a worker that has 6 cores free. If
        // those cores were reported, a parent would send a small task for them. The worker would
        // then be reserved for the 8-core task, and the small task would have to wait.
        for class in self.pass.blocked.clone() {
            let mut workers_needed =
                self.startable_count(class).saturating_sub(self.reservations.count(class));
            free_children.retain(|(child, _)| {
                let is_needed = workers_needed > 0
                    && self.children.get(*child).kind == ChildKind::Worker
                    && self.waits_for_room(class, *child);
                workers_needed -= u32::from(is_needed);
                !is_needed
            });
        }
        let mut combined = FreeShapes::default();
        for (shape, count) in free_children.iter().rev().flat_map(|(_, free)| free.0.iter()) {
            combined.add(shape, *count);
        }
        let unfit = classes.take_while(|_| !combined.is_empty()).filter(|class| {
            combined.holds(&self.classes.get(*class).spec.request)
                && free_children.iter().all(|(child, _)| self.startable_at(*class, *child) == 0)
        });
        let unfit = unfit.collect();
        (combined, unfit)
    }

    /// Returns the index and the free shapes of each unreserved child that can be given work.
    pub(super) fn open_children_with_shapes(&self) -> Vec<(ChildIndex, FreeShapes)> {
        let with_shapes = |child: &Child| {
            let mut free = FreeShapes::default();
            match &child.report {
                Some(report) => free.clone_from(&report.free),
                None => free.add(child.unleased(), 1),
            }
            let is_open = !free.is_empty() && child.is_placeable() && !child.is_retiring;
            (is_open && self.reservations.class_at(child.index).is_none())
                .then_some((child.index, free))
        };
        if self.may_have_free_cores() {
            self.children.iter().filter_map(with_shapes).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns upper bounds on the size (resources and time) of a task that could be leased now.
    /// Reserved workers are included.
    pub(super) fn leasable_sizes(&self) -> Vec<Size> {
        let mut largest: Vec<Size> = Vec::new();
        for child in self.children.iter().filter(|child| child.is_placeable()) {
            let time = child.ends.map_or(Span(u64::MAX), |(ends, _)| ends.since(self.now));
            let reported = child.report.iter().flat_map(|report| report.free.0.keys());
            for free in reported.chain([child.unleased()]).filter(|free| free.cores_milli > 0) {
                for (worker, _) in &child.shapes {
                    let size = Size { resources: free.to_resources(), time }
                        .min_each(Size { resources: *worker, time });
                    // Keep only the sizes that fit in no other listed size. If the list is full,
                    // merge the new size into the last entry.
                    if !largest.iter().any(|existing| size.fits(existing)) {
                        largest.retain(|existing| !existing.fits(&size));
                        let is_full = largest.len() == FREE_SHAPES_MAX;
                        let merged = largest.pop_if(|_| is_full).unwrap_or_default();
                        largest.push(size.max_each(merged));
                    }
                }
            }
        }
        largest
    }

    /// Returns how many tasks of a class could start immediately at a child.
    pub(super) fn startable_at(&mut self, class: ClassId, child: ChildIndex) -> u32 {
        if !self.could_run(class, self.children.get(child)) {
            return 0;
        }
        let request = &self.classes.get(class).spec.request;
        let unleased = self.children.get_mut(child).free_slots(class, request);
        match self.reported_slots(class, child) {
            None => unleased,
            Some(reported) if self.has_unused_slot(class, child) => reported,
            Some(reported) => reported.min(unleased),
        }
    }

    /// Whether a site would start a task although all its resources are leased. For example, if the
    /// leased tasks all wait for the few workers with some feature, the site's other workers are
    /// idle.
    pub(super) fn has_unused_slot(&mut self, class: ClassId, child: ChildIndex) -> bool {
        self.children.get(child).has_backlog() && self.reported_slots(class, child) > Some(0) && {
            let child = self.children.get_mut(child);
            let request = &self.classes.get(class).spec.request;
            child.class_leases(class, request).has_few_prefetched()
                && child.leases.length < LEASES_PER_CHILD_MAX
        }
    }

    /// Whether a child is a site that reports no free slot for the class.
    pub(super) fn is_full_site(&self, class: ClassId, child: ChildIndex) -> bool {
        self.reported_slots(class, child) == Some(0)
    }

    /// Whether any worker below this scheduler may have a free core.
    pub fn may_have_free_cores(&self) -> bool {
        let sites = self.backlogged_foremen.iter().filter_map(|id| self.children.find(*id));
        let mut reports = sites.filter_map(|index| self.children.get(index).report.as_ref());
        self.total_resources.cores_milli > self.classes.projects.used_cores_milli()
            || reports.any(|report| !report.free.is_empty())
    }

    /// Discards a foreman's report after its link was lost.
    pub(super) fn forget_report(&mut self, index: ChildIndex) {
        let child = self.children.get_mut(index);
        if child.kind == ChildKind::Foreman {
            child.report = None;
            // A foreman counts as backlogged until it reports otherwise.
            self.backlogged_foremen.insert(child.id);
        }
    }

    /// Returns how many tasks of a class fit a foreman's free shapes, or `None` if there is no
    /// report.
    fn reported_slots(&self, class: ClassId, child: ChildIndex) -> Option<u32> {
        let report = self.children.get(child).report.as_ref()?;
        let class = self.classes.get(class);
        let is_unfit = report.unfit_steps.contains(&(class.spec.owner, class.step));
        Some(if is_unfit { 0 } else { report.free.slots(&class.spec.request) })
    }
}
