//! Runs a real master and real foremen with thousands of workers, for scaling benchmarks. To fit on
//! one host, the workers share a few processes.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_node::driver::waiting_workers;
use muster_node::runtime::SystemError;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role, Span};
use muster_session::{Client, ClientOptions, Relocation, ShareDir};
use muster_store::{ContentStore, Durability};
use muster_transfer::StoreHandle;
use muster_transport::endpoint::SIMULATED_HOST;
use muster_transport::identity::Authority;
use rustix::process::{Pid, Resource, getrlimit, setpriority_process, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;
use tokio::time::sleep;

use super::bench_commands::{BenchCommands, BenchDaemon};
use super::cpu_time::{resident_bytes_of, seconds_of, threads_of};

/// The processes of a benchmark. Dropping it kills them.
pub struct ManyWorkers {
    commands: BenchCommands,
    /// The master, and then the foremen.
    parents: Vec<ParentProcess>,
    worker_processes: Vec<BenchDaemon>,
    /// The connection to the master.
    pub client: Client,
    /// The busy thread started by `slow_master_down` runs until this is dropped.
    busy_thread_guard: Arc<()>,
    _dir: TempDir,
}

struct ParentProcess {
    daemon: BenchDaemon,
    command_line: String,
    address: SocketAddr,
    /// Number of workers below this process, at any depth.
    workers: u32,
}

/// One value per role: the master, all foremen together, and all workers together.
pub type ByRole = [f64; 3];

impl ManyWorkers {
    /// Starts a master and foremen in a new directory below `dir`.
    pub async fn start(dir: &Path, foremen: u32) -> Result<ManyWorkers, CommandError> {
        let dir = tempfile::tempdir_in(dir).map_err(SystemError)?;
        let commands = BenchCommands::new(dir.path()).map_err(SystemError)?;
        let start = |arguments: &str| {
            let command_line = format!("{arguments} --keys {KEYS} --share none");
            let (daemon, address) =
                commands.listen(&command_line, (SIMULATED_HOST, 0).into()).map_err(SystemError)?;
            Ok::<_, SystemError>(ParentProcess { daemon, command_line, address, workers: 0 })
        };
        let mut parents = vec![start("master --project bench")?];
        let master = parents[0].address;
        for number in 1..=foremen {
            parents.push(start(&format!("foreman --site site{number} --parent {master}"))?);
        }
        let client = connect(&commands, master, Role::Master).await?;
        Ok(ManyWorkers {
            commands,
            parents,
            worker_processes: Vec::new(),
            client,
            busy_thread_guard: Arc::default(),
            _dir: dir,
        })
    }

    /// Returns the working directory of the processes.
    pub fn dir(&self) -> &Path {
        self.commands.work()
    }

    /// Starts the workers, spread evenly over the foremen. Returns the seconds until all are
    /// connected.
    pub async fn start_workers(&mut self, count: u32) -> Result<f64, CommandError> {
        let clock = Clock::start();
        let foremen = self.parents.len() as u32 - 1;
        // Keep each process within the file descriptor limit. A worker needs two sockets, and a
        // third while it tries TCP.
        let workers_per_process = (getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX) / 4)
            .clamp(1, WORKERS_PER_PROCESS_MAX) as u32;
        // Without foremen, all workers connect to the master, which has index 0.
        for site in foremen.min(1)..=foremen {
            let parent = &mut self.parents[site as usize];
            // Divide evenly. For example, with 10 workers and 3 foremen, sites 1 to 3 get 4, 3 and
            // 3 workers.
            parent.workers = (count + foremen - site) / foremen.max(1);
            for first_worker in (0..parent.workers).step_by(workers_per_process as usize) {
                let command_line = format!(
                    "bench workers {} site{site} {first_worker} {}",
                    parent.address,
                    workers_per_process.min(parent.workers - first_worker)
                );
                self.worker_processes
                    .push(self.commands.start(&command_line).map_err(SystemError)?);
                sleep(START_INTERVAL * workers_per_process.min(parent.workers - first_worker))
                    .await;
            }
        }
        self.parents[0].workers = count;
        self.await_workers(0, clock).await
    }

    /// Kills and restarts the master (index 0) or a foreman. Returns the seconds until all its
    /// workers have reconnected.
    pub async fn restart(&mut self, parent_index: usize) -> Result<f64, CommandError> {
        let parent = &mut self.parents[parent_index];
        parent.daemon.kill();
        let clock = Clock::start();
        (parent.daemon, _) =
            self.commands.listen(&parent.command_line, parent.address).map_err(SystemError)?;
        self.await_workers(parent_index, clock).await
    }

    async fn await_workers(
        &mut self,
        parent_index: usize,
        clock: Clock,
    ) -> Result<f64, CommandError> {
        let ParentProcess { address, workers, .. } = self.parents[parent_index];
        let client = connect(
            &self.commands,
            address,
            if parent_index == 0 { Role::Master } else { Role::Foreman },
        )
        .await?;
        loop {
            let activity = client.status().await?.activity.unwrap_or_default();
            // Each worker has one core, so counting cores counts workers.
            let connected_workers =
                activity.sites.iter().map(|site| site.cores_milli / 1_000).sum::<u64>();
            let waited = Span(clock.now().0);
            if connected_workers >= workers.into() {
                client.close().await;
                return Ok(waited.as_secs_f64());
            }
            if waited > CONNECT_TIME_MAX
                || self.worker_processes.iter_mut().any(BenchDaemon::has_ended)
            {
                let text = format!(
                    "only {connected_workers} of {workers} workers have connected after {waited}; this host needs fewer workers"
                );
                return Err(SystemError(io::Error::other(text)).into());
            }
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// Returns the CPU seconds used so far.
    pub fn cpu_seconds(&self) -> ByRole {
        self.process_ids().map(|pids| pids.into_iter().map(seconds_of).sum())
    }

    /// Returns the resident memory.
    pub fn resident_bytes(&self) -> ByRole {
        self.process_ids().map(|pids| pids.into_iter().map(resident_bytes_of).sum())
    }

    fn process_ids(&self) -> [Vec<u32>; 3] {
        let ids =
            |parents: &[ParentProcess]| parents.iter().map(|parent| parent.daemon.id()).collect();
        [
            ids(&self.parents[..1]),
            ids(&self.parents[1..]),
            self.worker_processes.iter().map(BenchDaemon::id).collect(),
        ]
    }

    /// Limits the master to a small share of one core, as on a busy head node, by making it compete
    /// with a spinning thread. The master then saturates long before the worker processes, which
    /// get the other cores.
    pub fn slow_master_down(&self) -> io::Result<()> {
        let mut other_cores = sched_getaffinity(None)?;
        let mut master_core = CpuSet::new();
        let core = (0..CpuSet::MAX_CPU).find(|cpu| other_cores.is_set(*cpu)).unwrap_or(0);
        master_core.set(core);
        if other_cores.count() > 1 {
            other_cores.unset(core);
        }
        // Role 0 is the master.
        for (role, pids) in self.process_ids().into_iter().enumerate() {
            for thread in
                pids.into_iter().flat_map(threads_of).map(|thread| Pid::from_raw(thread.tid))
            {
                // Ignore errors, because the thread may have exited.
                sched_setaffinity(thread, if role == 0 { &master_core } else { &other_cores }).ok();
                if role == 0 {
                    setpriority_process(
                        thread,
                        rustix::process::getpriority_process(None)? + SLOW_NICENESS,
                    )
                    .ok();
                }
            }
        }
        let guard = Arc::downgrade(&self.busy_thread_guard);
        let busy_loop = move || {
            sched_setaffinity(None, &master_core).ok();
            while guard.strong_count() > 0 {
                std::hint::spin_loop();
            }
        };
        std::thread::Builder::new().spawn(busy_loop).map(drop)
    }
}

impl Drop for ManyWorkers {
    fn drop(&mut self) {
        let parents = self.parents.iter_mut().map(|parent| &mut parent.daemon);
        self.worker_processes.iter_mut().chain(parents).for_each(BenchDaemon::kill);
    }
}

async fn connect(
    commands: &BenchCommands,
    address: SocketAddr,
    role: Role,
) -> Result<Client, CommandError> {
    let user = Peer { role: Role::User, site: "home".to_owned(), name: "bench".to_owned() };
    let options = ClientOptions {
        durability: Durability::Unsynced,
        role,
        address,
        project: None,
        relocation: Relocation::None,
        credentials: Arc::new(
            Authority::open_or_create(&commands.work().join(KEYS))?.issue(&user)?,
        ),
        reconnect_timeout: Duration::from_micros(CONNECT_TIME_MAX.0),
        share_dir: ShareDir::Path(commands.work().join("unshared")),
    };
    Ok(Client::connect(options).await?)
}

/// Options of `bench workers`, which runs many workers in one process.
#[derive(Args, Debug)]
pub struct WorkersArgs {
    /// Address of the workers' parent
    parent: SocketAddr,
    /// Site of the workers
    site: String,
    /// Number of the first worker
    first: u32,
    /// Number of workers
    count: u32,
}

/// Runs workers until the process is killed.
pub fn run_workers(args: &WorkersArgs) -> Result<(), CommandError> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).map_err(|errno| SystemError(errno.into()))?;
    rustix::process::nice(WORKER_NICENESS).map_err(|errno| SystemError(errno.into()))?;
    muster_host::memory::return_large_buffers();
    let authority = Authority::open_or_create(Path::new(KEYS))?;
    let store = ContentStore::open(Path::new(&format!("{}-{}", args.site, args.first)))
        .map_err(|error| SystemError(error.into()))?;
    let store = StoreHandle::start(Arc::new(store.with_durability(Durability::Unsynced)))
        .map_err(SystemError)?;
    runtime()?.block_on(async {
        let mut workers = Tasks::new();
        for number in (args.first..).take(args.count as usize) {
            let peer =
                Peer { role: Role::Worker, site: args.site.clone(), name: format!("w{number}") };
            waiting_workers::start(
                &mut workers,
                authority.issue(&peer)?,
                args.parent,
                store.clone(),
            );
            sleep(START_INTERVAL).await;
        }
        workers.join().await;
        Ok(())
    })
}

/// The key directory, relative to the commands' working directory.
const KEYS: &str = "keys";
/// Workers are split over processes, because thousands in one thread would time out when they all
/// connect at once.
const WORKERS_PER_PROCESS_MAX: u64 = 500;
/// Lowers the workers' priority, because real workers do not compete for their parent's CPU.
const WORKER_NICENESS: i32 = 10;
/// Delay between worker starts. No real batch system starts workers faster.
const START_INTERVAL: Duration = Duration::from_millis(4);
const CONNECT_TIME_MAX: Span = Span::secs(300);
/// Niceness added to the master. Competing with one busy thread, each master thread then gets a
/// twentieth of a core.
const SLOW_NICENESS: i32 = 13;
