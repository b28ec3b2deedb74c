//! Tests of certificate identities, of QUIC endpoints (also with hostile peers), and of scoped
//! async tasks. Also holds the helpers that the other test modules share.

#![expect(clippy::unwrap_used, reason = "a test whose preparations fail has failed")]

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_host::tasks::Tasks;
use muster_proto::wire::CloseCode;
use muster_proto::{Peer, Role};
use muster_transport::endpoint::{
    CloseReason, DialError, Link, LinkKind, Listener, PeerRejection, dial, listen,
};
use muster_transport::identity::{Authority, CertificateError, Credentials, SERVER_NAME, peer_of};
use quinn::crypto::rustls::QuicClientConfig;
use rcgen::{CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, oneshot};

use hostile::{CertificateAndKey, capture_initial_packet, dial_with_case, hostile_cases};
use log::Log;

mod certificates;
mod hostile;
mod log;
mod tcp_fallback;

// Identities.

#[test]
fn a_certificate_names_at_most_one_peer() {
    let world = World::new();
    let uri = |text: &str| world.uri(text);
    for (uris, expected) in [
        (vec![uri("cern/worker/w1")], Ok(worker())),
        (vec![], Err(CertificateError::NoUri)),
        (
            vec![uri("cern/worker/w1"), uri("cern/master/m1")],
            Err(CertificateError::ManyUris { found: 2 }),
        ),
        (
            vec![uri("cern/worker/w1"), "https://example.org".into()],
            Err(CertificateError::ManyUris { found: 2 }),
        ),
        (
            vec!["muster://0000000000000000/cern/worker/w1".into()],
            Err(CertificateError::OtherFederation),
        ),
        (vec![uri("cern/emperor/w1")], Err(CertificateError::UnknownRole)),
        (vec![uri("cern/worker/.w1")], Err(CertificateError::BadName)),
    ] {
        let (certificate, _) =
            world.forge(|params| params.subject_alt_names = subject_alt_names(&uris));
        assert_eq!(peer_of(&certificate, world.authority.federation()), expected, "{uris:?}");
        let with_trailing_bytes = CertificateDer::from([certificate.as_ref(), b"more"].concat());
        assert_eq!(
            peer_of(&with_trailing_bytes, world.authority.federation()),
            Err(CertificateError::Unreadable)
        );
    }
    for rubbish in [&b""[..], b"\x30", b"\x30\x84\xff\xff\xff\xff", &[0x30; 4096]] {
        assert_eq!(peer_of(&CertificateDer::from(rubbish), "f"), Err(CertificateError::Unreadable));
    }
}

// Endpoints.

#[test]
fn only_tls_1_3_is_compiled_in() {
    let versions: Vec<_> = rustls::ALL_VERSIONS.iter().map(|version| version.version).collect();
    assert_eq!(versions, [rustls::ProtocolVersion::TLSv1_3]);
}

#[tokio::test]
async fn hostile_peers_are_refused_and_logged_once() {
    let (mut log, _guard) = Log::start();
    let world = World::new();
    let other_world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);

    for case in hostile_cases(&world, &other_world) {
        let reason = dial_with_case(listener.local_address(), &world, &case).await;
        assert_eq!(reason, case.reason, "{}", case.description);
        let line = log.next().await;
        assert!(line.contains(case.expected_log), "{}: {line}", case.description);
        assert!(
            line.contains("WARN") && line.contains("peer=127.0.0.1 ") && line.contains("reason="),
            "{line}"
        );

        let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
        assert_eq!(
            (client.peer(), server.peer()),
            (&foreman(), &worker()),
            "after {}",
            case.description
        );
        echo(&client, &server, b"still here").await;
        assert_eq!(log.drain(), [""; 0], "one line for {}", case.description);
    }
}

