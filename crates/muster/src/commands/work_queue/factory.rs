//! `work_queue_factory`: keeps workers running, as many as there are tasks for: on this host, or in jobs of a batch system.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::Args;
use muster_frontend::FileError;
use muster_frontend::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_frontend::describe::arguments::plain_text;
use muster_frontend::describe::task_options::values::parse_resource;
use muster_frontend::local::scratch::{Cleanup, Scratch};
use muster_node::daemon::DaemonError;
use muster_pool::BatchSystem;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::StatusReply;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;

use super::pool::keep_pool;
use super::status::workers;
use super::{ManagerArgs, exit_with_usage};
use crate::runtime::{Interrupt, runtime};

/// Keep workers running with the options of `work_queue_factory`
#[derive(Args, Clone, Debug)]
#[command(version, disable_version_flag = true)]
pub struct WorkQueueFactoryArgs {
    #[command(flatten)]
    pub(super) manager: ManagerArgs,
    /// Where workers run: local, slurm, sge, pbs or condor
    #[arg(short = 'T', long, value_name = "TYPE", default_value = "local")]
    batch_type: String,
    /// Options for the command that submits a job
    #[arg(short = 'B', long, value_name = "OPTIONS", allow_hyphen_values = true)]
    pub(super) batch_options: Option<String>,
    #[command(flatten)]
    sizes: FactorySizes,
    /// A JSON file with the same options, which count more; it may change meanwhile
    #[arg(short = 'C', long, value_name = "FILE")]
    pub(super) config_file: Option<PathBuf>,
    /// Where workers keep files while they run
    #[arg(short = 'S', long, value_name = "DIR")]
    pub(super) scratch_dir: Option<PathBuf>,
    /// Where messages of the workers go
    #[arg(short = 'o', long, value_name = "FILE")]
    debug_file: Option<PathBuf>,
    /// End with standard input.
    #[arg(long, hide = true)]
    pub(super) end_with_input: bool,
    /// Let each batch job ask for what its task needs.
    #[arg(long, hide = true)]
    pub(super) fit_tasks: bool,
    /// Counted resource of each worker in a batch job.
    #[arg(long, hide = true, value_parser = parse_resource)]
    pub(super) resource: Vec<(String, u32)>,
    /// Variable of each worker; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    pub(super) env: Vec<(String, String)>,
    /// Feature of each worker; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) feature: Vec<String>,
    /// Put this before the command of each worker
    #[arg(long, value_name = "COMMAND")]
    pub(super) wrapper: Option<String>,
    /// Requirements of the jobs of HTCondor
    #[arg(long, value_name = "EXPRESSION")]
    pub(super) condor_requirements: Vec<String>,
    /// End when the process that has started this one ends
    #[arg(long)]
    parent_death: bool,
    /// Options for debugging, and for the original's catalog.
    #[arg(short = 'd', long = "debug", aliases = ["catalog", "debug-file-size"], short_alias = 'O', hide = true)]
    _ignored: Vec<String>,
    /// Options without a meaning here.
    #[arg(short = 'E', long = "extra-options", short_alias = 'F', allow_hyphen_values = true, hide = true,
        aliases = ["foremen-name", "worker-binary", "wrapper-input", "amazon-config", "k8s-image", "k8s-worker-image"])]
    without_effect: Vec<String>,
    /// Options without a meaning here that take no value. Workers follow the tasks, and links are encrypted.
    #[arg(short = 'c', long = "capacity", action = clap::ArgAction::Count, hide = true,
        aliases = ["autosize", "ssl", "disable-afs-check", "run-factory-as-manager", "run-factory-as-master"])]
    _ignored_flags: u8,
}

/// The options that may change while it runs: the number and the size of the workers, and its end.
#[derive(Args, Clone, Debug)]
pub(super) struct FactorySizes {
    /// Workers at least
    #[arg(short = 'w', long, value_name = "N", default_value_t = 5)]
    pub(super) min_workers: u64,
    /// Workers at most
    #[arg(short = 'W', long, value_name = "N", default_value_t = 100)]
    pub(super) max_workers: u64,
    /// Workers that are started at once
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(super) workers_per_cycle: u64,
    /// Cores of each worker
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) cores: u64,
    /// Memory of each worker
    #[arg(long, value_name = "MB")]
    pub(super) memory: Option<u64>,
    /// Disk of each worker
    #[arg(long, value_name = "MB")]
    pub(super) disk: Option<u64>,
    /// GPUs of each worker
    #[arg(long, value_name = "N")]
    pub(super) gpus: Option<u64>,
    /// Tasks for which one worker on this host is started [default: 1]
    #[arg(long, value_name = "N")]
    tasks_per_worker: Option<u64>,
    /// Seconds without a task after which a worker in a batch job leaves [default: 900]
    #[arg(short = 't', long, value_name = "SECONDS")]
    pub(super) timeout: Option<u64>,
    /// End after so many seconds without tasks
    #[arg(long, value_name = "SECONDS")]
    pub(super) factory_timeout: Option<f64>,
}

