//! Services: daemons that outlive the command and the login which started them.
//!
//! What a service runs is in a file below the state directory. A systemd user unit starts it, or else lines of the user's crontab: at
//! boot, and again every few minutes in case it has ended. A service that runs already is not started twice.

mod cron;
pub mod definition;
mod systemd;

use std::fs::File;
use std::io;
use std::process::{Command, ExitStatus, Stdio};

use muster_frontend::FileError;
use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::CommandError;
use rustix::process::{Pid, Signal, kill_process};

use self::definition::{OtherHost, ServiceDefinition, Whereabouts};

/// What keeps services running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    /// The user's systemd, which outlives a logout.
    Systemd,
    /// The user's systemd, on a host that ends it at logout.
    SystemdUntilLogout,
    /// The user's crontab.
    Cron,
    /// Nothing. A service outlives a logout, but is not started again.
    None,
}

impl Manager {
    /// Returns the best one of this host. Asks the host to let systemd outlive a logout.
    pub fn find() -> Manager {
        let has_systemd = systemd::is_available();
        if has_systemd && systemd::outlives_logout() {
            Manager::Systemd
        } else if has_systemd && systemd::enable_linger() {
            eprintln!("muster: your services now outlive your logout (loginctl enable-linger)");
            Manager::Systemd
        } else if cron::is_available() {
            Manager::Cron
        } else if has_systemd {
            Manager::SystemdUntilLogout
        } else {
            Manager::None
        }
    }

    /// Stores a service and starts it.
    pub fn install(self, definition: &ServiceDefinition) -> Result<(), CommandError> {
        definition.save()?;
        match self {
            Manager::Systemd | Manager::SystemdUntilLogout => systemd::install(definition),
            Manager::Cron => cron::install(definition).and_then(|()| start_detached(definition)),
            Manager::None => start_detached(definition),
        }
    }
}

/// Returns the name of the service of a project's master.
pub fn master_name(project: &str) -> String {
    format!("{MASTER_PREFIX}{project}")
}

/// Returns the name of the service of a site's foreman.
pub fn foreman_name(site: &str) -> String {
    format!("muster-foreman-{site}")
}

/// Returns the projects whose masters are services, in the order of their names.
pub fn projects() -> Result<Vec<String>, CommandError> {
    let project = |it: &ServiceDefinition| Some(it.name().strip_prefix(MASTER_PREFIX)?.to_owned());
    Ok(definition::all(None)?.iter().filter_map(project).collect())
}

/// Returns the service of this name, if there is one. Fails if it belongs to another host.
pub fn find_here(name: &str) -> Result<Option<ServiceDefinition>, CommandError> {
    let Ok(known) = definition::open(name, None) else {
        return Ok(None);
    };
    if let Whereabouts::Elsewhere(host) = known.whereabouts()? {
        let name = name.to_owned();
        return Err(OtherHost { name, host }.into());
    }
    Ok(Some(known))
}

/// Stops a service, and removes its files.
pub fn remove(definition: &ServiceDefinition) -> Result<(), CommandError> {
    systemd::remove(definition)?;
    cron::remove(definition)?;
    definition.disable()?;
    if let Whereabouts::Process(pid) = definition.whereabouts()? {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        // It may have ended just now.
        pid.map(|pid| kill_process(pid, Signal::TERM));
        definition.wait_for_end()?;
    }
    definition.delete()?;
    Ok(())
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

const MASTER_PREFIX: &str = "muster-master-";
