//! Reads the journal of a master that is not running.

use std::path::Path;

use muster_master::{DurableState, MasterEvent};
use muster_proto::machine::Record as _;
use muster_store::journal::{self, JOURNAL_DIR};

/// A summary of the unfinished work in a stopped master's journal.
#[derive(Clone, Debug)]
pub struct StoppedMaster {
    /// Number of tasks without an outcome.
    pub open_tasks: usize,
    /// Number of outcomes that have not been delivered to a user.
    pub undelivered: usize,
    /// The sites that hold a reserve.
    pub sites_with_reserve: std::collections::BTreeSet<String>,
}

impl StoppedMaster {
    /// Reads the journal in `state_dir` without modifying it. Returns `None` on failure.
    pub fn read(state_dir: &Path) -> Option<StoppedMaster> {
        let mut state = DurableState::default();
        for record in journal::read(&state_dir.join(JOURNAL_DIR)).ok()? {
            // A record is a (sequence number, payload) pair.
            state.apply(&MasterEvent::decode(&record.ok()?.1).ok()?);
        }
        Some(StoppedMaster {
            open_tasks: state.open.len(),
            undelivered: state.undelivered.len(),
            sites_with_reserve: state.sites_with_reserve(),
        })
    }
}
