//! Tests large file transfers: corruption on disk, damaged partial downloads, and forwarding a file
//! while it is still arriving.
//!
//! The nodes run the real driver with the scripted state machine from `toy`. A test chooses the
//! machine's outputs and checks its inputs.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::time::Duration;

use muster_proto::machine::{FetchResult, Input, Output, Urgency};
use muster_proto::{Digest, LinkId, Role};
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use tokio::time::sleep;

use super::toy::{Node, Plan, World, anywhere, hold, pattern};

/// When a receiver detects that a file is corrupt, the sender deletes its copy and tells its own
/// state machine that the file is missing (guarantee X5).
#[tokio::test]
async fn corrupt_contents_are_found_removed_and_reported() {
    // The smaller size is sent over QUIC, and the larger over TCP.
    for large_size in [3 << 20, 5 << 20] {
        check_corrupt_contents(large_size).await;
    }
}

async fn check_corrupt_contents(large_size: usize) {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let mut other = world.worker("v", &master);
    let (to_master, ..) = worker.hears_up().await;
    let (other_to_master, ..) = other.hears_up().await;
    for _ in 0..2 {
        master.hears_up().await;
    }
    let (fresh, served) = (pattern(3, large_size), pattern(4, large_size));
    let small = pattern(5, 900);
    let (fresh, served) = (hold(&master.store, &fresh), hold(&master.store, &served));
    let small = hold(&master.store, &small);

    ask(&other, other_to_master, served, large_size).await;
    ends(&mut other, served, FetchResult::Stored).await;
    // Delete one file's stored hash tree, to simulate an interrupted writer or a full disk.
    let name = fresh.to_string();
    let proofs_dir = master.store.root().join("proofs").join(&name[..1]);
    fs::remove_file(proofs_dir.join(name)).expect("the hash tree exists");
    for digest in [fresh, served, small] {
        flip_bit(&master.store.path(digest), 600);
    }
    for (digest, length, expected) in [
        (fresh, large_size, FetchResult::Absent),
        (served, large_size, FetchResult::Failed),
        (small, 900, FetchResult::Absent),
    ] {
        ask(&worker, to_master, digest, length).await;
        ends(&mut worker, digest, expected).await;
        // Skip other inputs, because every failed stream reports its file again.
        while !matches!(master.hears().await, Input::Missed { digest: missed } if missed == digest)
        {
        }
        assert_eq!(master.store.contains(digest), None);
        assert_eq!(worker.store.contains(digest), None);
    }
    assert_eq!(master.store.corrupt_found(), 3);
}

#[tokio::test]
async fn truncated_partial_contents_are_received_again() {
    let world = World::new();
    let master = world.master();
    let bytes = pattern(6, 4 << 20);
    let digest = hold(&master.store, &bytes);
    let dir = world.dir.path().join("worker-w");
    for suffix in ["", ".pairs"] {
        let mut worker = world.worker("w", &master);
        let (link, ..) = worker.hears_up().await;
        let path = dir.join("partial").join(format!("{digest}{suffix}"));
        fs::write(&path, b"a part of something").expect("written");
        ask(&worker, link, digest, bytes.len()).await;
        ends(&mut worker, digest, FetchResult::Stored).await;
        assert!(worker.store.verify(digest).expect("the file exists"));
        worker.store.remove(digest).expect("removed");
    }
}

/// A worker receives the start of a file before its foreman has the end, and the file crosses the
/// wide-area link only once (guarantee X6).
#[tokio::test]
async fn contents_are_served_while_they_arrive() {
    let world = World::new();
    let mut master = world.master();
    let proxy = proxy(&master);
    proxy.set(NetworkConditions {
        bytes_per_s: Some(20_000_000),
        ..NetworkConditions::GOOD
    });
    let mut foreman = world.node(
        Role::Foreman,
        "f",
        Plan {
            listens_at: Some(anywhere()),
            parent: Some(proxy.address()),
            ..Plan::default()
        },
    );
    let mut worker = world.worker("w", &foreman);
    let (to_foreman, ..) = worker.hears_up().await;
    let mut to_master = None;
    for _ in 0..2 {
        let (link, peer, _) = foreman.hears_up().await;
        if peer.role == Role::Master {
            to_master = Some(link);
        }
    }
    let to_master = to_master.expect("one of the two is the master");
    master.hears_up().await;
    let bytes = pattern(7, 24 << 20);
    let digest = hold(&master.store, &bytes);
    ask(&foreman, to_master, digest, bytes.len()).await;
    // The foreman's state machine learns that it may forward tasks that need the file.
    while !matches!(foreman.hears().await, Input::Arriving { digest: begun } if begun == digest) {}
    ask(&worker, to_foreman, digest, bytes.len()).await;

    let partial = world.dir.path().join("worker-w/partial");
    let arriving = partial.join(digest.to_string());
    while fs::metadata(&arriving).map_or(0, |metadata| metadata.permissions().mode() & 0o600) == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(foreman.store.contains(digest), None, "the foreman is still receiving the file");
    ends(&mut worker, digest, FetchResult::Stored).await;
    ends(&mut foreman, digest, FetchResult::Stored).await;
    let downstream_bytes = proxy.passed().down;
    assert!(
        downstream_bytes < bytes.len() as u64 * 102 / 100 + (1 << 20),
        "one copy crossed to the site: {downstream_bytes}"
    );
    assert!(worker.store.verify(digest).expect("the file exists"));
}

fn proxy(master: &Node) -> UdpProxy {
    UdpProxy::start(master.address.expect("the master has an address"), 7).expect("a relay")
}

pub async fn ask(node: &Node, link: LinkId, digest: Digest, length: usize) {
    let bytes = length as u64;
    let fetch = Output::Fetch {
        link,
        digest,
        bytes,
        urgency: Urgency::Staging,
    };
    node.does(vec![fetch]).await;
}

/// Waits for the fetch of `wanted` to finish, and returns its result.
async fn wait_for_fetch(node: &mut Node, wanted: Digest) -> FetchResult {
    loop {
        match node.hears().await {
            Input::Fetched { digest, end, .. } if digest == wanted => return end,
            Input::LinkDown { .. } | Input::LinkUp { .. } | Input::Arriving { .. } => {}
            other => panic!("expected a fetch result, got {other:?}"),
        }
    }
}

pub async fn ends(node: &mut Node, wanted: Digest, expected: FetchResult) {
    assert_eq!(wait_for_fetch(node, wanted).await, expected);
}

fn flip_bit(path: &PathBuf, offset: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("the file is made writable");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("the file exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("long enough");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("written");
}
