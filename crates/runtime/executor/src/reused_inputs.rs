//! Leaves a task's inputs in the sandbox for the next task, which usually has most of them too.
//!
//! After a task, only its changes are removed (see [`ReusedEntries`]). Before the next task, the
//! inputs that it lacks are removed, and the new inputs and the missing entries are placed. The
//! result is the same as placing all inputs in an empty sandbox: first the archives in their
//! order, each replacing the files that are already there, and then the files that they lack.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::mem::take;
use std::os::fd::BorrowedFd;

use muster_proto::task::{FileAttributes, InputFile, InputKind};
use muster_proto::{HERE, RelPath};
use muster_store::content::{COPIED_BYTES_MAX, ContentStore, mtime_only_timestamps};
use rustix::fs::{AtFlags, CWD, Mode};

use super::message::{ExecutionSpec, ExitReason};
use super::place_inputs::{
    copy_input, create_input_parents, directory_mode, path_of, staging_failure, unpack_archive,
};
use super::reused_entries::{Entry, Origin, ROOT, ReusedEntries, ancestors, join};
use super::sandbox::WORK_DIR;

/// The inputs that are in a sandbox.
#[derive(Debug, Default)]
pub(super) struct ReusedInputs {
    files: HashSet<InputFile>,
    /// The archives, in the order in which they were unpacked.
    archives: Vec<PlacedArchive>,
    pub entries: ReusedEntries,
    pub layout: SandboxLayout,
    /// The size of the inputs that are not links. Compressed archives are larger once unpacked.
    pub bytes: u64,
}

/// The settings that executions must share to reuse each other's inputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SandboxLayout {
    /// The depth of the working directory below the sandbox root.
    pub work_depth: usize,
    /// The mode of the directories that no input describes.
    pub directory_mode: u32,
}

#[derive(Debug)]
struct PlacedArchive {
    input: InputFile,
    /// The paths of all entries, with the attributes of the directories that have been unpacked.
    paths: BTreeMap<Vec<u8>, Option<FileAttributes>>,
}

/// The inputs that an execution needs, and where to place them.
pub(super) struct Placement<'a> {
    pub store: &'a ContentStore,
    pub execution: &'a ExecutionSpec,
    pub inputs: &'a [&'a InputFile],
    pub root: BorrowedFd<'a>,
    /// The working directory, which is also the current directory of this process.
    pub work: BorrowedFd<'a>,
    /// Whether an overlay will be mounted, so that large files can be linked from the store.
    pub may_link: bool,
}

impl SandboxLayout {
    pub fn of(execution: &ExecutionSpec) -> Self {
        let levels = execution.inputs.iter().map(|input| input.name.levels_up());
        let directory_mode = directory_mode(execution).as_raw_mode();
        Self { work_depth: levels.max().unwrap_or(0), directory_mode }
    }

    /// Converts a name in the working directory to a path from the sandbox root. The working
    /// directory is nested in directories named `here`, so that an input such as `../a` stays
    /// inside the sandbox. At depth 1, `../a` becomes `a`, and `b` becomes `here/b`.
    pub fn path_from_root(self, name: &[u8]) -> Vec<u8> {
        let mut parts = vec![WORK_DIR.to_bytes(); self.work_depth];
        for part in name.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => drop(parts.pop()),
                _ => parts.push(part),
            }
        }
        parts.join(&b'/')
    }
}

impl ReusedInputs {
    pub fn inputs(&self) -> impl Iterator<Item = &InputFile> {
        self.files.iter().chain(self.archives.iter().map(|archive| &archive.input))
    }

    pub fn has_file(&self, input: &InputFile) -> bool {
        self.files.contains(input)
    }

    pub fn has_links(&self) -> bool {
        self.entries.iter().any(|(_, entry)| entry.origin == Origin::Link)
    }

    /// Forgets all inputs. The caller empties the sandbox.
    pub fn clear(&mut self) {
        let mut entries = take(self).entries;
        self.entries.watch = entries.watch.take();
        self.entries.watch.iter_mut().for_each(|watch| watch.clear());
    }

