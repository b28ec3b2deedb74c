//! `work_queue_factory`: starts workers for one manager (Work Queue's term for a master) on demand,
//! on this host or as batch jobs.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser as _};
use muster_deploy::options::kubernetes::KubernetesOptions;
use muster_deploy::options::program::ProgramOptions;
use muster_host::clock::Clock;
use muster_node::daemon::DaemonError;
use muster_plan::arguments::QuotedWords;
use muster_plan::task_options::values::parse_resource;
use muster_pool::BatchSystem;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_session::FileError;
use muster_session::connect::find_master::CONNECT_TIMEOUT;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;

use super::factory_file::apply_file;
use super::pool::FactoryPool;
use super::worker::WorkerOffer;
use super::{ManagerArgs, exit_with_parent, exit_with_usage};
use crate::runtime::{Interrupt, runtime};

/// Keep workers running with the options of `work_queue_factory`
#[derive(Args, Clone, Debug)]
#[command(version, disable_version_flag = true, args_override_self = true)]
pub struct WorkQueueFactoryArgs {
    #[command(flatten)]
    pub(super) manager: ManagerArgs,
    /// Where workers run: local, slurm, sge, pbs, condor or k8s
    #[arg(short = 'T', long, value_name = "TYPE", default_value = "local")]
    batch_type: String,
    /// Options for the command that submits a job; for k8s, the Kubernetes options of `muster pool add`
    #[arg(short = 'B', long, value_name = "OPTIONS", allow_hyphen_values = true)]
    pub(super) batch_options: Option<QuotedWords>,
    #[command(flatten)]
    pub(super) sizes: FactorySizes,
    /// JSON or JX file whose options override the command line; you can edit it while the factory
    /// runs
    #[arg(short = 'C', long, value_name = "FILE")]
    pub(super) config_file: Option<PathBuf>,
    /// Where workers keep files while they run
    #[arg(short = 'S', long, value_name = "DIR")]
    pub(super) scratch_dir: Option<PathBuf>,
    /// Log file for the workers
    #[arg(short = 'o', long, value_name = "FILE")]
    pub(super) debug_file: Option<PathBuf>,
    /// Exit when standard input is closed.
    #[arg(long, hide = true)]
    pub(super) end_with_input: bool,
    /// Size each batch job for the task that it will run.
    #[arg(long, hide = true)]
    pub(super) fit_tasks: bool,
    /// Counted resource of each worker in a batch job.
    #[arg(long, hide = true, value_parser = parse_resource)]
    pub(super) resource: Vec<(String, u32)>,
    /// Set an environment variable for each worker; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    pub(super) env: Vec<(String, String)>,
    /// Feature of each worker; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) feature: Vec<String>,
    /// The people from `--trust` in the extra options.
    #[arg(skip)]
    pub(super) trust: Vec<String>,
    /// Options of each worker: --cores, --memory, --disk, --gpus and --feature
    #[arg(short = 'E', long, value_name = "OPTIONS", allow_hyphen_values = true)]
    pub(super) extra_options: Vec<QuotedWords>,
    /// Wrapper command for each worker
    #[arg(long, value_name = "COMMAND")]
    pub(super) wrapper: Option<String>,
    /// Requirements expression for HTCondor jobs
    #[arg(long, value_name = "EXPRESSION")]
    pub(super) condor_requirements: Vec<String>,
    /// Image of the pods. `--k8s-worker-image` takes precedence
    #[arg(long, value_name = "IMAGE")]
    k8s_image: Option<String>,
    /// Image in which workers and their tasks run
    #[arg(long, value_name = "IMAGE")]
    k8s_worker_image: Option<String>,
    /// Exit when the parent process exits
    #[arg(long)]
    parent_death: bool,
    /// HOST:PORT of the catalog
    #[arg(long, value_name = "ADDRESS", env = "MUSTER_CATALOG")]
    catalog: Option<String>,
    /// Debug options that are accepted for compatibility and ignored.
    #[arg(short = 'd', long = "debug", alias = "debug-file-size", short_alias = 'O', hide = true)]
    _ignored: Vec<String>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'F', long = "foremen-name", allow_hyphen_values = true, hide = true,
        aliases = ["worker-binary", "wrapper-input", "amazon-config"])]
    without_effect: Vec<String>,
    /// Flags that are ignored, because the number of workers always follows demand and connections
    /// are always encrypted.
    #[arg(short = 'c', long = "capacity", action = clap::ArgAction::Count, hide = true,
        aliases = ["autosize", "ssl", "disable-afs-check", "run-factory-as-manager", "run-factory-as-master"])]
    _ignored_flags: u8,
}

