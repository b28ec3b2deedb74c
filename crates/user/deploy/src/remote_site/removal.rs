//! The remote side of `muster site remove`.
//!
//! The site is first drained by writing a `StopOrder`, a file that its foreman polls. The foreman
//! stops starting tasks, and delivers the results that it still has.
//!
//! Then the site's services and keys are removed. Besides the foreman and its worker pools, a site
//! may run standby masters and a replica of the catalog.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use muster_host::clock::Clock;
use muster_node::daemon::{SiteState, read_spool};
use muster_node::pools::PoolDir;
use muster_node::runtime::runtime;
use muster_node::site_rules::StopOrder;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_proto::text::quantity::counted;
use muster_proto::wire::StatusReply;
use muster_proto::{Role, Span};
use muster_session::FileError;
use muster_session::connect::site_keys;
use muster_study::dirs;
use muster_transport::catalog::addresses::same_host_address;

use super::SiteError;
use super::protocol::Standby;
use crate::cluster::account;
use crate::cluster::daemon::Daemon;
use crate::notice::{Notice, notify};
use crate::options::offered_data::OfferedDataArgs;
use crate::pool_link::connect;
use crate::pool_site::{Site, remove_pools};
use crate::private_file;
use crate::replace_keys::set_aside_within;
use crate::services::{self, Manager};
use crate::step::Step;

/// Lists the site's standby masters. Stopped services are started first, because they may hold data
/// that exists nowhere else.
pub fn list_standbys(site: &Site) -> Result<Vec<Standby>, CommandError> {
    if !site.state_dir.exists()
        && !account::identities().iter().any(|member| account::belongs_to_site(member, &site.name))
    {
        return Err(SiteError::Failed(format!(
            "this account has no site {}; check --ssh",
            site.name
        ))
        .into());
    }
    let manager = Manager::find_persistent();
    let mut standbys = Vec::new();
    Daemon::foreman(site)?.on_this_host()?.start_if_installed(manager)?;
    for master in standby_masters(site)? {
        let project = master.name.clone();
        if !master.has_argument("--standby") {
            return Err(SiteError::Failed(format!(
                "the master of {project} runs here with the site's key; move that project first"
            ))
            .into());
        }
        // Leave a running master alone, because restarting a primary would briefly unregister it.
        if master.location()? == services::definition::ServiceLocation::Stopped {
            master.start_if_installed(manager)?;
        }
        standbys.push(Standby { is_primary: master.is_primary(), project });
    }
    Ok(standbys)
}

/// Returns the installed masters that belong to the site. They all use the same master key, so the
/// list is empty unless that key was issued for this site's standby.
fn standby_masters(site: &Site) -> Result<Vec<Daemon>, CommandError> {
    if !has_role(site, Role::Master) {
        return Ok(Vec::new());
    }
    services::projects()?.iter().map(|project| Daemon::master(project)).collect()
}

fn has_role(site: &Site, role: Role) -> bool {
    account::identities()
        .iter()
        .any(|member| member.role == role && account::belongs_to_site(member, &site.name))
}

/// Stops the site from starting tasks, and waits until it holds no tasks or files for any project.
/// If the drain fails, the site returns to its previous state.
pub fn drain(site: &Site) -> Result<(), CommandError> {
    if !site.state_dir.join("journal").exists() && Daemon::foreman(site)?.installed.is_none() {
        return Ok(());
    }
    // The foreman has run before but is no longer installed. Start it if it has files to deliver.
    if Daemon::foreman(site)?.installed.is_none() {
        if read_spool(&site.state_dir).is_some_and(|spool| spool.projects_with_files().is_empty()) {
            return Ok(());
        }
        Daemon::foreman(site)?
            .start(Manager::find_persistent(), &["foreman", "--site", &site.name])?;
    }
    let previous_order =
        StopOrder::read(&site.state_dir).filter(|order| order.state != SiteState::Leaving);
    write_stop_order(
        site,
        Some(&StopOrder { state: SiteState::Leaving, reason: "it is being removed".to_owned() }),
    )?;
    let result = wait_until_empty(site);
    if result.is_err() {
        write_stop_order(site, previous_order.as_ref())?;
    }
    result
}

/// Lets a site start tasks again after its removal was interrupted.
pub fn cancel_drain(site: &Site) -> Result<(), FileError> {
    match StopOrder::read(&site.state_dir) {
        Some(order) if order.state == SiteState::Leaving => write_stop_order(site, None),
        Some(_) | None => Ok(()),
    }
}

fn write_stop_order(site: &Site, order: Option<&StopOrder>) -> Result<(), FileError> {
    StopOrder::write(order, &site.state_dir)
        .map_err(|source| FileError::new(&site.state_dir, source))
}

/// The state of a drain.
enum Progress {
    Empty,
    /// Waiting for the described event, without a time limit.
    Waiting(String),
    /// Blocked for the given reason. The drain fails if it stays blocked for `BLOCKED_MAX`.
    Blocked(String),
}

fn wait_until_empty(site: &Site) -> Result<(), CommandError> {
    let clock = Clock::start();
    let mut unblocked_at = clock.now();
    let mut next_message = clock.now();
    loop {
        thread::sleep(POLL_INTERVAL);
        let message = match check_progress(site) {
            Some(Progress::Empty) => return Ok(()),
            Some(Progress::Waiting(event)) => {
                unblocked_at = clock.now();
                format!("waiting for {event}")
            }
            Some(Progress::Blocked(reason)) => reason,
            None => "the site's foreman does not answer".to_owned(),
        };
        if clock.now().since(unblocked_at) > BLOCKED_MAX {
            return Err(SiteError::Failed(format!(
                "the site is not removed, because {message}. --force removes it anyway"
            ))
            .into());
        }
        // Write to stdout, which leads back to the user's command. If the user has interrupted that
        // command, the write fails and aborts the drain.
        super::protocol::keep_alive().map_err(FileError::of_stdout)?;
        if clock.now() >= next_message {
            notify(&Notice::Draining { message });
            next_message = clock.now() + MESSAGE_INTERVAL;
        }
    }
}