impl FactorySizes {
    /// Takes the options that the file has now. One that is just being written is read the next time.
    pub(super) fn follow(&mut self, config_file: Option<&Path>) {
        let text = config_file.and_then(|path| fs::read(path).ok());
        if let Some(Ok(config)) = text.map(|text| serde_json::from_str(&plain_text(&text))) {
            self.apply(&config);
        }
    }

    /// Takes the options of a JSON file.
    fn apply(&mut self, config: &Value) {
        let number = |name: &str| config.get(name).and_then(Value::as_u64);
        for (name, size) in [
            ("min-workers", &mut self.min_workers),
            ("max-workers", &mut self.max_workers),
            ("workers-per-cycle", &mut self.workers_per_cycle),
            ("cores", &mut self.cores),
        ] {
            *size = number(name).unwrap_or(*size);
        }
        self.memory = number("memory").or(self.memory);
        self.disk = number("disk").or(self.disk);
        self.gpus = number("gpus").or(self.gpus);
        self.tasks_per_worker = number("tasks-per-worker").or(self.tasks_per_worker);
        self.timeout = number("timeout").or(self.timeout);
        let timeout = config.get("factory-timeout").and_then(Value::as_f64);
        self.factory_timeout = timeout.or(self.factory_timeout);
    }
}

/// Keeps workers until it is told to end, or there have been no tasks for long enough.
pub fn factory(args: &WorkQueueFactoryArgs) -> Result<ExitCode, CommandError> {
    let system = match args.batch_type.as_str() {
        "local" => None,
        "slurm" => Some(BatchSystem::Slurm),
        "pbs" => Some(BatchSystem::Pbs),
        "sge" | "uge" | "gridengine" => Some(BatchSystem::GridEngine),
        "condor" | "htcondor" => Some(BatchSystem::HtCondor),
        _ => exit_with_usage(
            "-T must be local, slurm, sge, pbs or condor; `muster pool add command` covers other \
             systems",
        ),
    };
    let (args, sizes) = &with_config(args)?;
    let sizes = sizes.clone();
    if let Some(value) = args.without_effect.first() {
        eprintln!("muster: warning: the option with the value {value:?} has no effect");
    }
    if args.parent_death {
        set_parent_process_death_signal(Some(Signal::TERM))
            .map_err(|error| DaemonError::System(error.into()))?;
    }
    if let Some(system) = system {
        return keep_pool(args, &sizes, system);
    }
    let base = args
        .scratch_dir
        .clone()
        .unwrap_or_else(env::temp_dir)
        .join(format!(
            "work-queue-factory-{}",
            rustix::process::geteuid().as_raw()
        ));
    let scratch =
        Scratch::create(&base, Cleanup::Remove).map_err(|source| FileError::new(&base, source))?;
    let mut factory = Factory {
        location: args.manager.location(None)?,
        keys: args.manager.keys()?,
        sizes,
        problem: String::new(),
        args: args.clone(),
        scratch,
        workers: BTreeMap::new(),
        started: 0,
    };
    let result = runtime()?.block_on(async {
        tokio::select! {
            result = factory.keep() => result,
            result = input_ended(), if args.end_with_input => result,
        }
    });
    factory.stop();
    result?;
    Ok(ExitCode::Success)
}

/// Returns the options with those of the configuration file.
fn with_config(
    args: &WorkQueueFactoryArgs,
) -> Result<(WorkQueueFactoryArgs, FactorySizes), FileError> {
    let (mut args, mut sizes) = (args.clone(), args.sizes.clone());
    if let Some(path) = &args.config_file {
        let text = fs::read(path).map_err(|source| FileError::new(path, source))?;
        let config: Value = serde_json::from_str(&plain_text(&text)).unwrap_or_else(|error| {
            exit_with_usage(&format!("{} is not valid JSON: {error}", path.display()))
        });
        sizes.apply(&config);
        let text = |name: &str| config[name].as_str().map(str::to_owned);
        args.manager.name = text("manager-name")
            .or_else(|| text("master-name"))
            .or(args.manager.name);
        args.condor_requirements.extend(text("condor-requirements"));
    }
    if args.manager.address().is_none() && args.manager.name.is_none() {
        exit_with_usage("give HOST PORT, or the manager's name by -M");
    }
    Ok((args, sizes))
}

fn parse_variable(text: &str) -> Result<(String, String), &'static str> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let variable = text.split_once('=').filter(|(name, _)| is_name(name));
    variable
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or("expected NAME=VALUE")
}

/// Waits until standard input, a pipe, is closed by the program that has started this one.
pub(super) async fn input_ended() -> Result<(), CommandError> {
    let input = io::stdin().as_fd().try_clone_to_owned();
    let input = input.and_then(Receiver::from_owned_fd);
    let mut input = input.map_err(DaemonError::System)?;
    // An error is an end, too.
    input.read_exact(&mut [0]).await.ok();
    Ok(())
}

