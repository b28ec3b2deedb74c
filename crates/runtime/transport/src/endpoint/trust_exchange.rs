//! Distributes the trust list, which names the trusted certificate authorities and revoked keys.
//!
//! A revocation must also reach processes that do not receive the list over a regular link. Masters
//! and catalog replicas therefore open a separate connection to each known peer. The two sides
//! compare their lists' version numbers, and the side with the newer list sends it.
//!
//! The connection is anonymous, which is safe because the list itself is signed. The exchange
//! therefore also works after a key rotation, when a peer's certificate may not be trusted yet.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::certificates::{CERTIFICATE_MESSAGE_BYTES_MAX, TrustQuery, TrustReply, decode};
use muster_proto::wire::CloseCode;
use muster_proto::{Digest, Peer, Role};
use quinn::{Connection, SendStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use super::certificate_requests::{connect, exchange, read, write};
use super::{Link, peer_chain};
use crate::identity::requests::{Applicant, check_signer};
use crate::identity::{Credentials, contacts, keys_of, members};
use muster_host::runtime::{key_files, next_tick};
use muster_host::tasks::{BoxFuture, Tasks};

/// Keeps exchanging trust lists with the parents in `credentials`, which are the processes that
/// forward this process's certificate requests. Never returns.
pub fn keep_exchanging(credentials: Credentials) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut tasks = Tasks::new();
        let mut running: BTreeMap<SocketAddr, AbortHandle> = BTreeMap::new();
        loop {
            let parents = credentials.parents();
            running.retain(|address, task| {
                if !parents.contains(address) {
                    task.abort();
                }
                parents.contains(address)
            });
            for address in parents {
                let start =
                    || tasks.spawn("trust exchange", exchange_with(credentials.clone(), address));
                running.entry(address).or_insert_with(start);
            }
            next_tick().await;
        }
    })
}

async fn exchange_with(credentials: Credentials, address: SocketAddr) {
    let mut changes = credentials.trusted().changes();
    loop {
        changes.mark_unchanged();
        let Ok(anonymous) =
            Applicant::of(&credentials).and_then(|applicant| applicant.credentials())
        else {
            return;
        };
        // A foreman polls rarely, because it also receives the list over its regular links. It
        // polls only so that the peer learns which version of the list the foreman has.
        let is_foreman = credentials.peer().role == Role::Foreman;
        let next_poll =
            Instant::now() + if is_foreman { RARE_POLL_INTERVAL } else { POLL_INTERVAL };
        if let Ok(link) = connect(address, &anonymous).await {
            let is_answered = sync_trust_list(&link, &credentials).await.is_some();
            if is_answered && !is_foreman {
                // Long poll: the peer closes the connection when it has a newer list.
                tokio::select! {
                    _ = link.closed() => {}
                    _ = changes.changed() => changes.mark_changed(),
                }
            }
            link.finish(CloseCode::Done).await;
        }
        // If the local list changes, query again at once, so that the peer learns of it.
        timeout_at(next_poll, changes.changed()).await.ok();
    }
}

/// Sends the trust list to the process at `address`. Returns the recipient's identity and the key
/// under which it is known to the federation, or `None` if it does not confirm receipt.
pub async fn push_trust_list(
    credentials: &Credentials,
    address: SocketAddr,
) -> Option<(Peer, Option<Digest>)> {
    let anonymous =
        Applicant::of(credentials).and_then(|applicant| applicant.credentials()).ok()?;
    // The first exchange delivers the list, and the second confirms that the peer has it.
    for _ in 0..2 {
        let link = connect(address, &anonymous).await.ok()?;
        let peer_number = sync_trust_list(&link, credentials).await;
        let recipient = (link.peer().clone(), link.member_key());
        link.finish(CloseCode::Done).await;
        if peer_number? >= credentials.trusted().number() {
            return Some(recipient);
        }
    }
    None
}

/// Fetches the peer's trust list or sends the local list, whichever is newer. Returns the peer's
/// list number from before the exchange.
async fn sync_trust_list(link: &Link, credentials: &Credentials) -> Option<u64> {
    let trusted = credentials.trusted();
    let query = TrustQuery {
        certificate: credentials.certificate().leaf().to_vec(),
        number: trusted.number(),
        authority_port: credentials.authority_port(),
    };
    let reply: TrustReply = decode(&exchange(link, &query.encode()).await?)?;
    if let Some(trust) = reply.trust {
        trusted.learn(&trust);
    } else if reply.number < query.number {
        exchange(link, &postcard::to_vec(&trusted.signed()?).ok()?).await;
    }
    Some(reply.number)
}

/// Answers a query, and returns how long the peer may wait on this connection for a newer list.
/// `list_permits` limits how many lists are received at once.
pub(super) async fn answer_query(
    connection: &Connection,
    mut send_stream: SendStream,
    credentials: &Credentials,
    query: TrustQuery,
    list_permits: &Semaphore,
) -> Option<Duration> {
    let trusted = credentials.trusted();
    let certificate = query.certificate.into();
    let on_disk = Arc::clone(trusted);
    key_files::run_briefly(move || on_disk.reread()).await;
    // The handshake was anonymous, so the peer's real certificate comes in the query. The peer
    // counts as a member of the federation only if that certificate is valid, and the peer has
    // proved that it owns the key by using it in the handshake.
    let owns_key = peer_chain(connection)
        .first()
        .is_some_and(|presented| keys_of(presented).first() == keys_of(&certificate).first());
    let member =
        check_signer(trusted, credentials.federation(), &certificate).ok().filter(|_| owns_key);
    let our_number = trusted.number();
    if let Some((_, keys)) = &member {
        // `keys[0]` is the peer's own key. `keys[1]` is its host's key, which exists only if the
        // host joined by invitation.
        //
        // A peer that has no host key and sends an `authority_port` runs on the authority's own
        // host. Remember its address, so that certificate requests reach the authority even after
        // it has moved.
        if let (Some(port), 1) = (query.authority_port, keys.len()) {
            credentials
                .add_parent(SocketAddr::new(connection.remote_address().ip().to_canonical(), port));
        }
        if let Some(host_key) = keys.get(1) {
            contacts::record(credentials, *host_key, connection.remote_address().ip());
        }
        if let (Some(dir), Some(host_key)) = (credentials.authority_dir(), keys.get(1).copied())
            && query.number >= our_number
        {
            // Record that the member has the current list. After a failure, the member just stays
            // listed as unconfirmed.
            key_files::run_briefly(move || members::confirm(&dir, &host_key, our_number).ok())
                .await;
        }
    }
    let trust = trusted.signed().filter(|_| member.is_some() && query.number < our_number);
    write(&mut send_stream, &postcard::to_vec(&TrustReply { number: our_number, trust }).ok()?)
        .await?;
    if query.number > our_number {
        let (mut send_stream, mut recv_stream) = connection.accept_bi().await.ok()?;
        let _permit = list_permits.acquire().await;
        trusted.learn(&decode(&read(&mut recv_stream, CERTIFICATE_MESSAGE_BYTES_MAX).await?)?);
        write(&mut send_stream, &[]).await?;
    }
    Some(if member.is_some() { LONG_POLL_MAX } else { POLL_INTERVAL })
}

/// Minimum interval between queries, short enough for a list to travel three hops within ten
/// seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const RARE_POLL_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum duration of a member's long poll.
const LONG_POLL_MAX: Duration = Duration::from_secs(120);