    /// Changes the sandbox's inputs to those of `placement`. The directories get their attributes
    /// in `finish`, so that the caller can add further files first. These count as the task's changes.
    pub fn update(&mut self, placement: &Placement<'_>) -> Result<(), ExitReason> {
        let (archives, files): (Vec<&InputFile>, Vec<&InputFile>) =
            placement.inputs.iter().partition(|input| input.kind == InputKind::Archive);
        // The outputs of other tasks take precedence over the entries of archives.
        let made_inputs = placement.execution.made_inputs.iter();
        let made_paths = BTreeSet::from_iter(made_inputs.map(|made| self.path_of(&made.name)));
        self.remove_unwanted(placement, &archives, &made_paths).map_err(sandbox_failure)?;
        let is_incomplete = !self.entries.missing.is_empty();
        let is_made =
            |path: &[u8]| ancestors(path).chain([path]).any(|dir| made_paths.contains(dir));
        let (withheld, mut missing): (BTreeSet<_>, _) =
            take(&mut self.entries.missing).into_iter().partition(|path| is_made(path));
        for (index, input) in archives.into_iter().enumerate() {
            self.place_archive(placement, index, input, &mut missing, &is_made)?;
        }
        for input in files {
            if is_incomplete || !self.files.contains(input) {
                self.place_file(placement, input)
                    .map_err(|error| staging_failure(&input.name, &error))?;
            }
        }
        let is_in_archive = |path: &Vec<u8>| self.archives.iter().any(|archive| archive.has(path));
        self.entries.missing.extend(withheld.into_iter().filter(is_in_archive));
        let is_linked = |input: &&InputFile| {
            placement.may_link
                && input.file.bytes > COPIED_BYTES_MAX
                && self
                    .entries
                    .get(&self.path_of(&input.name))
                    .is_some_and(|entry| entry.origin == Origin::Link)
        };
        let copies = self.inputs().filter(|input| !is_linked(input));
        self.bytes = copies.map(|input| input.file.bytes).fold(0, u64::saturating_add);
        let is_worth_reusing = self.entries.iter().len() >= REUSED_ENTRIES_MIN
            || self.inputs().any(|input| input.file.bytes > COPIED_BYTES_MAX);
        if is_worth_reusing && !self.entries.is_reusable() {
            self.entries.record(placement.root, ROOT, Origin::Parent).map_err(sandbox_failure)?;
        }
        self.entries.watch_new_entries(placement.root);
        Ok(())
    }

    fn remove_unwanted(
        &mut self,
        placement: &Placement<'_>,
        archives: &[&InputFile],
        made_paths: &BTreeSet<Vec<u8>>,
    ) -> io::Result<()> {
        let root = placement.root;
        if !self.entries.is_reusable() {
            return Ok(());
        }
        let wanted: HashSet<&InputFile> = placement.inputs.iter().copied().collect();
        for input in Vec::from_iter(self.files.extract_if(|input| !wanted.contains(input))) {
            let path = self.path_of(&input.name);
            if self.entries.get(&path).is_some_and(|entry| entry.origin != Origin::Archive) {
                self.entries.remove(root, &path)?;
            }
        }
        // An archive stays only if it still follows the archives that stay before it.
        let positions: HashMap<&InputFile, usize> = archives.iter().copied().zip(0..).collect();
        let mut previous = None;
        for archive in take(&mut self.archives) {
            let position = positions.get(&archive.input).copied();
            if position > previous {
                previous = position;
                self.archives.push(archive);
                continue;
            }
            for path in archive.paths.keys() {
                match self.entries.get(path) {
                    Some(entry) if entry.stamp.is_directory() => self.entries.unlock(root, path)?,
                    Some(Entry { origin: Origin::Archive, .. }) => {
                        self.entries.remove(root, path)?
                    }
                    Some(_) | None => {}
                }
            }
        }
        let is_unwanted = |(path, entry): &(&Vec<u8>, &Entry)| match entry.origin {
            Origin::Link => !placement.may_link,
            Origin::Archive if made_paths.is_empty() => false,
            Origin::Archive => {
                ancestors(path).chain([&path[..]]).any(|dir| made_paths.contains(dir))
            }
            Origin::Parent | Origin::Copy => false,
        };
        for path in self.select_paths(is_unwanted) {
            if self.entries.get(&path).is_some() {
                self.entries.remove(root, &path)?;
            }
        }
        self.remove_empty_parents(root)
    }

