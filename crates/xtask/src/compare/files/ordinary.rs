//! Reruns the file transfer benchmark as an unprivileged user, because the systems behave
//! differently for root.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::{Context as _, Result};

use crate::runner::unprivileged::NOBODY;

/// The environment variable through which [`rerun_unprivileged`] passes the `muster` binary's path.
const BINARY_VARIABLE: &str = "MUSTER_COMPARED_BINARY";

/// Returns the `muster` binary's path if this process was started by [`rerun_unprivileged`].
pub fn inherited_binary_path() -> Option<PathBuf> {
    env::var_os(BINARY_VARIABLE).map(PathBuf::from)
}

/// Returns whether this process runs as root.
pub fn is_root() -> io::Result<bool> {
    Ok(fs::metadata("/proc/self")?.uid() == 0)
}

/// Gives `folder` to the user `nobody`, and reruns the current command as that user. Returns
/// whether it succeeded.
pub fn rerun_unprivileged(muster: &Path, folder: &Path) -> Result<bool> {
    chown(folder, Some(NOBODY), Some(NOBODY))?;
    let status = Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(BINARY_VARIABLE, muster)
        .env("HOME", folder)
        .env("TMPDIR", folder)
        // `makeflow` needs a writable working directory.
        .current_dir(folder)
        .uid(NOBODY)
        .gid(NOBODY)
        .status();
    let status = status.context("an ordinary user cannot run this program where it is")?;
    Ok(status.success())
}

/// Asks ext4 to allocate each subdirectory of `folder` in a different block group (`chattr +T`).
///
/// This keeps one run from slowing down the next: without a journal, ext4 skips recently freed
/// inodes, which makes creating files near them slower.
pub fn spread_subdirectories(folder: &Path) {
    let args = [OsStr::new("+T"), folder.as_os_str()];
    // Ignore errors, because other file systems neither support nor need the flag.
    let _ = Command::new("chattr").args(args).output();
}
