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

use super::toy::{Node, NodeOptions, World, free_address, pattern, store_bytes};

/// When a file turns out to be corrupt, the sender deletes its copy and tells its own state machine
/// that the file is missing.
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
    let (to_master, ..) = worker.expect_link_up().await;
    let (other_to_master, ..) = other.expect_link_up().await;
    for _ in 0..2 {
        master.expect_link_up().await;
    }
    let never_sent = pattern(3, large_size);
    let already_sent = pattern(4, large_size);
    let small = pattern(5, 900);
    let never_sent = store_bytes(&master.store, &never_sent);
    let already_sent = store_bytes(&master.store, &already_sent);
    let small = store_bytes(&master.store, &small);

    // Send one of the large files while it is still intact.
    start_fetch(&other, other_to_master, already_sent, large_size).await;
    expect_fetch_end(&mut other, already_sent, FetchResult::Stored).await;
    // The other large file loses the hash tree with which transfers are verified, as it would after
    // an interrupted write or on a full disk.
    let name = never_sent.to_string();
    let proofs_dir = master.store.root().join("proofs").join(&name[..1]);
    fs::remove_file(proofs_dir.join(name)).expect("the hash tree exists");
    for digest in [never_sent, already_sent, small] {
        flip_bit(&master.store.path(digest), 600);
    }
    // `Absent` means that the master noticed the damage before it sent the file. `Failed` means
    // that the damage was only noticed during the transfer.
    for (digest, length, expected) in [
        (never_sent, large_size, FetchResult::Absent),
        (already_sent, large_size, FetchResult::Failed),
        (small, 900, FetchResult::Absent),
    ] {
        start_fetch(&worker, to_master, digest, length).await;
        expect_fetch_end(&mut worker, digest, expected).await;
        // Wait until the master is told that this file is missing. Reports about the previous file
        // may come first, because each failed stream causes a report.
        while !matches!(master.next_input().await, Input::Missed { digest: missed } if missed == digest)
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
    let digest = store_bytes(&master.store, &bytes);
    let dir = world.dir.path().join("worker-w");
    // Damage first the partial download itself, and then the `.pairs` file with its hashes.
    for suffix in ["", ".pairs"] {
        let mut worker = world.worker("w", &master);
        let (link, ..) = worker.expect_link_up().await;
        let path = dir.join("partial").join(format!("{digest}{suffix}"));
        fs::write(&path, b"a part of something").expect("written");
        start_fetch(&worker, link, digest, bytes.len()).await;
        expect_fetch_end(&mut worker, digest, FetchResult::Stored).await;
        assert!(worker.store.verify(digest).expect("the file exists"));
        worker.store.remove(digest).expect("removed");
    }
}

/// A worker receives the start of a file before its foreman has the end, and the file crosses the
/// link from the master to the foreman only once.
#[tokio::test]
async fn contents_are_served_while_they_arrive() {
    let world = World::new();
    let mut master = world.master();
    let proxy = proxy(&master);
    proxy.set(NetworkConditions { bytes_per_s: Some(20_000_000), ..NetworkConditions::GOOD });
    let mut foreman = world.node(
        Role::Foreman,
        "f",
        NodeOptions {
            listens_at: Some(free_address()),
            parent: Some(proxy.address()),
            ..NodeOptions::default()
        },
    );
    let mut worker = world.worker("w", &foreman);
    let (to_foreman, ..) = worker.expect_link_up().await;
    let mut to_master = None;
    for _ in 0..2 {
        let (link, peer, _) = foreman.expect_link_up().await;
        if peer.role == Role::Master {
            to_master = Some(link);
        }
    }
    let to_master = to_master.expect("one of the two is the master");
    master.expect_link_up().await;
    let bytes = pattern(7, 24 << 20);
    let digest = store_bytes(&master.store, &bytes);
    start_fetch(&foreman, to_master, digest, bytes.len()).await;
    // The foreman's state machine learns that it may forward tasks that need the file.
    while !matches!(foreman.next_input().await, Input::Arriving { digest: begun } if begun == digest)
    {
    }
    start_fetch(&worker, to_foreman, digest, bytes.len()).await;

    let partial = world.dir.path().join("worker-w/partial");
    let arriving = partial.join(digest.to_string());
    // Wait until the worker has created the file for its partial download.
    while fs::metadata(&arriving).map_or(0, |metadata| metadata.permissions().mode() & 0o600) == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(foreman.store.contains(digest), None, "the foreman is still receiving the file");
    expect_fetch_end(&mut worker, digest, FetchResult::Stored).await;
    expect_fetch_end(&mut foreman, digest, FetchResult::Stored).await;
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

pub async fn start_fetch(node: &Node, link: LinkId, digest: Digest, length: usize) {
    let bytes = length as u64;
    let fetch = Output::Fetch { link, digest, bytes, urgency: Urgency::Staging };
    node.emit(vec![fetch]).await;
}

/// Waits for the fetch of `wanted` to finish, and returns its result.
async fn wait_for_fetch(node: &mut Node, wanted: Digest) -> FetchResult {
    loop {
        match node.next_input().await {
            Input::Fetched { digest, end, .. } if digest == wanted => return end,
            Input::LinkDown { .. } | Input::LinkUp { .. } | Input::Arriving { .. } => {}
            other => panic!("expected a fetch result, got {other:?}"),
        }
    }
}

pub async fn expect_fetch_end(node: &mut Node, wanted: Digest, expected: FetchResult) {
    assert_eq!(wait_for_fetch(node, wanted).await, expected);
}

fn flip_bit(path: &PathBuf, offset: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
        .expect("the file is made writable");
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the file exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("long enough");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("written");
}
