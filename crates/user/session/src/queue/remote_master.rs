//! Finds an already running master for a client library's task queue, by project name or address.

use std::env;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::peer::is_name;
use muster_study::dirs;

use super::CallError;
use super::handle::QueueParts;
use crate::connect::address::resolve_address;
use crate::connect::find_master::{
    CONNECT_TIMEOUT, find_on_this_host, find_project, local_keys_of,
};
use crate::connect::{joined, site_keys};
use crate::scratch::{Cleanup, Scratch};
use crate::{MasterUse, Relocation};

/// The settings of a connection to a master in another process.
#[derive(Clone, Debug, Default)]
pub struct RemoteMaster {
    /// The directory of the federation's keys; by default the user's.
    pub keys: Option<PathBuf>,
    /// Comma-separated addresses of the catalog's replicas; by default `MUSTER_CATALOG`.
    pub catalog: Option<String>,
    /// The parent of the queue's scratch directory; by default [`queues_dir`].
    pub base: Option<PathBuf>,
    /// How long the master may be unreachable. The default is one minute for the initial
    /// connection, and `RECONNECT_TIMEOUT` afterwards. An explicit value also applies to the
    /// catalog lookup.
    pub reconnect_timeout: Option<Duration>,
}

impl RemoteMaster {
    /// Finds the master. `project` is a project name or `HOST:PORT`.
    pub fn find(self, project: &str) -> Result<QueueParts, CallError> {
        let keys = self
            .keys
            .or_else(|| site_keys::for_project(Some(project)).map(|site| site.dir()))
            .map_or_else(dirs::keys, Ok)?;
        let name = (!project.contains(':')).then(|| project.to_owned());
        let catalog = catalog_addresses(self.catalog);
        let address = if name.is_some() {
            let timeout = self.reconnect_timeout.unwrap_or_default();
            look_up(project, catalog.clone(), &keys, timeout.max(CONNECT_TIMEOUT))?
        } else {
            resolve(project)?
        };
        let catalog = Some(catalog)
            .filter(|replicas| !replicas.is_empty())
            .or_else(|| joined::catalog(Some(&keys)));
        let is_on_this_host = check_project(project).is_ok()
            && find_on_this_host(project).ok().flatten() == Some(address);
        // A master on this host may use its own key directory, which then takes precedence.
        let keys =
            is_on_this_host.then(|| local_keys_of(project, Some(&keys))).flatten().unwrap_or(keys);
        let base = path::absolute(self.base.map_or_else(queues_dir, Ok)?)?;
        Ok(QueueParts {
            scratch: Arc::new(Scratch::create(&base, Cleanup::Remove)?),
            keys,
            master_use: MasterUse::Shared,
            durability: muster_store::Durability::Synced,
            address,
            project: name,
            relocation: Relocation::from_catalog(catalog.unwrap_or_default()),
            reconnect_timeout: self.reconnect_timeout,
            submission_log: None,
            share_dir: crate::ShareDir::PerUser,
            is_private: false,
        })
    }
}

/// Returns the address of a project's master, waiting up to `timeout` for the catalog.
fn look_up(
    project: &str,
    catalog: Vec<String>,
    keys: &Path,
    timeout: Duration,
) -> Result<SocketAddr, CallError> {
    check_project(project)?;
    let catalog_note =
        if catalog.is_empty() { "" } else { "the catalog knows no such project, and " };
    let lookup = find_project(project, catalog, keys.to_owned(), timeout);
    let lookup =
        lookup.map_err(|error| CallError::NotFound(format!("{error} ({})", error.code())))?;
    lookup.ok_or_else(|| {
        CallError::NotFound(format!(
            "{catalog_note}no master of project {project} runs under your name on this host: \
             start one with muster master --project {project}, or pass HOST:PORT"
        ))
    })
}

/// Creates and returns the parent directory of this user's queue directories.
pub fn queues_dir() -> Result<PathBuf, CallError> {
    let dir = dirs::scratch()
        .map_err(std::io::Error::other)?
        .map_or_else(dirs::state, Ok)?
        .join("queues");
    dirs::create_private(&dir)?;
    Ok(dir)
}

/// Splits a comma-separated list of addresses. The list defaults to `MUSTER_CATALOG`.
pub fn catalog_addresses(list: Option<String>) -> Vec<String> {
    let list = list.or_else(|| env::var("MUSTER_CATALOG").ok()).unwrap_or_default();
    let addresses = list.split(',').map(str::trim).filter(|address| !address.is_empty());
    addresses.map(str::to_owned).collect()
}

/// Checks the name of a project.
pub fn check_project(project: &str) -> Result<(), CallError> {
    if !is_name(project) {
        return Err(CallError::invalid(format!(
            "{project:?} is not a valid project name: use 1 to 64 of A-Z a-z 0-9 . _ -, beginning \
             with neither - nor ."
        )));
    }
    Ok(())
}

/// Resolves `HOST:PORT`.
pub fn resolve(text: &str) -> Result<SocketAddr, CallError> {
    resolve_address(text)
        .map_err(|_| CallError::invalid(format!("{text:?} is not an address: use HOST:PORT")))
}
