//! Lists a local directory recursively.

use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;

use muster_proto::os_text;
use muster_proto::os_text::local_path;

/// Lists a directory recursively, each directory before its contents. Does not follow symbolic
/// links, and skips paths for which `should_include` returns false.
pub fn entries_below(
    directory: &str,
    mut should_include: impl FnMut(&str) -> bool,
) -> Vec<(String, Metadata)> {
    let mut entries = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(local_path(&directory)).into_iter().flatten().flatten() {
            let path = format!("{directory}/{}", os_text::encode(entry.file_name().as_bytes()));
            if let Some(metadata) = entry.metadata().ok().filter(|_| should_include(&path)) {
                pending.extend(metadata.is_dir().then(|| path.clone()));
                entries.push((path, metadata));
            }
        }
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    entries
}
