//! Runs at a site: keeps its services running while its tunnel is open, and moves its foreman away
//! from a login node that is gone.

use std::fs::File;
use std::thread::sleep;
use std::time::Duration;

use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use rustix::process::{WaitOptions, wait};

use super::repair::{start_services, stopped_services};
use crate::cluster::daemon::Daemon;
use crate::notice::{Notice, notify};
use crate::pool_site::Site;
use crate::services::Manager;
use crate::services::definition::{ServiceLocation, this_host};
use crate::waiting::wait_for;

/// Restarts the site's services whenever they have ended, after growing pauses. A service that was
/// stopped on purpose has no definition any more, or is left to systemd.
pub(super) fn keep_services_running(site: &Site) {
    let is_stopped = || stopped_services(site).is_ok_and(|services| !services.is_empty());
    let mut pause = CHECK_INTERVAL;
    let mut running_time = Duration::ZERO;
    restart(site);
    if Manager::find_persistent() == Manager::Systemd {
        return;
    }
    loop {
        sleep(CHECK_INTERVAL);
        // Collect the services that this thread has started, and that have ended.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        running_time += CHECK_INTERVAL;
        if is_stopped() {
            if std::mem::take(&mut running_time) > PAUSE_MAX {
                pause = CHECK_INTERVAL;
            }
            // The pause also lets a command at the site finish its own restart of the service.
            sleep(pause);
            if is_stopped() && restart(site) {
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}

/// Starts the stopped services. Returns `false` if an agent is changing the site.
fn restart(site: &Site) -> bool {
    let lock = open_lock(site);
    if lock
        .as_ref()
        .is_some_and(|lock| matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
    {
        return false;
    }
    if let Err(error) = start_services(site) {
        notify(&Notice::RepairFailed { error: error.to_string() });
    }
    true
}

/// Keeps the far end of the site's tunnel from starting services, until the result is dropped.
/// Returns `None` on a file system without locks.
pub(super) fn suspend(site: &Site) -> Option<File> {
    open_lock(site).filter(|lock| lock.lock_shared().is_ok())
}

fn open_lock(site: &Site) -> Option<File> {
    let path = super::ssh::private_dir().ok()?.join(format!("{}.lock", site.name));
    // NFS needs a readable file for a shared lock, and a writable one for an exclusive lock.
    File::options().read(true).append(true).create(true).open(path).ok()
}

/// Returns the login node of the site's foreman, if that is another node and no foreman runs there.
/// Waits until the foreman's lock is either renewed or stale.
pub(super) fn find_abandoned_node(site: &Site) -> Result<Option<String>, CommandError> {
    let foreman = Daemon::foreman(site)?;
    let ServiceLocation::Elsewhere(host) = foreman.location()? else {
        return Ok(None);
    };
    let renewed_at = foreman.lock_renewed_at();
    let event = format!("a sign of life from the foreman on {host}");
    let is_abandoned = wait_for(&event, LOCK_TIMEOUT, || {
        if foreman.lock_holder().is_none() {
            Some(true)
        } else {
            (foreman.lock_renewed_at() != renewed_at).then_some(false)
        }
    });
    Ok((is_abandoned == Some(true)).then_some(host))
}

/// Assigns the site's foreman to this node. The node `from` then refuses to start it.
pub(super) fn move_foreman_here(site: &Site, from: String) -> Result<(), CommandError> {
    if let Some(service) = Daemon::foreman(site)?.installed {
        service.moved_here().save()?;
        notify(&Notice::SiteMoved { site: site.name.clone(), from, to: this_host() });
    }
    Ok(())
}

const CHECK_INTERVAL: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// A little more than the age at which a lock is stale.
const LOCK_TIMEOUT: Span = Span::secs(65);
