//! Keeps the addresses of a replica current in the list of members.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_catalog::COMMAND_VERSION;
use muster_proto::catalog::{CatalogCommand, Member, NodeId, Refusal};
use muster_proto::wire::TENTH_VERSION;
use muster_transport::identity::Credentials;
use tokio::time::sleep;

use super::addresses::{advertised_addresses, is_own_address, near_address, resolve};
use super::command_version::wire_version_of;
use super::{CatalogClient, CatalogError};

/// What a replica knows of its own addresses.
#[derive(Debug)]
pub(crate) struct ReplicaPlace {
    pub node: NodeId,
    /// The listening address.
    pub local: SocketAddr,
    /// The addresses of `--advertise`.
    pub given: Vec<String>,
}

/// Runs in a replica, and registers its addresses again whenever the listed ones are outdated.
pub(crate) async fn keep_addresses_current(place: ReplicaPlace, credentials: Arc<Credentials>) {
    let own = vec![near_address(place.local).to_string()];
    let client = CatalogClient::of_replica(own, Arc::clone(&credentials));
    let mut logged_error = None;
    loop {
        sleep(INTERVAL).await;
        match update(&place, &client, &credentials).await {
            Ok(()) => logged_error = None,
            Err(why) if logged_error.as_ref() != Some(&why) => {
                tracing::warn!(%why, "cannot register the addresses of this replica; trying again");
                logged_error = Some(why);
            }
            Err(_) => {}
        }
    }
}

async fn update(
    place: &ReplicaPlace,
    client: &CatalogClient,
    credentials: &Credentials,
) -> Result<(), CatalogError> {
    let members = client.members(TIMEOUT).await?;
    let (own, others): (Vec<Member>, _) = members
        .into_iter()
        .partition(|member| member.node == place.node);
    let Some(own) = own.first() else {
        return Ok(());
    };
    let Some(addresses) = new_addresses(place, own, &others).await else {
        return Ok(());
    };
    let command = CatalogCommand::MoveReplica {
        node: place.node,
        addresses: addresses.clone(),
    };
    let moved = client.command(command.clone(), TIMEOUT).await;
    if moved == Err(CatalogError::Refused(Refusal::NeedsUpgrade)) {
        for member in &others {
            if wire_version_of(member, credentials).await < Some(TENTH_VERSION) {
                return moved.map(drop);
            }
        }
        let version = COMMAND_VERSION;
        (client.command(CatalogCommand::SetCommandVersion { version }, TIMEOUT)).await?;
        client.command(command, TIMEOUT).await?;
    } else {
        moved?;
    }
    tracing::info!(
        addresses = addresses.join(","),
        "this replica has new addresses"
    );
    Ok(())
}

/// Returns the addresses to register, if the listed ones are outdated. Host names are kept.
async fn new_addresses(
    place: &ReplicaPlace,
    own: &Member,
    others: &[Member],
) -> Option<Vec<String>> {
    if !place.given.is_empty() {
        return (own.addresses != place.given).then(|| place.given.clone());
    }
    let leads_here = |text: &String| match text.parse::<SocketAddr>() {
        Ok(address) => is_own_address(address, place.local.port()),
        Err(_) => true,
    };
    if own.addresses.iter().all(leads_here) {
        return None;
    }
    let far = Vec::from_iter(
        others
            .iter()
            .flat_map(|member| member.addresses.first().cloned()),
    );
    let mut addresses = advertised_addresses(place.local, &resolve(&far).await);
    // A host without a network keeps what it had.
    let is_offline = place.local.ip().is_unspecified()
        && addresses
            .iter()
            .all(|address| super::addresses::is_loopback(address));
    if is_offline {
        return None;
    }
    let names = own
        .addresses
        .iter()
        .filter(|address| address.parse::<SocketAddr>().is_err());
    addresses.splice(..0, names.cloned());
    // Keep one old address after the new ones, because an operator may have added the replica under
    // a router's address.
    let earlier = own.addresses.iter().find(|address| !leads_here(address));
    addresses.extend(earlier.cloned());
    addresses.truncate(muster_proto::limits::ADDRESSES_MAX);
    (addresses != own.addresses).then_some(addresses)
}

/// How often the addresses are checked.
const INTERVAL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(5);
