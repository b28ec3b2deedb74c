//! Raises the catalog's command version once all replicas support the new commands.
//!
//! The command version determines which commands the catalog accepts. Version 2 adds claims.
//! Raising the version locks out replicas that run older releases, so it is delayed until a project
//! is registered.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::catalog::{
    CatalogCommand, Filter, Freshness, KeyKind, Member, Pattern, Refusal, Value,
};
use muster_proto::wire::CloseCode;
use muster_transport::catalog::connection::connect_to;
use muster_transport::catalog::{CatalogClient, CatalogError};
use muster_transport::identity::Credentials;
use tokio::time::{sleep, timeout};

/// Tries to raise the command version until the catalog supports claims. Runs as a background task
/// of the replica that listens at `address`.
pub(crate) async fn raise_when_upgraded(mut address: SocketAddr, credentials: Arc<Credentials>) {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let client = CatalogClient::of_replica(vec![address.to_string()], Arc::clone(&credentials));
    loop {
        sleep(CHECK_INTERVAL).await;
        match try_to_raise(&client, &credentials).await {
            // `Outdated` means that the version has already been raised.
            Ok(RaiseOutcome::Raised) | Err(CatalogError::Refused(Refusal::Outdated)) => {
                return client.close().await;
            }
            Ok(RaiseOutcome::NotUpgraded) => sleep(UPGRADE_INTERVAL).await,
            Ok(RaiseOutcome::NotNeeded) | Err(_) => {}
        }
    }
}

/// The result of one attempt to raise the command version.
enum RaiseOutcome {
    /// No project is registered yet.
    NotNeeded,
    /// A replica runs an older release, or does not answer.
    NotUpgraded,
    Raised,
}

async fn try_to_raise(
    client: &CatalogClient,
    credentials: &Credentials,
) -> Result<RaiseOutcome, CatalogError> {
    let match_all = |kind| Filter { kind, names: Pattern::All };
    if client
        .list(&match_all(KeyKind::Project), Freshness::Stale, REQUEST_TIMEOUT)
        .await?
        .0
        .is_empty()
    {
        return Ok(RaiseOutcome::NotNeeded);
    }
    for entry in
        client.list(&match_all(KeyKind::Member), Freshness::Linearizable, REQUEST_TIMEOUT).await?.0
    {
        if let Value::Member(member) = &entry.item.value
            && !answers(member, credentials).await
        {
            return Ok(RaiseOutcome::NotUpgraded);
        }
    }
    client
        .command(CatalogCommand::SetCommandVersion { version: CLAIMS_VERSION }, REQUEST_TIMEOUT)
        .await?;
    tracing::info!(
        version = CLAIMS_VERSION,
        "all replicas are upgraded: the catalog has a new command version"
    );
    Ok(RaiseOutcome::Raised)
}

/// Returns whether a replica answers, which shows that it speaks the same wire version.
pub(super) async fn answers(member: &Member, credentials: &Credentials) -> bool {
    for address in muster_transport::catalog::tunnelled::resolve_member(member, credentials).await {
        if let Ok(Ok((link, _streams))) =
            timeout(DIAL_TIMEOUT, connect_to(address, credentials)).await
        {
            let is_member = *link.peer() == member.peer;
            link.finish(CloseCode::Done).await;
            return is_member;
        }
    }
    false
}

/// The command version that introduced claims. A later version is set only when a command needs it,
/// so that replicas can be downgraded for as long as possible.
const CLAIMS_VERSION: u16 = 2;
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The extra delay before the next check if a replica has not been upgraded.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
