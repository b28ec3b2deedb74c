//! A replica's links: to other replicas, in both directions, and from clients.
//!
//! If two replicas have dialled each other, one link stays: the one dialled by the replica with the
//! lower number. If the other link is much younger, it replaces the older one, which its dialer
//! must have lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_catalog::{CatalogReplica, ReplicaInput};
use muster_proto::catalog::raft::Message;
use muster_proto::catalog::{Member, NodeId};
use muster_proto::wire::{
    CatalogCancel, CatalogRequest, CloseCode, Frame, ReplicaHello, TENTH_VERSION,
};
use muster_proto::{Peer, Role, Span, Time};
use muster_transport::Backoff;
use muster_transport::endpoint::{Link, LinkKind, Listener};
use muster_transport::frames::{FrameReader, LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::outbox::{self, LinkOutbox};
use muster_transport::tasks::Tasks;
use quinn::SendStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The number of a client's link, unique in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientId(u64);

/// The number of a link to a replica, unique in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaLinkId(u64);

#[derive(Debug)]
pub(super) enum CatalogLinkEvent {
    /// A link to a replica is up.
    ReplicaLinked(Box<ReplicaLink>),
    /// A replica has sent a message.
    RaftMessage {
        node: NodeId,
        link: ReplicaLinkId,
        message: Message,
    },
    /// A link to a replica is lost.
    ReplicaLinkLost {
        node: NodeId,
        link: ReplicaLinkId,
    },
    /// A replica could not be dialled.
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
    number: ReplicaLinkId,
    outbox: Arc<LinkOutbox>,
    is_dialled: bool,
}

/// The data shared by all link tasks.
#[derive(Clone, Debug)]
pub(super) struct LinkContext {
    pub(super) events: mpsc::Sender<CatalogLinkEvent>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) own_id: NodeId,
}

/// The result of a new link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InsertResult {
    /// There was no link to this replica.
    New,
    /// The new link replaced an older link.
    Replaced,
    /// The new link was closed in favour of the existing link.
    Rejected,
}

/// The links to other replicas, and the dials of missing ones.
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
    since: Time,
}

