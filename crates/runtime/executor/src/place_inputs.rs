//! Places the inputs of an execution in the sandbox.
//!
//! Most inputs come from the worker's content store. The user's files and archives are placed by
//! `reused_inputs.rs`. A large file without attributes may be hard-linked, so this module also
//! checks after the execution whether the task has overwritten any such file in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use muster_proto::outcome::ArchiveFault;
use muster_proto::task::{FileAttributes, InputFile, InputKind, MadeInput};
use muster_proto::{Digest, RelPath};
use muster_store::content::{
    COPIED_BYTES_MAX, CheckoutMode, ContentError, ContentStore, ExclusiveLink, FileUse, Stamp,
    mtime_only_timestamps,
};
use muster_store::is_full;
use muster_store::open_within::open_within;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::change_watch::CPU_COUNT;
use super::direct_files;
use super::input_tree::LINKED_BYTES_MIN;
use super::layer::Mounts;
use super::message::{ExecutionSpec, ExitReason};
use super::place_merges::{StagedMerge, place_merges};
use super::reused_entries::Origin;
use super::reused_inputs::{Placement, SandboxLayout, sandbox_failure};
use super::sandbox::{Sandbox, free_bytes};
use super::unpack::{DirectoryAttributes, Selection, UnpackError, Unpacked, Unpacker};

/// The name prefix of internal inputs for function calls. They are safe to hard-link, because only
/// the long-lived process that executes the calls opens them, and never for writing.
const CALL_INPUT_PREFIX: &str = ".muster-";

/// Identifies a file in the store by its digest and by whether it is data or a program.
type ObjectKey = (Digest, FileUse);

/// The store files that the current execution can reach through hard links.
#[derive(Debug, Default)]
pub(super) struct StoreLinks {
    /// Files that may be shared with other executions, with their metadata from before the
    /// execution.
    shared_links: BTreeMap<ObjectKey, Option<Stamp>>,
    /// Files to which only this execution has links.
    exclusive_links: BTreeMap<ObjectKey, ExclusiveLink>,
    /// Files that a task has overwritten through an exclusive link, or that had no exclusive link
    /// to give. Later tasks get copies instead.
    copied: BTreeSet<Digest>,
}

impl StoreLinks {
    /// Releases the exclusive links, so that other executions can use the files.
    pub fn release(&mut self) {
        self.exclusive_links.clear();
    }
}

/// Returns the exit reason of an execution whose archive `input` could not be unpacked.
pub(super) fn unpacking_failure(
    store: &ContentStore,
    input: &InputFile,
    error: UnpackError,
) -> ExitReason {
    let name = input.name.clone();
    let staging_failed =
        |reason: String| ExitReason::StagingFailed { name: input.name.clone(), reason };
    match error {
        UnpackError::Fault(fault) => ExitReason::BadArchive { name, fault },
        UnpackError::Exhausted { resource, measured, limit } => {
            ExitReason::Exhausted { resource, measured, limit }
        }
        UnpackError::Corrupt => {
            // Verifying removes the corrupt archive from the store, so that it is fetched again.
            let _ = store.verify(input.file.digest);
            staging_failed("its contents are corrupt".to_owned())
        }
        UnpackError::Disk(error) if is_full(&error) => ExitReason::NoSpace,
        UnpackError::Disk(error) => staging_failed(error.to_string()),
    }
}

impl Sandbox {
    /// Places the inputs of `execution`, and creates the parent directories of its inputs and
    /// outputs.
    pub fn stage_inputs(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
    ) -> Result<(), ExitReason> {
        self.is_in_use = true;
        let mounts = self.mounts;
        let has_old_inputs = self.staged.reused.entries.is_reusable();
        let mut result = self.place_inputs(store, execution);
        let is_short_of_space = result == Err(ExitReason::NoSpace);
        if result.is_err() && (has_old_inputs || is_short_of_space || self.mounts != mounts) {
            // An earlier task's inputs were in the way, or the overlay could not be mounted.
            self.discard_inputs().map_err(sandbox_failure)?;
            if is_short_of_space || self.mounts != mounts {
                self.drop_idle_copies().map_err(sandbox_failure)?;
            }
            result = self.place_inputs(store, execution);
        }
        if result.is_err() {
            self.staged.reused.clear();
        }
        result?;
        match &execution.checkpoint {
            Some(spec) => self.restore(store, execution, &spec.previous),
            None => Ok(()),
        }
    }

