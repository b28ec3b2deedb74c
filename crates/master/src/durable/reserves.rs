//! The durable table of reserves.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::{AttemptNo, Peer, TaskId};

use super::snapshot::ITEM_BYTES;
use crate::MasterEvent;

/// The reserved tasks. A task is in at most one reserve.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReserveTable(BTreeMap<TaskId, ReserveEntry>);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReserveEntry {
    pub holder: Arc<Peer>,
    /// The attempt number that the site uses if it runs the task.
    pub attempt_no: AttemptNo,
}

impl ReserveTable {
    pub fn get(&self, task: TaskId) -> Option<&ReserveEntry> {
        self.0.get(&task)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &ReserveEntry)> {
        self.0.iter().map(|(task, entry)| (*task, entry))
    }

    /// Returns the reserve of one foreman. Costs O(all reserves).
    pub fn held_by(&self, holder: &Peer) -> impl Iterator<Item = (TaskId, AttemptNo)> {
        let held = self.iter().filter(move |(_, entry)| *entry.holder == *holder);
        held.map(|(task, entry)| (task, entry.attempt_no))
    }

    pub fn add(&mut self, holder: &Peer, attempts: &[(TaskId, AttemptNo)]) {
        let holder = Arc::new(holder.clone());
        for &(task, attempt_no) in attempts {
            self.0.insert(task, ReserveEntry { holder: Arc::clone(&holder), attempt_no });
        }
    }

    pub fn remove(&mut self, tasks: &[TaskId]) {
        for task in tasks {
            self.0.remove(task);
        }
    }

    /// Returns the records that rebuild the table after a compaction.
    pub fn to_records(&self) -> impl Iterator<Item = MasterEvent> {
        let mut by_holder: BTreeMap<&Peer, Vec<_>> = BTreeMap::new();
        for (task, entry) in self.iter() {
            by_holder.entry(&entry.holder).or_default().push((task, entry.attempt_no));
        }
        by_holder.into_iter().flat_map(|(holder, attempts)| {
            let batches = cut(attempts, |_| ITEM_BYTES).into_iter();
            batches.map(|attempts| MasterEvent::Reserved(holder.clone(), attempts))
        })
    }
}
