//! Reservations: a task that fits no free slot gets the worker that will probably have room for it first. Until then only tasks start there
//! that will have ended by that time. Without this, small tasks would take each slot that becomes free, and large ones would never run.
//!
//! A foreman reserves one of its workers itself, so it gets the task in addition to those that it can run.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_proto::{Span, Time};

use super::child::Child;
use super::child_table::ChildRef;
use super::{ChildKind, Placement, Scheduler};

/// A worker that is kept for the first task of a class.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    pub class: u32,
    child: ChildRef,
    /// When its present tasks will probably have ended.
    free_at: Time,
    /// Whether it was asked to return the tasks that wait there.
    is_cleared: bool,
}

impl Scheduler {
    /// Whether a task of a class may take a free slot, although one before it waits for more room than there is.
    pub(super) fn leaves_room(&mut self, number: u32, child: ChildRef) -> bool {
        for at in 0..self.blocked_classes.len().min(BLOCKED_CHECKED_MAX) {
            let blocked = self.blocked_classes[at];
            if blocked == number || !self.waits_for_room(blocked, child.number) {
                continue;
            }
            if self.children.get(child.number).kind == ChildKind::Foreman {
                if !self.handed_over.iter().any(|(class, _)| *class == blocked) {
                    self.handed_over.push((blocked, child.number));
                }
                return true;
            }
            let request = &self.classes.get(blocked).spec.request;
            let worker = self.children.get_mut(child.number);
            if worker.class_leases(blocked, request).has_all_slots() {
                // It waits for its own tasks, for example for their GPUs. The rest is of no use to it.
                continue;
            }
            let Some(reserved) = self.reserve(blocked) else {
                return true;
            };
            let category = self.classes.get(number).category;
            let usual = self.categories.get(category).run_times.recent();
            let ends_before =
                usual.is_some_and(|usual| self.now + usual + usual <= reserved.free_at);
            return reserved.child != child || ends_before;
        }
        true
    }

    /// Makes room for tasks that need more than one of those leaves that wait at a child: a worker is reserved for them, or a foreman
    /// gets them and reserves one.
    pub(super) fn make_room(&mut self) {
        // One at a time: two classes that each need more of something would take each other's place.
        if self.prefetched == 0 || self.reservation.is_some() {
            return;
        }
        for at in 0..self.blocked_classes.len().min(BLOCKED_CHECKED_MAX) {
            let class = self.blocked_classes[at];
            if !self.is_larger_than_others(class) {
                continue;
            }
            let children = self.children.numbers().into_iter();
            for number in children.take(WORKERS_COMPARED_MAX) {
                let known = self.children.get(number);
                let is_foreman = known.kind == ChildKind::Foreman;
                if known.prefetched_leases() == 0 || !self.waits_for_room(class, number) {
                    continue;
                }
                if !is_foreman {
                    self.reserve(class);
                    return;
                }
                if !self.handed_over.iter().any(|(handed, _)| *handed == class) {
                    self.handed_over.push((class, number));
                }
                break;
            }
        }
    }

    /// Whether the tasks of a class need more of something than those of another that children hold.
    fn is_larger_than_others(&self, class: u32) -> bool {
        let request = &self.classes.get(class).spec.request;
        let leased = self.classes.iter().filter(|(_, other)| other.leased > 0);
        let mut leased = leased.take(CLASSES_COMPARED_MAX);
        leased.any(|(_, other)| {
            !request.resources.fits(&other.spec.request.resources)
                || request.gpu_milli() > other.spec.request.gpu_milli()
                || request.counted.times_in(&other.spec.request.counted) == 0
        })
    }

