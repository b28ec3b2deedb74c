//! Indexes the runs by the files that their tasks declare, so that a submit finds the
//! earlier owners of its outputs without reading the directory's records. A run also claims its own
//! command and those that it waits for, by their digests.
//!
//! The file `records/claims/DIGEST` belongs to the directory with that digest. Each line has the
//! number of a run, and the digests of some of its files.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use muster_store::FileError;

use super::run_record::{RECORDS_DIR, RunStart};
use crate::lines;

/// Notes that tasks of the run `number` declare `files`.
pub fn add(state: &Path, start: &RunStart, number: u64, files: &[u64]) -> Result<(), FileError> {
    if files.is_empty() {
        return Ok(());
    }
    let path = path_of(state, start);
    lines::append(&lines::open_for_append(&path)?, &path, &[(number, files)])
}

/// Returns the runs in the directory of `start` that declare one of `files`. The files are computed
/// only if the directory has such runs at all.
pub fn find(
    state: &Path,
    start: &RunStart,
    files: &impl std::ops::Deref<Target = HashSet<u64>>,
) -> Result<BTreeSet<u64>, FileError> {
    let mut runs = BTreeSet::new();
    let mut add = |_, (run, claimed): (u64, Vec<u64>)| {
        if claimed.iter().any(|file| files.contains(file)) {
            runs.insert(run);
        }
    };
    lines::read(&path_of(state, start), 0, lines::OnDamage::Skip, &mut add)?;
    Ok(runs)
}

fn path_of(state: &Path, start: &RunStart) -> PathBuf {
    state.join(RECORDS_DIR).join("claims").join(format!("{:016x}", start.directory_digest()))
}
