//! Tests large transfers through a simulated firewall that blocks UDP, or cuts or corrupts TCP
//! streams.
//!
//! Large files travel over separate TCP streams if the peer is nearby, and otherwise over QUIC.
//! Both ends see the firewall at the address `NEARBY_HOST`, which counts as nearby whatever the
//! round-trip time is. The received bytes must always equal the sent bytes, and the firewall counts
//! how many went over TCP.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use muster_host::tasks::Tasks;
use muster_proto::machine::FetchResult;
use muster_proto::rng::Rng;
use muster_proto::task::FileRef;
use muster_proto::wire::CloseCode;
use muster_proto::wire::bulk::BulkRequest;
use muster_proto::{RelPath, Role};
use muster_session::{Client, ClientOptions, DownloadTarget, Relocation, ShareDir};
use muster_transfer::carrier::Streams;
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use muster_transfer::{RefusalReason, TransferError, stream};
use muster_transport::endpoint::{LinkKind, NEARBY_HOST, RateLimiter, dial};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::parts::{expect_fetch_end, start_fetch};
use super::toy::{NodeOptions, World, digest_of, pattern, store_bytes};

/// What the firewall does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirewallRule {
    Open,
    NoUdp,
    /// Passes only small TCP packets: a connection hangs once more than 8,000 bytes arrive at once.
    SmallTcpPackets,
    /// Closes each TCP connection after this many bytes.
    CutTcp(usize),
    /// Corrupts each TCP connection after this many bytes.
    CorruptTcp(usize),
}

#[derive(Clone, Copy, Debug)]
enum Route {
    ToWorker,
    FromWorker,
    ToUser,
    FromUser,
}

#[tokio::test]
async fn files_reach_workers_through_any_firewall() {
    check_route(Route::ToWorker).await;
}

#[tokio::test]
async fn files_leave_workers_through_any_firewall() {
    check_route(Route::FromWorker).await;
}

#[tokio::test]
async fn users_download_through_any_firewall() {
    check_route(Route::ToUser).await;
}

#[tokio::test]
async fn users_upload_through_any_firewall() {
    check_route(Route::FromUser).await;
}

#[tokio::test]
async fn a_path_that_loses_full_size_packets_gets_no_tcp_stream() {
    let world = World::new();
    let master = world.master();
    let firewall = Firewall::start(master.address.unwrap(), FirewallRule::SmallTcpPackets);
    let user = world.credentials(Role::User, "u");
    let link = dial(firewall.address, &user, LinkKind::Bulk, &[Role::Master]).await.unwrap();

    let streams = Streams::request_over_tcp(&link, &BulkRequest::Get(vec![digest_of(b"x")])).await;

    assert!(streams.is_none() && !link.prefers_tcp(u64::MAX));
}

#[tokio::test]
async fn uploads_over_tcp_need_the_right_role_and_contents() {
    let world = World::new();
    let master = world.master();
    let contents = pattern(1, 2 << 20);
    let other = pattern(2, 2 << 20);
    let digest = digest_of(&contents);
    for (role, sent, refusal) in [
        (Role::Worker, &contents, Some(RefusalReason::Protocol)),
        (Role::User, &other, Some(RefusalReason::WrongContents)),
        (Role::User, &contents, None),
    ] {
        let link = world.dial(role, "u", &master, LinkKind::Bulk).await;
        let mut streams =
            Streams::request_over_tcp(&link, &BulkRequest::Put(vec![digest])).await.unwrap();

        stream::write(
            &mut streams.sending,
            &[&(sent.len() as u64).to_le_bytes()[..], sent].concat(),
        )
        .await
        .ok();
        let answer = stream::read_exact(&mut streams.receiving, &mut [0]).await;

        assert_eq!(answer.err(), refusal.map(TransferError::Refused));
        assert_eq!(master.store.contains(digest).is_some(), refusal.is_none());
    }
}

/// Revoking a certificate closes the QUIC link, which must also close the TCP streams that belong
/// to it.
#[tokio::test]
async fn closing_a_link_closes_its_tcp_streams() {
    let world = World::new();
    let master = world.master();
    let request = BulkRequest::Get(vec![store_bytes(&master.store, &pattern(1, 2 << 20))]);
    let link = world.dial(Role::User, "u", &master, LinkKind::Bulk).await;
    let mut streams = Streams::request_over_tcp(&link, &request).await.unwrap();
    let bytes = stream::read_length(&mut streams.receiving).await.unwrap();

    link.close(CloseCode::Revoked);

    let rest = stream::read_small(&mut streams.receiving, bytes, &RateLimiter::default()).await;
    assert_eq!(rest.err(), Some(TransferError::ConnectionLost));
}

/// Transfers a file under several firewall rules. Checks that TCP carried the whole file, or at
/// least the bytes before the point where the firewall interfered.
async fn check_route(route: Route) {
    let mut rng = Rng::new(route as u64);
    let offset = 20_000 + rng.below(4_000_000) as usize;
    for rule in [
        FirewallRule::Open,
        FirewallRule::NoUdp,
        FirewallRule::CutTcp(1),
        FirewallRule::CutTcp(offset),
        FirewallRule::CorruptTcp(offset),
    ] {
        let contents = pattern(1, (4 << 20) + rng.below(100_000) as usize);
        let tcp_bytes_min = match rule {
            FirewallRule::CutTcp(offset) | FirewallRule::CorruptTcp(offset) => offset,
            _ => contents.len(),
        };
        let tcp_bytes = transfer(route, rule, &contents).await;
        assert!(tcp_bytes >= tcp_bytes_min, "{rule:?}: {tcp_bytes} bytes over TCP");
    }
}

