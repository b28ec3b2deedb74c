//! Registers daemons in the catalog, and looks up their parents.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::random_number;
use muster_host::runtime::next_tick;
use muster_host::tasks::Tasks;
use muster_proto::catalog::{Item, Key, KeyKind, Revision, Value};
use muster_proto::{Peer, Role, Span, Time};
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::addresses::resolve;
use muster_transport::identity::Credentials;
use muster_worker::RunnerEvent;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::Discovery;
use crate::catalog::NamePattern;
use crate::catalog::own_addresses::OwnAddresses;
use crate::catalog::register::{Claim, keep_registered};
use crate::catalog::watch::{KnownItems, watch_items};
use crate::driver::{AddressBook, ExpectedSites, Parent, Parents};

/// The background tasks that maintain a daemon's registration and watch the catalog.
#[derive(Debug, Default)]
pub(super) struct CatalogSession {
    register_tasks: Tasks,
    watch_tasks: Tasks,
    /// Dropped to remove the registration.
    registered_value: Option<watch::Sender<Value>>,
}

impl CatalogSession {
    /// Registers `value` under `key`. Values sent through the returned sender update the
    /// registration.
    pub(super) fn register(
        &mut self,
        client: &CatalogClient,
        key: Key,
        claim: Option<Claim>,
        value: Value,
        own_addresses: OwnAddresses,
    ) -> watch::Sender<Value> {
        let (sender, values) = watch::channel(value);
        self.register_tasks.spawn(
            "announcer",
            keep_registered(client.clone(), key, claim, values, Some(own_addresses)),
        );
        self.registered_value = Some(sender.clone());
        sender
    }

    /// Keeps `address_book` up to date with the catalog's members.
    pub(super) fn follow_members(&mut self, client: &CatalogClient, address_book: AddressBook) {
        let mut members = client.follow_members();
        // Process the current value too, because the client may have fetched the members already.
        members.mark_changed();
        self.watch_tasks.spawn("members", async move {
            while members.changed().await.is_ok() {
                address_book.add_replicas(&members.borrow_and_update());
            }
        });
    }

    /// Starts a task that records in `address_book` which sites should be connected to this master.
    pub(super) fn track_expected_sites(
        &mut self,
        client: &CatalogClient,
        own_addresses: OwnAddresses,
        address_book: AddressBook,
    ) {
        let foremen = self.watch_kind(client, KeyKind::Foreman);
        self.watch_tasks
            .spawn("expected sites", track_expected_sites(foremen, own_addresses, address_book));
    }

    /// Stops all tasks, and removes the registration if the catalog answers in time.
    pub(super) async fn leave(mut self) {
        self.watch_tasks.stop().await;
        drop(self.registered_value.take());
        timeout(CLOSE_TIMEOUT, self.register_tasks.join()).await.ok();
    }

    /// Finds masters for a foreman, in addition to the `configured` parents.
    pub(super) fn find_masters(
        &mut self,
        client: &CatalogClient,
        projects: NamePattern,
        configured: Vec<Parent>,
    ) -> Parents {
        let (selected_parents, parents) = watch::channel(configured.clone());
        let (catalog_items, mut updates) = watch::channel(KnownItems::None);
        self.watch_tasks
            .spawn("seeker", watch_items(client.clone(), KeyKind::Project, catalog_items));
        self.watch_tasks.spawn("finder", async move {
            while updates.changed().await.is_ok() {
                let matching: Vec<Item> = {
                    let catalog_items = updates.borrow_and_update();
                    let entries = catalog_items.iter().flatten();
                    let entries = entries.filter(|(name, _)| projects.matches(name));
                    entries.map(|(_, item)| item.clone()).collect()
                };
                let mut all = configured.clone();
                for item in &matching {
                    all.extend(resolve_parent(item).await);
                }
                selected_parents
                    .send_if_modified(|selected_parents| replace_parents(selected_parents, all));
            }
        });
        Parents {
            wanted: parents,
            closes_unwanted: false,
            linked: watch::Sender::default(),
            project_rules: Parents::all_projects(),
            addresses: AddressBook::default(),
        }
    }

    /// Finds one parent for a worker: a foreman at its site, or else the master of a matching
    /// project. The worker switches from a master to a foreman only while `idle` is true.
    pub(super) fn find_parent(
        &mut self,
        client: &CatalogClient,
        projects: NamePattern,
        site: String,
        idle: watch::Receiver<bool>,
        worker_inputs: mpsc::Sender<RunnerEvent>,
    ) -> Parents {
        let (selected_parents, parents) = watch::channel(Vec::new());
        let linked = watch::Sender::new(BTreeSet::new());
        let parent_search = ParentSearch {
            site,
            projects,
            foremen: self.watch_kind(client, KeyKind::Foreman),
            masters: self.watch_kind(client, KeyKind::Project),
            weights: self.watch_kind(client, KeyKind::Weight),
            linked: linked.subscribe(),
            idle,
            worker_inputs,
            is_changing: false,
            was_linked: false,
            clock: Clock::start(),
            disconnected_since: None,
            avoided: None,
        };
        self.watch_tasks.spawn("finder", parent_search.run(selected_parents));
        Parents {
            wanted: parents,
            closes_unwanted: true,
            linked,
            project_rules: Parents::all_projects(),
            addresses: AddressBook::default(),
        }
    }

