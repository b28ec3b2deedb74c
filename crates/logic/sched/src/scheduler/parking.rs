//! Sets aside (parks) the classes that no child can run, so that placement spends no time on them.
//!
//! A parked class is reconsidered only when a child joins, or changes what it offers or refuses.

use std::collections::BTreeSet;

use super::child::Child;
use super::child_table::ChildRef;
use super::eligibility::Ineligible;
use super::indices::ChildIndex;
use super::{ClassId, Scheduler};

impl Scheduler {
    /// Parks a class that has found no slot, unless a child could run it once resources become
    /// free.
    pub(super) fn park_if_unfit(&mut self, class: ClassId) {
        // Avoid a search if the child that fitted at the last check still exists and still fits.
        let cached_child = self.classes.get(class).fitting_child;
        let cached_child = cached_child.filter(|child| self.children.resolve(*child).is_some());
        if cached_child.is_some_and(|child| self.fits(class, self.children.get(child.index))) {
            return;
        }
        let fitting = self.children.iter().find(|child| self.fits(class, child));
        let fitting =
            fitting.map(|child| ChildRef { joined: child.join_order, index: child.index });
        self.classes.get_mut(class).fitting_child = fitting;
        if fitting.is_none()
            && let Some(rank) = self.rank(class)
        {
            self.order.park(rank, self.classes.get(class).spec.size());
        }
    }

    /// Unparks the classes that one of the `changed` children could run.
    pub(super) fn unpark_fitting(&mut self, changed: &BTreeSet<ChildIndex>) {
        if changed.is_empty() {
            return;
        }
        for class in self.order.parked().clone() {
            if changed.iter().any(|child| self.fits(class, self.children.get(*child))) {
                self.order.unpark(class, self.rank(class), self.classes.get(class).spec.size());
            }
        }
    }

    /// Returns whether a child is eligible for a class, ignoring the rules that depend on the
    /// current time.
    fn fits(&self, class: ClassId, child: &Child) -> bool {
        matches!(
            self.eligibility(class, None, child),
            Ok(()) | Err(Ineligible::Drained | Ineligible::NoTime)
        )
    }
}
