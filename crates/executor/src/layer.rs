//! Gives a task a writable view of large inputs without copying them.
//!
//! The large inputs are hard-linked from the worker's file store into a directory next to the
//! sandbox, called the *layer*. An overlay mount uses the layer as its lower directory and the
//! sandbox as its upper directory, so the first write to an input copies it into the sandbox.
//!
//! An input directory that the worker has unpacked once for all its slots becomes an additional
//! lower directory.
//!
//! The mount exists only in the mount namespace of the slot's supervisor. It disappears with that
//! process.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_proto::limits::DISK_BLOCK_BYTES;
use muster_proto::task::{InputFile, InputKind};
use muster_store::content::{COPIED_BYTES_MAX, ContentStore};
use muster_store::remove_tree;
use rustix::fs::{AtFlags, CWD, Mode};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use super::input_tree::{InputTree, total_bytes};
use super::message::ExecutionSpec;
use super::sandbox::{SANDBOX_DIR, WORK_DIR, open_directory};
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

/// An input in the layer: its path relative to the sandbox root, and its path in the store.
pub(super) struct LayerFile {
    name: PathBuf,
    store_path: PathBuf,
}

/// Which kinds of input an execution gets through its overlay.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OverlayInputs {
    pub has_files: bool,
    pub has_trees: bool,
}

/// Returns the execution's large input files that are not part of any of `trees`.
pub(super) fn large_inputs<'a>(
    execution: &'a ExecutionSpec,
    trees: &[InputTree<'_>],
) -> Vec<&'a InputFile> {
    let is_large =
        |input: &InputFile| input.kind != InputKind::Archive && input.file.bytes > COPIED_BYTES_MAX;
    let inputs = execution.inputs.iter();
    inputs
        .filter(|input| is_large(input) && !trees.iter().any(|tree| tree.contains(input)))
        .collect()
}

/// Returns the large inputs to put in the layer. Returns an empty list if any of them cannot be
/// linked, or if copying them would be faster than mounting.
///
/// `work_depth` is the depth of the working directory below the sandbox root.
pub(super) fn choose_files(
    store: &ContentStore,
    execution: &ExecutionSpec,
    trees: &[InputTree<'_>],
    work_depth: usize,
) -> Vec<LayerFile> {
    let inputs = large_inputs(execution, trees);
    if !execution.allows_overlay() || trees.is_empty() && total_bytes(&inputs) < LAYER_BYTES_MIN {
        return Vec::new();
    }
    let files = inputs.into_iter().map(|input| {
        let InputKind::File(attributes) = input.kind else {
            return None;
        };
        let store_path = store.apply_user_attributes(input.file.digest, attributes).ok()??;
        let name = path_from_sandbox_root(&input.name, work_depth)?;
        Some(LayerFile { name, store_path })
    });
    files.collect::<Option<Vec<LayerFile>>>().unwrap_or_default()
}

/// Returns an input's path relative to the sandbox root. The working directory is nested in
/// `work_depth` directories named `here`, so that an input such as `../a` stays inside the sandbox. At
/// depth 1, `../a` becomes `a`, and `b` becomes `here/b`.
pub(super) fn path_from_sandbox_root(name: &RelPath, work_depth: usize) -> Option<PathBuf> {
    let work = OsStr::from_bytes(WORK_DIR.to_bytes());
    let mut path: PathBuf = (0..work_depth).map(|_| work).collect();
    for part in name.as_bytes().split(|byte| *byte == b'/') {
        match part {
            b".." if !path.pop() => return None,
            b".." => {}
            _ => path.push(OsStr::from_bytes(part)),
        }
    }
    Some(path)
}

/// Mounts `files` and `trees` as an overlay on the sandbox in `slot`. Returns the merged directory.
///
/// # Errors
/// Fails if the system does not allow the mount, or a file operation fails.
pub(super) fn mount_layer(
    slot: BorrowedFd<'_>,
    sandbox_root: BorrowedFd<'_>,
    files: &[LayerFile],
    trees: &[LowerTree],
    mounts: Mounts,
) -> io::Result<OwnedFd> {
    remove_layer(slot)?;
    for name in [LAYER_DIR, LAYER_WORK_DIR] {
        rustix::fs::mkdirat(slot, name, Mode::RWXU)?;
    }
    let layer_dir = open_directory(slot, LAYER_DIR)?;
    let overlay_workdir = open_directory(slot, LAYER_WORK_DIR)?;
    for file in files {
        create_parents(layer_dir.as_fd(), &file.name)?;
        rustix::fs::linkat(CWD, &file.store_path, &layer_dir, &file.name, AtFlags::empty())?;
    }
    // Without `volatile`, unmounting waits until the whole disk is synced.
    let options = match mounts {
        Mounts::User => ",volatile,userxattr",
        // `redirect_dir` allows renaming a lower layer's directories, and requires root.
        Mounts::Root | Mounts::None => ",volatile,redirect_dir=on",
    };
    let path = |fd: BorrowedFd<'_>| format!("/proc/self/fd/{}", fd.as_raw_fd());
    let lower_dirs = trees.iter().map(|tree| tree.dir.as_fd());
    let lower_dirs = Vec::from_iter(lower_dirs.chain([layer_dir.as_fd()]).map(path));
    let options = format!(
        "lowerdir={},upperdir={},workdir={}{options}",
        lower_dirs.join(":"),
        path(sandbox_root),
        path(overlay_workdir.as_fd()),
    );
    let options = CString::new(options)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    rustix::mount::mount("muster", path(sandbox_root), "overlay", flags, options.as_c_str())?;
    open_directory(slot, SANDBOX_DIR)
}

fn create_parents(layer_dir: BorrowedFd<'_>, name: &Path) -> io::Result<()> {
    let mut parents: Vec<&Path> = name.ancestors().skip(1).collect();
    // The last ancestor is the empty path.
    parents.pop();
    for parent in parents.into_iter().rev() {
        match rustix::fs::mkdirat(layer_dir, parent, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Returns the disk space needed to copy the inputs at or below `path`, which is relative to the
/// sandbox root.
pub(super) fn bytes_below(slot: BorrowedFd<'_>, trees: &[LowerTree], path: &[u8]) -> u64 {
    let path_of = |fd: BorrowedFd<'_>| PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    let layer_dir = path_of(slot).join(OsStr::from_bytes(LAYER_DIR.to_bytes()));
    let lower_dirs = trees.iter().map(|tree| path_of(tree.dir.as_fd())).chain([layer_dir]);
    let mut pending = Vec::from_iter(lower_dirs.map(|lower| lower.join(OsStr::from_bytes(path))));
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

/// Name of the directory with links to the store's files, within the slot.
const LAYER_DIR: &CStr = c"layer";
/// Name of the overlay's `workdir`, within the slot.
const LAYER_WORK_DIR: &CStr = c"layer-work";
/// The minimum input size for an overlay. A mount takes as long as copying several megabytes.
pub(super) const LAYER_BYTES_MIN: u64 = 16 << 20;
