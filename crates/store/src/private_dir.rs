//! Creates directories that other users cannot read.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Creates a directory with mode 700, unless it exists. Muster's directories are private because
/// the command lines stored in them may contain secrets.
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
/// Fails if `dir` is a symbolic link or belongs to another user, or on an IO error.
pub fn claim_private(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;

    std::fs::create_dir_all(dir.parent().unwrap_or(dir))?;
    create_private(dir)?;
    let metadata = dir.symlink_metadata()?;
    if metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw() {
        Ok(())
    } else {
        Err(io::Error::other("the directory is a symbolic link, or belongs to another user"))
    }
}
