//! Reuses large input directories (trees), so that they need not be unpacked for every task.
//!
//! A worker's slot keeps its own copy of each tree. The copy is moved into the sandbox for an
//! execution, and moved out afterwards.
//!
//! A task may modify the copy. Before each reuse, every entry is therefore compared with its
//! *stamp*: the file metadata recorded when it was unpacked. A task cannot hide a modification,
//! because the stamp includes the change time (ctime), which a task cannot set.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::{Digest, RelPath};
use muster_store::content::ContentStore;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, Mode};
use rustix::io::Errno;

use super::input_tree::{InputTree, LargeFiles};
use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::{create_parents, staging_failure};
use super::sandbox::{free_bytes, open_directory};
use super::staged_files::{FileStamp, StagedFiles};

/// Name of the directory of idle trees, within the slot.
pub(super) const SLOT_TREES_DIR: &CStr = c"trees";

/// The trees of one slot.
#[derive(Default)]
pub(super) struct SlotTrees {
    /// The trees that wait in `SLOT_TREES_DIR` for a later execution, most recently used last.
    idle: Vec<SlotTree>,
    /// The trees in the sandbox.
    placed: Vec<SlotTree>,
}

struct SlotTree {
    digest: Digest,
    bytes: u64,
    /// The tree's root comes first, and each directory precedes its contents.
    entries: Vec<TreeEntry>,
}

struct TreeEntry {
    /// The entry's path in the sandbox.
    name: Vec<u8>,
    stamp: FileStamp,
}

/// The two directories between which trees are moved.
#[derive(Clone, Copy)]
pub(super) struct TreeDirectories<'a> {
    pub slot: BorrowedFd<'a>,
    /// The task's working directory in the sandbox.
    pub work: BorrowedFd<'a>,
}

impl SlotTrees {
    pub fn is_empty(&self) -> bool {
        self.idle.is_empty() && self.placed.is_empty()
    }

    /// Returns the total size of the slot's trees.
    pub fn bytes(&self) -> u64 {
        total_bytes(&self.idle).saturating_add(total_bytes(&self.placed))
    }

    /// Puts a tree into the sandbox, reusing an idle copy if possible, and records its entries in
    /// `staged`.
    pub fn place(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        tree: &InputTree<'_>,
        dirs: TreeDirectories<'_>,
        staged: &mut StagedFiles,
    ) -> Result<(), ExitReason> {
        let to_exit_reason = |error| staging_failure(tree.name, &error);
        let digest = tree.digest(tree.name);
        create_parents(dirs.work, tree.name).map_err(to_exit_reason)?;
        let reused_tree = match self.idle.iter().position(|idle| idle.digest == digest) {
            Some(index) => self.idle.remove(index).move_in(dirs).map_err(to_exit_reason)?,
            None => None,
        };
        let slot_tree = match reused_tree {
            Some(reused_tree) => reused_tree,
            None => self.build(store, execution, tree, dirs)?,
        };
        for TreeEntry { name, stamp } in &slot_tree.entries {
            staged.insert(name, stamp.clone());
        }
        self.placed.push(slot_tree);
        Ok(())
    }

    fn build(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        tree: &InputTree<'_>,
        dirs: TreeDirectories<'_>,
    ) -> Result<SlotTree, ExitReason> {
        let to_exit_reason = |error| staging_failure(tree.name, &error);
        // Drop the idle trees if the new tree would take more than half of the free space.
        if free_bytes(dirs.slot).map_err(to_exit_reason)? < tree.bytes().saturating_mul(2) {
            self.drop_idle(dirs.slot).map_err(to_exit_reason)?;
        }
        let names = tree.build(store, execution, dirs.work, tree.name, LargeFiles::Copied)?;
        // Add each entry's parent directories, because an archive may not list them.
        let parents = names.iter().flat_map(|name| parents_within(name, tree.name));
        let mut descendants = BTreeSet::from_iter(parents);
        // `names[0]` is the tree's root, which is put first below.
        descendants.extend(names[1..].iter().map(|name| name.as_bytes().into_owned()));
        let names = [tree.name.as_bytes().into_owned()].into_iter().chain(descendants);
        // Entries of an inaccessible directory get no stamp. They cannot change unnoticed, because
        // the directory's permissions would have to change first.
        let entries = names.filter_map(|name| {
            let stamp = read_stamp(dirs.work, &name).ok()?;
            Some(TreeEntry { name, stamp })
        });
        Ok(SlotTree {
            digest: tree.digest(tree.name),
            bytes: tree.bytes(),
            entries: entries.collect(),
        })
    }

