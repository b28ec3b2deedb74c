//! Translates the options of `work_queue_factory` into a Muster pool, and runs that pool. The pool
//! starts workers, on this host or in batch jobs, for one manager.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use muster_deploy::pool_link::{ClientLink, connect};
use muster_host::clock::wall_ms;
use muster_host::runtime::limits::spawn_thread;
use muster_host::tasks::Tasks;
use muster_node::pools::{
    PoolDir, PoolParent, keep_pools, pool_variables, program_sha256, serve_program,
};
use muster_node::runtime::SystemError;
use muster_pool::systems::PROGRAM_PATH;
use muster_pool::{BatchSystem, Definition, Desired, ProgramUrl};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::shell::quote;
use muster_session::FileError;
use muster_session::scratch::{Cleanup, Scratch};
use muster_study::dirs;
use muster_transport::catalog::addresses::{advertised_addresses, wildcard_address};
use muster_workflow::engine::OPTIONS_RESOURCE;
use tokio::net::TcpListener;

use super::WorkQueueFactoryArgs;

/// A pool that is managed by a background thread.
pub(super) struct FactoryPool {
    pub manager: SocketAddr,
    definition: Definition,
    dir: PoolDir,
    should_stop: Arc<AtomicBool>,
    /// Local workers exit when this lock is released, even if the factory was killed.
    lock: Option<File>,
    scratch: Scratch,
    /// Serves the executable to pods until it is dropped.
    _server: Tasks,
}

impl FactoryPool {
    /// Validates the batch system options.
    pub fn check(args: &WorkQueueFactoryArgs, system: &BatchSystem) -> Result<(), CommandError> {
        // "0" is a placeholder for the pool ID.
        let checked = definition(args, system.clone(), "0").check_options();
        Ok(checked.map_err(|refusal| SystemError(std::io::Error::other(refusal)))?)
    }

    /// Starts a pool for a manager that has `task_count` unfinished tasks.
    pub async fn start(
        args: &WorkQueueFactoryArgs,
        system: &BatchSystem,
        manager: SocketAddr,
        task_count: u64,
    ) -> Result<FactoryPool, CommandError> {
        let is_local = *system == BatchSystem::Local;
        let base = match &args.scratch_dir {
            Some(dir) => dir.clone(),
            None if is_local => std::env::temp_dir()
                .join(format!("work-queue-factory-{}", rustix::process::geteuid().as_raw())),
            // Use the state directory, because compute nodes are more likely to share it than the
            // temporary directory.
            None => dirs::state()?.join("factories"),
        };
        let to_file_error = |source| FileError::new(&base, source);
        let scratch = std::path::absolute(&base)
            .and_then(|base| Scratch::create(&base, Cleanup::Remove))
            .map_err(to_file_error)?;
        let lock = is_local.then(|| {
            File::create(scratch.path().join(LOCK_FILE)).and_then(|file| file.lock().map(|()| file))
        });
        let keys = args.manager.keys()?.map_or_else(dirs::keys, |keys| Ok(PathBuf::from(keys)))?;
        let parent = PoolParent {
            pools: scratch.path().join("pools"),
            site: "home".to_owned(),
            role: Role::Master,
            listen: if is_local { manager } else { address_for_nodes(manager, &keys).await },
            keys,
            port_file: scratch.path().join("port"),
        };
        // Mix the time and the process ID into a pool ID of six hex digits.
        let id = format!("{:06x}", (wall_ms() ^ u64::from(std::process::id()) << 8) & 0xff_ffff);
        let (system, server) = with_program_server(system, parent.listen).await?;
        let definition =
            add_local_settings(definition(args, system, &id), args, scratch.path(), task_count);
        let dir = PoolDir::new(&parent.pools, &definition.name);
        dir.save_definition(&definition)?;
        let should_stop = Arc::new(AtomicBool::new(false));
        let lock = lock.transpose().map_err(to_file_error)?;
        let stop_flag = Arc::clone(&should_stop);
        spawn_thread(move || {
            keep_pools(&parent, ClientLink::default(), || stop_flag.load(Ordering::Relaxed))
        });
        Ok(FactoryPool { lock, should_stop, manager, definition, dir, scratch, _server: server })
    }

