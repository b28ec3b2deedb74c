//! Describes two processes that refuse each other because their wire versions differ.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Diagnostic, ExitCode};
use crate::peer::Peer;

/// A peer of another wire version, as seen by the process that has refused it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseMismatch {
    pub peer: Peer,
    /// The peer's IP address, with the port if the peer was dialled.
    pub address: String,
    /// The release that the peer names in its `Hello`.
    pub release: String,
    pub wire_version: u16,
    /// The process that has refused the peer.
    pub own_peer: Peer,
    pub own_release: String,
    pub own_wire_version: u16,
}

impl Display for ReleaseMismatch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // Name a daemon, because other processes show its notes.
        let own = if self.own_peer.role.is_person() {
            "this client".to_owned()
        } else {
            self.own_peer.to_string()
        };
        write!(
            f,
            "{} at {} runs release {} (wire version {}), but {own} runs release {} (wire version \
             {}), so they refuse each other; upgrade Muster {}",
            self.peer,
            self.address,
            self.release,
            self.wire_version,
            self.own_release,
            self.own_wire_version,
            if self.wire_version < self.own_wire_version {
                format!("at {}", self.address)
            } else {
                format!("on the host of {own}")
            }
        )
    }
}

impl std::error::Error for ReleaseMismatch {}

impl Diagnostic for ReleaseMismatch {
    fn code(&self) -> &'static str {
        "MU0303"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::VersionMismatch
    }
}
