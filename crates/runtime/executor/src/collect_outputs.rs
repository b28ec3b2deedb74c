//! Moves a task's output files from its sandbox into the content store after an execution. Up to a
//! limit, each file is listed separately in the execution's result. The remaining files, symbolic
//! links and empty directories go into one tar archive, called the pack.
//!
//! All processes of the task have exited by then, so files do not change while they are read. The
//! files are untrusted, so no symbolic link is followed out of the sandbox. Unmodified inputs are
//! not collected.

mod for_later_attempts;
mod link_chains;
mod linked_directory;
mod links;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use muster_proto::limits::{
    FILES_PER_TASK_MAX, LISTED_BYTES_MAX, LISTED_FILES_MAX, SEPARATE_FILES_MAX,
};
use muster_proto::outcome::{DroppedFile, OutputModes, ReturnedFile};
use muster_proto::path::split_name;
use muster_proto::task::{
    FileAttributes, FileRef, OutputFile, OutputLocation, OutputNeed, ReturnWhen,
};
use muster_proto::{Digest, RelPath, os_text};
use muster_store::content::ContentStore;
use muster_store::glob::{ExcludedPaths, PathPattern, SEARCH_STEPS_MAX, SearchError};
use muster_store::is_full;
use muster_store::open_within::open_within;
use muster_store::{glob, remove_tree};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

use super::checkpoint::SavedFiles;
use super::direct_files::move_output;
use super::message::{ExecutionSpec, ExitReason, MissingOutput, MissingReason};
use super::pack::OutputPack;
use super::place_inputs::directory_mode;
use super::staged_files::StagedFiles;

/// The sandbox to collect outputs from, and the store that receives them.
#[derive(Clone, Copy)]
pub(super) struct OutputSources<'a> {
    pub store: &'a ContentStore,
    /// The working directory of the task.
    pub work: BorrowedFd<'a>,
    /// The directory of the worker slot that ran the task. The pack is written there.
    pub slot: BorrowedFd<'a>,
    /// The files that were put into the sandbox before the program started, such as its inputs.
    pub staged: &'a StagedFiles,
}

/// The outputs that were found in an execution's sandbox.
pub(super) struct CollectedOutputs {
    /// The outputs in declaration order, sorted by name within a declaration. The pack comes last.
    pub outputs: Vec<ReturnedFile>,
    /// Files that exist but are not returned, such as pipes.
    pub dropped: Vec<DroppedFile>,
    /// Declared outputs that could not be collected.
    pub missing: Vec<MissingOutput>,
    pub modes: OutputModes,
}

/// Collects the outputs that `execution` declares. `reason` says how the execution ended. If
/// `saved` is given, it receives the additional files that a checkpoint snapshot needs. A
/// provisional snapshot whose files cannot be collected is removed from `saved`.
pub(super) fn collect(
    sources: OutputSources<'_>,
    execution: &ExecutionSpec,
    reason: &ExitReason,
    saved: &mut Option<SavedFiles>,
) -> Result<CollectedOutputs, ExitReason> {
    let has_succeeded = *reason == ExitReason::Exited(0);
    let applies = |output: &&OutputFile| match output.when {
        ReturnWhen::Always => true,
        ReturnWhen::Success => has_succeeded,
        ReturnWhen::Failure | ReturnWhen::Checkpoint => !has_succeeded,
    };
    let mut collector = Collector {
        sources,
        // A client on this host can pick outputs up from `direct_dir` instead of the store. It does
        // so only for the task's final attempt, so use the directory only if no other attempt can
        // follow.
        direct_dir: (execution.direct_dir())
            .filter(|_| has_succeeded && execution.checkpoint.is_none()),
        excluded: ExcludedPaths::new(&execution.excluded_paths),
        only_for_failures: (execution.outputs.iter())
            .filter(|output| has_succeeded && !applies(output) && !output.is_whole_directory())
            .map(|output| PathPattern::new(output.name.as_str()))
            .collect(),
        directory_mode: directory_mode(execution),
        bytes_left: execution.output_bytes_max,
        search_steps_left: SEARCH_STEPS_MAX,
        name_bytes: 0,
        outputs: Vec::new(),
        dropped: Vec::new(),
        missing: Vec::new(),
        modes: OutputModes::Exact,
        collected_names: HashSet::new(),
        links: Vec::new(),
        unsearched_links: Vec::new(),
        unchanged_inputs: Vec::new(),
        pack: OutputPack::new(sources.slot),
    };
    for output in execution.outputs.iter().filter(applies) {
        let need = glob::effective_need(output);
        collector.collect_declared(&OutputFile { need, ..output.clone() })?;
    }
    collector.collect_links()?;
    collector.finish_pack()?;
    collector.report_unsearched_links();
    if has_succeeded {
        // Dependent tasks need whole output directories, including any unmodified inputs in them.
        collector.collect_unchanged(execution)?;
    }
    if let Some(files) = saved {
        match collector.collect_snapshot_files(execution, has_succeeded, files) {
            Err(_) if files.is_provisional => *saved = None,
            result => result?,
        }
    }
    Ok(CollectedOutputs {
        outputs: collector.outputs,
        dropped: collector.dropped,
        missing: collector.missing,
        modes: collector.modes,
    })
}

