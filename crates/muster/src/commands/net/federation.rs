//! `muster net check --all`: probes every daemon in the federation, and cross-checks the catalog's
//! registrations against each master's status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_node::copy_request::send_request;
use muster_proto::Role;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Member, NamedItem, Pattern, Value};
use muster_proto::certificates::life_cycle::WARNING_MS;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::{NoteKind, Problem};
use muster_proto::text::quantity::counted;
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::wire::{CloseCode, PoolSummary, StandbyState, StatusReply};
use muster_report::escape::escape_control;
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;
use muster_transport::identity::Credentials;

use super::Steps;
use super::probe::{Probe, ProbeFailure};
use crate::args::MasterAddressArgs;
use crate::known_projects::master_addresses;
use crate::output::format_minutes;

/// The replicas, projects and foremen registered in the catalog.
#[derive(Default)]
struct Registrations {
    members: Vec<Member>,
    /// The addresses of each project's master.
    projects: BTreeMap<String, Vec<String>>,
    /// The addresses of each foreman, by `SITE/NAME`.
    foremen: BTreeMap<String, Vec<String>>,
}

/// Probes the federation, and adds a line (a step) to the report for each daemon and each problem.
/// The boolean in `steps.add` says whether the check passed.
pub async fn check(args: &MasterAddressArgs, steps: &mut Steps) -> Result<(), CommandError> {
    let credentials = Arc::new(user_credentials(args.keys.clone())?);
    let replicas = args.catalog.replicas_or_joined(args.keys.as_deref());
    let mut registrations = None;
    match replicas {
        Some(replicas) => registrations = read_catalog(replicas, &credentials, steps).await,
        None => steps.warn("catalog", "this account knows no catalog, so no master can have a standby; `muster service install catalog start` starts one"),
    }
    if let Some(registrations) = &registrations {
        check_replicas(&registrations.members, &credentials, steps).await;
    }
    let projects = master_addresses(
        args,
        registrations
            .as_ref()
            .map(|registrations| registrations.projects.clone())
            .unwrap_or_default(),
    )?;
    if projects.is_empty() {
        steps.add("master", false, "none is found: start one, or give --master or --catalog");
    }
    let mut reported_notes = Vec::new();
    for (name, addresses) in &projects {
        let Some(status) = fetch_master_status(name, addresses, args, &credentials, steps).await
        else {
            continue;
        };
        if registrations
            .as_ref()
            .is_some_and(|registrations| !registrations.projects.contains_key(name))
            && args.master.is_none()
        {
            let text = format!(
                "{name} is not in the catalog: start its master again with --catalog, or check the catalog from its host"
            );
            steps.add("catalog", false, text);
        }
        check_standby(name, &status, steps);
        check_sites(name, &status, registrations.as_ref(), steps);
        check_pools(&status, steps);
        steps.add_problems(name, &status);
        check_notes(name, &status, steps);
        reported_notes.extend(status.notes);
    }
    for note in muster_deploy::tunnel::notes() {
        if !reported_notes.contains(&note.clone().into()) {
            steps.add("tunnel", false, note.to_string());
        }
    }
    check_foremen(&registrations.unwrap_or_default().foremen, &credentials, steps).await;
    Ok(())
}

async fn read_catalog(
    replicas: Vec<String>,
    credentials: &Arc<Credentials>,
    steps: &mut Steps,
) -> Option<Registrations> {
    let client = CatalogClient::new(replicas, Arc::clone(credentials));
    let list = async |kind, freshness| {
        let names = Pattern::All;
        let registrations = client.list(&Filter { kind, names }, freshness, ANSWER_TIMEOUT).await;
        registrations.map(|(items, _)| items)
    };
    let (members, projects, foremen, quorum_read) = tokio::join!(
        list(KeyKind::Member, Freshness::Stale),
        list(KeyKind::Project, Freshness::Stale),
        list(KeyKind::Foreman, Freshness::Stale),
        list(KeyKind::Member, Freshness::Linearizable),
    );
    client.close().await;
    match quorum_read {
        Ok(_) => steps.add("catalog", true, "a majority of its replicas answers"),
        Err(error) => steps.add(
            "catalog",
            false,
            format!("{error}; start the replicas that are down, and open their port"),
        ),
    }
    let mut registrations = Registrations::default();
    for NamedItem { key, item } in [members.ok()?, projects.ok()?, foremen.ok()?].concat() {
        if let Value::Member(member) = item.value {
            registrations.members.push(member);
        } else if let Value::Project(project) = item.value {
            registrations.projects.insert(key.name, project.addresses);
        } else if let Value::Foreman(foreman) = item.value {
            registrations.foremen.insert(key.name, foreman.addresses);
        }
    }
    Some(registrations)
}

