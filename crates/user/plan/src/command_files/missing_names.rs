//! Speeds up look-ups of paths that do not exist.
//!
//! Muster checks whether each argument of a task names a file. Most do not: `--array 1-100000` has
//! only numbers. On a network file system, each check costs a request to the server. So after many
//! failed look-ups in one directory, the directory is listed once, and names that are not in the
//! listing are known to be missing.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use muster_proto::sync::Locked as _;

/// The failed look-ups and the cached listing of each directory, by the directory's path.
#[derive(Debug, Default)]
pub(super) struct MissingNames(Mutex<HashMap<PathBuf, Directory>>);

#[derive(Debug, Default)]
struct Directory {
    misses: usize,
    /// The directory's entries, once it has been listed. Lowercased, because some file systems
    /// ignore case.
    names: Option<HashSet<OsString>>,
}

impl MissingNames {
    /// Returns the metadata of a path. A file that is created after the listing is not found.
    pub(super) fn metadata(&self, path: &Path) -> Option<Metadata> {
        let Some((parent, name)) =
            path.parent().zip(path.file_name()).filter(|(_, name)| name.is_ascii())
        else {
            return fs::metadata(path).ok();
        };
        if let Some(Directory { names: Some(names), .. }) = self.0.locked().get(parent)
            && !names.contains(&name.to_ascii_lowercase())
        {
            return None;
        }
        fs::metadata(path).inspect_err(|_| self.count_miss(parent)).ok()
    }

    fn count_miss(&self, parent: &Path) {
        let mut directories = self.0.locked();
        if directories.len() >= DIRECTORIES_MAX {
            directories.clear();
        }
        let directory = directories.entry(parent.to_owned()).or_default();
        directory.misses += 1;
        // If the directory was too large to list, retry with a higher limit when the misses double.
        if directory.names.is_none()
            && directory.misses >= MISSES_BEFORE_LISTING
            && directory.misses.is_power_of_two()
        {
            directory.names = list_names(parent, directory.misses * NAMES_PER_MISS);
        }
    }
}

/// Returns all names in a directory, or `None` if it is unreadable or has too many.
fn list_names(directory: &Path, names_max: usize) -> Option<HashSet<OsString>> {
    let mut entries = fs::read_dir(Path::new(".").join(directory)).ok()?;
    let names = entries
        .by_ref()
        .take(names_max)
        .map(|entry| Some(entry.ok()?.file_name().to_ascii_lowercase()));
    let names = names.collect();
    if entries.next().is_none() { names } else { None }
}

const MISSES_BEFORE_LISTING: usize = 16;
/// Roughly how many names can be listed in the time of one lookup.
const NAMES_PER_MISS: usize = 256;
const DIRECTORIES_MAX: usize = 4_096;
