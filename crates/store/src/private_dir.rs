//! Creates directories that other users cannot read.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Creates a directory that only its owner can read, unless it exists. Command lines may hold secrets.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn create_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates a private directory in a location that other users can write to, or reuses the directory
/// if this user owns it.
///
/// # Errors
/// Fails if the name belongs to a symbolic link or to another user's directory. Also fails on an IO
/// error.
pub fn claim_private(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;

    std::fs::create_dir_all(dir.parent().unwrap_or(dir))?;
    create_private(dir)?;
    let found = dir.symlink_metadata()?;
    if found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() {
        Ok(())
    } else {
        Err(io::Error::other(
            "the directory is a symbolic link, or belongs to another user",
        ))
    }
}
