//! Each hostile peer is refused with one line in the log, and the next peer is served.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use muster_proto::task::{
    Argv, Command, OutputFile, OutputNeed, Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::wire::{CloseCode, Frame, Hello, Status, Submit, VERSIONS, Watch};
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
    let alien_keys = fixture.path("alien");
    let alien = Authority::open_or_create(&alien_keys).expect("another authority");
    let mut refusals = RefusalLog::new(&fixture, &master);
    for (what, shown) in [
        ("no certificate", None),
        (
            "a certificate of another authority",
            Some(alien.issue(&user()).expect("a certificate")),
        ),
    ] {
        let ending = wait_for(dial_with(&fixture, address, shown.as_ref()));
        assert!(
            matches!(ending, CloseReason::Refused { .. }),
            "{what}: {ending:?}"
        );
        refusals.assert_one_more(what, "refused a peer");
    }
    // Catalog replicas have valid certificates, but may not connect to masters.
    let catalog = issue(&fixture, Role::Catalog);
    let ending = wait_for(async {
        let link = dial(address, &catalog, LinkKind::Control, &[Role::Master])
            .await
            .expect("a handshake");
        link.closed().await
    });
    assert_eq!(ending, CloseReason::Closed(CloseCode::WrongRole));
    refusals.assert_one_more("a catalog", "may not connect here");
}

#[test]
fn peers_that_break_the_protocol_are_disconnected() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address().parse().expect("an address");
    let mut refusals = RefusalLog::new(&fixture, &master);
    for breach in breaches().into_iter().chain(escapes()) {
        let credentials = issue(&fixture, breach.role);
        let ending = wait_for(send(address, &credentials, &breach.bytes));
        let what = breach.what;
        // A peer that keeps sending after the close may get a stateless reset instead.
        let is_cut = matches!(
            ending,
            CloseReason::Closed(CloseCode::Protocol) | CloseReason::Restarted
        );
        assert!(is_cut, "{what}: {ending:?}");
        refusals.assert_one_more(what, "");
    }
    let status = fixture.status("--project p");
    assert_eq!(
        status["tasks"]["submitted"], 0,
        "no task was accepted: {status}"
    );
}

#[test]
fn a_peer_that_never_reads_delays_no_other() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address: SocketAddr = master.address().parse().expect("an address");
    let credentials = issue(&fixture, Role::User);
    std::thread::scope(|scope| {
        let asking =
            || wait_for(async { timeout(FLOOD, send_and_never_read(address, &credentials)).await });
        let flood = scope.spawn(asking);
        while !flood.is_finished() {
            let status = fixture.run("status --project p --json", STATUS_TIMEOUT);
            let rss_bytes = status.ended_with(0).json()["rss_bytes"].as_u64();
            assert!(
                rss_bytes.is_some_and(|bytes| bytes < RSS_BYTES_MAX),
                "memory: {rss_bytes:?}"
            );
        }
        // The master may disconnect the peer or stop reading from it.
        drop(flood.join().expect("no panic"));
    });
}

/// A valid certificate, and bytes that break the protocol.
struct Breach {
    what: &'static str,
    role: Role,
    bytes: Vec<u8>,
}

fn breach(what: &'static str, role: Role, bytes: &[&[u8]]) -> Breach {
    Breach {
        what,
        role,
        bytes: bytes.concat(),
    }
}

fn breaches() -> Vec<Breach> {
    let (user, worker, foreman) = (Role::User, Role::Worker, Role::Foreman);
    let (hello, status) = (hello(), encoded(Status {}));
    let long = [&(1_u32 << 31).to_le_bytes()[..], &status[4..]].concat();
    let unknown = [
        &4_u32.to_le_bytes()[..],
        &999_u16.to_le_bytes(),
        &status[6..],
        b"abcd",
    ]
    .concat();
    let garbage = vec![0xa5; 4_096];
    vec![
        breach("random bytes instead of a greeting", user, &[&garbage]),
        breach("a request instead of a greeting", user, &[&status]),
        breach("random bytes after the greeting", user, &[&hello, &garbage]),
        breach("a second greeting", user, &[&hello, &hello]),
        breach("a frame of two gigabytes", user, &[&hello, &long]),
        breach("an unknown frame", user, &[&hello, &unknown]),
        breach(
            "a worker that submits",
            worker,
            &[&hello, &encoded(submit("out"))],
        ),
        breach(
            "a worker that watches",
            worker,
            &[&hello, &encoded(watch())],
        ),
        breach(
            "a worker that requests the status",
            worker,
            &[&hello, &status],
        ),
        breach(
            "a foreman that submits",
            foreman,
            &[&hello, &encoded(submit("out"))],
        ),
    ]
}

/// Returns frames with invalid output names. `RelPath` rejects these names, so they are patched
/// into encoded frames.
fn escapes() -> Vec<Breach> {
    let cases = [
        ("an output outside the sandbox", "aa/escape", "../escape"),
        ("an absolute output", "a/etc/passwd", "//etc/passwd"),
        ("an output with a NUL", "out.put", "out\0put"),
        ("an output with a newline", "out.put", "out\nput"),
        ("an output that is a directory itself", "out/a", "out/."),
    ];
    let escape = |(what, good, bad): (&'static str, &str, &str)| {
        let mut bytes = encoded(submit(good));
        replace(&mut bytes, good.as_bytes(), bad.as_bytes());
        breach(what, Role::User, &[&hello(), &bytes])
    };
    cases.map(escape).into()
}

