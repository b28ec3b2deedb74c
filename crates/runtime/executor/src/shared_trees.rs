//! A cache of large input directories (trees) that all slots of a worker share. Each tree is
//! unpacked once, and then mounted as a lower layer of a sandbox's overlay.
//!
//! ```text
//! trees/BYTES-DIGEST/       a complete tree; locked shared by each slot that has it mounted
//!       BYTES-DIGEST.new/   one that is being built; locked exclusively by that slot
//!       BYTES-DIGEST.old/   one that is being removed
//! ```
//!
//! The locks are held on the directories themselves, and are released when their process exits.
//! Trees are not synced to disk, so a worker removes all trees when it starts.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_proto::RelPath;
use muster_store::content::ContentStore;
use muster_store::remove_tree::{remove_contents, remove_tree};
use rustix::fs::{FlockOperation, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, flock};

use super::input_tree::InputTree;
use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::staging_failure;

/// Name of the cache directory within a worker's state directory.
pub const TREES_DIR: &str = "trees";

/// One slot's handle to the worker's tree cache.
#[derive(Clone, Debug)]
pub(super) struct SharedTrees {
    dir: PathBuf,
    /// The maximum total size of the trees that no execution uses.
    idle_bytes_max: u64,
}

impl SharedTrees {
    /// Creates the handle for the slot in `slot_dir`.
    pub fn new(slot_dir: &Path, idle_bytes_max: u64) -> Self {
        // `slot_dir` is `STATE_DIR/slots/N`.
        let state_dir = slot_dir.parent().and_then(Path::parent);
        Self { dir: state_dir.unwrap_or(slot_dir).join(TREES_DIR), idle_bytes_max }
    }

    /// Opens a directory that contains `tree` at the relative path `destination`. The tree is not evicted
    /// while the returned descriptor is open.
    ///
    /// Builds the tree if needed, or waits for the slot that is building it. Returns `None` if the
    /// file system does not support locks, or if other slots keep evicting the tree.
    pub fn open(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        tree: &InputTree<'_>,
        destination: &RelPath,
    ) -> Result<Option<OwnedFd>, ExitReason> {
        let path =
            (self.dir).join(format!("{}-{}", tree.bytes(), tree.digest(destination, execution)));
        let build_path = path.with_extension("new");
        for _ in 0..OPEN_ATTEMPTS_MAX {
            if let Some(tree_dir) = lock(&path, FlockOperation::LockShared) {
                // The mtime only determines the eviction order, so errors are ignored.
                rustix::fs::futimens(&tree_dir, &MODIFIED_NOW).ok();
                return Ok(Some(tree_dir.into()));
            }
            fs::create_dir_all(&build_path).map_err(|error| staging_failure(tree.name, &error))?;
            let Some(dir) = lock(&build_path, FlockOperation::LockExclusive) else {
                continue;
            };
            if path.exists() {
                // Another slot has just finished the tree, so remove the unused build directory and
                // try again.
                fs::remove_dir(&build_path).ok();
                continue;
            }
            self.remove_idle_beyond(self.idle_bytes_max.saturating_sub(tree.bytes()));
            let build = || {
                // Empty the directory first, because another slot may have died while building in
                // it.
                remove_contents(dir.as_fd()).map_err(|error| staging_failure(tree.name, &error))?;
                tree.build(store, execution, dir.as_fd(), destination)
            };
            let mut result = build();
            if result == Err(ExitReason::NoSpace) && self.remove_idle() {
                result = build();
            }
            if let Err(reason) = result {
                // Ignore errors, because the next build removes any leftovers.
                remove_tree(&build_path).ok();
                return Err(reason);
            }
            fs::rename(&build_path, &path).map_err(|error| staging_failure(tree.name, &error))?;
        }
        Ok(None)
    }

    /// Removes all trees that no execution uses. Returns whether any was removed.
    pub fn remove_idle(&self) -> bool {
        self.remove_idle_beyond(0)
    }

    /// Removes idle trees, except for the most recently used ones that fit into `bytes_max`.
    fn remove_idle_beyond(&self, bytes_max: u64) -> bool {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut trees = Vec::from_iter(entries.filter_map(|entry| CachedTree::of(entry.path())));
        trees.sort_by_key(|tree| std::cmp::Reverse(tree.last_used));
        let mut bytes_left = bytes_max;
        let mut kept_count = 0;
        let mut has_removed = false;
        for tree in trees {
            let Some(_lock) = lock(&tree.path, FlockOperation::NonBlockingLockExclusive) else {
                continue;
            };
            // Keep only complete trees, which have no `.new` or `.old` extension.
            if tree.bytes <= bytes_left && kept_count < IDLE_MAX && tree.path.extension().is_none()
            {
                (bytes_left, kept_count) = (bytes_left - tree.bytes, kept_count + 1);
                continue;
            }
            // Rename the tree first, so that no slot mistakes a partly removed tree for a complete
            // one.
            let removal_path = tree.path.with_extension("old");
            has_removed |= fs::rename(&tree.path, &removal_path)
                .and_then(|()| remove_tree(&removal_path))
                .is_ok();
        }
        has_removed
    }
}

/// An entry in the cache directory.
struct CachedTree {
    path: PathBuf,
    bytes: u64,
    last_used: SystemTime,
}

impl CachedTree {
    fn of(path: PathBuf) -> Option<Self> {
        let (bytes, _) = path.file_name()?.to_str()?.split_once('-')?;
        let bytes = bytes.parse().ok()?;
        let last_used = fs::symlink_metadata(&path).ok()?.modified().ok()?;
        Some(Self { path, bytes, last_used })
    }
}

/// Opens and locks a directory. Returns `None` on failure, or if the directory was renamed or
/// removed before the lock was acquired.
fn lock(path: &Path, operation: FlockOperation) -> Option<File> {
    let dir = File::open(path).ok()?;
    loop {
        match flock(&dir, operation).map_err(io::Error::from) {
            Ok(()) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return None,
        }
    }
    let locked_metadata = dir.metadata().ok()?;
    let path_metadata = fs::symlink_metadata(path).ok()?;
    (locked_metadata.dev() == path_metadata.dev() && locked_metadata.ino() == path_metadata.ino())
        .then_some(dir)
}

const MODIFIED_NOW: Timestamps = Timestamps {
    last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
    last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
};
/// The maximum number of attempts to open a tree, which another slot may evict right after it is
/// built. If all attempts fail, the slot makes its own copy.
const OPEN_ATTEMPTS_MAX: usize = 5;
/// The maximum number of idle trees, so that they do not pile up if each task has its own tree.
const IDLE_MAX: usize = 16;
