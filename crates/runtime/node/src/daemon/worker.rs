//! Starts a worker: opens its store, starts the fork server that launches its tasks, finds its
//! parent, and runs the event loop.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_executor::{Confinement, ForkServer, ForkServerConfig};
use muster_host::clock::Clock;
use muster_host::runtime::stalls;
use muster_proto::counted::Counted;
use muster_proto::limits::RUNS_MAX;
use muster_proto::machine::Relation;
use muster_proto::served_people::ServedPeople;
use muster_proto::{Resources, Role, Time};
use muster_store::content::SmallFiles;
use muster_store::{ContentStore, DirLock};
use muster_transfer::{SitePeers, StoreHandle};
use muster_transport::catalog::addresses::GivenAddress;
use muster_transport::identity::Credentials;
use muster_transport::keys::recover;
use muster_worker::{RunnerEvent, Topology, Worker, WorkerConfig};
use tokio::sync::{mpsc, watch};

use super::discovery::{self, CatalogSession};
use super::{
    DRAIN_TIMEOUT, DaemonError, DaemonOptions, Discovery, REGISTRATION_UPDATE_INTERVAL,
    open_acceptor, report_ready, runtime, state,
};
use crate::catalog::NamePattern;
use crate::driver::{
    self, DriverConfig, DriverError, Observer, Parent, Parents, listen_for_shutdown,
};
use crate::host::is_in_batch_job;
use crate::task_runner::{
    BaseEnv, EnvSource, Gpus, Overlay, OverlayRule, OwnedJob, RESULTS_DIR, TaskProtection,
    TaskRunner, TaskSettings,
};

#[derive(Debug)]
pub struct WorkerOptions {
    pub common: DaemonOptions,
    /// The lock on the state directory; see [`lock_state_dir`].
    pub lock: DirLock,
    pub site: String,
    /// The worker's name. Defaults to the name used at the last start, or a name derived from the
    /// host name.
    pub name: Option<String>,
    /// Credentials issued in advance for this worker. If `None`, they are loaded or issued using
    /// the keys directory.
    pub identity: Option<Credentials>,
    /// How to find the parent.
    pub parent: ParentSource,
    /// The resources that the worker offers.
    pub shape: Resources,
    /// Whether a task that states no memory or disk space is limited to its cores' share of `shape`.
    pub limits_all_tasks: bool,
    /// The name under which the worker's host is known.
    pub host: String,
    /// The worker's countable resources, such as licences.
    pub counted: Counted,
    /// The job of several nodes that the worker owns. `shape` and `counted` then describe the job.
    pub owned_job: Option<Arc<OwnedJob>>,
    /// If given, the worker publishes the state of its connection to the parent here.
    pub parent_state: Option<Arc<ParentState>>,
    /// Maximum cache size, not counting files that running and waiting tasks need.
    pub cache_bytes_max: u64,
    /// Where to fetch large files.
    pub source: FileSource,
    /// The worker's GPUs. Their number matches `shape`.
    pub gpus: Gpus,
    /// The CPUs to which tasks may be pinned.
    pub topology: Topology,
    /// Cores that the worker's batch job holds on this node but that `shape` does not include.
    pub unoffered_cores: u32,
    /// The clock that `exits_at` refers to.
    pub clock: Clock,
    /// When the worker exits on its own. Its parent assigns no task that would run past this time.
    pub exits_at: Option<watch::Receiver<Time>>,
    /// The people whose tasks the worker runs.
    pub people: ServedPeople,
    /// The features that the worker offers to tasks.
    pub features: BTreeSet<String>,
    /// Whether to give tasks a user namespace, which lets an unprivileged worker create the other
    /// namespaces that isolate a task.
    pub user_namespace: bool,
    /// An overlay mount gives a task its large inputs without copying them, but may need a user
    /// namespace. This option says when to create a user namespace for that purpose.
    pub overlay: Overlay,
    /// Restricts the file access of tasks. `None` for a worker that serves a single command.
    pub protection: Option<TaskProtection>,
    /// Which environment variables tasks inherit.
    pub env_source: EnvSource,
    /// The directory for copies of failed tasks' sandboxes.
    pub kept_dir: Option<PathBuf>,
    /// A command whose process calls [`run_fork_server`](muster_executor::run_fork_server).
    pub fork_server_command: Command,
}

