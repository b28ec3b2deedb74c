//! Private copies of large inputs, which a worker slot reuses from one execution to the next.
//!
//! Tasks get copies because they may modify their inputs, and because each input keeps its original
//! permissions and modification time. Copying a large file every time would take longer than most
//! tasks. A sandbox therefore gets a hard link to a copy that no other sandbox uses. The copy is
//! reused only if all its attributes are unchanged afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use muster_proto::Digest;
use muster_proto::task::{FileAttributes, InputFile, InputKind};
use muster_store::content::{
    CheckoutMode, ContentError, ContentStore, FileUse, cannot_link, mtime_only_timestamps,
};
use muster_store::remove_tree;
use muster_transport::clock::wall_ms;
use rustix::fs::{AtFlags, Mode, Stat, Timespec, Timestamps};
use rustix::io::Errno;

use super::place_inputs::path_of;
use super::sandbox;
use super::sandbox::open_directory;

/// The private copies of one slot.
pub(super) struct PrivateCopies {
    slot: OwnedFd,
    dir: OwnedFd,
    copies: BTreeMap<CopyKey, PrivateCopy>,
    /// The keys of copies that were removed after a single use. If the same input is needed again,
    /// its new copy starts with `is_reused` set, so that `remove_used_once` keeps it.
    used_once: BTreeSet<CopyKey>,
    execution_count: u64,
}

/// Identifies a copy by its contents and its attributes in the sandbox.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CopyKey {
    digest: Digest,
    is_executable: bool,
    attributes: Option<FileAttributes>,
}

impl CopyKey {
    fn of(input: &InputFile) -> Self {
        let attributes = match input.kind {
            InputKind::File(attributes) => Some(attributes),
            InputKind::Data | InputKind::Program | InputKind::Archive => None,
        };
        Self {
            digest: input.file.digest,
            is_executable: input.kind == InputKind::Program,
            attributes,
        }
    }
}

struct PrivateCopy {
    bytes: u64,
    /// The value of `execution_count` when the copy was last used.
    last_execution: u64,
    /// Whether more than one execution has used the copy.
    is_reused: bool,
    state: CopyState,
}

/// Whether a copy is in use, and its attributes when they were last read.
enum CopyState {
    /// Not in use.
    Idle(Stat),
    /// Linked into the sandbox.
    InUse(Stat),
    /// Unchanged at the end of its execution. Its link in the sandbox is about to be removed.
    Returned,
}

impl PrivateCopies {
    /// Creates the directory for copies in `slot`. The directory must not exist yet.
    pub fn create(slot: OwnedFd) -> io::Result<Self> {
        Ok(Self {
            dir: create_directory(slot.as_fd())?,
            slot,
            copies: BTreeMap::new(),
            used_once: BTreeSet::new(),
            execution_count: 0,
        })
    }

    /// Advances the execution counter, which orders copies by last use.
    pub fn begin_execution(&mut self) {
        self.execution_count += 1;
    }

    /// Links a copy of `input` into the sandbox, and creates the copy if necessary.
    ///
    /// # Errors
    /// See [`ContentStore::checkout`].
    pub fn place_copy(
        &mut self,
        store: &ContentStore,
        sandbox: BorrowedFd<'_>,
        input: &InputFile,
    ) -> Result<(), ContentError> {
        let key = CopyKey::of(input);
        let is_reused = self.copies.contains_key(&key) || self.used_once.remove(&key);
        if !self.is_unchanged(key) {
            self.remove(key)?;
            self.create_copy(store, key, input.file.bytes)?;
        }
        let file = file_name(key);
        let target = path_of(&input.name);
        match rustix::fs::linkat(&self.dir, &file, sandbox, &target, AtFlags::empty()) {
            Err(errno) if cannot_link(&errno.into()) => {
                // The file system has no hard links, so move the copy into the sandbox. The next
                // execution makes a new copy.
                self.copies.remove(&key);
                return Ok(rustix::fs::renameat(&self.dir, &file, sandbox, &target)?);
            }
            result => result?,
        }
        let copy = PrivateCopy {
            bytes: input.file.bytes,
            last_execution: self.execution_count,
            is_reused,
            state: CopyState::InUse(self.stat(key).map_err(io::Error::from)?),
        };
        self.copies.insert(key, copy);
        Ok(())
    }

