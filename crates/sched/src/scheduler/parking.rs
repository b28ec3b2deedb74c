//! Parks classes that no child could run, so that they cost a turn nothing.
//!
//! Placement serves `open_order`, which is the order of service without parked classes. A parked
//! class is looked at again only when a child joins, or changes what it offers or refuses.

use super::Scheduler;
use super::child::Child;
use super::child_table::ChildRef;

impl Scheduler {
    /// Parks a class that has found no slot, unless a child could run it when it has room.
    pub(super) fn park_if_unfit(&mut self, class: u32) {
        let known = self.classes.get(class).fitting_child;
        let known = known.filter(|child| self.children.resolve(*child).is_some());
        if known.is_some_and(|child| self.fits(class, self.children.get(child.number))) {
            return;
        }
        let fitting = self.children.iter().find(|child| self.fits(class, child));
        let fitting = fitting.map(|child| ChildRef {
            joined: child.joined,
            number: child.number,
        });
        self.classes.get_mut(class).fitting_child = fitting;
        if fitting.is_none() {
            self.parked.insert(class);
            if let Some(rank) = self.rank(class) {
                self.open_order.remove(&rank);
            }
        }
    }

    /// Serves the parked classes again that a changed child could run.
    pub(super) fn unpark_fitting(&mut self) {
        let changed = self.children.take_reshaped();
        if changed.is_empty() || self.parked.is_empty() {
            return;
        }
        for class in std::mem::take(&mut self.parked) {
            let mut children = changed.iter().map(|number| self.children.get(*number));
            if children.any(|child| self.fits(class, child)) {
                let rank = self.rank(class);
                self.open_order.extend(rank);
            } else {
                self.parked.insert(class);
            }
        }
    }

    /// Returns the number of classes that placement looks at.
    pub fn open_class_count(&self) -> usize {
        self.open_order.len()
    }

    /// Whether a child could run a class, by what does not change with time or load.
    fn fits(&self, class: u32, child: &Child) -> bool {
        child.is_placeable()
            && !child.excluded.contains(&class)
            && child.slots(&self.classes.get(class).spec.request) > 0
    }
}