struct Factory {
    location: MasterLocation,
    /// The directory of the manager's keys, if they are not the user's.
    keys: Option<String>,
    sizes: FactorySizes,
    /// The reason why the manager could not be asked, if that was so.
    problem: String,
    args: WorkQueueFactoryArgs,
    scratch: Scratch,
    /// Running workers by name.
    workers: BTreeMap<String, Child>,
    started: u64,
}

impl Factory {
    async fn keep(&mut self) -> Result<(), CommandError> {
        let mut interrupt = Interrupt::listen()?;
        let mut idle = Duration::ZERO;
        loop {
            self.workers
                .retain(|_, worker| matches!(worker.try_wait(), Ok(None)));
            // Without a manager, the least number of workers waits for it.
            let status = self.status().await;
            self.report_problem(status.as_ref().err());
            let status = status.ok();
            self.sizes.follow(self.args.config_file.as_deref());
            let tasks = status
                .as_ref()
                .map_or(0, |status| status.tasks.waiting + status.tasks.leased);
            let timeout = self.sizes.factory_timeout;
            if timeout.is_some_and(|timeout| idle.as_secs_f64() >= timeout) {
                return Ok(());
            }
            idle = match tasks {
                0 => idle + INTERVAL,
                _ => Duration::ZERO,
            };
            let wanted = tasks
                .div_ceil(self.sizes.tasks_per_worker.unwrap_or(1).max(1))
                .min(self.sizes.max_workers)
                .max(self.sizes.min_workers);
            self.adjust(wanted, status.as_ref()).await?;
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = interrupt.received() => return Ok(()),
            }
        }
    }

    /// Says once why the manager cannot be asked.
    fn report_problem(&mut self, error: Option<&CommandError>) {
        let problem = error.map(ToString::to_string).unwrap_or_default();
        if !problem.is_empty() && problem != self.problem {
            eprintln!("muster: {problem}; retrying every second");
        }
        self.problem = problem;
    }

    async fn status(&self) -> Result<StatusReply, CommandError> {
        let client = self.location.connect(CONNECT_TIMEOUT).await?;
        let status = client.status().await?;
        client.close().await;
        Ok(status)
    }

    /// Starts workers, or ends idle ones.
    async fn adjust(
        &mut self,
        wanted: u64,
        status: Option<&StatusReply>,
    ) -> Result<(), CommandError> {
        let running = self.workers.len() as u64;
        let missing = wanted
            .saturating_sub(running)
            .min(self.sizes.workers_per_cycle);
        if missing > 0
            && let Ok(address) = self.location.address().await
        {
            for _ in 0..missing {
                self.start_worker(&address.to_string())?;
            }
        }
        let links = status.into_iter().flat_map(workers);
        let idle = links
            .filter(|link| link.leased == 0)
            .map(|link| &link.peer.name);
        let surplus = running.saturating_sub(wanted) as usize;
        for worker in idle.filter_map(|name| self.workers.get(name)).take(surplus) {
            ask_to_exit(worker);
        }
        Ok(())
    }

    fn start_worker(&mut self, address: &str) -> Result<(), CommandError> {
        self.started += 1;
        let name = format!("factory-{}", self.started);
        let program = env::current_exe().map_err(DaemonError::System)?;
        let mut command = Command::new(&program);
        command.arg0("muster");
        if let Some(wrapper) = &self.args.wrapper {
            command = Command::new("/bin/sh");
            command
                .args(["-c", &format!("exec {wrapper} \"$@\""), "sh"])
                .arg(program);
        }
        command.envs(self.args.env.iter().cloned());
        command.args(["worker", address, "--with-parent", "--name", &name]);
        command
            .arg("--state-dir")
            .arg(self.scratch.path().join(&name));
        command.arg(format!("--cores={}", self.sizes.cores));
        command.args(
            self.args
                .feature
                .iter()
                .map(|name| format!("--feature={name}")),
        );
        command.args(self.keys.iter().map(|keys| format!("--keys={keys}")));
        command.args(
            self.sizes
                .memory
                .map(|memory| format!("--memory={memory}MB")),
        );
        command.args(self.sizes.disk.map(|disk| format!("--disk={disk}MB")));
        command.args(self.sizes.gpus.map(|gpus| format!("--gpus={gpus}")));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(match &self.args.debug_file {
            Some(path) => {
                let file = File::options().create(true).append(true).open(path);
                Stdio::from(file.map_err(|source| FileError::new(path, source))?)
            }
            None => Stdio::null(),
        });
        let child = command.spawn().map_err(DaemonError::System)?;
        self.workers.insert(name, child);
        Ok(())
    }

    /// Ends all workers.
    fn stop(&mut self) {
        for worker in self.workers.values() {
            ask_to_exit(worker);
        }
        for worker in self.workers.values_mut() {
            // It exits in bounded time.
            worker.wait().ok();
        }
    }
}

fn ask_to_exit(worker: &Child) {
    if let Some(pid) = Pid::from_raw(worker.id().cast_signed()) {
        // It may have exited.
        kill_process(pid, Signal::TERM).ok();
    }
}

/// Time between two looks at how many workers are needed.
const INTERVAL: Duration = Duration::from_secs(1);
