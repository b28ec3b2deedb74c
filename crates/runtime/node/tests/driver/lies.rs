//! Tests that wrong contents never enter a content store. One test sends malformed replies and
//! uploads. The other changes a user's file after it was hashed.
//!
//! Each case also checks that a `ProtectedTree` is untouched. `crates/dev/testkit/hostile-cases.md`
//! lists the cases.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use muster_proto::machine::{FetchResult, Input, Output, Urgency};
use muster_proto::wire::bulk::{ABSENT, BulkRequest, Groups};
use muster_proto::{Digest, LinkId, Role};
use muster_session::{Client, ClientError, ClientOptions, ShareDir};
use muster_store::ContentStore;
use muster_testkit::{ProtectedTree, assert_listed};
use muster_transport::endpoint::{Link, LinkKind};
use quinn::{ReadExactError, RecvStream, SendStream};

use super::toy::{Node, World, digest_of, pattern, store_bytes};

/// A test case: its name, the file size, a function that corrupts the correct reply, and the
/// expected fetch result.
type BadReplyCase = (&'static str, usize, fn(&mut Reply), FetchResult);

/// A hostile peer's reply to a file request: a length, followed by the bytes.
struct Reply {
    /// The file's length, or `ABSENT` if the peer lacks the file.
    length: u64,
    /// A small file's contents, or a large file's parts with the hashes (proofs) that verify them.
    bytes: Vec<u8>,
    /// The bytes of a valid reply for a different file.
    other_file: Vec<u8>,
    end: ReplyEnd,
}

/// How a hostile peer ends its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyEnd {
    Finish,
    /// Reset the stream.
    Reset,
    /// Send filler bytes until the stream is closed.
    Endless,
}

const SMALL: usize = 10_000;
const LARGE: usize = 3 << 20;

const BAD_REPLIES: [BadReplyCase; 22] = [
    ("bulk/small-absent", SMALL, |reply| reply.length = ABSENT, FetchResult::Absent),
    ("bulk/small-length-of-2-to-63", SMALL, |reply| reply.length = 1 << 63, FetchResult::Failed),
    (
        "bulk/small-length-beyond-what-was-announced",
        SMALL,
        |reply| reply.length += 1,
        FetchResult::Failed,
    ),
    ("bulk/small-length-less", SMALL, |reply| reply.length -= 1, FetchResult::Failed),
    ("bulk/small-length-of-nothing", SMALL, |reply| reply.length = 0, FetchResult::Failed),
    ("bulk/small-wrong-byte", SMALL, |reply| reply.bytes[5_000] ^= 1, FetchResult::Failed),
    (
        "bulk/small-other-contents",
        SMALL,
        |reply| reply.bytes = reply.other_file.clone(),
        FetchResult::Failed,
    ),
    ("bulk/small-fewer-bytes", SMALL, |reply| reply.bytes.truncate(9_999), FetchResult::Failed),
    (
        "bulk/small-reset",
        SMALL,
        |reply| {
            reply.bytes.truncate(100);
            reply.end = ReplyEnd::Reset;
        },
        FetchResult::Failed,
    ),
    // The file is stored, because it is complete and correct before the filler bytes begin.
    ("bulk/small-and-endless", SMALL, |reply| reply.end = ReplyEnd::Endless, FetchResult::Stored),
    ("bulk/large-absent", LARGE, |reply| reply.length = ABSENT, FetchResult::Absent),
    ("bulk/large-length-of-2-to-63", LARGE, |reply| reply.length = 1 << 63, FetchResult::Failed),
    (
        "bulk/large-length-just-below-absent",
        LARGE,
        |reply| reply.length = ABSENT - 1,
        FetchResult::Failed,
    ),
    (
        "bulk/large-length-beyond-what-was-announced",
        LARGE,
        |reply| reply.length += 1,
        FetchResult::Failed,
    ),
    ("bulk/large-length-less", LARGE, |reply| reply.length = 10, FetchResult::Failed),
    (
        "bulk/large-wrong-byte-in-a-part",
        LARGE,
        |reply| *reply.bytes.last_mut().expect("bytes") ^= 1,
        FetchResult::Failed,
    ),
    ("bulk/large-wrong-byte-in-a-proof", LARGE, |reply| reply.bytes[40] ^= 1, FetchResult::Failed),
    (
        "bulk/large-parts-of-other-contents",
        LARGE,
        |reply| reply.bytes = reply.other_file.clone(),
        FetchResult::Failed,
    ),
    ("bulk/large-fewer-bytes", LARGE, |reply| reply.bytes.truncate(1_000), FetchResult::Failed),
    ("bulk/large-nothing", LARGE, |reply| reply.bytes.clear(), FetchResult::Failed),
    (
        "bulk/large-reset",
        LARGE,
        |reply| {
            reply.bytes.truncate(100_000);
            reply.end = ReplyEnd::Reset;
        },
        FetchResult::Failed,
    ),
    ("bulk/large-and-endless", LARGE, |reply| reply.end = ReplyEnd::Endless, FetchResult::Stored),
];

