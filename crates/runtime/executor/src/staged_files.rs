//! Records the state of a sandbox's files when the program starts, to detect later which files the
//! program has written.

use std::collections::{HashMap, HashSet};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::RelPath;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, FileType, Stat};
use rustix::io::Errno;

use super::reused_entries::dot_if_root;
use super::reused_inputs::ReusedInputs;
use super::sandbox::open_directory;

/// The files that were placed (staged) in the sandbox for an execution, keyed by path relative to
/// the working directory.
#[derive(Debug, Default)]
pub(super) struct StagedFiles {
    /// The inputs that may stay for the next execution.
    pub reused: ReusedInputs,
    /// The inputs that were placed for this execution only.
    inputs: HashMap<Vec<u8>, FileStamp>,
    /// The paths that an earlier attempt wrote or deleted. Restoring its checkpoint repeats those
    /// changes after staging.
    restored: HashSet<Vec<u8>>,
    /// Input directories provided by an overlay mount. Their entries are looked up on demand, so
    /// that they need not be recorded for each execution.
    pub trees: Vec<LowerTree>,
    /// The upper directory of the overlay mount, if there is one. It has the task's changes.
    pub layer: Option<OwnedFd>,
}

/// A cached input directory that is mounted as a lower layer of an overlay. It cannot be evicted
/// while this value exists.
#[derive(Debug)]
pub(super) struct LowerTree {
    /// The lower directory.
    pub dir: OwnedFd,
    /// The tree's path within `dir`, which equals its path relative to the sandbox root.
    pub path_in_layer: Vec<u8>,
    /// The tree's path relative to the working directory.
    pub name: Vec<u8>,
}

impl LowerTree {
    /// Returns the attributes of `name`, or `None` if it is not in this tree.
    fn find(&self, name: &[u8]) -> Option<Stat> {
        let rest = name.strip_prefix(&self.name[..])?;
        // The prefix must end at a component boundary: `data` contains `data/x`, but not `data2`.
        let path = matches!(rest, [] | [b'/', ..]).then(|| [&self.path_in_layer, rest].concat())?;
        rustix::fs::statat(&self.dir, path, AtFlags::SYMLINK_NOFOLLOW).ok()
    }
}

/// Attributes that change when a file is written, replaced or made executable.
#[derive(Clone, Debug)]
pub(super) struct FileStamp {
    device_and_inode: (u64, u64),
    mode: u32,
    user_and_group: (u32, u32),
    bytes: i64,
    /// Seconds and nanoseconds.
    mtime: (i64, i64),
    /// `None` for a hard-linked file, because adding or removing any of its links also changes the
    /// ctime.
    ctime: Option<(i64, i64)>,
}

impl FileStamp {
    pub fn of(stat: &Stat) -> Self {
        let ctime = (stat.st_ctime, stat.st_ctime_nsec as i64);
        Self {
            device_and_inode: (stat.st_dev, stat.st_ino),
            mode: stat.st_mode,
            user_and_group: (stat.st_uid, stat.st_gid),
            bytes: stat.st_size,
            mtime: (stat.st_mtime, stat.st_mtime_nsec as i64),
            ctime: (stat.st_nlink == 1).then_some(ctime),
        }
    }

    /// Returns a stamp that includes the ctime even if the file is hard-linked.
    pub fn with_ctime(stat: &Stat) -> Self {
        Self { ctime: Some((stat.st_ctime, stat.st_ctime_nsec as i64)), ..Self::of(stat) }
    }

    pub fn is_directory(&self) -> bool {
        FileType::from_raw_mode(self.mode) == FileType::Directory
    }

    /// Returns whether this is a directory whose owner lacks a permission.
    pub fn is_locked(&self) -> bool {
        self.is_directory() && self.mode & 0o700 != 0o700
    }

    /// Returns whether both stamps show one directory, in which at most the entries have changed.
    pub fn is_same_directory(&self, other: &Self) -> bool {
        let attributes = |stamp: &Self| (stamp.device_and_inode, stamp.mode, stamp.user_and_group);
        self.is_directory() && attributes(self) == attributes(other)
    }
}

impl PartialEq for FileStamp {
    fn eq(&self, other: &Self) -> bool {
        let attributes =
            |stamp: &Self| (stamp.device_and_inode, stamp.mode, stamp.bytes, stamp.mtime);
        let ctimes = self.ctime.zip(other.ctime);
        attributes(self) == attributes(other) && ctimes.is_none_or(|(left, right)| left == right)
    }
}

impl StagedFiles {
    /// Forgets the files that do not stay for the next execution.
    pub fn clear(&mut self) {
        self.inputs.clear();
        self.restored.clear();
    }

    /// Returns the size of each recorded entry, keyed by inode.
    pub fn sizes_by_inode(&self) -> HashMap<u64, u64> {
        let reused = self.reused.entries.iter().map(|(_, entry)| &entry.stamp);
        let stamps = reused.chain(self.inputs.values());
        stamps.map(|stamp| (stamp.device_and_inode.1, stamp.bytes as u64)).collect()
    }

    /// Returns the number of recorded entries.
    pub fn count(&self) -> u64 {
        (self.inputs.len() + self.reused.entries.iter().len()) as u64
    }

