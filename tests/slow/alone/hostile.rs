//! Tests that a master rejects each hostile peer, logs exactly one line about it, and keeps serving
//! other peers.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use muster_proto::task::{
    Argv, Command, OutputFile, OutputNeed, Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::wire::{CloseCode, Frame, Hello, Status, Submit, WIRE_VERSION, Watch};
use muster_proto::{Peer, RelPath, Resources, Role, TaskId};
use muster_transport::endpoint::{CloseReason, Link, LinkKind, dial};
use muster_transport::identity::{Authority, Credentials, SERVER_NAME};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::timeout;

use crate::daemon::Daemon;
use crate::fixture::Fixture;
use crate::wait::{SOON, until};

#[test]
fn peers_without_a_valid_certificate_are_refused() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address().parse().expect("an address");
    let foreign_keys = fixture.path("alien");
    let foreign_authority = Authority::open_or_create(&foreign_keys).expect("another authority");
    let mut refusals = RefusalLog::new(&fixture, &master);
    for (case, certificate) in [
        ("no certificate", None),
        (
            "a certificate of another authority",
            Some(foreign_authority.issue(&user()).expect("a certificate")),
        ),
    ] {
        let close_reason =
            block_on_with_timeout(dial_with(&fixture, address, certificate.as_ref()));
        assert!(matches!(close_reason, CloseReason::Refused { .. }), "{case}: {close_reason:?}");
        refusals.assert_one_more(case, "refused a peer");
    }
    // Catalog replicas have valid certificates, but may not connect to masters.
    let catalog = issue(&fixture, Role::Catalog);
    let close_reason = block_on_with_timeout(async {
        let link =
            dial(address, &catalog, LinkKind::Control, &[Role::Master]).await.expect("a handshake");
        link.closed().await
    });
    assert_eq!(close_reason, CloseReason::Closed(CloseCode::WrongRole));
    refusals.assert_one_more("a catalog", "may not connect here");
}

#[test]
fn peers_that_break_the_protocol_are_disconnected() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address().parse().expect("an address");
    let mut refusals = RefusalLog::new(&fixture, &master);
    for violation in protocol_violations().into_iter().chain(invalid_output_names()) {
        let credentials = issue(&fixture, violation.role);
        let close_reason = block_on_with_timeout(send(address, &credentials, &violation.bytes));
        let case = violation.case;
        // Also accept `Restarted`, because a peer that keeps sending after the close may get a QUIC
        // stateless reset.
        let is_disconnected = matches!(
            close_reason,
            CloseReason::Closed(CloseCode::Protocol) | CloseReason::Restarted
        );
        assert!(is_disconnected, "{case}: {close_reason:?}");
        refusals.assert_one_more(case, "");
    }
    let status = fixture.status("--project p");
    assert_eq!(status["tasks"]["submitted"], 0, "no task was accepted: {status}");
}

#[test]
fn a_peer_that_never_reads_delays_no_other() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address: SocketAddr = master.address().parse().expect("an address");
    let credentials = issue(&fixture, Role::User);
    std::thread::scope(|scope| {
        let send_flood = || {
            block_on_with_timeout(async {
                timeout(FLOOD_DURATION, send_and_never_read(address, &credentials)).await
            })
        };
        let flood = scope.spawn(send_flood);
        while !flood.is_finished() {
            let status = fixture.run("status --project p --json", STATUS_TIMEOUT);
            let rss_bytes = status.ended_with(0).json()["rss_bytes"].as_u64();
            assert!(rss_bytes.is_some_and(|bytes| bytes < RSS_BYTES_MAX), "memory: {rss_bytes:?}");
        }
        // Ignore the result, because the master may either disconnect the peer or just stop
        // reading.
        drop(flood.join().expect("no panic"));
    });
}

/// A protocol violation: the bytes to send, and the role of the valid certificate to send them
/// with.
struct Violation {
    case: &'static str,
    role: Role,
    bytes: Vec<u8>,
}

fn violation(case: &'static str, role: Role, bytes: &[&[u8]]) -> Violation {
    Violation { case, role, bytes: bytes.concat() }
}

