//! Tells the event log what the journal does not record: starts, slots and pools.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_sched::{ChildId, ChildRegistry, PoolTracker, Scheduler};

use crate::journal::MasterJournal;
use crate::{Effect, LogEvent};

/// The numbers of slots that the event log has been told.
#[derive(Debug, Default)]
pub(crate) struct LoggedSlots {
    /// Children whose number of slots may differ from that in the log.
    changed: BTreeSet<ChildId>,
    logged: BTreeMap<ChildId, u32>,
}

impl LoggedSlots {
    /// Notes that the number of slots of a child may have changed.
    pub fn mark_changed(&mut self, child: Option<ChildId>) {
        self.changed.extend(child);
    }

    /// Tells the log which children have more or fewer slots than before.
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
            let slots = match children.link_of(child) {
                Some(_) => sched.slot_count(child),
                None => 0,
            };
            let before = match slots {
                0 => self.logged.remove(&child),
                some => self.logged.insert(child, some),
            };
            if before.unwrap_or(0) != slots {
                let peer = peer.clone();
                journal.log(LogEvent::Slots { peer, slots }, out);
            }
        }
    }
}

/// Tells the log that tasks are handed to a child.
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

/// Tells the log the pools, if they have changed.
pub(crate) fn log_pools(journal: &MasterJournal, pools: &mut PoolTracker, out: &mut Vec<Effect>) {
    if pools.take_changed() {
        let event = LogEvent::Pools(pools.summaries());
        journal.log(event, out);
    }
}
