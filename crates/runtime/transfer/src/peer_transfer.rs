//! Transfers files between the workers of a site, so that the load on their parent does not grow
//! with the number of workers.
//!
//! Before a worker requests a large file from its parent, it asks which workers of its site have
//! the file or are receiving it (see [`muster_bookkeeping::BroadcastTrees`]). The parent sends any parts
//! that these workers cannot provide. No part is transferred twice, and every part is verified
//! regardless of its sender.
//!
//! A worker only learns whether other workers are reachable by connecting to them. After three
//! consecutive failures, it stops trying for a while. It starts listening when it first needs a
//! large file, and accepts only workers of its own federation and site.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::machine::FetchResult;
use muster_proto::sync::Locked as _;
use muster_proto::wire::CloseCode;
use muster_proto::wire::bulk::{BulkRequest, SITE_PEERS_BYTES_MAX, SitePeer};
use muster_proto::{Digest, Peer, Role, Span, Time};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::fetch::{ReceiveError, send_request};
use super::parts::{self, IncomingParts};
use super::serve::serve;
use super::store_handle::StoreHandle;
use super::stream::{self, TransferError};
use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_transport::endpoint::{Link, LinkKind, Listener, dial_parallel, listen};
use muster_transport::identity::Credentials;

/// A worker's state for exchanging files with the other workers of its site.
#[derive(Debug)]
pub struct SitePeers {
    credentials: Arc<Credentials>,
    /// The store from which the other workers are served.
    store: StoreHandle,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The listening port. It is `None` until first needed, and 0 if listening has failed.
    port: Option<u16>,
    /// The async tasks that accept connections.
    tasks: Tasks,
    /// Consecutive failures to connect.
    failures: u32,
    /// Peer transfers are disabled until this time.
    paused_until: Time,
}

impl SitePeers {
    /// Creates the state for the worker with these credentials, which serves the files of `store`.
    pub fn new(credentials: Arc<Credentials>, store: StoreHandle) -> SitePeers {
        SitePeers { credentials, store, clock: Clock::start(), state: Mutex::default() }
    }

    /// Fetches the missing parts from the workers that `parent` suggests. Returns `None` if the
    /// rest has to come from the parent.
    pub(super) async fn fetch(
        &self,
        parent: &Link,
        store: &StoreHandle,
        incoming: &Arc<IncomingParts>,
    ) -> Option<FetchResult> {
        let digest = incoming.partial().tree().digest;
        let port = self.open_listener(parent.remote_address().ip())?;
        let sources = match ask_parent(parent, digest, port).await {
            Ok(sources) => sources,
            Err(error) => {
                tracing::debug!(why = %error, "the parent returned no peers for the contents");
                return None;
            }
        };
        for peer in sources {
            let link = match self.connect(&peer).await {
                Some(link) => link,
                None => continue,
            };
            let result = parts::fetch_missing(&link, store, incoming).await;
            link.close(CloseCode::Done);
            match result {
                Ok(FetchResult::Stored) => return Some(FetchResult::Stored),
                Err(ReceiveError::Disk) => return Some(FetchResult::DiskFull),
                Ok(_) | Err(ReceiveError::Stream(_) | ReceiveError::WrongContents) => {
                    tracing::debug!(%digest, from = %peer.name, "another worker did not have all of the contents");
                }
            }
        }
        None
    }

    /// Connects to another worker and checks its identity. Pauses peer transfers after repeated
    /// failures.
    async fn connect(&self, peer: &SitePeer) -> Option<Link> {
        let expected_peer = Peer { name: peer.name.clone(), ..self.credentials.peer().clone() };
        let dialled = dial_parallel(peer.address, &self.credentials, Role::Worker);
        let connected = timeout(DIAL_TIMEOUT, dialled).await;
        let link = connected.ok().and_then(Result::ok);
        let link = link.filter(|link| *link.peer() == expected_peer);
        let mut state = self.state.locked();
        if link.is_some() {
            state.failures = 0;
            return link;
        }
        state.failures += 1;
        if state.failures >= FAILURES_MAX {
            state.failures = 0;
            state.paused_until = self.clock.now() + FAILURE_PAUSE;
            tracing::info!(
                "other workers of the site cannot be reached; fetching files from the parent"
            );
        }
        None
    }

    /// Starts listening if necessary, and returns the port to announce to the parent. If listening
    /// has failed, the port is 0: this worker then still fetches from other workers, but serves
    /// none.
    ///
    /// Returns `None` while peer transfers are paused.
    fn open_listener(&self, parent: IpAddr) -> Option<u16> {
        let mut guard = self.state.locked();
        let state = &mut *guard;
        if self.clock.now() < state.paused_until {
            return None;
        }
        Some(*state.port.get_or_insert_with(|| {
            let bind_address = SocketAddr::new(local_address_for(parent), 0);
            match listen(bind_address, &self.credentials, &[Role::Worker]) {
                Ok(listener) => {
                    let port = listener.local_address().port();
                    let site = self.credentials.peer().site.clone();
                    let task = serve_peers(listener, site, self.store.clone());
                    state.tasks.spawn("site-peers", task);
                    port
                }
                Err(error) => {
                    tracing::warn!(why = %error, "files are not served to other workers");
                    0
                }
            }
        }))
    }
}

