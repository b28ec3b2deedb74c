//! Reads the journal of a master that is not running.

use std::path::Path;

use muster_master::{DurableState, MasterEvent};
use muster_migrate::{MigrateError, journal};
use muster_store::journal::JOURNAL_DIR;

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
        let apply = |_, event: &MasterEvent| {
            state.apply(event);
            Ok::<_, MigrateError>(())
        };
        journal::read(&state_dir.join(JOURNAL_DIR), apply).ok()?;
        Some(StoppedMaster {
            open_tasks: state.open.len(),
            undelivered: state.undelivered.len(),
            sites_with_reserve: state.sites_with_reserve(),
        })
    }
}
