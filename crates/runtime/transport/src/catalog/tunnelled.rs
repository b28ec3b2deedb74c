//! Adds tunnel addresses to catalog entries, for a process that reaches its peers through an SSH
//! tunnel.

use std::net::SocketAddr;

use muster_proto::catalog::{Item, Member, Response, Value};

use crate::identity::Credentials;
use crate::route::{Destination, SshRoute};

/// Prepends a tunnel address to the addresses of each master and replica in `response`.
pub(super) fn add_destinations(route: &SshRoute, response: &mut Response) {
    let add = |item: &mut Item| {
        if let Value::Project(project) = &mut item.value {
            route.prepend(Destination::Project(item.owner.name.clone()), &mut project.addresses);
        } else if let Value::Member(member) = &mut item.value {
            route.prepend(Destination::Replica(member.peer.clone()), &mut member.addresses);
        }
    };
    if let Response::Found(page) = response {
        page.items.iter_mut().map(|entry| &mut entry.item).for_each(add);
    } else if let Response::Changes { changes, .. } = response {
        changes.iter_mut().filter_map(|change| change.item.as_mut()).for_each(add);
    }
}

/// Returns the addresses at which this process reaches a replica.
pub async fn resolve_member(member: &Member, credentials: &Credentials) -> Vec<SocketAddr> {
    let mut addresses = super::addresses::resolve(&member.addresses).await;
    // Try the tunnel last, because the catalog should not depend on the host that keeps the tunnel
    // open.
    addresses.extend(
        SshRoute::of_credentials(credentials)
            .map(|route| route.address(Destination::Replica(member.peer.clone()))),
    );
    addresses
}