    /// Starts watching the catalog's entries of the given kind.
    pub(super) fn watch_kind(
        &mut self,
        client: &CatalogClient,
        kind: KeyKind,
    ) -> watch::Receiver<KnownItems> {
        let (catalog_items, updates) = watch::channel(KnownItems::None);
        self.watch_tasks.spawn("seeker", watch_items(client.clone(), kind, catalog_items));
        updates
    }
}

/// Chooses a worker's parent.
struct ParentSearch {
    site: String,
    projects: NamePattern,
    foremen: watch::Receiver<KnownItems>,
    masters: watch::Receiver<KnownItems>,
    /// The configured weights of projects.
    weights: watch::Receiver<KnownItems>,
    /// The parents to which the worker is connected.
    linked: watch::Receiver<BTreeSet<Peer>>,
    idle: watch::Receiver<bool>,
    worker_inputs: mpsc::Sender<RunnerEvent>,
    /// Whether the worker was told to take no further task from its master.
    is_changing: bool,
    /// Whether the worker has been connected to the chosen parent.
    was_linked: bool,
    clock: Clock,
    /// When the chosen parent was first seen to be disconnected.
    disconnected_since: Option<Time>,
    avoided: Option<AvoidedParent>,
}

/// A parent to skip because it was unreachable.
struct AvoidedParent {
    peer: Peer,
    /// When the worker gave up on the parent.
    since: Time,
    /// The addresses that failed.
    addresses: Vec<String>,
    /// Whether the worker had been connected to the parent, so that its network is not the cause.
    was_linked: bool,
    /// The revision of the parent's entry in the catalog, if it still had one.
    revision: Option<Revision>,
}

impl ParentSearch {
    /// Keeps the chosen parent until it is no longer available (see `is_available`), then chooses
    /// another. An idle worker switches from a master to a foreman at its site.
    async fn run(mut self, selected_parents: watch::Sender<Vec<Parent>>) {
        loop {
            let chosen = selected_parents.borrow().first().cloned();
            self.give_up_unreachable(chosen.as_ref());
            let foreman = self.foreman_instead_of(chosen.as_ref());
            let should_switch = foreman.is_some() && *self.idle.borrow();
            // A master with a long queue never lets its worker become idle, and the other projects
            // of a shared site would starve.
            let is_changing = !should_switch && foreman.is_some() && self.has_several_projects();
            if is_changing != std::mem::replace(&mut self.is_changing, is_changing) {
                self.worker_inputs.send(RunnerEvent::ChangingParent(is_changing)).await.ok();
            }
            match chosen {
                Some(chosen) if self.is_available(&chosen) && !should_switch => {
                    self.refresh_addresses(&selected_parents).await;
                }
                Some(_) | None => {
                    self.was_linked = false;
                    let choice = self.choose_foreman().or_else(|| self.choose_master());
                    let parent = match choice {
                        Some(item) => resolve_parent(&item).await,
                        None => None,
                    };
                    let parent = parent.into_iter().collect();
                    selected_parents.send_if_modified(|selected_parents| {
                        replace_parents(selected_parents, parent)
                    });
                }
            }
            let is_searching = self.linked.borrow().is_empty();
            let ParentSearch { foremen, masters, linked, idle, .. } = &mut self;
            tokio::select! {
                Ok(()) = foremen.changed() => {}
                Ok(()) = masters.changed() => {}
                Ok(()) = linked.changed() => {}
                Ok(()) = idle.changed() => {}
                () = sleep(RETRY_INTERVAL), if is_searching => {}
                () = next_tick() => {}
            }
        }
    }

    /// Returns a foreman of the worker's site if the chosen parent is a master.
    fn foreman_instead_of(&self, chosen: Option<&Parent>) -> Option<Item> {
        let is_master = chosen.is_some_and(|chosen| chosen.roles == [Role::Master]);
        if is_master { self.choose_foreman() } else { None }
    }

    fn has_several_projects(&self) -> bool {
        let masters = self.masters.borrow();
        masters.iter().flatten().filter(|(name, _)| self.projects.matches(name)).count() > 1
    }

