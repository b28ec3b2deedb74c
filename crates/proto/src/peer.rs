//! The identity of a process, as stated in its certificate.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits::NAME_BYTES_MAX;

/// The role of a process; it decides which messages the process may send (see `wire::allowed`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Owns a project's queue.
    Master,
    /// Distributes the tasks of masters to the workers of one site.
    Foreman,
    /// Runs tasks.
    Worker,
    /// A catalog replica.
    Catalog,
    /// A client command, such as `muster submit`, run by a person with an owner's rights.
    User,
    /// A command run by a person who may submit tasks and cancel their own tasks.
    Submitter,
    /// A command run by a person with read-only access.
    Observer,
}

impl Role {
    /// Every role, in order.
    pub const ALL: [Role; 7] = [
        Role::Master,
        Role::Foreman,
        Role::Worker,
        Role::Catalog,
        Role::User,
        Role::Submitter,
        Role::Observer,
    ];

    /// The roles of client commands, as opposed to daemons.
    pub const PEOPLE: [Role; 3] = [Role::User, Role::Submitter, Role::Observer];

    /// Whether this is the role of a person's command, as opposed to a daemon.
    pub fn is_person(self) -> bool {
        Role::PEOPLE.contains(&self)
    }

    /// Returns whether this role may submit tasks.
    pub fn may_submit(self) -> bool {
        matches!(self, Role::User | Role::Submitter)
    }

    /// The role's name in certificates, logs and commands.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Foreman => "foreman",
            Role::Worker => "worker",
            Role::Catalog => "catalog",
            Role::User => "user",
            Role::Submitter => "submitter",
            Role::Observer => "observer",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for an unknown role name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the role must be master, foreman, worker, catalog, user, submitter or observer")]
pub struct InvalidRole;

impl FromStr for Role {
    type Err = InvalidRole;

    fn from_str(text: &str) -> Result<Role, InvalidRole> {
        Role::ALL.into_iter().find(|role| role.as_str() == text).ok_or(InvalidRole)
    }
}

/// The verified identity of a process, taken from the single URI in its certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    pub role: Role,
    /// Must satisfy [`is_name`].
    pub site: String,
    /// Unique within the site and role. Must satisfy [`is_name`].
    pub name: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.site, self.role, self.name)
    }
}

/// Whether `text` may name a site, a process, a project or a federation: 1 to 64 characters of
/// `A-Z a-z 0-9 . _ -`, not beginning with `-` or `.`.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && !text.starts_with(['-', '.'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
