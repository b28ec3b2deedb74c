//! Tests the driver's links: the handshake, frame delivery, frames that wait for the journal, and
//! misbehaving peers.
//!
//! The nodes run the real driver with the scripted state machine from `toy`. A test chooses the
//! machine's outputs and checks its inputs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use muster_node::driver::JournalBackend;
use muster_proto::machine::{Gate, Input, Output, Relation, Urgency};
use muster_proto::task::{Command, Policy, Template};
use muster_proto::wire::{
    CloseCode, Frame, Hello, LinkStatus, StatusReply, Submit, SubmitRefusal, Submitted,
    WIRE_VERSION,
};
use muster_proto::{LinkId, Lsn, Resources, Role};
use muster_transport::endpoint::{CloseReason, LinkKind};
use tracing::subscriber::Interest;
use tracing::{Level, Metadata, span};

use super::toy::{
    ByteRecord, Node, NodeOptions, World, child_frame, encoded, free_address, large_frame,
    parent_frame,
};

#[tokio::test]
async fn frames_go_both_ways_between_link_up_and_link_down() {
    let world = World::new();
    let mut master = world.master();
    let mut worker = world.worker("w", &master);
    let (to_worker, peer, relation) = master.expect_link_up().await;
    assert_eq!((&peer, relation), (&worker.peer, Relation::Child));
    let (to_master, peer, relation) = worker.expect_link_up().await;
    assert_eq!((&peer, relation), (&master.peer, Relation::Parent));

    for n in 0..1_000 {
        master.sends(to_worker, parent_frame(n)).await;
        worker.sends(to_master, child_frame(n)).await;
    }
    for n in 0..1_000 {
        assert_eq!(worker.expect_frame(to_master).await, parent_frame(n));
        assert_eq!(master.expect_frame(to_worker).await, child_frame(n));
    }
    worker.sends(to_master, child_frame(1_000)).await;
    worker.stop().await;
    assert_eq!(
        master.expect_frame(to_worker).await,
        child_frame(1_000),
        "a stopping worker still sends its queued frames"
    );
    master.expect_link_down(to_worker).await;
    master.stop().await;
}

#[tokio::test]
async fn a_frame_that_waits_for_a_record_is_sent_when_the_record_is_durable() {
    let world = World::new();
    let (mut master, commit_results, committed) = start_master_with_manual_journal(&world);
    let mut worker = world.worker("w", &master);
    let (to_worker, ..) = master.expect_link_up().await;
    let (to_master, ..) = worker.expect_link_up().await;
    let send = |n, gate| Output::Send { link: to_worker, frame: parent_frame(n), gate };
    master
        .emit(vec![
            Output::Record(ByteRecord(7)),
            Output::Record(ByteRecord(8)),
            send(2, Gate::Durable(Lsn(2))),
            send(1, Gate::Durable(Lsn(1))),
            send(0, Gate::Now),
        ])
        .await;
    assert_eq!(worker.expect_frame(to_master).await, parent_frame(0));
    // The disk fails and the commit is tried again. Frames 1 and 2 must wait until it succeeds.
    commit_results.send(Err("the disk is full".to_owned())).expect("the journal is running");
    master.sends(to_worker, parent_frame(9)).await;
    assert_eq!(
        worker.expect_frame(to_master).await,
        parent_frame(9),
        "frames without a gate do not wait for the journal"
    );
    while count_status_warnings(&master, &mut worker, to_worker, to_master).await == 0 {}
    commit_results.send(Ok(())).expect("the journal is running");
    assert_eq!(worker.expect_frame(to_master).await, parent_frame(1));
    assert_eq!(worker.expect_frame(to_master).await, parent_frame(2));
    assert_eq!(committed.recv(), Ok(vec![7, 8]), "the retried commit writes each record once");
    master.stop().await;
}

