//! Tests that transferred files arrive complete and verified, or not at all.
//!
//! Each node runs the real driver, which performs the IO for a state machine. The test plays the
//! state machine (see `toy`): it emits an `Output` such as `Fetch`, and checks the `Input` with
//! which the driver answers.

use std::sync::Arc;

use muster_proto::limits::OUTPUT_BYTES_MAX;
use muster_proto::machine::{FetchResult, Gate, Input, Output, Urgency};
use muster_proto::wire::bulk::{ABSENT, BulkRequest};
use muster_proto::{Digest, LinkId, Role};
use muster_store::ContentStore;
use muster_transport::endpoint::{Link, LinkKind};
use quinn::ReadExactError;

use super::toy::{Node, World, digest_of, pattern, store_bytes};

#[tokio::test]
async fn small_and_large_files_transfer_in_both_directions() {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let (to_worker, ..) = master.expect_link_up().await;
    let (to_master, ..) = worker.expect_link_up().await;

    // `pattern(seed, length)` generates contents: 600 small files, then three of 1 MiB or more.
    let mut files: Vec<Vec<u8>> = (0..600).map(|n| pattern(n, n * 7)).collect();
    files.push(pattern(1, 3 << 20));
    files.push(pattern(2, (1 << 20) + 1));
    files.push(pattern(3, 1 << 20));
    let inputs: Vec<Digest> = files.iter().map(|bytes| store_bytes(&master.store, bytes)).collect();
    fetch(&worker, to_master, &files, &inputs).await;
    expect_fetch_results(&mut worker, to_master, &inputs, FetchResult::Stored).await;
    assert_all_stored(&worker.store, &files);

    let outputs = [pattern(4, 2 << 20), pattern(5, 10)];
    let digests: Vec<Digest> =
        outputs.iter().map(|bytes| store_bytes(&worker.store, bytes)).collect();
    fetch(&master, to_worker, &outputs, &digests).await;
    expect_fetch_results(&mut master, to_worker, &digests, FetchResult::Stored).await;
    assert_all_stored(&master.store, &outputs);
}

#[tokio::test]
async fn missing_or_oversized_files_are_not_stored() {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let (to_master, ..) = worker.expect_link_up().await;
    master.expect_link_up().await;

    let missing = digest_of(b"nowhere");
    fetch_one(&worker, to_master, missing, 100).await;
    expect_fetch_results(&mut worker, to_master, &[missing], FetchResult::Absent).await;

    for bytes in [pattern(1, 100), pattern(1, 2 << 20)] {
        let oversized = store_bytes(&master.store, &bytes);
        // The worker expects one byte less than the file has.
        fetch_one(&worker, to_master, oversized, bytes.len() as u64 - 1).await;
        expect_fetch_results(&mut worker, to_master, &[oversized], FetchResult::Failed).await;
        assert_eq!(worker.store.contains(oversized), None);
    }
}

#[tokio::test]
async fn deleted_file_can_be_fetched_again() {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let (to_master, ..) = worker.expect_link_up().await;
    master.expect_link_up().await;
    let bytes = pattern(1, 1_000);
    let digest = store_bytes(&master.store, &bytes);
    let fetch =
        || Output::Fetch { link: to_master, digest, bytes: 1_000, urgency: Urgency::Staging };
    let forget = || Output::Forget { digest, gate: Gate::Now };
    for _ in 0..20 {
        // `forget` deletes the file. Requests take effect in order, even if they overlap, so the
        // file must exist after the last fetch.
        worker.emit(vec![fetch(), forget(), fetch()]).await;
        expect_fetch_results(&mut worker, to_master, &[digest, digest], FetchResult::Stored).await;
        assert_eq!(worker.store.contains(digest), Some(1_000));
        worker.emit(vec![forget()]).await;
        worker.emit(vec![fetch()]).await;
        expect_fetch_results(&mut worker, to_master, &[digest], FetchResult::Stored).await;
        assert_eq!(worker.store.contains(digest), Some(1_000));
    }
}

#[tokio::test]
async fn only_users_may_upload_and_contents_must_match_their_digest() {
    let world = World::new();
    let master = world.master();
    let user = world.dial(Role::User, "u", &master, LinkKind::Bulk).await;
    let worker = world.dial(Role::Worker, "w", &master, LinkKind::Bulk).await;
    let small = pattern(1, 1_000);
    let large = pattern(2, 2 << 20);
    // Below, `query_stored` gives 0 for a missing file and 1 for a stored file. `put` gives
    // `Some(1)` on success.
    let digests = vec![digest_of(&small), digest_of(&large)];

    assert_eq!(
        put(&worker, &digests, &[&small, &large]).await,
        None,
        "a worker's upload is refused"
    );
    assert_eq!(query_stored(&user, &digests).await, [0, 0]);
    assert_eq!(
        put(&user, &digests, &[&large, &small]).await,
        None,
        "an upload with the wrong digests is refused"
    );
    assert_eq!(query_stored(&user, &digests).await, [0, 0]);
    assert_eq!(put(&user, &digests, &[&small, &large]).await, Some(1));
    assert_eq!(query_stored(&worker, &digests).await, [1, 1]);
    assert_all_stored(&master.store, &[small, large]);
}

