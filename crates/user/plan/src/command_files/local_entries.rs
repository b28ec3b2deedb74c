//! Decides which arguments name local files or directories to upload.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use muster_proto::os_text::local_path;
use muster_proto::sync::Locked as _;

use super::missing_names::MissingNames;

/// Whether a path that a task's command line names is uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalEntry {
    /// A file, or a directory within the size limits.
    Uploaded,
    /// A directory that is too large to upload automatically.
    Large,
    /// The path does not exist, or is the current directory or one of its ancestors.
    None,
}

/// Decides which paths are uploaded. Each directory is measured only once.
#[derive(Debug)]
pub struct LocalEntries {
    /// The current directory, or `None` if no files are uploaded.
    current_dir: Option<PathBuf>,
    /// A cache that speeds up look-ups of paths that do not exist.
    missing: MissingNames,
    /// For each measured directory, whether it is within the upload limits.
    is_small_by_path: Mutex<BTreeMap<PathBuf, bool>>,
}

impl LocalEntries {
    /// Creates a filter that resolves arguments relative to the current directory.
    pub fn of_current_dir() -> LocalEntries {
        LocalEntries {
            current_dir: Some(std::env::current_dir().unwrap_or_default()),
            missing: MissingNames::default(),
            is_small_by_path: Mutex::default(),
        }
    }

    /// Creates a filter that uploads nothing.
    pub fn none() -> LocalEntries {
        LocalEntries {
            current_dir: None,
            missing: MissingNames::default(),
            is_small_by_path: Mutex::default(),
        }
    }

    /// Returns whether `text` names a file or directory to upload.
    pub(crate) fn contains(&self, text: &str) -> bool {
        self.find(text) == LocalEntry::Uploaded
    }

    /// Returns whether any files may be uploaded.
    pub(super) fn uploads_files(&self) -> bool {
        self.current_dir.is_some()
    }

    /// Classifies the path `text`.
    pub fn find(&self, text: &str) -> LocalEntry {
        let Some(current_dir) = self.current_dir.as_ref().filter(|_| !text.is_empty()) else {
            return LocalEntry::None;
        };
        let path = local_path(text);
        match self.missing.metadata(&path) {
            Some(metadata) if metadata.is_file() => LocalEntry::Uploaded,
            Some(metadata) if metadata.is_dir() => self.classify_directory(current_dir, path),
            Some(_) | None => LocalEntry::None,
        }
    }

    /// Returns whether a path is a directory, like [`Path::is_dir`], but is faster for many missing paths.
    pub(crate) fn is_directory(&self, path: &Path) -> bool {
        self.missing.metadata(path).is_some_and(|metadata| metadata.is_dir())
    }

    fn classify_directory(&self, current_dir: &Path, path: PathBuf) -> LocalEntry {
        let is_ancestor = path.canonicalize().is_ok_and(|path| current_dir.starts_with(path));
        if is_ancestor {
            return LocalEntry::None;
        }
        let mut cache = self.is_small_by_path.locked();
        if *cache.entry(path).or_insert_with_key(|path| is_within_limit([path.clone()])) {
            LocalEntry::Uploaded
        } else {
            LocalEntry::Large
        }
    }
}

/// Returns whether the files and directories `paths` together are within the upload limit. Stops
/// as soon as the limit is exceeded.
pub(super) fn is_within_limit(paths: impl IntoIterator<Item = PathBuf>) -> bool {
    let mut size = DirectorySize::default();
    let mut entries = paths.into_iter().flat_map(|path| walkdir::WalkDir::new(path).into_iter());
    entries.all(|entry| {
        entry
            .and_then(|entry| entry.metadata())
            .ok()
            .is_none_or(|metadata| size.add(metadata.is_file().then(|| metadata.len())))
    })
}

/// Counts the entries of a directory that is uploaded although no `--input` declares it.
#[derive(Debug, Default)]
pub(crate) struct DirectorySize {
    bytes: u64,
    entries: u64,
}

impl DirectorySize {
    /// Adds an entry, with its length if it is a file. Returns whether the directory is still within the limit.
    pub fn add(&mut self, file_bytes: Option<u64>) -> bool {
        self.entries += 1;
        self.bytes += file_bytes.unwrap_or(0);
        self.bytes <= DIRECTORY_BYTES_MAX && self.entries <= DIRECTORY_ENTRIES_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Describes what exceeds the limit.
    pub fn limit() -> String {
        format!("more than {} MiB or {DIRECTORY_ENTRIES_MAX} entries", DIRECTORY_BYTES_MAX >> 20)
    }
}

/// Copying this much takes about a second.
const DIRECTORY_BYTES_MAX: u64 = 256 << 20;
const DIRECTORY_ENTRIES_MAX: u64 = 20_000;
