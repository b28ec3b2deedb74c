//! Runs a master.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use muster_master::{DurableState, Master, MasterConfig};
use muster_proto::catalog::{Project, ProjectClaim, Value};
use muster_proto::machine::Relation;
use muster_proto::wire::QueueSize;
use muster_proto::{Epoch, Lsn, MasterId, Role};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::compacting_journal::{JournalHistory, open_state};
use super::discovery::{self, CatalogSession};
use super::event_log::{self, EventLog, EventLogHandle};
use super::project_name::{self, Registered};
use super::{
    DRAIN_TIMEOUT, DaemonError, DaemonOptions, Discovery, OBSERVE_INTERVAL, open_acceptor,
    report_ready, runtime, state,
};
use crate::catalog::Client;
use crate::catalog::register::Claim;
use crate::driver::{self, DriverConfig, Observer, Parents, listen_for_shutdown};
use muster_transfer::StoreHandle;
use muster_transport::clock::{Clock, wall_ms};
use muster_transport::identity::Credentials;

/// Options of a master.
#[derive(Clone, Debug)]
pub struct MasterOptions {
    /// Options of every daemon.
    pub common: DaemonOptions,
    /// The project whose queue it owns.
    pub project: String,
    /// The file that holds its address for this user's commands, while it accepts connections.
    pub register: Option<PathBuf>,
    /// Whether it keeps an event log.
    pub keeps_event_log: bool,
    /// The catalog in which it registers.
    pub discovery: Option<Discovery>,
    /// Whether it takes the place of another process with a copy of its state.
    pub takes_over: bool,
    /// The limit of open tasks.
    pub open_max: QueueSize,
    /// How long the tasks of a disconnected site stay there.
    pub site_grace: super::SiteGrace,
    /// Disk space for delivered outputs that later tasks may need.
    pub output_cache_bytes: u64,
    /// The counted resources that all tasks of the project share.
    pub resources: muster_proto::counted::Counted,
}

/// Is ready when a master has to stop.
type ShutdownFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Lists of tasks that wait for the master.
const LISTS_MAX: usize = 16;

/// The roles that may connect, and their relations to a master.
const RELATIONS: [(Role, Relation); 5] = [
    (Role::Foreman, Relation::Child),
    (Role::Worker, Relation::Child),
    (Role::User, Relation::User),
    (Role::Submitter, Relation::User),
    (Role::Observer, Relation::User),
];

/// The file that tells this user's commands the master's address, host and state directory, while it accepts connections.
#[derive(Debug)]
struct AddressFile(Option<(PathBuf, String)>);

impl AddressFile {
    fn write(
        path: Option<PathBuf>,
        address: Option<SocketAddr>,
        state_dir: &Path,
    ) -> Result<AddressFile, DaemonError> {
        let host = state::host_name();
        let dir = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.to_owned());
        let entry =
            path.zip(address.map(|address| format!("{address}\n{host}\n{}\n", dir.display())));
        if let Some((path, text)) = &entry {
            state::write_atomically(path, text)?;
        }
        Ok(AddressFile(entry))
    }
}

impl Drop for AddressFile {
    fn drop(&mut self) {
        // Another master of the project may have replaced the entry, which must stay then.
        if let Some((path, text)) = &self.0
            && fs::read_to_string(path).is_ok_and(|found| found == *text)
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// Runs a master until it is told to stop by a signal.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_master(options: &MasterOptions) -> Result<(), DaemonError> {
    let shutdown = || listen_for_shutdown().map_err(DaemonError::System);
    run(options, MasterKind::Daemon, shutdown, |_| {})
}

/// Runs a master on the calling thread of a program that does other things as well, until `shutdown` is ready. No
/// signals are handled. `ready` is called with the address when the master accepts connections.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_embedded_master(
    options: &MasterOptions,
    shutdown: impl Future<Output = ()> + Send + 'static,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), DaemonError> {
    run(
        options,
        MasterKind::Embedded,
        || Ok(Box::pin(shutdown) as ShutdownFuture),
        ready,
    )
}

/// What a master does if its name is in use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MasterKind {
    /// It does not start.
    Daemon,
    /// It serves its program, and registers when the name is free.
    Embedded,
}

