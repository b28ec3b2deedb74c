//! Tracks the spare capacity of the pools that are reachable over each link.
//!
//! A pool starts workers as batch jobs or over ssh. Its spare capacity is the number of workers
//! that it can still start. A pool that starts no workers sends a "note" with the reason. If the
//! note applies only to certain tasks, the pool "refuses" those tasks.

use std::collections::BTreeMap;

use muster_proto::LinkId;
use muster_proto::limits::POOL_NOTES_MAX;
use muster_proto::wire::{PoolNote, WaitingTasks};

/// The spare capacity and the notes that were last reported over each link.
#[derive(Debug, Default)]
pub struct PoolCapacities {
    spare_by_link: BTreeMap<LinkId, u32>,
    notes: BTreeMap<LinkId, Vec<PoolNote>>,
}

impl PoolCapacities {
    /// Records how many workers the pools behind a link can still start.
    pub fn set_spare_capacity(&mut self, link: LinkId, workers: u32) {
        self.spare_by_link.insert(link, workers);
    }

    /// Returns the links whose pools have reported their spare capacity.
    pub fn links(&self) -> impl Iterator<Item = LinkId> {
        self.spare_by_link.keys().copied()
    }

    /// Returns whether the pools at a link have reported their spare capacity.
    pub fn contains(&self, link: LinkId) -> bool {
        self.spare_by_link.contains_key(&link)
    }

    /// Replaces the notes of the pools behind a link.
    pub fn set_notes(&mut self, link: LinkId, notes: Vec<PoolNote>) {
        if notes.is_empty() {
            self.notes.remove(&link);
        } else {
            self.notes.insert(link, notes);
        }
    }

    /// Returns the notes that are worth reporting. If pool A refuses some tasks but pool B can
    /// still start workers for them, the tasks are not stuck, so A's note is left out.
    pub fn notes(&self) -> Vec<PoolNote> {
        let has_no_alternative = |note: &&PoolNote| {
            note.tasks.iter().all(|tasks| {
                self.capacities_for(tasks).all(|(_, spare_workers)| spare_workers == 0)
            })
        };
        self.notes
            .values()
            .flatten()
            .filter(has_no_alternative)
            .take(POOL_NOTES_MAX)
            .cloned()
            .collect()
    }

    /// Returns whether the pools behind a link have spare capacity and have sent no note.
    pub fn is_ready(&self, link: LinkId) -> bool {
        self.has_spare_capacity(link) && !self.notes.contains_key(&link)
    }

    /// Returns whether the pools behind a link can start a worker.
    pub fn has_spare_capacity(&self, link: LinkId) -> bool {
        self.spare_by_link.get(&link).is_some_and(|spare_workers| *spare_workers > 0)
    }

    /// Removes a lost link. Returns whether it had pools.
    pub fn disconnect(&mut self, link: LinkId) -> bool {
        self.notes.remove(&link);
        self.spare_by_link.remove(&link).is_some()
    }

    /// Returns the total number of workers that all pools can still start.
    pub fn total(&self) -> u32 {
        let sum: u64 =
            self.spare_by_link.values().map(|spare_workers| u64::from(*spare_workers)).sum();
        u32::try_from(sum).unwrap_or(u32::MAX)
    }

    /// Returns the spare capacity of each link whose pools have not refused these tasks.
    fn capacities_for(&self, tasks: &WaitingTasks) -> impl Iterator<Item = (LinkId, u32)> {
        self.spare_by_link
            .iter()
            .map(|(link, spare_workers)| (*link, *spare_workers))
            .filter(|(link, _)| !self.refuses(*link, tasks))
    }

    /// Whether the pools behind a link have said that they cannot run these tasks.
    pub fn refuses(&self, link: LinkId, tasks: &WaitingTasks) -> bool {
        let mut notes = self.notes.get(&link).into_iter().flatten();
        notes.any(|note| note.tasks.is_some() && note.concerns(tasks))
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::Resources;

    use super::*;

    /// Tests guarantee B1 in `docs/reference/guarantees.md`.
    #[test]
    fn b1_a_refusal_is_reported_only_if_no_other_pool_has_room() {
        let mut capacities = PoolCapacities::default();
        capacities.set_spare_capacity(LinkId(1), 1);
        capacities.set_spare_capacity(LinkId(2), 50);
        let tasks = WaitingTasks { resources: Resources::cores(1), ..WaitingTasks::default() };
        let note = PoolNote::new(
            Some(&tasks),
            muster_proto::reason::NoteKind::SubmitterExcluded { foreman: "head".to_owned() },
        );

        capacities.set_notes(LinkId(2), vec![note.clone()]);

        // The pool on link 2 refuses the tasks, but the pool on link 1 can still start a worker.
        assert_eq!(capacities.notes(), []);
        capacities.disconnect(LinkId(1));
        assert_eq!(capacities.notes(), [note]);
    }
}
