//! Runs the comparison as an ordinary user, because systems behave differently for root.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::{Context as _, Result};

use crate::runner::unprivileged::NOBODY;

/// The variable with the path of the binary, for a process that was started by [`again`].
const BINARY: &str = "MUSTER_COMPARED_BINARY";

/// Returns the binary to compare, in a process that was started by [`again`].
pub fn binary() -> Option<PathBuf> {
    env::var_os(BINARY).map(PathBuf::from)
}

/// Returns whether this process runs as root.
pub fn is_root() -> io::Result<bool> {
    Ok(fs::metadata("/proc/self")?.uid() == 0)
}

/// Runs this command again as an ordinary user, who owns `folder`. Returns whether it succeeded.
pub fn again(muster: &Path, folder: &Path) -> Result<bool> {
    chown(folder, Some(NOBODY), Some(NOBODY))?;
    let status = Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(BINARY, muster)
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

/// Asks the file system to place the contents of each folder in `folder` apart from the others.
///
/// Without a journal, ext4 does not reuse recently freed inodes, which slows down the creation of files for the system that runs next.
pub fn spread(folder: &Path) {
    let words = [OsStr::new("+T"), folder.as_os_str()];
    // Other file systems do not need this.
    let _ = Command::new("chattr").args(words).output();
}
