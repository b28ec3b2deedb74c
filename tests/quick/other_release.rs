//! Tests that peers of another wire version are refused, logged once, and named by `muster status`.
//! The test plays these peers, with valid certificates and a `Hello` of another version.

use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;

use muster_proto::wire::{CloseCode, Frame, Hello, WIRE_VERSION};
use muster_proto::{Peer, Role};
use muster_transport::endpoint::{CloseReason, Link, LinkKind, dial, listen};
use muster_transport::frames::FrameReader;
use muster_transport::identity::{Authority, Credentials};
use serde_json::Value;
use tokio::time::timeout;

use crate::daemon::Daemon;
use crate::fixture::Fixture;
use crate::wait::{SOON, until_true};

const OLDER: u16 = WIRE_VERSION - 1;
const NEWER: u16 = WIRE_VERSION + 1;
/// The release that the other peer names. No view may interpret this text.
const RELEASE: &str = "9.<b>{}\"";

#[test]
fn status_names_each_peer_that_a_master_foreman_or_catalog_has_refused() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let line = format!("master --project p --catalog {}", catalog.address());
    let mut master = Daemon::listening(&fixture, "master", line);
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let at_catalog = catalog.address();
    let at_master = master.address();
    let at_foreman = foreman.address();
    let peers = [
        (&catalog, &at_catalog, LinkKind::Control, Role::Foreman, "site", OLDER),
        (&catalog, &at_catalog, LinkKind::Control, Role::Catalog, "replica", NEWER),
        (&master, &at_master, LinkKind::Control, Role::Foreman, "direct", NEWER),
        (&master, &at_master, LinkKind::Control, Role::User, "command", OLDER),
        (&master, &at_master, LinkKind::Copies, Role::Master, "standby", OLDER),
        (&foreman, &at_foreman, LinkKind::Control, Role::Worker, "node7", OLDER),
    ];

    for (_, address, kind, role, name, version) in peers {
        let credentials = issue(&fixture, role, name);
        for _ in 0..3 {
            knock(address, kind, &credentials, version);
        }
    }

    let selection = format!("--master {at_master}");
    until_true("the status has every refusal", SOON, || {
        mismatches(&fixture.status(&selection)).len() == peers.len()
    });
    let problems = mismatches(&fixture.status(&selection));
    let text = fixture.run(format!("status {selection}"), SOON).ended_with(0).stdout;
    for (daemon, _, _, role, name, version) in peers {
        let host = format!("campus/{role}/{name} at 127.0.0.1 runs");
        let problem = problems.iter().find(|problem| problem.contains(&host)).expect(name);
        assert_names_both_releases(problem, version);
        let upgrades_peer = problem.ends_with("at 127.0.0.1");
        assert_eq!(upgrades_peer, version == OLDER, "{problem}");
        assert!(text.contains(problem), "{text}");
        assert_eq!(daemon.log().matches(&host).count(), 1, "{}", daemon.log());
    }
}

#[test]
fn the_problem_ends_when_the_host_is_upgraded() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let credentials = Credentials::load(&foreman.state_dir()).unwrap().expect("a certificate");
    assert!(foreman.stop().success());
    knock(&master.address(), LinkKind::Control, &credentials, OLDER);
    assert_eq!(mismatches(&fixture.status("--project p")).len(), 1);

    foreman.start();

    let mut status = Value::Null;
    until_true("the site is back", SOON, || {
        status = fixture.status("--project p");
        status["sites"][0].is_object()
    });
    assert_eq!(mismatches(&status), [""; 0]);
}

#[test]
fn daemons_and_commands_name_a_master_or_catalog_that_refuses_them() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let (other_master, master_attempts) = serve(issue(&fixture, Role::Master, "q"), NEWER);
    let (other_catalog, catalog_attempts) = serve(issue(&fixture, Role::Catalog, "c"), OLDER);
    let line = format!(
        "foreman --site campus --parent {},{other_master} --catalog {other_catalog}",
        master.address()
    );

    let foreman = Daemon::listening(&fixture, "foreman", line);
    for attempts in [&master_attempts, &catalog_attempts] {
        for _ in 0..3 {
            attempts.recv_timeout(SOON).expect("the foreman keeps trying");
        }
    }

    until_true("the status has both refusals", SOON, || {
        mismatches(&fixture.status("--project p")).len() == 2
    });
    for (selection, address, version) in [
        (format!("--master {other_master}"), other_master, NEWER),
        (format!("--project r --catalog {other_catalog}"), other_catalog, OLDER),
    ] {
        let host = format!(" at {address} runs");
        assert_eq!(foreman.log().matches(&host).count(), 1, "{}", foreman.log());
        let status = fixture.run(format!("status {selection} --json"), SOON);
        let status = status.ended_with(6).reported("MU0303");
        assert_eq!(status.stderr.matches(&host).count(), 1, "{}", status.stderr);
        assert_names_both_releases(&mismatches(&status.json())[0], version);
    }
    let backup = fixture.run(format!("master backup saved --master {other_master}"), SOON);
    assert_names_both_releases(&backup.ended_with(6).reported("MU0303").stderr, NEWER);
}

