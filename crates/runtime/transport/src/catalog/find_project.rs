//! Looks up a project in the catalog: its master's addresses, its id, and the primary record.

use std::net::SocketAddr;
use std::time::Duration;

use muster_proto::MasterId;
use muster_proto::catalog::{Filter, Freshness, Key, KeyKind, Pattern, Value, VersionedRecord};

use super::addresses::resolve;
use super::{CatalogClient, CatalogError};

/// Returns the addresses of a project's master. The list is empty if the name is not registered.
///
/// # Errors
/// Fails if the catalog does not answer.
pub async fn find_project(
    client: &CatalogClient,
    project: &str,
    timeout: Duration,
) -> Result<Vec<SocketAddr>, CatalogError> {
    let key = Key { kind: KeyKind::Project, name: project.to_owned() };
    let (item, _) = client.get(key, Freshness::Linearizable, timeout).await?;
    let Some(Value::Project(project)) = item.map(|item| item.value) else {
        return Ok(Vec::new());
    };
    Ok(resolve(&project.addresses).await)
}

/// Returns the id of the master that has claimed the name `project`, or `None` if the name is
/// unclaimed or the lookup fails.
pub async fn find_id(client: &CatalogClient, project: &str, timeout: Duration) -> Option<MasterId> {
    let key = Key { kind: KeyKind::Claim, name: project.to_owned() };
    let (item, _) = client.get(key, Freshness::Linearizable, timeout).await.ok()?;
    let Value::Claim(claim) = item?.value else {
        return None;
    };
    Some(claim.master)
}

/// Returns whether `project` has a standby that is in sync, even if the name is not currently
/// registered. Returns `false` if the lookup fails.
pub async fn has_standby(client: &CatalogClient, project: &str, timeout: Duration) -> bool {
    let filter = Filter { kind: KeyKind::Primary, names: Pattern::All };
    let (items, _) =
        client.list(&filter, Freshness::Linearizable, timeout).await.unwrap_or_default();
    items.iter().any(|entry| {
        let Value::Primary(record) = &entry.item.value else {
            return false;
        };
        record.project == project && record.standby.is_some()
    })
}

/// Returns the primary record for `master`, with its version.
///
/// # Errors
/// Fails if the catalog does not answer.
pub async fn find_primary(
    client: &CatalogClient,
    master: MasterId,
    timeout: Duration,
) -> Result<Option<VersionedRecord>, CatalogError> {
    let (item, _) = client.get(Key::of_primary(master), Freshness::Linearizable, timeout).await?;
    let Some(item) = item else { return Ok(None) };
    let Value::Primary(record) = item.value else {
        return Err(CatalogError::UnexpectedResponse);
    };
    Ok(Some(VersionedRecord { version: item.version, record }))
}
