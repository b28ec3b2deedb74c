//! Redeems an invitation, for `muster join` and `muster site add`.

use std::path::Path;

use muster_node::daemon::host_name;
use muster_proto::diagnostic::CommandError;
use muster_proto::peer::is_name;
use muster_transport::identity::{IdentityError, Token};
use muster_transport::keys::{JoinedHost, join_host};

use crate::replace_keys::{set_aside, set_aside_within};

/// The reason why one attempt to join has failed.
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

/// Joins under `name`. Existing keys are moved aside if they include an authority key, or if
/// `replaces` is set.
pub fn join_as(
    dir: &Path,
    token: &Token,
    name: &str,
    replaces: bool,
) -> Result<JoinedHost, JoinError> {
    join_host(dir, token, name, || {
        if dir.join("authority.key").exists() {
            set_aside(dir).map_err(JoinError::Other)
        } else if replaces && dir.join("identity.pem").exists() {
            set_aside_within(dir).map_err(JoinError::Other)
        } else {
            Ok(())
        }
    })
}

/// Joins under the user's own name, appending a number if the name is taken.
pub fn join_with_free_name(
    dir: &Path,
    token: &Token,
    replaces: bool,
) -> Result<JoinedHost, JoinError> {
    let own = own_name();
    let mut joined = join_as(dir, token, &own, replaces);
    for number in 2..=NUMBERED_NAMES_MAX {
        if !matches!(&joined, Err(JoinError::Identity(IdentityError::Refused(refusal))) if refusal.is_name_taken())
        {
            break;
        }
        joined = join_as(dir, token, &format!("{own:.58}-{number}"), replaces);
    }
    joined
}

/// A name for this host that others are unlikely to have.
fn own_name() -> String {
    let host = host_name();
    let login = std::env::var("USER").unwrap_or_default();
    let name = format!("{login}-{host}");
    if is_name(&name) { name } else { host }
}

/// The largest numeric suffix to try for an automatically chosen name.
const NUMBERED_NAMES_MAX: u32 = 50;
