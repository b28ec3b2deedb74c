//! Files that a `muster` command exchanges directly with workers on the same host, bypassing the
//! file stores.
//!
//! The command copies an input into the template's `direct_dir`, and the worker moves that copy
//! into the sandbox. An output goes the other way. No parent fetches, hashes or keeps such a file.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::FileAttributes;
use crate::RelPath;

/// An input that one task reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectInput {
    /// Its name in the sandbox.
    pub name: RelPath,
    /// The number of its copy. The first attempt takes the copy.
    pub number: u64,
    /// The absolute path of the user's file, as [`crate::os_text`]. Later attempts copy it again.
    pub source: String,
    /// Its length.
    pub bytes: u64,
    /// Its permissions and time.
    pub attributes: FileAttributes,
    /// The time of the last change of its inode, in nanoseconds since 1970. A file with another
    /// one is not the submitted input any more.
    pub changed_ns: i64,
}

impl DirectInput {
    /// Returns the path of the copy with this number.
    pub fn path(direct_dir: &Path, number: u64) -> PathBuf {
        direct_dir.join(format!("in-{number}"))
    }

    /// An upper bound of its bytes on the wire.
    pub(super) fn weight(&self) -> usize {
        self.name.as_str().len() + self.source.len() + 64
    }
}

/// Returns the path of the direct output with this number.
pub fn direct_output_path(direct_dir: &Path, number: u64) -> PathBuf {
    direct_dir.join(format!("out-{number}"))
}
