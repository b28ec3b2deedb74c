//! Repairs remote sites, which means restarting any of their services that have stopped. This
//! happens on `muster up`, and while a site's ssh tunnel is open.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::runtime::limits::spawn_thread;
use muster_node::site_rules::StopOrder;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_session::connect::find_master::MasterLocation;
use muster_session::connect::{joined, site_keys};
use muster_session::user_credentials;
use muster_transport::catalog::addresses::is_loopback;

use super::protocol::{CurrentAddresses, Repaired, Request};
use super::session::Session;
use crate::cluster::catalog_addresses::token_addresses;
use crate::cluster::daemon::Daemon;
use crate::cluster::primary;
use crate::pool_site::Site;
use crate::remote_site::SiteRecord;
use crate::remote_site::ssh::Ssh;
use crate::services::Manager;
use crate::services::definition::{ServiceDefinition, ServiceLocation};
use crate::step::{SiteProblem, Step};
use crate::waiting::{Waiting, wait_for};
use crate::{services, tunnel};

/// Repairs all sites added with `muster site add` in parallel, and waits for them to connect to the
/// master at `location`. Returns a line of the report (`Step`) for each site that was started or is
/// not ready. The sites that an upgrade has `missed` are only reported.
pub fn repair_all(
    location: &MasterLocation,
    missed: BTreeMap<String, String>,
) -> Result<Vec<Step>, CommandError> {
    let mut records = SiteRecord::all()?;
    records.retain(|site, _| !missed.contains_key(site));
    let outdated = missed.into_iter().map(|(site, reason)| Step::SiteNotReady {
        site,
        problem: SiteProblem::NotUpgraded(reason),
    });
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    // A command that has selected a site's keys acts as that site, so it repairs no other sites.
    if records.is_empty() || site_keys::selected().is_some() {
        return Ok(outdated.collect());
    }
    let federation = user_credentials(None)?.federation().to_owned();
    let mut results = BTreeMap::new();
    for (site, record) in records {
        let (replicas, masters) = token_addresses(location, &record.addresses)?;
        let addresses = CurrentAddresses { federation: federation.clone(), replicas, masters };
        let sender = sender.clone();
        // This error remains if the site's thread does not report in time.
        results.insert(site.clone(), Err("ssh does not answer".to_owned()));
        spawn_thread(move || {
            let result = repair(&site, &record, addresses).map_err(|error| error.to_string());
            sender.send((site, result)).ok();
        });
    }
    drop(sender);
    let _waiting = Waiting::for_event("the other sites");
    results.extend(std::iter::from_fn(|| receiver.recv_timeout(SESSION_TIMEOUT).ok()));
    let connected = wait_for_sites(location, &results);
    // `Down` means stopped by `muster down`, and `Stopped` means stopped by `muster site stop`.
    let describe = |(site, result): (String, Result<Repaired, String>)| {
        let problem = match (result, connected.contains(&site)) {
            (Ok(Repaired::Started), true) => return Some(Step::SiteStarted(site)),
            (Ok(Repaired::WasRunning | Repaired::Down) | Err(_), true) => return None,
            (Ok(Repaired::Down), false) => SiteProblem::Down,
            (Ok(Repaired::Stopped), _) => SiteProblem::Stopped,
            (Ok(Repaired::WasRunning | Repaired::Started), false) => SiteProblem::NotConnected,
            (Err(reason), false) => SiteProblem::NotRepaired(reason),
        };
        Some(Step::SiteNotReady { site, problem })
    };
    Ok(results.into_iter().filter_map(describe).chain(outdated).collect())
}

fn repair(
    site: &str,
    record: &SiteRecord,
    addresses: CurrentAddresses,
) -> Result<Repaired, CommandError> {
    let ssh = match tunnel::find(site) {
        Some(service) => {
            tunnel::wait_until_open(&service)?;
            tunnel::ssh_of(&service)?
        }
        None => Ssh::plain(record.ssh.as_deref().unwrap_or_default()),
    };
    Ok(Session::open_unattended(&ssh, site)?.send_request(&Request::Repair(addresses))?)
}