/// Transfers a file and checks its contents. Returns the number of bytes that went over TCP file
/// streams.
async fn transfer(route: Route, rule: FirewallRule, contents: &[u8]) -> usize {
    let world = World::new();
    let mut master = world.master();
    let firewall = Firewall::start(master.address.expect("the master has an address"), rule);
    let digest = digest_of(contents);
    let dir = world.dir.path();
    let worker = || {
        world.node(
            Role::Worker,
            "w",
            NodeOptions { parent: Some(firewall.address), ..NodeOptions::default() },
        )
    };
    let received = match route {
        Route::ToWorker | Route::FromWorker => {
            let mut worker = worker();
            let (from, to) = if matches!(route, Route::ToWorker) {
                (&master, &mut worker)
            } else {
                (&worker, &mut master)
            };
            store_bytes(&from.store, contents);
            let (link, ..) = to.expect_link_up().await;
            start_fetch(to, link, digest, contents.len()).await;
            expect_fetch_end(to, digest, FetchResult::Stored).await;
            to.store.path(digest)
        }
        Route::ToUser => {
            let file = FileRef {
                digest: store_bytes(&master.store, contents),
                bytes: contents.len() as u64,
            };
            let target = DownloadTarget {
                name: RelPath::new("file").expect("a valid name"),
                file,
                executable: false,
            };
            connect(&world, firewall.address)
                .await
                .get_files(dir, &[target])
                .await
                .expect("downloaded");
            dir.join("file")
        }
        Route::FromUser => {
            fs::write(dir.join("file"), contents).expect("written");
            connect(&world, firewall.address)
                .await
                .put_files(&[(digest, dir.join("file"))])
                .await
                .expect("uploaded");
            master.store.path(digest)
        }
    };
    assert!(fs::read(received).expect("the file exists") == contents, "{rule:?}");
    firewall.tcp_stream_bytes.load(Relaxed)
}

async fn connect(world: &World, address: SocketAddr) -> Client {
    let options = ClientOptions {
        durability: muster_store::Durability::Unsynced,
        relocation: Relocation::None,
        role: Role::Master,
        project: None,
        address,
        credentials: world.credentials(Role::User, "u"),
        reconnect_timeout: Duration::from_secs(60),
        share_dir: ShareDir::PerUser,
    };
    Client::connect(options).await.expect("a client")
}

struct Firewall {
    address: SocketAddr,
    tcp_stream_bytes: Arc<AtomicUsize>,
    _udp: Option<UdpProxy>,
    _tcp: Tasks,
}

impl Firewall {
    fn start(target: SocketAddr, rule: FirewallRule) -> Firewall {
        let (udp, listener) = (0..100)
            .find_map(|_| {
                let udp = UdpProxy::start_at(NEARBY_HOST, target, 1, NetworkConditions::GOOD)
                    .expect("a proxy");
                let listener = std::net::TcpListener::bind(udp.address()).ok()?;
                Some((udp, listener))
            })
            .expect("a port is free for both UDP and TCP");
        listener.set_nonblocking(true).expect("a socket");
        let listener = TcpListener::from_std(listener).expect("a runtime");
        let mut tcp = Tasks::new();
        let stream_bytes = Arc::default();
        let count = Arc::clone(&stream_bytes);
        tcp.spawn("firewall", async move {
            let mut connections = Tasks::new();
            while let Ok((client, _)) = listener.accept().await {
                let count = Arc::clone(&count);
                connections.spawn("connection", async move {
                    relay(client, target, rule, &count).await.ok();
                });
            }
        });
        Firewall {
            address: udp.address(),
            tcp_stream_bytes: stream_bytes,
            _udp: (rule != FirewallRule::NoUdp).then_some(udp),
            _tcp: tcp,
        }
    }
}

async fn relay(
    mut client: TcpStream,
    target: SocketAddr,
    rule: FirewallRule,
    count: &AtomicUsize,
) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((NEARBY_HOST, 0).into())?;
    let mut server = socket.connect(target).await?;
    let mut hello = [0; 1024];
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    client.peek(&mut hello).await?;
    // Apply the rule only to file streams, which the TLS hello names in plain text. Connections
    // that carry QUIC pass unchanged.
    if !String::from_utf8_lossy(&hello).contains("muster-stream") {
        return tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop);
    }
    let client = client.split();
    let server = server.split();
    tokio::select! {
        end = forward(client.0, server.1, rule, count) => end,
        end = forward(server.0, client.1, rule, count) => end,
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    rule: FirewallRule,
    count: &AtomicUsize,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut forwarded_bytes = 0;
    while let length @ 1.. = from.read(&mut buffer).await? {
        count.fetch_add(length, Relaxed);
        forwarded_bytes += length;
        match rule {
            FirewallRule::CutTcp(offset) if forwarded_bytes > offset => break,
            FirewallRule::CorruptTcp(offset) if forwarded_bytes > offset => buffer[length / 2] ^= 1,
            FirewallRule::SmallTcpPackets if length > 8_000 => std::future::pending().await,
            _ => {}
        }
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
