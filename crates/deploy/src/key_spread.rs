//! Sends an updated list of trusted and revoked keys to every process that this host can find, and
//! reports which processes confirmed it. They forward the list to the remaining processes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_frontend::connect::find_master::{self, CONNECT_TIMEOUT, MasterLocation};
use muster_frontend::user_credentials;
use muster_node::catalog::CatalogClient;
use muster_node::catalog::addresses::resolve;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Pattern, Value};
use muster_proto::diagnostic::CommandError;
use muster_proto::{Digest, Peer, Role};
use muster_transport::endpoint::trust_exchange::tell;
use muster_transport::identity::{Authority, Credentials, JoinedMember};
use muster_transport::tasks::Tasks;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cluster::catalog_addresses::replicas_of;
use crate::notice::{Notice, notify};

/// Who has the list.
#[derive(Debug, Default)]
pub struct Spread {
    /// The processes that have said so to this command.
    told: BTreeMap<Peer, SocketAddr>,
    /// The keys of their hosts.
    hosts: BTreeSet<Digest>,
    /// The processes that were found and have not.
    silent: BTreeSet<String>,
    /// The hosts on which masters run that this command has not found.
    pub unknown_masters: Vec<Peer>,
}

/// A process that is to be told: its name for people, and its addresses.
type Target = (String, Vec<String>);

