//! A user's key directory. It holds either an authority that issues certificates, or the
//! credentials from joining another user's federation.

mod joined_host;
mod renewal;
mod roles;

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use muster_proto::certificates::person_of;
use muster_proto::served_people::OWNER;
use muster_proto::{Peer, Role};

use crate::identity::{Authority, Credentials, IdentityError};
use muster_host::runtime::{Runtime, limits};

pub(crate) use joined_host::account_dir;
pub use joined_host::{JoinedHost, KnownReplicas, confirm_role, join_host, role_joined_with};
pub use renewal::{keep_renewed, recover};

/// The contents of a key directory.
#[derive(Debug)]
pub enum Keys {
    /// This host holds the federation's authority, and issues certificates itself.
    Authority(Box<Authority>),
    /// This host joined by invitation, and uses its own certificate to request certificates for its
    /// processes.
    Joined(JoinedHost),
}

impl Keys {
    /// Opens the keys in `dir`, or creates an authority if there are no keys.
    ///
    /// # Errors
    /// Fails if the directory or a key is accessible to others, belongs to another user or is
    /// damaged. Also fails on an IO error.
    pub fn open(dir: &Path) -> Result<Keys, IdentityError> {
        match JoinedHost::open(dir)? {
            Some(joined) => Ok(Keys::Joined(joined)),
            None => Ok(Keys::Authority(Box::new(Authority::open_or_create(dir)?))),
        }
    }

    /// The name of the federation.
    pub fn federation(&self) -> &str {
        match self {
            Keys::Authority(authority) => authority.federation(),
            Keys::Joined(joined) => joined.credentials.federation(),
        }
    }

    /// Returns the name under which this user submits tasks, or `None` if the role does not allow
    /// submitting.
    pub fn person(&self) -> Option<&str> {
        match self {
            Keys::Authority(_) => Some(OWNER),
            Keys::Joined(joined) => person_of(joined.credentials.peer()),
        }
    }

    /// Returns credentials for a process on this host. A joined host requests them from the masters
    /// or foremen at `parents`, or from the daemons through which it joined. This call blocks.
    ///
    /// # Errors
    /// Fails if the name is invalid, no process answers, or the authority refuses the request.
    pub fn issue(
        &self,
        identity: &Peer,
        parents: &[SocketAddr],
    ) -> Result<Credentials, IdentityError> {
        match self {
            Keys::Authority(authority) => authority.issue(identity),
            Keys::Joined(joined) => {
                block_on(joined.role_for(identity).issue_to_process(identity, parents))?
            }
        }
    }

    /// Returns credentials for a worker that may wait in a batch queue for a long time. The
    /// certificate is valid for `lifetime`. A joined host ignores `lifetime`, and gets a
    /// certificate for three weeks. A running worker renews its certificate.
    ///
    /// # Errors
    /// Returns the same errors as [`Keys::issue`].
    pub fn issue_for(
        &self,
        identity: &Peer,
        lifetime: Duration,
        parents: &[SocketAddr],
    ) -> Result<Credentials, IdentityError> {
        match self {
            Keys::Authority(authority) => authority.issue_for(identity, lifetime),
            Keys::Joined(_) => self.issue(identity, parents),
        }
    }

    /// Returns credentials for a command. A joined host ignores `name`, because all its commands
    /// share one identity.
    ///
    /// # Errors
    /// Returns the same errors as [`Keys::issue`].
    pub fn issue_to_command(&self, name: String) -> Result<Credentials, IdentityError> {
        match self {
            Keys::Authority(authority) => {
                let issued =
                    authority.issue(&Peer { role: Role::User, site: "home".to_owned(), name })?;
                Ok(issued.renewed_by(authority.dir()?))
            }
            Keys::Joined(joined) => joined.command_credentials(),
        }
    }

    /// Configures a process's credentials to be renewed and replaced using these keys.
    pub fn configure_renewal(&self, dir: &Path, credentials: Credentials) -> Credentials {
        match self {
            Keys::Authority(_) => credentials.renewed_by(dir),
            Keys::Joined(joined) => {
                joined.role_for(credentials.peer()).configure_renewal(&credentials);
                credentials
            }
        }
    }
}

/// Returns the names under which the account with the keys in `dir` acts in its federation. Its
/// workers trust these people.
pub fn account_people(dir: &Path) -> Vec<String> {
    let Ok(roles) = roles::open_all(dir) else {
        return Vec::new();
    };
    let names = roles.iter().filter_map(|host| person_of(host.credentials.peer()));
    let mut people = Vec::from_iter(names.map(str::to_owned));
    let is_added = |host: &JoinedHost| is_set_up_by_owner(dir, host.credentials.federation());
    if roles.first().is_none_or(is_added) {
        people.push(OWNER.to_owned());
    }
    people.sort();
    people.dedup();
    people
}

/// Returns whether the owner of `federation` has set up the key directory `dir`. That holds for
/// `sites/SITE/keys`, which only `muster site add` creates, with a description beside it.
pub fn is_set_up_by_owner(dir: &Path, federation: &str) -> bool {
    dir.ends_with("keys") && dir.with_file_name(SITE_DESCRIPTION_FILE).exists()
        || dir.join(added_by_file(federation)).exists()
}

/// The file beside the key directory of a site that has its own keys.
pub const SITE_DESCRIPTION_FILE: &str = "site.json";

/// Returns the name of the file in a key directory which says that the owner of `federation` has
/// set it up, for example with `muster site add`.
pub fn added_by_file(federation: &str) -> String {
    format!("added-by-{federation}")
}

/// Runs `request` to completion on a new thread. A separate thread is needed because the caller may
/// already be inside an async runtime.
///
/// # Errors
/// Fails if the thread or the runtime cannot be created.
pub fn block_on<T: Send>(request: impl Future<Output = T> + Send) -> Result<T, IdentityError> {
    thread::scope(|scope| {
        let run = || Ok(Runtime::new()?.block_on(request));
        let handle = thread::Builder::new().spawn_scoped(scope, run)?;
        let panic_error = std::io::Error::other("a request for a certificate has failed");
        handle.join().unwrap_or(Err(panic_error))
    })
    .map_err(|error: std::io::Error| IdentityError::Unreachable(limits::describe(&error)))
}
