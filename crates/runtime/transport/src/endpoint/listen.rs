//! Accepts incoming QUIC connections, over UDP and through TCP fallbacks, and performs their
//! handshakes.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use muster_proto::Role;
use muster_proto::certificates::PEOPLE;
use muster_proto::wire::CloseCode;
use quinn::{Connection, Endpoint, Incoming, ServerConfig, VarInt};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::accept_tcp::{AcceptTcp, tcp_listener};
use super::arrivals::Arrivals;
use super::certificate_service::CertificateService;
use super::link::{Carrier, CloseReason, Link};
use super::transfer_threads::next_runtime;
use super::tuning::{self, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, Profile, Route};
use super::{EndpointError, LinkKind, PeerPolicy, kind_of, log_refusal, stateless_reset, tls};
use crate::identity::{Credentials, contacts};
use muster_host::clock::Clock;
use muster_host::tasks::Tasks;

/// Accepts connections at an address until it is closed or dropped. Accepted links stay open.
///
/// No peer can block the listener, because every handshake has its own task and timeout. A failed
/// handshake is only logged.
#[derive(Debug)]
pub struct Listener {
    endpoint: Endpoint,
    address: SocketAddr,
    links: mpsc::Receiver<Link>,
    /// Tells all fallbacks to close.
    close_fallbacks: watch::Sender<Option<CloseCode>>,
    accept_task: Tasks,
    context: Weak<HandshakeContext>,
}

/// Listens at `address`, and admits peers whose role is in `allowed_roles`.
///
/// # Errors
/// Fails if the address or the credentials cannot be used.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn listen(
    address: SocketAddr,
    credentials: &Credentials,
    allowed_roles: &[Role],
) -> Result<Listener, EndpointError> {
    let crypto = tls::server(credentials)?;
    let config = |transport| {
        let mut config = ServerConfig::with_crypto(crypto.clone());
        config.transport_config(Arc::new(transport));
        Arc::new(config)
    };
    // The kind of a connection is known only after its handshake. Start with the low stream limits
    // of a control connection; `handshake` raises them for a file transfer connection.
    let role = credentials.peer().role;
    let streams = tuning::streams_from_dialer(LinkKind::Control);
    let routes = [Route::General, Route::Loopback];
    let configs = routes
        .map(|route| Profile::ALL.map(|profile| config(profile.transport(role, route, streams))));
    let default_config = Arc::clone(&configs[Route::General as usize][Profile::Usual as usize]);
    let mut endpoint_config = stateless_reset::endpoint_config(credentials);
    tuning::allow_large_packets(&mut endpoint_config);
    let endpoint = tuning::endpoint(address, endpoint_config, Some((*default_config).clone()))?;
    let address =
        endpoint.local_addr().map_err(|source| EndpointError::Socket { address, source })?;
    credentials.set_port(address.port());
    let (sender, links) = mpsc::channel(HANDSHAKES_MAX);
    let policy = PeerPolicy {
        federation: credentials.federation().to_owned(),
        roles: allowed_roles.to_vec(),
        trusted: Arc::clone(credentials.trusted()),
    };
    let context = Arc::new(HandshakeContext {
        credentials: credentials.clone(),
        certificates: CertificateService::new(credentials.clone()),
        default_config,
        configs,
        policy,
        links: sender,
        is_overloaded: AtomicBool::new(false),
        http_requests: std::sync::OnceLock::new(),
    });
    let mut accept_task = Tasks::new();
    accept_task.spawn("listener", accept_all(Arc::clone(&context), endpoint.clone()));
    let close_fallbacks = watch::Sender::new(None);
    match tcp_listener(address) {
        Ok(listener) => {
            let context = Arc::clone(&context);
            let accept_tcp = AcceptTcp::new(context, listener, close_fallbacks.subscribe())?;
            accept_task.spawn("TCP listener", accept_tcp.run());
        }
        Err(error) => {
            tracing::info!(%address, %error, "cannot listen on TCP: this process is reachable over UDP only");
        }
    }
    Ok(Listener {
        endpoint,
        address,
        links,
        close_fallbacks,
        accept_task,
        context: Arc::downgrade(&context),
    })
}

impl Listener {
    /// Returns the listening address, including the actual port if 0 was requested.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Also accepts TCP connections at `address`, for example on port 443, which most proxies
    /// allow.
    ///
    /// # Errors
    /// Fails if the address cannot be used.
    pub fn listen_by_tcp(&mut self, address: SocketAddr) -> Result<(), EndpointError> {
        let Some(context) = self.context.upgrade() else {
            return Ok(());
        };
        let listener =
            tcp_listener(address).map_err(|source| EndpointError::Tcp { address, source })?;
        let accept_tcp = AcceptTcp::new(context, listener, self.close_fallbacks.subscribe())?;
        self.accept_task.spawn("TCP listener", accept_tcp.run());
        Ok(())
    }

    /// Returns the TCP connections that start like an HTTP `GET` request, which are otherwise
    /// refused. Only the first call gets any.
    pub fn divert_http(&self) -> mpsc::Receiver<tokio::net::TcpStream> {
        let (sender, requests) = mpsc::channel(HANDSHAKES_MAX);
        if let Some(context) = self.context.upgrade() {
            context.http_requests.get_or_init(|| sender);
        }
        requests
    }

    /// Waits for the next accepted peer. Returns `None` once the listener is closed. Cancel safe.
    pub async fn accept(&mut self) -> Option<Link> {
        self.links.recv().await
    }