    fn remove_empty_parents(&mut self, root: BorrowedFd<'_>) -> io::Result<()> {
        let work_path = self.layout.path_from_root(b"");
        let mut pending = self.entries.disturbed.clone();
        while let Some(dir) = pending.pop_last() {
            let is_needed = ancestors(&work_path).chain([&work_path[..]]).any(|path| path == dir)
                || self.entries.below(&dir).next().is_some()
                || self.archives.iter().any(|archive| archive.has(&dir));
            if !is_needed && self.entries.get(&dir).is_some() {
                self.entries.remove(root, &dir)?;
                pending.extend(ancestors(&dir).map(<[u8]>::to_vec));
            }
        }
        Ok(())
    }

    fn place_file(&mut self, placement: &Placement<'_>, input: &InputFile) -> io::Result<()> {
        let is_known = !self.files.insert(input.clone());
        let path = self.path_of(&input.name);
        let is_present = |entry: &Entry| {
            is_known || entry.origin == Origin::Archive && !entry.stamp.is_directory()
        };
        if self.entries.get(&path).is_some_and(is_present) {
            return Ok(());
        }
        self.entries.unlock_parents(placement.root, &path)?;
        if !create_input_parents(placement.work, &input.name, placement.execution)? {
            return Ok(());
        }
        let origin = if placement.may_link && link_input(placement.store, input) {
            Origin::Link
        } else {
            copy_input(placement.store, input)?;
            Origin::Copy
        };
        self.entries.record(placement.root, &path, origin)
    }

    /// Unpacks the archive that belongs at `index`: all of it if it is new, and otherwise its
    /// `missing` entries. The entries of a new archive become `missing` for the later archives.
    fn place_archive(
        &mut self,
        placement: &Placement<'_>,
        index: usize,
        input: &InputFile,
        missing: &mut BTreeSet<Vec<u8>>,
        is_made: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), ExitReason> {
        let known = self.archives.get(index).filter(|archive| archive.input == *input);
        let is_new = known.is_none();
        if known.is_some_and(|archive| !archive.has_any(missing)) {
            return Ok(());
        }
        self.unlock_all(placement.root).map_err(sandbox_failure)?;
        let layout = self.layout;
        let withheld = RefCell::new(Vec::new());
        let select = |name: RelPath| {
            let path = layout.path_from_root(&name.as_bytes());
            if is_made(&path) {
                withheld.borrow_mut().push(path);
                return None;
            }
            (is_new || missing.contains(&path)).then_some(name)
        };
        let Placement { store, execution, root, work, .. } = *placement;
        let unpacked = unpack_archive(store, execution, work, input, &select)?;
        if is_new {
            self.archives
                .insert(index, PlacedArchive { input: input.clone(), paths: BTreeMap::new() });
        }
        let paths = &mut self.archives[index].paths;
        for name in unpacked.names.iter().chain([&input.name]) {
            let path = layout.path_from_root(&name.as_bytes());
            let origin = if name == &input.name { Origin::Parent } else { Origin::Archive };
            if path != ROOT {
                self.entries.record(root, &path, origin).map_err(sandbox_failure)?;
                self.entries.unlock_parents(root, &path).map_err(sandbox_failure)?;
            }
            if is_new && origin == Origin::Archive {
                missing.insert(path.clone());
            }
            paths.entry(path).or_default();
        }
        for directory in unpacked.directories {
            let path = layout.path_from_root(&directory.name.as_bytes());
            self.entries.disturbed.insert(path.clone());
            paths.insert(path, Some(directory.attributes));
        }
        for path in withheld.into_inner() {
            paths.entry(path.clone()).or_default();
            self.entries.missing.insert(path);
        }
        Ok(())
    }

