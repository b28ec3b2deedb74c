//! `muster master`: runs a project's master. The subcommands manage backups and the standby.

mod backup;
mod standby;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use clap::{Args, Subcommand};
use muster_deploy::defaults::MASTER_PORT;
use muster_host::runtime::limits::spawn_thread;
use muster_node::daemon::{self, DaemonError, MasterOptions, MasterStart};
use muster_plan::task_options::values::parse_resource;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::limits::OPEN_TASKS_MAX;
use muster_proto::wire::QueueSize;
use muster_session::FileError;
use muster_study::dirs;
use muster_transport::catalog::addresses::wildcard_address;

use crate::args::values::{parse_memory, parse_name};
use crate::args::{DaemonArgs, DiscoveryArgs, LinkArgs, counted_resources, default_state_dir};

/// Run a master, which owns a project's queue; back it up, restore it, or hand over to its standby
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct MasterArgs {
    #[command(subcommand)]
    command: Option<MasterCommand>,
    /// Name of the project
    #[arg(long, alias = "on", value_name = "NAME", value_parser = parse_name, required = true)]
    project: Option<String>,
    /// Run as a standby: mirror the project's master on another host, and take over if that master
    /// fails. Requires a catalog
    #[arg(long, conflicts_with = "take_over")]
    standby: bool,
    /// Start from a backup or copy of a master's state, and replace that master
    #[arg(long)]
    take_over: bool,
    /// Reject submissions that would exceed this number of unfinished tasks
    #[arg(long, value_name = "N", default_value_t = OPEN_TASKS_MAX, value_parser = clap::value_parser!(u64).range(1..))]
    max_open_tasks: u64,
    /// Reject submissions when unfinished tasks would use more of the master's memory than this
    /// [default: a quarter of the memory available to the process]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    max_open_memory: Option<u64>,
    /// Disk space for keeping outputs after they are downloaded, so that --input-from can still use
    /// them; 0 keeps none [default: 1G]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    output_cache: Option<u64>,
    /// Amount of a counted resource that all tasks of the project share, such as licences; may be repeated
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource)]
    resource: Vec<(String, u32)>,
    #[command(flatten)]
    site_grace: crate::args::SiteGraceArgs,
    /// Give sites no reserve of waiting tasks, so that they start none while the master is unreachable
    #[arg(long)]
    no_reserves: bool,
    /// Serve the project's web dashboard on this address, like `muster web`
    #[arg(long, value_name = "ADDR:PORT")]
    web: Option<SocketAddr>,
    /// Keep an event log in an embedded federation, too.
    #[arg(long, hide = true)]
    event_log: bool,
    #[command(flatten)]
    discovery: DiscoveryArgs,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    pub daemon: DaemonArgs,
}

#[derive(Debug, Subcommand)]
enum MasterCommand {
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    HandOver(standby::HandOverArgs),
    AllowStandby(standby::AllowArgs),
    DenyStandby(standby::DenyArgs),
}

/// Runs a master, or one of the subcommands.
pub fn master(args: &MasterArgs) -> Result<ExitCode, CommandError> {
    match &args.command {
        Some(MasterCommand::Backup(args)) => backup::backup(args),
        Some(MasterCommand::Restore(args)) => backup::restore(args),
        Some(MasterCommand::HandOver(args)) => standby::hand_over(args),
        Some(MasterCommand::AllowStandby(args)) => standby::allow(args),
        Some(MasterCommand::DenyStandby(args)) => standby::deny(args),
        None => {
            let project = args
                .project
                .as_deref()
                // Without a subcommand, `--project` is a required option.
                .expect("clap requires it without a subcommand");
            run(args, project).map(|()| ExitCode::Success)
        }
    }
}

/// Runs a master until it is told to exit.
fn run(args: &MasterArgs, project: &str) -> Result<(), CommandError> {
    let projects_dir = dirs::state()?.join("projects");
    let state_dir = args.daemon.state_dir.clone();
    let state_dir = state_dir.map_or_else(|| default_state_dir(project), Ok)?;
    // Do not register an embedded master in this host's project list, because it serves only the
    // command that started it.
    let registration_file = if args.daemon.is_embedded() {
        None
    } else {
        dirs::create_private(&projects_dir)
            .map_err(|source| FileError::new(&projects_dir, source))?;
        if let Err(error) = muster_study::startup_variables::record() {
            tracing::warn!(%error, "cannot record the names of the exported variables");
        }
        Some(projects_dir.join(project))
    };
    let listen = wildcard_address(MASTER_PORT);
    let options = args.daemon.options_with_scratch(state_dir, listen)?;
    if let Some(address) = args.web {
        spawn_web_server(project, &options.keys_dir, address)?;
    }
    let discovery = args.discovery.discovery(&options.keys_dir);
    if registration_file.is_some() {
        muster_node::host_notes::watch_tunnels(muster_deploy::tunnel::notes);
    }
    daemon::run_master(&MasterOptions {
        keeps_event_log: registration_file.is_some() || args.event_log,
        common: args.links.apply(options),
        advertise: args.discovery.without_catalog().advertise,
        project: project.to_owned(),
        start: if args.take_over {
            MasterStart::TakeOver
        } else if args.standby {
            MasterStart::Standby
        } else {
            MasterStart::Plain
        },
        resources: counted_resources(&args.resource)?,
        site_grace: args.site_grace.grace(),
        // An embedded master gives no reserves, because its state is not durable.
        reserves: if args.no_reserves {
            daemon::ReservePolicy::SwitchedOff
        } else if args.daemon.is_embedded() {
            daemon::ReservePolicy::NotDurable
        } else {
            daemon::ReservePolicy::Give
        },
        output_cache_bytes: args.output_cache.unwrap_or(if args.daemon.is_embedded() {
            EMBEDDED_CACHE_BYTES
        } else {
            muster_proto::limits::OUTPUT_CACHE_BYTES
        }),
        open_max: QueueSize {
            tasks: args.max_open_tasks,
            // Default to a quarter of the memory, because journal compaction holds two more copies
            // of the tasks.
            bytes: args.max_open_memory.unwrap_or_else(|| muster_host::machine::memory_bytes() / 4),
        },
        address_file: registration_file,
        discovery,
    })?;
    Ok(())
}

/// Runs `muster web` as a child process that exits with this master.
fn spawn_web_server(project: &str, keys: &Path, address: SocketAddr) -> Result<(), CommandError> {
    let mut web = Command::new(env::current_exe().map_err(DaemonError::System)?);
    web.args(["web", "--project", project, "--listen", &address.to_string()]);
    web.arg("--keys").arg(keys);
    web.args(["--with-parent", &std::process::id().to_string()]);
    // The child is killed as soon as the thread that started it exits (see `PR_SET_PDEATHSIG`).
    // This thread therefore waits for the child.
    spawn_thread(move || {
        for _ in 0..WEB_START_ATTEMPTS_MAX {
            // Give the master time to start listening.
            thread::sleep(WEB_START_DELAY);
            match web.status() {
                Ok(status) if status.code() == Some(ExitCode::Unreachable as i32) => {}
                Ok(status) => return tracing::warn!(%status, "the web server has exited"),
                Err(error) => return tracing::warn!(%error, "the web server cannot start"),
            }
        }
    });
    Ok(())
}

/// Output cache size for an embedded master. It is small because the state may be on a small disk.
const EMBEDDED_CACHE_BYTES: u64 = 64 << 20;
/// Maximum number of attempts to start `muster web` while the master is unreachable.
const WEB_START_ATTEMPTS_MAX: u32 = 10;
const WEB_START_DELAY: Duration = Duration::from_millis(500);