#[test]
fn status_names_a_master_that_the_catalog_has_refused() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c", &[]);
    let address = catalog.address();
    knock(&address, LinkKind::Control, &issue(&fixture, Role::Master, "p"), OLDER);

    let status = fixture.run(format!("status --project p --catalog {address}"), SOON);

    let message = status.ended_with(6).reported("MU0303").stderr;
    assert!(message.contains("campus/master/p at 127.0.0.1"), "{message}");
    assert_names_both_releases(&message, OLDER);
}

fn assert_names_both_releases(text: &str, version: u16) {
    let other = format!("{RELEASE} (wire version {version})");
    let own = format!("{} (wire version {})", env!("CARGO_PKG_VERSION"), WIRE_VERSION);
    assert!(text.contains(&other) && text.contains(&own) && text.contains("upgrade"), "{text}");
}

/// Returns the texts of a status's problems of the kind `release_mismatch`.
fn mismatches(status: &Value) -> Vec<String> {
    let problems = status["problems"].as_array().expect("a list of problems").iter();
    let mismatches = problems.filter(|problem| problem["kind"] == "release_mismatch");
    mismatches.map(|problem| problem["text"].as_str().expect("a text").to_owned()).collect()
}

fn issue(fixture: &Fixture, role: Role, name: &str) -> Credentials {
    let authority = Authority::open_or_create(&fixture.keys()).expect("the authority");
    let peer = Peer { role, site: "campus".to_owned(), name: name.to_owned() };
    authority.issue(&peer).expect("a certificate")
}

/// Dials a daemon with a `Hello` of `version`, and checks that the daemon refuses the link.
fn knock(address: &str, kind: LinkKind, credentials: &Credentials, version: u16) {
    let address = address.parse().expect("an address");
    let attempt = async {
        let link = dial(address, credentials, kind, &Role::ALL).await.expect("a handshake");
        let (send_stream, recv_stream) = link.open().await.expect("a stream");
        greet(&link, send_stream, recv_stream, version).await
    };
    let reason = runtime().block_on(async { timeout(SOON, attempt).await });
    assert_eq!(reason, Ok(Some(CloseReason::Closed(CloseCode::Version))));
}

/// Answers every link with a `Hello` of `version`. Returns the address, and a channel with a
/// message for each link that the dialer has refused.
fn serve(credentials: Credentials, version: u16) -> (SocketAddr, mpsc::Receiver<()>) {
    let runtime = runtime();
    let address = "127.0.0.1:0".parse().expect("an address");
    let listener = runtime.block_on(async { listen(address, &credentials, &Role::ALL) });
    let mut listener = listener.expect("a listener");
    let address = listener.local_address();
    let (sender, attempts) = mpsc::channel();
    thread::spawn(move || {
        runtime.block_on(async {
            let mut links = muster_host::tasks::Tasks::new();
            while let Some(link) = listener.accept().await {
                let sender = sender.clone();
                links.spawn("other release", async move {
                    if let Ok((send_stream, recv_stream)) = link.accept().await
                        && greet(&link, send_stream, recv_stream, version).await.is_some()
                    {
                        sender.send(()).ok();
                    }
                });
            }
        });
    });
    (address, attempts)
}

/// Sends a `Hello` of `version`. Returns how the link has ended, if the peer sent its own `Hello`.
async fn greet(
    link: &Link,
    mut send_stream: quinn::SendStream,
    recv_stream: quinn::RecvStream,
    version: u16,
) -> Option<CloseReason> {
    let mut bytes = Vec::new();
    let hello = Hello { oldest: version, newest: version, release: RELEASE.to_owned() };
    Frame::from(hello).encode(&mut bytes);
    send_stream.write_all(&bytes).await.ok()?;
    let mut frames = FrameReader::new(recv_stream);
    let Frame::Hello(_) = frames.next(link.peer().role).await.ok()? else {
        return None;
    };
    Some(link.closed().await)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}
