//! Configures a site's reserve when the site is added, and withdraws it when work is stopped.
//!
//! Unless its reserve is withdrawn, a site keeps starting tasks after the master has stopped.

use std::fs;

use muster_node::daemon::{SiteState, read_spool};
use muster_node::runtime::runtime;
use muster_node::site_rules::{StopOrder, rules_path};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_proto::wire::{ReserveState, StatusReply};
use muster_session::FileError;
use muster_session::connect::stopped_master::StoppedMaster;

use super::daemon::Daemon;
use super::primary;
use crate::notice::{Notice, notify};
use crate::pool_site::Site;
use crate::step::Step;
use crate::waiting::wait_for;

/// Adds the default `reserve_hours` rule to a new site. Sites that have run before are left
/// unchanged.
pub fn set_default_rule(site: &Site) -> Result<Vec<Step>, FileError> {
    let path = rules_path(&site.state_dir);
    let rules = fs::read_to_string(&path).unwrap_or_default();
    if site.state_dir.join("journal").exists() || rules.contains("reserve_hours") {
        return Ok(Vec::new());
    }
    // Prepend the rule, because a line appended to the file could end up inside a TOML table.
    let rules = format!("reserve_hours = {DEFAULT_HOURS}\n{rules}");
    muster_study::dirs::create_private(&site.state_dir)
        .and_then(|()| fs::write(&path, rules))
        .map_err(|source| FileError::new(&path, source))?;
    Ok(vec![Step::ReserveSet { hours: DEFAULT_HOURS, rules: path.display().to_string() }])
}

/// Warns about each site that may have missed the master's request to withdraw its reserve.
/// `status` must have been fetched after that request. `tasks` describes the affected tasks in the
/// warning.
pub fn warn_of_unreachable_sites(status: &StatusReply, tasks: &str) {
    unreachable_reserves(status).for_each(|reserve| warn_of_site(&reserve.site, tasks));
}

/// Returns the reserves of the sites that do not answer the master.
pub fn unreachable_reserves(
    status: &StatusReply,
) -> impl Iterator<Item = &muster_proto::wire::ReserveStatus> {
    status.reserves.iter().filter(|reserve| {
        let is_unresponsive = status.notes.iter().filter_map(|note| note.typed()).any(|note| {
            matches!(&note.kind, NoteKind::NoAnswer { foreman } if foreman.site == reserve.site)
        });
        reserve.state == ReserveState::Disconnected || is_unresponsive && reserve.is_configured()
    })
}

/// Warns that a site may still start `tasks`, and explains how to stop it.
fn warn_of_site(site: &str, tasks: &str) {
    notify(&Notice::ReserveNotWithdrawn { site: site.to_owned(), tasks: tasks.to_owned() });
}

/// Asks a master on this host to withdraw the reserves from all sites. Call this before stopping
/// the master.
pub fn withdraw_from_sites(master: &Daemon) -> Result<(), CommandError> {
    let withdraw = async {
        if master.installed.is_none() {
            return Ok(None);
        }
        let client = primary::of_project(&master.name).connect(std::time::Duration::ZERO).await?;
        client.withdraw_reserves().await?;
        let status = client.status().await?;
        client.close().await;
        Ok::<_, CommandError>(Some(status))
    };
    let tasks = format!("tasks of {}", master.name);
    let result =
        runtime()?.block_on(async { tokio::time::timeout(ANSWER_TIMEOUT, withdraw).await });
    if let Ok(Ok(Some(status))) = result {
        warn_of_unreachable_sites(&status, &tasks);
    } else if let Some(stopped) = StoppedMaster::read(&master.state_dir) {
        // The master did not answer, so warn about the sites that it recorded when it stopped.
        stopped.sites_with_reserve.iter().for_each(|site| warn_of_site(site, &tasks));
    }
    Ok(())
}

/// Makes the local foreman drop its reserves, so that the reserved tasks do not run after a
/// restart.
///
/// A foreman drops its reserves when its site is closed. This function therefore closes the site by
/// writing a `StopOrder` file, waits for up to five seconds, and removes the file again.
pub fn drop_at_site(site: &Site) -> Result<(), FileError> {
    let dir = &site.state_dir;
    let is_empty = || read_spool(dir).is_none_or(|spool| spool.reserved_count() == 0);
    if is_empty() || StopOrder::read(dir).is_some() {
        return Ok(());
    }
    let write = |order| StopOrder::write(order, dir).map_err(|source| FileError::new(dir, source));
    let order = StopOrder {
        state: SiteState::Closed,
        reason: "it is being stopped by `muster down`".to_owned(),
    };
    write(Some(&order))?;
    if wait_for("the foreman to drop its reserve", Span::secs(5), || is_empty().then_some(()))
        .is_none()
    {
        notify(&Notice::ReserveKept { site: site.name.clone() });
    }
    write(None)
}

/// The hours of work that a new site keeps in reserve: enough for one night.
const DEFAULT_HOURS: u32 = 12;
const ANSWER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
