//! Finds the addresses at which this host and invited hosts reach the federation.

use std::sync::Arc;
use std::time::Duration;

use muster_frontend::connect::find_master::MasterLocation;
use muster_frontend::connect::{find_master, joined};
use muster_frontend::user_credentials;
use muster_node::catalog::CatalogClient;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;

/// Returns the replicas that options name, or else the replicas that the account knows.
pub fn replicas_of(location: &MasterLocation) -> Option<Vec<String>> {
    location
        .catalog
        .clone()
        .or_else(|| joined::catalog(location.keys.as_deref()))
}

/// Returns the replicas of the catalog and the other addresses for a token. `muster join`
/// detects what kind of daemon answers at each `given` address.
///
/// # Errors
/// Fails if the state of this host's masters cannot be read.
pub fn token_addresses(
    location: &MasterLocation,
    given: &[String],
) -> Result<(Vec<String>, Vec<String>), CommandError> {
    match given {
        [] => Ok((
            replicas_for_others(location)?,
            find_master::advertised_by_masters_here()?,
        )),
        given => Ok((Vec::new(), given.to_vec())),
    }
}

/// Returns the addresses at which other hosts reach the catalog: first the given addresses that
/// are valid on every host, then the addresses that its members have registered.
fn replicas_for_others(location: &MasterLocation) -> Result<Vec<String>, CommandError> {
    let Some(mut replicas) = replicas_of(location) else {
        return Ok(Vec::new());
    };
    let credentials = Arc::new(user_credentials(location.keys.clone())?);
    let members = runtime()?.block_on(async {
        let client = CatalogClient::new(replicas.clone(), credentials);
        let members = client.members(MEMBERS_TIMEOUT).await;
        client.close().await;
        // A token may be made before its catalog runs.
        members.unwrap_or_default()
    });
    for address in members.into_iter().flat_map(|member| member.addresses) {
        replicas.extend((!replicas.contains(&address)).then_some(address));
    }
    replicas = muster_node::catalog::addresses::for_other_hosts(replicas);
    replicas.truncate(muster_proto::limits::ADDRESSES_MAX);
    Ok(replicas)
}

/// How long to wait for the list of replicas when creating a token.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