fn protocol_violations() -> Vec<Violation> {
    let user = Role::User;
    let worker = Role::Worker;
    let foreman = Role::Foreman;
    let hello = hello();
    let status = encoded(Status {});
    // A frame starts with a 4-byte length and a 2-byte type. Replace them in a valid frame.
    let oversized = [&(1_u32 << 31).to_le_bytes()[..], &status[4..]].concat();
    let unknown_type =
        [&4_u32.to_le_bytes()[..], &999_u16.to_le_bytes(), &status[6..], b"abcd"].concat();
    let garbage = vec![0xa5; 4_096];
    vec![
        violation("random bytes instead of a greeting", user, &[&garbage]),
        violation("a request instead of a greeting", user, &[&status]),
        violation("random bytes after the greeting", user, &[&hello, &garbage]),
        violation("a second greeting", user, &[&hello, &hello]),
        violation("a frame of two gigabytes", user, &[&hello, &oversized]),
        violation("an unknown frame", user, &[&hello, &unknown_type]),
        violation("a worker that submits", worker, &[&hello, &encoded(submit("out"))]),
        violation("a worker that watches", worker, &[&hello, &encoded(watch())]),
        violation("a worker that requests the status", worker, &[&hello, &status]),
        violation("a foreman that submits", foreman, &[&hello, &encoded(submit("out"))]),
    ]
}

/// Returns frames with invalid output names. `RelPath` rejects these names, so they are patched
/// into encoded frames.
fn invalid_output_names() -> Vec<Violation> {
    // Each row is a description, a valid name, and the invalid name that overwrites it.
    let cases = [
        ("an output outside the sandbox", "aa/escape", "../escape"),
        ("an absolute output", "a/etc/passwd", "//etc/passwd"),
        ("an output with a NUL", "out.put", "out\0put"),
        ("an output with a newline", "out.put", "out\nput"),
        ("an output that is a directory itself", "out/a", "out/."),
    ];
    let patch_name = |(case, good, bad): (&'static str, &str, &str)| {
        let mut bytes = encoded(submit(good));
        replace(&mut bytes, good.as_bytes(), bad.as_bytes());
        violation(case, Role::User, &[&hello(), &bytes])
    };
    cases.map(patch_name).into()
}

/// The warnings in a master's log about refused peers.
struct RefusalLog<'a> {
    fixture: &'a Fixture,
    master: &'a Daemon<'a>,
    checked_warnings: usize,
}

