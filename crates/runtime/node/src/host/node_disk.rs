//! Finds node-local scratch space for a worker that only lives as long as its batch job.

use std::fs::File;
use std::path::{Path, PathBuf};

use muster_host::machine::variable;
use muster_store::{FileSystem, FileSystemKind, measure_space};
use rustix::fs::StatVfsMountFlags;

use super::job_scratch_dir;

/// Lists candidate directories for caches and sandboxes, best first.
///
/// The batch system's directory comes first, because it is removed even after a crash. Directories
/// on file servers come last.
pub fn job_scratch_dirs() -> Vec<PathBuf> {
    let mut usable = Vec::from_iter(
        temporary_dirs()
            .into_iter()
            .filter_map(|dir| Some((usable_file_system(&dir)?.is_remote(), dir))),
    );
    usable.sort_by_key(|(is_remote, _)| *is_remote);
    usable.into_iter().map(|(_, dir)| dir).collect()
}

/// Lists the candidate temporary directories: the batch job's own, `TMPDIR`, `/tmp` and `/var/tmp`.
pub fn temporary_dirs() -> Vec<PathBuf> {
    let tmpdir = variable("TMPDIR").map(PathBuf::from).filter(|dir| dir.is_absolute());
    job_scratch_dir(&variable)
        .into_iter()
        .chain(tmpdir)
        .chain(["/tmp", "/var/tmp"].map(PathBuf::from))
        .collect()
}

/// Returns a directory's file system, unless it is in memory, has too little free space, or is
/// mounted `noexec`.
fn usable_file_system(dir: &Path) -> Option<FileSystem> {
    let dir = File::open(dir).ok()?;
    let may_execute = !rustix::fs::fstatvfs(&dir).ok()?.f_flag.contains(StatVfsMountFlags::NOEXEC);
    let has_space = measure_space(&dir).ok()?.free_bytes >= FREE_BYTES_MIN;
    FileSystem::of(&dir).ok().filter(|file_system| {
        file_system.kind != FileSystemKind::Memory && may_execute && has_space
    })
}

/// The minimum free space, which rules out the system partition of a diskless node, for example.
const FREE_BYTES_MIN: u64 = 1 << 30;