    /// Lets the owner change every directory, until `finish`.
    pub fn unlock_all(&mut self, root: BorrowedFd<'_>) -> io::Result<()> {
        let locked = self.select_paths(|(_, entry)| entry.stamp.is_locked());
        locked.iter().try_for_each(|path| self.entries.unlock(root, path))
    }

    /// Gives the disturbed directories their attributes.
    pub fn finish(&mut self, root: BorrowedFd<'_>) -> io::Result<()> {
        // Go from the inside out, because a directory's mode may deny access to its entries.
        for path in take(&mut self.entries.disturbed).iter().rev() {
            // The root stays private, whatever an archive says.
            let origin = (path != ROOT).then(|| self.entries.find_directory(root, path));
            let Some(origin) = origin.flatten() else {
                continue;
            };
            let attributes = self.archives.iter().find_map(|archive| *archive.paths.get(path)?);
            let name = &path[..];
            match attributes {
                Some(FileAttributes { mode, modified_ns }) => {
                    let times = mtime_only_timestamps(modified_ns);
                    rustix::fs::utimensat(root, name, &times, AtFlags::empty())?;
                    let mode = Mode::from_raw_mode(u32::from(mode) & 0o777);
                    rustix::fs::chmodat(root, name, mode, AtFlags::empty())?;
                }
                None => {
                    let mode = Mode::from_raw_mode(self.layout.directory_mode);
                    // Ignore errors, because some file systems do not support permissions.
                    rustix::fs::chmodat(root, name, mode, AtFlags::empty()).ok();
                }
            }
            self.entries.record(root, path, origin)?;
        }
        Ok(())
    }

    pub fn path_of(&self, name: &RelPath) -> Vec<u8> {
        self.layout.path_from_root(&name.as_bytes())
    }

    /// Returns the name in the working directory of a path from the sandbox root.
    pub fn name_of(&self, path: &[u8]) -> Option<Vec<u8>> {
        let work_path = self.layout.path_from_root(b"");
        if ancestors(&work_path).chain([&work_path[..]]).any(|dir| dir == path) {
            return None;
        }
        let name = path.strip_prefix(&join(&work_path, b"")[..]).map(<[u8]>::to_vec);
        Some(name.unwrap_or_else(|| [&b"../".repeat(self.layout.work_depth), path].concat()))
    }

    fn select_paths(&self, filter: impl Fn(&(&Vec<u8>, &Entry)) -> bool) -> Vec<Vec<u8>> {
        self.entries.iter().filter(filter).map(|(path, _)| path.clone()).collect()
    }
}

impl PlacedArchive {
    fn has(&self, path: &[u8]) -> bool {
        self.paths.contains_key(path)
    }

    fn has_any(&self, paths: &BTreeSet<Vec<u8>>) -> bool {
        if paths.len() < self.paths.len() {
            paths.iter().any(|path| self.has(path))
        } else {
            self.paths.keys().any(|path| paths.contains(path))
        }
    }
}

/// Hard-links a large file from the store, if the stored file can have the input's attributes.
fn link_input(store: &ContentStore, input: &InputFile) -> bool {
    if let InputKind::File(attributes) = input.kind
        && input.file.bytes > COPIED_BYTES_MAX
        && let Ok(Some(object)) = store.apply_user_attributes(input.file.digest, attributes)
    {
        return rustix::fs::linkat(CWD, &object, CWD, path_of(&input.name), AtFlags::empty())
            .is_ok();
    }
    false
}

/// Converts an error that concerns no particular input.
pub(super) fn sandbox_failure(error: io::Error) -> ExitReason {
    staging_failure(&RelPath::new(HERE).expect("the directory itself is a path"), &error)
}

/// Fewer small files are placed again for each task, which is as fast as finding the changes.
const REUSED_ENTRIES_MIN: usize = 8;