impl<'a> RefusalLog<'a> {
    fn new(fixture: &'a Fixture, master: &'a Daemon<'a>) -> RefusalLog<'a> {
        RefusalLog { fixture, master, checked_warnings: 0 }
    }

    /// Checks that `case` logged exactly one new warning, which contains `expected_text`, and that
    /// the master still serves users.
    fn assert_one_more(&mut self, case: &str, expected_text: &str) {
        let line = until(&format!("a line for {case}"), SOON, || {
            self.lines().get(self.checked_warnings).cloned()
        });
        assert!(line.contains(expected_text) && line.contains("peer="), "{case}: {line}");
        self.fixture.run("status --project p", SOON).ended_with(0);
        self.checked_warnings += 1;
        assert_eq!(
            self.lines().len(),
            self.checked_warnings,
            "one line for {case}: {:#?}",
            self.lines()
        );
    }

    fn lines(&self) -> Vec<String> {
        let log = self.master.log();
        let lines = log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR"));
        lines.map(str::to_owned).collect()
    }
}

fn user() -> Peer {
    peer(Role::User)
}

/// Returns a peer with a unique name, so that no two log lines are identical.
fn peer(role: Role) -> Peer {
    static PEERS: AtomicU32 = AtomicU32::new(0);
    let number = PEERS.fetch_add(1, Ordering::Relaxed);
    Peer { role, site: "home".to_owned(), name: format!("hostile-{role}-{number}") }
}

/// Issues a valid certificate for `role`.
fn issue(fixture: &Fixture, role: Role) -> Credentials {
    let authority = Authority::open_or_create(&fixture.keys()).expect("the authority");
    authority.issue(&peer(role)).expect("a certificate")
}

async fn open_control_link(address: SocketAddr, credentials: &Credentials) -> Link {
    dial(address, credentials, LinkKind::Control, &[Role::Master]).await.expect("a handshake")
}

/// Opens the control stream, sends `bytes`, and returns how the connection ended.
async fn send(address: SocketAddr, credentials: &Credentials, bytes: &[u8]) -> CloseReason {
    let link = open_control_link(address, credentials).await;
    let (mut send_stream, _receiving) = link.open().await.expect("the stream");
    // The master may close the connection before all bytes are sent.
    let _sent = send_stream.write_all(bytes).await.is_ok();
    link.closed().await
}

/// Sends requests without reading replies, until the connection is closed.
async fn send_and_never_read(address: SocketAddr, credentials: &Credentials) -> CloseReason {
    let link = open_control_link(address, credentials).await;
    let (mut send_stream, _unread) = link.open().await.expect("the stream");
    send_stream.write_all(&hello()).await.expect("the Hello is sent");
    let requests = encoded(Status {}).repeat(4_096);
    while send_stream.write_all(&requests).await.is_ok() {}
    link.closed().await
}

/// Dials with an optional `certificate`, and returns why the connection was closed.
async fn dial_with(
    fixture: &Fixture,
    address: SocketAddr,
    certificate: Option<&Credentials>,
) -> CloseReason {
    let trusted =
        fs::read(fixture.keys().join("authority.pem")).expect("the authority's certificate");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&trusted).expect("a certificate")).expect("a root");
    #[expect(deprecated, reason = "it is the provider that Muster uses")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version")
        .with_root_certificates(roots);
    let mut crypto = match certificate {
        Some(credentials) => {
            let pem = credentials.to_pem();
            let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).expect("a key");
            builder.with_client_auth_cert(vec![leaf], key).expect("the key matches the certificate")
        }
        None => builder.with_no_client_auth(),
    };
    crypto.alpn_protocols = vec![b"muster/1".to_vec()];
    let config =
        quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto).expect("ciphers")));
    let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).expect("a socket");
    match endpoint.connect_with(config, address, SERVER_NAME).expect("an address").await {
        Ok(connection) => connection.closed().await.into(),
        Err(error) => error.into(),
    }
}

fn block_on_with_timeout<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let limited = async { timeout(REPLY_TIMEOUT, future).await };
    runtime.expect("a runtime").block_on(limited).expect("the future completes in time")
}

fn encoded(frame: impl Into<Frame>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.into().encode(&mut bytes);
    bytes
}

fn hello() -> Vec<u8> {
    encoded(Hello { oldest: WIRE_VERSION, newest: WIRE_VERSION, release: "hostile".to_owned() })
}

fn watch() -> Watch {
    Watch { ranges: vec![(TaskId(1), TaskId(9))] }
}

/// Returns a valid request for one task with one output.
fn submit(output: &str) -> Submit {
    let template = Template {
        command: Command::Exec(Argv::new(&["true"]).expect("valid arguments")),
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: vec![OutputFile {
            location: muster_proto::task::OutputLocation::Master,
            name: RelPath::new(output).expect("a good name"),
            need: OutputNeed::Required,
            when: ReturnWhen::Always,
        }],
        resources: Resources::cores(1),
        policy: Policy::default(),
        category: "hostile".to_owned(),
        ..Template::default()
    };
    Submit {
        session: 1,
        sequence: 1,
        template: Arc::new(template),
        tasks: vec![TaskBody::default()],
        ..Submit::default()
    }
}

/// Replaces `good` by `bad` in a frame.
fn replace(bytes: &mut [u8], good: &[u8], bad: &[u8]) {
    let offset = bytes
        .windows(good.len())
        .position(|window| window == good)
        .expect("the frame contains the bytes to replace");
    bytes[offset..offset + good.len()].copy_from_slice(bad);
}

/// The time in which a hostile peer must be disconnected.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the flooding peer sends requests without reading replies.
const FLOOD_DURATION: Duration = Duration::from_secs(6);
/// The time within which other users must get a reply during the flood.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on the master's memory during the flood.
const RSS_BYTES_MAX: u64 = 200 << 20;
