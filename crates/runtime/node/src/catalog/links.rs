//! A catalog replica's network links: to and from the other Raft replicas, and from clients.
//!
//! If two replicas dial each other at the same time, they keep the link dialled by the replica with
//! the lower node id. A link that arrives much later always replaces the existing link, because a
//! peer dials again only after it has lost the existing link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_catalog::{CatalogReplica, ReplicaInput};
use muster_host::runtime::next_tick;
use muster_host::tasks::Tasks;
use muster_proto::catalog::raft::Message;
use muster_proto::catalog::{Member, NodeId};
use muster_proto::reason::NoteKind;
use muster_proto::wire::{
    CatalogCancel, CatalogRequest, CloseCode, Frame, ReplicaHello, StatusReply,
};
use muster_proto::{Peer, Role, Span, Time};
use muster_transport::Backoff;
use muster_transport::endpoint::{Link, LinkKind, Listener};
use muster_transport::frames::{FrameReader, LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::outbox::{self, LinkOutbox};
use quinn::SendStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::host_notes::refusal_notes;

/// Identifies a client's link within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientId(u64);

/// Identifies a link to a replica within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaLinkId(u64);

/// An event that a link's task sends to the replica's event loop.
#[derive(Debug)]
pub(super) enum CatalogLinkEvent {
    /// A link to a replica is up.
    ReplicaLinked(Box<ReplicaLink>),
    RaftMessage {
        node: NodeId,
        link: ReplicaLinkId,
        message: Message,
    },
    ReplicaLinkLost {
        node: NodeId,
        link: ReplicaLinkId,
    },
    DialFailed {
        node: NodeId,
    },
    /// A client has connected.
    ClientLinked {
        client: ClientId,
        peer: Peer,
        address: SocketAddr,
        outbox: Arc<LinkOutbox>,
    },
    ClientRequest {
        client: ClientId,
        request: CatalogRequest,
    },
    ClientCancel {
        client: ClientId,
        request: u64,
    },
    /// A client has disconnected.
    ClientLinkLost {
        client: ClientId,
    },
}

/// A new link to a replica.
#[derive(Debug)]
pub(super) struct ReplicaLink {
    pub(super) node: NodeId,
    pub(super) link: Link,
    link_id: ReplicaLinkId,
    outbox: Arc<LinkOutbox>,
    /// Whether this replica dialled the link.
    is_outgoing: bool,
}

/// The data shared by all link tasks.
#[derive(Clone, Debug)]
pub(super) struct LinkContext {
    pub(super) events: mpsc::Sender<CatalogLinkEvent>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) own_id: NodeId,
}

/// The result of `ReplicaLinks::insert`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InsertResult {
    /// There was no link to this replica.
    New,
    /// The new link replaced an older link.
    Replaced,
    /// The new link was closed in favour of the existing link.
    Rejected,
}

/// The links to other replicas, and the dial state of the replicas that are not connected.
#[derive(Debug)]
pub(super) struct ReplicaLinks {
    context: LinkContext,
    links: BTreeMap<NodeId, ActiveLink>,
    links_to_flush: BTreeSet<NodeId>,
    dials: BTreeMap<NodeId, Dial>,
    tasks: Tasks,
}

#[derive(Debug)]
struct ActiveLink {
    link: ReplicaLink,
    connected_at: Time,
}

/// Retry state for dialling a replica that is not connected.
#[derive(Debug)]
struct Dial {
    next_attempt_at: Time,
    backoff: Backoff,
    is_in_progress: bool,
}

impl ReplicaLinks {
    pub(super) fn new(context: LinkContext) -> ReplicaLinks {
        ReplicaLinks {
            context,
            links: BTreeMap::new(),
            links_to_flush: BTreeSet::new(),
            dials: BTreeMap::new(),
            tasks: Tasks::new(),
        }
    }

    /// Returns when the next replica must be dialled.
    pub(super) fn deadline(&self) -> Option<Time> {
        let waiting = self.dials.values().filter(|dial| !dial.is_in_progress);
        waiting.map(|dial| dial.next_attempt_at).min()
    }

