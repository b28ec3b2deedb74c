//! Decides what the driver writes to the event log.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::Lsn;
use muster_proto::TaskId;
use muster_proto::machine::Output;
use muster_sched::ChildId;

use crate::{DurableState, Effect, LogEntry, LogEvent, LogRequest, Master, MasterEvent};

/// What the event log has been told, and what it still lacks.
#[derive(Debug)]
pub(crate) struct EventLog {
    /// Whether the driver keeps a log.
    is_enabled: bool,
    /// Entries that the log lacks, because the last process was killed before it wrote them.
    unlogged: Vec<LogEntry>,
    /// Children whose number of slots may differ from that in the log.
    slots_changed: BTreeSet<ChildId>,
    /// The number of slots of each child according to the log.
    logged_slots: BTreeMap<ChildId, u32>,
}

impl EventLog {
    pub fn new(is_enabled: bool, unlogged: Vec<LogEntry>) -> EventLog {
        EventLog {
            is_enabled,
            unlogged,
            slots_changed: BTreeSet::new(),
            logged_slots: BTreeMap::new(),
        }
    }

    /// Logs the journal record `lsn`, which has not been applied to `state` yet.
    pub fn add_record(
        &self,
        state: &DurableState,
        lsn: Lsn,
        event: &MasterEvent,
        out: &mut Vec<Effect>,
    ) {
        if self.is_enabled {
            let entry = LogEntry::of(state, lsn, event);
            out.extend(entry.map(|entry| Output::Local(LogRequest::Add(entry))));
        }
    }

    /// Logs the entries that the last process did not write.
    pub fn add_replayed(&mut self, out: &mut Vec<Effect>) {
        let unlogged = std::mem::take(&mut self.unlogged).into_iter();
        out.extend(unlogged.map(|entry| {
            Output::Local(LogRequest::Add(LogEntry {
                is_replayed: true,
                ..entry
            }))
        }));
    }

    /// Notes that the number of slots of a child may have changed.
    pub fn mark_slots_changed(&mut self, child: Option<ChildId>) {
        self.slots_changed.extend(child);
    }
}

impl Master {
    /// Adds an event to the log that is not in the journal.
    pub(crate) fn log(&self, event: LogEvent, out: &mut Vec<Effect>) {
        if self.event_log.is_enabled {
            out.push(Output::Local(LogRequest::Add(LogEntry {
                lsn: self.journal.last(),
                event,
                is_replayed: false,
            })));
        }
    }

    /// Tells the log that tasks are handed to a child.
    pub(crate) fn log_started(
        &self,
        child: ChildId,
        tasks: impl IntoIterator<Item = TaskId>,
        out: &mut Vec<Effect>,
    ) {
        if self.event_log.is_enabled
            && let Some(peer) = self.children.peer_of(child).cloned()
        {
            let tasks = tasks.into_iter().collect();
            self.log(LogEvent::Started { peer, tasks }, out);
        }
    }

    /// Tells the log the pools, if they have changed.
    pub(crate) fn log_pools(&mut self, out: &mut Vec<Effect>) {
        if self.pools.take_changed() {
            let event = LogEvent::Pools(self.pools.summaries());
            self.log(event, out);
        }
    }

    /// Tells the log which children have more or fewer slots than before.
    pub(crate) fn log_slots(&mut self, out: &mut Vec<Effect>) {
        for child in std::mem::take(&mut self.event_log.slots_changed) {
            let Some(peer) = self.children.peer_of(child) else {
                continue;
            };
            let slots = match self.children.link_of(child) {
                Some(_) => self.sched.slot_count(child),
                None => 0,
            };
            let before = match slots {
                0 => self.event_log.logged_slots.remove(&child),
                some => self.event_log.logged_slots.insert(child, some),
            };
            if before.unwrap_or(0) != slots {
                let peer = peer.clone();
                self.log(LogEvent::Slots { peer, slots }, out);
            }
        }
    }
}