/// Options that the configuration file can change while the factory runs.
#[derive(Args, Clone, Debug)]
pub(super) struct FactorySizes {
    /// Minimum number of workers
    #[arg(short = 'w', long, value_name = "N", default_value_t = 5)]
    pub(super) min_workers: u64,
    /// Maximum number of workers
    #[arg(short = 'W', long, value_name = "N", default_value_t = 100)]
    pub(super) max_workers: u64,
    /// Initial limit on the number of jobs waiting in the batch queue; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(super) workers_per_cycle: u64,
    /// CPU cores per worker
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) cores: u64,
    /// Memory of each worker
    #[arg(long, value_name = "MB")]
    pub(super) memory: Option<u64>,
    /// Disk space per worker
    #[arg(long, value_name = "MB")]
    pub(super) disk: Option<u64>,
    /// GPUs of each worker
    #[arg(long, value_name = "N")]
    pub(super) gpus: Option<u64>,
    /// Start one local worker for this many tasks [default: as many as fit]
    #[arg(long, value_name = "N")]
    pub(super) tasks_per_worker: Option<u64>,
    /// Stop a worker in a batch job after this many idle seconds [default: 900]
    #[arg(short = 't', long, value_name = "SECONDS")]
    pub(super) timeout: Option<u64>,
    /// Exit after this many seconds without tasks
    #[arg(long, value_name = "SECONDS")]
    pub(super) factory_timeout: Option<f64>,
}

/// Runs workers until the factory is stopped or `--factory-timeout` passes without tasks.
pub fn factory(cli_args: &WorkQueueFactoryArgs) -> Result<ExitCode, CommandError> {
    let args = cli_args.with_config_file()?.unwrap_or_else(|message| exit_with_usage(&message));
    let system = args.system()?;
    if args.manager.address().is_none() && args.manager.name.is_none() {
        exit_with_usage("give HOST PORT, or the manager's name by -M");
    }
    if args.manager.address().is_none()
        && !args.manager.name.as_deref().is_some_and(muster_proto::peer::is_name)
    {
        exit_with_usage(
            "a factory serves one manager, so -M needs its exact name and not a pattern; to share workers between projects, use `muster up`",
        );
    }
    for value in &args.without_effect {
        eprintln!("muster: warning: the option with the value {value:?} has no effect");
    }
    if args.parent_death {
        exit_with_parent()?;
    }
    FactoryPool::check(&args, &system)?;
    let mut pool = None;
    let result = runtime()?.block_on(async {
        let mut interrupt = Interrupt::listen()?;
        tokio::select! {
            () = interrupt.received() => Ok(()),
            result = wait_for_stdin_eof(), if cli_args.end_with_input => result,
            result = run_control_loop(cli_args, args, &system, &mut pool) => result,
        }
    });
    pool.map_or(Ok(()), FactoryPool::remove)?;
    result.map(|()| ExitCode::Success)
}

/// What `--batch-options` may hold for Kubernetes.
#[derive(clap::Parser)]
#[command(name = "--batch-options", no_binary_name = true)]
struct PodOptions {
    #[command(flatten)]
    kubernetes: KubernetesOptions,
    #[command(flatten)]
    program: ProgramOptions,
}

impl WorkQueueFactoryArgs {
    fn system(&self) -> Result<BatchSystem, CommandError> {
        let image = self.k8s_worker_image.clone().or_else(|| self.k8s_image.clone());
        if !matches!(&*self.batch_type, "k8s" | "kubernetes") {
            image.inspect(|image| {
                eprintln!("muster: warning: the option with the value {image:?} has no effect")
            });
            return Ok(BatchSystem::named(&self.batch_type).unwrap_or_else(|| {
                exit_with_usage("-T must be local, slurm, sge, pbs, condor or k8s; `muster pool add command` covers other systems")
            }));
        }
        let PodOptions { mut kubernetes, program } = PodOptions::parse_from(self.batch_words());
        kubernetes.image = kubernetes.image.or(image);
        if kubernetes.image.is_none() {
            exit_with_usage("-T k8s needs --k8s-image, an image with your tasks' software");
        }
        kubernetes.system(program.url()?, &[])
    }

    /// Returns the arguments in `--batch-options`.
    pub(super) fn batch_words(&self) -> Vec<String> {
        self.batch_options.clone().unwrap_or_default().words
    }

    /// Returns the options merged with the current configuration file. The outer error means that
    /// the file is unreadable, and the inner error describes invalid contents.
    fn with_config_file(&self) -> Result<Result<WorkQueueFactoryArgs, String>, FileError> {
        let Some(path) = &self.config_file else {
            return Ok(Ok(self.clone().with_extra_options()));
        };
        let contents = fs::read(path).map_err(|source| FileError::new(path, source))?;
        Ok(apply_file(self, path, &contents).map(Self::with_extra_options))
    }

