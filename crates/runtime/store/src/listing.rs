//! Lists a directory for callers to whom an unreadable entry is no entry.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the paths in `dir`, in no particular order. A missing directory is empty.
pub fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
