//! Tests of the conversions. `tests/slow` at the root of the repository opens whole states with real
//! daemons, and kills migrations.

mod account;
mod journal;
mod settings;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the contents of all files below `dir`, except for locks.
fn contents_of(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(contents_of(&path));
        } else if !path.to_string_lossy().ends_with("lock") {
            files.insert(path.clone(), fs::read(path).expect("a file"));
        }
    }
    files
}
