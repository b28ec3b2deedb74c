//! Keeps copies of the sandboxes of failed tasks for a limited time, for debugging. Each copy is a
//! directory named `TASK-EXPIRY`, from the task ID and a Unix time in milliseconds.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_proto::os_text;

use super::message::ExecutionSpec;

/// Copies a failed attempt's working directory `work_dir` into `dir`. Does nothing if `dir` is an empty
/// string, or if `execution` has no task ID or no retention time (`keep_failed`).
pub(super) fn keep_sandbox(dir: &str, execution: &ExecutionSpec, work_dir: BorrowedFd<'_>) {
    let task = execution.variables().find(|(name, _)| name == "MUSTER_TASK_ID");
    let task = task.map(|(_, task)| task);
    let (Some(retention), Some(task), false) = (execution.shared.keep_failed, task, dir.is_empty())
    else {
        return;
    };
    // `retention` is in microseconds.
    let expires_ms = wall_ms().saturating_add(retention.0.div_ceil(1_000));
    let dir = Path::new(dir);
    remove_expired(dir);
    let copy = dir.join(format!("{task}-{expires_ms}"));
    let source = PathBuf::from(format!("/proc/self/fd/{}", work_dir.as_raw_fd()));
    if let Err(error) = copy_tree(&source, &copy).and_then(|()| save_variables(execution, &copy)) {
        tracing::warn!(%error, path = %copy.display(), "the sandbox of a failed task cannot be kept");
    }
}

/// Saves the environment variables that the user set for `execution` in a file next to `copy`.
fn save_variables(execution: &ExecutionSpec, copy: &Path) -> io::Result<()> {
    let entry = |(name, value): &(String, String)| {
        os_text::decode(&format!("{name}={value}\0")).into_owned()
    };
    let mut options = OpenOptions::new();
    let mut file =
        options.write(true).create_new(true).mode(0o600).open(kept_variables_path(copy))?;
    file.write_all(&Vec::from_iter(execution.user_variables().flat_map(entry)))
}

/// Returns the path of the file that holds a kept sandbox's environment variables, in the format of
/// `/proc/PID/environ`.
pub fn kept_variables_path(sandbox: &Path) -> PathBuf {
    sandbox.with_extension("environ")
}

/// Returns the most recent kept sandbox of `task` below `dir`, if any.
pub fn find_kept_sandbox(dir: &Path, task: u64) -> Option<PathBuf> {
    let sandboxes = list_kept_sandboxes(dir).filter(|sandbox| sandbox.task == task);
    let newest = sandboxes.max_by_key(|sandbox| sandbox.expires_ms)?;
    Some(newest.path)
}

/// Removes the expired sandboxes below `dir`.
pub fn remove_expired(dir: &Path) {
    let now_ms = wall_ms();
    for sandbox in list_kept_sandboxes(dir) {
        if sandbox.expires_ms <= now_ms {
            // Ignore errors, because another worker may be removing the same sandbox.
            drop(fs::remove_file(kept_variables_path(&sandbox.path)));
            drop(fs::remove_dir_all(sandbox.path));
        }
    }
}

/// A copy of a failed task's sandbox.
struct KeptSandbox {
    task: u64,
    /// When the copy may be removed, as a Unix time.
    expires_ms: u64,
    path: PathBuf,
}

/// Lists the sandboxes below `dir`.
fn list_kept_sandboxes(dir: &Path) -> impl Iterator<Item = KeptSandbox> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let name = entry.file_name();
        let (task, expires_ms) = name.to_str()?.split_once('-')?;
        Some(KeptSandbox {
            task: task.parse().ok()?,
            expires_ms: expires_ms.parse().ok()?,
            path: entry.path(),
        })
    })
}

/// Recursively copies files, directories and symbolic links. The task must have exited.
fn copy_tree(source: &Path, copy: &Path) -> io::Result<()> {
    let mut directories = vec![(source.to_owned(), copy.to_owned())];
    while let Some((from, to)) = directories.pop() {
        DirBuilder::new().recursive(true).mode(0o700).create(&to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let from = entry.path();
            let to = to.join(entry.file_name());
            let kind = entry.file_type()?;
            if kind.is_dir() {
                directories.push((from, to));
            } else if kind.is_symlink() {
                symlink(fs::read_link(from)?, to)?;
            } else if kind.is_file() {
                fs::copy(from, to)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_newest_sandbox_and_removes_expired_ones() {
        let dir = tempfile::tempdir().expect("the directory is created");
        let future_ms = wall_ms() + 1_000_000;
        // Only `3-5` (task 3, expired in 1970) is removed. The other three directories remain.
        for name in [
            "3-5".to_owned(),
            format!("3-{future_ms}"),
            format!("3-{}", future_ms - 1),
            "other".to_owned(),
        ] {
            fs::create_dir(dir.path().join(name)).expect("the directory is created");
        }
        remove_expired(dir.path());
        let found = find_kept_sandbox(dir.path(), 3);
        assert_eq!(found, Some(dir.path().join(format!("3-{future_ms}"))));
        assert_eq!(find_kept_sandbox(dir.path(), 4), None);
        assert_eq!(fs::read_dir(dir.path()).expect("the directory can be listed").count(), 3);
    }
}