    /// Updates the chosen parent's addresses from the catalog.
    async fn refresh_addresses(&self, selected_parents: &watch::Sender<Vec<Parent>>) {
        let chosen = selected_parents.borrow().first().and_then(|chosen| chosen.peer.clone());
        let item = chosen.and_then(|peer| self.find_entry(&peer));
        if let Some(item) = item
            && let Some(parent) = resolve_parent(&item).await
        {
            selected_parents.send_if_modified(|selected_parents| {
                replace_parents(selected_parents, vec![parent])
            });
        }
    }

    /// Abandons a parent that is registered but unreachable: it may be dead, or on another network.
    fn give_up_unreachable(&mut self, chosen: Option<&Parent>) {
        let now = self.clock.now();
        let chosen = chosen.and_then(|chosen| chosen.peer.as_ref());
        let unlinked_peer = chosen.filter(|peer| !self.linked.borrow().contains(peer));
        self.was_linked |= chosen.is_some() && unlinked_peer.is_none();
        // Start or keep the timer while the parent is disconnected, and clear it otherwise.
        self.disconnected_since = unlinked_peer.and(self.disconnected_since.or(Some(now)));
        if let (Some(peer), Some(since)) = (unlinked_peer, self.disconnected_since)
            && now.since(since) > UNREACHABLE_AFTER
        {
            self.avoided = Some(AvoidedParent {
                peer: peer.clone(),
                since: now,
                addresses: self.addresses_of(peer),
                was_linked: self.was_linked,
                revision: self.find_entry(peer).map(|item| item.changed),
            });
            self.disconnected_since = None;
        }
        self.avoided.take_if(|avoided| now.since(avoided.since) > AVOIDED_FOR);
    }

    fn is_avoided(&self, peer: &Peer) -> bool {
        let Some(avoided) = self.avoided.as_ref().filter(|avoided| avoided.peer == *peer) else {
            return false;
        };
        // A parent that had died registers again when it is back. That may leave its entry
        // unchanged, but only a live parent's entry outlasts its lease.
        let is_alive = |item: Item| {
            Some(item.changed) != avoided.revision
                || item.lease.is_some_and(|lease| self.clock.now().since(avoided.since) > lease)
        };
        let has_returned = avoided.was_linked && self.find_entry(peer).is_some_and(is_alive);
        // Compare the addresses too, because a standby that takes over has the same identity and
        // should not be avoided.
        !has_returned && avoided.addresses == self.addresses_of(peer)
    }

    fn addresses_of(&self, peer: &Peer) -> Vec<String> {
        match self.find_entry(peer).map(|item| item.value) {
            Some(Value::Project(project)) => project.addresses,
            Some(Value::Foreman(foreman)) => foreman.addresses,
            Some(_) | None => Vec::new(),
        }
    }

    /// Whether `parent` is connected, or else is registered and not avoided.
    fn is_available(&self, parent: &Parent) -> bool {
        let Some(peer) = &parent.peer else {
            return false;
        };
        let is_linked = self.linked.borrow().contains(peer);
        is_linked || !self.is_avoided(peer) && self.find_entry(peer).is_some()
    }

    fn find_entry(&self, peer: &Peer) -> Option<Item> {
        let catalog_items = match peer.role {
            Role::Foreman => &self.foremen,
            Role::Master
            | Role::Worker
            | Role::Catalog
            | Role::User
            | Role::Submitter
            | Role::Observer => &self.masters,
        };
        let catalog_items = catalog_items.borrow();
        let mut items = catalog_items.iter().flatten().map(|(_, item)| item);
        items.find(|item| item.owner == *peer).cloned()
    }

    /// Chooses a random foreman at this site, preferring foremen with few workers.
    fn choose_foreman(&self) -> Option<Item> {
        let catalog_items = self.foremen.borrow();
        let is_local = |name: &str| name.split_once('/').is_some_and(|(site, _)| site == self.site);
        let local_foremen = catalog_items
            .iter()
            .flatten()
            .filter(|(name, item)| is_local(name) && !self.is_avoided(&item.owner));
        choose_weighted(local_foremen.map(|(_, item)| {
            let workers = if let Value::Foreman(foreman) = &item.value {
                u64::from(foreman.workers)
            } else {
                0
            };
            (WEIGHT_SCALE / (workers + 1), item)
        }))
    }

    /// Chooses the master of a random matching project, preferring projects with many waiting tasks
    /// and a high weight.
    fn choose_master(&self) -> Option<Item> {
        let catalog_items = self.masters.borrow();
        let weights = self.weights.borrow();
        let weight = |name: &str| {
            let item = weights.as_ref().and_then(|weights| weights.get(name));
            if let Some(Value::Weight(weight)) = item.map(|item| &item.value) {
                u64::from(*weight)
            } else {
                DEFAULT_WEIGHT
            }
        };
        let matching = catalog_items
            .iter()
            .flatten()
            .filter(|(name, item)| self.projects.matches(name) && !self.is_avoided(&item.owner));
        choose_weighted(matching.map(|(name, item)| {
            let demand = if let Value::Project(project) = &item.value {
                u64::from(project.wanted)
            } else {
                0
            };
            (weight(name) * (demand + 1), item)
        }))
    }
}

