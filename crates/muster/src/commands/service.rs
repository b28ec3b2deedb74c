//! `muster service`: keeps a master, foreman or catalog replica running on this host.
//!
//! What a service runs is in a file below the state directory. A systemd user unit starts it, or else lines of the user's crontab: at
//! boot, and again every few minutes in case it has ended. A service that runs already is not started twice.

mod cron;
mod definition;
mod systemd;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use clap::{ArgMatches, Args, Subcommand};
use muster_frontend::FileError;
use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;
use rustix::process::{Pid, Signal, kill_process};

use self::definition::{OtherHost, ServiceDefinition, Whereabouts};
use crate::output::{print, shell_quote};

/// Keep a master, foreman or catalog replica running on this host
#[derive(Subcommand, Debug)]
pub enum Service {
    Install(InstallArgs),
    Remove(RemoveArgs),
    List(ListArgs),
    Start(StartArgs),
}

/// Start a master, foreman or catalog replica now, at each boot, and again whenever it has ended
///
/// Uses systemd's user units if these may outlive a logout, or else the crontab. The service has the present directory, PATH, and
/// the variables of Muster, of proxies, of batch systems and for the directories of XDG.
#[derive(Args, Debug)]
pub struct InstallArgs {
    /// The command: `master`, `foreman` or `catalog start`, and its options
    #[arg(
        value_name = "COMMAND",
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    words: Vec<String>,
}

/// List the services of this user
#[derive(Args, Debug)]
pub struct ListArgs {}

/// Stop a service, and do not start it again
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// The service, as `muster service list` names it
    name: String,
    /// Remove the files of a service of another host; no process is stopped
    #[arg(long)]
    force: bool,
}

/// Run a service in this process, unless it runs already; systemd and cron use this
#[derive(Args, Debug)]
pub struct StartArgs {
    /// The service, as `muster service list` names it
    name: String,
    /// The directory of the services [default: the one in the state directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Service {
    /// Runs a command. `command_line` has all commands of this program.
    pub fn run(&self, command_line: clap::Command) -> Result<ExitCode, CommandError> {
        match self {
            Service::Install(args) => install(args, command_line),
            Service::Remove(args) => remove(args),
            Service::List(ListArgs {}) => list(),
            Service::Start(args) => Err(definition::open(&args.name, args.dir.as_deref())?.start()),
        }
    }
}

/// What keeps services running.
enum Manager {
    Systemd,
    Cron,
}

impl Manager {
    fn find() -> Result<Manager, CommandError> {
        let has_systemd = systemd::is_available();
        if has_systemd && systemd::outlives_logout() {
            Ok(Manager::Systemd)
        } else if has_systemd && systemd::enable_linger() {
            eprintln!("muster: your services now outlive your logout (loginctl enable-linger)");
            Ok(Manager::Systemd)
        } else if cron::is_available() {
            Ok(Manager::Cron)
        } else if has_systemd {
            Ok(Manager::Systemd)
        } else {
            Err(NoManager.into())
        }
    }
}

fn install(args: &InstallArgs, command_line: clap::Command) -> Result<ExitCode, CommandError> {
    let words = ["muster".to_owned()].into_iter().chain(args.words.clone());
    let parsed = command_line.try_get_matches_from(words);
    let parsed = parsed.unwrap_or_else(|error| error.exit());
    let name = name_of(&parsed).ok_or(NoDaemon)?;
    if let Ok(known) = definition::open(&name, None)
        && let Whereabouts::Elsewhere(host) = known.whereabouts()?
    {
        return Err(OtherHost { name, host }.into());
    }
    let manager = Manager::find()?;
    let definition = ServiceDefinition::new(&name, &args.words)?;
    definition.save()?;
    match manager {
        Manager::Systemd => {
            systemd::install(&definition)?;
            let mut text =
                format!("{name} runs as a unit of systemd: systemctl --user status {name}\n");
            if !systemd::outlives_logout() {
                text += "This host ends your services when you log out. To keep them: loginctl enable-linger\n";
            }
            print(&text)
        }
        Manager::Cron => {
            cron::install(&definition)?;
            start_detached(&definition)?;
            print(&format!(
                "{name} runs, and your crontab starts it again; its log is {}\n",
                definition.log().display()
            ))
        }
    }
}

