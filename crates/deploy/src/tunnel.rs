//! Tunnels that carry connections to masters and replicas over an ssh session.
//!
//! ```text
//! site:    foreman ──> entrance, in the agent ══ ssh ══> resolver, on the first host ──> daemon
//! person:  command ──> entrance and resolver  ══ ssh ══> relay, without keys ──────────> daemon
//! ```
//!
//! A process asks the `entrance` for a project or the catalog by name. The `resolver` always runs on
//! the host that started `ssh`, and connects only to daemons of the federation. `mux` carries the
//! connections over standard input and output. The `keeper` is the service that reconnects. This
//! file starts, stops and describes such services.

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

/// Returns the service of the tunnel to a site, if there is one.
pub fn find(site: &str) -> Option<ServiceDefinition> {
    definition::open(&format!("{SITE_PREFIX}{site}"), None).ok()
}

/// Returns the service that keeps a tunnel to a site.
pub fn to_site(
    site: &str,
    host: &str,
    master: &MasterLocation,
) -> Result<ServiceDefinition, CommandError> {
    let command = ["__site", "tunnel", site, host, "--kind=site"].map(str::to_owned);
    Ok(ServiceDefinition::new(
        &format!("{SITE_PREFIX}{site}"),
        &[command.to_vec(), master.words()?].concat(),
    )?
    .without_directory())
}

/// Opens a tunnel to a host at which the user has just logged in. A new tunnel that cannot be opened
/// is removed again.
pub fn open(manager: Manager, wanted: &ServiceDefinition) -> Result<Step, CommandError> {
    let earlier = services::find_here(wanted.name())?;
    if earlier
        .as_ref()
        .is_some_and(|earlier| earlier.runs_as(wanted) && TunnelState::of(earlier).is_open)
    {
        // The keeper takes the ssh agent for its next login from this file.
        wanted.save()?;
    } else {
        restart(
            manager,
            wanted,
            &TunnelState {
                is_being_set_up: true,
                ..TunnelState::default()
            },
        )?;
    }
    let opened = wait_until_open(wanted);
    if opened.is_err() && earlier.is_none() {
        remove(wanted)?;
    }
    Ok(opened?)
}

/// Opens an existing tunnel again, through `host`, at which the user has just logged in.
pub fn reopen(service: &ServiceDefinition, host: &str) -> Result<Step, CommandError> {
    let mut words = service.words().to_vec();
    if let Some(word) = words.get_mut(HOST_ARGUMENT) {
        host.clone_into(word);
    }
    open(
        Manager::lasting(),
        &service.with_command(&words)?.with_current_login(),
    )
}

/// Stops a tunnel and removes its service.
pub fn remove(service: &ServiceDefinition) -> Result<(), CommandError> {
    TunnelState::of(service).cancel_forward(&Ssh::shared(host_of(service))?);
    services::remove(service)
}

/// Restarts this host's tunnels to sites if they are down or run an older program.
pub fn start_all(manager: Manager) -> Result<(), CommandError> {
    for (_, service) in all() {
        if matches!(service.whereabouts()?, ServiceLocation::Elsewhere(_)) {
            continue;
        }
        let (wanted, state) = (
            service.with_command(service.words())?.with_current_login(),
            TunnelState::of(&service),
        );
        if state.is_open && service.runs_as(&wanted) {
            wanted.save()?;
            manager.enable(&wanted)?;
        } else {
            restart(manager, &wanted, &state.for_restart())?;
        }
    }
    Ok(())
}

/// Waits for the result of a tunnel's current attempt to connect.
pub(crate) fn wait_until_open(service: &ServiceDefinition) -> Result<Step, SiteError> {
    let host = host_of(service).to_owned();
    let settled =
        || Some(TunnelState::of(service)).filter(|state| state.is_open || state.reason.is_some());
    let state =
        wait_for(&format!("the ssh tunnel to {host}"), OPEN_TIMEOUT, settled).unwrap_or_default();
    if state.is_open {
        return Ok(Step::TunnelOpen { host });
    }
    let reason = state.reason.as_deref().unwrap_or("ssh does not answer");
    Err(SiteError::Failed(format!(
        "cannot open an ssh tunnel to {host}: {reason}"
    )))
}

/// Returns a note for each of this account's tunnels to sites that is down.
pub fn notes() -> Vec<NoteKind> {
    let note = |(site, service): (String, ServiceDefinition)| {
        let state = TunnelState::of(&service);
        let needs_login = state.needs_login();
        let is_stopped = service.whereabouts().ok()? == ServiceLocation::Stopped;
        let reason = if is_stopped {
            "its service does not run; `muster up` starts it".to_owned()
        } else {
            state.reason?
        };
        Some(NoteKind::TunnelDown {
            site,
            reason,
            needs_login,
        })
    };
    all().filter_map(note).collect()
}

fn restart(
    manager: Manager,
    wanted: &ServiceDefinition,
    state: &TunnelState,
) -> Result<(), CommandError> {
    if let Some(earlier) = services::find_here(wanted.name())? {
        services::end_process(&earlier)?;
        TunnelState::of(&earlier).cancel_forward(&Ssh::shared(host_of(&earlier))?);
    }
    state.save(wanted)?;
    services::converge(manager, wanted).map(drop)
}

fn host_of(service: &ServiceDefinition) -> &str {
    service
        .words()
        .get(HOST_ARGUMENT)
        .map_or("", String::as_str)
}

fn all() -> impl Iterator<Item = (String, ServiceDefinition)> {
    let services = definition::of_current_keys()
        .unwrap_or_default()
        .into_iter();
    services.filter_map(|service| {
        Some((
            service.name().strip_prefix(SITE_PREFIX)?.to_owned(),
            service,
        ))
    })
}

const SITE_PREFIX: &str = "muster-tunnel-";
const PERSON_PREFIX: &str = "muster-login-";
/// The position of the host in `__site tunnel NAME HOST`.
const HOST_ARGUMENT: usize = 3;
const OPEN_TIMEOUT: Span = Span::secs(60);
