//! The address of a client's master, which changes when the master moves or its standby takes over.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::sync::Locked as _;
use muster_proto::wire::CloseCode;
use muster_proto::{MasterId, Role};
use muster_transport::catalog::{CatalogError, find_project};
use muster_transport::endpoint::{Link, LinkKind};
use muster_transport::identity::Credentials;
use muster_transport::{Backoff, catalog};
use tokio::time::sleep;

use super::ClientOptions;
use crate::connect::find_master::{ELECTION_TIMEOUT, find_on_this_host};

/// Where a client looks for a master that no longer answers at its address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Relocation {
    /// The client only tries the known address.
    #[default]
    None,
    /// The client searches the user's masters on this host and on hosts that share the home
    /// directory.
    ThisHost,
    /// The client queries the catalog at these replica addresses.
    Catalog(Vec<String>),
}

impl Relocation {
    /// Returns `Catalog` with these replicas, or `ThisHost` if the list is empty.
    pub fn from_catalog(catalog: Vec<String>) -> Relocation {
        if catalog.is_empty() { Relocation::ThisHost } else { Relocation::Catalog(catalog) }
    }
}

/// The master's current address. A client's two connections both use it: the control connection
/// for messages, and the bulk connection for files.
#[derive(Debug)]
pub(super) struct MasterAddress {
    relocation: Relocation,
    /// Whether the user selected the master by project name rather than by address.
    is_selected_by_name: bool,
    credentials: Arc<Credentials>,
    reconnect_timeout: Duration,
    state: Mutex<AddressState>,
}

#[derive(Debug)]
struct AddressState {
    address: SocketAddr,
    /// The project name, from the user or else from the first master that answered.
    project: Option<String>,
    has_standby: bool,
    /// Whether a lookup has found the catalog without a leader, and so presumably in an election,
    /// since the master last answered.
    has_seen_election: bool,
    /// The id that the master reported. If the user selected the master by address, the client
    /// follows a move only to a master with the same id.
    id: Option<MasterId>,
    /// Whether there is a control connection.
    is_connected: bool,
    /// The catalog replicas that the master reported.
    catalog: Vec<String>,
    bulk_link: Option<Link>,
}

impl MasterAddress {
    pub fn new(options: &ClientOptions) -> MasterAddress {
        let state = AddressState {
            address: options.address,
            project: options.project.clone(),
            has_standby: false,
            has_seen_election: false,
            id: None,
            is_connected: false,
            catalog: Vec::new(),
            bulk_link: None,
        };
        MasterAddress {
            relocation: options.relocation.clone(),
            is_selected_by_name: options.project.is_some(),
            credentials: Arc::clone(&options.credentials),
            reconnect_timeout: options.reconnect_timeout,
            state: Mutex::new(state),
        }
    }

    pub fn get(&self) -> SocketAddr {
        self.state.locked().address
    }

    /// Whether the master may be found at another address.
    pub fn can_move(&self) -> bool {
        self.relocation != Relocation::None
    }

    /// Returns how long the master may be unreachable. A short reconnect timeout is extended to
    /// cover a catalog election and a standby's take-over, when either is expected.
    pub fn effective_timeout(&self) -> Duration {
        let state = self.state.locked();
        let election = ELECTION_TIMEOUT * u32::from(state.has_seen_election);
        let take_over = TAKE_OVER_TIMEOUT * u32::from(state.has_standby);
        self.reconnect_timeout.max(election + take_over)
    }

    /// Records the master that answered. If its address is new, closes the old bulk connection.
    pub fn set(&self, address: SocketAddr, project: &str) {
        let mut state = self.state.locked();
        state.project.get_or_insert_with(|| project.to_owned());
        state.is_connected = true;
        state.has_seen_election = false;
        if std::mem::replace(&mut state.address, address) != address {
            self.credentials.add_parent(address);
            state.bulk_link.take().inspect(|link| link.close(CloseCode::Done));
        }
    }