#[tokio::test]
async fn random_bytes_and_stalled_handshakes_delay_no_other_peer() {
    let (mut log, _guard) = Log::start();
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let socket = UdpSocket::bind(LOOPBACK).await.unwrap();
    let tls12_hello = b"\x16\x03\x01\x00\x2f\x01\x00\x00\x2b\x03\x03";
    for rubbish in [
        &b""[..],
        b"\n",
        b"GET / HTTP/1.1\r\n\r\n",
        tls12_hello,
        &[0xff; 1200],
        &[0xc0; 1200],
        &[0; 1452],
    ] {
        socket.send_to(rubbish, listener.local_address()).await.unwrap();
    }
    for _ in 0..8 {
        let hello = capture_initial_packet(&world).await;
        socket.send_to(&hello, listener.local_address()).await.unwrap();
    }

    let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
    echo(&client, &server, b"good").await;
    assert_eq!(log.drain(), [""; 0], "invalid packets are not logged");
}

#[tokio::test]
async fn the_dialer_refuses_a_server_of_the_wrong_role() {
    let (mut log, _guard) = Log::start();
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let address = listener.local_address();
    let credentials = world.credentials(&worker());
    let dialing = dial(address, &credentials, LinkKind::Control, &[Role::Master, Role::Catalog]);
    let (dialed, accepted) = tokio::join!(dialing, listener.accept());
    let error = dialed.unwrap_err();
    assert!(
        matches!(&error, DialError::Denied { rejection: PeerRejection::WrongRole(peer), .. } if *peer == foreman()),
        "{error}"
    );
    assert_eq!(accepted.unwrap().closed().await, CloseReason::Closed(CloseCode::WrongRole));
    let line = log.next().await;
    assert!(line.contains("cern/foreman/f1 may not connect here"), "{line}");
    assert_eq!(log.drain(), [""; 0]);
}

#[tokio::test]
async fn the_dialer_refuses_a_server_of_another_authority() {
    let (mut log, _guard) = Log::start();
    let world = World::new();
    let other_world = World::new();
    let listener = other_world.listen(&foreman(), &[Role::Worker]);
    let address = listener.local_address();
    let error = dial(address, &world.credentials(&worker()), LinkKind::Control, &[Role::Foreman])
        .await
        .unwrap_err();
    assert!(
        matches!(&error, DialError::Handshake { reason: CloseReason::Rejected(_), .. }),
        "{error}"
    );
    let lines = [log.next().await, log.next().await];
    assert!(
        lines.iter().all(|line| line.contains("another federation")),
        "both sides log the reason: {lines:?}"
    );
    assert_eq!(log.drain(), [""; 0]);
}

#[tokio::test]
async fn a_refused_dialer_learns_why() {
    let world = World::new();
    let listener = world.listen(&foreman(), &[Role::Worker]);
    let user = world.credentials(&peer(Role::User, "cern", "ada"));
    let link =
        dial(listener.local_address(), &user, LinkKind::Control, &[Role::Foreman]).await.unwrap();
    assert_eq!(link.closed().await, CloseReason::Closed(CloseCode::WrongRole));
}

#[tokio::test]
async fn control_link_carries_one_stream_opened_by_the_dialer() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
    assert_eq!((client.kind(), server.kind()), (LinkKind::Control, LinkKind::Control));

    let stream = client.open().await.unwrap();
    assert!(poll_once(client.open()).await.is_none(), "the dialer cannot open a second stream");
    assert!(poll_once(server.open()).await.is_none(), "the listener cannot open a stream");
    drop(stream);

    let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
    echo(&client, &server, b"frames").await;
}

#[tokio::test]
async fn bulk_link_carries_streams_opened_by_either_side() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (client, server) = world.connect_worker(&mut listener, LinkKind::Bulk).await;
    assert_eq!((client.kind(), server.kind()), (LinkKind::Bulk, LinkKind::Bulk));

    // 8 MiB of pseudo-random bytes.
    let contents: Vec<u8> =
        (0..8_u32 << 20).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    echo(&client, &server, &contents).await;
    echo(&server, &client, &contents).await;
    let server_stats = server.statistics();
    let client_stats = client.statistics();
    for (statistics, side) in [(server_stats, "listener"), (client_stats, "dialer")] {
        let sent = statistics.sent_bytes;
        let received = statistics.received_bytes;
        assert!(sent.min(received) > 2 * contents.len() as u64, "{side}: {statistics:?}");
        assert!(!statistics.rtt.is_zero(), "{side}: {statistics:?}");
    }

    let (client, _server) = world.connect_worker(&mut listener, LinkKind::Bulk).await;
    let mut streams = Vec::new();
    for _ in 0..32 {
        streams.push(client.open().await.unwrap());
    }
    assert!(poll_once(client.open()).await.is_none(), "a bulk link allows at most 32 open streams");
}

