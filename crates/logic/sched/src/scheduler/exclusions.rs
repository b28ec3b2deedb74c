//! Keeps a task off a child whose workers lack its features, or that the task's `--exclude` list
//! names.
//!
//! Each child's `excluded` set holds the classes that the child must not run.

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
    /// Sets the features of a child's workers, and whether the child holds results back. The
    /// features take effect when the child next offers its resources.
    pub fn set_features(&mut self, child: ChildId, offer: &Offer) {
        // A site without workers does not know their features yet, and a full list may have been
        // cut. Such a child gets the task, and returns it if necessary.
        let is_complete = !offer.shapes.is_empty() && offer.featured.len() < SHAPES_MAX;
        if let Some(index) = self.children.find(child) {
            let child = self.children.get_mut(index);
            child.featured = is_complete.then(|| offer.featured.clone());
            child.holds_results = offer.holds_results;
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
}
