//! Determines the addresses that a daemon registers in the catalog. They are looked up on every
//! call, because a host's address may change while the daemon runs.

use std::net::{IpAddr, SocketAddr};

use muster_proto::limits::ADDRESSES_MAX;
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::addresses::{advertised_addresses, is_own_address, resolve};
use tokio::sync::watch;

/// The sources of a daemon's addresses.
#[derive(Clone, Debug)]
pub struct OwnAddresses {
    /// The addresses from `--advertise`. If any are given, no other address is used.
    given: Vec<String>,
    /// The listening address.
    local: Option<SocketAddr>,
    /// The catalog's replicas. The routes to them show which local interfaces face the network.
    replicas: Vec<SocketAddr>,
    /// The daemon's address as seen by the catalog.
    seen_from: watch::Receiver<Option<IpAddr>>,
}

impl OwnAddresses {
    /// Creates the address source for a daemon that listens at `local` and uses the catalog at
    /// `replicas`.
    pub async fn new(
        given: &[String],
        local: Option<SocketAddr>,
        replicas: &[String],
        client: &CatalogClient,
    ) -> OwnAddresses {
        OwnAddresses {
            given: given.to_vec(),
            local,
            replicas: resolve(replicas).await,
            seen_from: client.seen_from(),
        }
    }

    /// Returns the current addresses. A NAT router's address comes last, because it works only if
    /// the port is forwarded.
    pub fn current(&self) -> Vec<String> {
        let Some(local) = self.local.filter(|_| self.given.is_empty()) else {
            return self.given.clone();
        };
        let mut addresses = advertised_addresses(local, &self.replicas);
        if let Some(ip) = self.nat_ip().filter(|_| addresses.len() < ADDRESSES_MAX) {
            addresses.push(SocketAddr::new(ip, local.port()).to_string());
        }
        addresses
    }

    /// Returns the daemon's public address if the daemon is behind NAT, that is, if the catalog
    /// sees an address that this host does not have.
    pub fn nat_ip(&self) -> Option<IpAddr> {
        let listens_everywhere = self.local.is_some_and(|local| local.ip().is_unspecified());
        let observed_ip =
            (*self.seen_from.borrow()).filter(|_| listens_everywhere && self.given.is_empty());
        // Pass port 0 on both sides, so that only the IP address is checked.
        observed_ip.filter(|ip| !is_own_address(SocketAddr::new(*ip, 0), 0))
    }
}
