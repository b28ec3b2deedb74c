//! Connects a foreman to the catalog.
//!
//! The catalog's address is either configured at startup, or announced later by a parent.

use std::net::SocketAddr;
use std::sync::Arc;

use muster_foreman::{Foreman, SiteCapacity};
use muster_host::tasks::Tasks;
use muster_proto::Role;
use muster_proto::catalog::{Key, KeyKind, SiteInfo, Value};
use muster_transport::identity::Credentials;
use tokio::sync::{oneshot, watch};

use super::discovery::{self, CatalogSession};
use super::{Discovery, ForemanOptions, REGISTRATION_UPDATE_INTERVAL};
use crate::catalog::NamePattern;
use crate::catalog::watch::KnownItems;
use crate::driver::{AddressBook, Observer, Parent, Parents};

/// Handle to the background task that talks to the catalog.
pub(super) struct ForemanDiscovery {
    tasks: Tasks,
    /// Dropping this sender stops the task.
    stop: oneshot::Sender<()>,
}

/// The channels between the catalog task and the foreman's driver.
pub(super) struct CatalogChannels {
    /// The configured parents, and the parents found in the catalog.
    pub parents: Parents,
    /// Updates the registration as the workers change.
    pub observer: Option<Observer<Foreman>>,
    /// The projects' fair-share weights, as stored in the catalog.
    pub weights: watch::Receiver<KnownItems>,
}

/// The state of the task that talks to the catalog.
struct CatalogTask {
    /// The name to register, in the form `SITE/FOREMAN`.
    name: String,
    advertise: Vec<String>,
    /// The projects whose masters to look up in the catalog.
    projects: Option<NamePattern>,
    credentials: Arc<Credentials>,
    local: Option<SocketAddr>,
    address_book: AddressBook,
    /// The foreman's current catalog entry, as published by the driver.
    entry: watch::Receiver<Value>,
    parents: watch::Sender<Vec<Parent>>,
    weights: watch::Sender<KnownItems>,
}

impl ForemanDiscovery {
    /// Starts the task for a foreman that listens at `local`.
    pub fn start(
        options: &ForemanOptions,
        credentials: &Arc<Credentials>,
        local: Option<SocketAddr>,
    ) -> (ForemanDiscovery, CatalogChannels) {
        let roles = [Role::Master, Role::Foreman];
        let configured_parents =
            options.parents.iter().map(|address| Parent::named(address, &roles));
        let (parents, wanted) = watch::channel(Vec::from_iter(configured_parents));
        let (weights, known_weights) = watch::channel(KnownItems::None);
        let (stop, stopped) = oneshot::channel();
        let mut tasks = Tasks::new();
        let mut channels = CatalogChannels {
            parents: Parents { wanted, ..Parents::fixed(Vec::new()) },
            observer: None,
            weights: known_weights,
        };
        if let Some((discovery, projects)) = &options.discovery {
            let (entries, entry) = watch::channel(describe(&SiteCapacity::default()));
            let describe = |foreman: &Foreman| describe(&foreman.capacity());
            channels.observer =
                Some(Observer::publishing(REGISTRATION_UPDATE_INTERVAL, entries, describe));
            channels.parents.addresses = AddressBook::of_catalog(discovery.catalog.clone());
            let task = CatalogTask {
                name: format!("{}/{}", options.site, credentials.peer().name),
                advertise: discovery.advertise.clone(),
                projects: projects.clone(),
                credentials: Arc::clone(credentials),
                local,
                address_book: channels.parents.addresses.clone(),
                entry,
                parents,
                weights,
            };
            tasks.spawn("catalog", async move {
                let mut session = CatalogSession::default();
                tokio::select! {
                    _ = stopped => {}
                    () = task.run(&mut session) => {}
                }
                session.leave().await;
            });
        }
        (ForemanDiscovery { tasks, stop }, channels)
    }

    /// Stops the task, and removes the registration if the catalog answers in time.
    pub async fn leave(mut self) {
        drop(self.stop);
        self.tasks.join().await;
    }
}

impl CatalogTask {
    /// Waits until a catalog is known and registers the foreman. Then keeps its entry up to date,
    /// and forwards changes in masters and weights to the driver.
    async fn run(mut self, session: &mut CatalogSession) {
        let mut replicas = self.address_book.catalog.subscribe();
        let Ok(catalog) = replicas
            .wait_for(|replicas| !replicas.is_empty())
            .await
            .map(|replicas| replicas.clone())
        else {
            return;
        };
        let discovery = Discovery { catalog, advertise: self.advertise };
        let (client, own_addresses) =
            discovery::open(&discovery, &self.credentials, self.local).await;
        let key = Key { kind: KeyKind::Foreman, name: self.name };
        let entry = self.entry.borrow().clone();
        let registration = session.register(&client, key, None, entry, own_addresses);
        session.follow_members(&client, self.address_book);
        let configured_parents = self.parents.borrow().clone();
        let mut masters = match self.projects {
            Some(projects) => session.find_masters(&client, projects, configured_parents).wanted,
            None => Parents::fixed(configured_parents).wanted,
        };
        let mut weights = session.watch_kind(&client, KeyKind::Weight);
        loop {
            tokio::select! {
                Ok(()) = self.entry.changed() => drop(registration.send_replace(self.entry.borrow().clone())),
                Ok(()) = masters.changed() => drop(self.parents.send_replace(masters.borrow().clone())),
                Ok(()) = weights.changed() => drop(self.weights.send_replace(weights.borrow().clone())),
                else => return,
            }
        }
    }
}

/// Builds the foreman's catalog entry. The addresses are filled in during registration.
fn describe(capacity: &SiteCapacity) -> Value {
    Value::Foreman(SiteInfo {
        addresses: Vec::new(),
        workers: capacity.children,
        // In thousandths of a core.
        cores: u64::from(capacity.slots) * 1_000,
        projects: u32::try_from(capacity.masters).unwrap_or(u32::MAX),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}
