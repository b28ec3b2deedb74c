//! Finds all projects of a federation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Pattern};
use muster_proto::diagnostic::CommandError;
use muster_session::connect::{find_master, joined};
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;

use crate::args::MasterAddressArgs;
use crate::runtime::runtime;

/// Returns the names of the projects in the catalog and on this host. If there are none, returns
/// the projects that `muster join` saved.
pub fn known_projects(args: &MasterAddressArgs) -> Result<BTreeSet<String>, CommandError> {
    let mut registered = BTreeMap::new();
    if let Some(replicas) = args.catalog.replicas_or_joined(args.keys.as_deref()) {
        let credentials = Arc::new(user_credentials(args.keys.clone())?);
        let answer = runtime()?.block_on(async {
            let client = CatalogClient::new(replicas, credentials);
            let filter = Filter { kind: KeyKind::Project, names: Pattern::All };
            let answer = client.list(&filter, Freshness::Stale, CATALOG_TIMEOUT).await;
            client.close().await;
            answer
        });
        match answer {
            Ok((items, _)) => {
                registered.extend(items.into_iter().map(|item| (item.key.name, Vec::new())))
            }
            Err(_) => eprintln!(
                " warning: the catalog does not answer, so projects on other hosts may be missing"
            ),
        }
    }
    Ok(master_addresses(args, registered)?.into_keys().collect())
}

/// Returns the master addresses for each project.
///
/// With `--master`, the result is only that address. Otherwise, it combines the catalog's projects
/// (`registered`) with the projects on this host. If there are none, the addresses saved by `muster
/// join` are used.
pub fn master_addresses(
    args: &MasterAddressArgs,
    registered: BTreeMap<String, Vec<String>>,
) -> Result<BTreeMap<String, Vec<String>>, CommandError> {
    if let Some(address) = &args.master {
        return Ok(BTreeMap::from([(address.clone(), vec![address.clone()])]));
    }
    let mut projects = registered;
    for name in find_master::projects_here()? {
        if let Ok(Some(address)) = find_master::find_on_this_host(&name) {
            projects.entry(name).or_insert_with(|| vec![address.to_string()]);
        }
    }
    if let Some(host) = joined::host(args.keys.as_deref()).filter(|_| projects.is_empty()) {
        for (address, peer) in host.peers_at(host.parents()) {
            let name = peer.filter(|peer| peer.role == Role::Master).map(|peer| peer.name);
            projects.extend(name.map(|name| (name, vec![address])));
        }
    }
    projects.retain(|name, _| args.project.as_ref().is_none_or(|requested| requested == name));
    Ok(projects)
}

const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
