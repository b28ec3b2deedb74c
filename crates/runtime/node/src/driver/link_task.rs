//! Async tasks that accept links and serve them.
//!
//! A peer has a control connection, whose frames go to the event loop, and a bulk connection for
//! file contents.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use muster_host::tasks::Tasks;
use muster_proto::machine::{FetchResult, Relation};
use muster_proto::wire::{CloseCode, Frame};
use muster_proto::{Digest, LinkId, Peer, Role};
use muster_transfer::fetch_queue::FetchBatch;
use muster_transfer::serve::serve;
use muster_transfer::{ConnectionPool, StoreHandle, parallel};
use muster_transport::Backoff;
use muster_transport::endpoint::{CloseReason, Link, LinkKind, LinkRate};
use muster_transport::frames::{FrameError, FrameReader, HelloError, LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::outbox::{self, LinkOutbox};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::admission;
use super::child_links::ChildLinks;
use super::link_table::NewLink;
use super::linked_masters::LinkedMasters;
use super::{Acceptor, AddressBook, Parent};

/// An event that a link or a transfer reports to the event loop.
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// A link is open.
    Up(Box<NewLink>),
    Frame {
        link: LinkId,
        frame: Frame,
    },
    /// A link has closed. No later event carries its id.
    Down {
        link: LinkId,
    },
    /// A parent reports that another process is connected under this process's name.
    NameTaken,
    /// Split brain: a second master runs with a copy of this master's state. The peer is the
    /// foreman that reported it.
    OtherCopy(Peer),
    /// The fetches of some files have ended apart from the rest of their transfer.
    FetchedApart {
        link: LinkId,
        digests: Vec<Digest>,
        result: FetchResult,
    },
    /// A transfer has ended.
    Fetched {
        /// The requested files.
        batch: FetchBatch,
        /// The result for each file of `batch`, in order.
        results: Vec<FetchResult>,
    },
}

/// State shared by all link tasks.
#[derive(Clone, Debug)]
pub(super) struct LinkContext {
    pub(super) events: mpsc::Sender<LinkEvent>,
    pub(super) connections: Arc<ConnectionPool>,
    pub(super) children: ChildLinks,
    pub(super) masters: LinkedMasters,
    pub(super) addresses: AddressBook,
    /// Receives replication links, over which standbys and backups copy the master's state.
    pub(super) copies: Option<super::Copies>,
    pub(super) store: StoreHandle,
    pub(super) credentials: Arc<Credentials>,
    pub(super) next_link_id: Arc<AtomicU32>,
    /// Rate limit for file contents on links to other sites.
    pub(super) bulk_rate: Option<LinkRate>,
    pub(super) is_journal_full: watch::Receiver<bool>,
    /// Whether the process is shutting down.
    pub(super) shutting_down: watch::Receiver<bool>,
    /// Each open control link holds a receiver, so that a shutdown can wait for the last link.
    pub(super) open_links: watch::Sender<()>,
}

/// Accepts connections until the process shuts down, and starts a task for each.
pub(super) async fn accept_links(mut context: LinkContext, mut acceptor: Acceptor) {
    let mut control_tasks = Tasks::new();
    let mut bulk_tasks = Tasks::new();
    loop {
        let link = tokio::select! {
            link = acceptor.listener.accept() => link,
            _ = context.shutting_down.wait_for(|is_set| *is_set) => None,
        };
        let Some(link) = link else { break };
        let Some(link) = admission::admit(link, &context, acceptor.owner.as_deref()) else {
            continue;
        };
        let role = link.peer().role;
        let relation = acceptor.relations.iter().find(|(allowed, _)| *allowed == role);
        match (link.kind(), relation) {
            (LinkKind::Copies, _) => context.forward_replication_link(link),
            (_, None) => link.close(CloseCode::WrongRole),
            (LinkKind::Control, Some((_, relation))) => {
                let context = context.clone();
                let relation = *relation;
                control_tasks.spawn("link", async move {
                    let peer = link.peer().clone();
                    if let Err(error) =
                        context.run_control_link(link, LinkSide::Listener, relation, None).await
                        && !matches!(error, HelloError::Version(_))
                    {
                        tracing::warn!(
                            %peer,
                            why = %error,
                            "a connection was closed before its first message"
                        );
                    }
                });
            }
            // The listener itself serves certificate links.
            (LinkKind::Certificates, Some(_)) => link.close(CloseCode::Protocol),
            (LinkKind::Bulk, Some(_)) => {
                bulk_tasks.spawn(
                    "bulk connection",
                    context.clone().run_bulk_link(link, LinkSide::Listener),
                );
            }
        }
    }
    // Wait for open links to send their last frames. Connections still waiting for a `Hello` are
    // aborted after a timeout.
    context.open_links.closed().await;
    timeout(CLOSE_TIMEOUT, control_tasks.join()).await.ok();
    let close_timeout = if acceptor.listener.local_address().ip().is_loopback() {
        LOOPBACK_CLOSE_TIMEOUT
    } else {
        LISTENER_CLOSE_TIMEOUT
    };
    timeout(close_timeout, acceptor.listener.close(CloseCode::Leaving)).await.ok();
}

