//! Locates an executable that the user named on the command line.

use std::env;
use std::path::{Path, PathBuf};

use muster_session::FileError;
use rustix::fs::{Access, access};

/// Returns the path of the executable `name`. A name without a slash is searched in `PATH` and then
/// in the current directory.
pub fn find_program(name: &str) -> Result<PathBuf, FileError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> =
        if name.contains('/') { Vec::new() } else { env::split_paths(&path).collect() };
    let mut candidates = directories.iter().map(|directory| directory.join(name));
    let is_program = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if let Some(program) = candidates.find(is_program) {
        return Ok(program);
    }
    // Prefix `./`, because a name without a slash would be looked up in `PATH` when it is run.
    let local_path = Path::new(if name.starts_with('/') { "" } else { "." }).join(name);
    match access(&local_path, Access::EXEC_OK) {
        Ok(()) => Ok(local_path),
        Err(error) => Err(FileError::new(name, error.into())),
    }
}
