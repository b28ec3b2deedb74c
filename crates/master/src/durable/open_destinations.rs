//! An index of the paths in site storage that unfinished tasks will write their outputs to.

use std::collections::BTreeMap;

use muster_proto::RelPath;
use muster_proto::task::{DataPlace, TaskBody};

/// The number of unfinished tasks that will write to each destination.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenDestinations(BTreeMap<DataPlace, u32>);

impl OpenDestinations {
    pub fn add(&mut self, body: &TaskBody) {
        for destination in &body.destinations {
            *self.0.entry(destination.place.clone()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, body: &TaskBody) {
        for destination in &body.destinations {
            match self.0.get_mut(&destination.place) {
                Some(count @ 2..) => *count -= 1,
                Some(_) | None => drop(self.0.remove(&destination.place)),
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a task will write to `place`, to one of its ancestors, or to a path inside
    /// it.
    pub fn overlaps(&self, place: &DataPlace) -> bool {
        let text = place.path.as_str();
        if let Ok(path) = RelPath::new(&format!("{text}/ ")) {
            // Look for a path inside `place`. No file name sorts before a space, so the paths
            // inside `out` start at `"out/ "` in the sorted map.
            let first = DataPlace { site: place.site.clone(), path };
            let next = self.0.range(first..).next();
            if next.is_some_and(|(other, _)| {
                other.site == place.site && other.path.below(&place.path).is_some()
            }) {
                return true;
            }
        }
        // Look for `place` and its ancestors: for `a/b/c`, try `a`, `a/b` and `a/b/c`.
        let prefix_ends = text.match_indices('/').map(|(index, _)| index).chain([text.len()]);
        let mut paths = prefix_ends.filter_map(|end| RelPath::new(&text[..end]).ok());
        paths.any(|path| self.0.contains_key(&DataPlace { site: place.site.clone(), path }))
    }
}