/// Runs a link's writer. During shutdown, closes the link if the peer stops receiving.
async fn write_until_exit(
    outbox: Arc<LinkOutbox>,
    stream: quinn::SendStream,
    link: Link,
    mut shutting_down: watch::Receiver<bool>,
) {
    let stalled = async {
        drop(shutting_down.wait_for(|is_set| *is_set).await);
        link.wait_until_stalled(outbox::EXIT_STALL_TIMEOUT).await;
    };
    tokio::select! {
        () = outbox::run_writer(&outbox, stream, link.clone()) => {}
        () = stalled => link.close(CloseCode::Leaving),
    }
}

impl LinkContext {
    /// Starts the tasks that dial parents and accept connections.
    pub(super) fn start(&self, parents: super::Parents, acceptor: Option<Acceptor>) -> Tasks {
        let mut tasks = Tasks::new();
        tasks.spawn("parents", super::reconnect::maintain_parents(self.clone(), parents));
        if let Some(acceptor) = acceptor {
            tasks.spawn("acceptor", accept_links(self.clone(), acceptor));
        }
        tasks
    }

    fn forward_replication_link(&self, link: Link) {
        match self.copies.as_ref().map(|copies| copies.links.try_reserve()) {
            Some(Ok(permit)) => permit.send(link),
            Some(Err(_)) => link.close(CloseCode::Full),
            None => link.close(CloseCode::WrongRole),
        }
    }

    /// Runs a control connection from the handshake until it closes. For a link that this process
    /// dialled, `parent` gives the parent and the dialled address.
    pub(super) async fn run_control_link(
        &self,
        link: Link,
        side: LinkSide,
        relation: Relation,
        parent: Option<(&Parent, SocketAddr)>,
    ) -> Result<(), HelloError> {
        let peer = link.peer().clone();
        let _guard = match relation {
            Relation::Child => match self.children.admit(&link).await {
                Some(guard) => Some(guard),
                None => {
                    link.close(CloseCode::NameTaken);
                    return Err(link.closed().await.into());
                }
            },
            Relation::Parent | Relation::User => None,
        };
        let handshake = exchange_hello(&link, side, &self.credentials).await;
        if let Err(HelloError::Ended(CloseReason::Closed(CloseCode::NameTaken))) = &handshake
            && self.credentials.peer().role == Role::Worker
        {
            // Ignore the error, which means that the process is already shutting down.
            self.events.send(LinkEvent::NameTaken).await.ok();
        }
        let (send_stream, frames) = handshake?;
        let _open_link = self.open_links.subscribe();
        let id = LinkId(self.next_link_id.fetch_add(1, Ordering::Relaxed));
        let outbox = Arc::new(LinkOutbox::default());
        let new_link = NewLink { id, link: link.clone(), relation, outbox: Arc::clone(&outbox) };
        if self.events.send(LinkEvent::Up(Box::new(new_link))).await.is_err() {
            return Ok(());
        }
        let mut tasks = Tasks::new();
        let shutting_down = self.shutting_down.clone();
        tasks.spawn(
            "link writer",
            write_until_exit(Arc::clone(&outbox), send_stream, link.clone(), shutting_down),
        );
        tokio::select! {
            () = self.read_frames(id, frames, &link, relation) => {}
            () = self.addresses.send_updates(&link, &outbox), if side == LinkSide::Listener => {}
            () = self.maintain_bulk_connection(&link, parent) => {}
        }
        if self.events.send(LinkEvent::Down { link: id }).await.is_err() {
            return Ok(());
        }
        let reason = outbox.close_after_peer(&link).await;
        self.report_close(&peer, relation, &reason).await;
        if side == LinkSide::Dialer && *self.shutting_down.borrow() {
            timeout(CLOSE_TIMEOUT, link.finish(CloseCode::Leaving)).await.ok();
        }
        Ok(())
    }

    /// Logs why a link has ended, and tells the event loop if a foreman has refused this process.
    async fn report_close(&self, peer: &Peer, relation: Relation, reason: &CloseReason) {
        if relation == Relation::User {
            return tracing::debug!(%peer, why = %reason, "user link closed");
        }
        tracing::info!(%peer, why = %reason, "link closed");
        if *reason != CloseReason::Closed(CloseCode::OtherCopy) {
            return;
        }
        // The peer says that another master runs with a copy of this master's state. A master stops
        // if a foreman says so. Other peers are not trusted to stop it, so only log an error.
        if (self.credentials.peer().role, peer.role) == (Role::Master, Role::Foreman) {
            self.events.send(LinkEvent::OtherCopy(peer.clone())).await.ok();
        } else {
            tracing::error!(
                %peer,
                "refused: another master runs with a copy of the state, or has taken over. Stop \
                 one of the two masters, or start this master with --take-over"
            );
        }
    }

