//! Places the inputs of an execution in the sandbox.
//!
//! Most inputs come from the worker's content store. Small files are copied. Large files may be
//! hard-linked or provided by an overlay mount, so this module also checks after the execution
//! whether the task has overwritten any of them in the store.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use muster_proto::task::{FileAttributes, FileRef, InputFile, InputKind, MadeInput};
use muster_proto::{Digest, HERE, RelPath};
use muster_store::content::{
    COPIED_BYTES_MAX, CheckoutMode, ContentError, ContentStore, ExclusiveLink, FileUse, Stamp,
    mtime_only_timestamps,
};
use muster_store::remove_tree;
use rustix::fs::{AtFlags, CWD, FileType, Mode};
use rustix::io::Errno;

use super::input_tree::InputTree;
use super::layer::OverlayInputs;
use super::message::{ExecutionSpec, ExitReason};
use super::place_overlays::{StagedOverlay, place_overlays};
use super::private_copies::PrivateCopies;
use super::sandbox::Sandbox;
use super::slot_trees::TreeDirectories;
use super::unpack::{DirectoryAttributes, Selection, UnpackError, Unpacked, Unpacker};
use super::{collect_outputs, direct_files};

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
    /// Files that a task has overwritten through an exclusive link. Later tasks get copies instead.
    overwritten: BTreeSet<Digest>,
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
        UnpackError::Disk(error) if collect_outputs::is_no_space(&error) => ExitReason::NoSpace,
        UnpackError::Disk(error) => staging_failed(error.to_string()),
    }
}

impl Sandbox {
    /// Places the inputs of `execution`, and creates the parent directories of its inputs and
    /// outputs. `umask` is the task's umask.
    pub fn stage_inputs(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        umask: Mode,
    ) -> Result<(), ExitReason> {
        let execution = &*mask_made_input_modes(execution, umask);
        self.private_copies.iter_mut().for_each(PrivateCopies::begin_execution);
        self.store_links.shared_links.clear();
        self.staged.clear();
        // Nest the working directory, so that inputs such as `../a` stay inside the sandbox.
        let work_depth = execution.inputs.iter().map(|input| input.name.levels_up()).max();
        let work_depth = work_depth.unwrap_or(0);
        let mounted_inputs = self.mount_layer(store, execution, work_depth)?;
        let current_dir = || RelPath::new(HERE).expect("the directory itself is a path");
        (self.enter(work_depth)).map_err(|error| staging_failure(&current_dir(), &error))?;
        let trees = InputTree::find_all(execution);
        let is_outside_trees = |input: &&InputFile| !trees.iter().any(|tree| tree.contains(input));
        let inputs = execution.inputs.iter().filter(is_outside_trees);
        let is_archive = |input: &&InputFile| input.kind == InputKind::Archive;
        for input in inputs.clone().filter(|input| !is_archive(input)) {
            let result = self.create_parents(&input.name);
            result
                .and_then(|()| self.place_input(store, execution, input, mounted_inputs))
                .map_err(|error| staging_failure(&input.name, &error))?;
        }
        self.place_direct_inputs(execution)?;
        let slot = self.slot.as_fd();
        let work = self.work_dir.as_fd();
        for tree in trees.iter().filter(|_| !mounted_inputs.has_trees) {
            let places = TreeDirectories { slot, work };
            (self.slot_trees).place(store, execution, tree, places, &mut self.staged)?;
        }
        // Unpack archives last, so that no input is written through a symbolic link from an
        // archive.
        let mut unpacked = Vec::new();
        // Skip the archive entries whose paths belong to inputs that other tasks have made.
        let made_names =
            BTreeSet::from_iter(execution.made_inputs.iter().map(|made| made.name.as_str()));
        let is_from_other_task = |name: &RelPath| {
            let name = name.as_str();
            let mut ancestors = name.match_indices('/').map(|(index, _)| &name[..index]);
            made_names.contains(name)
                || made_names.contains(HERE)
                || ancestors.any(|ancestor| made_names.contains(ancestor))
        };
        for input in inputs.clone().filter(is_archive) {
            unpacked.push(self.unpack_archive(store, execution, input, &|name| {
                (!is_from_other_task(&name)).then_some(name)
            })?);
        }
        unpacked.extend(self.place_made_inputs(store, execution, umask)?);
        let outputs = execution.outputs.iter();
        for output in outputs.filter(|output| output.name.levels_up() == 0) {
            self.create_parents(&muster_store::glob::name_to_prepare(output))
                .map_err(|error| staging_failure(&output.name, &error))?;
        }
        let names = inputs.map(|input| &input.name);
        for name in names.chain(unpacked.iter().flat_map(|unpacked| &unpacked.names)) {
            self.staged.record(self.work_dir.as_fd(), &name.as_bytes());
        }
        // Set directory attributes last, innermost first, because adding an entry changes a
        // directory's modification time.
        let directories = unpacked.iter().flat_map(|unpacked| &unpacked.directories);
        for directory in directories.rev() {
            directory
                .apply(self.work_dir.as_fd())
                .map_err(|error| staging_failure(&directory.name, &error))?;
        }
        match &execution.checkpoint {
            Some(spec) => self.restore(store, execution, &spec.previous),
            None => Ok(()),
        }
    }