/// The repeated dials of a replica that is not linked.
#[derive(Debug)]
struct Dial {
    at: Time,
    backoff: Backoff,
    is_busy: bool,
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
        let waiting = self.dials.values().filter(|dial| !dial.is_busy);
        waiting.map(|dial| dial.at).min()
    }

    /// Dials the members that are not linked, each with back-off.
    pub(super) fn dial_missing(&mut self, now: Time, catalog: &CatalogReplica) {
        let membership = catalog.membership();
        let wanted = [
            &membership.voters,
            &membership.outgoing,
            &membership.learners,
        ];
        let wanted = || wanted.into_iter().flatten();
        let is_missing =
            |node: &NodeId| *node != self.context.own_id && !self.links.contains_key(node);
        self.dials
            .retain(|node, dial| dial.is_busy || is_missing(node) && wanted().any(|w| w == node));
        for node in wanted().filter(|node| is_missing(node)) {
            let dial = self.dials.entry(*node).or_insert_with(|| Dial {
                at: now,
                backoff: Backoff::default(),
                is_busy: false,
            });
            if dial.is_busy || dial.at > now {
                continue;
            }
            if let Some(member) = catalog.member(*node) {
                dial.is_busy = true;
                let task = dial_replica(self.context.clone(), member.clone(), dial.backoff.clone());
                self.tasks.spawn("catalog dial", task);
            }
        }
    }

    /// Schedules the next dial of a replica that was not reached.
    pub(super) fn dial_failed(&mut self, now: Time, node: NodeId) {
        if let Some(dial) = self.dials.get_mut(&node) {
            dial.is_busy = false;
            let pause = dial.backoff.next_wait().min(PAUSE_MAX);
            dial.at = now + Span(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX));
        }
    }

    /// Adds a link, unless the existing one is preferred.
    pub(super) fn insert(&mut self, now: Time, link_in: ReplicaLink) -> InsertResult {
        let node = link_in.node;
        if link_in.is_dialled {
            self.dials.remove(&node);
        }
        let is_preferred =
            |link_in: &ReplicaLink| link_in.is_dialled == (self.context.own_id < node);
        let older = self.links.get(&node);
        if let Some(older) = older
            && is_preferred(&older.link)
            && !is_preferred(&link_in)
            && now.since(older.since) < CROSSED_DIALS_WITHIN
        {
            link_in.link.close(CloseCode::Superseded);
            return InsertResult::Rejected;
        }
        let since = now;
        match self.links.insert(
            node,
            ActiveLink {
                link: link_in,
                since,
            },
        ) {
            Some(older) => {
                older.link.link.close(CloseCode::Superseded);
                InsertResult::Replaced
            }
            None => InsertResult::New,
        }
    }

    /// Returns the properties of all links, for the state machine.
    pub(super) fn measure(&self) -> Vec<ReplicaInput> {
        let measure =
            |(node, ActiveLink { link, .. }): (&NodeId, &ActiveLink)| ReplicaInput::LinkMeasured {
                node: *node,
                round_trip: super::connection::to_span(link.link.statistics().rtt),
                takes_forwarded: link.outbox.version() >= TENTH_VERSION,
            };
        self.links.iter().map(measure).collect()
    }

    /// Returns whether this is the current link to a replica.
    pub(super) fn is_current(&self, node: NodeId, link: ReplicaLinkId) -> bool {
        let linked = self.links.get(&node);
        linked.is_some_and(|linked| linked.link.number == link)
    }

    /// Removes a link; false if it was not the current one.
    pub(super) fn remove(&mut self, node: NodeId, link: ReplicaLinkId) -> bool {
        self.is_current(node, link) && self.links.remove(&node).is_some()
    }

    /// Closes a link. A link event reports its end.
    pub(super) fn close_link(&self, node: NodeId, code: CloseCode) {
        if let Some(linked) = self.links.get(&node) {
            linked.link.link.close(code);
        }
    }

    /// Queues a frame. Frames to a replica without a link are dropped; Raft repeats them.
    pub(super) fn send(&mut self, node: NodeId, frame: &Frame) {
        if let Some(linked) = self.links.get(&node) {
            if linked.link.outbox.push(frame).is_err() {
                linked.link.link.close(CloseCode::Slow);
            }
            self.links_to_flush.insert(node);
        }
    }

    /// Wakes the writers of all links with new frames.
    pub(super) fn flush(&mut self) {
        for node in std::mem::take(&mut self.links_to_flush) {
            if let Some(linked) = self.links.get(&node) {
                linked.link.outbox.flush();
            }
        }
    }

    pub(super) fn close_all(&mut self) {
        for linked in self.links.values() {
            linked.link.outbox.close(CloseCode::Leaving);
        }
    }
}

/// Dials a replica at each of its addresses, and serves the link until its end.
async fn dial_replica(context: LinkContext, member: Member, backoff: Backoff) {
    let node = member.node;
    let mut reached = None;
    for address in super::tunnelled::resolve_member(&member, &context.credentials).await {
        let roles = [Role::Catalog];
        let dialled = backoff.dial(address, &context.credentials, LinkKind::Control, &roles);
        match dialled.await {
            Ok(link) if *link.peer() == member.peer => {
                if let Some(streams) = exchange_replica_hello(&context, &link, node).await {
                    reached = Some((link, streams));
                    break;
                }
                link.close(CloseCode::Done);
            }
            Ok(link) => {
                tracing::warn!(%address, peer = %link.peer(), wanted = %member.peer, "another replica replied at this address");
                link.close(CloseCode::Done);
            }
            Err(why) => tracing::debug!(%address, %why, "a replica cannot be reached"),
        }
    }
    match reached {
        Some((link, (sending, frames))) => {
            context
                .run_replica_link(node, link, sending, frames, true)
                .await;
        }
        // The receiver is gone if the replica has stopped.
        None => drop(
            context
                .events
                .send(CatalogLinkEvent::DialFailed { node })
                .await,
        ),
    }
}