impl Spread {
    /// Sends the list, and prints who has confirmed it.
    ///
    /// # Errors
    /// The keys cannot be read.
    pub async fn run(authority: &Authority, args: &MasterLocation) -> Result<Spread, CommandError> {
        let credentials = Arc::new(user_credentials(args.keys.clone())?);
        let mut replicas = replicas_of(args);
        let named = replicas.iter().flatten().chain(&args.address);
        let mut targets: Vec<Target> = named
            .map(|address| (address.clone(), vec![address.clone()]))
            .collect();
        for project in find_master::projects_here()? {
            let address = find_master::find_on_this_host(&project).ok().flatten();
            targets.push((
                format!("the master of {project}"),
                Vec::from_iter(address.map(|it| it.to_string())),
            ));
        }
        let mut spread = Spread::default();
        spread.tell_all(targets, &credentials, args).await;
        if replicas.is_none() {
            replicas = spread.find_catalog(authority, &credentials, args).await;
        }
        let mut has_all_projects = false;
        if let Some(replicas) = replicas {
            let mut targets = registered(replicas, &credentials).await;
            has_all_projects = !targets.is_empty();
            targets.retain(|(name, _)| !spread.told.keys().any(|peer| peer.to_string() == *name));
            spread.tell_all(targets, &credentials, args).await;
        }
        let mut hosts = authority.members()?;
        hosts.retain(|it| {
            it.revoked.is_none() && !spread.hosts.contains(&it.key) && has_daemons(it)
        });
        let confirmed = async {
            while !hosts.iter().all(|host| authority.has_confirmed(host)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(CONFIRMATION_TIMEOUT, confirmed).await.ok();
        spread.report(authority, &hosts);
        // A host with the role of a master may have no project, as that of a standby.
        let master_prefix = |it: &JoinedMember| format!("{}/master/", it.peer.site);
        let may_be_silent = |it: &JoinedMember| {
            spread
                .silent
                .iter()
                .any(|name| name.starts_with(&master_prefix(it)))
        };
        hosts.retain(|it| {
            it.peer.role == Role::Master
                && authority.has_confirmed(it)
                && (!has_all_projects || may_be_silent(it))
        });
        spread.unknown_masters = hosts.into_iter().map(|it| it.peer).collect();
        Ok(spread)
    }

    /// The masters that were reached, with their projects.
    pub fn masters(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let masters = self
            .told
            .iter()
            .filter(|(peer, _)| peer.role == Role::Master);
        masters.map(|(peer, address)| (peer.name.as_str(), *address))
    }

    /// Tells the processes that tokens have named, and returns the replicas among them. The others may be gone for good.
    async fn find_catalog(
        &mut self,
        authority: &Authority,
        credentials: &Arc<Credentials>,
        args: &MasterLocation,
    ) -> Option<Vec<String>> {
        let silent = self.silent.clone();
        let targets = authority
            .invited_addresses()
            .into_iter()
            .map(|it| (it.clone(), vec![it]));
        self.tell_all(targets.collect(), credentials, args).await;
        self.silent = silent;
        let replicas = self
            .told
            .iter()
            .filter(|(peer, _)| peer.role == Role::Catalog);
        let replicas: Vec<String> = replicas.map(|(_, address)| address.to_string()).collect();
        (!replicas.is_empty()).then_some(replicas)
    }

    async fn tell_all(
        &mut self,
        targets: Vec<Target>,
        credentials: &Arc<Credentials>,
        args: &MasterLocation,
    ) {
        let ((sender, mut answers), mut tasks) = (mpsc::channel(1), Tasks::new());
        for (name, texts) in targets {
            let (sender, credentials) = (sender.clone(), Arc::clone(credentials));
            tasks.spawn("tell", async move {
                let addresses = resolve(&texts).await;
                for address in &addresses {
                    if let Ok(Some(told)) =
                        timeout(TELL_TIMEOUT, tell(&credentials, *address)).await
                    {
                        sender.send(Ok((told, *address))).await.ok();
                        return;
                    }
                }
                sender
                    .send(Err((name, addresses.first().copied())))
                    .await
                    .ok();
            });
        }
        drop(sender);
        while let Some(answer) = answers.recv().await {
            match answer {
                Ok(((peer, host), address)) => {
                    self.told.insert(peer, address);
                    self.hosts.extend(host);
                }
                Err((name, address)) => {
                    if let Some(address) = address {
                        link_once(address, args).await;
                    }
                    self.silent.insert(name);
                }
            }
        }
    }

    fn report(&self, authority: &Authority, hosts: &[JoinedMember]) {
        let named = |has: bool| {
            hosts
                .iter()
                .filter(move |it| authority.has_confirmed(it) == has)
                .map(|it| format!("the host {}", it.peer))
        };
        let confirmed: Vec<String> = self
            .told
            .keys()
            .map(ToString::to_string)
            .chain(named(true))
            .collect();
        // A foreman behind NAT cannot be reached from here, so it sends its own confirmation.
        let has_confirmed = |name: &String| {
            let is_its_host = |it: &&JoinedMember| {
                name.starts_with(&format!("{}/foreman/", it.peer.site))
                    && it.peer.role == Role::Foreman
            };
            hosts
                .iter()
                .filter(is_its_host)
                .any(|it| authority.has_confirmed(it))
        };
        let silent = self.silent.iter().filter(|name| !has_confirmed(name));
        let silent: Vec<String> = silent.cloned().chain(named(false)).collect();
        if confirmed.is_empty() {
            notify(&Notice::NoKeyConfirmation)
        } else {
            notify(&Notice::KeysConfirmed {
                peers: confirmed.join(", "),
            })
        }
        if !silent.is_empty() {
            notify(&Notice::KeysUnconfirmed {
                peers: silent.join(", "),
            });
        }
    }
}

fn has_daemons(member: &JoinedMember) -> bool {
    matches!(
        member.peer.role,
        Role::Master | Role::Foreman | Role::Catalog
    )
}

/// Returns the masters, foremen and replicas that the catalog knows.
async fn registered(replicas: Vec<String>, credentials: &Arc<Credentials>) -> Vec<Target> {
    let client = CatalogClient::new(replicas, Arc::clone(credentials));
    let mut targets = Vec::new();
    for kind in [KeyKind::Project, KeyKind::Foreman, KeyKind::Member] {
        let Ok((items, _)) = client
            .list(
                &Filter {
                    kind,
                    names: Pattern::All,
                },
                Freshness::Stale,
                TELL_TIMEOUT,
            )
            .await
        else {
            break;
        };
        for item in items.into_iter().map(|named| named.item) {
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

/// Tells a master of wire version 8, which takes the list at the beginning of a link and confirms nothing.
async fn link_once(address: SocketAddr, args: &MasterLocation) {
    if let Ok(Ok(client)) = timeout(
        LINK_TIMEOUT,
        location_at(address, args).connect(CONNECT_TIMEOUT),
    )
    .await
    {
        client.close().await;
    }
}

/// Returns the master at an address, for the keys of `args`.
pub fn location_at(address: SocketAddr, args: &MasterLocation) -> MasterLocation {
    MasterLocation {
        address: Some(address.to_string()),
        keys: args.keys.clone(),
        ..MasterLocation::default()
    }
}

const TELL_TIMEOUT: Duration = Duration::from_millis(2_500);
const LINK_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which hosts that this command cannot find may take to confirm. They ask every three seconds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