    fn discard_inputs(&mut self) -> io::Result<()> {
        self.store_links.release();
        self.enter(0)?;
        self.remove_contents()
    }

    fn place_inputs(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
    ) -> Result<(), ExitReason> {
        self.store_links.shared_links.clear();
        self.staged.clear();
        let layout = SandboxLayout::of(execution);
        let can_mount = self.mounts != Mounts::None;
        let trees = if can_mount { execution.shareable_trees() } else { Vec::new() };
        let bytes = execution.shareable_bytes(&trees);
        // A user namespace has side effects, which the worker has accepted in order to share.
        let is_wanted = self.mounts == Mounts::User && bytes > 0;
        let needs_sharing = can_mount && (is_wanted || !self.can_afford_copy(bytes));
        let shared_trees = if needs_sharing { &trees[..] } else { &[] };
        let trees = self.open_trees(store, execution, shared_trees, layout)?;
        let inputs = execution.inputs.iter().filter(|input| {
            input.kind != InputKind::Archive
                || trees.iter().all(|tree| *tree.name != *input.name.as_bytes())
        });
        // These files are moved to their final paths, so they cannot stay for the next task.
        let merged = execution.made_inputs.iter().filter(|made| made.merge.is_some());
        let merged =
            BTreeSet::from_iter(merged.flat_map(|made| &made.files).map(|file| &file.name));
        let (reused, others): (Vec<&InputFile>, Vec<&InputFile>) =
            inputs.partition(|input| match input.kind {
                InputKind::Archive => true,
                InputKind::File(_) => !merged.contains(&input.name),
                InputKind::Data | InputKind::Program => {
                    self.store_links.copied.contains(&input.file.digest)
                        && !merged.contains(&input.name)
                }
            });
        self.prepare_for(execution, &reused, layout).map_err(sandbox_failure)?;
        // A large file that only one task reads is not worth copying.
        let is_new = |input: &InputFile| !self.staged.reused.has_file(input);
        let may_link =
            needs_sharing || can_mount && execution.linkable_bytes(is_new) >= LINKED_BYTES_MIN;
        let root = self.root.as_fd();
        let work = self.work_dir.as_fd();
        let placement = Placement { store, execution, inputs: &reused, root, work, may_link };
        self.staged.reused.update(&placement)?;
        self.place_other_inputs(store, execution, &others)?;
        if may_link && (!trees.is_empty() || self.staged.reused.has_links()) {
            self.mount_layer(trees).map_err(sandbox_failure)?;
        }
        Ok(())
    }

    /// Returns whether every slot can have its own copy of inputs of this size. Such a copy is made
    /// once, while an overlay costs each task several milliseconds.
    fn can_afford_copy(&self, bytes: u64) -> bool {
        let total_bytes = || bytes.saturating_mul(*CPU_COUNT as u64);
        bytes == 0
            || bytes <= SLOT_COPY_BYTES_MAX
                && total_bytes() <= self.cache_bytes_max
                && free_bytes(self.slot.as_fd()).is_ok_and(|free| total_bytes() <= free / 2)
    }

    /// Enters a sandbox in which all inputs are unchanged and have this `layout`.
    fn prepare_for(
        &mut self,
        execution: &ExecutionSpec,
        inputs: &[&InputFile],
        layout: SandboxLayout,
    ) -> io::Result<()> {
        if self.staged.reused.entries.is_watched() {
            // A function server, or another slot's write to a linked file, may have caused changes.
            self.undo_changes()?;
        }
        // A function server stays in the directory in which it was started.
        if execution.call.is_none() {
            self.choose_sandbox(inputs, layout)?;
        }
        let reused = &self.staged.reused;
        if reused.entries.is_reusable() && (reused.layout != layout || inputs.is_empty()) {
            self.remove_contents()?;
        }
        self.staged.reused.layout = layout;
        self.enter(layout.work_depth)
    }

