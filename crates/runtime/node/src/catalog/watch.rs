//! Maintains a local copy of all catalog entries of one kind, such as projects or foremen.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::catalog::{Filter, Freshness, Item, KeyKind, Pattern};
use muster_transport::Backoff;
use muster_transport::catalog::{CatalogClient, CatalogError};
use tokio::sync::watch;
use tokio::time::sleep;

/// The registered items by name, or `None` until the catalog first answers.
pub type KnownItems = Option<BTreeMap<String, Item>>;

/// Keeps `items` up to date with the registered items of `kind`, until its receivers are dropped.
///
/// Keeps the last known items while the catalog is unreachable, so that running work is unaffected.
pub async fn watch_items(client: CatalogClient, kind: KeyKind, items: watch::Sender<KnownItems>) {
    let filter = Filter { kind, names: Pattern::All };
    let mut backoff = Backoff::default();
    let mut logged_error = None;
    while !items.is_closed() {
        let Err(error) = list_and_watch(&client, &filter, &items, &mut logged_error).await else {
            sleep(PAUSE_MAX).await;
            continue;
        };
        // The catalog has discarded the changes that were missed, so list everything again.
        if matches!(error, CatalogError::Compacted { .. }) {
            continue;
        }
        if logged_error.as_ref() != Some(&error) && !matches!(error, CatalogError::OtherRelease(_))
        {
            tracing::warn!(why = %error, "the catalog cannot be reached; using its last known state");
            logged_error = Some(error);
            backoff = Backoff::default();
        }
        sleep(backoff.next_wait().min(PAUSE_MAX)).await;
    }
}

/// Lists the items and then watches them for changes, until the receivers are dropped or the
/// connection is lost. After a lost connection, the caller must list the items again, because the
/// catalog may have been recreated with new revision numbers.
async fn list_and_watch(
    client: &CatalogClient,
    filter: &Filter,
    items: &watch::Sender<KnownItems>,
    logged_error: &mut Option<CatalogError>,
) -> Result<(), CatalogError> {
    let (entries, mut revision) =
        client.list(filter, Freshness::Linearizable, LIST_TIMEOUT).await?;
    *logged_error = None;
    let items_by_name = entries.into_iter().map(|entry| (entry.key.name, entry.item));
    items.send_replace(Some(items_by_name.collect()));
    loop {
        let stopwatch = Clock::start();
        let (changes, next_revision) = tokio::select! {
            watched = client.watch(revision, filter, WATCH_TIMEOUT) => watched?,
            () = items.closed() => return Ok(()),
        };
        // If nothing changes, a watch request should last until `WATCH_TIMEOUT`. An earlier empty
        // reply suggests that the connection was lost. Let the caller list the items again.
        if changes.is_empty()
            && next_revision == revision
            && Duration::from_micros(stopwatch.now().0) < WATCH_TIMEOUT - PAUSE_MAX
        {
            return Ok(());
        }
        revision = next_revision;
        if changes.is_empty() {
            continue;
        }
        items.send_modify(|items| {
            let items = items.get_or_insert_default();
            for change in changes {
                match change.item {
                    Some(item) => items.insert(change.key.name, item),
                    None => items.remove(&change.key.name),
                };
            }
        });
    }
}

/// Time limit for one list request.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for one watch request.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum delay before retrying after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(1);
