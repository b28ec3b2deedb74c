//! Tests that an interrupted transfer resumes where it stopped.
//!
//! A relay passes the receiver's requests to a real sender, and cuts off the replies after an exact
//! number of bytes. It counts stream bytes instead of packets, so QUIC retransmissions on a busy
//! host do not affect the counts.

use std::fs;
use std::process::Command;
use std::time::Duration;

use muster_proto::machine::FetchResult;
use muster_proto::wire::CloseCode;
use muster_proto::wire::bulk::{BulkRequest, GROUP_BYTES};
use muster_proto::{Digest, Role};
use muster_transfer::fetch::send_request;
use muster_transfer::stream::read_request;
use muster_transport::endpoint::{Link, LinkKind};
use quinn::SendStream;
use tokio::io::AsyncReadExt as _;
use tokio::time::sleep;

use super::parts::{expect_fetch_end, start_fetch};
use super::toy::{Node, NodeOptions, RawConnection, World, free_address, pattern, store_bytes};

const FILE_BYTES: u64 = 32 << 20;
/// Size of the file on the wire. The file is sent in chunks, called groups. The hashes that verify
/// the groups add 0.4 %.
const WIRE_BYTES: u64 = FILE_BYTES + FILE_BYTES / 250;

#[tokio::test]
async fn repeatedly_interrupted_transfer_resends_little_data() {
    let world = World::new();
    let mut relay = Relay::start(&world, &pattern(1, FILE_BYTES as usize)).await;
    let (mut receiver, _control) = start_receiver(&world, "receiver", relay.digest).await;

    for percent in [12, 31, 50, 69, 88] {
        let link = connect(&world, &receiver).await;
        let mut reply = relay.serve_until(&link, FILE_BYTES * percent / 100).await;
        reply.finish().unwrap();
        reply.stopped().await.unwrap();
        link.close(CloseCode::Done);
    }
    relay.serve_rest(&world, &mut receiver).await;

    // Allow two extra groups for each of the five cuts, because a cut loses the group that it
    // interrupts, and the next request repeats a few hashes.
    let bytes_max = WIRE_BYTES + 5 * 2 * GROUP_BYTES;
    assert!(relay.sent_bytes <= bytes_max, "{}", relay.sent_bytes);
}

#[tokio::test]
async fn a_receiver_that_dies_in_the_last_percent_resumes_there() {
    let world = World::new();
    let contents = pattern(2, FILE_BYTES as usize);
    let mut relay = Relay::start(&world, &contents).await;
    let (original, _control) = start_receiver(&world, "first", relay.digest).await;
    let link = connect(&world, &original).await;
    // Because of the hashes, `FILE_BYTES` on the wire carry only about 99.6 % of the file.
    let _open_reply = relay.serve_until(&link, FILE_BYTES).await;
    let store = world.dir.path().join("master-first");
    let partial = store.join("partial").join(relay.digest.to_string());
    let beginning = &contents[..contents.len() * 99 / 100];
    while !fs::read(&partial).is_ok_and(|written| written.starts_with(beginning)) {
        sleep(Duration::from_millis(20)).await;
    }

    // Simulate a crash by copying the live store, which gives exactly what SIGKILL would leave.
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(&store).arg(store.with_file_name("master-second"));
    assert!(copy.status().unwrap().success());
    relay.sent_bytes = 0;
    let (mut restarted, _control) = start_receiver(&world, "second", relay.digest).await;
    relay.serve_rest(&world, &mut restarted).await;

    // The last percent, plus a margin of 1 MiB.
    let bytes_max = WIRE_BYTES / 100 + (1 << 20);
    assert!(relay.sent_bytes <= bytes_max, "{}", relay.sent_bytes);
}

/// Starts a master that fetches the file from the worker `relay`.
async fn start_receiver(world: &World, name: &str, digest: Digest) -> (Node, RawConnection) {
    let options = NodeOptions { listens_at: Some(free_address()), ..NodeOptions::default() };
    let mut receiver = world.node(Role::Master, name, options);
    let control = world.connect_raw(Role::Worker, "relay", &receiver).await;
    let (link, ..) = receiver.expect_link_up().await;
    start_fetch(&receiver, link, digest, FILE_BYTES as usize).await;
    (receiver, control)
}

async fn connect(world: &World, node: &Node) -> Link {
    world.dial(Role::Worker, "relay", node, LinkKind::Bulk).await
}

struct Relay {
    digest: Digest,
    sent_bytes: u64,
    to_sender: Link,
    _sender: Node,
}

impl Relay {
    async fn start(world: &World, contents: &[u8]) -> Relay {
        let sender = world.master();
        Relay {
            digest: store_bytes(&sender.store, contents),
            sent_bytes: 0,
            to_sender: connect(world, &sender).await,
            _sender: sender,
        }
    }

    /// Serves requests until the receiver has stored the file, and verifies the file.
    async fn serve_rest(&mut self, world: &World, receiver: &mut Node) {
        let link = connect(world, receiver).await;
        let digest = self.digest;
        tokio::select! {
            _ = self.serve_until(&link, 2 * FILE_BYTES) => panic!("the file was sent twice"),
            () = expect_fetch_end(receiver, digest, FetchResult::Stored) => {}
        }
        assert!(receiver.store.verify(digest).expect("the file is stored"));
    }

    /// Serves requests until `total` bytes have been sent. Returns the unfinished reply.
    async fn serve_until(&mut self, link: &Link, total: u64) -> SendStream {
        loop {
            let (mut reply, mut request) = link.accept().await.expect("a stream");
            let request = read_request(&mut request).await.expect("a request");
            // Decline requests to switch to TCP, so that all data passes through this relay.
            if matches!(request, BulkRequest::OverTcp) {
                continue;
            }
            let (_, source) = send_request(&self.to_sender, &request).await.expect("a reply");
            let mut source = source.take(total - self.sent_bytes);
            let mut bytes = Vec::new();
            source.read_to_end(&mut bytes).await.expect("the sender sends");
            self.sent_bytes += bytes.len() as u64;
            reply.write_all(&bytes).await.expect("the receiver reads");
            if self.sent_bytes == total {
                return reply;
            }
            // Wait until this reply is received, so that the next cut does not also lose its
            // in-flight bytes.
            reply.finish().ok();
            reply.stopped().await.ok();
        }
    }
}
