//! Decides which arguments name local files or directories to upload.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use muster_history::paths::local_path;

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
        let mut cache = self.is_small_by_path.lock().unwrap_or_else(PoisonError::into_inner);
        if *cache.entry(path).or_insert_with_key(|path| is_small(vec![path.clone()], 0, 0)) {
            LocalEntry::Uploaded
        } else {
            LocalEntry::Large
        }
    }
}

/// Returns whether `paths` together are within the upload limits for one directory.
pub(super) fn is_within_limit(paths: &[String]) -> bool {
    if paths.len() as u64 > DIRECTORY_FILES_MAX {
        return false;
    }
    let (directories, files): (Vec<PathBuf>, Vec<PathBuf>) =
        paths.iter().map(|path| local_path(path)).partition(|path| path.is_dir());
    let bytes = files.iter().flat_map(fs::metadata).map(|metadata| metadata.len()).sum();
    bytes <= DIRECTORY_BYTES_MAX && is_small(directories, bytes, paths.len() as u64)
}

/// Describes the upload limit for a warning.
pub(super) fn describe_limit() -> String {
    format!("more than {} MiB or {DIRECTORY_FILES_MAX} files", DIRECTORY_BYTES_MAX >> 20)
}

/// Whether the `pending` directories, added to the `bytes` and `files` already counted, are within
/// the limits. Stops as soon as a limit is exceeded.
fn is_small(mut pending: Vec<PathBuf>, mut bytes: u64, mut files: u64) -> bool {
    while let Some(path) = pending.pop() {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            files += 1;
            if metadata.is_dir() {
                pending.push(entry.path());
            } else {
                bytes += metadata.len();
            }
            if bytes > DIRECTORY_BYTES_MAX || files > DIRECTORY_FILES_MAX {
                return false;
            }
        }
    }
    true
}

/// The maximum size of a directory that is uploaded because an argument names it. Copying this much
/// takes about a second.
const DIRECTORY_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of entries in a directory that is uploaded because an argument names it.
const DIRECTORY_FILES_MAX: u64 = 20_000;