impl WorkerOptions {
    fn overlay_rule(&self) -> OverlayRule {
        let disk = rustix::fs::statvfs(&self.common.state_dir);
        let free = disk.map_or(u64::MAX, |stats| stats.f_bavail.saturating_mul(stats.f_frsize));
        OverlayRule {
            // With `--user-namespace` every task already has a user namespace, so never create one
            // just for the overlay.
            when: if self.user_namespace { Overlay::Never } else { self.overlay },
            copies_bytes_max: self.cache_bytes_max.min(free / 2),
            cores_milli: self.shape.cores_milli,
        }
    }
}

/// How a worker finds its parent.
#[derive(Clone, Debug)]
pub enum ParentSource {
    /// Use configured addresses. The first list has the parent's addresses (at least one), which
    /// are tried in turn. The second list has the addresses of the catalog, which is asked for a
    /// new address if the parent is a master and stops answering.
    Address(Vec<GivenAddress>, Vec<String>),
    /// Look up a foreman at the worker's site in the catalog, or else the master of a matching
    /// project.
    Catalog(Discovery, NamePattern),
    /// Follow the addresses on this channel, where the caller publishes the parent's location.
    Followed(watch::Receiver<Vec<Parent>>),
}

impl ParentSource {
    /// Returns the addresses that were given.
    pub fn given_addresses(&self) -> Vec<SocketAddr> {
        match self {
            ParentSource::Address(given, _) => given.iter().map(|parent| parent.address).collect(),
            ParentSource::Catalog(..) | ParentSource::Followed(_) => Vec::new(),
        }
    }

    /// Returns the parents to dial, and an observer that publishes when the worker is idle.
    async fn connect(
        self,
        session: &mut CatalogSession,
        credentials: &Arc<Credentials>,
        worker_inputs: mpsc::Sender<RunnerEvent>,
    ) -> (Parents, Option<Observer<Worker>>) {
        let addresses = self.given_addresses();
        let roles = [Role::Foreman, Role::Master];
        match self {
            ParentSource::Address(given, catalog) => {
                let parent = match &given[..] {
                    [only] => Parent::named(only, &roles),
                    _ => Parent { addresses, roles: roles.into(), peer: None, name: None },
                };
                (
                    Parents {
                        addresses: crate::driver::AddressBook::of_catalog(catalog),
                        ..Parents::fixed(vec![parent])
                    },
                    None,
                )
            }
            ParentSource::Followed(wanted) => {
                (Parents { wanted, closes_unwanted: true, ..Parents::fixed(Vec::new()) }, None)
            }
            ParentSource::Catalog(discovery, projects) => {
                let (client, _) = discovery::open(&discovery, credentials, None).await;
                let site = credentials.peer().site.clone();
                let (sender, idle) = watch::channel(true);
                let observer = Observer::publishing(
                    REGISTRATION_UPDATE_INTERVAL,
                    sender,
                    Worker::is_done_with_master,
                );
                let parents = session.find_parent(&client, projects, site, idle, worker_inputs);
                (parents, Some(observer))
            }
        }
    }
}

/// Where a worker fetches large files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileSource {
    /// From other workers at the site, falling back to the parent. The worker also serves its own
    /// files to them.
    #[default]
    SitePeers,
    /// From its parent only.
    Parent,
}

impl FileSource {
    /// Opens the worker's store with the chosen sources.
    fn open_store(
        self,
        store: Arc<ContentStore>,
        credentials: &Arc<Credentials>,
    ) -> Result<StoreHandle, DaemonError> {
        let store = StoreHandle::start(store).map_err(DaemonError::System)?;
        Ok(match self {
            FileSource::SitePeers => {
                let peers = SitePeers::new(Arc::clone(credentials), store.clone());
                store.with_site_peers(peers)
            }
            FileSource::Parent => store,
        })
    }
}

/// Creates a worker's state directory if it is missing, and locks it for this process.
///
/// # Errors
/// See [`DaemonError`].
pub fn lock_state_dir(dir: &Path) -> Result<DirLock, DaemonError> {
    state::create_dir(dir)?;
    state::warn_if_noexec(dir);
    DirLock::acquire(dir).map_err(|source| DaemonError::Locked { path: dir.to_owned(), source })
}