/// Chooses one item at random, in proportion to its weight, so that workers spread over equal choices.
fn choose_weighted<'a>(choices: impl Iterator<Item = (u64, &'a Item)>) -> Option<Item> {
    let choices: Vec<(u64, &Item)> = choices.map(|(weight, item)| (weight.max(1), item)).collect();
    let sum: u64 = choices.iter().map(|(weight, _)| weight).sum();
    let mut remaining = random_number() % sum.max(1);
    for (weight, item) in &choices {
        match remaining.checked_sub(*weight) {
            Some(rest) => remaining = rest,
            None => return Some((*item).clone()),
        }
    }
    None
}

/// Replaces `list` and returns whether it changed.
fn replace_parents(list: &mut Vec<Parent>, other: Vec<Parent>) -> bool {
    let is_new = *list != other;
    *list = other;
    is_new
}

/// Converts the catalog entry of a master or foreman to a `Parent`. Returns `None` if the entry has
/// no address or its owner has the wrong role.
async fn resolve_parent(item: &Item) -> Option<Parent> {
    let address_texts = match (&item.value, item.owner.role) {
        (Value::Project(project), Role::Master) => &project.addresses,
        (Value::Foreman(foreman), Role::Foreman) => &foreman.addresses,
        (
            Value::Project(_)
            | Value::Foreman(_)
            | Value::Site(_)
            | Value::Token(_)
            | Value::Revocation(_)
            | Value::Weight(_)
            | Value::Setting(_)
            | Value::Claim(_)
            | Value::Primary(_)
            | Value::Member(_),
            _,
        ) => return None,
    };
    let addresses = resolve(address_texts).await;
    (!addresses.is_empty()).then(|| Parent {
        addresses,
        roles: vec![item.owner.role],
        peer: Some(item.owner.clone()),
        name: None,
    })
}

/// Creates a client of the catalog, and returns it with the addresses to register.
pub(super) async fn open(
    discovery: &Discovery,
    credentials: &Arc<Credentials>,
    local: Option<SocketAddr>,
) -> (CatalogClient, OwnAddresses) {
    let client = CatalogClient::new(discovery.catalog.clone(), Arc::clone(credentials));
    // A daemon asks its parents for certificates and for the list of trusted keys. The catalog's
    // replicas can supply both too, so the credentials treat them as parents.
    for address in resolve(&discovery.catalog).await {
        credentials.add_parent(address);
    }
    let own_addresses =
        OwnAddresses::new(&discovery.advertise, local, &discovery.catalog, &client).await;
    (client, own_addresses)
}

/// Records in `address_book` which sites should have a link to this master, so that a missing link
/// can be reported.
///
/// A site is expected if its foreman is registered but serves no project, which suggests that it
/// cannot reach any master. If this master is behind NAT, where sites may be unable to reach it,
/// every registered site is expected. A site must qualify in two consecutive checks, which gives it
/// time to connect.
async fn track_expected_sites(
    foremen: watch::Receiver<KnownItems>,
    own_addresses: OwnAddresses,
    address_book: AddressBook,
) {
    let mut previous_sites = BTreeSet::new();
    loop {
        for _ in 0..SITE_GRACE_TICKS {
            next_tick().await;
        }
        let nat_address = own_addresses.nat_ip();
        let is_expected = |item: &Item| matches!(&item.value, Value::Foreman(site) if site.projects == 0 || nat_address.is_some());
        let current_sites: BTreeSet<String> = {
            let foremen = foremen.borrow();
            let items = foremen.iter().flatten().map(|(_, item)| item);
            items.filter(|entry| is_expected(entry)).map(|entry| entry.owner.site.clone()).collect()
        };
        address_book.expected_sites.send_replace(ExpectedSites {
            sites: current_sites.intersection(&previous_sites).cloned().collect(),
            addresses: own_addresses.current(),
            nat_address,
        });
        previous_sites = current_sites;
    }
}

/// How long a site must be registered before a master expects it to connect, in four-second ticks.
const SITE_GRACE_TICKS: u32 = 2;
/// How long shutdown waits for the registration to be removed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(800);
/// The interval at which a worker without a parent searches again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a registered parent may stay disconnected before it is abandoned. This is longer than a
/// restart takes.
const UNREACHABLE_AFTER: Span = Span::secs(10);
/// How long an unreachable parent is avoided.
const AVOIDED_FOR: Span = Span::secs(300);
/// A foreman's selection weight is `WEIGHT_SCALE / (workers + 1)`.
const WEIGHT_SCALE: u64 = 1 << 20;
/// The weight of a project that has no configured weight.
const DEFAULT_WEIGHT: u64 = 1_000;
