//! Detects whether an attempt has changed the files named by `--checkpoint`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use muster_proto::limits::SANDBOX_FILES_MAX;
use muster_proto::os_text;
use muster_proto::task::{OutputFile, ReturnWhen};

use crate::glob::{PathPattern, SEARCH_STEPS_MAX, is_pattern};
use crate::message::RunSpec;

/// The named files before a run, each with its length and the hash of its contents.
#[derive(Debug)]
pub(crate) struct NamedState(BTreeMap<PathBuf, (u64, Option<blake3::Hash>)>);

impl NamedState {
    /// Reads the named files of `run` in its working directory.
    pub fn read(dir: BorrowedFd<'_>, run: &RunSpec) -> NamedState {
        let files = list_files(dir, run).into_iter();
        NamedState(
            files
                .map(|(path, bytes)| {
                    let hash = hash_of(&path, bytes);
                    (path, (bytes, hash))
                })
                .collect(),
        )
    }

    /// Returns whether the named files have changed. `dir` must be the descriptor that was passed
    /// to `read`. Unless `may_be_empty` is set, deleting all of the files is not a change, because
    /// a program also deletes them when it finishes.
    pub fn has_changed(&self, dir: BorrowedFd<'_>, run: &RunSpec, may_be_empty: bool) -> bool {
        let files = list_files(dir, run);
        if files.is_empty() && !may_be_empty {
            return false;
        }
        let lengths = self.0.iter().map(|(path, (bytes, _))| (path, bytes));
        !lengths.eq(&files)
            || self
                .0
                .iter()
                .any(|(path, (bytes, hash))| hash_of(path, *bytes) != *hash)
    }
}

/// Returns the outputs that hold a task's checkpoint state. Wire version 8 declares them as
/// `ReturnWhen::Failure`.
pub(crate) fn named_outputs(run: &RunSpec) -> impl Iterator<Item = &OutputFile> {
    let is_named = run
        .outputs
        .iter()
        .any(|output| output.when == ReturnWhen::Checkpoint);
    let when = if is_named {
        ReturnWhen::Checkpoint
    } else {
        ReturnWhen::Failure
    };
    run.outputs.iter().filter(move |output| output.when == when)
}

/// Lists the regular files at or below the named paths, with their lengths. What cannot be listed
/// is left out.
fn list_files(dir: BorrowedFd<'_>, run: &RunSpec) -> BTreeMap<PathBuf, u64> {
    let top = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    let path_of = |text: &str| top.join(OsStr::from_bytes(&os_text::decode(text)));
    let (mut pending, mut steps_left) = (Vec::new(), SEARCH_STEPS_MAX);
    for name in named_outputs(run).map(|output| output.name.as_str()) {
        pending.push(path_of(name));
        if is_pattern(name) {
            let pattern = PathPattern::new(name);
            let base = path_of(&pattern.base());
            let add = |path: Vec<u8>| {
                pending.push(base.join(OsStr::from_bytes(&path)));
                ControlFlow::Continue(())
            };
            pattern.search_directory(&top, &mut steps_left, add).ok();
        }
    }
    let (mut files, named) = (BTreeMap::new(), pending.len());
    let mut at = 0;
    while let Some(path) = pending.get(at).filter(|_| (at as u64) < SANDBOX_FILES_MAX) {
        match fs::metadata(path) {
            Ok(found) if found.is_file() => drop(files.insert(path.clone(), found.len())),
            // A symbolic link below a named directory may form a cycle.
            Ok(found) if found.is_dir() && (at < named || !path.is_symlink()) => {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                pending.extend(entries.map(|entry| entry.path()));
            }
            Ok(_) | Err(_) => {}
        }
        at += 1;
    }
    files
}

fn hash_of(path: &Path, bytes: u64) -> Option<blake3::Hash> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)
        .ok()?;
    let mut hasher = blake3::Hasher::new();
    io::copy(
        &mut io::BufReader::with_capacity(1 << 16, file.take(bytes)),
        &mut hasher,
    )
    .ok()?;
    Some(hasher.finalize())
}
