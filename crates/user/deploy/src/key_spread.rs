//! Sends an updated list of trusted and revoked keys to every daemon that this host can find, and
//! reports which daemons confirmed it. The list spreads from those daemons to the others.
//!
//! There are two kinds of confirmation. A daemon that this command *reaches* confirms on the same
//! connection. Any other host polls for the list and confirms later, which
//! `Authority::has_confirmed` reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_host::tasks::Tasks;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Pattern, Value};
use muster_proto::diagnostic::CommandError;
use muster_proto::{Digest, Peer, Role};
use muster_session::connect::find_master::{self, MasterLocation};
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::addresses::resolve;
use muster_transport::endpoint::trust_exchange::push_trust_list;
use muster_transport::identity::{Authority, Credentials, JoinedMember};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cluster::catalog_addresses::replicas_of;
use crate::notice::{Notice, notify};

/// Tracks which processes have received the key list.
#[derive(Debug, Default)]
pub struct KeyDistribution {
    /// The processes that confirmed the list directly to this command.
    reached: BTreeMap<Peer, SocketAddr>,
    /// The key digests of the hosts on which the processes in `reached` run.
    reached_host_keys: BTreeSet<Digest>,
    /// The names of the processes that were found but did not confirm, such as `east/foreman/f1`.
    unconfirmed: BTreeSet<String>,
    /// Hosts that may run a master that this command could not reach. The caller warns that it
    /// cannot list a revoked person's tasks there.
    pub unreached_master_hosts: Vec<Peer>,
}

/// The display name and addresses of a process that should receive the list.
type Target = (String, Vec<String>);

