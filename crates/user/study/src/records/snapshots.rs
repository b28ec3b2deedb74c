//! Snapshots of the user's directory, for runs whose tasks work in it or see a copy of it.
//!
//! Muster cannot see which files such a task opens. When the user resumes the run, Muster can at
//! least list the files that have changed. For this, it takes a snapshot when the run starts, and
//! notes the differences when the run ends. A snapshot holds no contents, only a *stamp* for each
//! file, including hidden files: a hash of its size and modification time.
//!
//! The differences go into the run's record. Snapshots are large and rarely needed, so they have
//! their own file, `records/snapshots/RUN`.
//!
//! Each `RunPart` (the original submit or a retry) has its own snapshot in that file. To tell them
//! apart, every line is tagged with `read_at`: the time when the retry reread the tasks' inputs, or
//! `None` for the original submit.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_store::FileError;
use serde::{Deserialize, Serialize};

use super::run_record::{RECORDS_DIR, RunStart};
use super::submitted_tasks::RunPart;
use crate::digest::short_digest;
use crate::file_time::FileTime;
use crate::fingerprint::{Listing, MISSING, NAMED_ENTRIES_MAX};
use crate::{dirs, fingerprint, lines};

/// The differences between the start and the end of a run, with the new stamps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectoryChanges {
    /// When the retry reread the inputs, or `None` for the original submit.
    pub read_at: Option<FileTime>,
    /// Files that did not exist at the start.
    pub added: Listing,
    /// Files that were modified or deleted.
    pub changed: Listing,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SnapshotLine {
    Start(Listing),
}

/// Records the directory of a run that is about to submit its tasks. `seen` has the files that
/// sandboxed tasks get. In-place tasks see all files.
pub fn write_start(
    state_dir: &Path,
    part: RunPart,
    start: &RunStart,
    seen: Option<&Listing>,
) -> Result<(), FileError> {
    let files = match seen {
        Some(files) => files.clone(),
        None if start.is_in_place => {
            list(start).into_iter().map(|(path, metadata)| (path, stamp(&metadata))).collect()
        }
        None => return Ok(()),
    };
    append(state_dir, part, SnapshotLine::Start(files))
}

/// Reads the snapshot of a run. There is none if the tasks got only named files.
pub fn read_start(state_dir: &Path, part: RunPart) -> Result<Option<Listing>, FileError> {
    let mut snapshot = None;
    let mut add = |_, (read_at, SnapshotLine::Start(files)): (Option<FileTime>, SnapshotLine)| {
        if read_at == part.read_at {
            snapshot = Some(files);
        }
    };
    lines::read(&path_of(state_dir, part.run), 0, lines::OnDamage::Skip, &mut add)?;
    Ok(snapshot)
}

/// Removes the snapshots of a run, if it has any.
pub(super) fn remove(state_dir: &Path, run: u64) {
    fs::remove_file(path_of(state_dir, run)).ok();
}

/// Lists the regular files in the directory of a run, except Muster's own files.
pub fn list(start: &RunStart) -> Vec<(String, Metadata)> {
    let muster_dirs = dirs::keys().into_iter().chain(dirs::data()).chain(dirs::command_dirs());
    let muster_paths =
        muster_dirs.map(|dir| start.recorded_path(&dir)).chain(start.own_files.iter().cloned());
    let muster_paths = BTreeSet::from_iter(muster_paths);
    let is_muster_file = |path: &str| {
        muster_paths.contains(path)
            || path.rsplit('/').next().is_some_and(|name| name.starts_with(".muster"))
    };
    let mut files =
        fingerprint::files_below(&start.locate(""), NAMED_ENTRIES_MAX, &is_muster_file).files;
    files.retain(|(_, metadata)| metadata.is_file());
    files
}

pub fn stamp(metadata: &Metadata) -> u64 {
    short_digest(&(metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
}

/// Returns the stamp of the file at `path`, or [`MISSING`].
pub fn stamp_at(path: &Path) -> u64 {
    path.metadata().as_ref().map_or(MISSING, stamp)
}

fn append(state_dir: &Path, part: RunPart, line: SnapshotLine) -> Result<(), FileError> {
    let path = path_of(state_dir, part.run);
    lines::append(&lines::open_for_append(&path)?, &path, &[(part.read_at, line)])
}

fn path_of(state_dir: &Path, run: u64) -> PathBuf {
    state_dir.join(RECORDS_DIR).join("snapshots").join(run.to_string())
}