fn start_fork_server(options: &WorkerOptions) -> Result<ForkServer, DaemonError> {
    let state_dir = &options.common.state_dir;
    let config = ForkServerConfig {
        state_dir: state_dir.clone(),
        store_dir: state_dir.join("files"),
        // A worker started for a single command saves results on disk, because the command may be
        // killed together with its workers and resumed later. In a batch job, a result that has not
        // been reported may be that of an interrupted task, so it must not be recovered.
        results_dir: (options.env_source == EnvSource::Command && !is_in_batch_job())
            .then(|| state_dir.join(RESULTS_DIR)),
        kept_dir: options.kept_dir.clone(),
        // Other nodes would not see the mounts in a sandbox.
        confinement: match options.owned_job {
            Some(_) => Confinement::Subreaper,
            None => Confinement::MountNamespace,
        },
        user_namespace: options.user_namespace,
        cache_bytes_max: options.cache_bytes_max,
    };
    let command = &options.fork_server_command;
    let mut server_command = Command::new(command.get_program());
    // Clear the environment, because tasks can read the environment of the process that starts
    // them.
    server_command.args(command.get_args()).env_clear();
    if is_in_batch_job() {
        // The PBS batch system finds a job's processes by their session, so the fork server must
        // stay in this session. Make it a process group leader, because a group leader cannot start
        // a new session.
        server_command.process_group(0);
    }
    let fork_server = ForkServer::start(server_command, config).map_err(DaemonError::System)?;
    if !muster_executor::limits_memory() {
        tracing::info!(
            "this worker cannot create cgroups, so it polls the memory use of tasks instead of \
             having the kernel limit it"
        );
    }
    Ok(fork_server)
}

/// Runs a worker until it is told to stop.
///
/// If another process has the same name, the worker restarts under a new name. This happens if both
/// were given the same name or use copies of one state directory.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_worker(options: WorkerOptions) -> Result<(), DaemonError> {
    let mut name = options.name.clone();
    loop {
        let credentials = load_identity(&options, name.as_deref())?;
        let current_name = credentials.peer().name.clone();
        match run_as(&options, credentials) {
            Err(DaemonError::Drive(DriverError::NameTaken)) if options.identity.is_none() => {
                let new_name = state::unique_name(&current_name);
                tracing::warn!(
                    "another worker is connected as {current_name}; this worker continues as {new_name}. \
                     Give each worker its own --name and --state-dir"
                );
                name = Some(new_name);
            }
            result => return result,
        }
    }
}

fn load_identity(options: &WorkerOptions, name: Option<&str>) -> Result<Credentials, DaemonError> {
    let parents = options.parent.given_addresses();
    if let Some(identity) = &options.identity {
        parents.iter().for_each(|address| identity.add_parent(*address));
        recover(identity)?;
        return Ok(identity.clone());
    }
    let wanted = state::WantedIdentity { role: Role::Worker, site: &options.site, name };
    state::load_or_issue_identity(&options.common, &wanted, &parents)
}

/// The state of a worker's connection to its parent, shared with other threads.
#[derive(Debug, Default)]
pub struct ParentState {
    /// Whether the parent is connected.
    pub is_connected: AtomicBool,
    /// Whether a connection to a parent has ever ended.
    pub was_lost: AtomicBool,
    /// Whether the worker holds results that its parent has not acknowledged.
    pub has_results: AtomicBool,
    /// Whether the worker has neither attempts nor results.
    pub is_idle: AtomicBool,
    /// Whether the worker has ended its last attempt, and takes no other.
    pub has_stopped_working: AtomicBool,
}

/// Wraps `inner` in an observer that also keeps `parent_state` up to date.
fn observe_parent(
    mut inner: Option<Observer<Worker>>,
    parent_state: Option<Arc<ParentState>>,
) -> Option<Observer<Worker>> {
    let Some(state) = parent_state else {
        return inner;
    };
    let observe = move |worker: &Worker| {
        state.was_lost.store(worker.has_lost_parent(), Ordering::Relaxed);
        state.is_connected.store(worker.has_parent(), Ordering::Relaxed);
        state.has_results.store(worker.has_results(), Ordering::Relaxed);
        state.has_stopped_working.store(worker.has_stopped_working(), Ordering::Relaxed);
        state.is_idle.store(worker.is_idle(), Ordering::Relaxed);
        if let Some(inner) = &mut inner {
            (inner.observe)(worker);
        }
    };
    Some(Observer { interval: REGISTRATION_UPDATE_INTERVAL, observe: Box::new(observe) })
}

