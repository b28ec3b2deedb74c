//! Updates a replica's entry in the catalog's member list when its addresses change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::catalog::{CatalogCommand, Member, NodeId};
use muster_transport::catalog::addresses::{
    advertised_addresses, is_own_address, resolve, same_host_address,
};
use muster_transport::catalog::{CatalogClient, CatalogError};
use muster_transport::identity::Credentials;
use tokio::time::sleep;

/// A replica's node id and configured addresses.
#[derive(Debug)]
pub(crate) struct ReplicaAddresses {
    pub node: NodeId,
    /// The listening address.
    pub listen_address: SocketAddr,
    /// The addresses given with `--advertise`.
    pub advertised: Vec<String>,
}

/// Runs as a background task of a replica. Registers the replica's addresses again whenever the
/// member list has outdated addresses for it.
pub(crate) async fn keep_addresses_current(
    replica: ReplicaAddresses,
    credentials: Arc<Credentials>,
) {
    let local_addresses = vec![same_host_address(replica.listen_address).to_string()];
    let client = CatalogClient::of_replica(local_addresses, credentials);
    let mut logged_error = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        match register_if_changed(&replica, &client).await {
            Ok(()) => logged_error = None,
            Err(error) if logged_error.as_ref() != Some(&error) => {
                tracing::warn!(why = %error, "cannot register the addresses of this replica; trying again");
                logged_error = Some(error);
            }
            Err(_) => {}
        }
    }
}

async fn register_if_changed(
    replica: &ReplicaAddresses,
    client: &CatalogClient,
) -> Result<(), CatalogError> {
    let members = client.members(REQUEST_TIMEOUT).await?;
    let (this_member, others): (Vec<Member>, _) =
        members.into_iter().partition(|member| member.node == replica.node);
    let Some(this_member) = this_member.first() else {
        return Ok(());
    };
    let Some(addresses) = new_addresses(replica, this_member, &others).await else {
        return Ok(());
    };
    let command = CatalogCommand::MoveReplica { node: replica.node, addresses: addresses.clone() };
    client.command(command, REQUEST_TIMEOUT).await?;
    tracing::info!(addresses = addresses.join(","), "this replica has new addresses");
    Ok(())
}

/// Returns the addresses to register, or `None` if the member list is up to date. Registered host
/// names are kept.
async fn new_addresses(
    replica: &ReplicaAddresses,
    this_member: &Member,
    others: &[Member],
) -> Option<Vec<String>> {
    if !replica.advertised.is_empty() {
        return (this_member.addresses != replica.advertised).then(|| replica.advertised.clone());
    }
    let is_still_valid = |text: &String| match text.parse::<SocketAddr>() {
        Ok(address) => is_own_address(address, replica.listen_address.port()),
        Err(_) => true,
    };
    if this_member.addresses.iter().all(is_still_valid) {
        return None;
    }
    let remotes =
        Vec::from_iter(others.iter().flat_map(|member| member.addresses.first().cloned()));
    let mut addresses = advertised_addresses(replica.listen_address, &resolve(&remotes).await);
    // Keep the registered addresses while the host has no network.
    let is_offline = replica.listen_address.ip().is_unspecified()
        && addresses
            .iter()
            .all(|address| muster_transport::catalog::addresses::is_loopback(address));
    if is_offline {
        return None;
    }
    let host_names =
        this_member.addresses.iter().filter(|address| address.parse::<SocketAddr>().is_err());
    addresses.splice(..0, host_names.cloned());
    // Keep one seemingly outdated address as a last resort. It may belong to a router that forwards
    // to this host, if an operator added the replica under that address.
    let old_address = this_member.addresses.iter().find(|address| !is_still_valid(address));
    addresses.extend(old_address.cloned());
    addresses.truncate(muster_proto::limits::ADDRESSES_MAX);
    (addresses != this_member.addresses).then_some(addresses)
}

/// How often the addresses are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
