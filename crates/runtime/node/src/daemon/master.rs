//! Runs a master as its project's primary.
//!
//! A project may have two masters: the primary and a standby. `run_primary` opens the state
//! directory, checks in the catalog that no other master has taken over, and runs the event loop.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_host::machine::host_name;
use muster_host::random_number;
use muster_host::runtime::spawn_blocking;
use muster_host::runtime::stalls::Disk;
use muster_master::{DurableState, Master, MasterConfig, MasterEvent};
use muster_migrate::journal::{Migration, OpenedJournal};
use muster_proto::catalog::PrimaryRecord;
use muster_proto::machine::Relation;
use muster_proto::wire::QueueSize;
use muster_proto::{Lsn, MasterId, Role};
use muster_standby::PrimaryConfig;
use muster_store::ContentStore;
use muster_transfer::StoreHandle;
use muster_transport::catalog::addresses::advertised_addresses;
use muster_transport::identity::Credentials;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::compacting_journal::{JournalHistory, start_journal};
use super::discovery::CatalogSession;
use super::event_log::{self, EventLog, EventLogHandle};
use super::master_catalog::MasterCatalog;
use super::master_roles::{MasterKind, RoleContext};
use super::standby_driver::copy_role::{CopyRole, RoleFile};
use super::standby_driver::primary::{PrimarySetup, PrimaryTasks};
use super::{
    DRAIN_TIMEOUT, DaemonError, DaemonOptions, Discovery, open_acceptor, report_ready, state,
};
use crate::driver::{self, Acceptor, Copies, DriverConfig, DriverError, Observer, Parents};

#[derive(Clone, Debug)]
pub struct MasterOptions {
    pub common: DaemonOptions,
    /// The project whose queue the master owns.
    pub project: String,
    /// Path of the address file, from which this user's commands learn where the master listens.
    /// `None` for a short-lived master that serves a single command.
    pub address_file: Option<PathBuf>,
    /// The addresses to put in invitations. If empty, the host's addresses are used.
    pub advertise: Vec<String>,
    pub keeps_event_log: bool,
    /// The catalog to register in.
    pub discovery: Option<Discovery>,
    pub start: MasterStart,
    /// Limit on the number and size of unfinished tasks.
    pub open_max: QueueSize,
    /// How long a disconnected site keeps its tasks.
    pub site_grace: super::SiteGrace,
    /// Whether sites get reserves: extra tasks that they may start while the master is unreachable.
    pub reserves: super::ReservePolicy,
    /// Disk space for delivered outputs that later tasks may need.
    pub output_cache_bytes: u64,
    /// Countable resources, such as licences, that all of the project's tasks share.
    pub resources: muster_proto::counted::Counted,
}

/// The role requested at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterStart {
    /// Resume the role recorded in the state directory.
    Plain,
    /// Replace another master process, using a copy of that master's state.
    TakeOver,
    /// Follow the primary, unless the catalog names this process as the primary.
    Standby,
}

/// How this process became the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrimaryStart {
    /// A normal start, with no known competitor for the role.
    Plain,
    TakeOver,
    /// Promoted from standby. Holds the random number that identifies this process in the catalog.
    Promoted(u64),
}

/// Why a process stopped being the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrimaryEnd {
    Stopped,
    /// Passed the role to the standby on request, and now becomes the standby.
    HandedOver,
}

/// Capacity of the channel for replies from the event log.
const LOG_REPLIES_MAX: usize = 16;

/// The roles that may connect, and their relations to a master.
pub(super) const RELATIONS: [(Role, Relation); 5] = [
    (Role::Foreman, Relation::Child),
    (Role::Worker, Relation::Child),
    (Role::User, Relation::User),
    (Role::Submitter, Relation::User),
    (Role::Observer, Relation::User),
];

/// A file from which this user's commands learn the master's address, host and state directory.
/// Holds the file's path and contents, if a file was written. The file is removed on drop.
#[derive(Debug)]
struct AddressFile(Option<(PathBuf, String)>);

