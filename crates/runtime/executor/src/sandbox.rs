//! The sandbox: the directory in which a worker's slot runs its tasks, one after another.
//!
//! ```text
//! slots/0/           the slot's directory
//!         box/       the sandbox root, normally the task's working directory
//!         box/here/  the working directory of a task with an input such as `../shared.dat`
//!         tmp/       TMPDIR
//!         .stdout    standard output; `.stderr` is standard error
//!         spare-N/   sandboxes with other inputs, kept for later attempts
//!         layer/     the task's changes, if the overlay described below is mounted
//! ```
//!
//! Inputs that are too large to copy for each slot, and large files that are new to the slot, are
//! if possible made visible by an overlay mount on `box/` (see `layer.rs`).
//!
//! Between tasks, everything but the unchanged inputs is removed (see `reused_inputs.rs`). To avoid
//! listing each directory after every task, an empty directory gets a `CleanMark`, which stays
//! valid until the directory changes.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_proto::task::OutputNeed;
use muster_store::content::ContentStore;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Stat, StatVfs};
use rustix::io::Errno;
use rustix::path::Arg;

use super::clean_mark::CleanMark;
use super::input_tree::InputTree;
use super::layer::{self, Mounts};
use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::StoreLinks;
use super::reused_inputs::SandboxLayout;
use super::shared_trees::SharedTrees;
use super::spare_sandboxes::SpareSandboxes;
use super::staged_files::{LowerTree, StagedFiles};
use super::streams::{STDERR_FILE, STDOUT_FILE};

/// The sandbox of a slot. The supervisor process stays in the sandbox's working directory, so the
/// programs that it starts begin there.
pub(super) struct Sandbox {
    /// The directory of the slot, which holds the sandbox and the streams.
    pub(super) slot: OwnedFd,
    pub(super) root: OwnedFd,
    /// The underlying root directory, while an overlay is mounted on it.
    underlying_root: Option<OwnedFd>,
    /// Whether layers can be mounted.
    pub(super) mounts: Mounts,
    /// The current execution's working directory: the sandbox root or a subdirectory.
    pub(super) work_dir: OwnedFd,
    /// The depth of the working directory below the sandbox root.
    work_depth: usize,
    /// The absolute path of the sandbox root.
    path: String,
    /// Valid while the slot's directory contains no stray entries. In calls to this mark, the empty
    /// name `c""` means the slot's directory itself.
    clean_slot: CleanMark,
    /// Valid while the sandbox root is known to be empty.
    clean_root: CleanMark,
    /// Valid while the temporary directory is known to be empty.
    clean_temp: CleanMark,
    /// Whether tasks run as root, and so can write regardless of permissions.
    pub(super) runs_as_root: bool,
    /// Whether an execution's inputs have been staged, and the sandbox has not been reset since.
    pub(super) is_in_use: bool,
    /// Whether all changes to the reused inputs have been found already.
    has_found_changes: bool,
    shared_trees: SharedTrees,
    pub(super) spares: SpareSandboxes,
    /// The size of the worker's cache, which also limits the size of idle trees.
    pub(super) cache_bytes_max: u64,
    pub(super) store_links: StoreLinks,
    /// The files of the current execution as they were when its program started.
    pub(super) staged: StagedFiles,
    /// Buffer for [`remove_tree::read_entries`].
    buffer: Vec<MaybeUninit<u8>>,
}