    /// Places the inputs that are not reused, and prepares the directories of the outputs. They are
    /// removed after the task, like the task's own changes.
    fn place_other_inputs(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        inputs: &[&InputFile],
    ) -> Result<(), ExitReason> {
        for input in inputs {
            let to_exit_reason = |error| staging_failure(&input.name, &error);
            if self.make_way(execution, &input.name).map_err(to_exit_reason)? {
                self.place_input(store, execution, input).map_err(to_exit_reason)?;
                self.staged.record(self.work_dir.as_fd(), &input.name.as_bytes());
            }
        }
        // These inputs come directly from a `muster` command on this host, bypassing the store.
        for input in &execution.direct_inputs {
            let dir = execution.direct_dir();
            let dir = dir.ok_or_else(|| ExitReason::InputMissing(input.name.clone()))?;
            let has_way = self.make_way(execution, &input.name);
            if has_way.map_err(|error| staging_failure(&input.name, &error))? {
                direct_files::place_input(dir, input)?;
                self.staged.record(self.work_dir.as_fd(), &input.name.as_bytes());
            }
        }
        if !execution.made_inputs.is_empty() {
            self.staged.reused.unlock_all(self.root.as_fd()).map_err(sandbox_failure)?;
        }
        let unpacked = self.place_made_inputs(store, execution)?;
        let root = self.root.as_fd();
        let work = self.work_dir.as_fd();
        let reused = &mut self.staged.reused;
        for output in execution.outputs.iter().filter(|output| output.name.levels_up() == 0) {
            let name = muster_store::glob::name_to_prepare(output);
            (reused.entries.unlock_parents(root, &reused.path_of(&name)))
                .and_then(|()| create_parents(work, &name, execution))
                .map_err(|error| staging_failure(&output.name, &error))?;
        }
        reused.finish(root).map_err(sandbox_failure)?;
        // Set directory attributes last, innermost first, because adding an entry changes a
        // directory's modification time.
        for directory in unpacked.iter().flat_map(|unpacked| &unpacked.directories).rev() {
            directory.apply(work).map_err(|error| staging_failure(&directory.name, &error))?;
        }
        for name in unpacked.iter().flat_map(|unpacked| &unpacked.names) {
            self.staged.record(work, &name.as_bytes());
        }
        Ok(())
    }

    /// Prepares the directories of the input `name`. Returns false if an archive provides the file.
    fn make_way(&mut self, execution: &ExecutionSpec, name: &RelPath) -> io::Result<bool> {
        let reused = &mut self.staged.reused;
        let path = reused.path_of(name);
        let entry = reused.entries.get(&path);
        if entry.is_some_and(|entry| entry.origin == Origin::Archive && !entry.stamp.is_directory())
        {
            return Ok(false);
        }
        reused.entries.unlock_parents(self.root.as_fd(), &path)?;
        create_input_parents(self.work_dir.as_fd(), name, execution)
    }

    /// Finishes placing the inputs that other tasks have made. A task returns its small outputs in
    /// one archive, which is unpacked here. Its other outputs were placed as ordinary inputs.
    ///
    /// An input with a `merge` is unpacked into a staging
    /// directory, and then moved over the sandbox's other files.
    fn place_made_inputs(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
    ) -> Result<Vec<Unpacked>, ExitReason> {
        let mut placed = Vec::new();
        let mut merges = Vec::new();
        for made in &execution.made_inputs {
            let mut unpacked = self.unpack_made_input(store, execution, made)?.unwrap_or_default();
            if let Some(merge) = &made.merge {
                unpacked.names.extend(made.files.iter().map(|file| file.name.clone()));
                merges.push(StagedMerge { merge, producer: made.producer, names: unpacked.names });
            } else {
                placed.push(unpacked);
            }
        }
        for made in execution.made_inputs.iter().filter(|made| made.merge.is_none()) {
            // Check that the input exists, following symbolic links, because a link may point to an
            // output that this execution does not receive.
            rustix::fs::statat(&self.work_dir, &*made.name.as_bytes(), AtFlags::empty())
                .map_err(|_| ExitReason::InputMissing(made.name.clone()))?;
        }
        if let Some(first) = merges.first() {
            let names = place_merges(self.work_dir.as_fd(), &merges, directory_mode(execution))
                .map_err(|error| staging_failure(&first.merge.target, &error))?;
            placed.push(Unpacked { names, ..Unpacked::default() });
        }
        Ok(placed)
    }