/// Runs a worker with this identity.
fn run_as(options: &WorkerOptions, credentials: Credentials) -> Result<(), DaemonError> {
    let common = &options.common;
    let (store, files) = super::store_dir::open_store(
        &common.state_dir,
        muster_store::Durability::Unsynced,
        SmallFiles::InSegments,
    )?;
    super::store_dir::warn_if_on_network_fs(&store, Some(options.cache_bytes_max));
    let host_share = common.host_share(&store, &credentials);
    let worker = new_worker(options, &credentials, files);
    let base_env = BaseEnv::new(&options.site, options.env_source, options.owned_job.clone())
        .with_hard_limits(options.limits_all_tasks.then_some(options.shape));
    let settings = TaskSettings::new(base_env, options.protection.clone());
    let fork_server = start_fork_server(options)?;
    runtime()?.block_on(async {
        let acceptor = open_acceptor(
            common,
            &credentials,
            &[(Role::User, Relation::User), (Role::Observer, Relation::User)],
            None,
        )?;
        let shutdown = listen_for_shutdown().map_err(DaemonError::System)?;
        let _port_file = report_ready(
            common,
            &credentials,
            acceptor.as_ref().map(|acceptor| &acceptor.listener),
        )?;
        let (results, local_inputs) = mpsc::channel(RUNS_MAX);
        let credentials = Arc::new(credentials);
        let mut session = CatalogSession::default();
        let parent = options.parent.clone();
        let (parents, observer) = parent.connect(&mut session, &credentials, results.clone()).await;
        let mut tasks = muster_host::tasks::Tasks::new();
        if let Some(exits_at) = options.exits_at.clone() {
            tasks.spawn("end of the job", forward_moved_ends(exits_at, results.clone()));
        }
        let store = options.source.open_store(store, &credentials)?;
        let setup = DriverConfig {
            clock: options.clock,
            credentials,
            journal: None,
            store: store.clone().with_host_share(host_share, true),
            link_rate: common.link_rate,
            parents,
            acceptor,
            copies: None,
            observer: observe_parent(observer, options.parent_state.clone()),
            effects: TaskRunner::new(fork_server, settings, options.gpus.clone(), store, results)
                .with_overlay(options.overlay_rule()),
            local_inputs,
            shutdown,
            is_drained: Worker::is_drained,
            drain_timeout,
        };
        driver::run(worker, setup).await?;
        // A thread that is stuck on a stalled disk must not keep the process alive.
        if !stalls::stalled_disks().is_empty() {
            driver::exit_after(Duration::from_secs(5));
        }
        session.leave().await;
        Ok(())
    })
}

async fn forward_moved_ends(
    mut exits_at: watch::Receiver<Time>,
    worker: mpsc::Sender<RunnerEvent>,
) {
    while exits_at.changed().await.is_ok() {
        let moved = RunnerEvent::EndMoved(*exits_at.borrow_and_update());
        // Ignore the error, which means that the worker has stopped.
        worker.send(moved).await.ok();
    }
}

fn new_worker(
    options: &WorkerOptions,
    credentials: &Credentials,
    files: Vec<muster_proto::task::FileRef>,
) -> Worker {
    let config = WorkerConfig {
        name: credentials.peer().name.clone(),
        host: options.host.clone(),
        shape: options.shape,
        cache_bytes_max: options.cache_bytes_max,
        ends: options.exits_at.as_ref().map(|exits_at| *exits_at.borrow()),
        people: options.people.clone(),
        features: options.features.clone(),
    };
    let worker = Worker::new(config, files)
        .with_shutdown_signals(driver::SHUTDOWN_SIGNALS.map(rustix::process::Signal::as_raw).into())
        .with_resources(options.counted.clone())
        .with_topology(options.topology.clone())
        .with_search_paths(hash_search_paths())
        .with_activity(crate::host::job_number().as_deref())
        .with_hard_disk_limit(options.limits_all_tasks.then_some(options.shape.disk_bytes))
        .with_unoffered_cores(options.unoffered_cores)
        .with_protection(options.protection.as_ref().map(|settings| settings.protection.clone()));
    if is_in_batch_job() { worker.in_batch_job() } else { worker }
}

fn drain_timeout(worker: &Worker) -> std::time::Duration {
    DRAIN_TIMEOUT + std::time::Duration::from_micros(worker.longest_grace_time().0)
}

/// Hashes the effective user id and the search path variables, such as `PATH` and `PYTHONPATH`.
/// Workers with different hashes may find different programs, even on the same host.
fn hash_search_paths() -> u64 {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    let paths = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().ends_with(b"PATH"));
    let paths = std::collections::BTreeMap::from_iter(paths);
    let user = rustix::process::geteuid().as_raw();
    BuildHasherDefault::<DefaultHasher>::default().hash_one((user, paths))
}