impl Sandbox {
    /// Creates the slot's directory and its sandbox, replacing any leftovers, and makes the sandbox
    /// the current directory.
    ///
    /// # Errors
    /// Fails if the slot's parent directory is a symbolic link, or on an IO error.
    pub fn create(slot_path: &str, mounts: Mounts, cache_bytes_max: u64) -> io::Result<Self> {
        let (slots, name) = slot_path.rsplit_once('/').unwrap_or((".", slot_path));
        let slots = open_directory(CWD, slots)?;
        remove_tree::remove_at(slots.as_fd(), &CString::new(name)?)?;
        rustix::fs::mkdirat(&slots, name, Mode::RWXU)?;
        let slot = open_directory(slots.as_fd(), name)?;
        let root = create_sandbox_dir(&slot)?;
        let mut sandbox = Self {
            work_dir: root.try_clone()?,
            root,
            underlying_root: None,
            mounts,
            work_depth: 0,
            slot,
            path: format!("{slot_path}/{}", SANDBOX_DIR.to_string_lossy()),
            clean_slot: CleanMark::default(),
            clean_root: CleanMark::default(),
            clean_temp: CleanMark::default(),
            runs_as_root: rustix::process::geteuid().is_root(),
            is_in_use: false,
            has_found_changes: false,
            shared_trees: SharedTrees::new(slot_path.as_ref(), cache_bytes_max),
            spares: SpareSandboxes::default(),
            cache_bytes_max,
            store_links: StoreLinks::default(),
            staged: StagedFiles::default(),
            buffer: vec![MaybeUninit::uninit(); remove_tree::BUFFER_BYTES],
        };
        sandbox.reset_temp()?;
        Ok(sandbox)
    }

    /// The absolute path of the working directory.
    pub fn path(&self) -> String {
        let level_suffix = format!("/{}", WORK_DIR.to_string_lossy());
        format!("{}{}", self.path, level_suffix.repeat(self.work_depth))
    }

    /// The depth of the working directory below the sandbox root.
    pub fn work_depth(&self) -> usize {
        self.work_depth
    }

    /// Returns whether an overlay is mounted on the sandbox.
    pub fn has_layer(&self) -> bool {
        self.underlying_root.is_some()
    }

