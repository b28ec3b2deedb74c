//! Reads the addresses of masters and catalog replicas from this host's files. A tunnel's resolver
//! uses them to find the daemon that a tunnelled connection asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use muster_session::connect::find_master::{MasterLocation, find_on_this_host, projects_here};
use muster_session::connect::joined;
use muster_session::user_credentials;
use muster_transport::catalog::addresses::same_host_address;
use muster_transport::identity::Credentials;
use muster_transport::keys::KnownReplicas;
use muster_transport::route;
use muster_transport::route::Destination;

use crate::cluster::catalog_addresses::replicas_of;
use crate::cluster::daemon::Daemon;

/// Where a resolver runs, which determines the source of its addresses.
pub enum Source {
    /// On the host that ran `muster site add`, for the tunnel to the added site. `addresses` are
    /// the values of `--address`.
    FirstHost { location: MasterLocation, addresses: Vec<String> },
    /// On a user's computer, with this key directory. Addresses are as seen from the remote end of
    /// the ssh session.
    Person(PathBuf),
}

/// A snapshot of the addresses and credentials. A resolver keeps using the latest snapshot if
/// reading the home directory stalls.
#[derive(Default)]
pub struct KnownDaemons {
    pub credentials: Option<Credentials>,
    pub replicas: Vec<String>,
    /// The addresses in the invitation token, while the user is joining.
    pub invitation: Vec<String>,
    /// Addresses from command-line options, or saved by `muster join`.
    configured: Vec<String>,
    /// The masters on this host, by project name.
    local_masters: BTreeMap<String, SocketAddr>,
    local_replica: Option<SocketAddr>,
}

impl KnownDaemons {
    /// Reads the files. This call blocks.
    pub fn read(source: &Source) -> KnownDaemons {
        match source {
            Source::FirstHost { location, addresses } => {
                let with_address =
                    |name: String| find_on_this_host(&name).ok()?.map(|address| (name, address));
                KnownDaemons {
                    credentials: user_credentials(location.keys.clone()).ok(),
                    replicas: replicas_of(location).unwrap_or_default(),
                    invitation: Vec::new(),
                    configured: location.address.iter().chain(addresses).cloned().collect(),
                    local_masters: projects_here()
                        .unwrap_or_default()
                        .into_iter()
                        .filter_map(with_address)
                        .collect(),
                    local_replica: Daemon::catalog()
                        .ok()
                        .and_then(|daemon| daemon.installed?.last_address()?.parse().ok())
                        .map(same_host_address),
                }
            }
            Source::Person(keys) => {
                let host = joined::host(Some(keys));
                let login = route::read_settings(keys).and_then(|settings| settings.login);
                KnownDaemons {
                    configured: with_loopback(
                        host.as_ref().map(|host| host.parents()).unwrap_or_default(),
                    ),
                    // Use the certificate as it is, because the user's commands renew it.
                    credentials: host.map(|host| host.credentials),
                    replicas: with_loopback(KnownReplicas::read(keys)),
                    invitation: login.map(|login| login.invitation).unwrap_or_default(),
                    ..KnownDaemons::default()
                }
            }
        }
    }

    /// Returns the addresses of the daemons on this host that could serve `destination`.
    pub fn local(&self, destination: &Destination) -> Vec<String> {
        // `Authority` means any daemon that handles certificate requests, so every master matches.
        let masters = self.local_masters.iter().filter(|(name, _)| {
            *destination == Destination::Authority
                || *destination == Destination::Project((*name).clone())
        });
        masters
            .map(|(_, address)| address)
            .chain(&self.local_replica)
            .map(ToString::to_string)
            .collect()
    }

    /// Returns the addresses given by the user (`configured`). Unless `destination` is a project,
    /// the catalog replicas are included.
    pub fn given(&self, destination: &Destination) -> Vec<String> {
        if matches!(destination, Destination::Project(_)) {
            self.configured.clone()
        } else {
            [&self.configured[..], &self.replicas].concat()
        }
    }
}

/// Appends a loopback address for each port in `addresses`. A daemon that runs on the ssh server is
/// then reachable even if the server's own address has changed.
pub fn with_loopback(addresses: Vec<String>) -> Vec<String> {
    let mut loopback = BTreeSet::from_iter(
        addresses.iter().filter_map(|text| Some(format!("127.0.0.1:{}", text.rsplit_once(':')?.1))),
    );
    loopback.retain(|text| !addresses.contains(text));
    addresses.into_iter().chain(loopback).collect()
}
