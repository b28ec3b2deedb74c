//! The addresses that a daemon has learned and passes on to connecting peers.

use std::net::IpAddr;

use muster_proto::limits::ADDRESSES_MAX;
use muster_proto::reason::NoteKind;
use muster_proto::wire::{Addresses, Frame};
use muster_transport::catalog::addresses::for_other_hosts;
use muster_transport::endpoint::Link;
use muster_transport::identity::Credentials;
use muster_transport::keys::KnownReplicas;
use muster_transport::outbox::LinkOutbox;
use tokio::sync::watch;

/// The addresses that a daemon knows. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    /// The catalog's replica addresses. Empty while no catalog is known.
    pub catalog: watch::Sender<Vec<String>>,
    /// This process's IP address, as most recently seen by a parent.
    pub seen_from: watch::Sender<Option<IpAddr>>,
    /// The sites that should be connected. Used only by masters.
    pub expected_sites: watch::Sender<ExpectedSites>,
}

/// Sites that have been in the catalog for a while and should have connected to this master. Used
/// to warn that the master may be unreachable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedSites {
    pub sites: Vec<String>,
    /// The addresses that the master has registered.
    pub addresses: Vec<String>,
    /// The master's address as seen by the catalog, if the master is behind NAT.
    pub nat_address: Option<IpAddr>,
}

impl AddressBook {
    /// Creates an address book with the given catalog replicas.
    pub fn of_catalog(replicas: Vec<String>) -> AddressBook {
        AddressBook { catalog: watch::Sender::new(replicas), ..AddressBook::default() }
    }

    /// Adds `replicas` to the front of the list of known replicas.
    pub fn add_replicas(&self, replicas: &[String]) {
        self.catalog.send_if_modified(|known| {
            let is_new = replicas.iter().any(|replica| !known.contains(replica));
            if is_new {
                known.retain(|replica| !replicas.contains(replica));
                known.splice(..0, replicas.iter().cloned());
                known.truncate(ADDRESSES_MAX);
            }
            is_new
        });
    }

    /// Records the addresses sent by a parent. A host that joined by invitation also saves the
    /// catalog's addresses on disk.
    pub(super) fn learn(&self, addresses: &Addresses, credentials: &Credentials) {
        self.add_replicas(&addresses.catalog);
        KnownReplicas::learn(credentials, &addresses.catalog);
        let seen_from = addresses.seen_from.parse().ok();
        (self.seen_from).send_if_modified(|known| std::mem::replace(known, seen_from) != seen_from);
    }

    /// Returns the addresses at which the peer of `link` can reach the catalog.
    pub(super) fn catalog_for(&self, link: &Link) -> Vec<String> {
        let mut replicas = self.catalog.borrow().clone();
        if !link.remote_address().ip().to_canonical().is_loopback() {
            replicas = for_other_hosts(replicas);
            replicas.retain(|replica| !muster_transport::catalog::addresses::is_loopback(replica));
        }
        replicas.truncate(ADDRESSES_MAX);
        replicas
    }

    /// Sends the known addresses to the peer of an accepted link, now and after each change. Never
    /// completes.
    pub(super) async fn send_updates(&self, link: &Link, outbox: &LinkOutbox) {
        let mut catalog = self.catalog.subscribe();
        loop {
            let ip = link.remote_address().ip().to_canonical();
            catalog.mark_unchanged();
            let addresses = Addresses {
                seen_from: ip.to_string(),
                catalog: self.catalog_for(link),
                wall_ms: muster_host::clock::wall_ms(),
                ..Addresses::default()
            };
            // Ignore a full outbox, because the event loop closes a link whose peer does not read.
            outbox.push(&Frame::from(addresses)).ok();
            outbox.flush();
            if catalog.changed().await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }

    /// Returns a status note that lists the expected sites for which `is_linked` is false, if there
    /// are any.
    pub(super) fn unreached_note(&self, is_linked: impl Fn(&str) -> bool) -> Option<NoteKind> {
        let expected = self.expected_sites.borrow();
        let missing = expected.sites.iter().filter(|site| !is_linked(site));
        let sites = Vec::from_iter(missing.take(NAMED_SITES_MAX).cloned());
        (!sites.is_empty()).then(|| NoteKind::NotReached {
            sites,
            addresses: expected.addresses.clone(),
            translated: expected.nat_address.map(|ip| ip.to_string()),
        })
    }
}

/// Maximum number of sites listed in a status note.
pub(super) const NAMED_SITES_MAX: usize = 8;
