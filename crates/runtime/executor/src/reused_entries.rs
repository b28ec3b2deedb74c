//! Records the files and directories that stay in a sandbox from one task to the next, finds what a
//! task has changed, and removes it.
//!
//! A [`ChangeWatch`] tells which entries the task has touched. If there is no watch, or it has lost
//! events, all entries are scanned. Either way, an entry is then compared with its *stamp*. A task
//! cannot hide a modification, because the stamp includes the ctime, which a task cannot set.
//!
//! Paths are relative to the sandbox root, whose own path is empty.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::CString;
use std::io;
use std::mem::{MaybeUninit, take};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};

use muster_store::remove_tree;
use rustix::event::{Timespec, poll};
use rustix::fs::{AtFlags, Mode, Stat};
use rustix::time::{ClockId, clock_gettime};

use super::change_watch::{ChangeWatch, WatchId, hides_mapped_writes};
use super::place_inputs::FILE_TIME_SLACK_MS;
use super::sandbox::{open_directory, path_below};
use super::staged_files::FileStamp;

/// The entries of a sandbox as they were placed.
#[derive(Debug, Default)]
pub(super) struct ReusedEntries {
    entries: BTreeMap<Vec<u8>, Entry>,
    /// The entries that were recorded since the last call of `watch_new_entries`.
    unwatched: Vec<Vec<u8>>,
    pub watch: Option<ChangeWatch>,
    /// Set if an entry could not be watched. The entries are then scanned after each task.
    needs_scans: bool,
    /// The paths that the task may have created, changed or removed, and their ancestors.
    touched: BTreeSet<Vec<u8>>,
    /// The entries that the watch saw being written or deleted.
    written: HashSet<Vec<u8>>,
    /// The entries that were removed. They are placed again if an input still has them.
    pub missing: BTreeSet<Vec<u8>>,
    /// The directories whose mode and modification time must be set again.
    pub disturbed: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub stamp: FileStamp,
    pub origin: Origin,
    /// For a directory, the length of its list of extended attributes, which includes its ACLs.
    xattr_bytes: usize,
    watch: Option<WatchId>,
}

/// Why an entry is in the sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A directory that only holds other entries.
    Parent,
    Archive,
    /// A copy of an input file.
    Copy,
    /// A hard link to an input file in the store, which only an overlay mount may show to a task.
    Link,
}

impl ReusedEntries {
    pub fn get(&self, path: &[u8]) -> Option<&Entry> {
        self.entries.get(path)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Vec<u8>, &Entry)> {
        self.entries.iter()
    }

    /// Iterates over the entries below `dir`, which is not the root.
    pub fn below(&self, dir: &[u8]) -> impl Iterator<Item = (&Vec<u8>, &Entry)> {
        self.entries.range(descendant_range(dir))
    }

    /// Whether the entries stay after the task. The root is recorded only in that case.
    pub fn is_reusable(&self) -> bool {
        self.entries.contains_key(ROOT)
    }

    pub fn is_watched(&self) -> bool {
        self.is_reusable() && !self.needs_scans
    }

    pub fn is_written(&self, path: &[u8]) -> bool {
        self.written.contains(path)
    }

    /// Returns the origin of the recorded directory `path`, unless it has been replaced.
    pub fn find_directory(&self, root: BorrowedFd<'_>, path: &[u8]) -> Option<Origin> {
        let entry = self.entries.get(path)?;
        let stamp = FileStamp::of(&read_stat(root, path).ok()?);
        entry.stamp.is_same_directory(&stamp).then_some(entry.origin)
    }

    /// Records an entry that was just placed, and its new parent directories.
    pub fn record(&mut self, root: BorrowedFd<'_>, path: &[u8], origin: Origin) -> io::Result<()> {
        for parent in ancestors(path).filter(|parent| *parent != ROOT) {
            if !self.entries.contains_key(parent) {
                self.insert(root, parent, Origin::Parent)?;
            }
        }
        self.insert(root, path, origin)
    }

    fn insert(&mut self, root: BorrowedFd<'_>, path: &[u8], origin: Origin) -> io::Result<()> {
        let stat = read_stat(root, path)?;
        // Other slots change the ctime of a stored file when they link it.
        let stamp = match origin {
            Origin::Link => FileStamp::of(&stat),
            Origin::Parent | Origin::Archive | Origin::Copy => FileStamp::with_ctime(&stat),
        };
        let mut entry = Entry { stamp, origin, xattr_bytes: 0, watch: None };
        if entry.stamp.is_directory() {
            entry.xattr_bytes = count_xattr_bytes(root, path);
            entry.watch = self.entries.get(path).and_then(|old| old.watch);
        } else {
            self.forget(path);
        }
        if entry.watch.is_none() {
            self.unwatched.push(path.to_vec());
        }
        self.entries.insert(path.to_vec(), entry);
        Ok(())
    }

