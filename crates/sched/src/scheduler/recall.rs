//! Finds tasks that a child holds although another could start them.

use super::child::Child;
use super::{ChildId, ChildKind, Placement, Scheduler};

impl Scheduler {
    /// Returns leased tasks that their child may not have begun, at most `most`, while other children have free slots. The child
    /// knows. Of a foreman these are as many as there are slots, since it may be busy with other masters; of a worker all that
    /// wait: their run times were not what was known, so they are shared out anew.
    ///
    /// Costs O(classes x children).
    pub fn held_beside_free_slots(&mut self, most: usize) -> Vec<Placement> {
        let mut held = Vec::new();
        if self.prefetched == 0 && self.foremen == 0 {
            return held;
        }
        let leased = self.classes.iter().filter(|(_, class)| class.leased > 0);
        let leased: Vec<u32> = leased.map(|(number, _)| number).take(CLASSES_MAX).collect();
        for class in leased {
            let free = self.free_slots(class) as usize;
            if free == 0 {
                continue;
            }
            let request = self.classes.get(class).spec.request.clone();
            let before = held.len();
            let mut has_workers = false;
            for number in self.children.numbers() {
                let child = self.children.get_mut(number);
                let wanted = match child.kind {
                    ChildKind::Foreman => free.saturating_sub(held.len() - before),
                    ChildKind::Worker => child.class_leases(class, &request).prefetched as usize,
                };
                let wanted = wanted.min(most - held.len());
                if wanted == 0 || child.has_free_slot(class, &request) {
                    continue;
                }
                has_workers |= child.kind == ChildKind::Worker;
                let here = self.tasks.iter(&self.children.get(number).leases);
                let here: Vec<u32> = here
                    .filter(|task| self.tasks.get(*task).class == class)
                    .filter(|task| !self.is_speculative_run(*task))
                    .collect();
                let child = self.children.get(number).id;
                // The latest have the least chance to have begun.
                let latest = here.into_iter().rev().take(wanted);
                let latest = latest.map(|task| self.tasks.get(task).key);
                held.extend(latest.map(|key| Placement { key, child }));
            }
            if held.len() > before && has_workers {
                let class = self.classes.get_mut(class);
                class.was_recalled = true;
                self.categories.get_mut(class.category).run_times.restart();
            }
        }
        held
    }

    /// Returns the child that a returned task avoids: a foreman, since its site is busy with others.
    pub fn busy_site(&self, child: ChildId) -> Option<ChildId> {
        let number = self.children.find(child)?;
        (self.children.get(number).kind == ChildKind::Foreman).then_some(child)
    }

    /// The number of tasks of a class that could start at once.
    pub(super) fn free_slots(&mut self, class: u32) -> u32 {
        let request = self.classes.get(class).spec.request.clone();
        let may_run = |sched: &Scheduler, child: &Child| {
            child.is_placeable()
                && !child.excluded.contains(&class)
                && !sched.is_drained(class, child)
                && !sched.lacks_time(class, child)
        };
        let mut free = 0_u32;
        for number in self.children.numbers() {
            if may_run(self, self.children.get(number)) {
                let child = self.children.get_mut(number);
                free = free.saturating_add(child.free_slots(class, &request));
            }
        }
        free
    }
}

/// Classes that are looked at.
const CLASSES_MAX: usize = 64;
