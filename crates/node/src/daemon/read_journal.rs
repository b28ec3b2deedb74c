//! Reads the journal of a master or foreman from outside its process.

use std::path::Path;

use muster_foreman::{Spool, SpoolEvent};
use muster_master::{DurableState, MasterEvent};
use muster_proto::machine::Record as _;
use muster_store::journal;

use super::standby_driver::copy_role::{CopyRole, RoleFile};
use super::state::JOURNAL_DIR;

/// A summary of the unfinished work in a stopped master's journal.
#[derive(Clone, Debug)]
pub struct StoppedMaster {
    /// Number of tasks without an outcome.
    pub open_tasks: usize,
    /// Number of outcomes that have not been delivered to a user.
    pub undelivered: usize,
    /// The sites that hold a reserve: tasks that they may start while the master is unreachable.
    pub sites_with_reserve: std::collections::BTreeSet<String>,
}

impl StoppedMaster {
    /// Returns whether `state_dir` belongs to a standby, or to a primary whose standby may take
    /// over.
    pub fn is_paired(state_dir: &Path) -> bool {
        RoleFile::load(state_dir)
            .is_ok_and(|file| matches!(file.role(), CopyRole::Paired | CopyRole::Mirror(_)))
    }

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

/// Reads a foreman's spool without modifying it. The spool is the durable record of the results
/// that no master has acknowledged yet.
///
/// Returns `None` on failure, for example while the foreman compacts its journal.
pub fn read_spool(state_dir: &Path) -> Option<Spool> {
    let mut spool = Spool::default();
    for record in journal::read(&state_dir.join(JOURNAL_DIR)).ok()? {
        spool.apply(&SpoolEvent::decode(&record.ok()?.1).ok()?);
    }
    Some(spool)
}