    /// Merges `--extra-options` into the options. They are parsed instead of passed through,
    /// because the pool must know its workers' resources.
    fn with_extra_options(mut self) -> WorkQueueFactoryArgs {
        let arguments = self.extra_options.iter().flat_map(|options| options.words.clone());
        let arguments: Vec<String> = arguments.collect();
        // Parse each option with its values separately, so that an unknown option can be skipped.
        for option in arguments.chunk_by(|_, next| !next.starts_with('-')) {
            let Ok(resources) =
                WorkerOffer::try_parse_from([&String::new()].into_iter().chain(option))
            else {
                self.without_effect.push(option.join(" "));
                continue;
            };
            let sizes = &mut self.sizes;
            sizes.cores = resources.cores.map_or(sizes.cores, u64::from);
            sizes.memory = resources.memory.filter(|size| *size > 0).or(sizes.memory);
            sizes.disk = resources.disk.filter(|size| *size > 0).or(sizes.disk);
            sizes.gpus = resources.gpus.and_then(|gpus| u64::try_from(gpus).ok()).or(sizes.gpus);
            self.feature.extend(resources.features);
            self.trust.extend(resources.trust);
        }
        self
    }
}

/// Polls the configuration file and the manager, and replaces the pool if the manager's address
/// changes. `args` is `cli_args` merged with the latest valid configuration file.
async fn run_control_loop(
    cli_args: &WorkQueueFactoryArgs,
    mut args: WorkQueueFactoryArgs,
    system: &BatchSystem,
    pool: &mut Option<FactoryPool>,
) -> Result<(), CommandError> {
    let clock = Clock::start();
    let mut reported_problems = Vec::new();
    let mut last_busy_at = clock.now();
    while args.sizes.factory_timeout.is_none_or(|timeout| {
        timeout == 0.0 || clock.now().since(last_busy_at).as_secs_f64() < timeout
    }) {
        let mut problems = Vec::new();
        match cli_args.with_config_file().unwrap_or_else(|error| Err(error.to_string())) {
            Ok(changed) => args = changed,
            Err(problem) => problems.push(format!("{problem}; keeping the earlier settings")),
        }
        match query_manager(&args).await {
            Ok((address, task_count)) => {
                pool.take_if(|pool| pool.manager != address).map_or(Ok(()), FactoryPool::remove)?;
                match pool {
                    Some(pool) => problems.extend(pool.update(&args, task_count)?),
                    None => {
                        *pool = Some(FactoryPool::start(&args, system, address, task_count).await?)
                    }
                }
                if task_count > 0 {
                    last_busy_at = clock.now();
                }
            }
            Err(error) => problems.push(format!("{error}; retrying every second")),
        }
        for problem in problems.iter().filter(|problem| !reported_problems.contains(*problem)) {
            eprintln!("muster: {}", escape_control(problem));
        }
        reported_problems = problems;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    eprintln!("muster: the factory exits, because there were no tasks within --factory-timeout");
    Ok(())
}

/// Returns the manager's current address and its number of unfinished tasks.
async fn query_manager(args: &WorkQueueFactoryArgs) -> Result<(SocketAddr, u64), CommandError> {
    let mut location = args.manager.location(None)?;
    // Use `--catalog` only if the manager cannot be found without it. In an old launch script, the
    // option may still name Work Queue's catalog server instead of Muster's.
    if location.address().await.is_err() {
        location.catalog = args
            .catalog
            .as_deref()
            .filter(|list| !list.is_empty())
            .map(|list| list.split(',').map(str::to_owned).collect());
    }
    let address = location.address().await?;
    let client = location.connect(CONNECT_TIMEOUT).await?;
    let tasks = client.status().await?.tasks;
    client.close().await;
    Ok((address, tasks.waiting + tasks.leased))
}

fn parse_variable(text: &str) -> Result<(String, String), &'static str> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let variable = text.split_once('=').filter(|(name, _)| is_name(name));
    variable.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}

/// Waits until the parent process closes the pipe on standard input.
async fn wait_for_stdin_eof() -> Result<(), CommandError> {
    let input = io::stdin().as_fd().try_clone_to_owned();
    let input = input.and_then(Receiver::from_owned_fd);
    let mut input = input.map_err(DaemonError::System)?;
    // A read error is treated as EOF.
    input.read_exact(&mut [0]).await.ok();
    Ok(())
}

/// Interval between checks of how many workers are needed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