#[tokio::test]
async fn no_wrong_contents_get_into_a_store() {
    let world = World::new();
    let protected = ProtectedTree::create(&world.dir.path().join("protected"));
    let mut master = world.master();
    // Connect the hostile peer as a worker, so that the master can fetch from it.
    let control = world.connect_raw(Role::Worker, "liar", &master).await;
    let (to_hostile_peer, ..) = master.expect_link_up().await;
    let bulk = world.dial(Role::Worker, "liar", &master, LinkKind::Bulk).await;
    let hostile_peer = HostilePeer::new(world.dir.path());
    for (n, (case, bytes, corrupt, expected)) in BAD_REPLIES.into_iter().enumerate() {
        // Use different contents for each case, so that no case resumes another's partial download.
        // Pattern 1 is taken by `Reply::other_file`.
        let contents = pattern(n + 2, bytes);
        let wanted = store_bytes(&hostile_peer.store, &contents);
        let fetch = || Output::Fetch {
            link: to_hostile_peer,
            digest: wanted,
            bytes: bytes as u64,
            urgency: Urgency::Staging,
        };
        master.emit(vec![fetch()]).await;
        let fetch_ended = expect_fetch_result(&mut master, to_hostile_peer, wanted, case, expected);
        hostile_peer.answer(&bulk, corrupt, fetch_ended).await;
        let stored_size = master.store.contains(wanted);
        assert_eq!(stored_size.is_some(), expected == FetchResult::Stored, "{case}");
        for stored in master.store.list() {
            let digest = stored.expect("an object").digest;
            assert!(master.store.verify(digest).expect("readable"), "{case}: {digest}");
        }
        assert_eq!(
            master.store.contains(digest_of(&pattern(1, bytes))),
            None,
            "{case}: the unrequested file is not stored"
        );
        // Check that a correct reply is still accepted afterwards.
        master.emit(vec![fetch()]).await;
        let fetch_ended =
            expect_fetch_result(&mut master, to_hostile_peer, wanted, case, FetchResult::Stored);
        hostile_peer.answer(&bulk, |_| {}, fetch_ended).await;
        assert_eq!(master.store.contains(wanted), Some(bytes as u64), "{case}");
        protected.assert_untouched(case);
    }
    drop(control);
    let upload_cases = check_invalid_uploads(&world, &master).await;
    protected.assert_untouched("what users put");
    assert_listed("bulk", BAD_REPLIES.iter().map(|(case, ..)| *case).chain(upload_cases));
}

/// A peer that corrupts its replies.
struct HostilePeer {
    store: ContentStore,
}

impl HostilePeer {
    fn new(dir: &Path) -> Self {
        let store = ContentStore::open(&dir.join("liar")).expect("a store");
        for bytes in [SMALL, LARGE] {
            store_bytes(&store, &pattern(1, bytes));
        }
        Self { store }
    }

