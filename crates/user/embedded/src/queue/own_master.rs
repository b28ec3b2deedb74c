//! Starts a queue's master inside the application's process.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use muster_node::daemon::{
    DaemonOptions, Discovery, MasterOptions, MasterStart, ReservePolicy, SiteGrace,
};
use muster_proto::counted::Counted;
use muster_proto::limits::OUTPUT_CACHE_BYTES;
use muster_proto::wire::QueueSize;
use muster_session::connect::joined;
use muster_session::queue::{CallError, QueueParts, check_project, queues_dir, resolve};
use muster_session::scratch::{Cleanup, Scratch};
use muster_session::{MasterUse, ShareDir};
use muster_store::{Durability, FileError, HostShare};
use muster_study::dirs;

use super::sites_dir;
use crate::embedded::home_share_dir;
use crate::embedded_master::EmbeddedMaster;

/// The first and the last port to try; 0 for any.
pub type PortRange = (u16, u16);

/// The settings of a master in this process.
#[derive(Clone, Debug)]
pub struct MasterSettings {
    pub project: String,
    /// An address of this host, or a name that resolves to one.
    pub host: String,
    pub ports: PortRange,
    /// The parent of the queue's scratch directory.
    pub base: PathBuf,
    /// A persistent state directory, if the project should outlive the process.
    pub persistent_dir: Option<PathBuf>,
    /// The key directory, or `None` to create temporary keys for this queue.
    pub keys: Option<PathBuf>,
    /// The file in which the master registers, so that this user's commands can find it.
    pub register: Option<PathBuf>,
    /// Addresses of the catalog's replicas, if the master registers there.
    pub catalog: Vec<String>,
}

impl MasterSettings {
    /// Returns the settings for a master that only the queue's own workers can reach.
    pub fn private(project: &str) -> Result<MasterSettings, CallError> {
        Ok(MasterSettings::private_below(project, queues_dir()?))
    }

    /// Like `private`, but keeps the files below `base`.
    pub fn private_below(project: &str, base: PathBuf) -> MasterSettings {
        MasterSettings {
            project: project.to_owned(),
            host: "127.0.0.1".to_owned(),
            ports: (0, 0),
            base,
            persistent_dir: None,
            keys: None,
            register: None,
            catalog: Vec::new(),
        }
    }

    /// Returns the settings for a master that accepts workers with the user's keys from any host.
    pub fn listening(project: &str, ports: PortRange) -> Result<MasterSettings, CallError> {
        Ok(MasterSettings {
            host: "0.0.0.0".to_owned(),
            ports,
            keys: Some(dirs::keys()?),
            ..MasterSettings::private(project)?
        })
    }

    /// Makes the master register under `project` on this host, and in the catalog if there is one.
    pub fn register_as(&mut self, project: String, catalog: Vec<String>) -> Result<(), CallError> {
        let dir = dirs::state()?.join("projects");
        dirs::create_private(&dir)?;
        self.register = Some(dir.join(&project));
        (self.project, self.catalog) = (project, catalog);
        Ok(())
    }

    pub(super) fn start(&self) -> Result<(QueueParts, EmbeddedMaster), CallError> {
        check_project(&self.project)?;
        let scratch = match &self.persistent_dir {
            // Use a subdirectory, because `muster master` can use the same state directory.
            Some(path) => Scratch::open(&path.join("python"))?,
            None => Scratch::create(&self.base, Cleanup::Remove)?,
        };
        let keys = match &self.keys {
            Some(keys) => joined::keys_for_own_master(keys.clone()),
            None => scratch.create_dir("keys")?,
        };
        let mut share_dir = ShareDir::PerUser;
        if self.keys.is_none() && self.persistent_dir.is_none() {
            // Let the master and its workers share files. Their stores are all deleted with the
            // queue, so none needs its own copy.
            let dir = home_share_dir(&sites_dir(scratch.path(), 0));
            HostShare::create_temporary(&dir).map_err(|source| FileError::new(&dir, source))?;
            share_dir = ShareDir::Path(dir);
        }
        let master = self.start_on_free_port(scratch.path(), &keys, &share_dir)?;
        let mut address = master.address();
        if address.ip().is_unspecified() {
            address.set_ip(IpAddr::from([127, 0, 0, 1]));
        }
        let submission_log =
            self.persistent_dir.as_ref().map(|_| scratch.path().join("ledger.jsonl"));
        let parts = QueueParts {
            scratch: std::sync::Arc::new(scratch),
            keys,
            master_use: MasterUse::Exclusive,
            durability: self.durability(),
            address,
            project: None,
            relocation: muster_session::Relocation::None,
            reconnect_timeout: None,
            submission_log,
            share_dir,
            is_private: self.keys.is_none(),
        };
        Ok((parts, master))
    }

    fn durability(&self) -> Durability {
        if self.persistent_dir.is_some() { Durability::Synced } else { Durability::Unsynced }
    }

    fn start_on_free_port(
        &self,
        scratch: &Path,
        keys: &Path,
        share_dir: &ShareDir,
    ) -> Result<EmbeddedMaster, CallError> {
        let state_dir = self.persistent_dir.clone().unwrap_or_else(|| scratch.join("master"));
        let catalog = match (&self.catalog[..], &self.register) {
            ([], Some(_)) => joined::catalog(Some(keys)).unwrap_or_default(),
            // If the configured keys do not allow running a master, `start` has substituted keys
            // that are valid only on this host. Skip the catalog, which would reject those keys.
            _ if self.keys.as_deref().is_some_and(|configured_keys| configured_keys != keys) => {
                Vec::new()
            }
            (replicas, _) => replicas.to_vec(),
        };
        let mut master = Err(CallError::invalid(
            "the range of ports is empty: the first must not exceed the last",
        ));
        let (first_port, last_port) = self.ports;
        for port in first_port..=last_port {
            let result = EmbeddedMaster::start(MasterOptions {
                resources: Counted::NONE,
                start: MasterStart::Plain,
                site_grace: SiteGrace::default(),
                reserves: ReservePolicy::NotDurable,
                output_cache_bytes: OUTPUT_CACHE_BYTES,
                open_max: QueueSize::DEFAULT_MAX,
                keeps_event_log: self.register.is_some() || self.persistent_dir.is_some(),
                common: DaemonOptions {
                    listen_tcp: Vec::new(),
                    state_dir: state_dir.clone(),
                    keys_dir: keys.to_owned(),
                    listen: Some(resolve(&format!("{}:{port}", self.host))?),
                    port_file: None,
                    link_rate: None,
                    durability: self.durability(),
                    scratch_dir: None,
                    share_dir: Some(share_dir.clone()),
                },
                project: self.project.clone(),
                address_file: self.register.clone(),
                advertise: Vec::new(),
                discovery: (!catalog.is_empty())
                    .then(|| Discovery { catalog: catalog.clone(), advertise: Vec::new() }),
            });
            master = result.map_err(|error| CallError::Master(error.into()));
            if master.is_ok() {
                break;
            }
        }
        master
    }
}