/// The warnings in a master's log about refused peers.
struct RefusalLog<'a> {
    fixture: &'a Fixture,
    master: &'a Daemon<'a>,
    warnings: usize,
}

impl<'a> RefusalLog<'a> {
    fn new(fixture: &'a Fixture, master: &'a Daemon<'a>) -> RefusalLog<'a> {
        RefusalLog {
            fixture,
            master,
            warnings: 0,
        }
    }

    /// Checks that `what` has caused one more line, which contains `said`, and that the master still serves users.
    fn assert_one_more(&mut self, what: &str, said: &str) {
        let line = until(&format!("a line for {what}"), SOON, || {
            self.lines().get(self.warnings).cloned()
        });
        assert!(
            line.contains(said) && line.contains("peer="),
            "{what}: {line}"
        );
        self.fixture.run("status --project p", SOON).ended_with(0);
        self.warnings += 1;
        assert_eq!(
            self.lines().len(),
            self.warnings,
            "one line for {what}: {:#?}",
            self.lines()
        );
    }

    fn lines(&self) -> Vec<String> {
        let log = self.master.log();
        let lines = log
            .lines()
            .filter(|line| line.contains("WARN") || line.contains("ERROR"));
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
    Peer {
        role,
        site: "home".to_owned(),
        name: format!("hostile-{role}-{number}"),
    }
}

/// Issues a certificate of the federation's authority.
fn issue(fixture: &Fixture, role: Role) -> Credentials {
    let authority = Authority::open_or_create(&fixture.keys()).expect("the authority");
    authority.issue(&peer(role)).expect("a certificate")
}

async fn control(address: SocketAddr, credentials: &Credentials) -> Link {
    dial(address, credentials, LinkKind::Control, &[Role::Master])
        .await
        .expect("a handshake")
}

/// Opens the control stream, sends `bytes`, and returns how the connection ended.
async fn send(address: SocketAddr, credentials: &Credentials, bytes: &[u8]) -> CloseReason {
    let link = control(address, credentials).await;
    let (mut sending, _receiving) = link.open().await.expect("the stream");
    // The master may close the connection before all bytes are sent.
    let _sent = sending.write_all(bytes).await.is_ok();
    link.closed().await
}

/// Sends requests without reading replies, until the connection is closed.
async fn send_and_never_read(address: SocketAddr, credentials: &Credentials) -> CloseReason {
    let link = control(address, credentials).await;
    let (mut sending, _unread) = link.open().await.expect("the stream");
    sending.write_all(&hello()).await.expect("it is sent");
    let many = encoded(Status {}).repeat(4_096);
    while sending.write_all(&many).await.is_ok() {}
    link.closed().await
}

/// Dials with the certificate `shown`, or without one, and returns how the connection ended.
async fn dial_with(
    fixture: &Fixture,
    address: SocketAddr,
    shown: Option<&Credentials>,
) -> CloseReason {
    let trusted =
        fs::read(fixture.keys().join("authority.pem")).expect("the authority's certificate");
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(&trusted).expect("a certificate"))
        .expect("a root");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version")
        .with_root_certificates(roots);
    let mut crypto = match shown {
        Some(credentials) => {
            let pem = credentials.to_pem();
            let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).expect("a key");
            builder
                .with_client_auth_cert(vec![leaf], key)
                .expect("they fit")
        }
        None => builder.with_no_client_auth(),
    };
    crypto.alpn_protocols = vec![b"muster/1".to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(
        QuicClientConfig::try_from(crypto).expect("ciphers"),
    ));
    let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).expect("a socket");
    match endpoint
        .connect_with(config, address, SERVER_NAME)
        .expect("an address")
        .await
    {
        Ok(connection) => connection.closed().await.into(),
        Err(error) => error.into(),
    }
}

fn wait_for<T>(what: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let limited = async { timeout(REPLY_TIMEOUT, what).await };
    runtime
        .expect("a runtime")
        .block_on(limited)
        .expect("it ends in time")
}

fn encoded(frame: impl Into<Frame>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.into().encode(&mut bytes);
    bytes
}

fn hello() -> Vec<u8> {
    encoded(Hello {
        oldest: VERSIONS.0,
        newest: VERSIONS.1,
        release: "hostile".to_owned(),
    })
}

fn watch() -> Watch {
    Watch {
        ranges: vec![(TaskId(1), TaskId(9))],
    }
}

/// Returns a valid request for one task with one output.
fn submit(output: &str) -> Submit {
    let template = Template {
        command: Command::Exec(Argv::new(&["true"]).expect("words")),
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
    let at = bytes
        .windows(good.len())
        .position(|window| window == good)
        .expect("the bytes are there");
    bytes[at..at + good.len()].copy_from_slice(bad);
}

/// The time in which a hostile peer must be disconnected.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the flooding peer sends requests without reading replies.
const FLOOD: Duration = Duration::from_secs(6);
/// The time within which other users must get a reply during the flood.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on the master's memory during the flood.
const RSS_BYTES_MAX: u64 = 200 << 20;
