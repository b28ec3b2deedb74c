//! Serves certificate requests, and queries for the trust list.
//!
//! Every listening process accepts certificate requests, even from hosts that have no certificate
//! yet. A process that can read the authority's key answers the request. Any other process forwards
//! the request to its parents.
//!
//! Each foreman stores one set of shared credentials for the workers of its site. If the authority
//! is unreachable, the foreman answers a worker with these credentials.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use muster_proto::certificates::decode;
use muster_proto::certificates::{
    CertificateRefusal, CertificateReply, CertificateRequest, HOPS_MAX, TrustQuery,
};
use muster_proto::sync::Locked as _;
use muster_proto::wire::CloseCode;
use muster_proto::{Span, Time};
use quinn::{Connection, VarInt};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::certificate_requests::{REQUEST_TIMEOUT, ask_any, read, write};
use super::{log_refusal, peer_chain, trust_exchange};
use crate::identity::requests::{self, Applicant};
use crate::identity::{Credentials, is_applicant, worker_tokens};
use muster_host::clock::Clock;
use muster_host::runtime::ThreadPool;

/// Answers or forwards the certificate requests that reach one listener.
pub(super) struct CertificateService {
    credentials: Credentials,
    connection_permits: Semaphore,
    /// Limits concurrent requests. Waiting requests are served in order of arrival.
    request_permits: Semaphore,
    /// Limits how many trust lists are received concurrently.
    trust_list_permits: Semaphore,
    threads: ThreadPool,
    clock: Clock,
    forwarding: Mutex<ForwardingState>,
}

#[derive(Default)]
struct ForwardingState {
    /// The signatures of the requests being forwarded. A duplicate indicates a forwarding loop.
    forwarded_signatures: BTreeSet<Vec<u8>>,
    /// The authority is assumed to be unreachable until this time.
    unreachable_until: Time,
}

/// Keeps a request's signature in `forwarded_signatures` until the guard is dropped.
struct ForwardingGuard<'a> {
    service: &'a CertificateService,
    signature: &'a [u8],
}

impl Drop for ForwardingGuard<'_> {
    fn drop(&mut self) {
        self.service.forwarding.locked().forwarded_signatures.remove(self.signature);
    }
}

impl CertificateService {
    pub fn new(credentials: Credentials) -> CertificateService {
        CertificateService {
            credentials,
            connection_permits: Semaphore::new(CONNECTIONS_MAX),
            request_permits: Semaphore::new(REQUESTS_MAX),
            trust_list_permits: Semaphore::new(TRUST_LISTS_MAX),
            threads: ThreadPool::new("certificates", 2),
            clock: Clock::start(),
            forwarding: Mutex::default(),
        }
    }

    /// Answers the single message on a connection, and closes the connection.
    pub async fn serve(&self, connection: Connection) {
        let code = match self.connection_permits.try_acquire() {
            Ok(_permit) => self
                .answer_message(&connection)
                .await
                .map_or(CloseCode::Protocol, |()| CloseCode::Done),
            Err(_) => CloseCode::Full,
        };
        // Do not log a peer that closed the connection itself, because it was only probing for
        // reachability.
        if code == CloseCode::Protocol && connection.close_reason().is_none() {
            log_refusal(connection.remote_address().ip(), &CertificateRefusal::Malformed);
        }
        connection.close(VarInt::from_u32(code as u32), b"");
    }

    async fn answer_message(&self, connection: &Connection) -> Option<()> {
        let received = async {
            let (send_stream, mut recv_stream) = connection.accept_bi().await.ok()?;
            Some((send_stream, read(&mut recv_stream, REQUEST_BYTES_MAX).await?))
        };
        let (mut send_stream, bytes) = timeout(TRANSFER_TIMEOUT, received).await.ok()??;
        if let Some(query) = TrustQuery::decode(&bytes) {
            let response = trust_exchange::answer_query(
                connection,
                send_stream,
                &self.credentials,
                query,
                &self.trust_list_permits,
            );
            let mut changes = self.credentials.trusted().changes();
            let Ok(Some(long_poll_time)) = timeout(TRANSFER_TIMEOUT, response).await else {
                return Some(());
            };
            // The reply has been sent, but the connection stays open as a long poll: closing it
            // tells the peer to ask again. Allow time for the reply to arrive, and then close when
            // the list changes or `long_poll_time` expires.
            if timeout(SHORT_REPLY_TIMEOUT, connection.closed()).await.is_err() {
                tokio::select! {
                    _ = connection.closed() => {}
                    _ = timeout(long_poll_time, changes.changed()) => {}
                }
            }
            return Some(());
        }
        let reply = self.answer(connection, decode::<CertificateRequest>(&bytes)?).await;
        let send_reply = async {
            write(&mut send_stream, &reply.encode()).await?;
            send_stream.stopped().await.ok()
        };
        let is_refused = matches!(reply, CertificateReply::Refused(_));
        timeout(if is_refused { SHORT_REPLY_TIMEOUT } else { TRANSFER_TIMEOUT }, send_reply)
            .await
            .ok();
        Some(())
    }