    /// Moves the trees out of the sandbox for later reuse. If the task has added or removed an
    /// entry of a tree, that tree stays in the sandbox and is deleted with it.
    ///
    /// All of the task's processes must be dead. Trees that were already idle are evicted, oldest
    /// first, while the idle trees exceed `IDLE_MAX` or `bytes_max`.
    pub fn reclaim(&mut self, dirs: TreeDirectories<'_>, bytes_max: u64) -> io::Result<()> {
        let older_tree_count = self.idle.len();
        for tree in std::mem::take(&mut self.placed) {
            // A tree that is not moved out is deleted when the sandbox is emptied.
            self.idle.extend(tree.move_out(dirs).ok().flatten());
        }
        if self.idle.is_empty() {
            return Ok(());
        }
        if free_bytes(dirs.slot)? < total_bytes(&self.idle) {
            // Free space is scarce, so drop all idle trees.
            return self.drop_idle(dirs.slot);
        }
        for _ in 0..older_tree_count {
            if self.idle.len() > IDLE_MAX || total_bytes(&self.idle) > bytes_max {
                let name = CString::new(self.idle.remove(0).digest.to_string())?;
                remove_tree::remove_at(open_idle_dir(dirs.slot)?.as_fd(), &name)?;
            }
        }
        Ok(())
    }

    /// Removes the trees that the current execution does not use.
    pub fn drop_idle(&mut self, slot: BorrowedFd<'_>) -> io::Result<()> {
        self.idle.clear();
        remove_tree::remove_at(slot, SLOT_TREES_DIR)
    }
}

impl SlotTree {
    /// Moves an idle tree into the sandbox. If the tree has changed, deletes it and returns `None`.
    fn move_in(mut self, dirs: TreeDirectories<'_>) -> io::Result<Option<Self>> {
        let idle_dir = open_idle_dir(dirs.slot)?;
        let idle_name = self.digest.to_string();
        let TreeEntry { name, stamp } = &mut self.entries[0];
        let is_root_unchanged = read_stamp(idle_dir.as_fd(), idle_name.as_bytes())
            .is_ok_and(|current_stamp| current_stamp == *stamp);
        if is_root_unchanged
            && rename(idle_dir.as_fd(), idle_name.as_bytes(), dirs.work, name).is_ok()
        {
            // The move has changed the root's ctime, so renew its stamp before checking all
            // entries.
            *stamp = read_stamp(dirs.work, name)?;
            if self.entries.iter().all(|entry| is_unchanged(dirs.work, entry)) {
                return Ok(Some(self));
            }
            rename(dirs.work, &self.entries[0].name, idle_dir.as_fd(), idle_name.as_bytes())?;
        }
        remove_tree::remove_at(idle_dir.as_fd(), &CString::new(idle_name)?)?;
        Ok(None)
    }

    /// Moves a tree out of the sandbox, unless an entry was added or removed.
    fn move_out(mut self, dirs: TreeDirectories<'_>) -> io::Result<Option<Self>> {
        // Adding or removing an entry changes its directory's stamp. `move_in` checks the files.
        let mut directories = self.entries.iter().filter(|entry| entry.stamp.is_directory());
        if self.entries.is_empty() || !directories.all(|entry| is_unchanged(dirs.work, entry)) {
            return Ok(None);
        }
        let idle_dir = open_idle_dir(dirs.slot)?;
        let idle_name = self.digest.to_string();
        let TreeEntry { name, stamp } = &mut self.entries[0];
        rename(dirs.work, name, idle_dir.as_fd(), idle_name.as_bytes())?;
        *stamp = read_stamp(idle_dir.as_fd(), idle_name.as_bytes())?;
        Ok(Some(self))
    }
}

/// Moves a directory. A read-only directory is temporarily made writable, because the move changes
/// its `..` entry.
fn rename(from: BorrowedFd<'_>, old: &[u8], to: BorrowedFd<'_>, new: &[u8]) -> io::Result<()> {
    let dir = open_directory(from, old)?;
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&dir)?.st_mode);
    rustix::fs::fchmod(&dir, mode | Mode::WUSR)?;
    let result = rustix::fs::renameat(from, old, to, new);
    rustix::fs::fchmod(&dir, mode)?;
    Ok(result?)
}

/// Returns the ancestors of `name` that are below `root`.
fn parents_within(name: &RelPath, root: &RelPath) -> Vec<Vec<u8>> {
    let name = name.as_bytes();
    let prefix_length = root.as_bytes().len() + 1;
    let slashes = (name.iter().enumerate().skip(prefix_length)).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(index, _)| name[..index].to_vec()).collect()
}

fn is_unchanged(work: BorrowedFd<'_>, entry: &TreeEntry) -> bool {
    read_stamp(work, &entry.name).is_ok_and(|current_stamp| current_stamp == entry.stamp)
}

fn read_stamp(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<FileStamp> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileStamp::with_ctime(&stat))
}

/// Opens the directory of idle trees, recreating it if it is missing or a task has replaced it.
fn open_idle_dir(slot: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    open_directory(slot, SLOT_TREES_DIR).or_else(|_| {
        remove_tree::remove_at(slot, SLOT_TREES_DIR)?;
        match rustix::fs::mkdirat(slot, SLOT_TREES_DIR, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => open_directory(slot, SLOT_TREES_DIR),
            Err(errno) => Err(errno.into()),
        }
    })
}

fn total_bytes(trees: &[SlotTree]) -> u64 {
    (trees.iter().map(|tree| tree.bytes)).fold(0, u64::saturating_add)
}

/// The maximum number of idle trees per slot, enough for tasks that alternate between a few
/// directories.
const IDLE_MAX: usize = 4;