    /// Answers the master's requests with corrupted replies until `fetch_ended` completes.
    async fn answer(
        &self,
        bulk: &Link,
        corrupt: fn(&mut Reply),
        fetch_ended: impl Future<Output = ()>,
    ) {
        let mut fetch_ended = std::pin::pin!(fetch_ended);
        loop {
            let (send_stream, mut recv_stream) = tokio::select! {
                () = &mut fetch_ended => return,
                stream = bulk.accept() => stream.expect("a request"),
            };
            let reply = self.correct_reply(&read_request(&mut recv_stream).await);
            // Stop sending once the fetch has ended, because the master stops reading when it
            // detects the error.
            tokio::select! {
                () = &mut fetch_ended => return,
                () = send_reply(send_stream, reply, corrupt) => {}
            }
        }
    }

    /// Returns the correct reply to `request`.
    fn correct_reply(&self, request: &BulkRequest) -> Reply {
        let (bytes, other_file, length) = match request {
            BulkRequest::Get(digests) => {
                let read = |digest| fs::read(self.store.path(digest)).expect("the file is stored");
                let bytes = read(digests[0]);
                let length = bytes.len();
                (bytes, read(digest_of(&pattern(1, SMALL))), length)
            }
            BulkRequest::Parts { digest, groups } => {
                let read = |digest| {
                    let mut reader =
                        self.store.open_parts(digest, &ranges(groups)).expect("the file is stored");
                    reader.read(16 << 20).expect("readable")
                };
                (read(*digest), read(digest_of(&pattern(1, LARGE))), LARGE)
            }
            other => panic!("expected a download request, got {other:?}"),
        };
        Reply { length: length as u64, bytes, other_file, end: ReplyEnd::Finish }
    }
}

async fn send_reply(mut send_stream: SendStream, mut reply: Reply, corrupt: fn(&mut Reply)) {
    corrupt(&mut reply);
    send_stream.write_all(&reply.length.to_le_bytes()).await.ok();
    send_stream.write_all(&reply.bytes).await.ok();
    match reply.end {
        ReplyEnd::Finish => send_stream.finish().ok(),
        ReplyEnd::Reset => send_stream.reset(7_u32.into()).ok(),
        ReplyEnd::Endless => {
            while send_stream.write_all(&[0xa5; 10_000]).await.is_ok() {}
            None
        }
    };
}

async fn read_request(recv_stream: &mut RecvStream) -> BulkRequest {
    let mut length = [0; 4];
    recv_stream.read_exact(&mut length).await.expect("a length");
    let mut request = vec![0; u32::from_le_bytes(length) as usize];
    recv_stream.read_exact(&mut request).await.expect("a request");
    BulkRequest::decode(&request).expect("well formed")
}

fn ranges(groups: &[Groups]) -> Vec<std::ops::Range<u64>> {
    let range = |groups: &Groups| {
        let first = u64::from(groups.first);
        first..first + u64::from(groups.count)
    };
    groups.iter().map(range).collect()
}

async fn expect_fetch_result(
    node: &mut Node,
    from: LinkId,
    wanted: Digest,
    case: &str,
    expected: FetchResult,
) {
    loop {
        match node.next_input().await {
            Input::Arriving { .. } => {}
            Input::Fetched { link, digest, end } if link == from && digest == wanted => {
                return assert_eq!(end, expected, "{case}");
            }
            other => panic!("{case}: expected a fetch result, got {other:?}"),
        }
    }
}

