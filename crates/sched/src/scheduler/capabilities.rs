//! Keeps a task off a child (worker or foreman) in two cases: the child's Muster release lacks a
//! capability that the task needs, or the task's `--exclude` list names the child.
//!
//! A class is a group of tasks with equal requirements. Each child's `excluded` set holds the
//! classes that the child must not run. A `u32` for a child or class is its table index.

use muster_proto::Capabilities;

use super::{ChildId, Scheduler};

impl Scheduler {
    /// Sets the capabilities of a child's release. They take effect when the child next offers its
    /// resources.
    pub fn set_capabilities(&mut self, child: ChildId, capabilities: Capabilities) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).capabilities = capabilities;
        }
    }

    /// Whether a child's release has these capabilities.
    pub fn is_capable(&self, child: ChildId, capabilities: Capabilities) -> bool {
        let number = self.children.find(child);
        number.is_some_and(|number| self.children.get(number).capabilities.contains(capabilities))
    }

    /// Excludes a child from the classes that need a capability it lacks. O(1) if it has all
    /// capabilities.
    pub(super) fn exclude_unsupported(&mut self, child: u32) {
        let child = self.children.get_mut(child);
        if !child.capabilities.contains(Capabilities::ALL) {
            let supported = child.capabilities;
            let unsupported =
                self.classes.iter().filter(|(_, class)| !supported.contains(class.needs));
            child.excluded.extend(unsupported.map(|(number, _)| number));
        }
    }

    /// Excludes a child from the classes whose `--exclude` list names it.
    pub(super) fn exclude_by_name(&mut self, child: u32) {
        let child = self.children.get_mut(child);
        for class in &self.classes_with_exclusions {
            if child.has_name_among(&self.classes.get(*class).spec.excluded) {
                child.excluded.insert(*class);
            }
        }
    }

    /// Excludes the children on a new class's `--exclude` list. O(children) unless the list is
    /// empty.
    pub(super) fn apply_excluded_names(&mut self, class: u32) {
        let names = &self.classes.get(class).spec.excluded;
        if names.is_empty() {
            return;
        }
        self.classes_with_exclusions.insert(class);
        for number in self.children.numbers() {
            let child = self.children.get_mut(number);
            if child.has_name_among(names) {
                child.excluded.insert(class);
            }
        }
    }

    /// Adds to the capabilities that a class needs, and excludes the children that lack them.
    /// O(children) if any capability is new.
    pub(super) fn add_needs(&mut self, class: u32, needs: Capabilities) {
        let current_needs = &mut self.classes.get_mut(class).needs;
        if current_needs.contains(needs) {
            return;
        }
        *current_needs = *current_needs | needs;
        let incapable_children =
            self.children.iter().filter(|child| !child.capabilities.contains(needs));
        for child in incapable_children.map(|child| child.id).collect::<Vec<_>>() {
            if let Some(number) = self.children.find(child) {
                self.children.get_mut(number).excluded.insert(class);
            }
        }
    }
}