    async fn answer(
        &self,
        connection: &Connection,
        request: CertificateRequest,
    ) -> CertificateReply {
        let credentials = &self.credentials;
        if let Some(reply) = self.redeem_token(connection, &request).await {
            return reply;
        }
        // Prepare the fallback reply, if the requester may have the shared credentials.
        let shared_reply = peer_chain(connection).first().and_then(|peer_certificate| {
            requests::shared_credentials_reply(credentials, &request, peer_certificate)
        });
        let is_unreachable = self.clock.now() < self.forwarding.locked().unreachable_until;
        let time_limit = match shared_reply {
            Some(shared_reply) if is_unreachable => return shared_reply,
            Some(_) => WORKER_TIMEOUT,
            None => FORWARD_TIMEOUT,
        };
        let signer = request.signer.clone().into();
        let reply = timeout(time_limit, self.reach_authority(request)).await.ok().flatten();
        if let Some(CertificateReply::Refused(refusal)) = &reply
            && let Some(member) =
                requests::member_of(credentials.trusted(), credentials.federation(), &signer)
        {
            credentials.record_refusal(member, refusal);
        }
        if reply.is_none() && shared_reply.is_some() {
            self.forwarding.locked().unreachable_until = self.clock.now() + UNREACHABLE_FOR;
        }
        reply.or(shared_reply).unwrap_or(CertificateReply::Refused(CertificateRefusal::NoAuthority))
    }

    /// Answers a request signed with a one-time token, which a foreman gives to each worker that it
    /// starts. Returns `None` for any other request.
    async fn redeem_token(
        &self,
        connection: &Connection,
        request: &CertificateRequest,
    ) -> Option<CertificateReply> {
        let uses_token = is_applicant(&request.signer.clone().into());
        let pools_dir = self.credentials.pools_dir().filter(|_| uses_token)?;
        let request = request.clone();
        let peer_certificate = peer_chain(connection).first()?.clone();
        self.threads
            .run(move || worker_tokens::redeem(&pools_dir, &request, &peer_certificate))
            .await
            .ok()?
    }

    /// Answers as the authority or forwards the request. Returns `None` if the authority is
    /// unreachable.
    async fn reach_authority(&self, mut request: CertificateRequest) -> Option<CertificateReply> {
        if let Some(dir) = self.credentials.authority_dir() {
            let _permit = self.request_permits.acquire().await;
            let response = self.threads.run(move || requests::answer(&dir, &request)).await;
            return Some(response.unwrap_or(CertificateReply::Refused(CertificateRefusal::Failed)));
        }
        request.hops = request.hops.saturating_add(1);
        // Stop a request that has been forwarded too often, or that has come back in a loop.
        if request.hops > HOPS_MAX
            || !self.forwarding.locked().forwarded_signatures.insert(request.signature.clone())
        {
            return None;
        }
        let _guard = ForwardingGuard { service: self, signature: &request.signature };
        let _permit = self.request_permits.acquire().await;
        // Connect anonymously, because this process's own certificate may have expired.
        let anonymous =
            Applicant::of(&self.credentials).and_then(|applicant| applicant.credentials()).ok()?;
        let reply = ask_any(&self.credentials.parents(), &anonymous, &request).await.ok()?;
        if let CertificateReply::Issued(_, trust) = &reply {
            self.credentials.trusted().learn(trust);
        }
        (reply != CertificateReply::Refused(CertificateRefusal::NoAuthority)).then_some(reply)
    }
}

/// The maximum number of open connections.
const CONNECTIONS_MAX: usize = 2_048;
/// The maximum number of requests being answered or forwarded.
const REQUESTS_MAX: usize = 32;
const TRUST_LISTS_MAX: usize = 4;
/// The maximum request size, enough for a few certificates.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The timeout for receiving a request, and for sending its reply.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for sending a refusal, and the time allowed for delivering the reply to a trust
/// query.
const SHORT_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a forwarded request, shorter than the requester's own timeout.
const FORWARD_TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(1));
/// The timeout for a worker's forwarded request, after which the worker gets the shared
/// credentials.
const WORKER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long the authority is assumed to be unreachable after a failed attempt. During this time,
/// workers get the shared credentials immediately.
const UNREACHABLE_FOR: Span = Span::secs(30);
