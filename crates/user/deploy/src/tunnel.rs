//! Tunnels that carry connections to masters and catalog replicas over ssh. A tunnel serves either
//! a site or a person without direct network access.
//!
//! This file starts and stops tunnels, and reports their state. A tunnel has these parts:
//!
//! - The `entrance` is a loopback port. A process connects to it, and asks for a project or the
//!   catalog by name.
//! - The `resolver` looks up the address. It runs on the host that started `ssh`, and connects only
//!   to the federation's daemons.
//! - `mux` carries the connections over the standard input and output of `ssh`.
//! - The `keeper` is the service that runs `ssh` and reconnects it. `heartbeat` tells it when the
//!   connection is dead, and `state` when it may log in.
//!
//! A site's tunnel is started by the host where `muster site add` ran. A person's tunnel is started
//! by their own computer, and ends in a relay that opens TCP connections on their behalf.
//!
//! ```text
//! site:    foreman ──> entrance ══ ssh ══> resolver ──> master or catalog
//! person:  command ──> entrance and resolver ══ ssh ══> relay (has no keys) ──> master or catalog
//! ```

mod entrance;
pub(crate) mod far_end;
mod frame_reader;
mod heartbeat;
pub(crate) mod keeper;
mod known_daemons;
mod mux;
pub mod person;
mod resolver;
mod state;

use state::TunnelState;

use crate::notice::{Notice, notify};
use crate::remote_site::ssh::{Prompts, Ssh};
use crate::remote_site::{SiteError, install};
use crate::services;
use crate::services::definition::{ServiceDefinition, ServiceLocation};
use crate::services::{Manager, definition};
use crate::step::Step;
use crate::waiting::wait_for;

use muster_host::clock::wall_ms;
use muster_node::daemon::DaemonError;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_session::connect::find_master::MasterLocation;

/// Returns the installed tunnel service for a site, if there is one.
pub fn find(site: &str) -> Option<ServiceDefinition> {
    definition::open(&format!("{SITE_PREFIX}{site}"), None).ok()
}

/// Builds the definition of a site's tunnel service.
pub fn to_site(
    site: &str,
    host: &str,
    master: &MasterLocation,
) -> Result<ServiceDefinition, CommandError> {
    let command = ["__site", "tunnel", site, host, "--kind=site"].map(str::to_owned);
    Ok(ServiceDefinition::new(
        &format!("{SITE_PREFIX}{site}"),
        &[command.to_vec(), master.to_arguments()?].concat(),
    )?
    .without_directory())
}

/// Opens a tunnel to a host at which the user has just logged in, and runs `then`. If either fails,
/// a new tunnel is removed again, and a changed tunnel gets its earlier definition back.
pub fn open<T>(
    manager: Manager,
    desired: &ServiceDefinition,
    then: impl FnOnce(Step) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let existing = services::find_here(desired.name())?;
    let state = TunnelState::of(desired);
    let is_current = state.is_open && state.release == *install::RELEASE;
    if is_current && existing.as_ref().is_some_and(|existing| existing.runs_as(desired)) {
        // The tunnel keeps running, but save the definition anyway. It names the user's current
        // `ssh-agent` socket, which the keeper needs when it reconnects.
        desired.save()?;
    } else {
        restart(manager, desired, &TunnelState::default())?;
    }
    let result = wait_until_open(desired).map_err(CommandError::from).and_then(then);
    match existing {
        None if result.is_err() => services::remove(desired)?,
        Some(existing) if result.is_err() && existing.words() != desired.words() => {
            restart(manager, &existing, &state)?;
        }
        Some(_) | None => {}
    }
    result
}

/// Reopens an existing tunnel through `host`, where the user has just logged in.
pub fn reopen(service: &ServiceDefinition, host: &str) -> Result<Step, CommandError> {
    let mut arguments = service.words().to_vec();
    if let Some(argument) = arguments.get_mut(HOST_ARGUMENT) {
        host.clone_into(argument);
    }
    open(Manager::find_persistent(), &service.with_command(&arguments)?.with_current_login(), Ok)
}

/// Restarts this host's tunnels to sites if they are down or run another `muster` executable. Each
/// tunnel that is down tries once more at once. If it needs a login, the user is prompted instead,
/// where that is possible.
pub fn start_all(manager: Manager) -> Result<(), CommandError> {
    let can_prompt = Prompts::if_possible() == Prompts::Allowed;
    let mut restarted = Vec::new();
    for (_, service) in site_tunnels() {
        if matches!(service.location()?, ServiceLocation::Elsewhere(_)) {
            continue;
        }
        let desired = service.with_command(service.words())?.with_current_login();
        let state = TunnelState::of(&service);
        if state.is_open && service.runs_as(&desired) {
            desired.save()?;
            manager.enable(&desired)?;
        } else if state.needs_login() && can_prompt {
            log_in(manager, &desired)?;
        } else {
            restart(manager, &desired, &state.for_one_more_try())?;
            restarted.push(desired);
        }
    }
    for service in restarted.iter().filter(|_| can_prompt) {
        if wait_until_open(service).is_err() && TunnelState::of(service).needs_login() {
            log_in(manager, service)?;
        }
    }
    Ok(())
}