    /// Dials the members that are not linked, each with back-off.
    pub(super) fn dial_missing(&mut self, now: Time, catalog: &CatalogReplica) {
        let membership = catalog.membership();
        let members = [
            &membership.voters,
            // The old voters, during a membership change.
            &membership.outgoing,
            &membership.learners,
        ];
        let members = || members.into_iter().flatten();
        let is_missing =
            |node: &NodeId| *node != self.context.own_id && !self.links.contains_key(node);
        // Drop the retry state of replicas that are now linked or no longer members.
        self.dials.retain(|node, dial| {
            dial.is_in_progress || is_missing(node) && members().any(|member_id| member_id == node)
        });
        for node in members().filter(|node| is_missing(node)) {
            let dial = self.dials.entry(*node).or_insert_with(|| Dial {
                next_attempt_at: now,
                backoff: Backoff::default(),
                is_in_progress: false,
            });
            if dial.is_in_progress || dial.next_attempt_at > now {
                continue;
            }
            if let Some(member) = catalog.member(*node) {
                dial.is_in_progress = true;
                let task = dial_replica(self.context.clone(), member.clone(), dial.backoff.clone());
                self.tasks.spawn("catalog dial", task);
            }
        }
    }

    /// Schedules the next dial of a replica that was not reached.
    pub(super) fn dial_failed(&mut self, now: Time, node: NodeId) {
        if let Some(dial) = self.dials.get_mut(&node) {
            dial.is_in_progress = false;
            let pause = dial.backoff.next_wait().min(REDIAL_DELAY_MAX);
            dial.next_attempt_at = now + Span(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// Adds a link, unless the existing one is preferred.
    pub(super) fn insert(&mut self, now: Time, new_link: ReplicaLink) -> InsertResult {
        let node = new_link.node;
        if new_link.is_outgoing {
            self.dials.remove(&node);
        }
        // The preferred link is the link dialled by the replica with the lower node id.
        let is_preferred = |link: &ReplicaLink| link.is_outgoing == (self.context.own_id < node);
        let existing = self.links.get(&node);
        if let Some(existing) = existing
            && is_preferred(&existing.link)
            && !is_preferred(&new_link)
            && now.since(existing.connected_at) < SIMULTANEOUS_DIAL_WINDOW
        {
            new_link.link.close(CloseCode::Superseded);
            return InsertResult::Rejected;
        }
        match self.links.insert(node, ActiveLink { link: new_link, connected_at: now }) {
            Some(existing) => {
                existing.link.link.close(CloseCode::Superseded);
                InsertResult::Replaced
            }
            None => InsertResult::New,
        }
    }

    /// Reports each link's round-trip time to the replica's state machine.
    pub(super) fn measure(&self) -> Vec<ReplicaInput> {
        let measure =
            |(node, ActiveLink { link, .. }): (&NodeId, &ActiveLink)| ReplicaInput::LinkMeasured {
                node: *node,
                round_trip: Span::of(link.link.statistics().rtt),
            };
        self.links.iter().map(measure).collect()
    }

    /// Returns whether this is the current link to a replica.
    pub(super) fn is_current(&self, node: NodeId, link: ReplicaLinkId) -> bool {
        let active = self.links.get(&node);
        active.is_some_and(|active| active.link.link_id == link)
    }

    /// Removes a link. Returns `false` if it was not the current link to `node`.
    pub(super) fn remove(&mut self, node: NodeId, link: ReplicaLinkId) -> bool {
        self.is_current(node, link) && self.links.remove(&node).is_some()
    }

    /// Closes the link to `node`. A `ReplicaLinkLost` event follows.
    pub(super) fn close_link(&self, node: NodeId, code: CloseCode) {
        if let Some(active) = self.links.get(&node) {
            active.link.link.close(code);
        }
    }

    /// Queues a frame. If there is no link to `node`, drops the frame and relies on Raft to resend
    /// it.
    pub(super) fn send(&mut self, node: NodeId, frame: &Frame) {
        if let Some(active) = self.links.get(&node) {
            if active.link.outbox.push(frame).is_err() {
                active.link.link.close(CloseCode::Slow);
            }
            self.links_to_flush.insert(node);
        }
    }

    /// Wakes the writers of all links with new frames.
    pub(super) fn flush(&mut self) {
        for node in std::mem::take(&mut self.links_to_flush) {
            if let Some(active) = self.links.get(&node) {
                active.link.outbox.flush();
            }
        }
    }

    pub(super) fn close_all(&mut self) {
        for active in self.links.values() {
            active.link.outbox.close(CloseCode::Leaving);
        }
    }
}

/// Tries each of a replica's addresses, and serves the first working link until it closes.
async fn dial_replica(context: LinkContext, member: Member, backoff: Backoff) {
    let node = member.node;
    let mut connection = None;
    for address in
        muster_transport::catalog::tunnelled::resolve_member(&member, &context.credentials).await
    {
        let roles = [Role::Catalog];
        let dialled = backoff.dial(address, &context.credentials, LinkKind::Control, &roles);
        match dialled.await {
            Ok(link) if *link.peer() == member.peer => {
                if let Some(streams) = exchange_replica_hello(&context, &link, node).await {
                    connection = Some((link, streams));
                    break;
                }
                link.close(CloseCode::Done);
            }
            Ok(link) => {
                tracing::warn!(%address, peer = %link.peer(), wanted = %member.peer, "another replica replied at this address");
                link.close(CloseCode::Done);
            }
            Err(error) => tracing::debug!(%address, why = %error, "a replica cannot be reached"),
        }
    }
    match connection {
        Some((link, (send_stream, frames))) => {
            context.run_replica_link(node, link, send_stream, frames, true).await;
        }
        // Ignore a send error, which means that this replica has stopped.
        None => drop(context.events.send(CatalogLinkEvent::DialFailed { node }).await),
    }
}

/// Performs the dialer's side of the handshake.
async fn exchange_replica_hello(
    context: &LinkContext,
    link: &Link,
    node: NodeId,
) -> Option<(SendStream, FrameReader)> {
    let handshake = async {
        let (mut send_stream, mut frames) =
            exchange_hello(link, LinkSide::Dialer, &context.credentials).await.ok()?;
        send_hello(&mut send_stream, context.own_id, node).await?;
        match frames.next(Role::Catalog).await {
            Ok(Frame::ReplicaHello(replica)) if replica.from == node => Some((send_stream, frames)),
            Ok(_) | Err(_) => None,
        }
    };
    timeout(HELLO_TIMEOUT, handshake).await.ok().flatten()
}

async fn send_hello(send_stream: &mut SendStream, from: NodeId, to: NodeId) -> Option<()> {
    let mut bytes = Vec::new();
    Frame::from(ReplicaHello { from, to }).encode(&mut bytes);
    send_stream.write_all(&bytes).await.ok()
}

/// Accepts replicas and clients until the replica stops.
pub(super) async fn accept_links(context: LinkContext, mut listener: Listener) {
    let mut clients = Tasks::new();
    while let Some(link) = listener.accept().await {
        if link.kind() == LinkKind::Bulk {
            link.close(CloseCode::Protocol);
            continue;
        }
        clients.spawn("catalog link", context.clone().handle_incoming(link));
    }
}

impl LinkContext {
    /// Handles an incoming link. The first frame shows whether the peer is a replica or a client.
    async fn handle_incoming(self, link: Link) {
        let Ok((mut send_stream, mut frames)) =
            exchange_hello(&link, LinkSide::Listener, &self.credentials).await
        else {
            return;
        };
        let role = link.peer().role;
        let Ok(Ok(first)) = timeout(HELLO_TIMEOUT, frames.next(role)).await else {
            link.close(CloseCode::Protocol);
            return;
        };
        if let Frame::ReplicaHello(replica) = first {
            let hello_result = send_hello(&mut send_stream, self.own_id, replica.from).await;
            // Reject the link if `to` is not this node's id. The dialer is then looking for an
            // earlier replica that had this address and lost its disk.
            if hello_result.is_some() && replica.to == self.own_id {
                self.run_replica_link(replica.from, link, send_stream, frames, false).await;
            } else {
                timeout(CLOSE_TIMEOUT, link.closed()).await.ok();
            }
        } else {
            self.run_client_link(link, send_stream, frames, first).await;
        }
    }

    /// Serves a link to a replica until it closes.
    async fn run_replica_link(
        self,
        node: NodeId,
        link: Link,
        send_stream: SendStream,
        mut frames: FrameReader,
        is_outgoing: bool,
    ) {
        let link_id = ReplicaLinkId(next_link_number());
        let outbox = Arc::new(LinkOutbox::default());
        let mut tasks = Tasks::new();
        let writer = Arc::clone(&outbox);
        let writer_link = link.clone();
        tasks.spawn("catalog writer", async move {
            outbox::run_writer(&writer, send_stream, writer_link).await;
        });
        let new_link = ReplicaLink { node, link: link.clone(), link_id, outbox, is_outgoing };
        if self.events.send(CatalogLinkEvent::ReplicaLinked(Box::new(new_link))).await.is_err() {
            return;
        }
        while let Ok(frame) = frames.next(Role::Catalog).await {
            let Frame::RaftMessage(raft_frame) = frame else {
                break;
            };
            let message = raft_frame.message;
            let event = CatalogLinkEvent::RaftMessage { node, link: link_id, message };
            if self.events.send(event).await.is_err() {
                return;
            }
        }
        link.close(CloseCode::Done);
        let lost_event = CatalogLinkEvent::ReplicaLinkLost { node, link: link_id };
        self.events.send(lost_event).await.ok();
    }

    /// Serves a client's link until it closes.
    async fn run_client_link(
        self,
        link: Link,
        send_stream: SendStream,
        mut frames: FrameReader,
        first: Frame,
    ) {
        let client = ClientId(next_link_number());
        let outbox = Arc::new(LinkOutbox::default());
        let mut tasks = Tasks::new();
        let writer = Arc::clone(&outbox);
        let writer_link = link.clone();
        tasks.spawn("catalog writer", async move {
            outbox::run_writer(&writer, send_stream, writer_link).await;
        });
        let peer = link.peer().clone();
        let role = peer.role;
        // A foreman is not told, because it would repeat the notes of its masters.
        if role == Role::Master || role.is_person() {
            // Send the first report at once, so that it arrives before any response.
            let reported = report_refusals(&self.credentials, &outbox, &[]);
            tasks.spawn(
                "refusals",
                keep_reporting(Arc::clone(&self.credentials), Arc::clone(&outbox), reported),
            );
        }
        let linked_event = CatalogLinkEvent::ClientLinked {
            client,
            peer,
            address: link.remote_address(),
            outbox: Arc::clone(&outbox),
        };
        if self.events.send(linked_event).await.is_err() {
            return;
        }
        let mut next = Ok(first);
        while let Ok(frame) = next {
            let event = if let Frame::CatalogRequest(request) = frame {
                CatalogLinkEvent::ClientRequest { client, request }
            } else if let Frame::CatalogCancel(CatalogCancel { id: request }) = frame {
                CatalogLinkEvent::ClientCancel { client, request }
            } else {
                tracing::warn!(peer = %link.peer(), "closing a link: unexpected message");
                link.close(CloseCode::Protocol);
                break;
            };
            if self.events.send(event).await.is_err() {
                return;
            }
            next = frames.next(role).await;
        }
        self.events.send(CatalogLinkEvent::ClientLinkLost { client }).await.ok();
        outbox.close_after_peer(&link).await;
    }
}

/// Reports this replica's refusals to a client at each tick. `reported` is the last report.
async fn keep_reporting(
    credentials: Arc<Credentials>,
    outbox: Arc<LinkOutbox>,
    mut reported: Vec<NoteKind>,
) {
    loop {
        next_tick().await;
        reported = report_refusals(&credentials, &outbox, &reported);
    }
}

/// Tells a client which peers this replica has refused because of their release, and returns the
/// report. Sends nothing if both this report and the `previous` report are empty.
fn report_refusals(
    credentials: &Credentials,
    outbox: &LinkOutbox,
    previous: &[NoteKind],
) -> Vec<NoteKind> {
    let report = refusal_notes(credentials);
    if !report.is_empty() || !previous.is_empty() {
        let notes = report.iter().cloned().map(Into::into).collect();
        // The next response closes the link if the outbox is full.
        outbox.push(&StatusReply { notes, ..StatusReply::default() }.into()).ok();
        outbox.flush();
    }
    report
}

fn next_link_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Two links between the same replicas that open within this time count as simultaneous dials.
const SIMULTANEOUS_DIAL_WINDOW: Span = Span::secs(2);
/// The time limit for the first frame.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum delay between dials. It is short so that a restarted replica can vote soon and writes
/// resume within 5 s (guarantee C2).
const REDIAL_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long a peer gets to close a link itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
