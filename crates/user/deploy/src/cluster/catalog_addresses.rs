//! Finds the catalog addresses for this host to use, and the addresses to put in join tokens.

use std::sync::Arc;
use std::time::Duration;

use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::find_master::MasterLocation;
use muster_session::connect::{find_master, joined};
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;

/// Returns the catalog replicas given on the command line, or else the replicas saved for this
/// account.
pub fn replicas_of(location: &MasterLocation) -> Option<Vec<String>> {
    location.catalog.clone().or_else(|| joined::catalog(location.keys.as_deref()))
}

/// Returns the addresses for a join token, as `(catalog replicas, masters on this host)`.
///
/// If the user gave `explicit` addresses, the result is `([], explicit)` instead. Those addresses
/// may include replicas, because `muster join` detects what kind of daemon answers at each.
///
/// # Errors
/// Fails if the state of this host's masters cannot be read.
pub fn token_addresses(
    location: &MasterLocation,
    explicit: &[String],
) -> Result<(Vec<String>, Vec<String>), CommandError> {
    match explicit {
        [] => Ok((
            externally_reachable_replicas(location)?,
            find_master::advertised_by_masters_here()?,
        )),
        explicit => Ok((Vec::new(), explicit.to_vec())),
    }
}

/// Returns the catalog addresses that other hosts can use. The configured addresses come first,
/// followed by the addresses that the replicas have registered.
fn externally_reachable_replicas(location: &MasterLocation) -> Result<Vec<String>, CommandError> {
    let Some(mut replicas) = replicas_of(location) else {
        return Ok(Vec::new());
    };
    let credentials = Arc::new(user_credentials(location.keys.clone())?);
    let members = runtime()?.block_on(async {
        let client = CatalogClient::new(replicas.clone(), credentials);
        let members = client.members(MEMBERS_TIMEOUT).await;
        client.close().await;
        // Ignore a failure, because a token may be created before the catalog is running.
        members.unwrap_or_default()
    });
    for address in members.into_iter().flat_map(|member| member.addresses) {
        replicas.extend((!replicas.contains(&address)).then_some(address));
    }
    replicas = muster_transport::catalog::addresses::for_other_hosts(replicas);
    replicas.truncate(muster_proto::limits::ADDRESSES_MAX);
    Ok(replicas)
}

/// How long to wait for the list of replicas when creating a token.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