/// Lets the user log in, and restarts the tunnel, which then uses that connection.
fn log_in(manager: Manager, service: &ServiceDefinition) -> Result<(), CommandError> {
    notify(&Notice::LoggingIn { host: host_of(service).to_owned() });
    let has_logged_in = ssh_of(service)?.log_in();
    let state = TunnelState::of(service);
    restart(manager, service, &if has_logged_in { state.for_one_more_try() } else { state })
}

/// Returns the connection on which the user logs in at a site that has, or will get, a tunnel. It
/// bypasses a shared connection that the tunnel has found dead.
///
/// # Errors
/// Fails if the directory for control sockets cannot be created.
pub fn ssh_for_user(site: &str, host: &str) -> Result<Ssh, CommandError> {
    let ssh = Ssh::shared(host)?;
    let avoided = find(site).and_then(|service| TunnelState::of(&service).avoided_connection);
    if avoided.is_none() || ssh.shared_connection() != avoided {
        return Ok(ssh);
    }
    Ok(ssh.with_working_socket(avoided.as_deref()).map_err(DaemonError::System)?)
}

/// Returns the connection that a tunnel uses, or would use next.
pub(crate) fn ssh_of(service: &ServiceDefinition) -> Result<Ssh, CommandError> {
    let avoided = TunnelState::of(service).avoided_connection;
    let ssh = Ssh::shared(host_of(service))?.with_working_socket(avoided.as_deref());
    Ok(ssh.map_err(DaemonError::System)?)
}

/// Waits for the result of a tunnel's current attempt to connect.
pub(crate) fn wait_until_open(service: &ServiceDefinition) -> Result<Step, SiteError> {
    let host = host_of(service).to_owned();
    let finished_attempt =
        || Some(TunnelState::of(service)).filter(|state| state.is_open || state.reason.is_some());
    let state = wait_for(&format!("the ssh tunnel to {host}"), OPEN_TIMEOUT, finished_attempt)
        .unwrap_or_default();
    if state.is_open {
        return Ok(Step::TunnelOpen { host });
    }
    let reason = state.reason.as_deref().unwrap_or("ssh does not answer");
    Err(SiteError::Failed(format!("cannot open an ssh tunnel to {host}: {reason}")))
}

/// Returns a status note for each site tunnel that is down.
pub fn notes() -> Vec<NoteKind> {
    let note = |(site, service): (String, ServiceDefinition)| {
        let state = TunnelState::of(&service);
        let needs_login = state.needs_login();
        let is_stopped = service.location().ok()? == ServiceLocation::Stopped;
        let reason = if is_stopped {
            "its service does not run; `muster up` starts it".to_owned()
        } else {
            let next_ms = state.next_login_ms(wall_ms());
            state.reason? + &next_ms.map(describe_next_attempt).unwrap_or_default()
        };
        Some(NoteKind::TunnelDown { site, reason, needs_login })
    };
    site_tunnels().filter_map(note).collect()
}

fn describe_next_attempt(at_ms: u64) -> String {
    match i64::try_from(at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
        Some(at) if at_ms > wall_ms() => {
            format!(
                "; the next attempt is at {}",
                at.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%H:%M:%S %Z")
            )
        }
        Some(_) | None => "; the next attempt is due now".to_owned(),
    }
}

fn restart(
    manager: Manager,
    desired: &ServiceDefinition,
    state: &TunnelState,
) -> Result<(), CommandError> {
    if let Some(existing) = services::find_here(desired.name())? {
        services::stop_process(&existing)?;
    }
    state.save(desired)?;
    services::ensure_running(manager, desired).map(drop)
}

fn host_of(service: &ServiceDefinition) -> &str {
    service.words().get(HOST_ARGUMENT).map_or("", String::as_str)
}

fn site_tunnels() -> impl Iterator<Item = (String, ServiceDefinition)> {
    let services = definition::of_current_keys().unwrap_or_default().into_iter();
    services
        .filter_map(|service| Some((service.name().strip_prefix(SITE_PREFIX)?.to_owned(), service)))
}

const SITE_PREFIX: &str = "muster-tunnel-";
const PERSON_PREFIX: &str = "muster-login-";
/// The position of the host in `__site tunnel NAME HOST`.
const HOST_ARGUMENT: usize = 3;
const OPEN_TIMEOUT: Span = Span::secs(70);