    /// Removes the copies that the last execution has changed, then evicts the least recently used
    /// copies until the limits are met. The caller must then empty the sandbox and call
    /// `mark_returned_as_idle`.
    pub fn reclaim(&mut self) -> io::Result<()> {
        if self.copies.is_empty() {
            return Ok(());
        }
        let mut modified_keys = Vec::new();
        for (key, copy) in &mut self.copies {
            let CopyState::InUse(before) = &copy.state else {
                continue;
            };
            let current = rustix::fs::statat(&self.dir, file_name(*key), AtFlags::SYMLINK_NOFOLLOW);
            if current.is_ok_and(|current| is_same(before, &current)) {
                copy.state = CopyState::Returned;
            } else {
                modified_keys.push(*key);
            }
        }
        modified_keys.into_iter().try_for_each(|key| self.remove(key))?;
        self.remove_used_once()?;
        if sandbox::free_bytes(self.dir.as_fd())? < self.bytes() {
            // Free space is scarce, so drop all copies.
            let copies: Vec<CopyKey> = self.copies.keys().copied().collect();
            return copies.into_iter().try_for_each(|key| self.remove(key));
        }
        while self.copies.len() > COUNT_MAX || self.bytes() > BYTES_MAX {
            let unused =
                self.copies.iter().filter(|(_, copy)| copy.last_execution < self.execution_count);
            let Some((key, _)) = unused.min_by_key(|(_, copy)| copy.last_execution) else {
                break;
            };
            let key = *key;
            self.remove(key)?;
        }
        Ok(())
    }

    /// Removes the copies that a single earlier execution used and the latest execution did not.
    /// Most inputs are never reused, and freeing their page cache promptly makes the next copy
    /// cheaper to write.
    fn remove_used_once(&mut self) -> io::Result<()> {
        if self.used_once.len() > USED_ONCE_MAX {
            self.used_once.clear();
        }
        let copies = self.copies.iter();
        let unused = copies
            .filter(|(_, copy)| !copy.is_reused && copy.last_execution < self.execution_count);
        for key in Vec::from_iter(unused.map(|(key, _)| *key)) {
            self.used_once.insert(key);
            self.remove(key)?;
        }
        Ok(())
    }