/// Moves the file `name` in `dir` into the store, without copying it if possible.
///
/// # Errors
/// Fails if the file is no longer the one that `expected` describes, or cannot be stored.
pub(super) fn move_into_store(
    store: &ContentStore,
    dir: BorrowedFd<'_>,
    name: &[u8],
    expected: &Stat,
) -> io::Result<Digest> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if !is_same_file(&stat, expected) {
        return Err(io::Error::other("the output was replaced while it was being collected"));
    }
    let mut path = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    path.push(OsStr::from_bytes(name));
    let (digest, _) = store.adopt(&path).map_err(io::Error::from)?;
    Ok(digest)
}

/// Converts an error from storing an output file or stream into an exit reason.
pub(super) fn store_failure(name: &str, error: &io::Error) -> ExitReason {
    if is_full(error) {
        return ExitReason::NoSpace;
    }
    ExitReason::CollectingFailed { name: name.to_owned(), reason: error.to_string() }
}

struct Collector<'a> {
    sources: OutputSources<'a>,
    /// A directory shared with a `muster` command on this host. If set, files that are not packed
    /// are moved there instead of into the store.
    direct_dir: Option<&'a Path>,
    /// The paths that are excluded from `--output .`.
    excluded: ExcludedPaths,
    /// After a success, the outputs that only a failure returns. `--output .` leaves them out too.
    only_for_failures: Vec<PathPattern>,
    /// The mode of a new directory, which the user gets without an entry in the pack.
    directory_mode: Mode,
    bytes_left: u64,
    search_steps_left: u64,
    /// The total length of the names of the files that are returned separately.
    name_bytes: usize,
    outputs: Vec<ReturnedFile>,
    dropped: Vec<DroppedFile>,
    missing: Vec<MissingOutput>,
    modes: OutputModes,
    /// The names of all entries collected so far.
    collected_names: HashSet<RelPath>,
    /// Symbolic links, which are collected after all other entries.
    links: Vec<FoundLink>,
    /// Symbolic links that a pattern did not follow, and that may hide matches.
    unsearched_links: Vec<RelPath>,
    /// Unmodified inputs inside output directories. The `OutputLocation` says where that output
    /// directory is to be stored.
    unchanged_inputs: Vec<(RelPath, OutputLocation)>,
    pack: OutputPack<'a>,
}

/// A symbolic link among the outputs.
struct FoundLink {
    name: RelPath,
    output: OutputFile,
    /// Whether the link is declared by name, rather than through a pattern or a directory.
    is_declared_by_name: bool,
}

/// The entry names in one directory, encoded as [`RelPath`] components.
type EntryNames = BTreeSet<String>;

enum EntryKind {
    /// A regular file, which is returned.
    File,
    /// A directory, whose entries are still to be collected.
    Directory,
    Link,
    /// An input that the task has not written.
    Unchanged,
}

