//! Refuses an upgrade that would split a federation, before anything is changed.
//!
//! An old standby that keeps running could take over its project, and the new masters cannot start
//! without a majority of the catalog. The old catalog cannot be asked for its members, so the
//! standbys and replicas are taken from the certificates that this host has issued.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_node::daemon::is_paired;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};
use muster_session::connect::{joined, site_keys};
use muster_session::user_credentials;
use muster_study::dirs;
use muster_transport::catalog::CatalogClient;
use muster_transport::identity::Authority;

use super::Sites;
use super::build::Build;
use super::phase::{Tier, outdated_services};
use crate::cluster::daemon::Daemon;
use crate::defaults::standby_name;
use crate::notice::{Notice, notify};
use crate::remote_site::{SiteError, SiteRecord};
use crate::services::definition::{ServiceDefinition, ServiceLocation};

/// Checks that the upgrade reaches every standby and a majority of the replicas. `local` has this
/// host's outdated services.
pub(super) fn check(
    local: &[ServiceDefinition],
    records: &BTreeMap<String, SiteRecord>,
    sites: &Sites,
) -> Result<(), CommandError> {
    let is_idle = local.is_empty() && sites.sessions.is_empty() && sites.missed.is_empty();
    if is_idle || site_keys::selected().is_some() {
        return Ok(());
    }
    let mut members = Vec::new();
    if let Some(authority) = Authority::open(&dirs::keys()?)? {
        let current = authority.members()?.into_iter().filter(|member| member.revoked.is_none());
        members.extend(current.map(|member| member.peer));
    }
    let sites_with = |role| {
        let peers = members.iter().filter(|peer| peer.role == role);
        BTreeSet::from_iter(peers.map(|peer| peer.site.as_str()))
    };
    check_standbys(local, &members, records, sites)?;
    let replica_sites = sites_with(Role::Catalog);
    if !local.is_empty() || replica_sites.iter().any(|site| sites.missed.contains_key(*site)) {
        check_replicas(&replica_sites, records, sites)?;
    }
    for site in sites_with(Role::Foreman) {
        if !local.is_empty() && !records.contains_key(site) {
            notify(&Notice::InvitedSiteNotUpgraded { site: site.to_owned() });
        }
    }
    Ok(())
}

fn check_standbys(
    local: &[ServiceDefinition],
    members: &[Peer],
    records: &BTreeMap<String, SiteRecord>,
    sites: &Sites,
) -> Result<(), CommandError> {
    let has_standby = |site: &str| {
        members.iter().any(|peer| peer.role == Role::Master && peer.name == standby_name(site))
    };
    for (site, reason) in &sites.missed {
        if has_standby(site) {
            let name = standby_name(site);
            return Err(refusal(&format!(
                "the standby at {site} cannot be stopped ({reason}). Repeat this command when that is \
                 fixed. If the standby is gone for good, first run `muster key revoke {name}`"
            )));
        }
    }
    if records.keys().any(|site| has_standby(site) && !sites.sessions.contains_key(site)) {
        // An interrupted upgrade has passed this check, and has upgraded that standby already.
        return Ok(());
    }
    // A standby that was started by hand shows only in the state of its running primary.
    for master in local.iter().filter(|service| Tier::of(service) == Some(Tier::Masters)) {
        let project = master.option("--project").unwrap_or_default();
        let is_known = sites.standby_projects.iter().any(|name| name == project)
            || local.iter().any(|other| {
                Tier::of(other) == Some(Tier::Standbys)
                    && other.option("--project") == Some(project)
            });
        if !is_known && runs_replaced_program(master)? && is_paired(&master.state_dir()?) {
            return Err(refusal(&format!(
                "{project} has a standby that `muster site add` has not set up. Stop that standby, \
                 and repeat this command"
            )));
        }
    }
    Ok(())
}

fn check_replicas(
    replica_sites: &BTreeSet<&str>,
    records: &BTreeMap<String, SiteRecord>,
    sites: &Sites,
) -> Result<(), CommandError> {
    let total = replica_sites.len() + usize::from(Daemon::catalog()?.installed.is_some());
    let mut missed = Vec::new();
    let mut invited_count = 0;
    for site in replica_sites {
        if let Some(reason) = sites.missed.get(*site) {
            missed.push(format!("{site} ({reason})"));
        } else if !records.contains_key(*site) {
            missed.push(format!("{site} (its operator must upgrade it first)"));
            invited_count += 1;
        }
    }
    let has_majority = |missed_count| missed_count == 0 || 2 * missed_count < total;
    if has_majority(missed.len())
        || invited_count > 0
            && has_majority(missed.len() - count_answering_replicas()?.min(invited_count))
    {
        return Ok(());
    }
    Err(refusal(&format!(
        "a majority of the catalog's {total} replicas is needed, and these cannot be upgraded: {}",
        missed.join(", ")
    )))
}

/// Counts the replicas that already speak this wire version.
fn count_answering_replicas() -> Result<usize, CommandError> {
    let credentials = Arc::new(user_credentials(None)?);
    let nodes = joined::catalog(None).into_iter().flatten().map(async |address| {
        let client = CatalogClient::of_replica(vec![address], Arc::clone(&credentials));
        let status = client.status(ANSWER_TIMEOUT).await;
        client.close().await;
        status.ok().map(|status| status.node)
    });
    Ok(BTreeSet::from_iter(runtime()?.block_on(join_all(nodes)).into_iter().flatten()).len())
}

/// Fails if a service was set up by a later release, whose state this executable cannot open.
pub(super) fn refuse_downgrade(local: &[ServiceDefinition]) -> Result<(), CommandError> {
    let wire_version = Build::current()?.wire_version;
    let is_later = |service: &&ServiceDefinition| {
        service.build.as_ref().is_some_and(|build| build.wire_version > wire_version)
    };
    local.iter().find(is_later).map_or(Ok(()), |service| {
        let program = service.program().display();
        Err(refusal(&format!("{} was set up by a later release, {program}", service.name())))
    })
}

/// Fails if a master on this host runs another build, because a site must not be upgraded before
/// its master.
pub(super) fn refuse_outdated_master() -> Result<(), CommandError> {
    for service in outdated_services()? {
        if service.words()[0] == "master" && runs_replaced_program(&service)? {
            return Err(refusal(&format!(
                "this host still runs another build of Muster. First upgrade it and its sites with \
                 `muster up {}`",
                service.option("--project").unwrap_or_default()
            )));
        }
    }
    Ok(())
}

fn runs_replaced_program(service: &ServiceDefinition) -> Result<bool, CommandError> {
    let is_running = matches!(service.location()?, ServiceLocation::Process(_));
    Ok(is_running && !service.runs_as(&service.with_command(service.words())?))
}

fn refusal(reason: &str) -> CommandError {
    SiteError::Failed(format!("nothing was changed, because {reason}")).into()
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