    /// Applies the current options. Returns a warning if the pool cannot serve some tasks.
    pub fn update(
        &mut self,
        args: &WorkQueueFactoryArgs,
        task_count: u64,
    ) -> Result<Option<String>, CommandError> {
        let new_definition = definition(args, self.definition.system.clone(), &self.definition.id);
        let new_definition =
            add_local_settings(new_definition, args, self.scratch.path(), task_count);
        if new_definition != self.definition {
            self.dir.save_definition(&new_definition)?;
            self.definition = new_definition;
        }
        let pool_state = self.dir.state().unwrap_or_default();
        if let Some(reason) =
            pool_state.final_refusal().filter(|_| args.end_with_input && pool_state.jobs.is_empty())
        {
            // `end_with_input` means that a workflow started this factory. The pool has given up
            // submitting jobs and no user can resume it, so fail instead of letting the workflow
            // wait forever.
            return Err(SystemError(std::io::Error::other(reason)).into());
        }
        // `misfit` explains why some tasks do not fit this pool's workers. A workflow can start
        // several factories, and each task selects its factory by requesting a resource whose name
        // contains `OPTIONS_RESOURCE`. If that resource is the reason, the task is meant for
        // another factory, so do not warn.
        let is_for_other_factory = args.fit_tasks && pool_state.misfit.contains(OPTIONS_RESOURCE);
        Ok((!pool_state.misfit.is_empty() && !is_for_other_factory)
            .then(|| format!("no job is submitted for some tasks: {}", pool_state.misfit)))
    }

    /// Stops all workers and waits for them to exit.
    ///
    /// Batch jobs are cancelled. Local workers are stopped through a file lock instead: the factory
    /// holds an exclusive lock, and each worker waits for a shared lock on the same file. When the
    /// factory unlocks, the workers get their locks and shut down. They hold the locks until they
    /// exit, so locking the file again waits for the last worker.
    pub fn remove(mut self) -> Result<(), CommandError> {
        self.definition.desired =
            self.lock.as_ref().map_or(Desired::Removed, |_| Desired::RemovedWithoutJobs);
        self.dir.save_definition(&self.definition)?;
        self.lock.iter().try_for_each(File::unlock).map_err(SystemError)?;
        // Wait for the background thread to delete the pool.
        while self.dir.exists() {
            thread::sleep(POLL_INTERVAL);
        }
        self.should_stop.store(true, Ordering::Relaxed);
        Ok(self.lock.iter().try_for_each(File::lock).map_err(SystemError)?)
    }
}

/// Serves the executable on a port of this host if pods need it, because a manager does not.
async fn with_program_server(
    system: &BatchSystem,
    manager: SocketAddr,
) -> Result<(BatchSystem, Tasks), CommandError> {
    let mut system = system.clone();
    let mut server = Tasks::new();
    if let BatchSystem::Kubernetes(settings) = &mut system
        && settings.program.is_none()
    {
        // Pods reach the manager, so use the address from which this host reaches it.
        let route = UdpSocket::bind(wildcard_address(0))
            .and_then(|socket| socket.connect(manager).and_then(|()| socket.local_addr()));
        let host = route.map_err(SystemError)?.ip().to_canonical();
        let listener = TcpListener::bind((host, 0)).await.map_err(SystemError)?;
        let url = format!("http://{}{PROGRAM_PATH}", listener.local_addr().map_err(SystemError)?);
        settings.program = Some(ProgramUrl { url, sha256: program_sha256()? });
        server.spawn("executable for pods", serve_program(listener));
    }
    Ok((system, server))
}