    /// Returns the tasks that wait at a worker that was reserved since the last call, so that it returns them.
    pub fn held_at_reserved(&mut self) -> Vec<Placement> {
        let Some(reserved) = self.reservation.filter(|reserved| !reserved.is_cleared) else {
            return Vec::new();
        };
        self.reservation = Some(Reservation {
            is_cleared: true,
            ..reserved
        });
        let Some(child) = self.children.resolve(reserved.child) else {
            return Vec::new();
        };
        let id = child.id;
        let mut waiting: BTreeMap<u32, u32> = child.prefetched_by_class().collect();
        waiting.remove(&reserved.class);
        let leases = self
            .tasks
            .iter(&self.children.get(reserved.child.number).leases);
        let leases: Vec<u32> = leases.collect();
        let mut held = Vec::new();
        // The latest have not begun.
        for task in leases.into_iter().rev() {
            let task = self.tasks.get(task);
            if let Some(left @ 1..) = waiting.get_mut(&task.class) {
                *left -= 1;
                held.push(Placement {
                    key: task.key,
                    child: id,
                });
            }
        }
        held
    }

    /// Whether a child could run a task of a class if it had fewer others.
    fn waits_for_room(&mut self, class: u32, child: u32) -> bool {
        let known = self.children.get(child);
        if known.excluded.contains(&class)
            || self.is_drained(class, known)
            || self.lacks_time(class, known)
        {
            return false;
        }
        let request = &self.classes.get(class).spec.request;
        let child = self.children.get_mut(child);
        child.class_leases(class, request).slots > 0 && !child.has_free_slot(class, request)
    }

    /// Returns the worker that is reserved for a class; chooses one if there is none.
    fn reserve(&mut self, class: u32) -> Option<Reservation> {
        let known = self.reservation.filter(|known| known.class == class);
        if let Some(known) = known
            && self.children.resolve(known.child).is_some()
            && self.waits_for_room(class, known.child.number)
        {
            return Some(known);
        }
        let request = self.classes.get(class).spec.request.clone();
        let fits = |child: &&Child| {
            child.kind == ChildKind::Worker
                && child.is_placeable()
                && !child.excluded.contains(&class)
                && child.slots(&request) > 0
        };
        let fitting = self.children.iter().filter(fits).take(WORKERS_COMPARED_MAX);
        let busy = fitting.map(|child| {
            (
                self.busy_for(child),
                Reverse(child.free_cores_milli()),
                child.number,
                child.joined,
            )
        });
        let (span, _, number, joined) = busy.min()?;
        self.reservation = Some(Reservation {
            class,
            child: ChildRef { joined, number },
            free_at: self.now + span,
            is_cleared: false,
        });
        self.reservation
    }

    /// Returns the time that the running tasks of a child usually take.
    fn busy_for(&self, child: &Child) -> Span {
        let usual = |class: u32| {
            let category = self.classes.get(class).category;
            let recent = self.categories.get(category).run_times.recent();
            recent.unwrap_or(UNKNOWN_RUN)
        };
        let running = child.running_classes().map(usual);
        running.max().unwrap_or(Span::ZERO)
    }

    /// Gives foremen the tasks for which they have to make room. Returns whether `out` had room for all, which is `full` with so many.
    pub(super) fn hand_over(&mut self, full: usize, out: &mut Vec<Placement>) -> bool {
        for (class, child) in std::mem::take(&mut self.handed_over) {
            if out.len() >= full {
                return false;
            }
            if self.limit_of(class).is_some() {
                continue;
            }
            let request = self.classes.get(class).spec.request.clone();
            let queue = &self.classes.get(class).queue;
            let first = queue.first;
            let holder = self.children.get_mut(child);
            if queue.length == 0
                || !holder.is_placeable()
                || holder.excluded.contains(&class)
                || !holder.class_leases(class, &request).has_few_prefetched()
            {
                continue;
            }
            self.dequeue(first);
            self.begin_lease(first, child);
            let key = self.tasks.get(first).key;
            let child = self.children.get(child).id;
            out.push(Placement { key, child });
        }
        true
    }
}

/// Classes that wait for room and are respected by others: one reservation at a time needs few.
const BLOCKED_CHECKED_MAX: usize = 8;
/// Workers among which the one to be reserved is chosen.
const WORKERS_COMPARED_MAX: usize = 1_024;
/// Classes with which one that waits for room is compared.
const CLASSES_COMPARED_MAX: usize = 64;
/// The assumed run time of tasks whose category has no measured one.
const UNKNOWN_RUN: Span = Span::secs(86_400);