async fn check_replicas(members: &[Member], credentials: &Credentials, steps: &mut Steps) {
    let probes =
        members.iter().map(|member| Probe::of(&member.addresses, Role::Catalog, credentials));
    for (member, probe) in members.iter().zip(join_all(probes).await) {
        let daemon = member.peer.to_string();
        match probe {
            Ok(probe) => {
                steps.add("replica", true, format!("{daemon} answers {}", probe.describe()));
                probe.check_clock(&daemon, steps);
            }
            Err(failure) => {
                let remedy = "start it, or open its port; if it is gone for good, use `muster catalog remove`";
                let text = failure.describe(&daemon, &member.addresses, remedy);
                steps.add("replica", false, text);
            }
        }
    }
    if members.len() < 3 {
        let text = format!(
            "it has {} of the three replicas that it needs to survive the loss of a host; `muster site add --replica` adds one",
            members.len()
        );
        steps.warn("catalog", text);
    }
}

async fn fetch_master_status(
    name: &str,
    addresses: &[String],
    args: &MasterAddressArgs,
    credentials: &Credentials,
    steps: &mut Steps,
) -> Option<StatusReply> {
    let daemon = format!("the master of {name}");
    let request = async {
        let probe = Probe::of(addresses, Role::Master, credentials).await?;
        let location = MasterLocation {
            address: Some(probe.address.to_string()),
            keys: args.keys.clone(),
            ..MasterLocation::default()
        };
        let client = location.connect(CONNECT_TIMEOUT).await.map_err(ProbeFailure::other)?;
        let status = client.status().await.map_err(ProbeFailure::other);
        if status.as_ref().is_ok_and(|status| status.standby.is_none()) {
            check_allowed_standbys(name, probe.address, credentials, steps).await;
        }
        client.close().await;
        Ok::<_, ProbeFailure>((probe, status?))
    };
    match request.await {
        Ok((probe, status)) => {
            steps.add("master", true, format!("{daemon} answers {}", probe.describe()));
            probe.check_clock(&daemon, steps);
            Some(status)
        }
        Err(failure) => {
            let text = failure.describe(
                &daemon,
                addresses,
                "start it, open its port, or give it --advertise",
            );
            steps.add("master", false, text);
            None
        }
    }
}

/// Reports that a project has no connected standby. This is a failure if the project allows another
/// host to be its standby, and otherwise only a warning. Anyone but the project's owner always gets
/// the warning, because only the owner may list the allowed hosts.
async fn check_allowed_standbys(
    project: &str,
    master: SocketAddr,
    credentials: &Credentials,
    steps: &mut Steps,
) {
    let mut is_standby_expected = false;
    if let Ok(accepted) = send_request(master, credentials, &CopyRequest::ListStandbyHosts).await {
        // Ignore the primary's own key, which is on the list after a takeover.
        let primary_key = accepted.link.member_key();
        accepted.link.finish(CloseCode::Done).await;
        if let Reply::StandbyHosts(keys) = accepted.reply {
            is_standby_expected = keys.into_iter().any(|key| Some(key) != primary_key);
        }
    }
    if is_standby_expected {
        let text = format!(
            "{project} allows a host as its standby, but no standby is connected: start its other master, or use `muster master deny-standby`"
        );
        steps.add("standby", false, text);
    } else {
        steps.warn("standby", format!("{project} has none; `muster site add --standby` adds one"));
    }
}

fn check_standby(project: &str, status: &StatusReply, steps: &mut Steps) {
    let Some(standby) = &status.standby else {
        return;
    };
    // `Steps::add_problems` reports these problems, so do not repeat them.
    if status
        .problems()
        .any(|problem| matches!(problem.kind.name, "standby_silent" | "standby_unreachable"))
    {
        return;
    }
    let daemon = format!("the standby of {project} on {}", standby.host);
    match standby.state {
        StandbyState::InSync => steps.add("standby", true, format!("{daemon} is in sync")),
        StandbyState::CatchingUp => {
            steps.warn("standby", format!("{daemon} is catching up, and would not take over yet"))
        }
        StandbyState::Blocking | StandbyState::Lost => steps.add(
            "standby",
            false,
            format!("{daemon} does not answer: start it, or check the master from there"),
        ),
    }
}