#[tokio::test]
async fn reloaded_credentials_identify_the_same_peer() {
    let world = World::new();
    let state = world.dir().join("worker");
    world.credentials(&worker()).save(&state).unwrap();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    for _ in 0..2 {
        let credentials = Credentials::load(&state).unwrap().unwrap();
        let (client, server) = connect_pair(&mut listener, &credentials, LinkKind::Control).await;
        assert_eq!(server.peer(), &worker());
        client.finish(CloseCode::Done).await;
        assert_eq!(server.closed().await, CloseReason::Closed(CloseCode::Done));
    }
}

#[tokio::test]
async fn closing_a_listener_closes_links_but_dropping_it_does_not() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
    let (reason, ()) = tokio::join!(client.closed(), listener.close(CloseCode::Leaving));
    assert_eq!(
        (reason, server.closed().await),
        (CloseReason::Closed(CloseCode::Leaving), CloseReason::Local)
    );
    assert!(listener.accept().await.is_none());
    drop((listener, client, server));

    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (client, server) = world.connect_worker(&mut listener, LinkKind::Control).await;
    drop(listener);
    echo(&client, &server, b"the link lives on").await;
}

#[tokio::test]
async fn many_simultaneous_dialers_are_all_served() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let address = listener.local_address();
    let (done, mut dialed) = mpsc::channel(64);
    let mut dialers = Tasks::new();
    for n in 0..64 {
        let done = done.clone();
        let credentials = world.credentials(&peer(Role::Worker, "cern", &format!("w{n}")));
        dialers.spawn("dialer", async move {
            done.send(
                dial(address, &credentials, LinkKind::Control, &[Role::Foreman]).await.unwrap(),
            )
            .await
            .unwrap();
        });
    }
    let mut names = BTreeSet::new();
    let mut links = Vec::new();
    for _ in 0..64 {
        let link = listener.accept().await.unwrap();
        names.insert(link.peer().name.clone());
        links.extend([link, dialed.recv().await.unwrap()]);
    }
    assert_eq!(names.len(), 64);
}

// Tasks.

#[tokio::test]
async fn task_panic_is_logged_as_an_error() {
    let (mut log, _guard) = Log::start();
    let mut tasks = Tasks::new();
    tasks.spawn("doomed", async { panic!("on purpose") });
    tasks.spawn("sound", async {});
    tasks.join().await;
    let line = log.next().await;
    assert!(line.contains("ERROR") && line.contains("task=\"doomed\""), "{line}");
    assert_eq!(log.drain(), [""; 0]);
}

#[tokio::test]
async fn dropping_tasks_aborts_them_without_logging() {
    let (mut log, _guard) = Log::start();
    let mut tasks = Tasks::new();
    let mut receivers = Vec::new();
    for _ in 0..3 {
        let (sender, receiver) = oneshot::channel::<()>();
        receivers.push(receiver);
        tasks.spawn("patient", async move {
            std::future::pending::<()>().await;
            drop(sender);
        });
    }
    drop(tasks);
    for receiver in receivers {
        assert!(receiver.await.is_err(), "the task is gone");
    }
    assert_eq!(log.drain(), [""; 0]);
}

// Helpers.

/// A test federation: a certificate authority in its own temporary directory.
struct World {
    _home: TempDir,
    dir: PathBuf,
    authority: Authority,
}

