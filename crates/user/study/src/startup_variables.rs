//! Remembers the names of the variables that were exported when this account started a project.
//!
//! The project's workers usually inherit these variables. A submit tells the workers which of them
//! the user has since unset. A worker's other variables were meant for that worker, and stay.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::{env, fs};

use muster_proto::text::secrets::is_secret;

use crate::dirs;

/// Set for a service. Its variables are stored ones, and not those of the user's present shell.
pub const SERVICE_MARK: &str = "MUSTER_IN_SERVICE";

/// Adds the names of this process's variables, except secrets. Does nothing in a service.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn record() -> io::Result<()> {
    if env::var_os(SERVICE_MARK).is_some() {
        return Ok(());
    }
    let known_names = read();
    let mut lines = String::new();
    for (name, value) in env::vars_os() {
        let name = name.to_string_lossy();
        if !known_names.contains(&*name) && !is_secret(&name, &value.to_string_lossy()) {
            lines.extend([&name, "\n"]);
        }
    }
    let state = dirs::state().map_err(io::Error::other)?;
    dirs::create_private(&state)?;
    let path = state.join(FILE_NAME);
    fs::File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?
        .write_all(lines.as_bytes())
}

/// Returns the recorded names.
pub fn read() -> BTreeSet<String> {
    let text = dirs::state().ok().and_then(|state| fs::read_to_string(state.join(FILE_NAME)).ok());
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

const FILE_NAME: &str = "startup-variables";