/// No new submission succeeds while the journal cannot be written. A submission that was accepted
/// earlier is not refused when it is resent.
#[tokio::test]
async fn submit_is_refused_while_the_journal_fails() {
    let world = World::new();
    let (mut master, commit_results, _committed) = start_master_with_manual_journal(&world);
    let mut worker = world.worker("w", &master);
    let (to_worker, ..) = master.expect_link_up().await;
    let (to_master, ..) = worker.expect_link_up().await;
    let mut user = world.connect_raw(Role::User, "u", &master).await;
    let (to_user, ..) = master.expect_link_up().await;
    // Accept two submissions, and then make the disk fail.
    user.sends(&encoded(&submit(1))).await;
    assert_eq!(master.expect_frame(to_user).await, submit(1));
    master.emit(vec![Output::Record(ByteRecord(7))]).await;
    user.sends(&encoded(&submit(2))).await;
    assert_eq!(master.expect_frame(to_user).await, submit(2));
    commit_results.send(Err("the disk is full".to_owned())).expect("the journal is running");
    while count_status_warnings(&master, &mut worker, to_worker, to_master).await == 0 {}
    user.sends(&encoded(&submit(3))).await;
    let refused = Submitted { sequence: 3, result: Err(SubmitRefusal::NoSpace) };
    assert_eq!(user.next_frame().await, Frame::from(refused));
    user.sends(&encoded(&submit(2))).await;
    assert_eq!(
        master.expect_frame(to_user).await,
        submit(2),
        "an accepted submit that is resent reaches the state machine"
    );
    commit_results.send(Ok(())).expect("the journal is running");
    while count_status_warnings(&master, &mut worker, to_worker, to_master).await > 0 {}
    user.sends(&encoded(&submit(3))).await;
    assert_eq!(master.expect_frame(to_user).await, submit(3));
    master.stop().await;
}

fn submit(sequence: u64) -> Frame {
    Frame::from(Submit {
        session: 1,
        sequence,
        template: Arc::new(template()),
        tasks: Vec::new(),
        ..Submit::default()
    })
}

fn template() -> Template {
    Template {
        command: Command::Noop,
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::cores(1),
        policy: Policy::default(),
        category: "t".to_owned(),
        ..Template::default()
    }
}

#[tokio::test]
async fn duplicate_worker_name_is_refused() {
    let world = World::new();
    let mut master = world.master();
    let mut first = world.connect_raw(Role::Worker, "w", &master).await;
    let (old, ..) = master.expect_link_up().await;
    let kind = LinkKind::Control;
    let second = world.dial(Role::Worker, "w", &master, kind).await;
    let reason = second.closed().await;
    assert_eq!(reason, CloseReason::Closed(CloseCode::NameTaken));
    master.sends(old, parent_frame(1)).await;
    assert_eq!(first.next_frame().await, parent_frame(1));
    // The name becomes free when its first holder disconnects.
    drop(first);
    master.expect_link_down(old).await;
    world.connect_raw(Role::Worker, "w", &master).await;
    let (new, ..) = master.expect_link_up().await;
    assert_ne!(old, new);
}

#[tokio::test]
async fn one_user_can_have_several_links() {
    let world = World::new();
    let mut master = world.master();
    let mut first = world.connect_raw(Role::User, "u", &master).await;
    let (first_link, _, relation) = master.expect_link_up().await;
    assert_eq!(relation, Relation::User);
    let _second = world.connect_raw(Role::User, "u", &master).await;
    let (second_link, ..) = master.expect_link_up().await;
    assert_ne!(first_link, second_link);
    master.sends(first_link, parent_frame(1)).await;
    assert_eq!(first.next_frame().await, parent_frame(1));
}

#[tokio::test]
async fn a_child_reconnects_when_its_parent_is_back() {
    let world = World::new();
    let mut master = world.master();
    let address = master.address;
    let mut worker = world.worker("w", &master);
    for n in 0..2 {
        let (to_worker, ..) = master.expect_link_up().await;
        let (to_master, ..) = worker.expect_link_up().await;
        master.sends(to_worker, parent_frame(n)).await;
        assert_eq!(worker.expect_frame(to_master).await, parent_frame(n));
        master.stop().await;
        worker.expect_link_down(to_master).await;
        master = world.node(
            Role::Master,
            "m",
            NodeOptions { listens_at: address, ..NodeOptions::default() },
        );
    }
}

