//! Gives a task a writable view of large inputs without copying them.
//!
//! The large files are hard-linked from the worker's file store into the sandbox. An overlay mount
//! then covers the sandbox and uses it as a lower directory, so the first write to an input copies
//! it into the upper directory, which is called the *layer*.
//!
//! An input directory that the worker has unpacked once for all its slots becomes an additional
//! lower directory.
//!
//! The mount exists only in the mount namespace of the slot's supervisor. It disappears with that
//! process.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use muster_proto::limits::DISK_BLOCK_BYTES;
use muster_store::remove_tree;
use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use super::sandbox::{SANDBOX_DIR, open_directory, path_below};
use super::staged_files::LowerTree;

/// Whether and how the supervisor can create private mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mounts {
    /// The supervisor can mount as root.
    Root,
    /// The supervisor can mount in a user namespace.
    User,
    /// The supervisor cannot mount.
    None,
}

/// Mounts an overlay of `trees` and the sandbox in `slot`. Returns the merged directory and the
/// layer.
///
/// # Errors
/// Fails if the system does not allow the mount, or a file operation fails.
pub(super) fn mount_layer(
    slot: BorrowedFd<'_>,
    sandbox_root: BorrowedFd<'_>,
    trees: &[LowerTree],
    mounts: Mounts,
) -> io::Result<(OwnedFd, OwnedFd)> {
    for name in [LAYER_DIR, LAYER_WORK_DIR] {
        rustix::fs::mkdirat(slot, name, Mode::RWXU)?;
    }
    let layer_dir = open_directory(slot, LAYER_DIR)?;
    let overlay_workdir = open_directory(slot, LAYER_WORK_DIR)?;
    // Without `volatile`, unmounting waits until the whole disk is synced.
    let options = match mounts {
        Mounts::User => ",volatile,userxattr",
        // `redirect_dir` allows renaming a lower layer's directories, and requires root.
        Mounts::Root | Mounts::None => ",volatile,redirect_dir=on",
    };
    let path = |fd: BorrowedFd<'_>| format!("/proc/self/fd/{}", fd.as_raw_fd());
    let lower_dirs = trees.iter().map(|tree| tree.dir.as_fd());
    let lower_dirs = Vec::from_iter(lower_dirs.chain([sandbox_root]).map(path));
    let options = format!(
        "lowerdir={},upperdir={},workdir={}{options}",
        lower_dirs.join(":"),
        path(layer_dir.as_fd()),
        path(overlay_workdir.as_fd()),
    );
    let options = CString::new(options)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    rustix::mount::mount("muster", path(sandbox_root), "overlay", flags, options.as_c_str())?;
    Ok((open_directory(slot, SANDBOX_DIR)?, layer_dir))
}

/// Returns the disk space needed to copy the inputs at or below `path`, which is relative to the
/// sandbox root.
pub(super) fn bytes_below(sandbox_root: BorrowedFd<'_>, trees: &[LowerTree], path: &[u8]) -> u64 {
    let lower_dirs = trees.iter().map(|tree| tree.dir.as_fd()).chain([sandbox_root]);
    let mut pending = Vec::from_iter(lower_dirs.map(|lower| path_below(lower, path)));
    let mut bytes = 0;
    while let Some(path) = pending.pop() {
        match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {
                pending.extend(
                    path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()),
                );
            }
            Ok(metadata) => bytes += metadata.len().next_multiple_of(DISK_BLOCK_BYTES),
            Err(_) => {}
        }
    }
    bytes
}

/// Unmounts the overlay at `merged`, and removes its layer directories.
pub(super) fn unmount_layer(slot: BorrowedFd<'_>, merged: &OwnedFd) -> io::Result<()> {
    let path = format!("/proc/self/fd/{}", merged.as_raw_fd());
    match rustix::mount::unmount(path, UnmountFlags::DETACH) {
        // A task that runs as root may have unmounted the overlay already.
        Ok(()) | Err(Errno::INVAL) => remove_layer(slot),
        Err(errno) => Err(errno.into()),
    }
}

fn remove_layer(slot: BorrowedFd<'_>) -> io::Result<()> {
    remove_tree::remove_at(slot, LAYER_DIR)?;
    remove_tree::remove_at(slot, LAYER_WORK_DIR)
}

/// Name of the overlay's upper directory, within the slot.
pub(super) const LAYER_DIR: &CStr = c"layer";
/// Name of the overlay's `workdir`, within the slot.
pub(super) const LAYER_WORK_DIR: &CStr = c"layer-work";
