//! Detects whether an attempt has changed its checkpoint files, which are the files that the user
//! named with `--checkpoint`.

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
use muster_store::glob::{PathPattern, SEARCH_STEPS_MAX, is_pattern};

use crate::message::ExecutionSpec;

/// The length and content hash of each checkpoint file before an attempt starts. The hash is `None`
/// if the file could not be read.
#[derive(Debug)]
pub(crate) struct CheckpointHashes(BTreeMap<PathBuf, (u64, Option<blake3::Hash>)>);

impl CheckpointHashes {
    /// Hashes the checkpoint files of `execution` in the working directory `dir`.
    pub fn read(dir: BorrowedFd<'_>, execution: &ExecutionSpec) -> CheckpointHashes {
        let files = list_files(dir, execution).into_iter();
        CheckpointHashes(
            files
                .map(|(path, bytes)| {
                    let hash = hash_file(&path, bytes);
                    (path, (bytes, hash))
                })
                .collect(),
        )
    }

    /// Returns whether the checkpoint files have changed. `dir` must be the descriptor that was
    /// passed to `read`.
    ///
    /// If no checkpoint files exist, the program may have deleted them because it finished, so this
    /// is normally not a change. Set `may_be_empty` to count the deletion as a change, for a
    /// program that has asked to be restarted.
    pub fn has_changed(
        &self,
        dir: BorrowedFd<'_>,
        execution: &ExecutionSpec,
        may_be_empty: bool,
    ) -> bool {
        let files = list_files(dir, execution);
        if files.is_empty() && !may_be_empty {
            return false;
        }
        // Compare paths and lengths first, and hash the files only if those are unchanged.
        let lengths = self.0.iter().map(|(path, (bytes, _))| (path, bytes));
        !lengths.eq(&files)
            || self.0.iter().any(|(path, (bytes, hash))| hash_file(path, *bytes) != *hash)
    }
}

/// Returns the outputs that hold a task's checkpoint state. If a stored task declares none, its
/// `ReturnWhen::Failure` outputs hold the state.
pub(crate) fn checkpoint_outputs(execution: &ExecutionSpec) -> impl Iterator<Item = &OutputFile> {
    let has_checkpoint_outputs =
        execution.outputs.iter().any(|output| output.when == ReturnWhen::Checkpoint);
    let when = if has_checkpoint_outputs { ReturnWhen::Checkpoint } else { ReturnWhen::Failure };
    execution.outputs.iter().filter(move |output| output.when == when)
}

/// Lists the regular files at or below the checkpoint paths, with their lengths. Unreadable entries
/// are skipped.
fn list_files(dir: BorrowedFd<'_>, execution: &ExecutionSpec) -> BTreeMap<PathBuf, u64> {
    let work_dir = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    let path_of = |text: &str| work_dir.join(OsStr::from_bytes(&os_text::decode(text)));
    let mut pending = Vec::new();
    let mut steps_left = SEARCH_STEPS_MAX;
    for name in checkpoint_outputs(execution).map(|output| output.name.as_str()) {
        pending.push(path_of(name));
        if is_pattern(name) {
            let pattern = PathPattern::new(name);
            let base = path_of(&pattern.base());
            let add = |path: Vec<u8>| {
                pending.push(base.join(OsStr::from_bytes(&path)));
                ControlFlow::Continue(())
            };
            pattern.search_directory(&work_dir, &mut steps_left, add).ok();
        }
    }
    let mut files = BTreeMap::new();
    let named_path_count = pending.len();
    let mut index = 0;
    while let Some(path) = pending.get(index).filter(|_| (index as u64) < SANDBOX_FILES_MAX) {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => drop(files.insert(path.clone(), metadata.len())),
            // Follow only the symbolic links that the user named, because links below them may form
            // a cycle.
            Ok(metadata)
                if metadata.is_dir() && (index < named_path_count || !path.is_symlink()) =>
            {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                pending.extend(entries.map(|entry| entry.path()));
            }
            Ok(_) | Err(_) => {}
        }
        index += 1;
    }
    files
}

fn hash_file(path: &Path, bytes: u64) -> Option<blake3::Hash> {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    let mut hasher = blake3::Hasher::new();
    io::copy(&mut io::BufReader::with_capacity(1 << 16, file.take(bytes)), &mut hasher).ok()?;
    Some(hasher.finalize())
}