    /// Makes the `Returned` copies idle. Their attributes are read again, because removing the
    /// sandbox's links has changed them. Discards all copies if the task has moved or replaced
    /// their directory.
    pub fn mark_returned_as_idle(&mut self) -> io::Result<()> {
        remove_tree::clear_immutable(self.dir.as_fd());
        let open_dir_stat = rustix::fs::fstat(&self.dir)?;
        let path_stat = remove_tree::stat_entry(self.slot.as_fd(), COPIES_DIR);
        if !path_stat.is_ok_and(|path_stat| {
            (path_stat.st_dev, path_stat.st_ino) == (open_dir_stat.st_dev, open_dir_stat.st_ino)
        }) {
            self.copies.clear();
            if open_dir_stat.st_nlink > 0 {
                remove_tree::remove_contents(self.dir.as_fd())?;
            }
            remove_tree::remove_at(self.slot.as_fd(), COPIES_DIR)?;
            self.dir = create_directory(self.slot.as_fd())?;
            return Ok(());
        }
        for (key, copy) in &mut self.copies {
            if let CopyState::Returned = copy.state {
                copy.state = CopyState::Idle(rustix::fs::statat(
                    &self.dir,
                    file_name(*key),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?);
            }
        }
        Ok(())
    }

    /// Returns whether the copy exists and has not changed since its attributes were last read.
    /// Even idle copies need this check, because tasks can access their directory.
    fn is_unchanged(&self, key: CopyKey) -> bool {
        match self.copies.get(&key).map(|copy| &copy.state) {
            Some(CopyState::Idle(before) | CopyState::InUse(before)) => {
                self.stat(key).is_ok_and(|current| is_same(before, &current))
            }
            Some(CopyState::Returned) | None => false,
        }
    }

    fn stat(&self, key: CopyKey) -> Result<Stat, Errno> {
        rustix::fs::statat(&self.dir, file_name(key), AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Creates a copy. If the disk is full, the copies that the current execution does not use are
    /// removed first.
    fn create_copy(
        &mut self,
        store: &ContentStore,
        key: CopyKey,
        bytes: u64,
    ) -> Result<(), ContentError> {
        match self.copy_from_store(store, key) {
            Err(ContentError::Full(_)) => {}
            result => return result,
        }
        tracing::debug!(
            bytes,
            "not enough disk space for an input; deleting the copies of other inputs"
        );
        self.drop_idle()?;
        self.copy_from_store(store, key)
    }

    /// Removes all copies that the current execution does not use.
    pub fn drop_idle(&mut self) -> io::Result<()> {
        let is_idle = |copy: &PrivateCopy| !matches!(copy.state, CopyState::InUse(_));
        let idle_copies = self.copies.iter().filter(|(_, copy)| is_idle(copy));
        let idle_copies: Vec<CopyKey> = idle_copies.map(|(key, _)| *key).collect();
        idle_copies.into_iter().try_for_each(|key| self.remove(key))
    }

    fn copy_from_store(&self, store: &ContentStore, key: CopyKey) -> Result<(), ContentError> {
        let usage = if key.is_executable { FileUse::Program } else { FileUse::Data };
        let file = file_name(key);
        // Go through the descriptor, because a task may have replaced the slot's path with a
        // symbolic link.
        let path = format!("/proc/self/fd/{}/{file}", self.dir.as_raw_fd());
        store.checkout(key.digest, path.as_ref(), CheckoutMode::Copy, usage)?;
        if let Some(attributes) = key.attributes {
            let mode = Mode::from_raw_mode(u32::from(attributes.mode) & 0o777);
            rustix::fs::chmodat(&self.dir, &file, mode, AtFlags::empty())
                .map_err(io::Error::from)?;
            let times = mtime_only_timestamps(attributes.modified_ns);
            rustix::fs::utimensat(&self.dir, &file, &times, AtFlags::SYMLINK_NOFOLLOW)
                .map_err(io::Error::from)?;
            return Ok(());
        }
        // Backdate the copy, so that any later write changes its timestamp, even within the same
        // clock tick.
        let backdated_time = Timespec { tv_sec: wall_ms() as i64 / 1_000 - 1, tv_nsec: 0 };
        let times = Timestamps { last_access: backdated_time, last_modification: backdated_time };
        rustix::fs::utimensat(&self.dir, &file, &times, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(io::Error::from)?;
        Ok(())
    }

    fn remove(&mut self, key: CopyKey) -> io::Result<()> {
        self.copies.remove(&key);
        // Remove recursively, because the task may have replaced the copy with a directory.
        remove_tree::remove_at(self.dir.as_fd(), &CString::new(file_name(key))?)
    }

    /// Returns the total size of all copies.
    pub fn bytes(&self) -> u64 {
        let sizes = self.copies.values().map(|copy| copy.bytes);
        sizes.fold(0, u64::saturating_add)
    }
}

fn create_directory(slot: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    rustix::fs::mkdirat(slot, COPIES_DIR, Mode::RWXU)?;
    open_directory(slot, COPIES_DIR)
}

fn file_name(key: CopyKey) -> String {
    let digest = key.digest;
    match key.attributes {
        Some(attributes) => format!("{digest}-{:o}-{}", attributes.mode, attributes.modified_ns),
        None if key.is_executable => format!("{digest}-x"),
        None => digest.to_string(),
    }
}

/// Returns whether two `stat` results show the same file, with no write, link or attribute change
/// in between.
fn is_same(a: &Stat, b: &Stat) -> bool {
    let stamp = |stat: &Stat| {
        (
            (stat.st_ino, stat.st_nlink, stat.st_mode, stat.st_size),
            (stat.st_mtime, stat.st_mtime_nsec),
            (stat.st_ctime, stat.st_ctime_nsec),
        )
    };
    stamp(a) == stamp(b)
}

/// Name of the copies' directory within the slot.
pub(super) const COPIES_DIR: &CStr = c"copies";
/// The maximum number of copies in a slot, excluding the current execution's copies.
const COUNT_MAX: usize = 256;
/// The maximum number of entries in `used_once`.
const USED_ONCE_MAX: usize = 4 * COUNT_MAX;
/// The maximum total size of a slot's copies, enough for one large database.
const BYTES_MAX: u64 = 4 << 30;
