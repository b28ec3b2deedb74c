//! The daemons: `muster master`, `muster foreman`, `muster worker` and the catalog replica. Each
//! connects a state machine to a state directory and to network links.
//!
//! A daemon locks its state directory so that no other process can use it. The directory holds the
//! daemon's identity, journal and store. The daemon writes its port file once it accepts
//! connections, and removes the file when it stops.

mod catalog;
mod compacting_journal;
mod discovery;
mod event_log;
mod foreman;
mod foreman_discovery;
mod master;
mod master_catalog;
mod master_roles;
mod offered_data;
mod project_name;
mod read_journal;
mod resident_code;
pub mod service_dir;
mod standby_driver;
mod state;
mod store_dir;
mod task_log;
mod worker;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use muster_host::runtime::{Runtime, limits, log_queue};
use muster_migrate::MigrateError;
use muster_proto::Role;
use muster_proto::diagnostic::Diagnostic;
use muster_proto::machine::Relation;
use muster_store::{ContentError, ContentStore, HostShare, JournalError, LockError};

use crate::driver::{Acceptor, DriverError};

pub use crate::driver::ProjectRules;
pub use catalog::CATALOG_PORT;
pub use muster_bookkeeping::SiteGrace;
pub use muster_master::ReservePolicy;
use muster_transport::endpoint::{EndpointError, LinkRate, Listener, listen};
use muster_transport::identity::{Credentials, IdentityError};
pub use read_journal::read_spool;

pub use catalog::{CatalogOptions, run_catalog};
pub use foreman::{ForemanOptions, ForemanRules, UrlPolicy, run_foreman};
pub use master::{MasterOptions, MasterStart};
pub use master_roles::{run_embedded_master, run_master};
pub use muster_foreman::{SiteRules, SiteState};
pub use muster_transfer::host_share::ShareDir;
pub use read_journal::{is_mirror, is_paired};
pub use standby_driver::backup;
pub use standby_driver::settings::load as load_project_settings;
pub use store_dir::{OWNER_LINK, STORE_DIR, STORES_DIR, clean_stopped_foreman};
pub use task_log::{read_task_log, task_log_files};
pub use worker::{
    FileSource, ParentSource, ParentState, WorkerOptions, lock_state_dir, run_worker,
};

/// Options common to all daemons.
#[derive(Clone, Debug)]
pub struct DaemonOptions {
    /// The state directory; created if missing.
    pub state_dir: PathBuf,
    /// The directory of the certificate authority that issues the daemon's certificate.
    pub keys_dir: PathBuf,
    /// The listening address, if any. Port 0 means the previous port, or else any free port.
    pub listen: Option<SocketAddr>,
    /// Additional addresses at which to accept TCP connections.
    pub listen_tcp: Vec<SocketAddr>,
    /// The file that holds the port while the daemon accepts connections.
    pub port_file: Option<PathBuf>,
    /// Rate limit for file transfers to other sites. It does not apply between a foreman and its
    /// workers, which are at the same site.
    pub link_rate: Option<LinkRate>,
    /// The directory through which processes on the same host and site share cached files. `None`
    /// disables sharing.
    pub share_dir: Option<ShareDir>,
    /// Where a foreman or a new master keeps its content store. Defaults to the state directory.
    pub scratch_dir: Option<PathBuf>,
    /// Whether a master or foreman syncs the files that its journal refers to.
    pub durability: muster_store::Durability,
}

impl DaemonOptions {
    /// Registers `store` as a cache in the host's share directory, if sharing is enabled.
    fn host_share(&self, store: &ContentStore, credentials: &Credentials) -> Option<HostShare> {
        self.share_dir.as_ref()?.register_cache(store, credentials)
    }
}

/// How a daemon uses the catalog.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// Addresses of the catalog's replicas. If empty, the daemon neither registers nor looks up anything.
    pub catalog: Vec<String>,
    /// The addresses to register. If empty, they are detected automatically.
    pub advertise: Vec<String>,
}

/// The reason why a daemon failed to start or stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The state directory cannot be used.
    #[error("the state directory {} cannot be used: {source}", path.display())]
    State { path: PathBuf, source: io::Error },
    /// Another process uses the state directory.
    #[error("cannot lock the state directory {}: {source}", path.display())]
    Locked {
        path: PathBuf,
        /// Says which process holds the lock.
        source: LockError,
    },
    /// The journal cannot be used.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The state directory has a newer format, or cannot be converted.
    #[error(transparent)]
    Migrate(#[from] MigrateError),
    /// The content store cannot be used.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The daemon has no valid identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The daemon cannot listen at its address.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The system does not provide a resource that the daemon needs.
    #[error("cannot start: {}", limits::describe(.0))]
    System(#[source] io::Error),
    /// The event loop failed.
    #[error(transparent)]
    Drive(#[from] DriverError),
    /// The records in the journal do not describe a single replica.
    #[error("the journal in {} does not belong to a single catalog replica", .0.display())]
    Misfit(PathBuf),
    /// Starting with empty storage would create a second catalog.
    #[error(
        "this replica has no data, and no other replica in MUSTER_CATALOG ({0}) answers. Start \
         the other replicas first, so that this one can copy their data, or pass --new to create a \
         new, empty catalog"
    )]
    CatalogUnreachable(String),
    /// Another process runs with a copy of the state.
    #[error(
        "the catalog names another master at {0}, which runs with a copy of this state. Stop that \
         master, pass --take-over to replace it, or pass --standby to become its standby"
    )]
    OtherCopy(String),
    /// Another project has the name.
    #[error(
        "the name {project} is in use: the catalog names another master at {address}. Choose \
         another name, or stop that master (the name of a killed master is free within 30 s). If \
         this state directory is a copy of that master's, pass --take-over to replace it, or \
         --standby to become its standby"
    )]
    NameInUse {
        project: String,
        /// The other master's address.
        address: String,
    },
    /// Another process has replaced this master, either while it ran or before it started.
    #[error(
        "this master is replaced: {0}. Pass --standby to follow the new master. --take-over \
         replaces the new master instead, and loses the tasks and results that only the new master \
         has"
    )]
    Replaced(String),
    /// The process needs a catalog to learn whether it is the primary, but none is configured.
    #[error(
        "a standby, and a master that had one in sync, need the catalog: pass --catalog or set MUSTER_CATALOG. If the other master is \
         permanently lost, --take-over starts without it"
    )]
    NeedsCatalog,
    /// A new project would take the name of a project that has a standby.
    #[error(
        "the project {0} has a standby in sync, and this state directory is empty: start that \
         standby, and pass --standby here. If the standby is permanently lost, --take-over starts a \
         new, empty project"
    )]
    HasStandby(String),
    /// A standby was asked to take over before it had received a snapshot.
    #[error("the state directory {} holds no complete copy of a master's state", .0.display())]
    NoCopy(PathBuf),
    /// The catalog replica's state machine has halted.
    #[error(transparent)]
    Halted(muster_catalog::HaltReason),
}