/// Returns the name of the service that such a command makes; none if it is no daemon.
fn name_of(parsed: &ArgMatches) -> Option<String> {
    let (role, args) = parsed.subcommand()?;
    let of = |option: &str| args.get_one::<String>(option).cloned();
    match role {
        "master" if args.subcommand_name().is_none() => {
            Some(format!("muster-master-{}", of("project")?))
        }
        "foreman" => Some(format!("muster-foreman-{}", of("site")?)),
        "catalog" if args.subcommand_name() == Some("start") => Some("muster-catalog".to_owned()),
        _ => None,
    }
}

/// Starts a service in a session of its own, which the end of this terminal does not touch.
fn start_detached(definition: &ServiceDefinition) -> Result<(), CommandError> {
    let path = definition.log();
    let log = File::options().create(true).append(true).open(&path);
    let log = log.map_err(|source| FileError::new(&path, source))?;
    let errors = log.try_clone().map_err(DaemonError::System)?;
    let mut command = Command::new(definition.program());
    command.args(definition.start_words());
    command.stdin(Stdio::null()).stdout(log).stderr(errors);
    command.spawn().map_err(DaemonError::System)?;
    Ok(())
}

fn remove(args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    let definition = definition::open(&args.name, None)?;
    if let (Whereabouts::Elsewhere(host), false) = (definition.whereabouts()?, args.force) {
        return Err(OtherHost {
            name: args.name.clone(),
            host,
        }
        .into());
    }
    systemd::remove(&definition)?;
    cron::remove(&definition)?;
    definition.disable()?;
    if let Whereabouts::Process(pid) = definition.whereabouts()? {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        // It may have ended just now.
        pid.map(|pid| kill_process(pid, Signal::TERM));
        definition.wait_for_end()?;
    }
    definition.delete()?;
    Ok(ExitCode::Success)
}

fn list() -> Result<ExitCode, CommandError> {
    let mut table = TextTable::new([Left; 3]);
    table.row([&"service", &"state", &"command"]);
    for definition in definition::all(None)? {
        let state = match definition.whereabouts()? {
            Whereabouts::Process(pid) => format!("runs as process {pid}"),
            Whereabouts::Stopped => "does not run".to_owned(),
            Whereabouts::Elsewhere(host) => format!("belongs to {host}"),
        };
        let command = format!("muster {}", shell_quote(definition.words()));
        table.row([&definition.name(), &state, &command]);
    }
    print(&table.to_string())
}

/// Runs a command that has to succeed.
fn succeed(mut command: Command) -> Result<(), CommandError> {
    let status = command.status();
    check(status, &command)
}

fn check(status: io::Result<ExitStatus>, command: &Command) -> Result<(), CommandError> {
    let failed = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => io::Error::other(format!("{} failed: {status}", program_of(command))),
        Err(error) => io::Error::new(error.kind(), format!("{}: {error}", program_of(command))),
    };
    Err(DaemonError::System(failed).into())
}

fn program_of(command: &Command) -> String {
    command.get_program().to_string_lossy().into_owned()
}

/// This host has nothing that keeps a service running.
#[derive(Debug, thiserror::Error)]
#[error(
    "this host has neither systemd for users nor crontab: start the command by hand, or ask the \
     host's administrator to enable one of them"
)]
struct NoManager;

impl Diagnostic for NoManager {
    fn code(&self) -> &'static str {
        "MU0204"
    }
}

/// The command does not stay.
#[derive(Debug, thiserror::Error)]
#[error(
    "a service is a `master`, a `foreman` or `catalog start`; workers are started by the batch system"
)]
struct NoDaemon;

impl Diagnostic for NoDaemon {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
