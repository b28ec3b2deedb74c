//! Records and restores a sandbox's layout, which is everything that a checkpoint snapshot needs
//! besides file contents: deletions, directories, links, permissions and the holes in sparse files.

use std::collections::{BTreeSet, HashMap};
use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::RelPath;
use muster_proto::limits::SANDBOX_FILES_MAX;
use muster_store::content::mtime_only_timestamps;
use muster_store::glob::PathPattern;
use muster_store::remove_tree;
use rustix::fs::{AtFlags, FallocateFlags, FileType, Mode, OFlags, SeekFrom, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::collect_outputs::resolve_name;
use crate::message::ExecutionSpec;
use crate::sandbox::open_directory;
use crate::staged_files::StagedFiles;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The inputs that the task has deleted.
    pub deleted: Vec<RelPath>,
    /// Sorted so that each directory precedes its contents.
    entries: Vec<(RelPath, Entry)>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Entry {
    Directory {
        mode: u32,
        modified_ns: i64,
    },
    /// A regular file, whose contents are stored separately. Each hole is an offset and a length.
    File {
        mode: u32,
        holes: Vec<(u64, u64)>,
    },
    /// A hard link to an earlier entry.
    HardLink(RelPath),
    Symlink(Vec<u8>),
    Pipe {
        mode: u32,
    },
}

/// Reads the layout of a sandbox. `staged` lists the files that were put there before the task
/// started: its inputs, and the files restored from the previous snapshot.
struct Reader<'a> {
    execution: &'a ExecutionSpec,
    staged: &'a StagedFiles,
    /// The names of the declared outputs, which may contain wildcards.
    patterns: Vec<PathPattern>,
    /// Whether to save all new files, even if they are not declared as outputs.
    saves_undeclared: bool,
    /// The targets of the saved symbolic links.
    link_targets: BTreeSet<RelPath>,
    /// The original permissions of the entries that had to be made readable.
    original_modes: HashMap<RelPath, u32>,
    /// The path of the working directory, with a trailing slash.
    work_dir_prefix: Vec<u8>,
    /// The first name seen for each (device, inode), to detect hard links.
    inodes: HashMap<(u64, u64), RelPath>,
    layout: Layout,
    /// The files that must be saved although they are not declared as outputs.
    undeclared: Vec<RelPath>,
}

impl Layout {
    /// Reads the layout of the task's working directory, given as the descriptor `work_dir` and as
    /// its `path`. Call this before collecting outputs.
    ///
    /// Returns the layout, and the undeclared files that the snapshot must also save. These are
    /// changed inputs and the targets of symbolic links. If the task has deleted an input, they
    /// include all new files too. For example, after `gunzip data.gz` the next attempt has no
    /// `data.gz`, so it needs `data`.
    pub fn read(
        work_dir: BorrowedFd<'_>,
        path: &str,
        execution: &ExecutionSpec,
        staged: &StagedFiles,
    ) -> (Layout, Vec<RelPath>) {
        let patterns =
            execution.outputs.iter().map(|output| PathPattern::new(output.name.as_str()));
        let mut reader = Reader {
            execution,
            staged,
            patterns: patterns.collect(),
            saves_undeclared: false,
            link_targets: BTreeSet::new(),
            original_modes: HashMap::new(),
            work_dir_prefix: format!("{path}/").into_bytes(),
            inodes: HashMap::new(),
            layout: Layout::default(),
            undeclared: Vec::new(),
        };
        let deleted = staged.find_deleted(work_dir);
        reader.saves_undeclared = deleted.iter().any(|name| !reader.is_declared(name));
        reader.layout.deleted = deleted;
        // Rescan while new link targets turn up, because the targets must be saved too.
        for _ in 0..=LINKS_FOLLOWED_MAX {
            reader.read_tree(work_dir);
            if !reader.add_link_targets() {
                break;
            }
        }
        (reader.layout, reader.undeclared)
    }

