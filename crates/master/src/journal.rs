//! Wraps the master's durable state so that every change is also journaled. It also feeds the event
//! log, a separate history file for users' queries.
//!
//! A function can write records only if it takes `&mut MasterJournal` instead of `&DurableState`.

use std::collections::VecDeque;

use muster_bookkeeping::JournalPosition;
use muster_proto::logs::core_times::CoreTimes;
use muster_proto::machine::Output;
use muster_proto::{Digest, Lsn, TemplateId};

use crate::{DurableState, Effect, LogEntry, LogEvent, LogRequest, MasterConfig, MasterEvent};

/// The durable state, and the journal position up to which records have been applied to it.
#[derive(Debug)]
pub(crate) struct MasterJournal {
    state: DurableState,
    /// Tracks the last record, and the record that must be durable before assignments are sent.
    position: JournalPosition,
    /// Whether the driver keeps an event log.
    has_event_log: bool,
    /// Whether `LogEvent::Repeated` is reported even without an event log.
    pub logs_repeats: bool,
    /// The total core time of the tasks in the event log.
    pub core_times: CoreTimes,
    /// Entries missing from the event log, because the master was killed before writing them.
    unlogged: VecDeque<LogEntry>,
}

impl MasterJournal {
    /// Rebuilds the state by replaying the journal at startup. Also collects the entries that the
    /// event log lacks: `config.logged` is the last record that is known to be fully logged.
    pub fn replay(
        config: &MasterConfig,
        events: impl IntoIterator<Item = MasterEvent>,
    ) -> MasterJournal {
        let mut state = DurableState::default();
        let mut lsn = config.compacted;
        let mut unlogged = VecDeque::new();
        for event in events {
            lsn.0 += 1;
            if config.logged.is_some_and(|logged| lsn > logged) {
                unlogged.extend(LogEntry::of(&state, lsn, &event));
                if unlogged.len() > UNLOGGED_MAX {
                    unlogged.pop_front();
                }
            }
            state.apply(&event);
        }
        state.take_unused_templates();
        let mut core_times = CoreTimes::default();
        // Add the core time that the event log has not counted yet. One record can cause several
        // lines, so if the log's last line belongs to record 11, `logged` is only 10. The log has
        // already counted its lines for record 11, so start at record 12.
        let last_counted_lsn = config.logged.map_or(0, |logged| logged.0 + 1);
        for entry in unlogged.iter().filter(|entry| entry.lsn.0 > last_counted_lsn) {
            entry.add_core_time(&mut core_times);
        }
        MasterJournal {
            state,
            core_times,
            position: JournalPosition::new(lsn),
            has_event_log: config.logged.is_some(),
            logs_repeats: false,
            unlogged,
        }
    }

    pub fn state(&self) -> &DurableState {
        &self.state
    }

    pub fn position(&self) -> &JournalPosition {
        &self.position
    }

    /// Returns the log sequence number of the last record. Replies based on the state wait until
    /// that record is durable.
    pub fn last(&self) -> Lsn {
        self.position.last()
    }

    /// Applies an event to the durable state and appends it to the journal.
    pub fn record(&mut self, event: MasterEvent, out: &mut Vec<Effect>) {
        let lsn = self.position.advance();
        if self.has_event_log {
            // Build the log entry first. It needs the task's description, and applying an outcome
            // removes that description from the state.
            if let Some(entry) = LogEntry::of(&self.state, lsn, &event) {
                entry.add_core_time(&mut self.core_times);
                out.push(Output::Local(LogRequest::Add(entry)));
            }
        }
        self.state.apply(&event);
        out.push(Output::Record(event));
    }

    /// Records an event that must be durable before the next assignment is sent.
    pub fn record_before_assignments(&mut self, event: MasterEvent, out: &mut Vec<Effect>) {
        self.record(event, out);
        self.position.hold_assignments();
    }

    pub fn has_event_log(&self) -> bool {
        self.has_event_log
    }

    /// Adds an event to the event log only, without a journal record.
    pub fn log(&self, event: LogEvent, out: &mut Vec<Effect>) {
        if self.has_event_log || self.logs_repeats && matches!(event, LogEvent::Repeated { .. }) {
            out.push(Output::Local(LogRequest::Add(LogEntry {
                lsn: self.last(),
                event,
                is_replayed: false,
            })));
        }
    }

    /// Writes the entries that were missing from the event log at startup.
    pub fn write_unlogged(&mut self, out: &mut Vec<Effect>) {
        let unlogged = std::mem::take(&mut self.unlogged).into_iter();
        out.extend(
            unlogged.map(|entry| {
                Output::Local(LogRequest::Add(LogEntry { is_replayed: true, ..entry }))
            }),
        );
    }

    /// Takes the files that have lost their last reference.
    pub fn take_unreferenced(&mut self) -> Vec<Digest> {
        self.state.take_unreferenced()
    }

    /// Takes the files that were kept for recomputing lost outputs and are no longer needed for
    /// that.
    pub fn take_unneeded(&mut self) -> Vec<Digest> {
        self.state.lineage.take_unneeded()
    }

    /// Takes the templates that no task or user session uses any more.
    pub fn take_unused_templates(&mut self) -> Vec<TemplateId> {
        self.state.take_unused_templates()
    }
}

/// The maximum number of journal records that are replayed into the event log at startup. A larger
/// gap means that the event log was deleted.
const UNLOGGED_MAX: usize = 10_000;
