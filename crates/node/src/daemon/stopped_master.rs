//! Reads what a master that does not run has left in its journal.

use std::path::Path;

use muster_master::{DurableState, MasterEvent};
use muster_proto::machine::Record as _;
use muster_store::journal;

use super::state::JOURNAL_DIR;

/// The work that waits for a stopped master.
#[derive(Clone, Copy, Debug)]
pub struct StoppedMaster {
    /// Tasks without an outcome.
    pub open_tasks: usize,
    /// Outcomes that no user has taken.
    pub undelivered: usize,
}

impl StoppedMaster {
    /// Reads the journal in a state directory, and changes nothing. Returns none if that fails.
    pub fn read(state_dir: &Path) -> Option<StoppedMaster> {
        let mut state = DurableState::default();
        for record in journal::read(&state_dir.join(JOURNAL_DIR)).ok()? {
            state.apply(&MasterEvent::decode(&record.ok()?.1).ok()?);
        }
        Some(StoppedMaster {
            open_tasks: state.open.len(),
            undelivered: state.undelivered.len(),
        })
    }
}