    /// Marks the ancestors of `path` as disturbed, and lets their owner change them.
    pub fn unlock_parents(&mut self, root: BorrowedFd<'_>, path: &[u8]) -> io::Result<()> {
        ancestors(path).try_for_each(|parent| self.unlock(root, parent))
    }

    /// Marks the directory `path` as disturbed, and lets its owner change it.
    pub fn unlock(&mut self, root: BorrowedFd<'_>, path: &[u8]) -> io::Result<()> {
        let Some(entry) = self.entries.get(path).filter(|entry| entry.stamp.is_directory()) else {
            return Ok(());
        };
        self.disturbed.insert(path.to_vec());
        // Check that no input of another task has replaced the directory with a link.
        let is_locked = entry.stamp.is_locked();
        if is_locked && let Some(origin) = self.find_directory(root, path) {
            rustix::fs::chmodat(root, dot_if_root(path), Mode::RWXU, AtFlags::empty())?;
            self.insert(root, path, origin)?;
        }
        Ok(())
    }

    /// Removes `path` and everything below it from the sandbox.
    pub fn remove(&mut self, root: BorrowedFd<'_>, path: &[u8]) -> io::Result<()> {
        self.unlock_parents(root, path)?;
        let descendants = self.below(path).map(|(path, _)| path.clone());
        for path in Vec::from_iter(descendants.chain([path.to_vec()])) {
            if self.forget(&path) {
                self.missing.insert(path);
            }
        }
        let (parent, name) = split(path);
        let dir = open_directory(root, dot_if_root(parent))?;
        remove_tree::remove_at(dir.as_fd(), &CString::new(name)?)
    }

    /// Returns whether `path` was recorded.
    fn forget(&mut self, path: &[u8]) -> bool {
        let entry = self.entries.remove(path);
        if let (Some(watch), Some(Entry { watch: Some(id), .. })) = (&mut self.watch, &entry) {
            watch.remove(*id);
        }
        entry.is_some()
    }

    /// Makes sure that any change to the new entries will be noticed.
    pub fn watch_new_entries(&mut self, root: BorrowedFd<'_>) {
        let paths = BTreeSet::from_iter(take(&mut self.unwatched));
        if self.is_watched() && self.add_watches(root, &paths).is_none() {
            self.watch.iter_mut().for_each(ChangeWatch::clear);
            self.needs_scans = true;
        }
        if !self.needs_scans {
            return;
        }
        if hides_mapped_writes(root) {
            self.forget(ROOT);
        } else if paths.iter().filter_map(|path| self.get(path)).any(|e| !e.stamp.is_directory()) {
            wait_for_next_file_time();
        }
    }

    fn add_watches(&mut self, root: BorrowedFd<'_>, paths: &BTreeSet<Vec<u8>>) -> Option<()> {
        let watch = match &mut self.watch {
            Some(watch) => watch,
            unset => unset.insert(ChangeWatch::new(root).ok()?),
        };
        for path in paths {
            if let Some(entry) = self.entries.get_mut(path) {
                entry.watch = Some(watch.add(root, path, entry.stamp.is_directory())?);
            }
        }
        Some(())
    }

    /// Gives up the watch, for another sandbox to use. If this sandbox is used again, it needs a
    /// `scan`, and `watch_new_entries` then watches all its entries.
    pub fn take_watch(&mut self) -> Option<ChangeWatch> {
        self.entries.values_mut().for_each(|entry| entry.watch = None);
        self.unwatched = self.entries.keys().cloned().collect();
        self.needs_scans = false;
        self.watch.iter_mut().for_each(ChangeWatch::clear);
        self.watch.take()
    }

    /// Finds the paths that were touched since the last call.
    pub fn find_changes(&mut self, root: BorrowedFd<'_>) {
        let is_complete = !self.needs_scans
            && self.watch.as_ref().is_some_and(|watch| {
                watch.read_events(|event| {
                    touch(&mut self.touched, &event.path);
                    if event.is_write {
                        self.written.insert(event.path);
                    }
                })
            });
        if !is_complete {
            self.scan(root);
        }
    }

