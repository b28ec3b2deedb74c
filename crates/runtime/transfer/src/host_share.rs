//! Chooses the directory in which Muster processes on one host register their content stores, so
//! that they can copy files from each other without using the network.

use std::env;
use std::path::PathBuf;

use muster_proto::{Peer, Role};
use muster_store::{ContentStore, HostShare, StoreOwner};

use muster_transport::identity::Credentials;

/// The directory in which the stores of one host are registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareDir {
    /// An explicitly configured directory.
    Path(PathBuf),
    /// A directory below the system's temporary directory, specific to the user, federation and
    /// site.
    ///
    /// Masters register in a separate directory, which only client commands search. Foremen and
    /// workers do not search it, because their connection to a master may cross a network even if
    /// both run on one host.
    PerUser,
}

impl ShareDir {
    /// Registers a worker's or foreman's store. On failure, logs a warning and returns `None`, and
    /// the process runs without sharing.
    pub fn register_cache(
        &self,
        store: &ContentStore,
        credentials: &Credentials,
    ) -> Option<HostShare> {
        self.register(store, credentials, &entry_name(credentials.peer()))
    }

    /// Registers the store of a master that listens at `port`.
    pub fn register_master(
        &self,
        store: &ContentStore,
        credentials: &Credentials,
        port: u16,
    ) -> Option<HostShare> {
        self.register(store, credentials, &self.master_entry_name(credentials.peer(), port))
    }

    fn register(
        &self,
        store: &ContentStore,
        credentials: &Credentials,
        name: &str,
    ) -> Option<HostShare> {
        let peer = credentials.peer();
        let dir = self.directory(credentials, peer);
        let result = HostShare::register(&dir, store, name, store_owner(peer.role));
        result
            .inspect_err(|error| {
                tracing::warn!(dir = %dir.display(), why = %error, "cannot share cached files with other Muster processes on this host");
            })
            .ok()
    }

    /// Opens the store of the master `peer`, if that master runs on the same host. `port` is the
    /// port that the caller connected to. If the master listens on a different port, a proxy lies
    /// in between. `PerUser` then returns `None`, so that files do not bypass the proxy.
    pub fn open_master_store(
        &self,
        credentials: &Credentials,
        peer: &Peer,
        port: u16,
    ) -> Option<ContentStore> {
        let dir = self.directory(credentials, peer);
        HostShare::open_master_store(&dir, &self.master_entry_name(peer, port)).ok()
    }

    /// Returns the name under which a master registers. Only `PerUser` names include the port.
    fn master_entry_name(&self, peer: &Peer, port: u16) -> String {
        match self {
            ShareDir::Path(_) => entry_name(peer),
            ShareDir::PerUser => format!("{}+{port}", entry_name(peer)),
        }
    }

    fn directory(&self, credentials: &Credentials, peer: &Peer) -> PathBuf {
        match self {
            ShareDir::Path(dir) => dir.clone(),
            ShareDir::PerUser => {
                let user = rustix::process::geteuid().as_raw();
                let federation = credentials.federation();
                let site = match store_owner(peer.role) {
                    StoreOwner::Master => String::new(),
                    StoreOwner::Foreman | StoreOwner::Worker => format!("-{}", peer.site),
                };
                env::temp_dir().join(format!("muster-{user}-{federation}{site}"))
            }
        }
    }
}

fn store_owner(role: Role) -> StoreOwner {
    match role {
        Role::Master | Role::User | Role::Submitter | Role::Observer | Role::Catalog => {
            StoreOwner::Master
        }
        Role::Foreman => StoreOwner::Foreman,
        Role::Worker => StoreOwner::Worker,
    }
}

/// Returns the name under which a process registers its store. It is unambiguous, because site and
/// peer names cannot contain `+`.
pub fn entry_name(peer: &Peer) -> String {
    format!("{}+{}+{}", peer.site, peer.role, peer.name)
}
