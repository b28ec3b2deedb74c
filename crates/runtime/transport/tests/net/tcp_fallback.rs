//! Tests of links carried through TCP when UDP is blocked.

use std::net::SocketAddr;

use muster_host::tasks::Tasks;
use muster_proto::Role;
use muster_proto::wire::CloseCode;
use muster_transport::endpoint::{Carrier, CloseReason, DialError, Link, LinkKind, Listener, dial};
use muster_transport::identity::Credentials;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::{World, echo, foreman, worker};

/// Simulates a firewall with a proxy that forwards TCP but not UDP. Dropping the returned `Tasks`
/// cuts its connections.
async fn firewall(to: SocketAddr) -> (SocketAddr, Tasks) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut tasks = Tasks::new();
    tasks.spawn("firewall", async move {
        let mut connections = Tasks::new();
        while let Ok((mut client, _)) = listener.accept().await {
            connections.spawn("connection", async move {
                let mut server = TcpStream::connect(to).await.unwrap();
                copy_bidirectional(&mut client, &mut server).await.ok();
            });
        }
    });
    (address, tasks)
}

async fn connect(
    listener: &mut Listener,
    address: SocketAddr,
    credentials: &Credentials,
) -> (Link, Link) {
    let client = dial(address, credentials, LinkKind::Bulk, &[Role::Foreman]);
    let (client, server) = tokio::join!(client, listener.accept());
    (client.unwrap(), server.unwrap())
}

#[tokio::test]
async fn a_link_goes_through_tcp_where_udp_is_blocked() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (address, firewall) = firewall(listener.local_address()).await;
    let credentials = world.credentials(&worker());
    let (client, server) = connect(&mut listener, address, &credentials).await;
    assert_eq!((client.carrier(), server.carrier()), (Carrier::Tcp, Carrier::Tcp));
    // 8 MiB of pseudo-random bytes.
    let contents: Vec<u8> =
        (0..8_u32 << 20).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    tokio::join!(echo(&client, &server, &contents), echo(&server, &client, &contents));

    // Both ends must notice at once when the TCP connection is cut. Each sees its own socket fail,
    // which is reported as `Local`.
    drop(firewall);
    let reasons = (client.closed().await, server.closed().await);
    assert_eq!(reasons, (CloseReason::Local, CloseReason::Local));
}

#[tokio::test]
async fn invalid_tcp_clients_do_not_block_other_peers() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let address = listener.local_address();
    let _silent_client = TcpStream::connect(address).await.unwrap();
    let mut http_client = TcpStream::connect(address).await.unwrap();
    http_client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // The HTTP client gets at most a TLS alert.
    http_client.read_to_end(&mut answer).await.ok();
    assert!(answer.len() < 16, "{answer:?}");
    let (address, _firewall) = firewall(address).await;
    connect(&mut listener, address, &world.credentials(&worker())).await;
}

#[tokio::test]
async fn fallback_reports_its_close_reason() {
    let world = World::new();
    let mut listener = world.listen(&foreman(), &[Role::Worker]);
    let (address, _firewall) = firewall(listener.local_address()).await;
    let foreign = World::new().credentials(&worker());
    let refused = dial(address, &foreign, LinkKind::Bulk, &[Role::Foreman]);
    let refused = refused.await.expect_err("a peer from another federation is refused");
    assert!(matches!(refused, DialError::Handshake { .. }), "{refused}");

    let credentials = world.credentials(&worker());
    let (client, _server) = connect(&mut listener, address, &credentials).await;
    let (reason, ()) = tokio::join!(client.closed(), listener.close(CloseCode::Leaving));
    assert_eq!(reason, CloseReason::Closed(CloseCode::Leaving));
}
