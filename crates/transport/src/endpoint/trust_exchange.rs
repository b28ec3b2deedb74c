//! Distributes the list of trusted and revoked keys between processes that have no link. Masters
//! and catalog replicas request the list from the processes that they know.
//!
//! The handshake needs no trusted certificate, because the list itself is signed. The exchange
//! therefore also works across a key rotation.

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
use super::{Link, chain_of};
use crate::identity::requests::{Applicant, check_signer};
use crate::identity::{Credentials, contacts, keys_of, members};
use crate::runtime::{key_files, next_tick};
use crate::tasks::{BoxFuture, Tasks};

/// Exchanges lists with the parents of `credentials` as long as the process runs.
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
                let start = || {
                    tasks.spawn(
                        "trust exchange",
                        exchange_with(credentials.clone(), address),
                    )
                };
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
        // A foreman receives the list over its links, and queries only to confirm receipt.
        let is_foreman = credentials.peer().role == Role::Foreman;
        let mut next = Instant::now() + if is_foreman { LONG_INTERVAL } else { INTERVAL };
        if let Ok(link) = connect(address, &anonymous).await {
            let is_answered = compare(&link, &credentials).await.is_some();
            if !is_answered && link.is_closed() {
                // An earlier release logs each query as an error.
                next += LONG_INTERVAL;
            } else if is_answered && !is_foreman {
                // The peer closes the connection when it has a newer list.
                tokio::select! {
                    _ = link.closed() => {}
                    _ = changes.changed() => changes.mark_changed(),
                }
            }
            link.finish(CloseCode::Done).await;
        }
        // Wake early to forward and confirm a new list.
        timeout_at(next, changes.changed()).await.ok();
    }
}

/// Sends the trust list to the process at `address`. Returns that process's identity and member key
/// if it confirms that it has the list.
pub async fn tell(
    credentials: &Credentials,
    address: SocketAddr,
) -> Option<(Peer, Option<Digest>)> {
    let anonymous = Applicant::of(credentials)
        .and_then(|applicant| applicant.credentials())
        .ok()?;
    for _ in 0..2 {
        let link = connect(address, &anonymous).await.ok()?;
        let number = compare(&link, credentials).await;
        let told = (link.peer().clone(), link.member_key());
        link.finish(CloseCode::Done).await;
        if number? >= credentials.trusted().number() {
            return Some(told);
        }
    }
    None
}

/// Fetches the peer's trust list or sends the local list, whichever is newer. Returns the peer's
/// list number from before the exchange.
async fn compare(link: &Link, credentials: &Credentials) -> Option<u64> {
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
        exchange(link, &postcard::to_stdvec(&trusted.signed()?).ok()?).await;
    }
    Some(reply.number)
}

/// Answers a query, and returns how long the peer may wait on this connection for a newer list.
pub(super) async fn answer(
    connection: &Connection,
    mut sending: SendStream,
    own: &Credentials,
    query: TrustQuery,
    lists: &Semaphore,
) -> Option<Duration> {
    let (trusted, certificate) = (own.trusted(), query.certificate.into());
    let on_disk = Arc::clone(trusted);
    key_files::run_briefly(move || on_disk.reread()).await;
    let has_key = chain_of(connection)
        .first()
        .is_some_and(|shown| keys_of(shown).first() == keys_of(&certificate).first());
    let member = check_signer(trusted, own.federation(), &certificate)
        .ok()
        .filter(|_| has_key);
    let number = trusted.number();
    if let Some((_, keys)) = &member {
        // Remember the authority's address, so that certificate requests reach it even after a
        // move.
        if let (Some(port), 1) = (query.authority_port, keys.len()) {
            own.add_parent(SocketAddr::new(
                connection.remote_address().ip().to_canonical(),
                port,
            ));
        }
        if let Some(key) = keys.get(1) {
            contacts::note(own, *key, connection.remote_address().ip());
        }
        if let (Some(dir), Some(key)) = (own.authority_dir(), keys.get(1).copied())
            && query.number >= number
        {
            // Without the record, the member is listed as not confirmed.
            key_files::run_briefly(move || members::confirm(&dir, &key, number).ok()).await;
        }
    }
    let trust = trusted
        .signed()
        .filter(|_| member.is_some() && query.number < number);
    write(
        &mut sending,
        &postcard::to_stdvec(&TrustReply { number, trust }).ok()?,
    )
    .await?;
    if query.number > number {
        let (mut sending, mut receiving) = connection.accept_bi().await.ok()?;
        let _permit = lists.acquire().await;
        trusted.learn(&decode(
            &read(&mut receiving, CERTIFICATE_MESSAGE_BYTES_MAX).await?,
        )?);
        write(&mut sending, &[]).await?;
    }
    Some(if member.is_some() { HOLD_MAX } else { INTERVAL })
}

/// The minimum time between two queries. A list propagates over three hops within ten seconds.
const INTERVAL: Duration = Duration::from_secs(3);
const LONG_INTERVAL: Duration = Duration::from_secs(600);

/// The longest time for which a member waits for a newer list before it asks again.
const HOLD_MAX: Duration = Duration::from_secs(120);
