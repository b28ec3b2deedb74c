//! Passes results to the entries that depend on them.
//!
//! An entry takes a result in the same way as a lease ahead does, and is then journaled again. With
//! the result of its last predecessor, it becomes an ordinary entry: its inputs are pinned, and the
//! site can start it, and start it again, even after a restart of the foreman.

use std::sync::Arc;

use muster_proto::wire::ReserveBatch;
use muster_proto::{MasterId, TaskId, TaskKey};

use crate::attempts::leases_ahead::{follow_predecessor, last_spooled_success};
use crate::durable::reserves::ReserveEntry;
use crate::{Effect, Foreman};

impl Foreman {
    /// Passes the newly spooled results of `predecessors` to the entries that wait for them.
    pub(crate) fn pass_results_to_entries(
        &mut self,
        predecessors: &[TaskKey],
        out: &mut Vec<Effect>,
    ) {
        for keys in predecessors.chunk_by(|key, next| key.master == next.master) {
            let stored = self.stored_reserves();
            let mut tasks = Vec::from_iter(keys.iter().flat_map(|key| stored.successors_of(*key)));
            tasks.sort_unstable();
            tasks.dedup();
            self.advance_entries(keys[0].master, &tasks, out);
        }
    }

    /// Gives the entries of `tasks` the spooled results of their predecessors.
    pub(super) fn advance_entries(
        &mut self,
        master: MasterId,
        tasks: &[TaskId],
        out: &mut Vec<Effect>,
    ) {
        let advanced =
            tasks.iter().filter_map(|&task| self.advanced_entry(TaskKey { master, task }));
        for batch in ReserveBatch::cut(advanced.map(|entry| (entry.assigned, entry.template))) {
            if let Some(reserve) =
                self.reserves.by_master.get_mut(&master).filter(|reserve| reserve.is_active)
            {
                reserve.pending.extend(batch.tasks.iter().rev().map(|assigned| assigned.task));
                self.leases.needs_tick = true;
            }
            self.add_entries(master, batch, out);
        }
    }

    /// Returns a task's entry with the spooled results applied, or `None` if there are none.
    fn advanced_entry(&self, key: TaskKey) -> Option<ReserveEntry> {
        let spool = self.journal.spool();
        let entry = spool.reserves.entry(key)?;
        let mut advanced = None;
        let predecessors =
            entry.assigned.body.dependencies.iter().map(|dependency| dependency.last);
        for task in std::collections::BTreeSet::from_iter(predecessors) {
            if let Some(attempt) = last_spooled_success(spool, TaskKey { task, ..key }) {
                let body = &mut advanced.get_or_insert_with(|| entry.assigned.clone()).body;
                follow_predecessor(&entry.template, body, attempt, &spool.results[&attempt])?;
            }
        }
        advanced.map(|assigned| ReserveEntry { assigned, template: Arc::clone(&entry.template) })
    }
}