/// Adds the settings that are specific to a local pool.
fn add_local_settings(
    mut pool: Definition,
    args: &WorkQueueFactoryArgs,
    scratch: &Path,
    task_count: u64,
) -> Definition {
    if pool.system != BatchSystem::Local {
        return pool;
    }
    if args.sizes.cores == 0 {
        pool.cores_milli = Some(muster_host::machine::cores().saturating_mul(1_000));
    }
    if let Some(tasks_per_worker) =
        args.sizes.tasks_per_worker.filter(|tasks_per_worker| *tasks_per_worker > 0)
    {
        let needed_workers =
            u32::try_from(task_count.div_ceil(tasks_per_worker)).unwrap_or(u32::MAX);
        pool.max_workers = needed_workers.clamp(pool.min_workers, pool.max_workers);
    }
    // Start workers in the current directory, because the wrapper and log paths may be relative.
    let current_dir = quote(&std::env::current_dir().unwrap_or_default().to_string_lossy());
    let log =
        args.debug_file.as_ref().map(|path| format!("2>> {}", quote(&path.to_string_lossy())));
    pool.wrap = Some(format!(
        "cd {current_dir}; {} {}",
        log.unwrap_or_default(),
        pool.wrap.unwrap_or_default()
    ));
    pool.worker_options = vec![
        format!("--while-locked={}", scratch.join(LOCK_FILE).display()),
        format!("--state-below={}", scratch.display()),
    ];
    pool.environment = args.env.iter().cloned().collect();
    (pool.prolog, pool.idle_ms, pool.backlog) = (None, LOCAL_IDLE_MS, pool.max_workers);
    pool
}

/// Translates the factory's options into a pool definition.
fn definition(args: &WorkQueueFactoryArgs, system: BatchSystem, id: &str) -> Definition {
    let sizes = &args.sizes;
    let count = |workers: u64| u32::try_from(workers).unwrap_or(u32::MAX);
    // The options of a Kubernetes pool have gone into `system`.
    let is_kubernetes = matches!(system, BatchSystem::Kubernetes(_));
    let mut options = if is_kubernetes { Vec::new() } else { args.batch_words() };
    if system == BatchSystem::HtCondor && !args.condor_requirements.is_empty() {
        options.extend([
            "-append".to_owned(),
            format!("requirements = ({})", args.condor_requirements.join(") && (")),
        ]);
    }
    let exports = Vec::from_iter(
        args.env.iter().map(|(name, value)| format!("export {name}={}", quote(value))),
    );
    // With `fit_tasks`, each batch job is sized for the one task that it will run.
    let default_idle_s = match (args.fit_tasks, is_kubernetes) {
        (true, _) => FITTED_IDLE_S,
        (false, true) => system.default_idle_ms() / 1_000,
        (false, false) => IDLE_S,
    };
    Definition {
        min_workers: count(sizes.min_workers.min(sizes.max_workers)),
        max_workers: count(sizes.max_workers),
        backlog: count(if sizes.workers_per_cycle == 0 {
            sizes.max_workers
        } else {
            sizes.workers_per_cycle
        }),
        idle_ms: sizes.timeout.unwrap_or(default_idle_s).max(1).saturating_mul(1_000),
        asks_for_time: args.fit_tasks,
        cores_milli: (!args.fit_tasks).then(|| count(sizes.cores.max(1)).saturating_mul(1_000)),
        memory_bytes: sizes.memory.map(|memory| memory << 20),
        disk_bytes: sizes.disk.map(|disk| disk << 20),
        gpus: sizes.gpus.map(count),
        features: args.feature.clone(),
        protection: args.trust.iter().map(|person| format!("--trust={person}")).collect(),
        counted: args.resource.iter().cloned().collect(),
        prolog: (!exports.is_empty()).then(|| exports.join("\n")),
        wrap: args.wrapper.clone(),
        options,
        environment: if is_kubernetes { pool_variables(&system) } else { BTreeMap::new() },
        ..Definition::new("factory", id, system)
    }
}

/// Returns the address at which compute nodes reach the manager. A loopback address is replaced
/// with this host's external address, provided that the manager answers at the external address.
async fn address_for_nodes(address: SocketAddr, keys: &Path) -> SocketAddr {
    let wildcard = wildcard_address(address.port());
    let advertised = advertised_addresses(wildcard, &[]).into_iter().next();
    let Some(external) = advertised.and_then(|advertised| advertised.parse().ok()) else {
        return address;
    };
    if address.ip().is_loopback() && connect(external, Role::Master, keys).await.is_ok() {
        external
    } else {
        address
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOCK_FILE: &str = "running";
/// Idle timeout of local workers. It is short because they restart quickly.
const LOCAL_IDLE_MS: u64 = 10_000;
/// Default idle timeout, the same as in Work Queue.
const IDLE_S: u64 = 900;
/// Idle timeout of a worker sized for one task. It is short so that jobs of other sizes can start.
const FITTED_IDLE_S: u64 = 20;