    /// Places the inputs that come directly from a `muster` command on this host, bypassing the
    /// store.
    fn place_direct_inputs(&mut self, execution: &ExecutionSpec) -> Result<(), ExitReason> {
        for input in &execution.direct_inputs {
            let dir = execution.direct_dir();
            let dir = dir.ok_or_else(|| ExitReason::InputMissing(input.name.clone()))?;
            (self.create_parents(&input.name))
                .map_err(|error| staging_failure(&input.name, &error))?;
            direct_files::place_input(dir, input)?;
            (self.staged).record(self.work_dir.as_fd(), &input.name.as_bytes());
        }
        Ok(())
    }

    /// Finishes placing the inputs that other tasks have made. A task returns its small outputs in
    /// one archive, which is unpacked here. Its other outputs were placed as ordinary inputs.
    ///
    /// An input with an `overlay` (unrelated to overlay mounts) is unpacked into a staging
    /// directory, and then moved over the sandbox's other files.
    fn place_made_inputs(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        umask: Mode,
    ) -> Result<Vec<Unpacked>, ExitReason> {
        let mut placed = Vec::new();
        let mut overlays = Vec::new();
        for made in &execution.made_inputs {
            let mut unpacked =
                self.unpack_made_input(store, execution, made, umask)?.unwrap_or_default();
            if let Some(overlay) = &made.overlay {
                unpacked.names.extend(made.files.iter().map(|file| file.name.clone()));
                overlays.push(StagedOverlay {
                    overlay,
                    producer: made.producer,
                    names: unpacked.names,
                });
            } else {
                placed.push(unpacked);
            }
        }
        for made in execution.made_inputs.iter().filter(|made| made.overlay.is_none()) {
            // Check that the input exists, following symbolic links, because a link may point to an
            // output that this execution does not receive.
            rustix::fs::statat(&self.work_dir, &*made.name.as_bytes(), AtFlags::empty())
                .map_err(|_| ExitReason::InputMissing(made.name.clone()))?;
        }
        if let Some(first) = overlays.first() {
            let names = place_overlays(self.work_dir.as_fd(), &overlays)
                .map_err(|error| staging_failure(&first.overlay.target, &error))?;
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
        umask: Mode,
    ) -> Result<Option<Unpacked>, ExitReason> {
        let Some(pack) = &made.pack else {
            return Ok(None);
        };
        let select = |name: RelPath| {
            let moved = match &made.overlay {
                Some(overlay) => overlay.staged_name(&name),
                None => name.moved(&made.output, &made.name),
            };
            moved.filter(|name| name.levels_up() == 0)
        };
        let unpacker =
            Unpacker::new(self.work_dir.as_fd(), &pack.name, execution).with_selection(&select);
        unpack_with(store, unpacker.with_umask(umask), pack).map(Some)
    }

    pub(super) fn unpack_archive(
        &self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        input: &InputFile,
        select: Selection<'_>,
    ) -> Result<Unpacked, ExitReason> {
        unpack_archive(store, execution, self.work_dir.as_fd(), input, select)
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
        if !links.exclusive_links.is_empty() && links.overwritten.len() < OVERWRITTEN_MAX {
            links.overwritten.extend(&corrupted);
        }
        corrupted
    }

    /// Places one input so that the task's changes stay in the sandbox. Small inputs are verified
    /// and copied. A large `InputKind::File` needs its own permissions and modification time, which
    /// a hard link cannot have. It gets a private copy instead, which is reused for later
    /// executions.
    fn place_input(
        &mut self,
        store: &ContentStore,
        execution: &ExecutionSpec,
        input: &InputFile,
        mounted_inputs: OverlayInputs,
    ) -> io::Result<()> {
        let FileRef { digest, bytes } = input.file;
        let file_use = usage_of(input.kind);
        let name = path_of(&input.name);
        let is_small = bytes <= COPIED_BYTES_MAX;
        let result = match input.kind {
            _ if is_small => store.checkout(digest, &name, CheckoutMode::Copy, file_use),
            // The overlay mount already provides the file.
            InputKind::File(_) if mounted_inputs.has_files => {
                let stamp = store.stamp(digest, file_use);
                self.store_links.shared_links.insert((digest, file_use), stamp);
                return Ok(());
            }
            InputKind::File(_) => self.place_private_copy(store, input),
            InputKind::Data
                if execution.call.is_some()
                    && input.name.as_str().starts_with(CALL_INPUT_PREFIX) =>
            {
                self.place_link(store, input)
            }
            InputKind::Data | InputKind::Program | InputKind::Archive if self.runs_as_root => {
                self.place_exclusively(store, input)
            }
            InputKind::Data | InputKind::Program | InputKind::Archive => {
                self.place_link(store, input)
            }
        };
        if let Err(ContentError::WrongDigest { .. }) = &result {
            // Verifying removes the corrupt file from the store, so that it is fetched again.
            let _ = store.verify(digest);
        }
        result.map_err(io::Error::from)?;
        if let (InputKind::File(attributes), true) = (input.kind, is_small) {
            // Skip `chmod` for mode 644, which a new copy already has.
            if attributes.mode == 0o644 {
                rustix::fs::utimensat(
                    CWD,
                    &name,
                    &mtime_only_timestamps(attributes.modified_ns),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            } else {
                set_attributes(&name, attributes)?;
            }
        }
        Ok(())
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
    /// The task gets a private copy in three cases: another execution is using the file, an earlier
    /// task overwrote it, or it is a data file that has other hard links, for example from another
    /// store.
    fn place_exclusively(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<(), ContentError> {
        let digest = input.file.digest;
        let file_use = usage_of(input.kind);
        let is_shared = file_use == FileUse::Data
            && std::fs::metadata(store.path(digest)).is_ok_and(|metadata| metadata.nlink() > 1);
        if !is_shared && !self.store_links.overwritten.contains(&digest) {
            match store.checkout_exclusive(digest, &path_of(&input.name), file_use) {
                Ok(Some(link)) => {
                    self.store_links.exclusive_links.insert((digest, file_use), link);
                    return Ok(());
                }
                Ok(None) | Err(ContentError::Full(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.place_private_copy(store, input)
    }

    fn place_private_copy(
        &mut self,
        store: &ContentStore,
        input: &InputFile,
    ) -> Result<(), ContentError> {
        if self.private_copies.is_none() {
            let mut copies = PrivateCopies::create(self.slot()?)?;
            copies.begin_execution();
            self.private_copies = Some(copies);
        }
        let work = self.work_dir.as_fd();
        let copies = self.private_copies.as_mut();
        copies.map_or(Ok(()), |copies| copies.place_copy(store, work, input))
    }

    /// Creates the parent directories of `name` in the working directory.
    pub(super) fn create_parents(&self, name: &RelPath) -> io::Result<()> {
        create_parents(self.work_dir.as_fd(), name)
    }
}

/// Applies `umask` to those outputs of other tasks that were recorded with default permissions. For
/// example, mode 666 becomes 644 with umask 022.
fn mask_made_input_modes(execution: &ExecutionSpec, umask: Mode) -> Cow<'_, ExecutionSpec> {
    if execution.made_inputs.is_empty() {
        return Cow::Borrowed(execution);
    }
    let mut execution = execution.clone();
    let made = execution.made_inputs.iter().flat_map(|made| &made.files);
    let made = BTreeSet::from_iter(made.map(|file| &file.name));
    for input in execution.inputs.iter_mut().filter(|input| made.contains(&input.name)) {
        if let InputKind::File(attributes) = &mut input.kind {
            attributes.mode = mask_default_mode(attributes.mode, umask);
        }
    }
    Cow::Owned(execution)
}

/// Applies `umask` to the modes 666 and 777, which outputs use to mean "default permissions".
pub(super) fn mask_default_mode(mode: u16, umask: Mode) -> u16 {
    if matches!(mode, 0o666 | 0o777) { mode & !(umask.as_raw_mode() as u16) } else { mode }
}

/// Creates a directory with mode 755, regardless of the supervisor's umask.
pub(super) fn create_directory(dir: BorrowedFd<'_>, name: &[u8]) -> Result<(), Errno> {
    let mode = Mode::from_raw_mode(0o755);
    rustix::fs::mkdirat(dir, name, mode)?;
    // Ignore errors, because some file systems do not support permissions.
    rustix::fs::chmodat(dir, name, mode, AtFlags::empty()).ok();
    Ok(())
}

/// Creates the parent directories of `name`. Stops at a symbolic link, because a link from an
/// archive may point out of the sandbox.
pub(super) fn create_parents(dir: BorrowedFd<'_>, name: &RelPath) -> io::Result<()> {
    let name = name.as_bytes();
    for (slash, _) in name.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
        let directory = &name[..slash];
        if directory.rsplit(|byte| *byte == b'/').next() == Some(b"..") {
            continue;
        }
        match create_directory(dir, directory) {
            Ok(()) => {}
            Err(Errno::EXIST) => {
                let stat = rustix::fs::statat(dir, directory, AtFlags::SYMLINK_NOFOLLOW)?;
                if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
                    break;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Unpacks the selected entries of an archive below `dir`.
pub(super) fn unpack_archive(
    store: &ContentStore,
    execution: &ExecutionSpec,
    dir: BorrowedFd<'_>,
    input: &InputFile,
    select: Selection<'_>,
) -> Result<Unpacked, ExitReason> {
    unpack_with(store, Unpacker::new(dir, &input.name, execution).with_selection(select), input)
}

fn unpack_with(
    store: &ContentStore,
    unpacker: Unpacker<'_>,
    input: &InputFile,
) -> Result<Unpacked, ExitReason> {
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
    if collect_outputs::is_no_space(error) {
        return ExitReason::NoSpace;
    }
    ExitReason::StagingFailed { name: name.clone(), reason: error.to_string() }
}

/// The maximum number of digests in `StoreLinks::overwritten`.
const OVERWRITTEN_MAX: usize = 1_024;

/// How far file timestamps can lag behind the clock: one kernel tick at 100 Hz.
pub(super) const FILE_TIME_SLACK_MS: u64 = 10;
