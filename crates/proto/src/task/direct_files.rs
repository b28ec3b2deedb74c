//! Files that a `muster` command exchanges directly with workers on the same host, bypassing the
//! file stores.
//!
//! The files pass through a shared directory, which the task's `direct_dir` setting names. The
//! command copies an input into that directory, and the worker moves the copy into the sandbox.
//! Outputs take the reverse path. Masters and foremen never fetch, hash or store these files.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::FileAttributes;
use crate::RelPath;

/// An input that is passed to a single task through `direct_dir`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectInput {
    /// The path in the sandbox.
    pub name: RelPath,
    /// The number of the copy in `direct_dir`. The first attempt consumes the copy.
    pub number: u64,
    /// The absolute path of the user's file, as [`crate::os_text`]. Later attempts copy it again.
    pub source: String,
    pub bytes: u64,
    pub attributes: FileAttributes,
    /// The source's `ctime`, in nanoseconds since 1970. A different `ctime` means that the file has
    /// changed since the submit.
    pub changed_ns: i64,
}

impl DirectInput {
    /// Returns the path of the copy with this number.
    pub fn path(direct_dir: &Path, number: u64) -> PathBuf {
        direct_dir.join(format!("in-{number}"))
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub(super) fn weight(&self) -> usize {
        self.name.as_str().len() + self.source.len() + 64
    }
}

/// Returns the path of the direct output with this number.
pub fn direct_output_path(direct_dir: &Path, number: u64) -> PathBuf {
    direct_dir.join(format!("out-{number}"))
}