    /// Closes all links accepted here with `code`, and waits until the peers have been told.
    pub async fn close(&self, code: CloseCode) {
        self.endpoint.close(VarInt::from_u32(code as u32), b"");
        self.close_fallbacks.send_replace(Some(code));
        self.endpoint.wait_idle().await;
        self.close_fallbacks.closed().await;
    }
}

impl Drop for Listener {
    /// Refuses new handshakes, because nobody would accept them. The socket stays open until its
    /// last link closes.
    fn drop(&mut self) {
        self.endpoint.set_server_config(None);
    }
}

/// The state shared by all handshake tasks.
pub(super) struct HandshakeContext {
    pub(super) default_config: Arc<ServerConfig>,
    /// One server configuration for each `Route` (loopback or not) and each `Profile` (the QUIC
    /// settings that the dialer asks for), indexed in that order.
    configs: [[Arc<ServerConfig>; 3]; 2],
    policy: PeerPolicy,
    pub(super) links: mpsc::Sender<Link>,
    pub(super) credentials: Credentials,
    certificates: CertificateService,
    /// Whether there is a long backlog of UDP handshakes.
    pub(super) is_overloaded: AtomicBool,
    /// Set by [`Listener::divert_http`].
    pub(super) http_requests: std::sync::OnceLock<mpsc::Sender<tokio::net::TcpStream>>,
}

/// The result of a successful handshake.
pub(super) enum HandshakeOutcome {
    /// A link to an admitted peer.
    Link(Link),
    /// A connection from a peer that applies for a certificate.
    Applicant(Connection),
}

async fn accept_all(context: Arc<HandshakeContext>, endpoint: Endpoint) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let clock = Clock::start();
    let mut arrivals = Arrivals::new();
    let mut handshakes = Tasks::new();
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        loop {
            // Queue all pending arrivals. Wait for a new arrival only if the queue is empty.
            let incoming = tokio::select! {
                biased;
                incoming = endpoint.accept() => incoming,
                () = ready(()), if !arrivals.is_empty() => break,
            };
            let Some(incoming) = incoming else { return };
            arrivals.push(clock.now(), incoming);
        }
        // Serve the newest arrival first, because peers that have waited long may have given up.
        let newest = arrivals.pop();
        arrivals.remove_stale(clock.now()).for_each(Incoming::ignore);
        context.is_overloaded.store(arrivals.is_overloaded(), Ordering::Relaxed);
        let Some(incoming) = newest else { continue };
        let context = Arc::clone(&context);
        handshakes.spawn("handshake", async move {
            match context.handshake(incoming, Carrier::Udp).await {
                // If the listener is gone, the send fails and dropping the link closes it.
                Some(HandshakeOutcome::Link(link)) => drop(context.links.send(link).await),
                Some(HandshakeOutcome::Applicant(connection)) => {
                    drop(permit);
                    context.serve_certificate_request(connection).await;
                }
                None => {}
            }
        });
        // Each handshake takes a millisecond of CPU time, so let the endpoint read packets in
        // between.
        yield_now().await;
    }
}

impl HandshakeContext {
    /// Serves a certificate request, unless too many are in progress.
    pub(super) async fn serve_certificate_request(&self, connection: Connection) {
        self.certificates.serve(connection).await;
    }

    /// Performs one handshake. A failure is logged.
    pub(super) async fn handshake(
        &self,
        incoming: Incoming,
        carrier: Carrier,
    ) -> Option<HandshakeOutcome> {
        let remote = incoming.remote_address();
        // The dialer encodes the profile in the connection ID, which is readable before the
        // handshake.
        let profile = Profile::from_connection_id(&incoming.orig_dst_cid());
        let thread = (profile == Profile::Parallel).then(next_runtime);
        let config = &self.configs[Route::to(remote) as usize][profile as usize];
        let connecting = {
            let _entered = thread.as_ref().map(Handle::enter);
            incoming.accept_with(Arc::clone(config))
        };
        let handshake = async { connecting?.await };
        match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(connection)) => {
                if kind_of(&connection) == Some(LinkKind::Certificates) {
                    return Some(HandshakeOutcome::Applicant(connection));
                }
                let admitted = self.policy.admit(&connection).ok()?;
                let limits = tuning::streams_from_dialer(admitted.kind);
                connection.set_max_concurrent_bi_streams(limits.bidirectional);
                connection.set_max_concurrent_uni_streams(limits.unidirectional);
                let link = Link::new(connection, admitted, carrier, thread, None);
                // Record where each member of the federation last connected from. A member is a
                // joined host, which has a host key, or a person, whose site name is `PEOPLE`. The
                // owner's commands are not recorded, because each command has a new key.
                //
                // Skip workers. A worker carries the key of the host that requested its
                // certificate, but connects from another host.
                let is_member = link.host_key().is_some() || link.peer().site == PEOPLE;
                if let Some(key) =
                    link.member_key().filter(|_| is_member && link.peer().role != Role::Worker)
                {
                    contacts::record(&self.credentials, key, remote.ip());
                }
                return Some(HandshakeOutcome::Link(link));
            }
            Ok(Err(quinn::ConnectionError::LocallyClosed)) => {}
            // Not worth logging: the peer dialled several addresses, and another answered first.
            Ok(Err(quinn::ConnectionError::ConnectionClosed(close)))
                if close.error_code == quinn::TransportErrorCode::APPLICATION_ERROR => {}
            Ok(Err(error)) => log_refusal(remote.ip(), &CloseReason::from(error)),
            Err(_) => log_refusal(remote.ip(), &"the handshake took too long"),
        }
        None
    }
}