impl MasterKind {
    fn runtime(self) -> Result<tokio::runtime::Runtime, DaemonError> {
        match self {
            Self::Daemon => runtime(),
            Self::Embedded => super::embedded_runtime(),
        }
    }
}

fn run(
    options: &MasterOptions,
    kind: MasterKind,
    shutdown: impl FnOnce() -> Result<ShutdownFuture, DaemonError>,
    ready: impl FnOnce(SocketAddr),
) -> Result<(), DaemonError> {
    let common = &options.common;
    state::create_dir(&common.state_dir)?;
    let clock = Clock::start();
    let known = open_state::<DurableState>(&common.state_dir, journal_history(options))?;
    let wanted = state::WantedIdentity {
        role: Role::Master,
        site: "home",
        name: Some(&options.project),
    };
    let credentials = state::load_or_issue_identity(common, &wanted, &[])?;
    let owner = state::project_owner(common)?;
    let (store, files) = state::open_store(&common.state_dir)?;
    let event_log = open_event_log(options)?;
    let mut config = master_config(options, clock, event_log.as_ref(), known.compacted)?;
    kind.runtime()?.block_on(async {
        let acceptor = open_acceptor(common, &credentials, &RELATIONS, Some(&owner))?;
        let listener = acceptor.as_ref().map(|acceptor| &acceptor.listener);
        let address = listener.map(|listener| listener.local_address());
        let credentials = Arc::new(credentials);
        let catalog = open_catalog(options, &credentials, address).await?;
        if options.takes_over {
            config.take_over = Some(prepare_take_over(catalog.as_ref()).await);
        }
        let master = Master::new(clock.now(), config, files, known.events);
        let master =
            configure(master, clock, options).with_project(options.project.clone(), owner.clone());
        let mut session = CatalogSession::default();
        let mut observer = None;
        if let Some(catalog) = catalog {
            let registered =
                catalog.register(&mut session, (&options.project, owner), &master, kind);
            observer = Some(registered.await?);
        }
        report_skipped_tasks(&master);
        let address_file =
            AddressFile::write(options.register.clone(), address, &common.state_dir)?;
        let host_share = { common.share_dir.as_ref().zip(address) }
            .and_then(|(dir, address)| dir.register_master(&store, &credentials, address.port()));
        let shutdown = shutdown()?;
        let port_file = report_ready(common, &credentials, listener)?;
        if let Some(address) = address {
            ready(address);
        }
        let (listed, local_inputs) = mpsc::channel(LISTS_MAX);
        let (effects, log_thread) =
            EventLogHandle::start(event_log, listed).map_err(DaemonError::System)?;
        let setup = DriverConfig {
            clock,
            credentials,
            journal: Some(known.journal),
            store: StoreHandle::start(store)
                .map_err(DaemonError::System)?
                .with_host_share(host_share, false),
            link_rate: common.link_rate,
            parents: Parents::fixed(Vec::new()),
            acceptor,
            observer,
            effects,
            local_inputs,
            shutdown,
            is_drained: Master::is_drained,
            drain_timeout: |_| DRAIN_TIMEOUT,
        };
        driver::run(master, setup).await?;
        session.leave().await;
        // It writes what is left, which is lost if the disk hangs, and logged at the next start.
        tokio::task::spawn_blocking(|| log_thread.join()).await.ok();
        drop((port_file, address_file));
        Ok(())
    })
}

fn journal_history(options: &MasterOptions) -> JournalHistory {
    // A master without a register serves one command.
    match options.register {
        Some(_) => {
            JournalHistory::CompactedAfterSync(options.common.state_dir.join(event_log::FILE_NAME))
        }
        None => JournalHistory::Whole,
    }
}

/// Returns the settings of the state machine, without those of a take-over.
fn master_config(
    options: &MasterOptions,
    clock: Clock,
    event_log: Option<&EventLog>,
    compacted: Lsn,
) -> Result<MasterConfig, DaemonError> {
    Ok(MasterConfig {
        seed: state::random_number(),
        new_id: MasterId(state::random_number()),
        logged: event_log.map(EventLog::logged),
        compacted,
        wall: clock.wall_start(),
        take_over: None,
        location: state::journal_location(&options.common.state_dir)?,
        open_max: options.open_max,
    })
}