fn check_progress(site: &Site) -> Option<Progress> {
    // Read the status before the spool. A finishing task moves from the status to the spool, so the
    // opposite order could miss it.
    let status = foreman_status(site)?;
    let spool = read_spool(&site.state_dir)?;
    // A foreman's status has notes about its condition, for example that it has just restarted.
    let note_kinds = || status.notes.iter().filter_map(|note| Some(&note.typed()?.kind));
    let parents =
        Vec::from_iter(status.links.iter().filter(|link| !link.is_below).map(|link| &link.peer));
    // Results reach a project either through a link to its master, or through a parent foreman,
    // which is assumed to reach every master.
    let is_master_connected = |project: &str| {
        parents.iter().any(|peer| peer.role == Role::Foreman || peer.name == project)
    };
    let projects: BTreeSet<&str> = spool.projects_with_files();
    let tasks = status.tasks.waiting + status.tasks.leased;
    Some(if let Some(child_site) = status.sites.first() {
        Progress::Blocked(format!("the site {} is connected through it", child_site.peer.site))
    } else if let Some(project) = projects.iter().find(|project| !is_master_connected(project)) {
        Progress::Blocked(format!(
            "it has results of the project {project}, whose master is not connected: start that master"
        ))
    } else if !note_kinds().any(|kind| matches!(kind, NoteKind::SiteStopped { .. })) {
        Progress::Blocked("its foreman has not closed it yet".to_owned())
    } else if note_kinds().any(|kind| matches!(kind, NoteKind::Restarted(_))) {
        Progress::Waiting("the site's workers to reconnect".to_owned())
    } else if tasks > 0 {
        Progress::Waiting(format!("{} at the site to end", counted(tasks, "task")))
    } else if !projects.is_empty() {
        Progress::Waiting(format!(
            "the masters to download {}",
            counted(spool.files().len(), "file")
        ))
    } else {
        Progress::Empty
    })
}

fn foreman_status(site: &Site) -> Option<StatusReply> {
    let address = Daemon::foreman(site).ok()?.installed?.ready_address()?.parse().ok()?;
    runtime().ok()?.block_on(async {
        let client =
            connect(same_host_address(address), Role::Foreman, &dirs::keys().ok()?).await.ok()?;
        let status = client.status().await.ok();
        client.close().await;
        status
    })
}

/// Removes the pools, the foreman and the standbys.
pub fn remove_services(site: &Site) -> Result<Vec<Step>, CommandError> {
    let pools = remove_pools(site, &PoolDir::all(&site.pools_dir()))?;
    let mut steps = Vec::from_iter(pools.into_iter().map(Step::PoolRemoved));
    let foreman = Daemon::foreman(site)?;
    let data = OfferedDataArgs::data_arguments_in(foreman.arguments());
    if !data.is_empty() {
        steps.push(Step::DataLeft(data));
    }
    for daemon in [foreman].into_iter().chain(standby_masters(site)?) {
        daemon.uninstall()?;
        // Delete the certificate, because the site gets a new key if it is added again.
        private_file::remove(&daemon.state_dir.join("identity.pem"))?;
        steps.extend(
            daemon.installed.map(|service| Step::ServiceRemoved(service.name().to_owned())),
        );
    }
    cancel_drain(site)?;
    Ok(steps)
}

/// The last step of a removal. Removes the catalog replica, and also the keys if only this site
/// uses them.
pub fn remove_replica_and_keys(site: &Site) -> Result<Vec<Step>, CommandError> {
    crate::cluster::kept_options::forget(site)?;
    let catalog = Daemon::catalog()?;
    let mut steps = Vec::new();
    if has_role(site, Role::Catalog) && catalog.installed.is_some() {
        catalog.uninstall()?;
        // Delete the replica's state, because a replica that has left the catalog cannot start
        // again.
        if catalog.state_dir.exists() {
            fs::remove_dir_all(&catalog.state_dir)
                .map_err(|source| FileError::new(&catalog.state_dir, source))?;
        }
        steps.push(Step::ReplicaRemoved);
    }
    let roles = account::identities();
    // Delete the site's own key directory. If the site used the account's keys instead, move them
    // to a backup, unless the account has other roles.
    if let Some(identity) = site_keys::selected() {
        if identity.dir().exists() {
            fs::remove_dir_all(identity.dir())
                .map_err(|source| FileError::new(identity.dir(), source))?;
        }
        private_file::remove(&identity.description_file())?;
    } else if !roles.is_empty()
        && roles.iter().all(|identity| account::belongs_to_site(identity, &site.name))
    {
        set_aside_within(&dirs::keys()?)?;
    }
    steps.push(Step::StateLeft { dir: dirs::state()?.display().to_string() });
    Ok(steps)
}

/// How often to check a drain's progress. This is longer than the two-second interval at which a
/// foreman rereads its `StopOrder`.
const POLL_INTERVAL: Duration = Duration::from_millis(2_500);
const MESSAGE_INTERVAL: Span = Span::secs(30);
/// How long a drain may stay blocked. This is enough for a newly started foreman to reach its
/// masters.
const BLOCKED_MAX: Span = Span::secs(20);