#[tokio::test]
async fn malformed_request_resets_its_stream_but_not_the_connection() {
    let world = World::new();
    let master = world.master();
    let user = world.dial(Role::User, "u", &master, LinkKind::Bulk).await;
    let digest = digest_of(b"x");
    let put_request = |length: u64| {
        [BulkRequest::Put(vec![digest]).encode(), length.to_le_bytes().to_vec()].concat()
    };
    let oversized_request = [&u32::to_le_bytes(40_000)[..], &[0; 40_000]].concat();
    for bytes in [
        // A request starts with its length in four bytes. The first two requests are too long.
        u32::MAX.to_le_bytes().to_vec(),
        oversized_request,
        // A request whose body is junk.
        vec![4, 0, 0, 0, 9, 9, 9, 9],
        // A list that claims to have `u32::MAX` entries.
        vec![6, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f],
        // Uploads with invalid file sizes.
        put_request(1 << 63),
        put_request(OUTPUT_BYTES_MAX + 1),
        put_request(ABSENT),
    ] {
        let (mut send_stream, mut recv_stream) = user.open().await.expect("a stream");
        send_stream.write_all(&bytes).await.ok();
        let mut answer = [0];
        let result = recv_stream.read_exact(&mut answer).await;
        assert!(matches!(result, Err(ReadExactError::ReadError(_))), "{result:?}");
    }
    assert_eq!(query_stored(&user, &[digest]).await, [0], "the connection still answers requests");
}

async fn fetch(node: &Node, link: LinkId, files: &[Vec<u8>], digests: &[Digest]) {
    let fetches = files.iter().zip(digests).map(|(contents, digest)| Output::Fetch {
        link,
        digest: *digest,
        bytes: contents.len() as u64,
        urgency: Urgency::Staging,
    });
    node.emit(fetches.collect()).await;
}

async fn fetch_one(node: &Node, link: LinkId, digest: Digest, bytes: u64) {
    node.emit(vec![Output::Fetch { link, digest, bytes, urgency: Urgency::Staging }]).await;
}

/// Waits until the fetch of each digest has finished with `expected`, in any order.
async fn expect_fetch_results(
    node: &mut Node,
    from: LinkId,
    digests: &[Digest],
    expected: FetchResult,
) {
    let mut pending = digests.to_vec();
    while !pending.is_empty() {
        match node.next_input().await {
            Input::Fetched { link, digest, end } if link == from && end == expected => {
                let index = pending.iter().position(|wanted| *wanted == digest);
                pending.swap_remove(index.expect("each fetch finishes only once"));
            }
            Input::Arriving { .. } => {}
            other => panic!("expected a fetch result, got {other:?}"),
        }
    }
}

fn assert_all_stored(store: &Arc<ContentStore>, files: &[Vec<u8>]) {
    for bytes in files {
        let digest = digest_of(bytes);
        assert_eq!(store.contains(digest), Some(bytes.len() as u64));
        assert!(store.verify(digest).expect("readable"));
    }
}

/// Returns one byte per digest: 1 if the peer has the file, and 0 if not.
async fn query_stored(bulk: &Link, digests: &[Digest]) -> Vec<u8> {
    let (mut send_stream, mut recv_stream) = bulk.open().await.expect("a stream");
    let request = BulkRequest::Have(digests.to_vec()).encode();
    send_stream.write_all(&request).await.expect("written");
    recv_stream.read_to_end(1_000).await.expect("an answer")
}

/// Uploads `files` under `digests`. Returns the master's status byte, or `None` if it refused.
async fn put(bulk: &Link, digests: &[Digest], files: &[&[u8]]) -> Option<u8> {
    let (mut send_stream, mut recv_stream) = bulk.open().await.expect("a stream");
    let request = BulkRequest::Put(digests.to_vec()).encode();
    send_stream.write_all(&request).await.expect("written");
    for bytes in files {
        send_stream.write_all(&(bytes.len() as u64).to_le_bytes()).await.ok();
        send_stream.write_all(bytes).await.ok();
    }
    send_stream.finish().ok();
    let mut answer = [0];
    recv_stream.read_exact(&mut answer).await.ok()?;
    Some(answer[0])
}
