//! Keeps a task off a child whose release lacks a capability that the task needs, whose workers
//! lack its features, or that the task's `--exclude` list names.
//!
//! Each child's `excluded` set holds the classes that the child must not run.

use muster_proto::Capabilities;
use muster_proto::limits::SHAPES_MAX;
use muster_proto::wire::Offer;

use super::child::Child;
use super::indices::ChildIndex;
use super::{ChildId, ClassId, ClassSpec, Scheduler};

impl Child {
    /// Whether the child's offer shows that none of its workers can take a class for its features.
    pub fn lacks_features(&self, spec: &ClassSpec) -> bool {
        let suffices = |worker: &muster_proto::features::FeaturedWorker| {
            spec.request.resources.fits(&worker.shape)
                && spec.features.split_ascii_whitespace().all(|name| worker.features.contains(name))
        };
        !spec.features.is_empty()
            && self.featured.as_ref().is_some_and(|workers| !workers.iter().any(suffices))
    }

    fn is_ruled_out(&self, spec: &ClassSpec) -> bool {
        self.has_name_among(&spec.excluded) || self.lacks_features(spec)
    }
}

impl Scheduler {
    /// Sets the capabilities of a child's release. They take effect when the child next offers its
    /// resources.
    pub fn set_capabilities(&mut self, child: ChildId, capabilities: Capabilities) {
        if let Some(index) = self.children.find(child) {
            self.children.get_mut(index).capabilities = capabilities;
        }
    }

    /// Sets the features of a child's workers, which take effect like its capabilities, and whether
    /// the child holds results back.
    pub fn set_features(&mut self, child: ChildId, offer: &Offer) {
        // Releases without leases ahead list no features, and a full list may have been cut. Such a
        // child gets the task, and returns it if necessary.
        let is_complete = offer.capabilities.contains(Capabilities::LEASES_AHEAD)
            && offer.featured.len() < SHAPES_MAX;
        if let Some(index) = self.children.find(child) {
            let child = self.children.get_mut(index);
            child.featured = is_complete.then(|| offer.featured.clone());
            child.holds_results = offer.holds_results;
        }
    }

    /// Whether a child's release has these capabilities.
    pub fn is_capable(&self, child: ChildId, capabilities: Capabilities) -> bool {
        let index = self.children.find(child);
        index.is_some_and(|index| self.children.get(index).capabilities.contains(capabilities))
    }

    /// Excludes a child from the classes that need a capability it lacks. O(1) if it has all
    /// capabilities.
    pub(super) fn exclude_unsupported(&mut self, child: ChildIndex) {
        let child = self.children.get_mut(child);
        if !child.capabilities.contains(Capabilities::ALL) {
            let supported = child.capabilities;
            let unsupported =
                self.classes.iter().filter(|(_, class)| !supported.contains(class.needs));
            child.excluded.extend(unsupported.map(|(class_id, _)| class_id));
        }
    }

    /// Excludes a child from the classes that name it with `--exclude`, or whose features it lacks.
    pub(super) fn exclude_unsuited(&mut self, child: ChildIndex) {
        let child = self.children.get_mut(child);
        for class in &self.classes_with_exclusions {
            if child.is_ruled_out(&self.classes.get(*class).spec) {
                child.excluded.insert(*class);
            }
        }
    }

    /// Excludes the children that a new class names with `--exclude`, or that lack its features.
    /// O(children) if the class has either.
    pub(super) fn apply_exclusions(&mut self, class: ClassId) {
        let spec = &self.classes.get(class).spec;
        if spec.excluded.is_empty() && spec.features.is_empty() {
            return;
        }
        self.classes_with_exclusions.insert(class);
        for index in self.children.indices() {
            let child = self.children.get_mut(index);
            if child.is_ruled_out(spec) {
                child.excluded.insert(class);
            }
        }
    }

    /// Adds to the capabilities that a class needs, and excludes the children that lack them.
    /// O(children) if any capability is new.
    pub(super) fn add_needs(&mut self, class: ClassId, needs: Capabilities) {
        let current_needs = &mut self.classes.get_mut(class).needs;
        if current_needs.contains(needs) {
            return;
        }
        *current_needs = *current_needs | needs;
        let incapable_children =
            self.children.iter().filter(|child| !child.capabilities.contains(needs));
        for child in incapable_children.map(|child| child.id).collect::<Vec<_>>() {
            if let Some(index) = self.children.find(child) {
                self.children.get_mut(index).excluded.insert(class);
            }
        }
    }
}
