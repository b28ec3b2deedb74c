//! A slot's private copies of input trees, reused between attempts as long as they are unchanged.
//!
//! A tree is moved into the sandbox for an attempt, and moved out afterwards. Before each use,
//! every entry is compared with the stamp (file metadata) recorded when it was unpacked. A stamp
//! includes the change time, which a task cannot set.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::{Digest, RelPath};
use muster_store::content::ContentStore;
use rustix::fs::{AtFlags, Mode};
use rustix::io::Errno;

use super::input_tree::{InputTree, LargeFiles};
use super::message::{ExitReason, RunSpec};
use super::place_inputs::{create_parents, staging_failure};
use super::remove_tree;
use super::sandbox::{free_bytes, open_directory};
use super::staged_files::{FileStamp, StagedFiles};

/// Name of the directory of idle trees, within the slot.
pub(super) const SLOT_TREES_DIR: &CStr = c"trees";

/// The trees of one slot.
#[derive(Default)]
pub(super) struct SlotTrees {
    /// The trees in the idle directory, with the most recently used tree last.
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

/// The directories of a slot between which trees move.
#[derive(Clone, Copy)]
pub(super) struct TreePlaces<'a> {
    pub slot: BorrowedFd<'a>,
    /// The working directory of the run.
    pub work: BorrowedFd<'a>,
}

impl SlotTrees {
    pub fn is_empty(&self) -> bool {
        self.idle.is_empty() && self.placed.is_empty()
    }

    /// Returns the total size of the slot's trees.
    pub fn bytes(&self) -> u64 {
        bytes_of(&self.idle).saturating_add(bytes_of(&self.placed))
    }

    /// Puts a tree into the sandbox, and records its entries as staged.
    pub fn place(
        &mut self,
        store: &ContentStore,
        run: &RunSpec,
        tree: &InputTree<'_>,
        places: TreePlaces<'_>,
        staged: &mut StagedFiles,
    ) -> Result<(), ExitReason> {
        let failed = |error| staging_failure(tree.name, &error);
        let digest = tree.digest(tree.name);
        create_parents(places.work, tree.name).map_err(failed)?;
        let kept = match self.idle.iter().position(|idle| idle.digest == digest) {
            Some(at) => self.idle.remove(at).move_in(places).map_err(failed)?,
            None => None,
        };
        let placed = match kept {
            Some(kept) => kept,
            None => self.build(store, run, tree, places)?,
        };
        for TreeEntry { name, stamp } in &placed.entries {
            staged.insert(name, stamp.clone());
        }
        self.placed.push(placed);
        Ok(())
    }

    fn build(
        &mut self,
        store: &ContentStore,
        run: &RunSpec,
        tree: &InputTree<'_>,
        places: TreePlaces<'_>,
    ) -> Result<SlotTree, ExitReason> {
        let failed = |error| staging_failure(tree.name, &error);
        if free_bytes(places.slot).map_err(failed)? < tree.bytes().saturating_mul(2) {
            self.drop_idle(places.slot).map_err(failed)?;
        }
        let names = tree.build(store, run, places.work, tree.name, LargeFiles::Copied)?;
        // Archives need not list the directories of their entries.
        let parents = names
            .iter()
            .flat_map(|name| parents_within(name, tree.name));
        let mut others = BTreeSet::from_iter(parents);
        others.extend(names[1..].iter().map(|name| name.as_bytes().into_owned()));
        let names = [tree.name.as_bytes().into_owned()]
            .into_iter()
            .chain(others);
        // Entries of an inaccessible directory get no stamp. They cannot change unnoticed, because
        // the directory's permissions would have to change first.
        let entries = names.filter_map(|name| {
            let stamp = stamp_of(places.work, &name).ok()?;
            Some(TreeEntry { name, stamp })
        });
        Ok(SlotTree {
            digest: tree.digest(tree.name),
            bytes: tree.bytes(),
            entries: entries.collect(),
        })
    }

    /// Moves trees out of the sandbox if the attempt left their directories unchanged.
    ///
    /// All of the task's processes must be dead. Older idle trees are evicted while the total
    /// exceeds `bytes_max`.
    pub fn reclaim(&mut self, places: TreePlaces<'_>, bytes_max: u64) -> io::Result<()> {
        let earlier = self.idle.len();
        for tree in std::mem::take(&mut self.placed) {
            // A tree that is not moved out is deleted when the sandbox is emptied.
            self.idle.extend(tree.move_out(places).ok().flatten());
        }
        if self.idle.is_empty() {
            return Ok(());
        }
        if free_bytes(places.slot)? < bytes_of(&self.idle) {
            // Free space is scarce, so drop all idle trees.
            return self.drop_idle(places.slot);
        }
        for _ in 0..earlier {
            if self.idle.len() > IDLE_MAX || bytes_of(&self.idle) > bytes_max {
                let name = CString::new(self.idle.remove(0).digest.to_string())?;
                remove_tree::remove_at(open_idle(places.slot)?.as_fd(), &name)?;
            }
        }
        Ok(())
    }

