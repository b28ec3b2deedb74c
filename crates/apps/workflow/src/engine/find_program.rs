//! Locates an executable that the user named on the command line.

use std::path::{Path, PathBuf};

use muster_session::FileError;
use rustix::fs::{Access, access};

/// Returns the path of the executable `name`. A name without a slash is searched in `PATH` and then
/// in the current directory.
pub fn find_program(name: &str) -> Result<PathBuf, FileError> {
    if !name.contains('/')
        && let Ok(program) = which::which_global(name)
    {
        return Ok(program);
    }
    // Prefix `./`, because a name without a slash would be looked up in `PATH` when it is run.
    let local_path = Path::new(if name.starts_with('/') { "" } else { "." }).join(name);
    match access(&local_path, Access::EXEC_OK) {
        Ok(()) => Ok(local_path),
        Err(error) => Err(FileError::new(name, error.into())),
    }
}