    /// Records catalog replicas to search in addition to the configured replicas.
    pub fn learn_catalog(&self, replicas: Vec<String>) {
        self.state.locked().catalog = replicas;
    }

    /// Records that the control connection has closed.
    pub fn set_disconnected(&self) {
        self.state.locked().is_connected = false;
    }

    pub fn is_connected(&self) -> bool {
        self.state.locked().is_connected
    }

    /// Records the id that the master reported.
    pub fn set_id(&self, id: MasterId) {
        self.state.locked().id = Some(id);
    }

    /// Records a new bulk connection. Returns false if the master has moved since it was dialled.
    pub fn set_bulk_link(&self, address: SocketAddr, link: &Link) -> bool {
        let mut state = self.state.locked();
        state.bulk_link = Some(link.clone());
        state.address == address
    }

    /// Waits for `delay`, then searches for the master at other addresses until it answers.
    pub async fn dial_moved(&self, delay: Duration) -> (SocketAddr, Link) {
        sleep(delay).await;
        loop {
            if let Some(found) = self.try_to_dial_moved().await {
                return found;
            }
            sleep(LOOK_UP_INTERVAL).await;
        }
    }

    /// Like `dial_moved`, but searches whenever the master is silent on `link`, because a dead
    /// connection can take a long time to close.
    pub async fn dial_moved_when_silent(&self, link: &Link) -> (SocketAddr, Link) {
        if !self.can_move() {
            return std::future::pending().await;
        }
        let clock = Clock::start();
        loop {
            sleep(SILENCE_INTERVAL).await;
            if link.silence(clock.now()).is_some()
                && let Some(found) = self.try_to_dial_moved().await
                && link.silence(clock.now()).is_some()
            {
                return found;
            }
        }
    }

    async fn try_to_dial_moved(&self) -> Option<(SocketAddr, Link)> {
        let project = self.state.locked().project.clone()?;
        for address in self.look_up(&project).await {
            if address != self.get()
                && let Ok(link) = Backoff::default()
                    .dial(address, &self.credentials, LinkKind::Control, &[Role::Master])
                    .await
                && link.peer().name == project
            {
                return Some((address, link));
            }
        }
        None
    }

    /// Returns the addresses at which the project's master may be, with local masters first.
    async fn look_up(&self, project: &str) -> Vec<SocketAddr> {
        let mut replicas = self.state.locked().catalog.clone();
        let mut local_addresses = Vec::new();
        match &self.relocation {
            Relocation::None => return Vec::new(),
            Relocation::ThisHost if self.is_selected_by_name => {
                local_addresses.extend(find_on_this_host(project).into_iter().flatten());
            }
            Relocation::ThisHost => {}
            Relocation::Catalog(configured_replicas) => {
                replicas.retain(|replica| !configured_replicas.contains(replica));
                replicas.splice(..0, configured_replicas.iter().cloned());
            }
        }
        if replicas.is_empty() {
            return local_addresses;
        }
        let client = catalog::CatalogClient::new(replicas, Arc::clone(&self.credentials));
        let lookup = find_project::find_project(&client, project, CATALOG_TIMEOUT).await;
        self.state.locked().has_seen_election |=
            self.is_selected_by_name && lookup == Err(CatalogError::NoQuorum);
        let mut catalog_addresses = Vec::new();
        let id = find_project::find_id(&client, project, CATALOG_TIMEOUT).await;
        // If the user gave an address, do not follow a different project that has the same name.
        if self.is_selected_by_name || id.is_some() && id == self.state.locked().id {
            catalog_addresses = lookup.unwrap_or_default();
            if let Some(id) = id
                && let Ok(Some(primary)) =
                    find_project::find_primary(&client, id, CATALOG_TIMEOUT).await
            {
                self.state.locked().has_standby |= primary.record.standby.is_some();
            }
        }
        client.close().await;
        catalog_addresses.retain(|address| !local_addresses.contains(address));
        [local_addresses, catalog_addresses].concat()
    }
}

/// The time that a standby needs to take over.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(20);
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_INTERVAL: Duration = Duration::from_secs(1);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);