#[tokio::test]
async fn a_peer_that_violates_the_protocol_is_closed_and_others_are_not() {
    let warnings = Arc::new(AtomicUsize::new(0));
    let _guard = tracing::subscriber::set_default(WarningCounter(Arc::clone(&warnings)));
    let world = World::new();
    let mut master = world.master();
    let mut good = world.connect_raw(Role::Worker, "good", &master).await;
    let (good_link, ..) = master.expect_link_up().await;

    // A frame starts with its length (bytes 0 to 3) and its type (bytes 4 and 5).
    let mut long = encoded(&child_frame(1));
    long[..4].copy_from_slice(&u32::MAX.to_le_bytes());
    let mut unknown = encoded(&child_frame(1));
    unknown[4..6].copy_from_slice(&999_u16.to_le_bytes());
    let mut trailing_byte = encoded(&child_frame(1));
    trailing_byte.push(0);
    trailing_byte[0] += 1;
    let hello = Hello { oldest: 1, newest: 1, release: "again".into() };
    let cases = [
        ("long", long),
        ("unknown", unknown),
        ("left-over", trailing_byte),
        ("not-allowed", encoded(&parent_frame(1))),
        ("greets-twice", encoded(&hello.into())),
    ];
    for (number, (name, bytes)) in cases.into_iter().enumerate() {
        let mut bad = world.connect_raw(Role::Worker, name, &master).await;
        let (link, ..) = master.expect_link_up().await;
        bad.sends(&encoded(&child_frame(5))).await;
        assert_eq!(master.expect_frame(link).await, child_frame(5), "{name}");
        bad.sends(&bytes).await;
        master.expect_link_down(link).await;
        assert_eq!(bad.link.closed().await, CloseReason::Closed(CloseCode::Protocol), "{name}");
        assert_eq!(warnings.load(Ordering::Relaxed), number + 1, "{name}");
    }
    good.sends(&encoded(&child_frame(6))).await;
    assert_eq!(master.expect_frame(good_link).await, child_frame(6));
}

#[tokio::test]
async fn incompatible_versions_are_refused() {
    let world = World::new();
    let mut master = world.master();
    // An older peer, a newer peer, and a newer peer that also offers this version.
    for (oldest, newest) in
        [(1, WIRE_VERSION - 1), (WIRE_VERSION + 1, WIRE_VERSION + 6), (1, WIRE_VERSION + 1)]
    {
        let link = world.dial(Role::Worker, "w", &master, LinkKind::Control).await;
        let (mut sending, _receiving) = link.open().await.expect("a stream");
        let release = "another".to_owned();
        let hello = Hello { oldest, newest, release };
        sending.write_all(&encoded(&hello.into())).await.expect("written");
        assert_eq!(link.closed().await, CloseReason::Closed(CloseCode::Version));
    }
    // The state machine saw neither of the refused links.
    world.connect_raw(Role::Worker, "good", &master).await;
    assert_eq!(master.expect_link_up().await.1.name, "good");
}

#[tokio::test]
async fn a_peer_that_does_not_read_is_closed_and_others_are_not() {
    let world = World::new();
    let mut master = world.master();
    let slow = world.connect_raw(Role::Worker, "slow", &master).await;
    let (slow_link, ..) = master.expect_link_up().await;
    let mut good = world.connect_raw(Role::Worker, "good", &master).await;
    let (good_link, ..) = master.expect_link_up().await;
    let flood = async {
        for n in 0..80 {
            master.sends(slow_link, large_frame()).await;
            master.sends(good_link, parent_frame(n)).await;
            assert_eq!(good.next_frame().await, parent_frame(n));
        }
    };
    // Wait for the close reason during the flood, because quinn overwrites it if a stateless reset
    // follows.
    let (reason, ()) = tokio::join!(slow.link.closed(), flood);
    assert_eq!(reason, CloseReason::Closed(CloseCode::Slow));
    master.expect_link_down(slow_link).await;
    master.sends(good_link, parent_frame(80)).await;
    assert_eq!(good.next_frame().await, parent_frame(80));
}