impl Collector<'_> {
    /// Collects one declared output: a file, a whole directory tree, or all entries that match a
    /// pattern.
    fn collect_declared(&mut self, output: &OutputFile) -> Result<(), ExitReason> {
        let name = &output.name;
        if name.levels_up() > 0 {
            return self.record_missing(name.as_str(), MissingReason::BadName, output);
        }
        let found_before = self.collected_names.len() + self.links.len();
        let mut pending_dirs = vec![];
        // Set if the directory is also an input, or the pattern has matches. If nothing is then
        // collected, there were only unmodified inputs, and the output is reported as missing.
        let mut may_cover_inputs = false;
        // Look the name up literally first. Only an absent name is then searched as a pattern.
        let entry = match self.open_subdirectory(split_name(name.as_str()).0) {
            // A literal lookup of `out/*/a.txt` could find a directory that is really called `*`,
            // and miss the other matches. So treat a name with a wildcard in a directory as absent.
            // (`name_to_prepare` cuts the name after its first wildcard.)
            _ if glob::name_to_prepare(output).parts().count() < name.parts().count() => {
                Err(MissingReason::Absent)
            }
            Ok(dir) => self.collect_entry(dir.as_fd(), name, output)?,
            Err(reason) => Err(reason),
        };
        match entry {
            Ok(EntryKind::File) => {}
            Ok(EntryKind::Directory) => {
                may_cover_inputs = self.sources.staged.contains(&name.as_bytes());
                pending_dirs.push(name.clone());
            }
            Ok(EntryKind::Link) => self.links.push(FoundLink {
                name: name.clone(),
                output: output.clone(),
                is_declared_by_name: true,
            }),
            Ok(EntryKind::Unchanged) => {
                return self.record_missing(name.as_str(), MissingReason::Unchanged, output);
            }
            Err(MissingReason::Absent) if output.is_whole_directory() => {
                may_cover_inputs = true;
                self.collect_directory(None, output, &mut pending_dirs)?;
            }
            Err(MissingReason::Absent) if glob::is_pattern(name.as_str()) => {
                may_cover_inputs = self.collect_matches(output, &mut pending_dirs)?;
            }
            Err(reason) => self.record_missing(name.as_str(), reason, output)?,
        }
        while let Some(name) = pending_dirs.pop() {
            self.collect_directory(Some(&name), output, &mut pending_dirs)?;
        }
        if may_cover_inputs && self.collected_names.len() + self.links.len() == found_before {
            self.record_missing(name.as_str(), MissingReason::Unchanged, output)?;
        }
        Ok(())
    }

    /// Collects the entries of the directory `name`, or else of the working directory. Appends
    /// subdirectories to `pending_dirs`.
    fn collect_directory(
        &mut self,
        name: Option<&RelPath>,
        output: &OutputFile,
        pending_dirs: &mut Vec<RelPath>,
    ) -> Result<(), ExitReason> {
        let path = name.map_or("", RelPath::as_str);
        let dir = match self.open_subdirectory(path) {
            Ok(dir) => dir,
            Err(reason) => {
                return self.record_missing(name.unwrap_or(&output.name).as_str(), reason, output);
            }
        };
        let stat = rustix::fs::fstat(&dir).map_err(|error| store_failure(path, &error.into()))?;
        // Only `--output .` has no use for the unchanged inputs.
        let find_touched = || self.sources.staged.touched_names(&os_text::decode(path), &stat);
        let touched = output.is_whole_directory().then(find_touched).flatten();
        let names = match touched {
            Some(names) => (names.iter())
                .map(|name| os_text::encode_except(name, char::is_control).into_owned())
                .collect(),
            None => self.list_directory(dir.as_fd(), path)?,
        };
        if let Some(name) = name {
            self.add_directory(name, &stat, names.is_empty(), output)?;
        }
        self.collect_entries(dir.as_fd(), path, names, output, pending_dirs)
    }

    /// Collects the entries that match a pattern, and appends matching directories to
    /// `pending_dirs`. Returns whether anything matched.
    fn collect_matches(
        &mut self,
        output: &OutputFile,
        pending_dirs: &mut Vec<RelPath>,
    ) -> Result<bool, ExitReason> {
        let name = output.name.as_str();
        let pattern = PathPattern::new(name);
        let matches = match self.open_subdirectory(&pattern.base()) {
            Ok(base) => self.find_matches(&pattern, base.as_fd(), name)?,
            Err(reason) => return self.record_missing(name, reason, output).map(|()| false),
        };
        let has_matches = !matches.is_empty();
        // Report the output as missing, unless an earlier declaration has already moved matching
        // files into the store.
        if !has_matches
            && !self
                .collected_names
                .iter()
                .any(|collected_name| pattern.covers(collected_name.as_str()))
        {
            self.record_missing(name, MissingReason::Absent, output)?;
        }
        for (parent, names) in matches {
            match self.open_subdirectory(&parent) {
                Ok(dir) => {
                    self.collect_entries(dir.as_fd(), &parent, names, output, pending_dirs)?;
                }
                Err(reason) => self.record_missing(&parent, reason, output)?,
            }
        }
        Ok(has_matches)
    }

    /// Returns the entries that match `pattern`, grouped by parent directory. `name` is used in
    /// errors.
    fn find_matches(
        &mut self,
        pattern: &PathPattern,
        base: BorrowedFd<'_>,
        name: &str,
    ) -> Result<BTreeMap<String, EntryNames>, ExitReason> {
        let mut matches: BTreeMap<String, EntryNames> = BTreeMap::new();
        let base_name = pattern.base();
        let mut count = 0;
        let full_name =
            |path: &[u8]| format!("{base_name}/{}", os_text::encode_except(path, char::is_control));
        let add_link = |path: Vec<u8>| {
            if self.unsearched_links.len() < UNSEARCHED_LINKS_MAX {
                self.unsearched_links
                    .extend(RelPath::new(full_name(&path).trim_start_matches('/')));
            }
        };
        let add_match = |path: Vec<u8>| {
            let path = full_name(&path);
            let (parent, file_name) = split_name(path.trim_start_matches('/'));
            let names = matches.entry(parent.to_owned()).or_default();
            names.insert(file_name.to_owned());
            count += 1;
            if count > DIRECTORY_ENTRIES_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        match pattern.search(base, &mut self.search_steps_left, add_match, add_link) {
            Ok(()) if count <= DIRECTORY_ENTRIES_MAX => Ok(matches),
            Ok(()) | Err(SearchError::TooLarge) => Err(ExitReason::TooMuchOutput),
            Err(SearchError::Io(error)) => Err(store_failure(name, &error)),
        }
    }

    /// Collects a directory if it needs an entry of its own: if it is empty, or if its mode is not
    /// the mode that it had as an input or that a new directory gets.
    fn add_directory(
        &mut self,
        name: &RelPath,
        stat: &Stat,
        is_empty: bool,
        output: &OutputFile,
    ) -> Result<(), ExitReason> {
        let bytes = name.as_bytes();
        let staged_mode = self.sources.staged.mode_of(&bytes);
        let staged_mode = staged_mode.filter(|mode| FileType::from_raw_mode(*mode).is_dir());
        let expected_mode = staged_mode.unwrap_or(self.directory_mode.as_raw_mode());
        let stays_at_site = output.location == OutputLocation::Site;
        if stays_at_site || (expected_mode ^ stat.st_mode) & 0o777 == 0 {
            let prefix = format!("{name}/");
            // The directory needs no entry if files below it have already been collected.
            if !is_empty
                || self.collected_names.iter().any(|name| name.as_str().starts_with(&prefix))
            {
                return Ok(());
            }
            if stays_at_site || staged_mode.is_some() {
                // The user does not receive this directory, but dependent tasks need it, so record
                // it like an unchanged input. `--output .` passes no unchanged inputs on.
                if !output.is_whole_directory() {
                    self.unchanged_inputs.push((name.clone(), output.location));
                }
                return Ok(());
            }
        }
        if !self.collected_names.insert(name.clone()) {
            return Ok(());
        }
        self.note_mode(name, stat);
        let result = self.pack.add_directory(&bytes, attributes_of(stat));
        result.map_err(|error| store_failure(name.as_str(), &error))
    }

    /// Collects the entries `names` in `dir`, whose path in the sandbox is `parent`. Appends
    /// subdirectories to `pending_dirs`.
    fn collect_entries(
        &mut self,
        dir: BorrowedFd<'_>,
        parent: &str,
        names: EntryNames,
        output: &OutputFile,
        pending_dirs: &mut Vec<RelPath>,
    ) -> Result<(), ExitReason> {
        let first = pending_dirs.len();
        for file_name in names {
            let is_tool_directory = glob::is_tool_directory(&file_name);
            let path = match parent {
                "" => file_name,
                _ => format!("{parent}/{file_name}"),
            };
            let is_left_out = || {
                is_tool_directory
                    || self.excluded.covers(&path)
                    || self.only_for_failures.iter().any(|pattern| pattern.covers(&path))
            };
            if output.is_whole_directory() && is_left_out() {
                continue;
            }
            let Ok(name) = RelPath::new(&path) else {
                self.record_missing(&path, MissingReason::BadName, output)?;
                continue;
            };
            match self.collect_entry(dir, &name, output)? {
                Ok(EntryKind::File) => {}
                Ok(EntryKind::Unchanged) => self.record_unchanged_input(name, parent, output),
                Ok(EntryKind::Directory) => pending_dirs.push(name),
                Ok(EntryKind::Link) => self.links.push(FoundLink {
                    name,
                    output: output.clone(),
                    is_declared_by_name: false,
                }),
                // The task has deleted this entry.
                Err(MissingReason::Absent) if output.is_whole_directory() => {}
                Err(MissingReason::SpecialFile) => {
                    self.collected_names.insert(name.clone());
                    self.dropped.push(DroppedFile::special(name));
                }
                Err(reason) => self.record_missing(name.as_str(), reason, output)?,
            }
        }
        // `pending_dirs` is a stack, so reverse the new entries to visit them in order.
        pending_dirs[first..].reverse();
        Ok(())
    }

    /// Looks up the last component of `name` in `dir`, and collects the entry if it is a regular
    /// file that the task has written. The inner result is the entry's kind, or the reason why this
    /// entry is missing. An outer error fails the whole execution.
    fn collect_entry(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &RelPath,
        output: &OutputFile,
    ) -> Result<Result<EntryKind, MissingReason>, ExitReason> {
        let (_, file_name) = split_name(name.as_str());
        let file_name = os_text::decode(file_name);
        let stat = match rustix::fs::statat(dir, &*file_name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            // An earlier declaration of the same file has moved it into the store.
            Err(Errno::NOENT) if self.collected_names.contains(name) => {
                return Ok(Ok(EntryKind::File));
            }
            Err(Errno::NOENT) => return Ok(Err(MissingReason::Absent)),
            // The task removed its own permission to search the directory.
            Err(Errno::ACCESS) => return Ok(Err(MissingReason::Unreadable)),
            Err(error) => return Err(store_failure(name.as_str(), &error.into())),
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {}
            FileType::Directory => return Ok(Ok(EntryKind::Directory)),
            FileType::Symlink if self.is_unchanged(name, &stat) => {
                return Ok(Ok(EntryKind::Unchanged));
            }
            FileType::Symlink => return Ok(Ok(EntryKind::Link)),
            FileType::Fifo
            | FileType::Socket
            | FileType::CharacterDevice
            | FileType::BlockDevice => {
                return Ok(Err(MissingReason::SpecialFile));
            }
            FileType::Unknown => return Ok(Err(MissingReason::SpecialFile)),
        }
        // A `Present` output only has to exist, so it is collected even if the task did not write
        // it.
        if output.need != OutputNeed::Present && self.is_unchanged(name, &stat) {
            return Ok(Ok(EntryKind::Unchanged));
        }
        match self.collect_file(dir, &file_name, name, output, &stat) {
            Ok(()) => Ok(Ok(EntryKind::File)),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                Err(ExitReason::TooMuchOutput)
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Ok(Err(MissingReason::Unreadable))
            }
            // The file is a mount point, which cannot be moved or unlinked. Report it like a link
            // out of the sandbox.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                Ok(Err(MissingReason::Link))
            }
            Err(error) => Err(store_failure(name.as_str(), &error)),
        }
    }

    fn is_unchanged(&self, name: &RelPath, stat: &Stat) -> bool {
        self.sources.staged.is_unchanged(&name.as_bytes(), stat)
    }

    /// Collects a regular file, either separately or in the pack. Small files are packed once the
    /// result has `SEPARATE_FILES_MAX` outputs. Large files are packed only when the result has no
    /// space for more names.
    fn collect_file(
        &mut self,
        dir: BorrowedFd<'_>,
        file_name: &[u8],
        name: &RelPath,
        output: &OutputFile,
        stat: &Stat,
    ) -> io::Result<()> {
        let bytes = stat.st_size as u64;
        let fits_in_result =
            self.listed_count() < LISTED_FILES_MAX && self.name_bytes < LISTED_BYTES_MAX;
        // Outputs that stay at the site are never packed.
        let is_separate = fits_in_result
            && (bytes > PACKED_BYTES_MAX || self.outputs.len() < SEPARATE_FILES_MAX)
            || output.location == OutputLocation::Site;
        if bytes > self.bytes_left || (is_separate && self.listed_count() >= FILES_PER_TASK_MAX) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes_left -= bytes;
        self.note_mode(name, stat);
        make_writable(dir)?;
        if is_separate {
            let direct_dir = self.direct_dir.filter(|_| !output.location.is_at_site());
            let direct =
                direct_dir.and_then(|destination| move_output(destination, dir, file_name, stat));
            let digest = match &direct {
                Some(direct) => direct.digest,
                None => move_into_store(self.sources.store, dir, file_name, stat)?,
            };
            self.name_bytes += name.as_str().len();
            self.outputs.push(ReturnedFile {
                direct_number: direct.and_then(|moved| std::num::NonZeroU64::new(moved.number)),
                ..to_returned_file(name, FileRef { digest, bytes }, stat, output)
            });
        } else {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::openat(dir, file_name, flags, Mode::empty())?);
            let attributes = attributes_of(stat);
            self.pack.add_file(&name.as_bytes(), attributes, bytes, file)?;
            rustix::fs::unlinkat(dir, file_name, AtFlags::empty())?;
        }
        self.collected_names.insert(name.clone());
        Ok(())
    }

    /// Records whether the output `name` is an input whose mode has changed.
    fn note_mode(&mut self, name: &RelPath, stat: &Stat) {
        if self.sources.staged.mode_of(&name.as_bytes()).is_some_and(|mode| mode != stat.st_mode) {
            self.modes = OutputModes::ChangedInputs;
        }
    }

    /// Returns the number of files listed in the result so far.
    fn listed_count(&self) -> usize {
        self.outputs.len() + self.dropped.len()
    }

    fn finish_pack(&mut self) -> Result<(), ExitReason> {
        let pack = std::mem::replace(&mut self.pack, OutputPack::new(self.sources.slot));
        let packed = pack.finish(self.sources.store);
        let Some(file) = packed.map_err(|error| store_failure(PACK_NAME, &error))? else {
            return Ok(());
        };
        let name = RelPath::new(PACK_NAME).expect("a plain word is a path");
        self.outputs.push(ReturnedFile::archive(name, file));
        Ok(())
    }

    /// Opens the directory `name` of the sandbox, component by component; the empty name is the
    /// sandbox itself. Mount points are refused, because their files do not belong to the sandbox.
    fn open_subdirectory(&self, name: &str) -> Result<OwnedFd, MissingReason> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve_flags = ResolveFlags::NO_XDEV;
        let open =
            |dir: BorrowedFd<'_>, part: &[u8]| match open_within(dir, part, flags, resolve_flags) {
                Ok(dir) => Ok(dir),
                Err(Errno::XDEV) => Err(MissingReason::Link),
                Err(Errno::ACCESS) => Err(MissingReason::Unreadable),
                Err(Errno::LOOP | Errno::NOTDIR) => {
                    match rustix::fs::statat(dir, part, AtFlags::SYMLINK_NOFOLLOW) {
                        Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink => {
                            Err(MissingReason::Link)
                        }
                        _ => Err(MissingReason::Absent),
                    }
                }
                Err(_) => Err(MissingReason::Absent),
            };
        let mut dir = open(self.sources.work, b".")?;
        for part in name.split('/').filter(|part| !part.is_empty()) {
            dir = open(dir.as_fd(), &os_text::decode(part))?;
        }
        Ok(dir)
    }

    /// Returns the sorted entries of `dir`. `name` is used in errors.
    fn list_directory(&self, dir: BorrowedFd<'_>, name: &str) -> Result<EntryNames, ExitReason> {
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut names = BTreeSet::new();
        let result = remove_tree::read_entries(dir, &mut buffer, |entry: &CStr, _| {
            names.insert(os_text::encode_except(entry.to_bytes(), char::is_control).into_owned());
            names.len() <= DIRECTORY_ENTRIES_MAX
        });
        result.map_err(|error| store_failure(name, &error))?;
        if names.len() > DIRECTORY_ENTRIES_MAX {
            return Err(ExitReason::TooMuchOutput);
        }
        Ok(names)
    }

    /// Records an output that could not be collected, unless it is optional.
    fn record_missing(
        &mut self,
        name: &str,
        reason: MissingReason,
        output: &OutputFile,
    ) -> Result<(), ExitReason> {
        match output.need {
            OutputNeed::Optional => Ok(()),
            OutputNeed::Present if reason == MissingReason::Unchanged => Ok(()),
            OutputNeed::Required | OutputNeed::Present
                if self.missing.len() >= FILES_PER_TASK_MAX =>
            {
                Err(ExitReason::TooMuchOutput)
            }
            OutputNeed::Required | OutputNeed::Present => {
                self.missing.push(MissingOutput { name: name.to_owned(), reason });
                Ok(())
            }
        }
    }
}

