//! Writes to the event log what the journal does not record: task starts, worker slots and pools.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{ChildRegistry, PoolTracker};
use muster_proto::logs::event::LoggedWorkers;
use muster_proto::{Resources, TaskId};
use muster_sched::{ChildId, Scheduler};

use crate::journal::MasterJournal;
use crate::{Effect, LogEvent};

/// The workers of each child, as they were last logged.
#[derive(Debug, Default)]
pub(crate) struct LoggedSlots {
    /// Children whose number of slots may differ from that in the log.
    changed: BTreeSet<ChildId>,
    logged: BTreeMap<ChildId, Vec<LoggedWorkers>>,
}

impl LoggedSlots {
    /// Notes that the number of slots of a child may have changed.
    pub fn mark_changed(&mut self, child: Option<ChildId>) {
        self.changed.extend(child);
    }

    /// Logs the workers of each child whose workers have changed.
    pub fn log_changes(
        &mut self,
        journal: &MasterJournal,
        sched: &Scheduler,
        children: &ChildRegistry,
        out: &mut Vec<Effect>,
    ) {
        for child in std::mem::take(&mut self.changed) {
            let Some(peer) = children.peer_of(child) else {
                continue;
            };
            let (slots, workers) = match children.link_of(child) {
                Some(_) => (sched.slot_count(child), group_by_size(sched.shapes_of(child))),
                None => (0, Vec::new()),
            };
            let previous = if workers.is_empty() {
                self.logged.remove(&child)
            } else {
                self.logged.insert(child, workers.clone())
            };
            if previous.unwrap_or_default() != workers {
                let peer = peer.clone();
                journal.log(LogEvent::Slots { peer, slots, workers }, out);
            }
        }
    }
}

/// Groups workers by cores, memory and GPUs. `shapes` holds `(resources, worker count)` pairs. Disk
/// is ignored, because free space varies between otherwise identical workers.
fn group_by_size(shapes: &[(Resources, u32)]) -> Vec<LoggedWorkers> {
    let mut counts = BTreeMap::new();
    for (shape, count) in shapes {
        let sum: &mut u32 =
            counts.entry((shape.cores_milli, shape.memory_bytes, shape.gpus)).or_default();
        *sum = sum.saturating_add(*count);
    }
    let to_logged = |((cores_milli, memory_bytes, gpus), count)| LoggedWorkers {
        count,
        cores_milli,
        memory_bytes,
        gpus,
    };
    counts.into_iter().map(to_logged).collect()
}

/// Logs the start of `tasks`. In the event log, a task starts when it is assigned to a child.
pub(crate) fn log_started(
    journal: &MasterJournal,
    children: &ChildRegistry,
    child: ChildId,
    tasks: impl IntoIterator<Item = TaskId>,
    out: &mut Vec<Effect>,
) {
    if journal.has_event_log()
        && let Some(peer) = children.peer_of(child).cloned()
    {
        let tasks = tasks.into_iter().collect();
        journal.log(LogEvent::Started { peer, tasks }, out);
    }
}

/// Logs the pool summaries, if they have changed.
pub(crate) fn log_pools(journal: &MasterJournal, pools: &mut PoolTracker, out: &mut Vec<Effect>) {
    if pools.take_changed() {
        let event = LogEvent::Pools(pools.summaries());
        journal.log(event, out);
    }
}