    /// Iterates over the names and stamps of the recorded entries.
    fn recorded(&self) -> impl Iterator<Item = (Vec<u8>, &FileStamp)> {
        let reused = self.reused.entries.iter().filter_map(|(path, entry)| {
            let name = self.reused.name_of(path).filter(|name| !self.inputs.contains_key(name))?;
            Some((name, &entry.stamp))
        });
        reused.chain(self.inputs.iter().map(|(name, stamp)| (name.clone(), stamp)))
    }

    /// Returns the stamp with which `name` was staged.
    fn find(&self, name: &[u8]) -> Option<FileStamp> {
        let in_tree = self.trees.iter().find_map(|tree| tree.find(name));
        let reused = || self.reused.entries.get(&self.reused.layout.path_from_root(name));
        let recorded = || self.inputs.get(name).or_else(|| Some(&reused()?.stamp)).cloned();
        in_tree.as_ref().map(FileStamp::of).or_else(recorded)
    }

    /// Returns the stamp of an entry in the task's view. An overlay has its own device numbers.
    fn stamp_like(&self, staged: &FileStamp, stat: &Stat) -> FileStamp {
        let mut stamp = FileStamp::of(stat);
        if self.layer.is_some() {
            stamp.device_and_inode.0 = staged.device_and_inode.0;
        }
        stamp
    }

    fn is_written(&self, name: &[u8]) -> bool {
        !self.inputs.contains_key(name)
            && self.reused.entries.is_written(&self.reused.layout.path_from_root(name))
    }

    /// Returns the names in the directory `name` that the task may have changed, or `None` if that
    /// applies to all names. `stat` has the directory's current attributes.
    pub fn touched_names(&self, name: &[u8], stat: &Stat) -> Option<Vec<Vec<u8>>> {
        let path = self.reused.layout.path_from_root(name);
        let staged = self.find(name);
        let is_staged_directory = staged.is_some_and(|staged| {
            staged.is_directory()
                && self.stamp_like(&staged, stat).device_and_inode == staged.device_and_inode
        });
        let Some(layer) = &self.layer else {
            let entries = &self.reused.entries;
            let is_known = is_staged_directory
                && entries.is_reusable()
                && entries.get(&path).is_some()
                && !entries.is_written(&path);
            return is_known.then(|| entries.touched_names(&path));
        };
        // A directory that the task has renamed has entries that are not in the layer.
        if !is_staged_directory && !path.is_empty() {
            return None;
        }
        let dir = open_directory(layer.as_fd(), dot_if_root(&path)).ok()?;
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut names = Vec::new();
        let result = remove_tree::read_entries(dir.as_fd(), &mut buffer, |name, _| {
            names.push(name.to_bytes().to_vec());
            true
        });
        result.ok().map(|()| names)
    }

    /// Records the entry `name` below `dir`. An unreadable entry is later treated as written by the
    /// task.
    pub fn record(&mut self, dir: BorrowedFd<'_>, name: &[u8]) {
        if let Ok(stat) = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            self.inputs.insert(name.to_vec(), FileStamp::of(&stat));
        }
    }

    /// Records that an earlier attempt has written or deleted the entry `name`.
    pub fn mark_restored(&mut self, name: &[u8]) {
        self.restored.insert(name.to_vec());
    }

    /// Returns whether an earlier attempt has written or deleted the entry `name`.
    pub fn is_restored(&self, name: &[u8]) -> bool {
        self.restored.contains(name)
    }

    /// Returns the sorted names of the inputs below `dir` that the task has deleted. This includes
    /// a file that became a directory, and a directory that became a file.
    pub fn find_deleted(&self, dir: BorrowedFd<'_>) -> Vec<RelPath> {
        let is_directory = |mode| FileType::from_raw_mode(mode) == FileType::Directory;
        let deleted = self.recorded().filter(|(name, staged)| {
            match rustix::fs::statat(dir, &name[..], AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => is_directory(stat.st_mode) != is_directory(staged.mode),
                Err(errno) => matches!(errno, Errno::NOENT | Errno::NOTDIR),
            }
        });
        let names = deleted.filter_map(|(name, _)| RelPath::of_bytes(&name).ok());
        let mut names: Vec<RelPath> = names.filter(|name| name.levels_up() == 0).collect();
        names.sort();
        names
    }

    /// Returns whether an input above the working directory `dir`, such as `../ref`, was modified
    /// or deleted.
    pub fn has_changed_above(&self, dir: BorrowedFd<'_>) -> bool {
        self.recorded().any(|(name, stamp)| {
            let read_stat = || rustix::fs::statat(dir, &name[..], AtFlags::SYMLINK_NOFOLLOW);
            name.starts_with(b"../")
                && !stamp.is_directory()
                && !read_stat().is_ok_and(|stat| self.stamp_like(stamp, &stat) == *stamp)
        })
    }

    /// Returns whether an entry of this name was staged.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.find(name).is_some()
    }

    /// Returns the type and permissions with which the entry `name` was staged.
    pub fn mode_of(&self, name: &[u8]) -> Option<u32> {
        self.find(name).map(|stamp| stamp.mode)
    }

    /// Returns whether the entry `name`, whose current attributes are `stat`, is unchanged since
    /// it was staged.
    pub fn is_unchanged(&self, name: &[u8], stat: &Stat) -> bool {
        self.find(name).is_some_and(|staged| staged == self.stamp_like(&staged, stat))
            && !self.is_restored(name)
            && !self.is_written(name)
    }
}