impl World {
    fn new() -> World {
        let home = TempDir::new().unwrap();
        let dir = home.path().join("muster");
        let authority = Authority::open_or_create(&dir).unwrap();
        World { _home: home, dir, authority }
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn credentials(&self, identity: &Peer) -> Credentials {
        self.authority.issue(identity).unwrap()
    }

    fn listen(&self, identity: &Peer, allowed: &[Role]) -> Listener {
        // Reserve a port instead of binding to port 0, because a port that is free for UDP may be
        // in use for TCP.
        let address = SocketAddr::new(LOOPBACK.ip(), muster_testkit::reserve_port());
        listen(address, &self.credentials(identity), allowed).unwrap()
    }

    /// Connects a worker. Returns the worker's end of the link and the listener's end.
    async fn connect_worker(&self, listener: &mut Listener, kind: LinkKind) -> (Link, Link) {
        connect_pair(listener, &self.credentials(&worker()), kind).await
    }

    fn uri(&self, rest: &str) -> String {
        format!("muster://{}/{rest}", self.authority.federation())
    }

    fn authority_certificate(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.dir().join("authority.pem")).unwrap()
    }

    /// Signs an arbitrary certificate with the authority's key, bypassing the authority's checks.
    fn forge(&self, edit: impl FnOnce(&mut CertificateParams)) -> CertificateAndKey {
        let key = KeyPair::from_pem(&fs::read_to_string(self.dir().join("authority.key")).unwrap())
            .unwrap();
        sign(&Issuer::from_ca_cert_der(&self.authority_certificate(), key).unwrap(), edit)
    }
}

fn sign(
    issuer: &Issuer<'_, KeyPair>,
    edit: impl FnOnce(&mut CertificateParams),
) -> CertificateAndKey {
    let mut params = CertificateParams::default();
    edit(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, issuer).unwrap();
    (certificate.der().clone(), PrivatePkcs8KeyDer::from(key.serialize_der()).into())
}

fn certificate_and_key(credentials: &Credentials) -> CertificateAndKey {
    let pem = credentials.to_pem();
    (
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap(),
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap(),
    )
}

fn subject_alt_names(uris: &[String]) -> Vec<SanType> {
    let mut names = vec![SanType::DnsName(SERVER_NAME.try_into().unwrap())];
    names.extend(uris.iter().map(|uri| SanType::URI(uri.as_str().try_into().unwrap())));
    names
}

fn peer(role: Role, site: &str, name: &str) -> Peer {
    Peer { role, site: site.into(), name: name.into() }
}

fn worker() -> Peer {
    peer(Role::Worker, "cern", "w1")
}

fn foreman() -> Peer {
    peer(Role::Foreman, "cern", "f1")
}

/// Opens a connection. Returns the dialer's end and the listener's end.
async fn connect_pair(
    listener: &mut Listener,
    credentials: &Credentials,
    kind: LinkKind,
) -> (Link, Link) {
    let address = listener.local_address();
    let (client, server) =
        tokio::join!(dial(address, credentials, kind, &[Role::Foreman]), listener.accept());
    (client.unwrap(), server.unwrap())
}

/// Sends `bytes` from `sender` to `receiver` and back on a new stream.
async fn echo(sender: &Link, receiver: &Link, bytes: &[u8]) {
    let ask = async {
        let (mut send_stream, mut recv_stream) = sender.open().await.unwrap();
        let (sent, echoed) = tokio::join!(send_stream.write_all(bytes), async {
            let mut echoed = vec![0; bytes.len()];
            recv_stream.read_exact(&mut echoed).await.map(|()| echoed)
        });
        sent.unwrap();
        send_stream.finish().unwrap();
        echoed.unwrap()
    };
    let answer = async {
        let (mut send_stream, mut recv_stream) = receiver.accept().await.unwrap();
        while let Some(chunk) = recv_stream.read_chunk(64 << 10, true).await.unwrap() {
            send_stream.write_chunk(chunk.bytes).await.unwrap();
        }
        send_stream.finish().unwrap();
        send_stream.stopped().await.unwrap();
    };
    let (echoed, ()) = tokio::join!(ask, answer);
    assert!(echoed == bytes, "the same bytes come back");
}

/// Returns the result of `future` if it is ready without waiting.
async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        value = future => Some(value),
        () = std::future::ready(()) => None,
    }
}

const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