fn check_sites(
    project: &str,
    status: &StatusReply,
    registrations: Option<&Registrations>,
    steps: &mut Steps,
) {
    let registered = registrations.map(|registrations| {
        BTreeSet::from_iter(registrations.foremen.keys().filter_map(|key| key.split('/').next()))
    });
    for site in status.activity.iter().flat_map(|activity| &activity.sites) {
        let name = &site.site;
        if site.is_silent {
            // `Steps::add_problems` reports the cause, if the master names one.
            let is_cause =
                |problem: Problem<'_>| problem.is_about_link() && problem.note.site() == Some(name);
            if !status.problems().any(is_cause) {
                steps.add(
                    "site",
                    false,
                    format!("{name} has lost its link to {project}: run this check there"),
                );
            }
        } else if status.sites.iter().any(|linked| linked.peer.site == *name) {
            steps.add(
                "site",
                true,
                format!("{name} reaches {project}, with {}", counted(site.workers, "worker")),
            );
            // A foreman that connects directly to the master needs the catalog to find a standby.
            if site.parent_site.is_empty()
                && registered.as_ref().is_some_and(|sites| !sites.contains(name.as_str()))
            {
                let text = format!(
                    "the foreman of {name} is not in the catalog, and would not follow a standby: run this check there"
                );
                steps.warn("catalog", text);
            }
        }
    }
}

/// Reports the pools that start no workers, and the sites that have neither a pool nor a connected
/// worker or foreman below them.
fn check_pools(status: &StatusReply, steps: &mut Steps) {
    for (site, idle) in &status.idle_pools {
        let mut sites = status.activity.iter().flat_map(|activity| &activity.sites);
        if sites.any(|known| known.site == *site && known.paused_pools.contains(&idle.name)) {
            let name = &idle.name;
            steps.warn(
                "pool",
                format!("the pool {name} of {site} is paused until `muster pool resume {name}`"),
            );
            continue;
        }
        let text = format!(
            "the pool {} of {site} starts no workers: {}; see `muster pool show` there",
            idle.name,
            escape_control(&idle.reason)
        );
        let is_working = |pool: &PoolSummary| {
            pool.site == *site && pool.name == idle.name && pool.size.workers > 0
        };
        if status.pools.iter().any(is_working) {
            steps.warn("pool", text);
        } else {
            steps.add("pool", false, text);
        }
    }
    for site in status.sites.iter().filter(|site| site.below == 0).map(|site| &site.peer.site) {
        if status.pools.iter().all(|pool| pool.site != *site) {
            steps.warn("pool", format!("{site} has no worker and has reported no pool yet; if it should run tasks, see `muster pool list` there"));
        }
    }
}

/// Reports TCP fallbacks and the next certificate expiry.
fn check_notes(project: &str, status: &StatusReply, steps: &mut Steps) {
    for note in &status.notes {
        let Some(kind) = note.typed().map(|typed| &typed.kind) else {
            continue;
        };
        let text = format!("{project}: {note}");
        if matches!(kind, NoteKind::LinkByTcp { .. }) {
            steps.warn("link", text);
        }
    }
    if let Some(left_ms) = status.certificates_left.map(|left| left.0 / 1_000) {
        let is_ok = left_ms > WARNING_MS;
        let remedy =
            if is_ok { "" } else { ": start a daemon on the host of the key, which renews it" };
        let text = format!(
            "the next certificate of {project} or its sites expires in {}{remedy}",
            format_minutes(left_ms)
        );
        steps.add("certificate", is_ok, text);
    }
}

/// Checks the foremen that this host can reach. A foreman need not be reachable from outside its
/// site.
async fn check_foremen(
    foremen: &BTreeMap<String, Vec<String>>,
    credentials: &Credentials,
    steps: &mut Steps,
) {
    let probes = foremen.values().map(|addresses| Probe::of(addresses, Role::Foreman, credentials));
    for (name, probe) in foremen.keys().zip(join_all(probes).await) {
        if let Ok(probe) = probe {
            probe.check_clock(&format!("the foreman {name}"), steps);
        }
    }
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
