//! Splits an input directory into files that are uploaded individually and archives of the rest.

use std::cmp::Reverse;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_proto::limits::{LISTED_BYTES_MAX, LISTED_FILES_MAX, SANDBOX_FILES_MAX};
use muster_proto::os_text;
use muster_proto::task::FileAttributes;
use muster_store::glob::ExcludedPaths;

/// The contents of an input directory. Names are raw bytes, relative to the directory.
#[derive(Debug, Default)]
pub(crate) struct DirectoryFiles {
    /// Files that are sent separately.
    pub(crate) separate: Vec<LocalFile>,
    /// Groups of other entries. Each group is sent as an archive.
    pub(crate) archived: Vec<Vec<ArchiveEntry>>,
}

/// A local regular file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LocalFile {
    /// The file's path on the worker.
    pub name: Vec<u8>,
    pub path: PathBuf,
    pub bytes: u64,
}

/// An entry of an archive.
#[derive(Clone, Debug)]
pub(crate) enum ArchiveEntry {
    /// A local regular file.
    File {
        path: PathBuf,
        name: Vec<u8>,
    },
    Directory {
        name: Vec<u8>,
        attributes: FileAttributes,
    },
    /// A symbolic link.
    Link {
        name: Vec<u8>,
        target: Vec<u8>,
        attributes: FileAttributes,
    },
}

impl ArchiveEntry {
    /// Returns the archive's root entry, with the attributes of the directory `path`.
    pub(crate) fn root(path: &Path) -> io::Result<ArchiveEntry> {
        Ok(ArchiveEntry::Directory {
            name: b"./".to_vec(),
            attributes: attributes_of(&fs::metadata(path)?),
        })
    }

    /// Returns the entry as it is called in an archive of the directory above `dir`.
    pub(crate) fn below(&self, dir: &[u8]) -> ArchiveEntry {
        let mut entry = self.clone();
        let (ArchiveEntry::File { name, .. }
        | ArchiveEntry::Directory { name, .. }
        | ArchiveEntry::Link { name, .. }) = &mut entry;
        *name = if name == b"./" { dir.to_vec() } else { [dir, b"/", name].concat() };
        entry
    }

    pub(crate) fn name(&self) -> &[u8] {
        match self {
            ArchiveEntry::File { name, .. }
            | ArchiveEntry::Directory { name, .. }
            | ArchiveEntry::Link { name, .. } => name,
        }
    }
}

/// Extracts a file's permissions and modification time.
pub fn attributes_of(metadata: &Metadata) -> FileAttributes {
    let whole_seconds_ns = metadata.mtime().saturating_mul(1_000_000_000);
    FileAttributes {
        mode: (metadata.mode() & 0o777) as u16,
        modified_ns: whole_seconds_ns.saturating_add(metadata.mtime_nsec()),
    }
}

