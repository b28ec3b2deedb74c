//! Joins this host to a federation by exchanging an invitation token for a certificate. Used by
//! `muster join` and `muster site add`.

use std::path::Path;

use muster_host::machine::host_name;
use muster_proto::diagnostic::CommandError;
use muster_proto::peer::is_name;
use muster_transport::identity::{IdentityError, Token};
use muster_transport::keys::{JoinedHost, join_host};

use crate::replace_keys::{set_aside, set_aside_within};

/// A failed attempt to join.
pub enum JoinError {
    Identity(IdentityError),
    Other(CommandError),
}

impl From<IdentityError> for JoinError {
    fn from(error: IdentityError) -> JoinError {
        JoinError::Identity(error)
    }
}

impl From<JoinError> for CommandError {
    fn from(error: JoinError) -> CommandError {
        match error {
            JoinError::Identity(error) => error.into(),
            JoinError::Other(error) => error,
        }
    }
}

/// Joins under `name`. Existing keys in `dir` are moved to a backup directory in two cases: they
/// include a federation's signing key (`authority.key`), or `replace_keys` is set.
pub fn join_as(
    dir: &Path,
    token: &Token,
    name: &str,
    replace_keys: bool,
) -> Result<JoinedHost, JoinError> {
    join_host(dir, token, name, || {
        if dir.join("authority.key").exists() {
            set_aside(dir).map_err(JoinError::Other)
        } else if replace_keys && dir.join("identity.pem").exists() {
            set_aside_within(dir).map_err(JoinError::Other)
        } else {
            Ok(())
        }
    })
}

/// Joins under a name derived from the login and host names, appending a number if the name is
/// taken.
pub fn join_with_free_name(
    dir: &Path,
    token: &Token,
    replace_keys: bool,
) -> Result<JoinedHost, JoinError> {
    let base_name = default_name();
    let mut result = join_as(dir, token, &base_name, replace_keys);
    for number in 2..=NUMBERED_NAMES_MAX {
        if !matches!(
            &result,
            Err(JoinError::Identity(IdentityError::Refused(
                muster_proto::certificates::CertificateRefusal::NameTaken(_)
            )))
        ) {
            break;
        }
        // Truncate the base name, so that the result fits the limit of 64 bytes.
        result = join_as(dir, token, &format!("{base_name:.58}-{number}"), replace_keys);
    }
    result
}

/// Returns `USER-HOST`, which is unlikely to be taken. Falls back to the host name if `USER-HOST`
/// is not a valid name.
fn default_name() -> String {
    let host = host_name();
    let login = std::env::var("USER").unwrap_or_default();
    let name = format!("{login}-{host}");
    if is_name(&name) { name } else { host }
}

/// The largest numeric suffix to try for an automatically chosen name.
const NUMBERED_NAMES_MAX: u32 = 50;