    /// Reports the peer's frames until the stream ends or the peer violates the protocol.
    async fn read_frames(
        &self,
        id: LinkId,
        mut frames: FrameReader,
        link: &Link,
        relation: Relation,
    ) {
        let peer = link.peer();
        loop {
            match frames.next(peer.role).await {
                Ok(Frame::Hello(_)) => {
                    tracing::warn!(%peer, "closing a link: repeated Hello");
                    link.close(CloseCode::Protocol);
                    return;
                }
                Ok(Frame::Addresses(addresses)) if relation == Relation::Parent => {
                    self.addresses.learn(&addresses, &self.credentials);
                }
                Ok(mut frame) => {
                    if peer.role == Role::Master {
                        admission::record_master_operator(&mut frame, link);
                    }
                    if let (Frame::MasterProcess(process), Role::Master) = (&frame, peer.role) {
                        self.masters.record_process(link, *process);
                    }
                    // Apply back-pressure: results and submissions wait while the journal is full.
                    if matches!(frame, Frame::Reports(_) | Frame::Submit(_))
                        && *self.is_journal_full.borrow()
                    {
                        let mut is_full = self.is_journal_full.clone();
                        tokio::select! {
                            _ = is_full.wait_for(|is_full| !is_full) => {}
                            _ = link.closed() => return,
                        }
                    }
                    if self.events.send(LinkEvent::Frame { link: id, frame }).await.is_err() {
                        return;
                    }
                }
                Err(FrameError::Closed) => return,
                Err(error @ (FrameError::Wire(_) | FrameError::Denied { .. })) => {
                    tracing::warn!(%peer, why = %error, "closing a link");
                    link.close(CloseCode::Protocol);
                    return;
                }
            }
        }
    }

    /// Maintains a bulk connection alongside a link that this process dialled. For an accepted
    /// link, it waits forever.
    async fn maintain_bulk_connection(
        &self,
        control: &Link,
        parent: Option<(&Parent, SocketAddr)>,
    ) {
        let Some((parent, address)) = parent else {
            return std::future::pending().await;
        };
        let mut backoff = Backoff::default();
        loop {
            // Box both large futures. Otherwise they would enlarge the task of every accepted link,
            // which never runs them.
            match Box::pin(backoff.dial(address, &self.credentials, LinkKind::Bulk, &parent.roles))
                .await
            {
                Ok(link) if link.peer() == control.peer() => {
                    Box::pin(self.clone().run_bulk_link(link, LinkSide::Dialer)).await;
                    backoff = Backoff::default();
                }
                Ok(link) => link.close(CloseCode::Done),
                Err(error) => {
                    tracing::debug!(peer = %control.peer(), why = %error, "no bulk connection yet")
                }
            }
            sleep(backoff.next_wait()).await;
        }
    }

    /// Serves a bulk connection until it closes.
    async fn run_bulk_link(self, link: Link, side: LinkSide) {
        if link.is_parallel() {
            return Box::pin(parallel::accept(link, &self.connections, self.store)).await;
        }
        let link = match self.bulk_rate.filter(|_| self.is_rate_limited(&link)) {
            Some(bulk_rate) => link.with_rate_limit(bulk_rate),
            None => link,
        };
        let _guard = match link.peer().role {
            // Keep user connections out of the pool: nothing is fetched from users, and one user
            // may have several commands connected at once.
            Role::User | Role::Submitter | Role::Observer => None,
            Role::Master | Role::Foreman | Role::Worker | Role::Catalog => {
                Some(self.connections.insert(link.clone()))
            }
        };
        // Parallel connections are extra bulk connections to the same peer. Only the dialling side
        // opens them.
        let add_connections =
            async { parallel::maintain(&link, &self.credentials, &self.store).await };
        tokio::select! {
            () = serve(link.clone(), self.connections, self.store.clone()) => {}
            () = add_connections, if matches!(side, LinkSide::Dialer) => {}
            () = link.close_when_revoked() => {}
        }
    }

    /// Returns whether this process limits the rate of a link. It never limits a user's link, and a
    /// foreman does not limit the links to its workers.
    fn is_rate_limited(&self, link: &Link) -> bool {
        match (self.credentials.peer().role, link.peer().role) {
            (_, Role::User | Role::Submitter | Role::Observer) | (Role::Foreman, Role::Worker) => {
                false
            }
            (_, Role::Master | Role::Foreman | Role::Worker | Role::Catalog) => true,
        }
    }
}

/// How long a shutdown waits for link tasks that have no frames left to send.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(600);
/// How long to wait for all peers to learn that the listener has closed, after which its address is
/// free again.
const LISTENER_CLOSE_TIMEOUT: Duration = Duration::from_millis(900);
/// The listener's close timeout on loopback, where no packet needs to be retransmitted.
const LOOPBACK_CLOSE_TIMEOUT: Duration = Duration::from_millis(20);