    /// Unpacks the entries that this execution needs from another task's output archive.
    fn unpack_made_input(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        made: &MadeInput,
    ) -> Result<Option<Unpacked>, ExitReason> {
        let Some(pack) = &made.pack else {
            return Ok(None);
        };
        let select = |name: RelPath| {
            let moved = match &made.merge {
                Some(merge) => merge.staged_name(&name),
                None => name.moved(&made.output, &made.name),
            };
            moved.filter(|name| name.levels_up() == 0)
        };
        unpack_archive(store, execution, self.work_dir.as_fd(), pack, &select).map(Some)
    }

    /// Checks the linked inputs that may have been modified since `staged_ms`, a wall-clock time.
    /// Removes corrupt files from the store, and returns their digests.
    ///
    /// A task can write to a linked file if it runs as root or changes the permissions. The task
    /// may then delete its link, so this check looks at the store's files, not at the sandbox.
    ///
    /// The check costs two system calls per file, one of which repairs the permissions. Files that
    /// the store still considers verified ("sealed") are not hashed. Any other file is hashed if
    /// its metadata has changed. It is also hashed if its timestamp is within a clock tick of
    /// `staged_ms` or later, because a second write in the same tick leaves the timestamp
    /// unchanged.
    pub fn find_corrupted_inputs(&mut self, store: &ContentStore, staged_ms: u64) -> Vec<Digest> {
        let links = &mut self.store_links;
        let modified_links = links.exclusive_links.iter().filter(|(_, link)| !link.is_untouched());
        let modified_links: BTreeMap<&ObjectKey, &ExclusiveLink> = modified_links.collect();
        for link in modified_links.values() {
            remove_tree::clear_immutable(link.as_fd());
        }
        for (digest, file_use) in links.shared_links.keys().chain(modified_links.keys().copied()) {
            // Ignore errors, because the problem is detected when the file is next placed.
            let _ = store.repair_permissions(*digest, *file_use);
        }
        let is_suspect = |(object_key, stamp_before): &(&ObjectKey, &Option<Stamp>)| {
            let (digest, file_use) = **object_key;
            if store.is_sealed(digest, file_use) {
                return false;
            }
            let current_stamp = store.stamp(digest, file_use);
            let cutoff_ms = i128::from(staged_ms.saturating_sub(FILE_TIME_SLACK_MS));
            let is_old_enough =
                |current_stamp: Stamp| current_stamp.mtime_ns / 1_000_000 < cutoff_ms;
            current_stamp != **stamp_before || !current_stamp.is_some_and(is_old_enough)
        };
        let suspects = links.shared_links.iter().filter(is_suspect);
        let suspects = suspects.map(|(object_key, _)| object_key);
        let suspects: BTreeSet<Digest> = suspects
            .chain(modified_links.into_keys())
            .map(|digest_and_use| digest_and_use.0)
            .collect();
        let is_corrupted = |digest: &Digest| matches!(store.verify(*digest), Ok(false));
        let corrupted: Vec<Digest> = suspects.into_iter().filter(is_corrupted).collect();
        if !links.exclusive_links.is_empty() && links.copied.len() < COPIED_MAX {
            links.copied.extend(&corrupted);
        }
        corrupted
    }

    /// Places an input for one execution. Only a large file without attributes can be linked.
    fn place_input(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        input: &InputFile,
    ) -> io::Result<()> {
        if input.file.bytes <= COPIED_BYTES_MAX || matches!(input.kind, InputKind::File(_)) {
            return copy_input(store, input);
        }
        let is_for_call = input.kind == InputKind::Data
            && execution.call.is_some()
            && input.name.as_str().starts_with(CALL_INPUT_PREFIX);
        let result = if self.runs_as_root && !is_for_call {
            self.place_exclusively(store, input)
        } else {
            self.place_link(store, input)
        };
        result.map_err(|error| checkout_failure(store, input, error))
    }

