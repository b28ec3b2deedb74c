//! Lists a local directory recursively.

use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;

use muster_proto::os_text;

use crate::describe::sandbox_path::local_path;

/// Lists a directory recursively, each directory before its contents. Does not follow symbolic
/// links, and skips paths that are not `wanted`.
pub fn entries_below(
    directory: &str,
    mut wanted: impl FnMut(&str) -> bool,
) -> Vec<(String, Metadata)> {
    let (mut entries, mut open) = (Vec::new(), vec![directory.to_owned()]);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(local_path(&directory))
            .into_iter()
            .flatten()
            .flatten()
        {
            let path = format!(
                "{directory}/{}",
                os_text::encode(entry.file_name().as_bytes())
            );
            if let Some(found) = entry.metadata().ok().filter(|_| wanted(&path)) {
                open.extend(found.is_dir().then(|| path.clone()));
                entries.push((path, found));
            }
        }
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    entries
}
