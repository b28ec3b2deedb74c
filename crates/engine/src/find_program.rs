//! Finds the program that a user names.

use std::env;
use std::path::{Path, PathBuf};

use muster_frontend::FileError;
use rustix::fs::{Access, access};

/// Finds a program: by its path, on `PATH`, or in this directory.
pub fn find_program(name: &str) -> Result<PathBuf, FileError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> = if name.contains('/') {
        Vec::new()
    } else {
        env::split_paths(&path).collect()
    };
    let mut places = directories.iter().map(|directory| directory.join(name));
    let is_program = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if let Some(found) = places.find(is_program) {
        return Ok(found);
    }
    // Without a slash, the path would be looked up in `PATH` again.
    let here = Path::new(if name.starts_with('/') { "" } else { "." }).join(name);
    match access(&here, Access::EXEC_OK) {
        Ok(()) => Ok(here),
        Err(error) => Err(FileError::new(name, error.into())),
    }
}
