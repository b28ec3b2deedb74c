//! File fingerprints: 64-bit digests that show whether an input or output has changed since an
//! earlier run. All change detection uses the following rules.
//!
//! A file of up to 1 MiB is compared by its contents. A larger file is compared by its size and
//! modification time, so that no command has to read terabytes. Symbolic links are followed, and
//! permissions are ignored. A directory is compared by the fingerprints of the files in it.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_proto::{Digest, os_text};
use muster_store::content::{Stamp, hash_open_file};
use muster_store::glob::is_tool_directory;
use serde::{Deserialize, Serialize};

use crate::digest::{short_digest, truncate_digest};

/// The fingerprint of something whose contents are not compared.
pub const UNCOMPARED: u64 = 0;
/// The fingerprint of a file that does not exist.
pub const MISSING: u64 = 1;

/// The fingerprints of the files below a directory, by their relative paths.
pub type Listing = BTreeMap<String, u64>;
/// The metadata stamp and digest of files, keyed by their recorded paths.
pub type HashedFiles = HashMap<std::path::PathBuf, (Stamp, Digest)>;

/// Listings, by the fingerprints of their directories.
pub type Directories = HashMap<u64, Listing>;

/// The files of one task, or the files that all tasks share, as they were at submission.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSet {
    /// The inputs, by the names under which tasks see them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, InputState>,
    /// Local paths and patterns that appear in the command but are not inputs. Tasks may create
    /// them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub named: Vec<String>,
    /// The fingerprints of the programs that the command finds in the `PATH`, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub programs: BTreeMap<String, u64>,
}

/// An input with its fingerprint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InputState {
    /// The path as stored in run records.
    pub path: String,
    pub fingerprint: u64,
    /// Whether tasks use the original file, and so can modify it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_place: bool,
    /// Whether an option such as `--input` declares the file for in-place tasks.
    #[serde(skip)]
    pub is_declared: bool,
}

/// A file that a task returned, or that was written while an `--in-place` task ran.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TouchedFile {
    /// The path as stored in run records.
    pub path: String,
    /// The fingerprint after the task ran.
    pub fingerprint: u64,
    pub touch: Touch,
}

/// How a touched file relates to the inputs of its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Touch {
    /// The file is a result.
    Written,
    /// The file was an input, and either the task or the user has changed it.
    Changed,
    /// The file was an input, and its contents are unchanged.
    Same,
}

/// Returns the fingerprint of the file at `path`. Returns [`UNCOMPARED`] for a directory, because
/// this function does not list the files in it.
pub fn of_path(path: &Path) -> u64 {
    fs::metadata(path).map_or(MISSING, |metadata| of_file(path, &metadata, None))
}

/// Returns the fingerprint of a file. Pass the content digest in `contents`, if known, to avoid
/// reading the file.
pub fn of_file(path: &Path, metadata: &Metadata, contents: Option<u64>) -> u64 {
    if !metadata.is_file() {
        return UNCOMPARED;
    }
    let read = || Some(truncate_digest(Digest(*blake3::hash(&fs::read(path).ok()?).as_bytes())));
    let contents = (metadata.len() <= CONTENTS_BYTES_MAX).then(|| contents.or_else(read));
    contents
        .flatten()
        .unwrap_or_else(|| short_digest(&(metadata.len(), metadata.mtime(), metadata.mtime_nsec())))
}

/// Hashes a file that is small enough to be compared by its contents. Returns `None` for other
/// files, or if the size changes while it is read.
pub fn hash_small(path: &Path) -> Option<(Stamp, Digest)> {
    let metadata = fs::metadata(path)
        .ok()
        .filter(|metadata| metadata.is_file() && metadata.len() <= CONTENTS_BYTES_MAX)?;
    let (digest, bytes) = hash_open_file(fs::File::open(path).ok()?).ok()?;
    (bytes == metadata.len()).then(|| (Stamp::of(&metadata), digest))
}

/// The files below a directory.
#[derive(Debug, Default)]
pub struct FilesBelow {
    /// The relative path and metadata of each file.
    pub files: Vec<(String, Metadata)>,
    /// Whether the listing was truncated at the entry limit.
    pub is_truncated: bool,
}

/// Lists a directory's files recursively, top level first. Skips the internal files of git and
/// Python, and does not follow symbolic links to directories.
pub fn files_below(
    directory: &Path,
    entries_max: usize,
    is_excluded: &dyn Fn(&str) -> bool,
) -> FilesBelow {
    let mut listing = FilesBelow::default();
    let mut count = 0;
    let mut pending = std::collections::VecDeque::from([(directory.to_owned(), String::new())]);
    while let Some((directory, prefix)) = pending.pop_front() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            count += 1;
            if count > entries_max {
                listing.is_truncated = true;
                return listing;
            }
            let name = entry.file_name();
            let path = format!("{prefix}{}", os_text::encode(name.as_encoded_bytes()));
            if is_excluded(&path) {
                continue;
            }
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                listing.files.extend(fs::metadata(entry.path()).map(|metadata| (path, metadata)));
            } else if !name.to_str().is_some_and(is_tool_directory) {
                pending.push_back((entry.path(), path + "/"));
            }
        }
    }
    listing
}

/// Joins a directory and a path below it. An empty `directory` means the run's directory.
pub fn join(directory: &str, rest: &str) -> String {
    if directory.is_empty() || rest.is_empty() {
        format!("{directory}{rest}")
    } else {
        format!("{directory}/{rest}")
    }
}

/// The fingerprints that the inputs of a [`FileSet`] had at submission, indexed by path.
#[derive(Clone, Debug, Default)]
pub struct InputsByPath(HashMap<String, u64>);

impl InputsByPath {
    pub fn of(files: &FileSet) -> InputsByPath {
        InputsByPath(
            files.inputs.values().map(|input| (input.path.clone(), input.fingerprint)).collect(),
        )
    }

    /// Returns the fingerprint of a file that is an input or is inside an input directory.
    pub fn find(&self, directories: &Directories, path: &str) -> Option<u64> {
        // Try each ancestor directory: `a/b/c` may be listed as `b/c` in `a`, or as `c` in `a/b`.
        let splits =
            path.match_indices('/').map(|(offset, _)| (&path[..offset], &path[offset + 1..]));
        let find_in_directory =
            |(directory, rest): (&str, &str)| directories.get(self.0.get(directory)?)?.get(rest);
        self.0.get(path).or_else(|| splits.chain([("", path)]).find_map(find_in_directory)).copied()
    }
}

/// The largest file that is compared by its contents.
pub const CONTENTS_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of entries for fingerprinting a directory that a command mentions but does not
/// upload.
pub const NAMED_ENTRIES_MAX: usize = 20_000;