    /// Returns the names of the entries that the task has written, excluding directories.
    pub fn names(&self) -> impl Iterator<Item = &RelPath> {
        let written =
            self.entries.iter().filter(|(_, entry)| !matches!(entry, Entry::Directory { .. }));
        written.map(|(name, _)| name)
    }

    /// Applies the layout to a sandbox that already contains the snapshot's files.
    pub fn apply(&self, work_dir: BorrowedFd<'_>) -> io::Result<()> {
        for (name, entry) in &self.entries {
            let (dir, file_name) = open_parent(work_dir, name)?;
            entry.restore(work_dir, dir.as_fd(), &file_name)?;
        }
        // Set the directories' modes and times last. A read-only mode would prevent creating the
        // entries, and creating an entry changes the directory's modification time.
        for (name, entry) in self.entries.iter().rev() {
            if let Entry::Directory { mode, modified_ns } = entry {
                let dir = open_path(work_dir, &name.as_bytes())?;
                rustix::fs::futimens(&dir, &mtime_only_timestamps(*modified_ns))?;
                rustix::fs::fchmod(&dir, Mode::from_raw_mode(*mode))?;
            }
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// Scans the whole working directory, discarding the results of earlier scans.
    fn read_tree(&mut self, work_dir: BorrowedFd<'_>) {
        self.layout.entries.clear();
        self.undeclared.clear();
        self.inodes.clear();
        let mut pending = vec![Vec::new()];
        let mut entry_count = 0;
        while let Some(parent) = pending.pop().filter(|_| entry_count < SANDBOX_FILES_MAX) {
            // Ignore errors here, because unreadable entries are reported when outputs are
            // collected.
            entry_count += self.read_directory(work_dir, &parent, &mut pending).unwrap_or(0);
        }
    }

    /// Adds the entries of a directory, and appends its subdirectories to `pending`. Returns the
    /// number of entries.
    fn read_directory(
        &mut self,
        work_dir: BorrowedFd<'_>,
        parent: &[u8],
        pending: &mut Vec<Vec<u8>>,
    ) -> io::Result<u64> {
        let dir = open_path(work_dir, parent)?;
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut names = Vec::new();
        remove_tree::read_entries(dir.as_fd(), &mut buffer, |name, _| {
            names.push(name.to_owned());
            (names.len() as u64) < SANDBOX_FILES_MAX
        })?;
        names.sort();
        for file_name in &names {
            let path = match parent {
                [] => file_name.to_bytes().to_vec(),
                _ => [parent, b"/", file_name.to_bytes()].concat(),
            };
            let stat = rustix::fs::statat(&dir, file_name, AtFlags::SYMLINK_NOFOLLOW)?;
            if let Ok(name) = RelPath::of_bytes(&path) {
                if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
                    pending.push(path);
                }
                let entry = self.read_entry(&name, dir.as_fd(), file_name, &stat);
                if let Some(Entry::Directory { mode, .. } | Entry::File { mode, .. }) = &entry {
                    let is_directory = matches!(entry, Some(Entry::Directory { .. }));
                    // Make the entry readable so that it can be saved, and remember its mode.
                    let readable = mode | if is_directory { 0o500 } else { 0o400 };
                    if readable != *mode
                        && self.original_modes.insert(name.clone(), *mode).is_none()
                    {
                        rustix::fs::chmodat(
                            &dir,
                            file_name,
                            Mode::from_raw_mode(readable),
                            AtFlags::empty(),
                        )?;
                    }
                }
                self.layout.entries.extend(entry.map(|entry| (name, entry)));
            }
        }
        Ok(names.len() as u64)
    }

    /// Returns the metadata to save for a directory entry, or `None` if it is not saved.
    fn read_entry(
        &mut self,
        name: &RelPath,
        dir: BorrowedFd<'_>,
        file_name: &CString,
        stat: &Stat,
    ) -> Option<Entry> {
        let name_bytes = name.as_bytes();
        let mode = self.original_modes.get(name).copied().unwrap_or(stat.st_mode & 0o7777);
        let is_saved = self.saves_undeclared
            || self.staged.contains(&name_bytes)
            || self.staged.is_restored(&name_bytes)
            || self.is_declared(name)
            || self.overlaps_link_target(name);
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::Directory {
            let modified_ns = stat
                .st_mtime
                .saturating_mul(1_000_000_000)
                .saturating_add(stat.st_mtime_nsec as i64);
            let leads_to_output = self.execution.outputs.iter().any(|output| output.overlaps(name));
            return (is_saved || leads_to_output).then_some(Entry::Directory { mode, modified_ns });
        }
        if !is_saved || self.staged.is_unchanged(&name_bytes, stat) {
            return None;
        }
        if kind == FileType::Symlink {
            let target = rustix::fs::readlinkat(dir, file_name, Vec::new()).ok()?.into_bytes();
            // Make an absolute target inside the sandbox relative, because the next sandbox has a
            // different path.
            let relative_target = target.strip_prefix(&self.work_dir_prefix[..]);
            let relative_target = relative_target
                .map(|rest| [&b"../".repeat(name.parts().count() - 1), rest].concat());
            return Some(Entry::Symlink(relative_target.unwrap_or(target)));
        }
        if kind != FileType::RegularFile {
            return (kind == FileType::Fifo).then_some(Entry::Pipe { mode });
        }
        if stat.st_nlink > 1 {
            let first =
                self.inodes.entry((stat.st_dev, stat.st_ino)).or_insert_with(|| name.clone());
            if first != name {
                return Some(Entry::HardLink(first.clone()));
            }
        }
        if !self.is_declared(name) {
            self.undeclared.push(name.clone());
        }
        let is_sparse = stat.st_blocks.saturating_mul(512) < stat.st_size;
        let holes = is_sparse.then(|| find_holes(dir, file_name, stat.st_size as u64).ok());
        Some(Entry::File { mode, holes: holes.flatten().unwrap_or_default() })
    }

    /// Returns whether a saved symbolic link points to `name`, to one of its ancestors, or to a
    /// path below it.
    fn overlaps_link_target(&self, name: &RelPath) -> bool {
        let text = name.as_str();
        let mut ancestors = text.match_indices('/').map(|(index, _)| &text[..index]).chain([text]);
        !self.link_targets.is_empty()
            && ancestors.any(|ancestor| {
                RelPath::new(ancestor).is_ok_and(|ancestor| self.link_targets.contains(&ancestor))
            })
            || self
                .link_targets
                .range(name.clone()..)
                .take_while(|target| target.as_str().starts_with(text))
                .any(|target| target.below(name).is_some())
    }

    /// Records the targets of the saved symbolic links. Returns whether any target is new.
    fn add_link_targets(&mut self) -> bool {
        let count_before = self.link_targets.len();
        for (name, entry) in &self.layout.entries {
            if let Entry::Symlink(target) = entry {
                self.link_targets.extend(resolve_name(&name.as_bytes(), target));
            }
        }
        self.link_targets.len() > count_before
    }

    fn is_declared(&self, name: &RelPath) -> bool {
        self.patterns.iter().any(|pattern| pattern.covers(name.as_str()))
    }
}

impl Entry {
    fn restore(
        &self,
        work_dir: BorrowedFd<'_>,
        dir: BorrowedFd<'_>,
        file_name: &CString,
    ) -> io::Result<()> {
        let remove = || match remove_tree::remove_at(dir, file_name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        match self {
            Entry::Directory { .. } => {
                make_directory(dir, file_name.to_bytes())?;
                rustix::fs::fchmod(open_directory(dir, file_name)?, Mode::RWXU)?;
            }
            Entry::File { mode, holes } => restore_file(dir, file_name, *mode, holes)?,
            Entry::HardLink(first) => {
                let (first_dir, first) = open_parent(work_dir, first)?;
                remove()?;
                crate::second_name::link_or_copy(
                    first_dir.as_fd(),
                    first.to_bytes(),
                    dir,
                    file_name.to_bytes(),
                )?;
            }
            Entry::Symlink(target) => {
                remove()?;
                rustix::fs::symlinkat(&target[..], dir, file_name)?;
            }
            Entry::Pipe { mode } => {
                remove()?;
                rustix::fs::mknodat(dir, file_name, FileType::Fifo, Mode::from_raw_mode(*mode), 0)?;
            }
        }
        Ok(())
    }
}

fn restore_file(
    dir: BorrowedFd<'_>,
    file_name: &CString,
    mode: u32,
    holes: &[(u64, u64)],
) -> io::Result<()> {
    let open = |access| {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::openat(dir, file_name, flags, Mode::empty())
    };
    let file = open(OFlags::RDONLY)?;
    if !holes.is_empty() {
        let before = rustix::fs::fstat(&file)?;
        rustix::fs::fchmod(&file, Mode::RUSR | Mode::WUSR)?;
        let writable = open(OFlags::WRONLY)?;
        for &(offset, length) in holes {
            // Ignore errors: on a file system without sparse files, the range stays filled with
            // zeros.
            rustix::fs::fallocate(
                &writable,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            )
            .ok();
        }
        let modified_ns = before
            .st_mtime
            .saturating_mul(1_000_000_000)
            .saturating_add(before.st_mtime_nsec as i64);
        rustix::fs::futimens(&file, &mtime_only_timestamps(modified_ns))?;
    }
    Ok(rustix::fs::fchmod(&file, Mode::from_raw_mode(mode))?)
}

fn find_holes(
    dir: BorrowedFd<'_>,
    file_name: &CString,
    file_length: u64,
) -> io::Result<Vec<(u64, u64)>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::openat(dir, file_name, flags, Mode::empty())?;
    let mut holes = Vec::new();
    let mut offset = 0;
    while offset < file_length && holes.len() < HOLES_MAX {
        let hole_start = rustix::fs::seek(&file, SeekFrom::Hole(offset))?;
        offset = match rustix::fs::seek(&file, SeekFrom::Data(hole_start)) {
            Err(Errno::NXIO) => file_length,
            data => data?,
        };
        holes.extend((hole_start < offset).then(|| (hole_start, offset - hole_start)));
    }
    Ok(holes)
}

/// Opens the directory at `path` below `work_dir` without following symbolic links.
fn open_path(work_dir: BorrowedFd<'_>, path: &[u8]) -> io::Result<OwnedFd> {
    let mut parts = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
    parts.try_fold(open_directory(work_dir, c".")?, |dir, part| open_directory(dir.as_fd(), part))
}

/// Opens the parent directory of `name` without following symbolic links, creating it if necessary.
/// Also returns the last component of `name`.
fn open_parent(work_dir: BorrowedFd<'_>, name: &RelPath) -> io::Result<(OwnedFd, CString)> {
    if name.levels_up() > 0 || name.as_str() == muster_proto::HERE {
        return Err(io::Error::other("the name is not within the sandbox"));
    }
    let name = name.as_bytes();
    let mut parts = name.split(|byte| *byte == b'/');
    let file_name = CString::new(parts.next_back().unwrap_or_default())?;
    let dir = parts.try_fold(open_directory(work_dir, c".")?, |dir, part| {
        make_directory(dir.as_fd(), part)?;
        open_directory(dir.as_fd(), part)
    })?;
    Ok((dir, file_name))
}

fn make_directory(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    match rustix::fs::mkdirat(dir, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// The maximum number of holes that are restored in one sparse file.
const HOLES_MAX: usize = 65_536;
/// The maximum length of a chain of symbolic links whose targets are saved.
const LINKS_FOLLOWED_MAX: usize = 8;
