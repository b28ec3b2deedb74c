//! Watches the registered items of one kind.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::catalog::{Filter, Freshness, Item, KeyKind, Pattern};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{CatalogClient, CatalogError};
use muster_transport::Backoff;
use muster_transport::clock::Clock;

/// The registered items by name; none until the catalog has answered for the first time.
pub type KnownItems = Option<BTreeMap<String, Item>>;

/// Keeps `known` up to date with the registered items of `kind`, until its receivers are dropped.
///
/// While the catalog is unreachable the last known items stay (C8).
pub async fn watch_items(client: CatalogClient, kind: KeyKind, known: watch::Sender<KnownItems>) {
    let filter = Filter {
        kind,
        names: Pattern::All,
    };
    let mut backoff = Backoff::default();
    let mut logged_error = None;
    while !known.is_closed() {
        let Err(why) = list_and_watch(&client, &filter, &known, &mut logged_error).await else {
            sleep(PAUSE_MAX).await;
            continue;
        };
        // The missed changes are no longer kept: list everything again.
        if matches!(why, CatalogError::Compacted { .. }) {
            continue;
        }
        if logged_error.as_ref() != Some(&why) {
            tracing::warn!(%why, "the catalog cannot be reached; using its last known state");
            logged_error = Some(why);
            backoff = Backoff::default();
        }
        sleep(backoff.next_wait().min(PAUSE_MAX)).await;
    }
}

/// Lists and then watches, until the receivers are dropped or the connection is lost. The caller
/// must then list again, because a recreated catalog restarts its revisions.
async fn list_and_watch(
    client: &CatalogClient,
    filter: &Filter,
    known: &watch::Sender<KnownItems>,
    logged_error: &mut Option<CatalogError>,
) -> Result<(), CatalogError> {
    let (listed, mut revision) = client
        .list(filter, Freshness::Linearizable, LIST_TIMEOUT)
        .await?;
    *logged_error = None;
    let names = listed.into_iter().map(|named| (named.key.name, named.item));
    known.send_replace(Some(names.collect()));
    loop {
        let clock = Clock::start();
        let (changes, next) = tokio::select! {
            watched = client.watch(revision, filter, WATCH_TIMEOUT) => watched?,
            () = known.closed() => return Ok(()),
        };
        if changes.is_empty()
            && next == revision
            && Duration::from_micros(clock.now().0) < WATCH_TIMEOUT - PAUSE_MAX
        {
            return Ok(());
        }
        revision = next;
        if changes.is_empty() {
            continue;
        }
        known.send_modify(|known| {
            let known = known.get_or_insert_default();
            for change in changes {
                match change.item {
                    Some(item) => known.insert(change.key.name, item),
                    None => known.remove(&change.key.name),
                };
            }
        });
    }
}

/// The time limit of one list.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of one watch.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(1);