impl Diagnostic for DaemonError {
    fn code(&self) -> &'static str {
        if let DaemonError::Migrate(error @ MigrateError::Newer { .. }) = self {
            return error.code();
        }
        if matches!(self, DaemonError::Replaced(_)) { "MU0209" } else { "MU0202" }
    }
}

/// Time limit for a graceful shutdown, chosen so that a daemon exits within the promised ten
/// seconds of SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Interval at which a daemon updates its registration in the catalog.
const REGISTRATION_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// A port file, removed when the process stops.
#[derive(Debug)]
struct PortFile(Option<PathBuf>);

impl PortFile {
    fn write(path: Option<PathBuf>, port: u16) -> Result<PortFile, DaemonError> {
        if let Some(path) = &path {
            state::write_atomically(path, &format!("{port}\n"))?;
        }
        Ok(PortFile(path))
    }

    /// Takes over responsibility for deleting the port file from `new`. A plain assignment would
    /// drop `self`, and so delete the file that `new` has just written at the same path.
    fn replace(&mut self, mut new: PortFile) {
        self.0 = new.0.take();
    }
}

impl Drop for PortFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // Ignore errors: a stale file is harmless, because nobody can connect to the stopped
            // daemon anyway.
            let _ = fs::remove_file(path);
        }
    }
}

/// Starts accepting connections. `relations` lists each accepted role, and whether such a peer is a
/// child or a user. `owner` is the person who owns a master's project. Returns `None` if the daemon
/// has no listening address.
fn open_acceptor(
    common: &DaemonOptions,
    credentials: &Credentials,
    relations: &[(Role, Relation)],
    owner: Option<&str>,
) -> Result<Option<Acceptor>, DaemonError> {
    let Some(address) = common.listen else {
        return Ok(None);
    };
    let mut roles: Vec<Role> = relations.iter().map(|(role, _)| *role).collect();
    // A master also accepts its standbys, which connect with the role `Master`. They are not in
    // `relations`, because they do not talk to the state machine.
    roles.extend(Some(credentials.peer().role).filter(|role| *role == Role::Master));
    Ok(Some(Acceptor {
        listener: open_listener(common, address, credentials, &roles)?,
        relations: relations.to_vec(),
        owner: owner.map(str::to_owned),
    }))
}

/// Listens at `address`. If its port is 0, tries the previous run's port first.
fn open_listener(
    common: &DaemonOptions,
    address: SocketAddr,
    credentials: &Credentials,
    roles: &[Role],
) -> Result<Listener, EndpointError> {
    let listener = match state::last_port(&common.state_dir).filter(|_| address.port() == 0) {
        Some(port) => listen(SocketAddr::new(address.ip(), port), credentials, roles)
            .or_else(|_| listen(address, credentials, roles)),
        None => listen(address, credentials, roles),
    };
    let mut listener = listener?;
    for address in &common.listen_tcp {
        listener.listen_by_tcp(*address)?;
    }
    Ok(listener)
}

/// Remembers the port for the next run, writes the port file, and logs that the daemon is ready.
/// Called last, when everything else is set up.
fn report_ready(
    common: &DaemonOptions,
    credentials: &Credentials,
    listener: Option<&Listener>,
) -> Result<PortFile, DaemonError> {
    // Flush first, so that a command waiting for the daemon can show its startup warnings.
    log_queue::flush();
    let Some(listener) = listener else {
        service_dir::announce("");
        return Ok(PortFile(None));
    };
    let address = listener.local_address();
    state::remember_port(&common.state_dir, address.port())?;
    let port_file = PortFile::write(common.port_file.clone(), address.port())?;
    tracing::info!(%address, who = %credentials.peer(), "ready");
    service_dir::announce(&address.to_string());
    Ok(port_file)
}

/// Creates the single-threaded runtime of a daemon, which uses the calling thread.
///
/// # Errors
/// Fails if the process has no free descriptors.
pub fn runtime() -> Result<Runtime, DaemonError> {
    muster_host::memory::return_large_buffers();
    resident_code::load();
    log_queue::start();
    embedded_runtime()
}

/// Creates the runtime inside a user's program, without changing the allocator's settings.
fn embedded_runtime() -> Result<Runtime, DaemonError> {
    Runtime::for_daemon().map_err(DaemonError::System)
}