/// Exchanges the first frames as dialer.
async fn exchange_replica_hello(
    context: &LinkContext,
    link: &Link,
    node: NodeId,
) -> Option<(SendStream, FrameReader)> {
    let greeted = async {
        let (mut sending, mut frames) = exchange_hello(link, LinkSide::Dialer).await.ok()?;
        send_hello(&mut sending, context.own_id, node).await?;
        match frames.next(Role::Catalog).await {
            Ok(Frame::ReplicaHello(replica)) if replica.from == node => Some((sending, frames)),
            Ok(_) | Err(_) => None,
        }
    };
    timeout(HELLO_TIMEOUT, greeted).await.ok().flatten()
}

async fn send_hello(sending: &mut SendStream, from: NodeId, to: NodeId) -> Option<()> {
    let mut bytes = Vec::new();
    Frame::from(ReplicaHello { from, to }).encode(&mut bytes);
    sending.write_all(&bytes).await.ok()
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
    /// Handles an incoming link. The first frame tells replicas from clients.
    async fn handle_incoming(self, link: Link) {
        let Ok((mut sending, mut frames)) = exchange_hello(&link, LinkSide::Listener).await else {
            return;
        };
        let role = link.peer().role;
        let Ok(Ok(first)) = timeout(HELLO_TIMEOUT, frames.next(role)).await else {
            link.close(CloseCode::Protocol);
            return;
        };
        if let Frame::ReplicaHello(replica) = first {
            let said = send_hello(&mut sending, self.own_id, replica.from).await;
            // If `to` differs, the dialer expects an earlier replica whose disk was lost.
            if said.is_some() && replica.to == self.own_id {
                self.run_replica_link(replica.from, link, sending, frames, false)
                    .await;
            } else {
                timeout(CLOSE_TIMEOUT, link.closed()).await.ok();
            }
        } else {
            self.run_client_link(link, sending, frames, first).await;
        }
    }

    /// Serves the link to a replica until its end.
    async fn run_replica_link(
        self,
        node: NodeId,
        link: Link,
        sending: SendStream,
        mut frames: FrameReader,
        is_dialled: bool,
    ) {
        let number = ReplicaLinkId(next_link_number());
        let outbox = Arc::new(LinkOutbox::new(frames.version()));
        let mut tasks = Tasks::new();
        let (writer, writing) = (Arc::clone(&outbox), link.clone());
        tasks.spawn("catalog writer", async move {
            outbox::run_writer(&writer, sending, writing).await;
        });
        let link_in = ReplicaLink {
            node,
            link: link.clone(),
            number,
            outbox,
            is_dialled,
        };
        if self
            .events
            .send(CatalogLinkEvent::ReplicaLinked(Box::new(link_in)))
            .await
            .is_err()
        {
            return;
        }
        while let Ok(frame) = frames.next(Role::Catalog).await {
            let Frame::RaftMessage(said) = frame else {
                break;
            };
            let message = said.message;
            let event = CatalogLinkEvent::RaftMessage {
                node,
                link: number,
                message,
            };
            if self.events.send(event).await.is_err() {
                return;
            }
        }
        link.close(CloseCode::Done);
        let gone = CatalogLinkEvent::ReplicaLinkLost { node, link: number };
        self.events.send(gone).await.ok();
    }

    /// Serves the link of a client until its end.
    async fn run_client_link(
        self,
        link: Link,
        sending: SendStream,
        mut frames: FrameReader,
        first: Frame,
    ) {
        let client = ClientId(next_link_number());
        let outbox = Arc::new(LinkOutbox::new(frames.version()));
        let mut tasks = Tasks::new();
        let (writer, writing) = (Arc::clone(&outbox), link.clone());
        tasks.spawn("catalog writer", async move {
            outbox::run_writer(&writer, sending, writing).await;
        });
        let peer = link.peer().clone();
        let role = peer.role;
        let came = CatalogLinkEvent::ClientLinked {
            client,
            peer,
            address: link.remote_address(),
            outbox: Arc::clone(&outbox),
        };
        if self.events.send(came).await.is_err() {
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
        self.events
            .send(CatalogLinkEvent::ClientLinkLost { client })
            .await
            .ok();
        outbox.close_after_peer(&link).await;
    }
}

/// Returns the next link number of this process.
fn next_link_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Two links between the same replicas within this time are crossed dials.
const CROSSED_DIALS_WITHIN: Span = Span::secs(2);
/// The time limit for the first frame.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause between dials: a returning replica must vote soon (C2).
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a peer gets to close a link itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
