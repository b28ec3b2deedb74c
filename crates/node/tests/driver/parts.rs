//! Tests of large files: disk corruption, and transfers between workers.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::time::Duration;

use muster_proto::machine::{FetchResult, Input, Output, Urgency};
use muster_proto::{Digest, LinkId, Role};
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use tokio::time::sleep;

use super::toy::{Node, Plan, World, anywhere, hold, pattern};

/// X5: corrupt contents are detected by the receiver, removed by the sender, and reported to its state machine.
#[tokio::test]
async fn corrupt_contents_are_found_removed_and_reported() {
    // The first length uses QUIC, and the second one TCP.
    for large in [3 << 20, 5 << 20] {
        check_corrupt_contents(large).await;
    }
}

async fn check_corrupt_contents(large: usize) {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let mut other = world.worker("v", &master);
    let (to_master, ..) = worker.hears_up().await;
    let (other_to_master, ..) = other.hears_up().await;
    for _ in 0..2 {
        master.hears_up().await;
    }
    let (fresh, served) = (pattern(3, large), pattern(4, large));
    let small = pattern(5, 900);
    let (fresh, served) = (hold(&master.store, &fresh), hold(&master.store, &served));
    let small = hold(&master.store, &small);

    ask(&other, other_to_master, served, large).await;
    ends(&mut other, served, FetchResult::Stored).await;
    // An interrupted writer or a full disk leaves a store like this.
    let name = fresh.to_string();
    let pairs = master.store.root().join("proofs").join(&name[..1]);
    fs::remove_file(pairs.join(name)).expect("kept when it was stored");
    for digest in [fresh, served, small] {
        flip(&master.store.path(digest), 600);
    }
    for (digest, length, how) in [
        (fresh, large, FetchResult::Absent),
        (served, large, FetchResult::Failed),
        (small, 900, FetchResult::Absent),
    ] {
        ask(&worker, to_master, digest, length).await;
        ends(&mut worker, digest, how).await;
        // Every stream that failed reports it once more.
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
    for spoilt in ["", ".pairs"] {
        let mut worker = world.worker("w", &master);
        let (link, ..) = worker.hears_up().await;
        let path = dir.join("partial").join(format!("{digest}{spoilt}"));
        fs::write(&path, b"a part of something").expect("written");
        ask(&worker, link, digest, bytes.len()).await;
        ends(&mut worker, digest, FetchResult::Stored).await;
        assert!(worker.store.verify(digest).expect("it is there"));
        worker.store.remove(digest).expect("removed");
    }
}

/// X6, cut-through: a worker of the site receives the beginning before the foreman has the end.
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
    while fs::metadata(&arriving).map_or(0, |found| found.permissions().mode() & 0o600) == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(foreman.store.contains(digest), None, "the site is not done");
    ends(&mut worker, digest, FetchResult::Stored).await;
    ends(&mut foreman, digest, FetchResult::Stored).await;
    let down = proxy.passed().down;
    assert!(
        down < bytes.len() as u64 * 102 / 100 + (1 << 20),
        "one copy crossed to the site: {down}"
    );
    assert!(worker.store.verify(digest).expect("it is there"));
}

fn proxy(master: &Node) -> UdpProxy {
    UdpProxy::start(master.address.expect("it listens"), 7).expect("a relay")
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

/// Returns the next result of a fetch.
async fn end(node: &mut Node, wanted: Digest) -> FetchResult {
    loop {
        match node.hears().await {
            Input::Fetched { digest, end, .. } if digest == wanted => return end,
            Input::LinkDown { .. } | Input::LinkUp { .. } | Input::Arriving { .. } => {}
            other => panic!("no end of a fetch but {other:?}"),
        }
    }
}

pub async fn ends(node: &mut Node, wanted: Digest, how: FetchResult) {
    assert_eq!(end(node, wanted).await, how);
}

fn flip(path: &PathBuf, at: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("ours");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("it is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("long enough");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}
