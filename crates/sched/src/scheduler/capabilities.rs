//! Keeps tasks away from children whose release cannot run them correctly, or that they exclude by
//! name.

use muster_proto::Capabilities;

use super::{ChildId, Scheduler};

impl Scheduler {
    /// Sets the capabilities of a child's release. They take effect with the child's next offer.
    pub fn set_capabilities(&mut self, child: ChildId, capabilities: Capabilities) {
        if let Some(number) = self.children.find(child) {
            self.children.get_mut(number).capabilities = capabilities;
        }
    }

    /// Whether a child's release has these capabilities.
    pub fn is_capable(&self, child: ChildId, capabilities: Capabilities) -> bool {
        let number = self.children.find(child);
        number.is_some_and(|number| {
            self.children
                .get(number)
                .capabilities
                .contains(capabilities)
        })
    }

    /// Excludes a child from the classes that need a capability it lacks. O(1) for a child of this
    /// release.
    pub(super) fn exclude_unsupported(&mut self, child: u32) {
        let child = self.children.get_mut(child);
        if !child.capabilities.contains(Capabilities::ALL) {
            let has = child.capabilities;
            let unsupported = self
                .classes
                .iter()
                .filter(|(_, class)| !has.contains(class.needs));
            child.excluded.extend(unsupported.map(|(number, _)| number));
        }
    }

    /// Excludes a child from the classes that name it.
    pub(super) fn exclude_by_name(&mut self, child: u32) {
        let child = self.children.get_mut(child);
        for class in &self.excluding {
            if child.has_name_among(&self.classes.get(*class).spec.excluded) {
                child.excluded.insert(*class);
            }
        }
    }

    /// Excludes the children that a new class names. O(children) if it names any.
    pub(super) fn apply_excluded_names(&mut self, class: u32) {
        let names = &self.classes.get(class).spec.excluded;
        if names.is_empty() {
            return;
        }
        self.excluding.insert(class);
        for number in self.children.numbers() {
            let child = self.children.get_mut(number);
            if child.has_name_among(names) {
                child.excluded.insert(class);
            }
        }
    }

    /// Adds required capabilities to a class. O(children) if any capability is new.
    pub(super) fn add_needs(&mut self, class: u32, needs: Capabilities) {
        let known = &mut self.classes.get_mut(class).needs;
        if known.contains(needs) {
            return;
        }
        *known = *known | needs;
        let lacking = self
            .children
            .iter()
            .filter(|child| !child.capabilities.contains(needs));
        for child in lacking.map(|child| child.id).collect::<Vec<_>>() {
            if let Some(number) = self.children.find(child) {
                self.children.get_mut(number).excluded.insert(class);
            }
        }
    }
}
