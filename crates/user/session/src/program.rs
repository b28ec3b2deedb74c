//! Finds the `muster` executable, which runs local workers.

use std::path::{self, Path, PathBuf};
use std::{env, io};

const NOT_INSTALLED: &str = "local workers need the muster executable, which is not in PATH: install it with \
    `cargo install --locked --path crates/muster` in a checkout of Muster, or set MUSTER_BIN to its path";

/// Finds the `muster` executable through `MUSTER_BIN`, then in `bundled`, then in `PATH`. `bundled`
/// lists the directories in which the caller's package may ship it.
///
/// # Errors
/// Fails if the executable is not found. The message says how to install it.
pub fn find_program(bundled: &[PathBuf]) -> io::Result<PathBuf> {
    if let Some(configured_path) =
        env::var_os("MUSTER_BIN").filter(|configured_path| !configured_path.is_empty())
    {
        return check_program(Path::new(&configured_path), "MUSTER_BIN");
    }
    let found = bundled.iter().find_map(|dir| which::which(dir.join("muster")).ok());
    let found = found.or_else(|| which::which("muster").ok());
    path::absolute(found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, NOT_INSTALLED))?)
}

/// Checks that `program` is executable, and returns its absolute path. `origin` names the setting
/// that it came from, for the error message.
///
/// # Errors
/// Fails if the file cannot be executed.
pub fn check_program(program: &Path, origin: &str) -> io::Result<PathBuf> {
    if which::which(path::absolute(program)?).is_err() {
        let program = program.display();
        let message =
            format!("{origin} names {program}, which does not exist or cannot be executed");
        return Err(io::Error::new(io::ErrorKind::NotFound, message));
    }
    path::absolute(program)
}
