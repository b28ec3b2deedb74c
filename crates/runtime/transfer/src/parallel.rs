//! Opens additional QUIC connections next to a peer's primary bulk connection when the network is
//! fast.
//!
//! A QUIC connection can use only one core, and the primary connection also shares its thread with
//! the event loop. The dialling side therefore measures the rate during transfers, and opens more
//! connections as needed. They carry stripes of large files in both directions, and are closed
//! when idle. A slow link keeps a single connection, so that it does not take more than its fair
//! share of a bottleneck.

use std::sync::Arc;
use std::time::Duration;

use muster_host::tasks::{BoxFuture, Tasks};
use muster_proto::wire::CloseCode;
use muster_transport::endpoint::{
    Carrier, FAST_BYTES_PER_S, Link, dial_parallel, transfer_threads,
};
use muster_transport::identity::Credentials;
use tokio::time::{Instant, sleep};

use crate::serve::serve;
use crate::{ConnectionPool, StoreHandle};

/// Opens and closes parallel connections for a link that this process dialled, according to the
/// link's transfer rate. Never returns.
pub fn maintain<'a>(
    link: &'a Link,
    credentials: &'a Credentials,
    store: &'a StoreHandle,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if link.carrier() == Carrier::Tcp {
            return std::future::pending().await;
        }
        loop {
            // Sleep until a transfer uses the link.
            link.window().wait_for_use().await;
            scale_connections(link, credentials, store).await;
        }
    })
}

/// Serves a parallel connection that a peer has dialled, until the peer's primary connection
/// closes.
pub async fn accept(link: Link, connections: &ConnectionPool, store: StoreHandle) {
    let primary = connections.get(link.peer());
    match primary.filter(|primary| primary.parallel_links().len() < ACCEPTED_MAX) {
        Some(primary) => serve_parallel(&primary, link, store).await,
        None => link.close(CloseCode::Full),
    }
}

/// Adds connections as the transfer rate grows. Once the transfers have ended, closes the added
/// connections and returns.
async fn scale_connections(link: &Link, credentials: &Credentials, store: &StoreHandle) {
    let mut server_tasks = Tasks::new();
    let mut dial_count = 0;
    let mut last_used = Instant::now();
    loop {
        let target_count = connections_for(measure_rate(link).await).min(transfer_threads());
        if link
            .parallel_links()
            .iter()
            .chain([link])
            .any(|connection| connection.window().is_used())
        {
            last_used = Instant::now();
        } else if dial_count == 0 || last_used.elapsed() > IDLE_TIME {
            return;
        }
        if dial_count < target_count {
            // Count failed attempts too, so that they are not retried until the next transfer.
            dial_count += 1;
            match dial_parallel(link.remote_address(), credentials, link.peer().role).await {
                Ok(added) if added.peer() == link.peer() => {
                    let primary = link.clone();
                    let store = store.clone();
                    server_tasks.spawn("parallel connection", async move {
                        serve_parallel(&primary, added, store).await
                    });
                }
                Ok(wrong_peer) => wrong_peer.close(CloseCode::Done),
                Err(error) => {
                    tracing::debug!(peer = %link.peer(), why = %error, "no parallel connection")
                }
            }
        }
    }
}

/// Measures the transfer rate in the busier direction, in bytes per second.
async fn measure_rate(link: &Link) -> u64 {
    let start = Instant::now();
    let before = link.statistics();
    sleep(before.rtt.max(MEASURED_TIME_MIN)).await;
    let after = link.statistics();
    let bytes =
        (after.sent_bytes - before.sent_bytes).max(after.received_bytes - before.received_bytes);
    (bytes as f64 / start.elapsed().as_secs_f64()) as u64
}

/// Returns how many parallel connections a transfer rate calls for: one if the link is fast, plus
/// one for every `CORE_BYTES_PER_S`.
fn connections_for(bytes_per_s: u64) -> usize {
    usize::from(bytes_per_s >= FAST_BYTES_PER_S) + (bytes_per_s / CORE_BYTES_PER_S) as usize
}

