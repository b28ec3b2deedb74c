//! Finds masters and keys on a host that has joined a federation with an invitation token.
//!
//! The token lists the addresses of the federation's catalog and of the inviter's masters. A host
//! that joined with `--ssh` has a *route*: it reaches those addresses through an ssh tunnel.
//!
//! An invitation may not allow the host to run masters or workers in the federation. The host then
//! runs them under a *local authority*: a separate certificate authority for this host only.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::catalog::{Filter, Freshness, KeyKind, Pattern};
use muster_proto::certificates::derived_lifetime_ms;
use muster_proto::sync::Locked as _;
use muster_proto::wire::{CloseCode, Frame};
use muster_proto::{Peer, Role};
use muster_study::dirs;
use muster_transport::catalog;
use muster_transport::catalog::{CatalogError, addresses};
use muster_transport::certificates::peer_at;
use muster_transport::endpoint::{LinkKind, dial};
use muster_transport::frames::{LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::keys::{JoinedHost, KnownReplicas, block_on};
use muster_transport::route::{Destination, RouteRequest, SshRoute};
use tokio::time::sleep;

use crate::connect::find_master::{CONNECT_TIMEOUT, ELECTION_TIMEOUT, find_in_catalog_within};
use crate::user_credentials;

/// Opens the keys of a host that has joined a federation. Damaged keys yield `None`, because the
/// code that uses the keys reports the error.
pub fn host(keys: Option<&Path>) -> Option<JoinedHost> {
    let key_dir = keys.filter(|keys| !keys.as_os_str().is_empty());
    JoinedHost::open(&key_dir.map(Path::to_owned).or_else(|| dirs::keys().ok())?).ok()?
}

/// Returns the known addresses of the catalog's replicas. They come from the token, from
/// announcements by masters and foremen, or from a replica that this user runs as a service.
pub fn catalog(keys: Option<&Path>) -> Option<Vec<String>> {
    let key_dir = keys.filter(|keys| !keys.as_os_str().is_empty());
    let replicas = match host(keys) {
        Some(host) => host.replicas(),
        None => KnownReplicas::read(&key_dir.map(Path::to_owned).or_else(|| dirs::keys().ok())?),
    };
    Some(replicas).filter(|replicas| !replicas.is_empty())
}

/// Returns the projects in the catalog. If it yields none, asks the masters listed in the token.
/// Blocks; the result is cached for the process.
pub fn projects(keys: Option<&Path>) -> Vec<String> {
    // The key directory of the last call, and the project names that it found.
    static KNOWN: Mutex<Option<(Option<PathBuf>, Vec<String>)>> = Mutex::new(None);
    let mut cache = KNOWN.locked();
    if let Some((_, names)) =
        cache.as_ref().filter(|(cached_keys, _)| cached_keys.as_deref() == keys)
    {
        return names.clone();
    }
    let mut names = registered_projects(keys).unwrap_or_default();
    if names.is_empty() {
        names.extend(host(keys).iter().flat_map(reachable_masters).map(|(_, name)| name));
    }
    names.sort();
    names.dedup();
    *cache = Some((keys.map(Path::to_owned), names.clone()));
    names
}

/// Returns the projects in the catalog, or `None` if no catalog answers. This call blocks.
pub fn registered_projects(keys: Option<&Path>) -> Option<Vec<String>> {
    if let Some(route) = host(keys).and_then(|host| host.route()) {
        super::ssh_login::ensure_open(&keys.map(Path::to_owned).or_else(|| dirs::keys().ok())?);
        if let Some(names) = block_on(tunnelled_projects(&route)).ok()? {
            return Some(names);
        }
    }
    let replicas = catalog(keys)?;
    let credentials = Arc::new(user_credentials(keys.map(Path::to_owned)).ok()?);
    let listing = block_on(async {
        let client = catalog::CatalogClient::new(replicas, credentials);
        let filter = Filter { kind: KeyKind::Project, names: Pattern::All };
        let listing = client.list(&filter, Freshness::Stale, CONNECT_TIMEOUT).await;
        client.close().await;
        listing
    });
    Some(listing.ok()?.ok()?.0.into_iter().map(|entry| entry.key.name).collect())
}

/// Lists the projects through the ssh tunnel.
///
/// If the tunnel is down, the result depends on which end opens it:
///
/// - A user's computer opens the tunnel itself (`login` is set). The result is an empty list.
/// - A site's tunnel is opened from the other end. The result is `None`, and the caller then tries
///   the catalog directly.
async fn tunnelled_projects(route: &SshRoute) -> Option<Vec<String>> {
    let names = route.query_tunnel(&RouteRequest::Projects).await.ok();
    names.or_else(|| route.settings.login.is_some().then(Vec::new))
}

/// Finds the address of a project's master, in the catalog or among the masters in the token.
///
/// # Errors
/// Fails if the catalog does not answer, and none of the masters has the project.
pub(crate) async fn find(
    host: &JoinedHost,
    project: &str,
    credentials: &Arc<Credentials>,
) -> Result<Option<SocketAddr>, CatalogError> {
    if let Some(route) = host.route()
        && let Some(mut names) = tunnelled_projects(&route).await
    {
        // If the project is not listed and no catalog is known, ask another project's master for
        // the catalog's addresses, and list the projects again.
        if let Some(other_project) = names
            .first()
            .filter(|_| !names.iter().any(|name| name == project) && host.replicas().is_empty())
        {
            let master = route.address(Destination::Project(other_project.clone()));
            tokio::time::timeout(CONNECT_TIMEOUT, learn_catalog(master, credentials)).await.ok();
            names = tunnelled_projects(&route).await.unwrap_or_default();
        }
        let is_known = names.iter().any(|name| name == project);
        return Ok(is_known.then(|| route.address(Destination::Project(project.to_owned()))));
    }
    let replicas = host.replicas();
    let catalog_result = if replicas.is_empty() {
        Ok(None)
    } else {
        tokio::select! {
            found = find_in_catalog_within(replicas.clone(), project, credentials, CONNECT_TIMEOUT) => found,
            Some(found) = find_without_catalog(host, project, credentials) => return Ok(Some(found)),
        }
    };
    if let Ok(None) | Err(_) = catalog_result
        && let Some((address_text, _)) =
            reachable_masters(host).into_iter().find(|(_, name)| name == project)
    {
        let candidates = addresses::resolve(&[address_text]).await;
        return Ok(addresses::first_that_answers(&candidates, credentials, &[Role::Master]).await);
    }
    // Without a quorum, the catalog's replicas may be electing a leader. Wait for them last, so
    // that an election delays only commands that cannot find their master in any other way.
    if catalog_result == Err(CatalogError::NoQuorum) {
        let remaining_timeout = ELECTION_TIMEOUT - CONNECT_TIMEOUT;
        return find_in_catalog_within(replicas, project, credentials, remaining_timeout).await;
    }
    catalog_result
}

/// Asks a master for the catalog's addresses, in case the catalog was set up after this host was
/// invited.
async fn learn_catalog(master: SocketAddr, credentials: &Credentials) -> Option<()> {
    let link = dial(master, credentials, LinkKind::Control, &[Role::Master]).await.ok()?;
    let (_sending, mut frames) = exchange_hello(&link, LinkSide::Dialer, credentials).await.ok()?;
    loop {
        if let Frame::Addresses(announcement) = frames.next(Role::Master).await.ok()? {
            KnownReplicas::learn(credentials, &announcement.catalog);
            link.close(CloseCode::Done);
            return Some(());
        }
    }
}

/// Gives the catalog a head start, then returns the first master in the token that serves
/// `project`. After a failover that master may be only a standby. The client that connects to it
/// then asks the catalog again.
async fn find_without_catalog(
    host: &JoinedHost,
    project: &str,
    credentials: &Credentials,
) -> Option<SocketAddr> {
    sleep(CATALOG_HEAD_START).await;
    for address in addresses::resolve(&host.parents()).await {
        if peer_at(credentials, address)
            .await
            .is_ok_and(|peer| peer.role == Role::Master && peer.name == project)
        {
            return Some(address);
        }
    }
    None
}

/// Returns the address and project of each master in the token that answers.
fn reachable_masters(host: &JoinedHost) -> Vec<(String, String)> {
    let peers = host.peers_at(host.parents()).into_iter();
    peers
        .filter_map(|(address_text, peer)| {
            Some((address_text, peer.filter(|peer| peer.role == Role::Master)?.name))
        })
        .collect()
}

/// Returns the keys for a master that a library client starts. A joined host that may not run
/// masters in its federation uses a local authority instead.
pub fn keys_for_own_master(keys: PathBuf) -> PathBuf {
    let master = Peer { role: Role::Master, site: "home".to_owned(), name: String::new() };
    if host(Some(&keys)).is_some_and(|host| {
        // `None` means that this host may not issue a master's certificate.
        derived_lifetime_ms(host.role_for(&master).credentials.peer(), &master).is_none()
    }) {
        keys.join(LOCAL_AUTHORITY_DIR)
    } else {
        keys
    }
}

/// Returns the directory of this host's local authority, if a master has used it.
pub fn local_keys(keys: Option<&Path>) -> Option<PathBuf> {
    let local = keys.map(Path::to_owned).or_else(|| dirs::keys().ok())?.join(LOCAL_AUTHORITY_DIR);
    local.join("authority.key").exists().then_some(local)
}

/// Returns the local authority's key directory if a worker needs it. That is the case if the
/// worker's `parent` runs on this host, and the invitation does not allow this host to run workers.
pub fn keys_for_local_worker(keys: &Path, parent: SocketAddr) -> Option<PathBuf> {
    let lacks_worker_role = host(Some(keys)).is_some_and(|host| {
        let runs_workers = |role| matches!(role, Role::Foreman | Role::Worker);
        matches!(host.credentials.peer().role, Role::Submitter | Role::Observer)
            && !(host.roles().iter()).any(|joined| runs_workers(joined.credentials.peer().role))
    });
    local_keys(Some(keys))
        .filter(|_| lacks_worker_role && addresses::is_own_address(parent, parent.port()))
}

const CATALOG_HEAD_START: Duration = Duration::from_millis(500);
const LOCAL_AUTHORITY_DIR: &str = "local";
