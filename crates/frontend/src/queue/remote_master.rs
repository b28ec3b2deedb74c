//! Finds the master of a queue that runs in another process.

use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use super::handle::QueueParts;
use super::own_master::{check_project, resolve};
use super::{CallError, catalog_addresses, queues_dir};
use crate::Relocation;
use crate::connect::find_master::{
    CONNECT_TIMEOUT, find_on_this_host, find_project, local_keys_of,
};
use crate::connect::joined;
use crate::local::scratch::{Cleanup, Scratch};
use crate::records::{dirs, site_keys};

/// The settings of a connection to a master in another process.
#[derive(Clone, Debug, Default)]
pub struct RemoteMaster {
    /// The directory of the federation's keys; by default the user's.
    pub keys: Option<PathBuf>,
    /// Addresses of the catalog's replicas, with commas; by default `MUSTER_CATALOG`.
    pub catalog: Option<String>,
    /// The directory that contains the directories of queues; by default [`queues_dir`].
    pub base: Option<PathBuf>,
    /// The time that the master may be unreachable; by default as long as for a command, and a
    /// minute for its first answer. A given time also applies to the catalog's first answer.
    pub reconnect_timeout: Option<Duration>,
}

impl RemoteMaster {
    /// Finds the master of a project, which may be given as `HOST:PORT`.
    pub(super) fn find(self, project: &str) -> Result<QueueParts, CallError> {
        let keys = self
            .keys
            .or_else(|| site_keys::for_project(Some(project)).map(|site| site.dir()))
            .map_or_else(dirs::keys, Ok)?;
        let name = (!project.contains(':')).then(|| project.to_owned());
        let catalog = catalog_addresses(self.catalog);
        let address = if name.is_some() {
            let timeout = self.reconnect_timeout.unwrap_or_default();
            look_up(
                project,
                catalog.clone(),
                &keys,
                timeout.max(CONNECT_TIMEOUT),
            )?
        } else {
            resolve(project)?
        };
        let catalog = Some(catalog)
            .filter(|replicas| !replicas.is_empty())
            .or_else(|| joined::catalog(Some(&keys)));
        let is_here = check_project(project).is_ok()
            && find_on_this_host(project).ok().flatten() == Some(address);
        let keys = is_here
            .then(|| local_keys_of(project, Some(&keys)))
            .flatten()
            .unwrap_or(keys);
        let base = path::absolute(self.base.map_or_else(queues_dir, Ok)?)?;
        Ok(QueueParts {
            scratch: Scratch::create(&base, Cleanup::Remove)?,
            keys,
            master: None,
            address,
            project: name,
            relocation: Relocation::by(catalog.unwrap_or_default()),
            reconnect_timeout: self.reconnect_timeout,
            submission_log: None,
            share_dir: crate::ShareDir::PerUser,
            is_private: false,
        })
    }
}

/// Returns the address of a project's master. The catalog has `timeout` to answer.
fn look_up(
    project: &str,
    catalog: Vec<String>,
    keys: &Path,
    timeout: Duration,
) -> Result<SocketAddr, CallError> {
    check_project(project)?;
    let not_listed = if catalog.is_empty() {
        ""
    } else {
        "the catalog knows no such project, and "
    };
    let found = find_project(project, catalog, keys.to_owned(), timeout);
    let found =
        found.map_err(|error| CallError::NotFound(format!("{error} ({})", error.code())))?;
    found.ok_or_else(|| {
        CallError::NotFound(format!(
            "{not_listed}no master of project {project} runs under your name on this host: \
             start one with muster master --project {project}, or pass HOST:PORT"
        ))
    })
}
