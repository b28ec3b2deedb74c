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
//! - The `keeper` is the service that runs `ssh` and reconnects it.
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
pub(crate) mod keeper;
mod known_daemons;
mod legacy;
mod mux;
pub mod person;
mod resolver;

use keeper::TunnelState;

use crate::remote_site::SiteError;
use crate::remote_site::ssh::Ssh;
use crate::services;
use crate::services::definition::{ServiceDefinition, ServiceLocation};
use crate::services::{Manager, definition};
use crate::step::Step;
use crate::waiting::wait_for;

pub use legacy::use_port_forward;
use muster_frontend::connect::find_master::MasterLocation;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;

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

/// Opens a tunnel to a host at which the user has just logged in. A new tunnel that cannot be
/// opened is removed again.
pub fn open(manager: Manager, desired: &ServiceDefinition) -> Result<Step, CommandError> {
    let existing = services::find_here(desired.name())?;
    if existing
        .as_ref()
        .is_some_and(|existing| existing.runs_as(desired) && TunnelState::of(existing).is_open)
    {
        // The tunnel keeps running, but save the definition anyway. It names the user's current
        // `ssh-agent` socket, which the keeper needs when it reconnects.
        desired.save()?;
    } else {
        restart(
            manager,
            desired,
            &TunnelState { is_being_set_up: true, ..TunnelState::default() },
        )?;
    }
    let result = wait_until_open(desired);
    if result.is_err() && existing.is_none() {
        remove(desired)?;
    }
    Ok(result?)
}

/// Reopens an existing tunnel through `host`, where the user has just logged in.
pub fn reopen(service: &ServiceDefinition, host: &str) -> Result<Step, CommandError> {
    let mut arguments = service.words().to_vec();
    if let Some(argument) = arguments.get_mut(HOST_ARGUMENT) {
        host.clone_into(argument);
    }
    open(Manager::find_persistent(), &service.with_command(&arguments)?.with_current_login())
}

/// Stops a tunnel and removes its service.
pub fn remove(service: &ServiceDefinition) -> Result<(), CommandError> {
    // A tunnel of release 0.5 uses an `ssh -R` forward, which would outlive the service.
    TunnelState::of(service).cancel_forward(&Ssh::shared(host_of(service))?);
    services::remove(service)
}

/// Restarts this host's tunnels to sites if they are down or run an older `muster` executable.
pub fn start_all(manager: Manager) -> Result<(), CommandError> {
    for (_, service) in site_tunnels() {
        if matches!(service.location()?, ServiceLocation::Elsewhere(_)) {
            continue;
        }
        let (desired, state) = (
            service.with_command(service.words())?.with_current_login(),
            TunnelState::of(&service),
        );
        if state.is_open && service.runs_as(&desired) {
            desired.save()?;
            manager.enable(&desired)?;
        } else {
            restart(manager, &desired, &state.for_restart())?;
        }
    }
    Ok(())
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
            state.reason?
        };
        Some(NoteKind::TunnelDown { site, reason, needs_login })
    };
    site_tunnels().filter_map(note).collect()
}

fn restart(
    manager: Manager,
    desired: &ServiceDefinition,
    state: &TunnelState,
) -> Result<(), CommandError> {
    if let Some(existing) = services::find_here(desired.name())? {
        services::stop_process(&existing)?;
        TunnelState::of(&existing).cancel_forward(&Ssh::shared(host_of(&existing))?);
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
const OPEN_TIMEOUT: Span = Span::secs(60);