fn to_returned_file(
    name: &RelPath,
    file: FileRef,
    stat: &Stat,
    output: &OutputFile,
) -> ReturnedFile {
    ReturnedFile::new(name.clone(), file, output.location).with_attributes(attributes_of(stat))
}

fn attributes_of(stat: &Stat) -> FileAttributes {
    let whole_seconds_ns = stat.st_mtime.saturating_mul(1_000_000_000);
    FileAttributes {
        mode: (stat.st_mode & 0o777) as u16,
        modified_ns: whole_seconds_ns.saturating_add(stat.st_mtime_nsec as i64),
    }
}

/// Restores write permission on a directory, so that files can be moved out of it.
fn make_writable(dir: BorrowedFd<'_>) -> io::Result<()> {
    let mode = Mode::from_raw_mode(rustix::fs::fstat(dir)?.st_mode);
    if !mode.contains(Mode::WUSR) {
        rustix::fs::fchmod(dir, mode | Mode::WUSR)?;
    }
    Ok(())
}

/// Resolves the target of the symbolic link `name` lexically. Returns `None` if it leaves the
/// sandbox.
pub(super) fn resolve_name(name: &[u8], target: &[u8]) -> Option<RelPath> {
    if target.starts_with(b"/") {
        return None;
    }
    let mut parts: Vec<&[u8]> = name.split(|byte| *byte == b'/').collect();
    parts.pop();
    for part in target.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()?),
            _ => parts.push(part),
        }
    }
    RelPath::of_bytes(&parts.join(&b'/')).ok()
}

fn is_same_file(a: &Stat, b: &Stat) -> bool {
    (a.st_dev, a.st_ino, a.st_mode) == (b.st_dev, b.st_ino, b.st_mode)
}

/// The size above which a file is returned separately rather than packed, if possible.
const PACKED_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of entries in one directory, or of matches of one pattern.
const DIRECTORY_ENTRIES_MAX: usize = 1 << 20;
/// The maximum number of symbolic links to report that a pattern did not follow.
const REPORTED_LINKS_MAX: usize = 4;
/// The maximum number of symbolic links to consider for that report.
const UNSEARCHED_LINKS_MAX: usize = 1_000;
/// The name under which the archive of outputs is returned.
const PACK_NAME: &str = "outputs.tar";
