//! The scheduler's table of children. A child's number is its index in the table.
//!
//! Each class searches the children for a free slot. To avoid scanning all children every time, the
//! table keeps a log of the children that changed. A class reads only the entries that were added
//! since its previous search.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;

use super::child::{Child, ChildId, ChildKind};
use crate::seq_map::SeqMap;

/// A generational reference to a child, which becomes stale when the child leaves, even if its
/// number is reused. References sort in join order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChildRef {
    /// The child's position in join order, which serves as the generation.
    pub joined: NonZeroU32,
    pub number: u32,
}

#[derive(Debug, Default)]
pub(super) struct ChildTable {
    children: Vec<Option<Child>>,
    free_numbers: Vec<u32>,
    by_id: SeqMap<ChildId, u32>,
    last_join_order: Option<NonZeroU32>,
    /// The number of children on which tasks may be placed.
    placeable_count: u64,
    /// The change log, as pairs of a sequence number and a child's number.
    ///
    /// Readers use only the latest entry of each child. The older entries are dropped once they are
    /// the majority.
    changes: VecDeque<(u64, u32)>,
    last_change: u64,
    /// The sequence number of the newest entry that any class has read. If this is 10 and a child
    /// has entry 12, another change of that child need not be logged, because every class has yet
    /// to read entry 12.
    last_read: u64,
    /// The children whose eligibility (which classes they may run) must be checked again.
    eligibility_changed: BTreeSet<u32>,
}

impl ChildTable {
    /// Returns the number for a child's id.
    pub fn find(&self, id: ChildId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    /// Returns the next unused position in join order.
    pub fn next_join_order(&mut self) -> NonZeroU32 {
        let next = self.last_join_order.map_or(NonZeroU32::MIN, |last| last.saturating_add(1));
        self.last_join_order = Some(next);
        next
    }

    /// Adds a new child with no resources, and returns its number.
    pub fn insert(&mut self, id: ChildId, kind: ChildKind, site: &str, host: &str) -> u32 {
        let number = self.free_numbers.pop().unwrap_or(self.children.len() as u32);
        if number as usize == self.children.len() {
            self.children.push(None);
        }
        let join_order = self.next_join_order();
        self.by_id.insert(id, number);
        let mut child = Child::new(id, kind, join_order, number);
        child.site = site.to_owned();
        child.host = host.to_owned();
        self.children[number as usize] = Some(child);
        self.mark_changed(number);
        number
    }

    /// Removes a child. It must have no leases.
    pub fn remove(&mut self, number: u32) {
        let Some(child) = self.children[number as usize].take() else {
            return;
        };
        self.placeable_count -= u64::from(child.is_placeable());
        self.by_id.remove(&child.id);
        self.eligibility_changed.remove(&number);
        self.free_numbers.push(number);
    }

    /// Modifies a child, logs the change, and updates the count of children that can be given work.
    pub fn change(&mut self, number: u32, change: impl FnOnce(&mut Child)) {
        let child = self.get_mut(number);
        let was_placeable = child.is_placeable();
        change(child);
        let is_placeable = child.is_placeable();
        self.placeable_count =
            self.placeable_count + u64::from(is_placeable) - u64::from(was_placeable);
        self.eligibility_changed.insert(number);
        self.mark_changed(number);
    }

    /// Takes the children that [`ChildTable::change`] has changed since the last call.
    pub fn take_eligibility_changes(&mut self) -> BTreeSet<u32> {
        std::mem::take(&mut self.eligibility_changed)
    }

    /// Notes that a child may have more free slots than before.
    pub fn mark_changed(&mut self, number: u32) {
        let last_read = self.last_read;
        let sequence = self.last_change + 1;
        let child = self.get_mut(number);
        if child.last_log_entry > last_read {
            return;
        }
        child.last_log_entry = sequence;
        self.last_change = sequence;
        self.changes.push_back((sequence, number));
        if self.changes.len() > 2 * self.children.len() + CHANGE_LOG_SLACK {
            let children = &self.children;
            self.changes.retain(|&(sequence, number)| is_latest(children, sequence, number));
        }
    }

    /// Notes that every child may have more free slots than before.
    pub fn mark_all_changed(&mut self) {
        let numbers: Vec<u32> = self.by_id.values().copied().collect();
        numbers.into_iter().for_each(|number| self.mark_changed(number));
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
            changes.filter(|&(sequence, number)| is_latest(&self.children, sequence, number));
        latest.map(|(_, number)| ChildRef { joined: self.get(number).join_order, number })
    }

    /// The number of children that can be given work.
    pub fn placeable(&self) -> u64 {
        self.placeable_count
    }

    pub fn get(&self, number: u32) -> &Child {
        self.children[number as usize].as_ref().expect("the number refers to a child in the table")
    }

    pub fn get_mut(&mut self, number: u32) -> &mut Child {
        self.children[number as usize].as_mut().expect("the number refers to a child in the table")
    }

    /// Returns a reference that becomes stale when the child leaves.
    pub fn reference(&self, number: u32) -> ChildRef {
        ChildRef { joined: self.get(number).join_order, number }
    }

    /// Resolves a reference. Returns `None` if the child has left.
    pub fn resolve(&mut self, child: ChildRef) -> Option<&mut Child> {
        self.children[child.number as usize]
            .as_mut()
            .filter(|occupant| occupant.join_order == child.joined)
    }

    /// Returns every child's number, ordered by id.
    pub fn numbers(&self) -> Vec<u32> {
        self.by_id.values().copied().collect()
    }

    /// Iterates over the children, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Child> {
        self.by_id.values().map(|number| self.get(*number))
    }

    /// Makes every child forget a class, and the run times that it has recorded for `category`.
    pub fn forget_class(&mut self, class: u32, category: Option<u32>) {
        for child in self.children.iter_mut().flatten() {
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
            let log_entry = (child.last_log_entry, child.number);
            assert!(
                self.changes.binary_search(&log_entry).is_ok(),
                "a child's last change is logged"
            );
        }
    }
}

/// Returns whether a log entry is its child's latest, and the child is still in the table.
fn is_latest(children: &[Option<Child>], sequence: u64, number: u32) -> bool {
    let child = children[number as usize].as_ref();
    child.is_some_and(|child| child.last_log_entry == sequence)
}

/// Slack in the change log's length before superseded entries are dropped.
const CHANGE_LOG_SLACK: usize = 64;