/// Asks the parent which other workers have the file `digest`. Also announces the `port` on which
/// this worker serves files, or 0 if it serves none.
async fn ask_parent(
    parent: &Link,
    digest: Digest,
    port: u16,
) -> Result<Vec<SitePeer>, TransferError> {
    let (_sending, mut answer) =
        send_request(parent, &BulkRequest::SitePeers { digest, port }).await?;
    let bytes = stream::read_framed(&mut answer, SITE_PEERS_BYTES_MAX).await?;
    SitePeer::decode(&bytes).ok_or(TransferError::Protocol)
}

/// Accepts connections, and serves a limited number at a time.
async fn serve_peers(mut listener: Listener, site: String, store: StoreHandle) {
    let permits = Arc::new(Semaphore::new(SERVED_MAX));
    let mut server_tasks = Tasks::new();
    while let Some(link) = listener.accept().await {
        if link.kind() != LinkKind::Bulk || link.peer().site != site {
            link.close(CloseCode::WrongRole);
            continue;
        }
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            link.close(CloseCode::Full);
            continue;
        };
        let store = store.clone();
        server_tasks.spawn_on(&link.runtime(), "site-peer", async move {
            serve(link, Arc::default(), store).await;
            drop(permit);
        });
    }
}

/// Returns the address at which to listen for workers on the same network as the parent.
fn local_address_for(parent: IpAddr) -> IpAddr {
    match parent.to_canonical() {
        ip if ip.is_loopback() => ip,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// The timeout for dialling another worker, short because both are at the same site.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Consecutive failures before a pause.
const FAILURES_MAX: u32 = 3;
/// How long peer transfers pause after repeated failures. Network problems are rarely fixed sooner.
const FAILURE_PAUSE: Span = Span::secs(600);
/// The maximum number of workers served at once. This is more than the parent assigns to one
/// source, because further workers connect when their own source disappears.
const SERVED_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use muster_store::ContentStore;

    use super::*;
    use muster_transport::endpoint::{CloseReason, dial};
    use muster_transport::identity::Authority;

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn peer(role: Role, site: &str, name: &str) -> Peer {
        Peer { role, site: site.to_owned(), name: name.to_owned() }
    }

    fn worker(authority: &Authority, name: &str, dir: &Path) -> SitePeers {
        let credentials = authority.issue(&peer(Role::Worker, "campus", name));
        let store = ContentStore::open(&dir.join(name)).expect("a directory");
        let store = StoreHandle::start(Arc::new(store)).expect("a thread");
        SitePeers::new(Arc::new(credentials.expect("a certificate")), store)
    }

    #[tokio::test]
    async fn serves_only_bulk_connections_from_same_site_workers() {
        let authority = Authority::ephemeral().expect("an authority");
        let dir = tempfile::tempdir().expect("a directory");
        let server = worker(&authority, "w1", dir.path());
        let port = server.open_listener(LOCALHOST).expect("peer transfers are not paused");
        assert_eq!(server.open_listener(LOCALHOST), Some(port), "the listener is reused");
        for (client, kind, is_served) in [
            (peer(Role::Worker, "campus", "w2"), LinkKind::Bulk, true),
            (peer(Role::Worker, "campus", "w2"), LinkKind::Control, false),
            (peer(Role::Worker, "cloud", "w2"), LinkKind::Bulk, false),
            (peer(Role::Foreman, "campus", "f"), LinkKind::Bulk, false),
            (peer(Role::User, "campus", "u"), LinkKind::Bulk, false),
        ] {
            let credentials = authority.issue(&client).expect("a certificate");
            let dialled =
                dial(SocketAddr::new(LOCALHOST, port), &credentials, kind, &[Role::Worker]);
            // Dialling always succeeds, because the listener checks the peer only after the
            // handshake.
            let link = dialled.await.expect("a handshake");
            let request = BulkRequest::Have(vec![Digest([1; 32])]);
            // The answer is one byte, 0, because the store lacks the file. The arbitrary initial
            // value 9 remains only if there is no answer.
            let mut byte = [9];
            let exchange = async {
                let (_sending, mut answer) = send_request(&link, &request).await?;
                stream::read_exact(&mut answer, &mut byte).await
            };
            assert_eq!(exchange.await.is_ok(), is_served, "{client} by {kind:?}");
            assert_eq!(byte, if is_served { [0] } else { [9] });
            if !is_served {
                assert_eq!(link.closed().await, CloseReason::Closed(CloseCode::WrongRole));
            }
        }
    }

    #[tokio::test]
    async fn three_consecutive_failures_pause_peer_transfers() {
        let authority = Authority::ephemeral().expect("an authority");
        let dir = tempfile::tempdir().expect("a directory");
        let server = worker(&authority, "w1", dir.path());
        let client = worker(&authority, "w2", dir.path());
        let address = SocketAddr::new(
            LOCALHOST,
            server.open_listener(LOCALHOST).expect("peer transfers are not paused"),
        );
        let site_peer = |name: &str| SitePeer { name: name.to_owned(), address };
        // Only `w1` listens at the address, so `w3` fails. The success resets the failure count.
        for name in ["w3", "w3", "w1", "w3", "w3"] {
            let connected = client.connect(&site_peer(name)).await;
            assert_eq!(connected.is_some(), name == "w1", "{name}");
            assert!(client.open_listener(LOCALHOST).is_some());
        }
        // The third failure in a row starts the pause, during which `open_listener` returns `None`.
        assert!(client.connect(&site_peer("w3")).await.is_none());
        assert_eq!(client.open_listener(LOCALHOST), None);
    }
}
