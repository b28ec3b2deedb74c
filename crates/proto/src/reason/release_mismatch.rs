//! Describes two processes that refuse each other because their wire versions differ.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Diagnostic, ExitCode};
use crate::peer::{Peer, Role};

/// A peer of another wire version, as seen by the process that has refused it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseMismatch {
    pub peer: Peer,
    /// The peer's IP address, with the port if the peer was dialled.
    pub address: String,
    /// The release that the peer names in its `Hello`.
    pub release: String,
    pub wire_version: u16,
    /// The role of the process that has refused the peer.
    pub own_role: Role,
    pub own_release: String,
    pub own_wire_version: u16,
}

impl Display for ReleaseMismatch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let noun = |role: Role| if role.is_person() { "client" } else { role.as_str() };
        let other = format!("the {} at {}", noun(self.peer.role), self.address);
        // A daemon's notes are shown by other processes, where "this" would mislead.
        let article = if self.own_role.is_person() { "this" } else { "the" };
        let own = format!("{article} {}", noun(self.own_role));
        write!(
            f,
            "{} at {} runs release {} (wire version {}), but {own} runs release {} (wire version \
             {}), so they refuse each other; upgrade {}",
            self.peer,
            self.address,
            self.release,
            self.wire_version,
            self.own_release,
            self.own_wire_version,
            if self.wire_version < self.own_wire_version { &other } else { &own }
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