    /// The descriptor of the working directory.
    pub fn dir(&self) -> BorrowedFd<'_> {
        self.work_dir.as_fd()
    }

    /// Opens the two directories that count towards a task's disk quota: the sandbox root and the
    /// temporary directory. The inputs in an overlay's lower layers are not visible through them.
    pub fn measured_dirs(&self) -> io::Result<[OwnedFd; 2]> {
        Ok([
            open_directory(self.staged.layer.as_ref().unwrap_or(&self.root).as_fd(), c".")?,
            open_directory(self.slot.as_fd(), TEMP_DIR)?,
        ])
    }

    /// Returns a duplicate of the slot directory's descriptor.
    pub fn slot(&self) -> io::Result<OwnedFd> {
        self.slot.try_clone()
    }

    /// Sets the working directory to `levels` directories below the sandbox root, creating them as
    /// needed.
    pub(super) fn enter(&mut self, levels: usize) -> io::Result<()> {
        if levels == self.work_depth {
            return Ok(());
        }
        self.work_dir = self.root.try_clone()?;
        self.work_depth = 0;
        for _ in 0..levels {
            match rustix::fs::mkdirat(&self.work_dir, WORK_DIR, Mode::RWXU) {
                // The directory may hold reused inputs.
                Ok(()) | Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno.into()),
            }
            self.work_dir = open_directory(self.work_dir.as_fd(), WORK_DIR)?;
            self.work_depth += 1;
        }
        Ok(rustix::process::fchdir(&self.work_dir)?)
    }

    /// Returns the size of the overlay's inputs at or below `path`, which is relative to the
    /// sandbox root.
    pub(super) fn lower_bytes(&self, path: &[u8]) -> u64 {
        let lower = self.underlying_root.as_ref();
        lower.map_or(0, |root| layer::bytes_below(root.as_fd(), &self.staged.trees, path))
    }

    /// Opens the worker's copies of `trees`. A tree that cannot be shared is left out.
    pub(super) fn open_trees(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        trees: &[InputTree<'_>],
        layout: SandboxLayout,
    ) -> Result<Vec<LowerTree>, ExitReason> {
        let mut lower_trees = Vec::new();
        for tree in trees {
            let name = tree.name.as_bytes().into_owned();
            let path_in_layer = layout.path_from_root(&name);
            if let Ok(place) = RelPath::of_bytes(&path_in_layer)
                && let Some(dir) = self.shared_trees.open(store, execution, tree, &place)?
            {
                lower_trees.push(LowerTree { dir, path_in_layer, name });
            }
        }
        Ok(lower_trees)
    }

    /// Covers the sandbox and `trees` with an overlay. If that fails, later executions get none.
    pub(super) fn mount_layer(&mut self, trees: Vec<LowerTree>) -> io::Result<()> {
        let mounted = layer::mount_layer(self.slot.as_fd(), self.root.as_fd(), &trees, self.mounts);
        let (merged, layer) = mounted.inspect_err(|error| {
            tracing::debug!(%error, "large inputs are copied: no overlay can be mounted");
            self.mounts = Mounts::None;
        })?;
        self.underlying_root = Some(std::mem::replace(&mut self.root, merged));
        self.staged.trees = trees;
        self.staged.layer = Some(layer);
        let work_depth = self.work_depth;
        self.enter_root()?;
        self.enter(work_depth)
    }

    fn unmount_layer(&mut self) -> io::Result<()> {
        let Some(root) = self.underlying_root.take() else {
            return Ok(());
        };
        let merged = std::mem::replace(&mut self.root, root);
        self.enter_root()?;
        self.staged.layer = None;
        layer::unmount_layer(self.slot.as_fd(), &merged)?;
        self.staged.trees.clear();
        if let Some(watch) = &self.staged.reused.entries.watch {
            // The task's own mounts were inside the overlay, and are gone with it.
            watch.take_mount_change();
        }
        Ok(())
    }

    fn enter_root(&mut self) -> io::Result<()> {
        (self.work_dir, self.work_depth) = (self.root.try_clone()?, 0);
        Ok(rustix::process::fchdir(&self.work_dir)?)
    }

    /// Opens the sandbox after it was exchanged for a spare sandbox, or creates an empty one.
    pub(super) fn reopen_root(&mut self) -> io::Result<()> {
        self.root = open_directory(self.slot.as_fd(), SANDBOX_DIR).or_else(|_| {
            remove_tree::remove_at(self.slot.as_fd(), SANDBOX_DIR)?;
            create_sandbox_dir(&self.slot)
        })?;
        self.enter_root()?;
        self.staged.reused.entries.scan(self.root.as_fd());
        self.remove_changes()
    }

    /// Returns the total size of the inputs that the slot keeps for later executions.
    pub fn copies_bytes(&self) -> u64 {
        self.staged.reused.bytes.saturating_add(self.spares.bytes())
    }

    /// Removes the inputs and the trees that no execution uses.
    ///
    /// # Errors
    /// Fails if a copy cannot be removed.
    pub fn drop_idle_copies(&mut self) -> io::Result<()> {
        self.shared_trees.remove_idle();
        self.spares.shrink(self.slot.as_fd(), 0)?;
        if self.is_in_use { Ok(()) } else { self.remove_contents() }
    }

    /// Finds the entries that the task has touched, so that its outputs can be collected without
    /// looking at the other inputs.
    pub fn find_changes(&mut self, execution: &ExecutionSpec) {
        let entries = &mut self.staged.reused.entries;
        if entries.is_reusable() && self.underlying_root.is_none() {
            entries.find_changes(self.root.as_fd());
            // Collecting takes an output that only has to be present even if it is unchanged.
            self.has_found_changes =
                execution.outputs.iter().all(|output| output.need != OutputNeed::Present);
        }
    }

    /// Removes everything but the unchanged inputs that are worth reusing.
    pub(super) fn undo_changes(&mut self) -> io::Result<()> {
        let entries = &mut self.staged.reused.entries;
        let has_found_changes = std::mem::take(&mut self.has_found_changes);
        if entries.is_watched() || entries.is_reusable() && !has_found_changes {
            entries.find_changes(self.root.as_fd());
        }
        self.remove_changes()
    }

    fn remove_changes(&mut self) -> io::Result<()> {
        let entries = &mut self.staged.reused.entries;
        if entries.is_reusable() && entries.remove_changes(self.root.as_fd()).is_ok() {
            return Ok(());
        }
        self.remove_contents()
    }

    /// Returns whether the disk is nearly out of space or inodes.
    pub fn is_nearly_full(&self) -> io::Result<bool> {
        let disk = rustix::fs::fstatvfs(&self.root)?;
        let tenth_of_disk = (disk.f_blocks / 10).saturating_mul(disk.f_frsize);
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(free < tenth_of_disk.min(FREE_BYTES_MIN) || is_low_on_inodes(&disk))
    }

    /// Returns whether the sandbox is still at the path that tasks are given.
    pub fn is_at_expected_path(&self) -> io::Result<bool> {
        let root_stat = rustix::fs::fstat(&self.root)?;
        let stat = rustix::fs::statat(CWD, &self.path, AtFlags::SYMLINK_NOFOLLOW);
        Ok(stat.is_ok_and(|stat| is_same_file(&stat, &root_stat)))
    }

    /// Removes everything in the slot, wherever a task has moved it.
    pub fn remove_slot(self) -> io::Result<()> {
        match rustix::fs::fstat(&self.slot)?.st_nlink {
            0 => Ok(()),
            _ => remove_tree::remove_contents(self.slot.as_fd()),
        }
    }

    fn is_known_clean(&self) -> bool {
        self.work_depth == 0
            && self.underlying_root.is_none()
            && self.staged.reused.inputs().next().is_none()
            && self.clean_root.is_valid(self.slot.as_fd(), SANDBOX_DIR)
            && self.clean_slot.is_valid(self.slot.as_fd(), c"")
            && self.clean_temp.is_valid(self.slot.as_fd(), TEMP_DIR)
    }

    /// Restores the slot directory's permissions, which the last task may have changed. All of the
    /// task's processes must be dead.
    pub fn restore_slot_mode(&self) -> io::Result<()> {
        if self.clean_slot.is_valid(self.slot.as_fd(), c"") {
            return Ok(());
        }
        if self.runs_as_root {
            // A task that runs as root may have made the directory immutable.
            remove_tree::clear_immutable(self.slot.as_fd());
        }
        let stat = rustix::fs::fstat(&self.slot)?;
        if Mode::from_raw_mode(stat.st_mode) != Mode::RWXU {
            rustix::fs::fchmod(&self.slot, Mode::RWXU)?;
        }
        Ok(())
    }

    /// Undoes whatever the last task did to the sandbox. All of its processes must be dead.
    ///
    /// If the task left nothing behind, this takes only a few system calls and writes nothing.
    pub fn reset(&mut self) -> io::Result<()> {
        self.is_in_use = false;
        if self.is_known_clean() {
            self.store_links.release();
            return Ok(());
        }
        self.unmount_layer()?;
        self.enter(0)?;
        if self.runs_as_root {
            remove_tree::clear_immutable(self.root.as_fd());
        }
        self.reset_directory()?;
        self.store_links.release();
        self.reset_temp()?;
        for name in self.list_stray_entries()? {
            remove_tree::remove_at(self.slot.as_fd(), &name)?;
        }
        let bytes = self.copies_bytes();
        if bytes > 0 && free_bytes(self.slot.as_fd())? < bytes {
            // Free space is scarce, so keep no copies.
            self.spares.shrink(self.slot.as_fd(), 0)?;
            self.remove_contents()?;
        }
        Ok(())
    }

    fn reset_directory(&mut self) -> io::Result<()> {
        let root_stat = rustix::fs::fstat(&self.root)?;
        match remove_tree::stat_entry(self.slot.as_fd(), SANDBOX_DIR) {
            Ok(stat) if is_same_file(&stat, &root_stat) => {
                if Mode::from_raw_mode(root_stat.st_mode) != Mode::RWXU {
                    rustix::fs::fchmod(&self.root, Mode::RWXU)?;
                }
                return self.undo_changes();
            }
            // The task has replaced the sandbox directory with something else.
            Ok(_) | Err(Errno::XDEV) => remove_tree::remove_at(self.slot.as_fd(), SANDBOX_DIR)?,
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        if rustix::fs::fstat(&self.root)?.st_nlink > 0 {
            // The task has moved the sandbox. Empty it at its new location.
            self.remove_contents()?;
        }
        self.staged.reused.clear();
        self.root = create_sandbox_dir(&self.slot)?;
        self.work_dir = self.root.try_clone()?;
        Ok(())
    }

    /// Recreates the temporary directory if the last task has touched it.
    fn reset_temp(&mut self) -> io::Result<()> {
        if self.clean_temp.is_valid(self.slot.as_fd(), TEMP_DIR) {
            return Ok(());
        }
        remove_tree::remove_at(self.slot.as_fd(), TEMP_DIR)?;
        rustix::fs::mkdirat(&self.slot, TEMP_DIR, Mode::RWXU)?;
        self.clean_temp.set(self.slot.as_fd(), TEMP_DIR);
        Ok(())
    }

    /// Returns the entries of the slot's directory that do not stay for the next task.
    pub(super) fn list_stray_entries(&mut self) -> io::Result<Vec<CString>> {
        let mut stray_entries = Vec::new();
        if self.clean_slot.is_valid(self.slot.as_fd(), c"") {
            return Ok(stray_entries);
        }
        remove_tree::read_entries(self.slot.as_fd(), &mut self.buffer, |name, _| {
            let is_expected = [SANDBOX_DIR, TEMP_DIR, STDOUT_FILE, STDERR_FILE].contains(&name)
                || self.spares.contains(name);
            if !is_expected {
                stray_entries.push(name.to_owned());
            }
            true
        })?;
        if stray_entries.is_empty() {
            self.clean_slot.set(self.slot.as_fd(), c"");
        }
        Ok(stray_entries)
    }

    /// Empties the sandbox.
    pub(super) fn remove_contents(&mut self) -> io::Result<()> {
        let mut has_entries = self.staged.count() > 0;
        self.staged.reused.clear();
        if !has_entries {
            remove_tree::read_entries(self.root.as_fd(), &mut self.buffer, |_, _| {
                has_entries = true;
                false
            })?;
        }
        if has_entries {
            // Do not mark the root as clean. Later tasks will probably leave files too, so the mark
            // would cost more than it saves.
            return remove_tree::remove_contents(self.root.as_fd());
        }
        self.clean_root.set(self.slot.as_fd(), SANDBOX_DIR);
        Ok(())
    }
}

/// Returns the free bytes on the disk of `dir`.
pub(super) fn free_bytes(dir: BorrowedFd<'_>) -> io::Result<u64> {
    let disk = rustix::fs::fstatvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns whether the disk is nearly out of inodes. File systems without a limit report 0 inodes.
fn is_low_on_inodes(disk: &StatVfs) -> bool {
    disk.f_files > 0 && disk.f_favail < FREE_INODES_MIN
}

/// The number of free inodes below which a disk counts as full: enough for the sandboxes and
/// streams of a few slots.
const FREE_INODES_MIN: u64 = 64;
/// The free space below which a disk counts as nearly full. For a small disk, the threshold is a
/// tenth of its size.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Name of the sandbox within its slot.
pub(super) const SANDBOX_DIR: &CStr = c"box";
/// Name of a nested working directory.
pub(super) const WORK_DIR: &CStr = c"here";
/// Name of the temporary directory within the slot.
pub(super) const TEMP_DIR: &CStr = c"tmp";

fn create_sandbox_dir(slot: &OwnedFd) -> io::Result<OwnedFd> {
    rustix::fs::mkdirat(slot, SANDBOX_DIR, Mode::RWXU)?;
    let dir = open_directory(slot.as_fd(), SANDBOX_DIR)?;
    rustix::process::fchdir(&dir)?;
    Ok(dir)
}

pub(super) fn open_directory(parent: BorrowedFd<'_>, name: impl Arg) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?)
}

/// Returns a path to `path` in the open directory `dir`, for calls that take no descriptor.
pub(super) fn path_below(dir: BorrowedFd<'_>, path: &[u8]) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}/.", dir.as_raw_fd())).join(OsStr::from_bytes(path))
}

fn is_same_file(a: &Stat, b: &Stat) -> bool {
    (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino)
}
