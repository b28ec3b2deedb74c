//! `work_queue_worker`: translates Work Queue's worker options and runs `muster worker`.

use std::env;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Args, Parser};
use muster_node::daemon::DaemonError;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;

use super::{ManagerArgs, exit_with_parent, exit_with_usage};
use crate::args::values::{parse_name, parse_span};

/// Run a worker with the options of `work_queue_worker`
#[derive(Args, Debug)]
#[command(version, disable_version_flag = true)]
pub struct WorkQueueWorkerArgs {
    #[command(flatten)]
    manager: ManagerArgs,
    /// HOST:PORT of the catalog
    #[arg(short = 'C', long, value_name = "ADDRESS")]
    catalog: Option<String>,
    /// Exit after being idle for this long, in seconds or with a unit such as 24h; 0 means never
    #[arg(
        short = 't',
        long = "timeout",
        alias = "idle-timeout",
        value_name = "TIME",
        default_value = "900",
        value_parser = parse_timeout
    )]
    idle_timeout: Span,
    /// Exit within this time, and accept no task that would run longer
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    wall_time: Option<Span>,
    /// Exit after this time without a manager
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    connect_timeout: Option<Span>,
    /// Exit when the first manager disconnects
    #[arg(long)]
    single_shot: bool,
    /// Exit when the parent process exits
    #[arg(long)]
    parent_death: bool,
    #[command(flatten)]
    offer: WorkerOffer,
    /// A program that runs the tasks of RemoteTask
    #[arg(long, value_name = "PROGRAM")]
    coprocess: Option<PathBuf>,
    /// Directory for the worker's temporary files
    #[arg(short = 's', long, value_name = "DIR")]
    workdir: Option<PathBuf>,
    /// Log file
    #[arg(short = 'o', long, value_name = "FILE")]
    debug_file: Option<PathBuf>,
    /// Not supported; use `muster foreman`
    #[arg(
        short = 'f',
        long,
        alias = "foreman-name",
        value_name = "NAME", num_args = 0..=1, default_missing_value = "",
        hide = true
    )]
    foreman: Option<String>,
    /// Options that are accepted for compatibility and ignored.
    #[arg(
        short = 'd',
        long = "debug",
        short_aliases = ['b', 'i', 'w', 'z', 'A', 'O'],
        aliases = [
            "backoff", "min-backoff", "max-backoff", "tcp-window-size", "disk-threshold", "memory-threshold", "arch", "os",
            "tcp-port", "volatility", "connection-mode", "tls-sni", "docker", "doc", "coprocess-cores", "coprocess-disk",
            "coprocess-memory", "coprocess-gpus",
        ],
        hide = true
    )]
    _ignored: Vec<String>,
    /// Flags that are accepted for compatibility and ignored.
    #[arg(
        short = 'a',
        long = "advertise",
        aliases = [
            "disable-symlinks", "ssl", "idle-timeout-disable", "keep-files", "catalog-update",
        ],
        action = clap::ArgAction::Count,
        hide = true
    )]
    _ignored_flags: u8,
}

// Resource options, which `work_queue_factory` also accepts in `--extra-options`.
#[derive(Parser, Debug)]
#[command(args_override_self = true)]
pub(super) struct WorkerOffer {
    /// CPU cores to use [default: all]
    #[arg(long, value_name = "N", value_parser = parse_cores)]
    pub cores: Option<u32>,
    /// Memory to use
    #[arg(long, value_name = "MB")]
    pub memory: Option<u64>,
    /// Disk space to use
    #[arg(long, value_name = "MB")]
    pub disk: Option<u64>,
    /// GPUs to use
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub gpus: Option<i32>,
    /// Take tasks that need this feature; may be repeated
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name)]
    pub features: Vec<String>,
    /// Do not confine this person's tasks; may be repeated. On an invited host, give `owner`
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub trust: Vec<String>,
}