async fn serve_parallel(primary: &Link, link: Link, store: StoreHandle) {
    let added = ParallelLinkGuard { primary, link: primary.add_parallel(link) };
    let mut server = Tasks::new();
    // Only the primary connection may push files. The state for pushing is kept in the
    // `ConnectionPool`, so passing an empty pool turns pushing off.
    server.spawn_on(
        &added.link.runtime(),
        "parallel server",
        serve(added.link.clone(), Arc::default(), store),
    );
    tokio::select! {
        () = server.join() => {}
        _ = primary.closed() => {}
        () = added.link.close_when_revoked() => {}
    }
}

/// Closes a parallel connection when it is dropped.
struct ParallelLinkGuard<'a> {
    primary: &'a Link,
    link: Link,
}

impl Drop for ParallelLinkGuard<'_> {
    fn drop(&mut self) {
        if !self.link.is_closed() {
            self.link.close(CloseCode::Done);
        }
        // Listing the links prunes the closed link, which frees its socket and buffers.
        self.primary.parallel_links();
    }
}

/// One more connection is dialled for each multiple of this rate, which is half of what a slow core
/// can carry.
const CORE_BYTES_PER_S: u64 = 200_000_000;
/// The minimum duration of a rate measurement. A shorter transfer is not worth another handshake.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(50);
/// The time after which unused parallel connections are closed.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// The maximum number of parallel connections accepted from one peer.
const ACCEPTED_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use muster_proto::machine::{FetchResult, Urgency};
    use muster_proto::task::FileRef;
    use muster_proto::{LinkId, Peer, Role};
    use muster_store::ContentStore;
    use muster_transport::endpoint::{LinkKind, dial, listen};
    use muster_transport::identity::Authority;

    use super::*;
    use crate::fetch::fetch;
    use crate::fetch_queue::FetchQueue;

    /// Each of three parallel connections must carry a part of a 40 MiB file. They close with the
    /// primary connection, whose statistics include their bytes.
    #[tokio::test]
    async fn a_parent_fetches_a_file_over_all_parallel_connections_of_its_child() {
        let authority = Authority::ephemeral().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let [(master, target), (foreman, source)] = [Role::Master, Role::Foreman].map(|role| {
            let site = "campus".to_owned();
            let name = role.to_string();
            let store = Arc::new(ContentStore::open(&dir.path().join(&name)).unwrap());
            (
                authority.issue(&Peer { role, site, name }).unwrap(),
                StoreHandle::start(store).unwrap(),
            )
        });
        let mut writer = source.contents().writer(40 << 20).unwrap();
        (1..=40).for_each(|byte| writer.write_all(&vec![byte; 1 << 20]).unwrap());
        let (digest, bytes) = writer.finish(None).unwrap();
        let mut listener = listen(([127, 0, 0, 1], 0).into(), &master, &[Role::Foreman]).unwrap();
        let address = listener.local_address();
        let pool = Arc::<ConnectionPool>::default();
        let mut tasks = Tasks::new();
        let dialled = dial(address, &foreman, LinkKind::Bulk, &[Role::Master]).await.unwrap();
        let accepted = listener.accept().await.unwrap();
        let _guard = pool.insert(accepted.clone());
        for _ in 0..3 {
            let added = dial_parallel(address, &foreman, Role::Master).await.unwrap();
            let primary = dialled.clone();
            let source = source.clone();
            tasks.spawn("test", async move { serve_parallel(&primary, added, source).await });
            assert!(accepted.add_parallel(listener.accept().await.unwrap()).is_parallel());
        }
        let mut queue = FetchQueue::default();
        queue.push(LinkId(1), FileRef { digest, bytes }, Urgency::default());

        let results =
            fetch(&pool, &target, foreman.peer(), &mut queue.next_batch().unwrap(), &mut |_| false)
                .await;

        assert_eq!(results, [FetchResult::Stored]);
        assert!(target.contents().verify(digest).unwrap());
        let links = accepted.parallel_links();
        assert!(
            links
                .iter()
                .all(|link| link.statistics().received_bytes > 2 << 20 && !link.window().is_used())
        );
        dialled.close(CloseCode::Done);
        for link in links {
            link.closed().await;
        }
        assert!(
            accepted.parallel_links().is_empty() && accepted.statistics().received_bytes > bytes
        );
    }
}