impl KeyDistribution {
    /// Sends the key list, and reports which processes have confirmed receiving it.
    ///
    /// # Errors
    /// Fails if the keys cannot be read.
    pub async fn run(
        authority: &Authority,
        location: &MasterLocation,
    ) -> Result<KeyDistribution, CommandError> {
        let credentials = Arc::new(user_credentials(location.keys.clone())?);
        let mut replicas = replicas_of(location);
        let configured_addresses = replicas.iter().flatten().chain(&location.address);
        let mut targets: Vec<Target> =
            configured_addresses.map(|address| (address.clone(), vec![address.clone()])).collect();
        for project in find_master::projects_here()? {
            let address = find_master::find_on_this_host(&project).ok().flatten();
            targets.push((
                format!("the master of {project}"),
                Vec::from_iter(address.map(|address| address.to_string())),
            ));
        }
        let mut distribution = KeyDistribution::default();
        distribution.send_to_all(targets, &credentials).await;
        if replicas.is_none() {
            replicas = distribution.find_catalog(authority, &credentials).await;
        }
        let mut has_catalog_list = false;
        if let Some(replicas) = replicas {
            let mut targets = list_registered_daemons(replicas, &credentials).await;
            has_catalog_list = !targets.is_empty();
            targets.retain(|(name, _)| {
                !distribution.reached.keys().any(|peer| peer.to_string() == *name)
            });
            distribution.send_to_all(targets, &credentials).await;
        }
        // Wait for the hosts that were not reached to confirm by polling.
        let mut hosts = authority.members()?;
        hosts.retain(|host| {
            host.revoked.is_none()
                && !distribution.reached_host_keys.contains(&host.key)
                && has_daemons(host)
        });
        let wait_for_hosts = async {
            while !hosts.iter().all(|host| authority.has_confirmed(host)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(CONFIRMATION_TIMEOUT, wait_for_hosts).await.ok();
        distribution.report(authority, &hosts);
        // Find the hosts that may run a master that was not reached. A host with the master role
        // that confirmed by polling is up, but it may run only a standby. Count the host if the
        // catalog lists an unconfirmed master at its site, or if the catalog gave no list.
        let master_prefix = |host: &JoinedMember| format!("{}/master/", host.peer.site);
        let has_unconfirmed_master = |host: &JoinedMember| {
            distribution.unconfirmed.iter().any(|name| name.starts_with(&master_prefix(host)))
        };
        hosts.retain(|host| {
            host.peer.role == Role::Master
                && authority.has_confirmed(host)
                && (!has_catalog_list || has_unconfirmed_master(host))
        });
        distribution.unreached_master_hosts = hosts.into_iter().map(|host| host.peer).collect();
        Ok(distribution)
    }

    /// Returns the project name and address of each master that was reached.
    pub fn masters(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let masters = self.reached.iter().filter(|(peer, _)| peer.role == Role::Master);
        masters.map(|(peer, address)| (peer.name.as_str(), *address))
    }

    /// Sends the list to the addresses named in invitations, and returns the catalog replicas among
    /// them. Addresses that do not answer are not reported, because they may be obsolete.
    async fn find_catalog(
        &mut self,
        authority: &Authority,
        credentials: &Arc<Credentials>,
    ) -> Option<Vec<String>> {
        let unconfirmed = self.unconfirmed.clone();
        let targets = authority
            .invited_addresses()
            .into_iter()
            .map(|address| (address.clone(), vec![address]));
        self.send_to_all(targets.collect(), credentials).await;
        self.unconfirmed = unconfirmed;
        let replicas = self.reached.iter().filter(|(peer, _)| peer.role == Role::Catalog);
        let replicas: Vec<String> = replicas.map(|(_, address)| address.to_string()).collect();
        (!replicas.is_empty()).then_some(replicas)
    }

    async fn send_to_all(&mut self, targets: Vec<Target>, credentials: &Arc<Credentials>) {
        let (sender, mut answers) = mpsc::channel(1);
        let mut tasks = Tasks::new();
        for (name, address_strings) in targets {
            let sender = sender.clone();
            let credentials = Arc::clone(credentials);
            tasks.spawn("tell", async move {
                let addresses = resolve(&address_strings).await;
                for address in &addresses {
                    if let Ok(Some(confirmation)) =
                        timeout(SEND_TIMEOUT, push_trust_list(&credentials, *address)).await
                    {
                        sender.send(Ok((confirmation, *address))).await.ok();
                        return;
                    }
                }
                sender.send(Err(name)).await.ok();
            });
        }
        drop(sender);
        while let Some(answer) = answers.recv().await {
            match answer {
                Ok(((peer, host_key), address)) => {
                    self.reached.insert(peer, address);
                    self.reached_host_keys.extend(host_key);
                }
                Err(name) => {
                    self.unconfirmed.insert(name);
                }
            }
        }
    }

    fn report(&self, authority: &Authority, hosts: &[JoinedMember]) {
        let hosts_where = |is_confirmed: bool| {
            hosts
                .iter()
                .filter(move |host| authority.has_confirmed(host) == is_confirmed)
                .map(|host| format!("the host {}", host.peer))
        };
        let confirmed: Vec<String> =
            self.reached.keys().map(ToString::to_string).chain(hosts_where(true)).collect();
        // A foreman behind NAT cannot be reached from here, but its host sends a confirmation
        // itself. Do not report such a foreman as unconfirmed.
        let has_confirmed = |name: &String| {
            let is_foreman_host = |host: &&JoinedMember| {
                name.starts_with(&format!("{}/foreman/", host.peer.site))
                    && host.peer.role == Role::Foreman
            };
            hosts.iter().filter(is_foreman_host).any(|host| authority.has_confirmed(host))
        };
        let unconfirmed = self.unconfirmed.iter().filter(|name| !has_confirmed(name));
        let unconfirmed: Vec<String> = unconfirmed.cloned().chain(hosts_where(false)).collect();
        if confirmed.is_empty() {
            notify(&Notice::NoKeyConfirmation)
        } else {
            notify(&Notice::KeysConfirmed { peers: confirmed.join(", ") })
        }
        if !unconfirmed.is_empty() {
            notify(&Notice::KeysUnconfirmed { peers: unconfirmed.join(", ") });
        }
    }
}

fn has_daemons(member: &JoinedMember) -> bool {
    matches!(member.peer.role, Role::Master | Role::Foreman | Role::Catalog)
}

/// Returns the masters, foremen and replicas that the catalog knows.
async fn list_registered_daemons(
    replicas: Vec<String>,
    credentials: &Arc<Credentials>,
) -> Vec<Target> {
    let client = CatalogClient::new(replicas, Arc::clone(credentials));
    let mut targets = Vec::new();
    for kind in [KeyKind::Project, KeyKind::Foreman, KeyKind::Member] {
        let Ok((items, _)) = client
            .list(&Filter { kind, names: Pattern::All }, Freshness::Stale, SEND_TIMEOUT)
            .await
        else {
            break;
        };
        for item in items.into_iter().map(|entry| entry.item) {
            if let Value::Project(project) = item.value {
                targets.push((item.owner.to_string(), project.addresses));
            } else if let Value::Foreman(foreman) = item.value {
                targets.push((item.owner.to_string(), foreman.addresses));
            } else if let Value::Member(member) = item.value {
                targets.push((member.peer.to_string(), member.addresses));
            }
        }
    }
    client.close().await;
    targets
}

/// Returns a location for the master at `address`, using the same keys as `location`.
pub fn location_at(address: SocketAddr, location: &MasterLocation) -> MasterLocation {
    MasterLocation {
        address: Some(address.to_string()),
        keys: location.keys.clone(),
        ..MasterLocation::default()
    }
}

const SEND_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long to wait for confirmations from hosts that this command cannot find. Those hosts poll
/// every three seconds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
