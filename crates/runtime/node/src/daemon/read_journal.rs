//! Reads the journal of a foreman, or the role of a master, from outside its process.

use std::path::Path;

use muster_foreman::{Spool, SpoolEvent};
use muster_migrate::{MigrateError, journal};
use muster_store::journal::JOURNAL_DIR;

use super::standby_driver::copy_role::{CopyRole, RoleFile};

/// Reads a foreman's spool without modifying it.
///
/// Returns `None` on failure, for example while the foreman compacts its journal.
pub fn read_spool(state_dir: &Path) -> Option<Spool> {
    let mut spool = Spool::default();
    let apply = |_, event: &SpoolEvent| {
        spool.apply(event);
        Ok::<_, MigrateError>(())
    };
    journal::read(&state_dir.join(JOURNAL_DIR), apply).ok()?;
    Some(spool)
}

/// Returns whether `state_dir` belongs to a standby, or to a primary whose standby may take
/// over.
pub fn is_paired(state_dir: &Path) -> bool {
    RoleFile::load(state_dir)
        .is_ok_and(|file| matches!(file.role(), CopyRole::Paired | CopyRole::Mirror(_)))
}

/// Returns whether `state_dir` belongs to a master that follows another master.
pub fn is_mirror(state_dir: &Path) -> bool {
    RoleFile::load(state_dir).is_ok_and(|file| matches!(file.role(), CopyRole::Mirror(_)))
}
