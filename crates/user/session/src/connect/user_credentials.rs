//! Certificates for a user's commands and library clients.

use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_proto::diagnostic::CommandError;
use muster_study::dirs;
use muster_transport::identity::{Credentials, IdentityError};
use muster_transport::keys::Keys;

/// Issues a certificate for the current command. `keys` overrides the default key directory.
///
/// # Errors
/// Fails if the keys cannot be used.
pub fn user_credentials(keys: Option<PathBuf>) -> Result<Credentials, CommandError> {
    let keys = keys.map_or_else(dirs::keys, Ok)?;
    Ok(issue_user_credentials(&keys, "command")?)
}

/// Issues a certificate using the keys in `keys`. `program` is the kind of client, as shown on
/// status pages.
///
/// # Errors
/// Fails if the keys cannot be used.
pub fn issue_user_credentials(keys: &Path, program: &str) -> Result<Credentials, IdentityError> {
    super::ssh_login::ensure_open(keys);
    // Make the name unique, so that logs and status pages tell concurrent clients apart.
    let name = format!("{program}-{}-{}", std::process::id(), wall_ms());
    Keys::open(keys)?.issue_to_command(name)
}