/// Replaces this process with `muster worker`. Returns only on failure.
pub fn worker(args: &WorkQueueWorkerArgs) -> Result<ExitCode, CommandError> {
    if args.foreman.is_some() {
        exit_with_usage("start a foreman with: muster foreman --parent HOST:PORT --site NAME");
    }
    let mut command = Command::new(env::current_exe().map_err(DaemonError::System)?);
    // Set `argv[0]`, because the name `work_queue_worker` would select this command again.
    command.arg0("muster").arg("worker").args(manager_arguments(args));
    if let Some(keys) = args.manager.keys()? {
        command.args(["--keys", &keys]);
    }
    let size_option = |option: &str, value: Option<u64>, unit: &str| {
        value.map(|value| [format!("--{option}"), format!("{value}{unit}")])
    };
    let sizes = [
        size_option("cores", args.offer.cores.filter(|cores| *cores > 0).map(u64::from), ""),
        size_option("memory", args.offer.memory.filter(|size| *size > 0), "M"),
        size_option("disk", args.offer.disk.filter(|size| *size > 0), "M"),
        size_option("gpus", args.offer.gpus.and_then(|gpus| u64::try_from(gpus).ok()), ""),
    ];
    command.args(sizes.into_iter().flatten().flatten());
    args.offer.features.iter().for_each(|feature| {
        command.args(["--feature", feature]);
    });
    command.args(args.offer.trust.iter().map(|person| format!("--trust={person}")));
    let times = [
        ("idle-timeout", Some(args.idle_timeout)),
        ("parent-timeout", args.connect_timeout),
        ("time-limit", args.wall_time),
    ];
    for (option, time) in times {
        if let Some(time) = time.filter(|time| *time > Span::ZERO) {
            command.arg(format!("--{option}={}us", time.0));
        }
    }
    command.args(args.single_shot.then_some("--single-shot"));
    if args.parent_death {
        exit_with_parent()?;
    }
    if let Some(dir) = &args.workdir {
        command.arg("--state-below").arg(dir);
    }
    if let Some(program) = &args.coprocess {
        // Prefer a program in the current directory, and otherwise leave the lookup to `PATH`.
        let program = program.canonicalize().unwrap_or_else(|_| program.clone());
        command.args(["--inherit-environment", "--feature=coprocess"]);
        command.env("WORK_QUEUE_COPROCESS", program);
    }
    if let Some(path) = &args.debug_file {
        command.stderr(open_log(path)?);
    }
    Err(DaemonError::System(command.exec()).into())
}

/// Returns the arguments that tell the worker where to find its manager.
fn manager_arguments(args: &WorkQueueWorkerArgs) -> Vec<String> {
    if let Some(address) = args.manager.address() {
        return vec![address.replace(';', ",")];
    }
    let Some(name) = &args.manager.name else {
        exit_with_usage("give HOST PORT, or the manager's name by -M");
    };
    let catalog = args.catalog.clone().or_else(|| env::var("MUSTER_CATALOG").ok());
    if let Some(catalog) =
        catalog.filter(|catalog| !catalog.is_empty() && !detect_work_queue_catalog(catalog))
    {
        let arguments = ["--catalog", &catalog, "--project", name];
        return arguments.map(str::to_owned).into();
    }
    if !muster_proto::peer::is_name(name) {
        exit_with_usage(
            "a pattern as the manager's name needs a Muster catalog: pass -C, or the exact name",
        );
    }
    vec![format!("--manager-name={name}")]
}

/// Returns whether `address` is a catalog server of the original Work Queue, judging by its HTTP
/// `Server` header. If so, prints a warning, because Muster's masters do not register with such a
/// server.
fn detect_work_queue_catalog(address: &str) -> bool {
    let probe = |address| {
        let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
        stream.write_all(b"GET /query.json HTTP/1.0\r\n\r\n")?;
        let mut head = String::new();
        stream.take(PROBE_BYTES).read_to_string(&mut head).map(|_| head)
    };
    let mut answers = address.to_socket_addrs().into_iter().flatten().flat_map(probe);
    let is_work_queue = answers.any(|head| head.contains("Server: catalog_server"));
    if is_work_queue {
        eprintln!(
            "muster: warning: {address} is a Work Queue catalog, which does not list Muster's managers; looking for the manager in this home directory instead. For other hosts, run `muster catalog`"
        );
    }
    is_work_queue
}

fn open_log(path: &Path) -> Result<File, CommandError> {
    let file = File::options().create(true).append(true).open(path);
    Ok(file.map_err(|source| FileError::new(path, source))?)
}

/// Parses a duration, where 0 means no timeout.
fn parse_timeout(text: &str) -> Result<Span, String> {
    match text.parse::<f64>() {
        Ok(0.0) => Ok(Span::ZERO),
        Ok(_) | Err(_) => parse_span(text).map_err(|error| error.to_string()),
    }
}

/// Parses a number of cores. `all` becomes 0.
fn parse_cores(text: &str) -> Result<u32, String> {
    match text {
        "all" => Ok(0),
        _ => text.parse().map_err(|_| "expected a number, or `all`".to_owned()),
    }
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for the status line and the first headers of a catalog's answer.
const PROBE_BYTES: u64 = 120;
