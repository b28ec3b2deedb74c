//! Runs daemons as services, which keep running after the user has logged out.
//!
//! Each service is defined by a file in the state directory. It is started by a systemd user unit
//! or by the user's crontab. Cron starts it at boot, and tries again every few minutes in case it
//! has exited. A running service is never started twice.

mod cron;
pub mod definition;
pub mod environment;
pub mod launch;
pub mod own_catalog;
mod systemd;

use std::io;
use std::process::{Command, ExitStatus};

use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::CommandError;
use rustix::process::{Pid, Signal, kill_process};

use self::definition::{OtherHost, ServiceDefinition, ServiceLocation};
use self::launch::Launch;
use crate::notice::{Notice, notify};
use crate::waiting::Waiting;

/// The service manager that keeps services running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    /// A systemd user instance that keeps running after logout.
    Systemd,
    /// A systemd user instance that stops at logout.
    SystemdUntilLogout,
    /// The user's crontab.
    Cron,
    /// No manager. A service survives logout, but is not restarted if it exits.
    None,
}

impl Manager {
    /// Returns the best manager on this host. Tries to enable lingering, so that the user's systemd
    /// outlives a logout.
    pub fn find() -> Manager {
        let has_systemd = systemd::is_available();
        if has_systemd && systemd::outlives_logout() {
            Manager::Systemd
        } else if has_systemd && systemd::enable_linger() {
            notify(&Notice::LingerEnabled);
            Manager::Systemd
        } else if cron::is_available() {
            Manager::Cron
        } else if has_systemd {
            Manager::SystemdUntilLogout
        } else {
            Manager::None
        }
    }

    /// Returns the manager that `muster up` uses. Unlike `find`, it skips a systemd that stops at
    /// logout. Inside a batch job it uses no manager, because the node must not restart daemons
    /// after the job has ended.
    pub fn find_persistent() -> Manager {
        if muster_node::host::is_in_batch_job() {
            return Manager::None;
        }
        match Manager::find() {
            Manager::SystemdUntilLogout | Manager::None => Manager::None,
            manager @ (Manager::Systemd | Manager::Cron) => manager,
        }
    }

    /// Saves a service's definition and starts the service.
    pub fn install(self, definition: &ServiceDefinition) -> Result<Launch, CommandError> {
        notify(&Notice::Installing);
        definition.save()?;
        self.enable(definition)?;
        if matches!(self, Manager::Systemd | Manager::SystemdUntilLogout) {
            return Launch::by_systemd(definition);
        }
        Launch::detached(definition)
    }

    /// Stops the `previous` service, and saves and starts `definition` in its place.
    pub fn replace(
        self,
        previous: &ServiceDefinition,
        definition: &ServiceDefinition,
    ) -> Result<Launch, CommandError> {
        // Save first, because cron or systemd may start the service at any moment.
        definition.save()?;
        stop_process(previous)?;
        self.install(definition)
    }

    /// Configures a service to start at boot and to restart when it exits.
    pub fn enable(self, definition: &ServiceDefinition) -> Result<(), CommandError> {
        match self {
            Manager::Systemd | Manager::SystemdUntilLogout => systemd::enable(definition),
            Manager::Cron => cron::install(definition),
            Manager::None => Ok(()),
        }
    }
}

/// Installs or restarts a service so that it matches `desired`, and returns its address once it is
/// ready. Rolls the change back if the service does not become ready.
pub fn ensure_running(
    manager: Manager,
    desired: &ServiceDefinition,
) -> Result<String, CommandError> {
    let _waiting = Waiting::for_event(&format!(
        "{} to start; its log is {}",
        desired.name(),
        desired.log().display()
    ));
    let previous = find_here(desired.name())?;
    let launch = match &previous {
        Some(previous) if previous.runs_as(desired) => {
            manager.enable(previous)?;
            return Launch::already_running(previous).wait_until_ready();
        }
        Some(previous) => manager.replace(previous, desired),
        None => manager.install(desired),
    };
    let ready = launch.and_then(|mut launch| launch.wait_until_ready());
    if ready.is_err() {
        let rollback = match &previous {
            Some(previous) => (manager.replace(desired, previous))
                .and_then(|mut restored| restored.wait_until_ready())
                .map(|_| notify(&Notice::ServiceRestored { service: previous.name().to_owned() })),
            None => remove(desired),
        };
        if let Err(error) = rollback {
            notify(&Notice::ServiceNotRestored { error: error.to_string() });
        }
    }
    ready
}

/// Returns the service name for a project's master.
pub fn master_name(project: &str) -> String {
    format!("{MASTER_PREFIX}{project}")
}

/// Returns the service name for a site's foreman.
pub fn foreman_name(site: &str) -> String {
    format!("muster-foreman-{site}")
}

/// Returns the projects whose masters are installed as services, sorted by name.
pub fn projects() -> Result<Vec<String>, CommandError> {
    let project = |service: &ServiceDefinition| {
        Some(service.name().strip_prefix(MASTER_PREFIX)?.split(OWNER_SEPARATOR).next()?.to_owned())
    };
    Ok(definition::of_current_keys()?.iter().filter_map(project).collect())
}

/// Returns the service of this name, if there is one. Fails if it belongs to another host.
pub fn find_here(name: &str) -> Result<Option<ServiceDefinition>, CommandError> {
    let Ok(service) = definition::open(name, None) else {
        return Ok(None);
    };
    if let ServiceLocation::Elsewhere(host) = service.location()? {
        let name = name.to_owned();
        return Err(OtherHost { name, host }.into());
    }
    Ok(Some(service))
}

/// Stops a service, and removes its files.
pub fn remove(definition: &ServiceDefinition) -> Result<(), CommandError> {
    systemd::remove(definition)?;
    cron::remove(definition)?;
    definition.disable()?;
    stop_process(definition)?;
    definition.delete()?;
    Ok(())
}

/// Stops a service, and keeps systemd and cron from restarting it. Its definition stays.
pub fn halt(definition: &ServiceDefinition) -> Result<(), CommandError> {
    systemd::remove(definition)?;
    cron::remove(definition)?;
    stop_process(definition)
}

/// Stops the process of a service, if it runs on this host.
pub fn stop_process(definition: &ServiceDefinition) -> Result<(), CommandError> {
    if let ServiceLocation::Process(pid) = definition.location()? {
        // Errors are ignored, because the process may have exited already.
        let send = |signal| {
            i32::try_from(pid).ok().and_then(Pid::from_raw).map(|pid| kill_process(pid, signal))
        };
        send(Signal::TERM);
        if !definition.wait_for_exit(pid)? {
            // SIGKILL is safe, because daemons lose no data in a crash.
            send(Signal::KILL);
            definition.wait_for_exit(pid)?;
        }
    }
    Ok(())
}

/// Runs a command, and fails unless it exits with status 0.
fn run_checked(mut command: Command) -> Result<(), CommandError> {
    let status = command.status();
    check_status(status, &command)
}

fn check_status(status: io::Result<ExitStatus>, command: &Command) -> Result<(), CommandError> {
    let failure = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => io::Error::other(format!("{} failed: {status}", program_name(command))),
        Err(error) => io::Error::new(error.kind(), format!("{}: {error}", program_name(command))),
    };
    Err(DaemonError::System(failure).into())
}

fn program_name(command: &Command) -> String {
    command.get_program().to_string_lossy().into_owned()
}

const MASTER_PREFIX: &str = "muster-master-";
/// Separates a service's name from the site that owns the service, as in `muster-catalog:SITE`. The
/// suffix is added only if the default name is taken. Project names cannot contain this character.
pub const OWNER_SEPARATOR: char = ':';