    /// Hard-links a large file from the store. The input must not need its own permissions or
    /// modification time.
    fn place_link(&mut self, store: &ContentStore, input: &InputFile) -> Result<(), ContentError> {
        let digest = input.file.digest;
        let file_use = usage_of(input.kind);
        store.checkout(digest, &path_of(&input.name), CheckoutMode::HardLink, file_use)?;
        let stamp = store.stamp(digest, file_use);
        self.store_links.shared_links.insert((digest, file_use), stamp);
        Ok(())
    }

    /// Places an input for a task that runs as root, and so can write through any hard link.
    /// Normally the task gets an exclusive link, which means that no other execution uses the
    /// store's file meanwhile.
    ///
    /// The task gets a copy if another execution is using the file, or if it is a data file that
    /// has other hard links, for example from another store.
    fn place_exclusively(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<(), ContentError> {
        let digest = input.file.digest;
        let file_use = usage_of(input.kind);
        let is_shared = file_use == FileUse::Data
            && std::fs::metadata(store.path(digest)).is_ok_and(|metadata| metadata.nlink() > 1);
        if !is_shared {
            match store.checkout_exclusive(digest, &path_of(&input.name), file_use) {
                Ok(Some(link)) => {
                    self.store_links.exclusive_links.insert((digest, file_use), link);
                    return Ok(());
                }
                Ok(None) | Err(ContentError::Full(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if self.store_links.copied.len() >= COPIED_MAX {
            self.store_links.copied.clear();
        }
        self.store_links.copied.insert(digest);
        store.checkout(digest, &path_of(&input.name), CheckoutMode::Copy, file_use)
    }
}

/// Copies an input from the store into the current directory.
pub(super) fn copy_input(store: &ContentStore, input: &InputFile) -> io::Result<()> {
    let name = path_of(&input.name);
    (store.checkout(input.file.digest, &name, CheckoutMode::Copy, usage_of(input.kind)))
        .map_err(|error| checkout_failure(store, input, error))?;
    match input.kind {
        // Skip `chmod` for mode 644, which a new copy already has.
        InputKind::File(FileAttributes { mode: 0o644, modified_ns }) => {
            let times = mtime_only_timestamps(modified_ns);
            Ok(rustix::fs::utimensat(CWD, &name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
        }
        InputKind::File(attributes) => set_attributes(&name, attributes),
        InputKind::Data | InputKind::Program | InputKind::Archive => Ok(()),
    }
}

fn checkout_failure(store: &ContentStore, input: &InputFile, error: ContentError) -> io::Error {
    if let ContentError::WrongDigest { .. } = error {
        // Verifying removes the corrupt file from the store, so that it is fetched again.
        let _ = store.verify(input.file.digest);
    }
    error.into()
}

/// Returns the mode that `mkdir` gives a directory in the task.
pub(super) fn directory_mode(execution: &ExecutionSpec) -> Mode {
    Mode::RWXU | ((Mode::RWXG | Mode::RWXO) - execution.umask())
}

/// Creates a directory with `mode`, regardless of the supervisor's umask.
pub(super) fn create_directory(dir: BorrowedFd<'_>, name: &[u8], mode: Mode) -> Result<(), Errno> {
    rustix::fs::mkdirat(dir, name, mode)?;
    // Ignore errors, because some file systems do not support permissions.
    rustix::fs::chmodat(dir, name, mode, AtFlags::empty()).ok();
    Ok(())
}

/// Creates the parent directories of `name`. Stops and returns false at a symbolic link, because a
/// link from an archive may point out of the sandbox.
pub(super) fn create_parents(
    dir: BorrowedFd<'_>,
    name: &RelPath,
    execution: &ExecutionSpec,
) -> io::Result<bool> {
    let name = name.as_bytes();
    for (slash, _) in name.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
        let directory = &name[..slash];
        if directory.rsplit(|byte| *byte == b'/').next() == Some(b"..") {
            continue;
        }
        match create_directory(dir, directory, directory_mode(execution)) {
            Ok(()) => {}
            Err(Errno::EXIST) => {
                let stat = rustix::fs::statat(dir, directory, AtFlags::SYMLINK_NOFOLLOW)?;
                if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
                    return Ok(false);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

/// Like [`create_parents`], for an input, which must not be written through a symbolic link.
/// Returns false if a link already leads to a file of this name in the sandbox, and fails with
/// `ELOOP` at any other link.
pub(super) fn create_input_parents(
    dir: BorrowedFd<'_>,
    name: &RelPath,
    execution: &ExecutionSpec,
) -> io::Result<bool> {
    if create_parents(dir, name, execution)? {
        return Ok(true);
    }
    let file =
        open_within(dir, &*name.as_bytes(), OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH);
    file.map(|_| false).map_err(|_| Errno::LOOP.into())
}

/// Unpacks the selected entries of an archive below `dir`.
pub(super) fn unpack_archive(
    store: &ContentStore,
    execution: &ExecutionSpec,
    dir: BorrowedFd<'_>,
    input: &InputFile,
    select: Selection<'_>,
) -> Result<Unpacked, ExitReason> {
    let unpacker = Unpacker::new(dir, &input.name, execution).with_selection(select);
    let digest = input.file.digest;
    let contents = store.open_object(digest);
    let contents = contents.map_err(|error| ExitReason::StagingFailed {
        name: input.name.clone(),
        reason: error.to_string(),
    })?;
    let unpacked = unpacker.unpack(contents, digest);
    unpacked.map_err(|error| unpacking_failure(store, input, error))
}

impl DirectoryAttributes {
    /// Sets the directory's mode and times. Using the path is safe, because the unpacker has
    /// checked that no component is a symbolic link, and directories are never replaced.
    pub(super) fn apply(&self, work: BorrowedFd<'_>) -> io::Result<()> {
        let name = self.name.as_bytes();
        let mode = Mode::from_raw_mode(u32::from(self.attributes.mode) & 0o777);
        rustix::fs::chmodat(work, &*name, mode, AtFlags::empty())?;
        let times = mtime_only_timestamps(self.attributes.modified_ns);
        rustix::fs::utimensat(work, &*name, &times, AtFlags::empty())?;
        Ok(())
    }
}

/// Decodes `name` into a file system path.
pub(super) fn path_of(name: &RelPath) -> PathBuf {
    OsString::from(OsStr::from_bytes(&name.as_bytes())).into()
}

/// Sets a file's permissions and modification time. `name` is relative to the current directory.
pub(super) fn set_attributes(name: &std::path::Path, attributes: FileAttributes) -> io::Result<()> {
    let mode = Mode::from_raw_mode(u32::from(attributes.mode) & 0o777);
    rustix::fs::chmodat(CWD, name, mode, AtFlags::empty())?;
    let times = mtime_only_timestamps(attributes.modified_ns);
    rustix::fs::utimensat(CWD, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(())
}

/// Returns whether an input is checked out of the store as data or as a program.
pub(super) fn usage_of(kind: InputKind) -> FileUse {
    match kind {
        InputKind::Program => FileUse::Program,
        InputKind::Data | InputKind::Archive | InputKind::File(_) => FileUse::Data,
    }
}

pub(super) fn staging_failure(name: &RelPath, error: &io::Error) -> ExitReason {
    if is_full(error) {
        return ExitReason::NoSpace;
    }
    if Errno::from_io_error(error) == Some(Errno::LOOP) {
        return ExitReason::BadArchive { name: name.clone(), fault: ArchiveFault::LeadsOut };
    }
    ExitReason::StagingFailed { name: name.clone(), reason: error.to_string() }
}

/// The size above which the slots share inputs through an overlay, if they can mount one. It
/// exceeds the largest directory that a task sees by default, with the headers of its archives.
const SLOT_COPY_BYTES_MAX: u64 = 320 << 20;

/// The maximum number of digests in `StoreLinks::copied`.
const COPIED_MAX: usize = 1_024;

/// How far file timestamps can lag behind the clock: one kernel tick at 100 Hz.
pub(super) const FILE_TIME_SLACK_MS: u64 = 10;