/// Applies the options that are no part of a master's start.
fn configure(master: Master, clock: Clock, options: &MasterOptions) -> Master {
    master
        .with_pool_table()
        .with_site_grace(clock.now(), options.site_grace.clone())
        .with_output_cache(options.output_cache_bytes)
        .with_resources(options.resources.clone())
}

/// Opens the event log, if there is one.
fn open_event_log(options: &MasterOptions) -> Result<Option<EventLog>, DaemonError> {
    let dir = &options.common.state_dir;
    let log = options
        .keeps_event_log
        .then(|| EventLog::open(dir, event_log::BYTES_MAX));
    log.transpose().map_err(|source| DaemonError::State {
        path: dir.clone(),
        source,
    })
}

/// The catalog as a master uses it.
struct MasterCatalog {
    client: Client,
    /// The addresses to register.
    addresses: Vec<String>,
    /// What had the project's name at the start.
    registered: Registered,
}

/// Opens the catalog, if one is known.
async fn open_catalog(
    options: &MasterOptions,
    credentials: &Arc<Credentials>,
    address: Option<SocketAddr>,
) -> Result<Option<MasterCatalog>, DaemonError> {
    let Some(discovery) = &options.discovery else {
        return Ok(None);
    };
    let (client, addresses) = discovery::open(discovery, credentials, address).await;
    let registered =
        project_name::look_up(&client, credentials, &addresses, options.takes_over).await?;
    Ok(Some(MasterCatalog {
        client,
        addresses,
        registered,
    }))
}

/// Returns the greatest epoch that the replaced master is known to have had.
async fn prepare_take_over(catalog: Option<&MasterCatalog>) -> Epoch {
    // The epoch follows the seconds of the clock, and the next take-over must get a greater one.
    sleep(Duration::from_millis(1_000 - wall_ms() % 1_000)).await;
    let replaced = catalog.and_then(|catalog| catalog.registered.project.as_ref());
    replaced.map_or(Epoch(0), |project| project.epoch)
}

/// Logs the task numbers with which a master continues on a copy.
fn report_skipped_tasks(master: &Master) {
    let numbering = &master.state().numbering;
    if master.skipped_tasks() > 0 {
        let last_task = numbering.last_task().unwrap_or_default().0;
        let next_task = numbering.next_task().0 + master.skipped_tasks();
        tracing::warn!(
            last_task,
            next_task,
            "the state may be a copy: tasks submitted after the copy are lost, and numbers are skipped"
        );
    }
}

impl MasterCatalog {
    /// Registers the project, and updates the entry as its tasks change.
    async fn register(
        self,
        session: &mut CatalogSession,
        (name, owner): (&str, String),
        master: &Master,
        kind: MasterKind,
    ) -> Result<Observer<Master>, DaemonError> {
        let MasterCatalog {
            client,
            addresses,
            registered,
        } = self;
        let claim = Claim {
            project: ProjectClaim {
                master: master.state().master,
                owner,
            },
            replaces: !registered.is_running,
            waits_for_name: registered.is_running,
        };
        let project = move |master: &Master| describe(master, &addresses);
        if kind == MasterKind::Daemon {
            registered
                .claim(&client, name, (&claim, project(master)))
                .await?;
        }
        let values = session.announce(
            &client,
            (project_name::key_of(name), Some(claim)),
            project(master),
        );
        Ok(Observer::publishing(OBSERVE_INTERVAL, values, project))
    }
}

fn describe(master: &Master, addresses: &[String]) -> Value {
    let counts = master.counts();
    let to_u32 = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
    let (open, slots) = (counts.waiting + counts.leased, master.slots());
    Value::Project(Project {
        addresses: addresses.to_vec(),
        epoch: master.epoch(),
        waiting: counts.waiting,
        running: counts.leased,
        done: counts.accounted,
        slots: to_u32(slots),
        wanted: to_u32(open.saturating_sub(slots)),
        capacity: to_u32(open),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}
