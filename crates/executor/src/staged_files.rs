//! Records the state of a sandbox's files when the program starts, to detect later which files the
//! program has written.

use std::collections::{HashMap, HashSet};
use std::os::fd::{BorrowedFd, OwnedFd};

use muster_proto::RelPath;
use rustix::fs::{AtFlags, FileType, Stat};
use rustix::io::Errno;

/// The files that were placed (staged) in the sandbox for an execution, keyed by path relative to
/// the working directory.
#[derive(Debug, Default)]
pub(super) struct StagedFiles {
    inputs: HashMap<Vec<u8>, FileStamp>,
    /// The paths that an earlier attempt wrote or deleted. Restoring its checkpoint repeats those
    /// changes after staging.
    restored: HashSet<Vec<u8>>,
    /// Input directories provided by an overlay mount. Their entries are looked up on demand, so
    /// that they need not be recorded for each execution.
    trees: Vec<LowerTree>,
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
    pub fn clear(&mut self) {
        self.inputs.clear();
        self.restored.clear();
        self.trees.clear();
    }

    /// Records an entry whose stamp is known.
    pub fn insert(&mut self, name: &[u8], stamp: FileStamp) {
        self.inputs.insert(name.to_vec(), stamp);
    }

    pub fn set_trees(&mut self, trees: Vec<LowerTree>) {
        self.trees = trees;
    }

    /// Returns the size of each recorded entry, keyed by inode.
    pub fn sizes_by_inode(&self) -> HashMap<u64, u64> {
        let stamps = self.inputs.values();
        stamps.map(|stamp| (stamp.device_and_inode.1, stamp.bytes as u64)).collect()
    }

    /// Returns the number of recorded entries.
    pub fn count(&self) -> u64 {
        self.inputs.len() as u64
    }

    pub fn trees(&self) -> &[LowerTree] {
        &self.trees
    }

    fn find_in_trees(&self, name: &[u8]) -> Option<Stat> {
        self.trees.iter().find_map(|tree| tree.find(name))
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
        let deleted = self.inputs.iter().filter(|(name, staged)| {
            match rustix::fs::statat(dir, &name[..], AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => is_directory(stat.st_mode) != is_directory(staged.mode),
                Err(errno) => matches!(errno, Errno::NOENT | Errno::NOTDIR),
            }
        });
        let names = deleted.filter_map(|(name, _)| RelPath::of_bytes(name).ok());
        let mut names: Vec<RelPath> = names.filter(|name| name.levels_up() == 0).collect();
        names.sort();
        names
    }

    /// Returns whether an input above the working directory `dir`, such as `../ref`, was modified
    /// or deleted.
    pub fn has_changed_above(&self, dir: BorrowedFd<'_>) -> bool {
        let is_file =
            |stamp: &FileStamp| FileType::from_raw_mode(stamp.mode) != FileType::Directory;
        let mut inputs_above =
            self.inputs.iter().filter(|(name, stamp)| name.starts_with(b"../") && is_file(stamp));
        inputs_above.any(|(name, stamp)| {
            let stat = rustix::fs::statat(dir, &name[..], AtFlags::SYMLINK_NOFOLLOW);
            !stat.is_ok_and(|stat| FileStamp::of(&stat) == *stamp)
        })
    }

    /// Returns whether an entry of this name was staged.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.inputs.contains_key(name) || self.find_in_trees(name).is_some()
    }

    /// Returns whether the entry `name`, whose current attributes are `stat`, is unchanged since
    /// it was staged.
    pub fn is_unchanged(&self, name: &[u8], stat: &Stat) -> bool {
        let current_stamp = FileStamp::of(stat);
        if let Some(staged) = self.inputs.get(name) {
            return !self.is_restored(name) && *staged == current_stamp;
        }
        // Ignore device and inode, because the overlay has its own device number. A write is still
        // detected by the ctime.
        let device_and_inode = current_stamp.device_and_inode;
        (self.find_in_trees(name)).is_some_and(|lower| {
            let lower = FileStamp::of(&lower);
            current_stamp == FileStamp { device_and_inode, ..lower }
        })
    }
}
