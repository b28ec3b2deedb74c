//! Services: daemons that outlive the command and the login which started them.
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

    /// Returns the manager for the services of `muster up`. Units that end at logout are of no use,
    /// and the node of a batch job must not start daemons after the job.
    pub fn lasting() -> Manager {
        if muster_node::host::is_in_batch_job() {
            return Manager::None;
        }
        match Manager::find() {
            Manager::SystemdUntilLogout | Manager::None => Manager::None,
            manager @ (Manager::Systemd | Manager::Cron) => manager,
        }
    }

    /// Stores a service and starts it.
    pub fn install(self, definition: &ServiceDefinition) -> Result<Launch, CommandError> {
        notify(&Notice::Installing);
        definition.save()?;
        self.enable(definition)?;
        if matches!(self, Manager::Systemd | Manager::SystemdUntilLogout) {
            return Launch::by_systemd(definition);
        }
        Launch::detached(definition)
    }

    /// Saves and starts `definition` in place of the `earlier` service, whose process is stopped.
    pub fn replace(
        self,
        earlier: &ServiceDefinition,
        definition: &ServiceDefinition,
    ) -> Result<Launch, CommandError> {
        // Save first, because cron or systemd may start the service at any moment.
        definition.save()?;
        end_process(earlier)?;
        self.install(definition)
    }

    /// Lets a service start at each boot, and whenever it has ended.
    pub fn enable(self, definition: &ServiceDefinition) -> Result<(), CommandError> {
        match self {
            Manager::Systemd | Manager::SystemdUntilLogout => systemd::enable(definition),
            Manager::Cron => cron::install(definition),
            Manager::None => Ok(()),
        }
    }
}

/// Makes a service run as `wanted`, and returns its address once it is ready. Rolls the change back
/// if the service does not become ready.
pub fn converge(manager: Manager, wanted: &ServiceDefinition) -> Result<String, CommandError> {
    let _waiting = Waiting::for_event(&format!(
        "{} to start; its log is {}",
        wanted.name(),
        wanted.log().display()
    ));
    let earlier = find_here(wanted.name())?;
    let launch = match &earlier {
        Some(earlier) if earlier.runs_as(wanted) => {
            manager.enable(earlier)?;
            return Launch::earlier(earlier).wait_until_ready();
        }
        Some(earlier) => manager.replace(earlier, wanted),
        None => manager.install(wanted),
    };
    let ready = launch.and_then(|mut launch| launch.wait_until_ready());
    if ready.is_err() {
        let undone = match &earlier {
            Some(earlier) => (manager.replace(wanted, earlier))
                .and_then(|mut restored| restored.wait_until_ready())
                .map(|_| {
                    notify(&Notice::ServiceRestored {
                        service: earlier.name().to_owned(),
                    })
                }),
            None => remove(wanted),
        };
        if let Err(error) = undone {
            notify(&Notice::ServiceNotRestored {
                error: error.to_string(),
            });
        }
    }
    ready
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
    let project = |service: &ServiceDefinition| {
        Some(
            service
                .name()
                .strip_prefix(MASTER_PREFIX)?
                .split(OWNER_SEPARATOR)
                .next()?
                .to_owned(),
        )
    };
    Ok(definition::of_current_keys()?
        .iter()
        .filter_map(project)
        .collect())
}

/// Returns the service of this name, if there is one. Fails if it belongs to another host.
pub fn find_here(name: &str) -> Result<Option<ServiceDefinition>, CommandError> {
    let Ok(known) = definition::open(name, None) else {
        return Ok(None);
    };
    if let ServiceLocation::Elsewhere(host) = known.whereabouts()? {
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
    end_process(definition)?;
    definition.delete()?;
    Ok(())
}

/// Stops the process of a service, if it runs on this host.
pub fn end_process(definition: &ServiceDefinition) -> Result<(), CommandError> {
    if let ServiceLocation::Process(pid) = definition.whereabouts()? {
        // Errors are ignored, because the process may have exited already.
        let send = |signal| {
            i32::try_from(pid)
                .ok()
                .and_then(Pid::from_raw)
                .map(|pid| kill_process(pid, signal))
        };
        send(Signal::TERM);
        if !definition.wait_for_end(pid)? {
            // Killing a daemon loses no data.
            send(Signal::KILL);
            definition.wait_for_end(pid)?;
        }
    }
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
/// Precedes the owner in the name of a service whose usual name was taken. No project name has it.
pub const OWNER_SEPARATOR: char = ':';