    /// Finds the touched paths without the watch.
    pub fn scan(&mut self, root: BorrowedFd<'_>) {
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        for (path, entry) in &self.entries {
            if !read_stat(root, path).is_ok_and(|stat| FileStamp::with_ctime(&stat) == entry.stamp)
            {
                touch(&mut self.touched, path);
            }
            if !entry.stamp.is_directory() {
                continue;
            }
            let listing = open_directory(root, dot_if_root(path)).and_then(|dir| {
                remove_tree::read_entries(dir.as_fd(), &mut buffer, |name, _| {
                    let child = join(path, name.to_bytes());
                    if !self.entries.contains_key(&child) {
                        touch(&mut self.touched, &child);
                    }
                    true
                })
            });
            if listing.is_err() {
                touch(&mut self.touched, path);
                self.written.insert(path.clone());
            }
        }
    }

    /// Returns the names in the recorded directory `dir` that the task may have changed.
    pub fn touched_names(&self, dir: &[u8]) -> Vec<Vec<u8>> {
        let paths = match dir {
            ROOT => self.touched.range(vec![0]..),
            _ => self.touched.range(descendant_range(dir)),
        };
        let children = paths.map(|path| split(path)).filter(|(parent, _)| *parent == dir);
        children.map(|(_, name)| name.to_vec()).collect()
    }

    /// Removes the new and the changed entries among the touched paths.
    ///
    /// # Errors
    /// Fails if the root has changed, or a file operation fails. The sandbox must then be emptied.
    pub fn remove_changes(&mut self, root: BorrowedFd<'_>) -> io::Result<()> {
        // A directory is checked before its entries, so no path leads through a task's link.
        for path in take(&mut self.touched) {
            if !self.entries.contains_key(split(&path).0) {
                continue;
            }
            let entry = self.entries.get(&path).filter(|_| !self.written.contains(&path));
            let stamp = entry.and_then(|_| read_stat(root, &path).ok());
            match entry.zip(stamp.as_ref().map(FileStamp::with_ctime)) {
                Some((entry, stamp)) if entry.stamp == stamp => {}
                Some((entry, stamp))
                    if entry.stamp.is_same_directory(&stamp)
                        && entry.xattr_bytes == count_xattr_bytes(root, &path) =>
                {
                    remove_tree::clear_immutable(open_directory(root, dot_if_root(&path))?.as_fd());
                    self.disturbed.insert(path);
                }
                _ if path == ROOT => return Err(io::Error::other("the sandbox has changed")),
                _ => self.remove(root, &path)?,
            }
        }
        self.written.clear();
        Ok(())
    }
}

/// The path of the sandbox root.
pub(super) const ROOT: &[u8] = b"";

/// Adds `path` and its ancestors to `touched`.
fn touch(touched: &mut BTreeSet<Vec<u8>>, path: &[u8]) {
    if !touched.contains(path) {
        touched.extend(ancestors(path).chain([path]).map(<[u8]>::to_vec));
    }
}

/// Iterates over the directories above `path`, starting with the root.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (0..path.len()).filter(|index| *index == 0 || path[*index] == b'/');
    ends.map(|end| &path[..end])
}

pub(super) fn join(dir: &[u8], name: &[u8]) -> Vec<u8> {
    if dir.is_empty() { name.to_vec() } else { [dir, b"/", name].concat() }
}

/// Splits a path into its directory and its last component.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    slash.map_or((ROOT, path), |slash| (&path[..slash], &path[slash + 1..]))
}

fn descendant_range(dir: &[u8]) -> Range<Vec<u8>> {
    // `0` follows `/` in ASCII.
    [dir, b"/"].concat()..[dir, b"0"].concat()
}

pub(super) fn dot_if_root(path: &[u8]) -> &[u8] {
    if path == ROOT { b"." } else { path }
}

fn read_stat(root: BorrowedFd<'_>, path: &[u8]) -> io::Result<Stat> {
    Ok(rustix::fs::statat(root, dot_if_root(path), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn count_xattr_bytes(root: BorrowedFd<'_>, path: &[u8]) -> usize {
    rustix::fs::llistxattr(path_below(root, path), &mut [0_u8; 0]).unwrap_or(0)
}

/// Waits for the next tick of the clock that sets file times. A write within the tick in which a
/// file was placed would leave its ctime unchanged.
fn wait_for_next_file_time() {
    let start = clock_gettime(ClockId::RealtimeCoarse);
    for _ in 0..FILE_TIME_SLACK_MS {
        if clock_gettime(ClockId::RealtimeCoarse) == start {
            poll(&mut [], Some(&Timespec { tv_sec: 0, tv_nsec: 1_000_000 })).ok();
        }
    }
}