impl AddressFile {
    fn write(
        options: &MasterOptions,
        address: Option<SocketAddr>,
    ) -> Result<AddressFile, DaemonError> {
        let host = host_name();
        let state_dir = &options.common.state_dir;
        let dir = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.clone());
        let advertised = options.advertise.join(",");
        // The lines are:
        // 1. the listen address
        // 2. the host name
        // 3. the state directory
        // 4. the addresses for other hosts that read this file from a shared home directory
        // 5. the addresses to put in invitations
        let text = |address| {
            let external = advertised_addresses(address, &[]).join(",");
            format!("{address}\n{host}\n{}\n{external}\n{advertised}\n", dir.display())
        };
        let entry = options.address_file.clone().zip(address.map(text));
        if let Some((path, text)) = &entry {
            state::write_atomically(path, text)?;
        }
        Ok(AddressFile(entry))
    }
}

impl Drop for AddressFile {
    fn drop(&mut self) {
        // Only remove the file if it is unchanged, because another master of the project may have
        // overwritten it.
        if let Some((path, text)) = &self.0
            && fs::read_to_string(path).is_ok_and(|contents| contents == *text)
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// Removes the address file if it names this host and state directory. A primary that is killed
/// leaves the file behind. If that master restarts as the standby, commands would still take it for
/// the primary.
pub(super) fn remove_stale_address(options: &MasterOptions) {
    // The second and third lines of the file name the host and the state directory.
    if let Some(path) = &options.address_file
        && let (Ok(text), Ok(dir)) =
            (fs::read_to_string(path), std::path::absolute(&options.common.state_dir))
        && text.lines().skip(1).take(2).eq([host_name(), dir.display().to_string()])
    {
        // Ignore errors, because a stale file only makes commands take longer to find the primary.
        fs::remove_file(path).ok();
    }
}

/// Runs the primary until it is told to stop, or is replaced.
pub(super) async fn run_primary(
    context: &mut RoleContext<'_>,
    start: PrimaryStart,
) -> Result<PrimaryEnd, DaemonError> {
    let options = context.options;
    let common = &context.options.common;
    let clock = Clock::start();
    let absence = state::time_since_last_record(&common.state_dir);
    let mut recovered = state::open_journal::<MasterEvent>(&common.state_dir)?;
    let role = open_role(options, start, &recovered.events)?;
    let credentials = Arc::new(load_identity(options)?);
    let owner = state::project_owner(common)?;
    let (store, files) = super::store_dir::open_master_store(
        &common.state_dir,
        common.durability,
        &recovered.events,
    )?;
    let event_log = open_event_log(options)?;
    let acceptor = open_acceptor(common, &credentials, &RELATIONS, Some(&owner))?;
    let address = acceptor.as_ref().map(|acceptor| acceptor.listener.local_address());
    let catalog = MasterCatalog::open(options, &credentials, address, start).await?;
    let config =
        master_config(options, start, catalog.as_ref(), clock, event_log.as_ref(), &recovered)
            .await?;
    let events = std::mem::take(&mut recovered.events);
    let mut master = Master::new(clock.now(), config, files.iter().copied(), events)
        .with_absence(clock.now(), absence);
    if !store.is_fully_listed() {
        master = master.with_unlisted_files(clock.now());
    }
    // Stored files that the journal does not refer to are not assumed to be intact.
    let digests = files.into_iter().map(|file| file.digest);
    store.distrust(digests.filter(|digest| !master.state().is_referenced(*digest)));
    let master = configure(master, clock, options, owner.clone(), event_log.as_ref());
    let primary = primary_config(options, &master, &config, &role);
    // Only a long-running master records in the catalog that it is the primary. Other masters run
    // inside a program or serve a single command, and have no id that lasts across starts.
    let is_long_running = context.kind == MasterKind::Daemon && options.address_file.is_some();
    let record_catalog = catalog.as_ref().filter(|_| is_long_running);
    if let Some(catalog) = record_catalog {
        catalog.check_record(master.id(), &primary).await?;
    }
    let setup = PrimarySetup {
        common,
        clock,
        config: primary,
        catalog: record_catalog.map(|catalog| catalog.client.clone()),
        role,
        owner: &owner,
        store: &store,
        credentials: &credentials,
        lock: recovered.migration.lock_watch(),
        is_stopping: context.is_stopping.clone(),
        last_record: Lsn(recovered.next.0 - 1),
    };
    let (tasks, copies) = PrimaryTasks::start(setup, &master)?;
    let mut session = CatalogSession::default();
    let mut observer = None;
    let addresses = catalog.as_ref().map(|catalog| catalog.address_book.clone());
    if let Some(catalog) = catalog {
        let name = &options.project;
        let kind = context.kind;
        let registration = catalog.register(&mut session, name, owner, &master, &tasks, kind);
        observer = Some(registration.await?);
    }
    let opened = OpenedMaster {
        clock,
        credentials,
        migration: recovered.migration,
        store,
        event_log,
        acceptor,
        copies,
        observer,
        addresses: addresses.unwrap_or_default(),
    };
    finish(serve(context, master, opened).await, tasks, session).await
}

/// The resources that a master's driver needs.
struct OpenedMaster {
    clock: Clock,
    credentials: Arc<Credentials>,
    migration: Migration,
    store: Arc<ContentStore>,
    event_log: Option<EventLog>,
    acceptor: Option<Acceptor>,
    /// State shared with the async tasks that copy the master's state to a standby or a backup.
    copies: Copies,
    observer: Option<Observer<Master>>,
    addresses: driver::AddressBook,
}

/// Reports that the master is ready, and runs its driver.
async fn serve(
    context: &mut RoleContext<'_>,
    master: Master,
    opened: OpenedMaster,
) -> Result<(), DaemonError> {
    let options = context.options;
    let common = &context.options.common;
    let OpenedMaster { credentials, store, acceptor, .. } = opened;
    let listener = acceptor.as_ref().map(|acceptor| &acceptor.listener);
    let address = listener.map(|listener| listener.local_address());
    report_skipped_tasks(&master);
    super::store_dir::warn_if_on_network_fs(&store, None);
    let journal = start_journal::<DurableState>(opened.migration, journal_history(options))?;
    let _address_file = AddressFile::write(options, address)?;
    let host_share = { common.share_dir.as_ref().zip(address) }
        .and_then(|(dir, address)| dir.register_master(&store, &credentials, address.port()));
    context.mark_ready(report_ready(common, &credentials, listener)?, address);
    let (log_replies, local_inputs) = mpsc::channel(LOG_REPLIES_MAX);
    let (effects, log_thread) =
        EventLogHandle::start(opened.event_log, Disk::of(&common.state_dir), log_replies)
            .map_err(DaemonError::System)?;
    let setup = DriverConfig {
        clock: opened.clock,
        credentials,
        journal: Some(journal),
        store: StoreHandle::start(store)
            .map_err(DaemonError::System)?
            .with_host_share(host_share, false),
        link_rate: common.link_rate,
        parents: Parents { addresses: opened.addresses, ..Parents::fixed(Vec::new()) },
        acceptor,
        copies: Some(opened.copies),
        observer: opened.observer,
        effects,
        local_inputs,
        shutdown: context.shutdown(),
        is_drained: Master::is_drained,
        drain_timeout: |_| DRAIN_TIMEOUT,
    };
    let mut tasks = muster_host::tasks::Tasks::new();
    if let Some(poll) = crate::host_notes::poll_tunnels(&common.state_dir) {
        tasks.spawn("tunnels", poll);
    }
    let result = driver::run(master, setup).await.map(drop);
    // Wait for the remaining events to be written. If the disk hangs, they are logged at the next
    // start.
    spawn_blocking(|| log_thread.join()).await.ok();
    Ok(result?)
}

fn primary_config(
    options: &MasterOptions,
    master: &Master,
    config: &MasterConfig,
    role: &RoleFile,
) -> PrimaryConfig {
    let record = PrimaryRecord {
        project: options.project.clone(),
        epoch: master.epoch(),
        copy: role.copy_id(),
        process: config.seed,
        standby: None,
    };
    PrimaryConfig { own: record, takes_over: config.take_over.is_some() }
}

/// Stops the background tasks after the driver has returned. A replaced master does not unregister
/// from the catalog, because its successor is registered under the same name.
async fn finish(
    result: Result<(), DaemonError>,
    tasks: PrimaryTasks,
    session: CatalogSession,
) -> Result<PrimaryEnd, DaemonError> {
    if let Err(DaemonError::Drive(DriverError::Replaced(successor))) = result {
        drop(session);
        return if tasks.end_replaced(&successor).await {
            Ok(PrimaryEnd::HandedOver)
        } else {
            Err(DaemonError::Replaced(successor.to_string()))
        };
    }
    result?;
    tasks.stop().await;
    session.leave().await;
    Ok(PrimaryEnd::Stopped)
}

/// Loads or issues the master's certificate.
pub(super) fn load_identity(options: &MasterOptions) -> Result<Credentials, DaemonError> {
    let identity =
        state::WantedIdentity { role: Role::Master, site: "home", name: Some(&options.project) };
    state::load_or_issue_identity(&options.common, &identity, &[])
}

/// Opens the state directory's role file, and records this master as a primary without a standby
/// (`Alone`). Fails for a former standby (`Mirror`) that has not copied any journal records yet.
fn open_role(
    options: &MasterOptions,
    start: PrimaryStart,
    events: &[MasterEvent],
) -> Result<RoleFile, DaemonError> {
    let dir = &options.common.state_dir;
    let mut role = RoleFile::load(dir)?;
    let was_standby =
        matches!(start, PrimaryStart::Promoted(_)) || matches!(role.role(), CopyRole::Mirror(_));
    if was_standby && events.is_empty() {
        return Err(DaemonError::NoCopy(dir.to_owned()));
    }
    role.set(CopyRole::Alone)
        .and_then(|()| role.set_took_over(options.start == MasterStart::TakeOver))
        .map_err(|source| DaemonError::State { path: dir.to_owned(), source })?;
    Ok(role)
}

fn journal_history(options: &MasterOptions) -> JournalHistory {
    // A master without an address file serves a single command, so its journal needs no compaction.
    match options.address_file {
        Some(_) => {
            JournalHistory::CompactedAfterSync(options.common.state_dir.join(event_log::FILE_NAME))
        }
        None => JournalHistory::Whole,
    }
}

/// Builds the state machine's configuration.
async fn master_config(
    options: &MasterOptions,
    start: PrimaryStart,
    catalog: Option<&MasterCatalog>,
    clock: Clock,
    event_log: Option<&EventLog>,
    recovered: &OpenedJournal<MasterEvent>,
) -> Result<MasterConfig, DaemonError> {
    let mut config = MasterConfig {
        seed: random_number(),
        new_id: MasterId(random_number()),
        logged: event_log.map(EventLog::logged),
        compacted: recovered.last_compacted,
        wall: clock.wall_start(),
        take_over: None,
        location: state::journal_location(&options.common.state_dir)?,
        is_promoted: false,
        open_max: options.open_max,
    };
    match start {
        PrimaryStart::Plain => {}
        PrimaryStart::Promoted(process) => (config.seed, config.is_promoted) = (process, true),
        PrimaryStart::TakeOver => {
            // Each take-over must get a higher epoch. The new epoch is derived from the clock's
            // seconds, so wait for the next full second.
            sleep(Duration::from_millis(1_000 - wall_ms() % 1_000)).await;
            config.take_over = Some(match catalog {
                Some(catalog) => {
                    catalog.greatest_epoch(DurableState::of(&recovered.events).master).await
                }
                None => muster_proto::Epoch(0),
            });
        }
    }
    Ok(config)
}

/// Applies the options that `MasterConfig` does not cover.
fn configure(
    mut master: Master,
    clock: Clock,
    options: &MasterOptions,
    owner: String,
    event_log: Option<&EventLog>,
) -> Master {
    if let Some(log) = event_log {
        master.add_logged_core_times(&log.core_times);
    }
    if options.address_file.is_some() {
        master = master.with_ledger(muster_transport::endpoint::link_timeout());
    }
    master
        .with_project(options.project.clone(), owner)
        .with_pool_table()
        .with_activity()
        .with_idle_pools()
        .with_site_grace(clock.now(), options.site_grace.clone())
        .with_output_cache(options.output_cache_bytes)
        .with_reserves(options.reserves)
        .with_resources(options.resources.clone())
}

fn open_event_log(options: &MasterOptions) -> Result<Option<EventLog>, DaemonError> {
    let dir = &options.common.state_dir;
    let log = options.keeps_event_log.then(|| EventLog::open(dir, event_log::BYTES_MAX));
    log.transpose().map_err(|source| DaemonError::State { path: dir.clone(), source })
}

/// Warns if the master skips task ids. It does so if its state may be an outdated copy, because the
/// original master may have issued those ids after the copy was made.
fn report_skipped_tasks(master: &Master) {
    let numbering = &master.state().numbering;
    if master.skipped_tasks() > 0 {
        let last_task = numbering.last_task().unwrap_or_default().0;
        let next_task = numbering.next_task().0 + master.skipped_tasks();
        tracing::warn!(
            last_task,
            next_task,
            "the state may be a copy: tasks submitted after the copy are lost, and their task \
             numbers are skipped"
        );
    }
}
