//! The scheduler's table of children.
//!
//! Each class searches the children for a free slot. To avoid scanning all children every time, the
//! table keeps a log of the children that changed. A class reads only the entries that were added
//! since its previous search.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;

use super::child::{Child, ChildId, ChildKind};
use super::class::ClassId;
use super::indices::{CategoryIndex, ChildIndex, Slab};
use crate::seq_map::SeqMap;

/// A generational reference to a child, which becomes stale when the child leaves, even if its
/// index is reused. References sort in join order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChildRef {
    /// The child's position in join order, which serves as the generation.
    pub joined: NonZeroU32,
    pub index: ChildIndex,
}

#[derive(Debug, Default)]
pub(super) struct ChildTable {
    children: Slab<ChildIndex, Child>,
    by_id: SeqMap<ChildId, ChildIndex>,
    last_join_order: Option<NonZeroU32>,
    /// The number of children on which tasks may be placed.
    placeable_count: u64,
    /// The change log, as pairs of a sequence number and a child.
    ///
    /// Readers use only the latest entry of each child. The older entries are dropped once they are
    /// the majority.
    changes: VecDeque<(u64, ChildIndex)>,
    last_change: u64,
    /// The sequence number of the newest entry that any class has read. If this is 10 and a child
    /// has entry 12, another change of that child need not be logged, because every class has yet
    /// to read entry 12.
    last_read: u64,
    /// The children whose eligibility (which classes they may run) must be checked again.
    eligibility_changed: BTreeSet<ChildIndex>,
}

impl ChildTable {
    /// Returns the index for a child's id.
    pub fn find(&self, id: ChildId) -> Option<ChildIndex> {
        self.by_id.get(&id).copied()
    }

    /// Returns the next unused position in join order.
    pub fn next_join_order(&mut self) -> NonZeroU32 {
        let next = self.last_join_order.map_or(NonZeroU32::MIN, |last| last.saturating_add(1));
        self.last_join_order = Some(next);
        next
    }

    /// Adds a new child with no resources, and returns its index.
    pub fn insert(&mut self, id: ChildId, kind: ChildKind, site: &str, host: &str) -> ChildIndex {
        let join_order = self.next_join_order();
        let index = self.children.insert_with(|index| Child::new(id, kind, join_order, index));
        self.by_id.insert(id, index);
        let child = self.get_mut(index);
        child.site = site.to_owned();
        child.host = host.to_owned();
        self.mark_changed(index);
        index
    }

    /// Removes a child. It must have no leases.
    pub fn remove(&mut self, index: ChildIndex) {
        let Some(child) = self.children.remove(index) else {
            return;
        };
        self.placeable_count -= u64::from(child.is_placeable());
        self.by_id.remove(&child.id);
        self.eligibility_changed.remove(&index);
    }

    /// Modifies a child, logs the change, and updates the count of children that can be given work.
    pub fn change(&mut self, index: ChildIndex, change: impl FnOnce(&mut Child)) {
        let child = self.get_mut(index);
        let was_placeable = child.is_placeable();
        change(child);
        let is_placeable = child.is_placeable();
        self.placeable_count =
            self.placeable_count + u64::from(is_placeable) - u64::from(was_placeable);
        self.eligibility_changed.insert(index);
        self.mark_changed(index);
    }

    /// Takes the children that [`ChildTable::change`] has changed since the last call.
    pub fn take_eligibility_changes(&mut self) -> BTreeSet<ChildIndex> {
        std::mem::take(&mut self.eligibility_changed)
    }

    /// Notes that a child may have more free slots than before.
    pub fn mark_changed(&mut self, index: ChildIndex) {
        let last_read = self.last_read;
        let sequence = self.last_change + 1;
        let child = self.get_mut(index);
        if child.last_log_entry > last_read {
            return;
        }
        child.last_log_entry = sequence;
        self.last_change = sequence;
        self.changes.push_back((sequence, index));
        if self.changes.len() > 2 * self.children.peak_len() + CHANGE_LOG_SLACK {
            let children = &self.children;
            self.changes.retain(|&(sequence, index)| is_latest(children, sequence, index));
        }
    }

    /// Notes that every child may have more free slots than before.
    pub fn mark_all_changed(&mut self) {
        let indices: Vec<ChildIndex> = self.by_id.values().copied().collect();
        indices.into_iter().for_each(|index| self.mark_changed(index));
    }

    /// The sequence number of the newest entry in the change log.
    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Returns the children that changed after sequence number `seen`, and marks the log as read.
    pub fn changed_since(&mut self, seen: u64) -> impl Iterator<Item = ChildRef> {
        self.last_read = self.last_change;
        // Scan from the end, where the new changes are, because a binary search would touch memory
        // unnecessarily.
        let newest_first = self.changes.iter().rev();
        let unseen_count = newest_first.take_while(|(sequence, _)| *sequence > seen).count();
        let changes = self.changes.range(self.changes.len() - unseen_count..).copied();
        let latest =
            changes.filter(|&(sequence, index)| is_latest(&self.children, sequence, index));
        latest.map(|(_, index)| ChildRef { joined: self.get(index).join_order, index })
    }

    /// The number of children that can be given work.
    pub fn placeable(&self) -> u64 {
        self.placeable_count
    }

    pub fn get(&self, index: ChildIndex) -> &Child {
        &self.children[index]
    }

    pub fn get_mut(&mut self, index: ChildIndex) -> &mut Child {
        &mut self.children[index]
    }

    /// Returns a reference that becomes stale when the child leaves.
    pub fn reference(&self, index: ChildIndex) -> ChildRef {
        ChildRef { joined: self.get(index).join_order, index }
    }

    /// Resolves a reference. Returns `None` if the child has left.
    pub fn resolve(&mut self, child: ChildRef) -> Option<&mut Child> {
        self.children.get_mut(child.index).filter(|occupant| occupant.join_order == child.joined)
    }

    /// Returns every child's index, ordered by id.
    pub fn indices(&self) -> Vec<ChildIndex> {
        self.by_id.values().copied().collect()
    }

    /// Iterates over the children, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Child> {
        self.by_id.values().map(|index| self.get(*index))
    }

    /// Makes every child forget a class, and the run times that it has recorded for `category`.
    pub fn forget_class(&mut self, class: ClassId, category: Option<CategoryIndex>) {
        for child in self.children.values_mut() {
            child.forget_class(class);
            if let Some(category) = category {
                child.run_times.remove(category);
            }
        }
    }

    /// Checks the table's internal invariants.
    pub fn check(&self) {
        let placeable = self.iter().filter(|child| child.is_placeable()).count();
        assert_eq!(placeable as u64, self.placeable_count, "placeable children are counted");
        assert!(self.changes.iter().is_sorted(), "changes are logged in order");
        for child in self.iter() {
            let log_entry = (child.last_log_entry, child.index);
            assert!(
                self.changes.binary_search(&log_entry).is_ok(),
                "a child's last change is logged"
            );
        }
    }
}

/// Returns whether a log entry is its child's latest, and the child is still in the table.
fn is_latest(children: &Slab<ChildIndex, Child>, sequence: u64, index: ChildIndex) -> bool {
    children.get(index).is_some_and(|child| child.last_log_entry == sequence)
}

/// Slack in the change log's length before superseded entries are dropped.
const CHANGE_LOG_SLACK: usize = 64;