#[tokio::test]
async fn driver_adds_memory_and_traffic_to_status() {
    let world = World::new();
    let mut master = world.master();
    let worker = world.worker("w", &master);
    master.expect_link_up().await;
    let mut user = world.connect_raw(Role::User, "u", &master).await;
    let (to_user, ..) = master.expect_link_up().await;
    let reply = StatusReply {
        tasks: Box::default(),
        links: vec![LinkStatus {
            is_below: true,
            peer: worker.peer.clone(),
            slots: 1,
            leased: 0,
            sent_bytes: 0,
            received_bytes: 0,
            rtt_us: 0,
        }],
        ..StatusReply::default()
    };
    master.sends(to_user, reply.into()).await;
    let Frame::StatusReply(reply) = user.next_frame().await else {
        panic!("no status");
    };
    assert!(reply.rss_bytes > 1 << 20);
    let link = &reply.links[0];
    assert!(link.sent_bytes > 1_000 && link.received_bytes > 1_000 && link.rtt_us > 0, "{link:?}");
    assert!(matches!(reply.notes[..], []));
}

#[tokio::test]
async fn pending_fetch_ends_when_its_link_closes() {
    let world = World::new();
    let mut master = world.master();
    let raw = world.connect_raw(Role::Worker, "w", &master).await;
    let (link, ..) = master.expect_link_up().await;
    let digest = muster_proto::Digest([1; 32]);
    // The peer opens no connection for file transfers, so the fetch is pending when the link ends.
    master.emit(vec![Output::Fetch { link, digest, bytes: 1, urgency: Urgency::Staging }]).await;
    raw.link.close(CloseCode::Done);
    let input = master.next_input().await;
    assert!(matches!(input, Input::Fetched { digest: ended, .. } if ended == digest), "{input:?}");
    master.expect_link_down(link).await;
}

/// Returns the number of warnings (notes) in the master's status, which is non-zero while its
/// journal is failing.
async fn count_status_warnings(
    master: &Node,
    worker: &mut Node,
    to_worker: LinkId,
    to_master: LinkId,
) -> usize {
    master.sends(to_worker, StatusReply::default().into()).await;
    match worker.expect_frame(to_master).await {
        Frame::StatusReply(reply) => reply.notes.len(),
        other => panic!("expected StatusReply, got {other:?}"),
    }
}

/// Starts a master whose journal commits block. Also returns a sender that supplies each commit's
/// result, and a receiver of the committed bytes.
fn start_master_with_manual_journal(
    world: &World,
) -> (Node, mpsc::Sender<CommitResult>, mpsc::Receiver<Vec<u8>>) {
    let (commit_results, permits) = mpsc::channel();
    let (written, committed) = mpsc::channel();
    let options = NodeOptions {
        listens_at: Some(free_address()),
        journal: Some(Box::new(ManualJournal {
            batch: Vec::new(),
            commit_results: permits,
            committed_bytes: written,
        })),
        ..NodeOptions::default()
    };
    (world.node(Role::Master, "m", options), commit_results, committed)
}

type CommitResult = Result<(), String>;

/// A journal that blocks each commit until the test supplies its result.
struct ManualJournal {
    batch: Vec<u8>,
    commit_results: mpsc::Receiver<CommitResult>,
    committed_bytes: mpsc::Sender<Vec<u8>>,
}

impl JournalBackend for ManualJournal {
    fn dir(&self) -> &std::path::Path {
        ".".as_ref()
    }

    fn append(&mut self, record: &[u8]) {
        self.batch.extend_from_slice(record);
    }

    fn commit(&mut self) -> Result<(), String> {
        self.commit_results.recv().unwrap_or(Ok(()))?;
        self.committed_bytes.send(std::mem::take(&mut self.batch)).ok();
        Ok(())
    }

    fn rewrite(&mut self, _: Vec<Vec<u8>>) -> Result<Lsn, String> {
        Err("nothing here is ever rewritten".to_owned())
    }
}

struct WarningCounter(Arc<AtomicUsize>);

impl tracing::Subscriber for WarningCounter {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN && metadata.target().starts_with("muster")
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