/// Waits for the running sites to connect to the master, and returns the connected sites. A site
/// whose repair failed may be running anyway, so it is given `RECONNECT_TIME` to connect.
fn wait_for_sites(
    location: &MasterLocation,
    results: &BTreeMap<String, Result<Repaired, String>>,
) -> BTreeSet<String> {
    let clock = Clock::start();
    let mut connected = BTreeSet::new();
    let reconnect_deadline = clock.now() + RECONNECT_TIME;
    wait_for("the sites to connect to the master", SITES_CONNECT_TIMEOUT, || {
        let status = primary::status(location)?;
        connected = BTreeSet::from_iter(status.sites.iter().map(|site| site.peer.site.clone()));
        for note in status.notes.iter().filter_map(|note| note.typed()) {
            // Count sites whose rules exclude the project as connected, to stop waiting.
            if let NoteKind::ExcludedBySites { sites, .. } = &note.kind {
                connected.extend(sites.iter().cloned());
            }
        }
        let should_wait_for = |result: &Result<Repaired, String>| {
            result.as_ref().map_or(clock.now() < reconnect_deadline, |state| {
                matches!(state, Repaired::WasRunning | Repaired::Started)
            })
        };
        results
            .iter()
            .all(|(site, result)| connected.contains(site) || !should_wait_for(result))
            .then_some(())
    });
    connected
}

/// Runs at the site: updates the saved addresses of the masters and catalog, and starts the site's
/// services.
pub(super) fn repair_local_site(
    site: &Site,
    current: &CurrentAddresses,
) -> Result<Repaired, CommandError> {
    super::keys::check_federation(site, &current.federation)?;
    if joined::host(None).is_some() {
        super::keys::trust_owner(site, &current.federation)?;
    }
    // Addresses matter only to a site that connects directly, without a tunnel (`route`).
    if let Some(host) = joined::host(None).filter(|host| {
        host.route().is_none() && host.credentials.federation() == current.federation
    }) {
        let saved_addresses = [host.unresolved_addresses(), host.replicas()].concat();
        let current_addresses = [current.replicas.clone(), current.masters.clone()].concat();
        // Update the addresses only if none of the saved ones is still valid, because the foreman
        // can learn the rest from a single valid address.
        if !current_addresses
            .iter()
            .any(|address| saved_addresses.contains(address) || is_loopback(address))
            && !current_addresses.is_empty()
        {
            host.add_addresses(&current_addresses, &current.replicas)?;
            // Stop the foreman, so that `start_services` restarts it with the new addresses.
            Daemon::foreman(site)?.installed.iter().try_for_each(services::stop_process)?;
        }
    }
    start_services(site)
}

/// Starts the site's stopped services with their saved settings.
pub(super) fn start_services(site: &Site) -> Result<Repaired, CommandError> {
    let is_down = Daemon::foreman(site)?.on_this_host()?.installed.is_none();
    let mut launches = Vec::new();
    for service in stopped_services(site)? {
        launches.push(Manager::find_persistent().install(&service)?);
    }
    for launch in &mut launches {
        launch.wait_until_ready()?;
    }
    Ok(if is_down {
        Repaired::Down
    } else if StopOrder::read(&site.state_dir).is_some() {
        Repaired::Stopped
    } else if launches.is_empty() {
        Repaired::WasRunning
    } else {
        Repaired::Started
    })
}

/// Returns the site's services that belong to this host, and do not run.
pub(super) fn stopped_services(site: &Site) -> Result<Vec<ServiceDefinition>, CommandError> {
    let mut stopped = Vec::new();
    for daemon in
        [Daemon::catalog()?, Daemon::foreman(site)?].into_iter().chain(Daemon::standbys()?)
    {
        if daemon.location()? == ServiceLocation::Stopped {
            stopped.extend(daemon.installed);
        }
    }
    Ok(stopped)
}

const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const SITES_CONNECT_TIMEOUT: Span = Span::secs(30);
/// How long a running foreman needs to find a master that has just started.
const RECONNECT_TIME: Span = Span::secs(8);