/// Sends invalid uploads as a user, and checks that each is refused and stores nothing. Returns the
/// case names.
async fn check_invalid_uploads(world: &World, master: &Node) -> Vec<&'static str> {
    let user = world.dial(Role::User, "u", master, LinkKind::Bulk).await;
    let contents = pattern(100, SMALL);
    let digest = digest_of(&contents);
    let length = (SMALL as u64).to_le_bytes();
    let wrong = pattern(101, SMALL);
    let cases = [
        (
            "bulk/put-length-of-2-to-63",
            encode_put(digest, &[&(1_u64 << 63).to_le_bytes(), &contents]),
        ),
        ("bulk/put-length-of-absent", encode_put(digest, &[&ABSENT.to_le_bytes(), &contents])),
        ("bulk/put-wrong-bytes", encode_put(digest, &[&length, &wrong])),
        ("bulk/put-fewer-bytes", encode_put(digest, &[&length, &contents[..SMALL - 1]])),
        (
            "bulk/put-more-bytes",
            encode_put(digest, &[&(SMALL as u64 - 1).to_le_bytes(), &contents]),
        ),
    ];
    for (case, bytes) in &cases {
        let (mut send_stream, mut recv_stream) = user.open().await.expect("a stream");
        send_stream.write_all(bytes).await.ok();
        send_stream.finish().ok();
        let refused = recv_stream.read_exact(&mut [0]).await;
        let is_refused = matches!(refused, Err(ReadExactError::ReadError(_)));
        assert!(is_refused, "{case}: {refused:?}");
        assert_eq!(master.store.contains(digest), None, "{case}");
    }
    cases.map(|(case, _)| case).into()
}

fn encode_put(digest: Digest, parts: &[&[u8]]) -> Vec<u8> {
    [BulkRequest::Put(vec![digest]).encode(), parts.concat()].concat()
}

/// A test case: its name, and a function that replaces the user's file after it was hashed. The
/// function gets the file's path and the path of the `ProtectedTree`.
type FileChangeCase = (&'static str, fn(&Path, &Path));

#[tokio::test]
async fn a_file_that_changed_after_it_was_hashed_is_not_sent() {
    let cases: [FileChangeCase; 7] = [
        ("send/pipe", |path, _| {
            let status = Command::new("mkfifo").arg(path).status();
            assert!(status.expect("mkfifo").success());
        }),
        ("send/device", |path, _| symlink("/dev/zero", path).expect("a link")),
        ("send/directory", |path, _| fs::create_dir(path).expect("a directory")),
        ("send/link-to-another-file", |path, protected| {
            symlink(protected.join("precious"), path).expect("a link")
        }),
        ("send/link-to-a-pipe", |path, protected| {
            symlink(protected.join("pipe"), path).expect("a link")
        }),
        ("send/longer", |path, _| fs::write(path, pattern(1, 20_000)).expect("a file")),
        ("send/shorter", |path, _| fs::write(path, "").expect("a file")),
    ];
    let world = World::new();
    let protected = ProtectedTree::create(&world.dir.path().join("protected"));
    let mut master = world.master();
    let client = Client::connect(ClientOptions {
        durability: muster_store::Durability::Synced,
        relocation: muster_session::Relocation::None,
        role: Role::Master,
        project: None,
        address: master.address.expect("the master has an address"),
        credentials: world.credentials(Role::User, "u"),
        reconnect_timeout: std::time::Duration::from_secs(60),
        share_dir: ShareDir::PerUser,
    });
    let client = client.await.expect("a client");
    master.expect_link_up().await;
    let path = world.dir.path().join("input");
    // The digest of the original file. Each case puts something else at `path`.
    let digest = digest_of(&pattern(1, SMALL));
    for (case, replace_file) in cases {
        replace_file(&path, protected.path());
        let refused = client.put_files(&[(digest, path.clone())]).await;
        let is_reported =
            matches!(&refused, Err(ClientError::InputChanged { path: told }) if *told == path);
        assert!(is_reported, "{case}: {refused:?}");
        assert_eq!(master.store.contains(digest), None, "{case}");
        protected.assert_untouched(case);
        match fs::remove_dir(&path) {
            Ok(()) => {}
            Err(_) => fs::remove_file(&path).expect("removed"),
        }
    }
    fs::write(&path, pattern(1, SMALL)).expect("a file");
    client.put_files(&[(digest, path)]).await.expect("sent");
    assert_eq!(master.store.contains(digest), Some(SMALL as u64));
    assert_listed("send", cases.map(|(case, _)| case));
}
