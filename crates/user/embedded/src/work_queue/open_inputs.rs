//! Detects inputs that an application was still writing when it submitted their task.
//!
//! Work Queue, whose API Muster emulates, reads inputs only during `wait`. An application may
//! therefore submit a task first and flush its input file afterwards. Muster reads inputs during
//! `submit`, so that task would get an incomplete file.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::{FileSpec, TaskSpec};

/// The inputs submitted since the last `wait` that were open for writing, with their size and
/// modification time at submission.
#[derive(Debug, Default)]
pub(super) struct OpenInputs(BTreeMap<PathBuf, SizeAndMtime>);

impl OpenInputs {
    /// Records which of a task's inputs this process has open for writing.
    pub fn add(&mut self, spec: &TaskSpec) {
        let mut writable_files = None;
        for file in &spec.files {
            let (FileSpec::Input(path) | FileSpec::Piece(path, ..)) = &file.spec else {
                continue;
            };
            let Ok((input_stat, input_path)) =
                fs::metadata(path).and_then(|metadata| Ok((metadata, fs::canonicalize(path)?)))
            else {
                continue;
            };
            for (open_path, open_stat) in writable_files.get_or_insert_with(files_open_for_writing)
            {
                let is_same_file =
                    (open_stat.dev(), open_stat.ino()) == (input_stat.dev(), input_stat.ino());
                // The input may also be a directory that contains the open file.
                if is_same_file || open_path.starts_with(&input_path) {
                    let name = if is_same_file { &input_path } else { &*open_path };
                    self.0.entry(name.clone()).or_insert_with(|| size_and_mtime(open_stat));
                }
            }
        }
    }

    /// Returns the recorded inputs that have changed since submission, and clears the list.
    pub fn take_changed(&mut self) -> impl Iterator<Item = PathBuf> + use<> {
        let inputs = std::mem::take(&mut self.0).into_iter();
        inputs
            .filter(|(path, at_submit)| {
                fs::metadata(path).is_ok_and(|current| size_and_mtime(&current) != *at_submit)
            })
            .map(|(path, _)| path)
    }
}

/// The metadata that shows whether a file has changed.
#[derive(Debug, PartialEq, Eq)]
struct SizeAndMtime {
    bytes: u64,
    mtime_seconds: i64,
    mtime_nanoseconds: i64,
}

fn size_and_mtime(stat: &Metadata) -> SizeAndMtime {
    SizeAndMtime {
        bytes: stat.len(),
        mtime_seconds: stat.mtime(),
        mtime_nanoseconds: stat.mtime_nsec(),
    }
}

/// Returns the files that this process has open for writing.
fn files_open_for_writing() -> Vec<(PathBuf, Metadata)> {
    let descriptors = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    // The permission bits of a link in `/proc/self/fd` show the descriptor's access mode.
    let writable_files =
        descriptors.filter(|link| link.metadata().is_ok_and(|link| link.mode() & 0o200 != 0));
    writable_files
        .filter_map(|link| Some((fs::metadata(link.path()).ok().filter(Metadata::is_file)?, link)))
        .filter_map(|(stat, link)| Some((fs::read_link(link.path()).ok()?, stat)))
        .collect()
}