    /// Removes the trees that the current run does not use.
    pub fn drop_idle(&mut self, slot: BorrowedFd<'_>) -> io::Result<()> {
        self.idle.clear();
        remove_tree::remove_at(slot, SLOT_TREES_DIR)
    }
}

impl SlotTree {
    /// Moves an idle tree into the sandbox. If the tree has changed, deletes it and returns `None`.
    fn move_in(mut self, places: TreePlaces<'_>) -> io::Result<Option<Self>> {
        let (idle, key) = (open_idle(places.slot)?, self.digest.to_string());
        let TreeEntry { name, stamp } = &mut self.entries[0];
        let is_same = stamp_of(idle.as_fd(), key.as_bytes()).is_ok_and(|found| found == *stamp);
        if is_same && rename(idle.as_fd(), key.as_bytes(), places.work, name).is_ok() {
            *stamp = stamp_of(places.work, name)?;
            if self
                .entries
                .iter()
                .all(|entry| is_unchanged(places.work, entry))
            {
                return Ok(Some(self));
            }
            rename(
                places.work,
                &self.entries[0].name,
                idle.as_fd(),
                key.as_bytes(),
            )?;
        }
        remove_tree::remove_at(idle.as_fd(), &CString::new(key)?)?;
        Ok(None)
    }

    /// Moves a tree out of the sandbox, unless an entry was added or removed.
    fn move_out(mut self, places: TreePlaces<'_>) -> io::Result<Option<Self>> {
        let mut directories = self
            .entries
            .iter()
            .filter(|entry| entry.stamp.is_directory());
        if self.entries.is_empty() || !directories.all(|entry| is_unchanged(places.work, entry)) {
            return Ok(None);
        }
        let (idle, key) = (open_idle(places.slot)?, self.digest.to_string());
        let TreeEntry { name, stamp } = &mut self.entries[0];
        rename(places.work, name, idle.as_fd(), key.as_bytes())?;
        *stamp = stamp_of(idle.as_fd(), key.as_bytes())?;
        Ok(Some(self))
    }
}

/// Moves a directory. A read-only directory is made writable meanwhile, because its `..` entry
/// changes.
fn rename(from: BorrowedFd<'_>, old: &[u8], to: BorrowedFd<'_>, new: &[u8]) -> io::Result<()> {
    let dir = open_directory(from, old)?;
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&dir)?.st_mode);
    rustix::fs::fchmod(&dir, mode | Mode::WUSR)?;
    let renamed = rustix::fs::renameat(from, old, to, new);
    rustix::fs::fchmod(&dir, mode)?;
    Ok(renamed?)
}

/// Returns the directories between `top` and its entry `name`.
fn parents_within(name: &RelPath, top: &RelPath) -> Vec<Vec<u8>> {
    let (name, skipped) = (name.as_bytes(), top.as_bytes().len() + 1);
    let slashes = (name.iter().enumerate().skip(skipped)).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| name[..at].to_vec()).collect()
}

fn is_unchanged(work: BorrowedFd<'_>, entry: &TreeEntry) -> bool {
    stamp_of(work, &entry.name).is_ok_and(|found| found == entry.stamp)
}

fn stamp_of(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<FileStamp> {
    let found = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileStamp::exact(&found))
}

/// Opens the directory of idle trees. A task may have removed or replaced it.
fn open_idle(slot: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    open_directory(slot, SLOT_TREES_DIR).or_else(|_| {
        remove_tree::remove_at(slot, SLOT_TREES_DIR)?;
        match rustix::fs::mkdirat(slot, SLOT_TREES_DIR, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => open_directory(slot, SLOT_TREES_DIR),
            Err(errno) => Err(errno.into()),
        }
    })
}

fn bytes_of(trees: &[SlotTree]) -> u64 {
    (trees.iter().map(|tree| tree.bytes)).fold(0, u64::saturating_add)
}

/// The maximum number of idle trees per slot, enough for tasks that alternate between a few
/// directories.
const IDLE_MAX: usize = 4;