/// Lists the files and directories that the input `.` expands to. Skips `.muster-earlier`, where
/// the Python library keeps earlier results, and the markers of in-place tasks.
pub(crate) fn list_current_dir(excluded: &ExcludedPaths) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(".")? {
        let path = entry?.file_name();
        let name = os_text::encode(path.as_bytes());
        // Skip dangling links, as `list_directory` does.
        if !excluded.covers(&name)
            && name != ".muster-earlier"
            && !name.starts_with(crate::in_place::BASE_PREFIX)
            && fs::metadata(&path).is_ok_and(|metadata| metadata.is_file() || metadata.is_dir())
        {
            names.push(name.into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// Lists the directory `path` recursively.
///
/// Symbolic links that point inside the directory stay links in the sandbox, and other links are
/// followed. Dangling links, sockets, pipes and devices are skipped.
pub(crate) fn list_directory(path: &Path, excluded: &ExcludedPaths) -> io::Result<DirectoryFiles> {
    let root = os_text::encode(path.as_os_str().as_bytes());
    let mut files = Vec::new();
    let mut dirs_and_links = vec![ArchiveEntry::root(path)?];
    let mut pending = vec![(path.to_owned(), Vec::new())];
    while let Some((path, parent)) = pending.pop() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let path = entry.path();
            let base = entry.file_name();
            let name = match parent.as_slice() {
                b"" => base.as_bytes().to_vec(),
                prefix => [prefix, b"/", base.as_bytes()].concat(),
            };
            if excluded.excludes_entry(&root, &os_text::encode(&name)) {
                continue;
            }
            let metadata = fs::symlink_metadata(&path)?;
            if metadata.is_symlink() {
                let target = fs::read_link(&path)?.as_os_str().as_bytes().to_vec();
                if stays_inside(&name, &target) {
                    let attributes = attributes_of(&metadata);
                    dirs_and_links.push(ArchiveEntry::Link { name, target, attributes });
                    continue;
                }
            }
            let Ok(metadata) = fs::metadata(&path) else {
                continue;
            };
            if metadata.is_dir() {
                let attributes = attributes_of(&metadata);
                dirs_and_links.push(ArchiveEntry::Directory { name: name.clone(), attributes });
                pending.push((path, name));
            } else if metadata.is_file() {
                let bytes = metadata.len();
                files.push(LocalFile { name, path, bytes });
            }
            // The limit also stops symbolic link cycles.
            if (files.len() + dirs_and_links.len()) as u64 > SANDBOX_FILES_MAX {
                return Err(io::Error::other(format!(
                    "the directory has more than {SANDBOX_FILES_MAX} files"
                )));
            }
        }
    }
    files.sort();
    dirs_and_links.sort_by(|a, b| a.name().cmp(b.name()));
    let mut contents = if files.len() > SEPARATE_FILES_MAX {
        DirectoryFiles::split_by_size(files)
    } else {
        DirectoryFiles { separate: files, archived: Vec::new() }
    };
    contents.archived.push(dirs_and_links);
    Ok(contents)
}

impl DirectoryFiles {
    /// Splits sorted files into individual uploads and archives. The largest files are uploaded
    /// individually, as far as the limits on a task's list of input files allow.
    pub(crate) fn split_by_size(files: Vec<LocalFile>) -> DirectoryFiles {
        let mut large = Vec::from_iter(files.iter().enumerate());
        large.retain(|(_, file)| file.bytes > ARCHIVED_FILE_BYTES_MAX);
        large.sort_by_key(|(_, file)| Reverse(file.bytes));
        let mut is_separate = vec![false; files.len()];
        let mut name_bytes = 0;
        for (index, file) in large.into_iter().take(LISTED_FILES_MAX) {
            name_bytes += file.name.len();
            // The total length of the names that a task lists is limited too.
            is_separate[index] = name_bytes <= LISTED_BYTES_MAX;
        }
        let mut separate = Vec::new();
        let mut archived = Vec::new();
        for (file, is_separate) in files.into_iter().zip(is_separate) {
            if is_separate {
                separate.push(file);
            } else {
                let LocalFile { name, path, .. } = file;
                archived.push(ArchiveEntry::File { path, name });
            }
        }
        let archived = group_into_archives(&archived);
        DirectoryFiles { separate, archived }
    }
}

/// Returns whether the link `name` points inside the listed directory, judging only by the text of
/// `target`.
pub(super) fn stays_inside(name: &[u8], target: &[u8]) -> bool {
    let mut depth = name.iter().filter(|byte| **byte == b'/').count();
    for part in target.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." if depth == 0 => return false,
            b".." => depth -= 1,
            _ => depth += 1,
        }
    }
    !target.starts_with(b"/")
}

/// Groups sorted entries into archives. The boundaries depend only on the names, so a changed,
/// added or removed file alters one archive, and only that archive is uploaded again.
pub(crate) fn group_into_archives(entries: &[ArchiveEntry]) -> Vec<Vec<ArchiveEntry>> {
    // An archive ends after each name whose hash is a multiple of `mean_files`. That number is a
    // power of two, so that half of the boundaries stay when it doubles in a growing directory.
    let mean_files =
        (entries.len() / ARCHIVES_MEAN_MAX).next_power_of_two().max(ARCHIVE_FILES_MEAN);
    let is_boundary = |entry: &ArchiveEntry| {
        let [first, second, third, ..] = *blake3::hash(entry.name()).as_bytes();
        let hash = u32::from_le_bytes([first, second, third, 0]) as usize;
        hash.is_multiple_of(mean_files)
    };
    let groups = entries.split_inclusive(is_boundary);
    groups.map(<[_]>::to_vec).collect()
}

/// Directories of up to this many files are sent file by file, so that only new files are sent.
const SEPARATE_FILES_MAX: usize = 256;
/// Files up to this size are archived, because the per-file overhead would dominate their transfer.
const ARCHIVED_FILE_BYTES_MAX: u64 = 1 << 20;
/// Average number of files per archive. It is raised if there would be more than
/// [`ARCHIVES_MEAN_MAX`] archives.
const ARCHIVE_FILES_MEAN: usize = 128;
/// The upper bound on the expected number of archives per directory.
const ARCHIVES_MEAN_MAX: usize = 64;
