//! The event loop that performs the IO for one catalog replica's state machine.
//!
//! Each iteration of the loop is called a turn. A turn passes a bounded number of queued inputs to
//! the state machine, followed by a tick, and performs the resulting outputs. The turn then writes
//! one batch to the journal and flushes each link that has new frames. A turn does not wait for the
//! disk, except while the journal is compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use muster_catalog::{
    CatalogReplica, HaltReason, IncomingRequest, ReplicaInput, ReplicaOutput, RequestId,
};
use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_proto::catalog::raft::Message;
use muster_proto::catalog::{Freshness, NodeId, RequestError, Response};
use muster_proto::limits::INPUTS_PER_TURN_MAX;
use muster_proto::machine::{Gate, Machine as _, Record as _};
use muster_proto::wire::{
    Addresses, CatalogOperation, CatalogRequest, CatalogResponse, CloseCode, Frame, RaftMessage,
};
use muster_proto::{Lsn, Peer, Span, Time};
use muster_transport::endpoint::Listener;
use muster_transport::identity::Credentials;
use muster_transport::outbox::LinkOutbox;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::links::{self, CatalogLinkEvent, ClientId, LinkContext, ReplicaLink, ReplicaLinks};
use crate::driver::journal_writer::JournalWriter;
use crate::driver::pending_effects::PendingEffects;
use crate::driver::{DriverError, JournalBackend, JournalLost};

/// Everything that a replica needs to run, apart from its state machine.
pub struct ReplicaResources {
    /// The clock for the inputs' time stamps.
    pub clock: Clock,
    /// The identity of this process.
    pub credentials: Arc<Credentials>,
    /// The journal, and the number of its next record.
    pub journal: (Box<dyn JournalBackend>, Lsn),
    /// The endpoint for replicas and clients.
    pub listener: Listener,
    /// Requests from within this process.
    pub local_requests: mpsc::Receiver<LocalReplicaRequest>,
    /// The replica stops when this future is ready.
    pub stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// A request from within this process.
#[derive(Debug)]
pub struct LocalReplicaRequest {
    /// How long the caller waits for the response.
    pub timeout: Span,
    pub operation: CatalogOperation,
    pub response: oneshot::Sender<Response>,
}

/// Runs `catalog` until `stop` is ready or the state machine halts. Returns the reason if it
/// halted.
///
/// # Errors
/// Fails if no thread can be started for the journal, or the journal has failed.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub async fn run_replica(
    catalog: CatalogReplica,
    resources: ReplicaResources,
) -> Result<Option<HaltReason>, DriverError> {
    Replica::start(catalog, resources)?.run().await
}

/// A replica with its links, clients and journal.
struct Replica {
    catalog: CatalogReplica,
    clock: Clock,
    peer: Peer,
    journal: JournalWriter,
    /// A reusable buffer for the state machine's outputs.
    out: Vec<ReplicaOutput>,
    /// Raft messages and their recipients, held back until their journal records are durable.
    awaiting_durability: PendingEffects<(NodeId, Message)>,
    replica_links: ReplicaLinks,
    clients: BTreeMap<ClientId, ClientState>,
    reply_targets: BTreeMap<RequestId, ReplyTarget>,
    next_request: u64,
    /// Clients that got responses in this turn.
    clients_to_flush: BTreeSet<ClientId>,
    link_events: mpsc::Receiver<CatalogLinkEvent>,
    local_requests: mpsc::Receiver<LocalReplicaRequest>,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// When round-trip times were last reported to the state machine.
    measured_at: Time,
    wants_compaction: bool,
    halt_reason: Option<HaltReason>,
    is_stopping: bool,
    tasks: Tasks,
}

/// A connected client.
struct ClientState {
    peer: Peer,
    outbox: Arc<LinkOutbox>,
    /// Pending requests, keyed by the client's request numbers.
    requests: BTreeMap<u64, RequestId>,
}

/// Where to send the response to a request.
enum ReplyTarget {
    /// A connected client, and that client's own number for the request.
    Client(ClientId, u64),
    Local(oneshot::Sender<Response>),
}

/// The reason why the driver woke up.
enum ReplicaWake {
    Link(Box<CatalogLinkEvent>),
    LocalRequest(Box<LocalReplicaRequest>),
    Journal,
    Deadline,
    Stop,
}

impl Replica {
    fn start(catalog: CatalogReplica, resources: ReplicaResources) -> Result<Replica, DriverError> {
        let (log, next) = resources.journal;
        let (sender, receiver) = mpsc::channel(INPUTS_PER_TURN_MAX);
        let context = LinkContext {
            events: sender,
            credentials: Arc::clone(&resources.credentials),
            own_id: catalog.id(),
        };
        let mut tasks = Tasks::new();
        tasks.spawn("catalog listener", links::accept_links(context.clone(), resources.listener));
        Ok(Replica {
            journal: JournalWriter::start(log, next, None).map_err(DriverError::Thread)?,
            catalog,
            clock: resources.clock,
            peer: resources.credentials.peer().clone(),
            out: Vec::new(),
            awaiting_durability: PendingEffects::default(),
            replica_links: ReplicaLinks::new(context),
            clients: BTreeMap::new(),
            reply_targets: BTreeMap::new(),
            next_request: 1,
            clients_to_flush: BTreeSet::new(),
            link_events: receiver,
            local_requests: resources.local_requests,
            stop: resources.stop,
            measured_at: Time(0),
            wants_compaction: false,
            halt_reason: None,
            is_stopping: false,
            tasks,
        })
    }

    async fn run(mut self) -> Result<Option<HaltReason>, DriverError> {
        self.end_turn()?;
        while self.halt_reason.is_none() && !self.is_stopping {
            let wake = self.next_wake().await?;
            self.handle_wake(wake);
            self.handle_queued();
            self.end_turn()?;
            self.compact().await?;
        }
        self.shut_down().await;
        Ok(self.halt_reason)
    }

    /// Waits for the next input; every branch is cancel safe.
    async fn next_wake(&mut self) -> Result<ReplicaWake, JournalLost> {
        let raft_deadline = self.catalog.deadline().map(|deadline| deadline.at);
        let wake_at = raft_deadline.into_iter().chain(self.replica_links.deadline()).min();
        let sleep_time =
            wake_at.map_or(SLEEP_MAX, |wake_at| self.clock.until(wake_at).min(SLEEP_MAX));
        let is_full = self.journal.is_full();
        Ok(tokio::select! {
            changed = self.journal.changed() => {
                changed?;
                ReplicaWake::Journal
            }
            Some(event) = self.link_events.recv(), if !is_full => ReplicaWake::Link(Box::new(event)),
            Some(local) = self.local_requests.recv(), if !is_full => ReplicaWake::LocalRequest(Box::new(local)),
            () = &mut self.stop => ReplicaWake::Stop,
            () = sleep(sleep_time) => ReplicaWake::Deadline,
        })
    }

    fn handle_wake(&mut self, wake: ReplicaWake) {
        match wake {
            ReplicaWake::Link(event) => self.handle_link_event(*event),
            ReplicaWake::LocalRequest(local) => {
                let peer = self.peer.clone();
                let reply_to = ReplyTarget::Local(local.response);
                self.start_request(reply_to, peer, local.timeout, local.operation);
            }
            ReplicaWake::Journal => self.handle_journal_progress(),
            ReplicaWake::Deadline => {}
            ReplicaWake::Stop => self.is_stopping = true,
        }
    }

    fn handle_queued(&mut self) {
        for _ in 0..INPUTS_PER_TURN_MAX {
            if self.journal.is_full() {
                return;
            }
            match self.link_events.try_recv() {
                Ok(event) => self.handle_link_event(event),
                Err(_) => return,
            }
        }
    }

    /// Ends a turn: ticks the state machine if its deadline has passed, flushes the journal and the
    /// links, and dials disconnected replicas.
    fn end_turn(&mut self) -> Result<(), JournalLost> {
        let now = self.clock.now();
        if now.since(self.measured_at) >= MEASURE_INTERVAL {
            self.measure_links();
        }
        if self.catalog.deadline().is_some_and(|deadline| deadline.at <= now) {
            self.handle_input(ReplicaInput::Tick);
        }
        self.journal.flush()?;
        for client in std::mem::take(&mut self.clients_to_flush) {
            if let Some(client) = self.clients.get(&client) {
                client.outbox.flush();
            }
        }
        self.replica_links.flush();
        self.replica_links.dial_missing(now, &self.catalog);
        Ok(())
    }

    fn handle_input(&mut self, input: ReplicaInput) {
        let mut out = std::mem::take(&mut self.out);
        self.catalog.handle(self.clock.now(), input, &mut out);
        for output in out.drain(..) {
            self.perform(output);
        }
        self.out = out;
    }

    fn perform(&mut self, output: ReplicaOutput) {
        match output {
            ReplicaOutput::Record(event) => self.journal.record(&event),
            ReplicaOutput::Send { node, message, gate } => match gate {
                Gate::Durable(lsn) if lsn > self.journal.durable() => {
                    self.awaiting_durability.push(lsn, (node, message));
                }
                Gate::Durable(_) | Gate::Now => self.send_message(node, message),
            },
            ReplicaOutput::Respond { request, response } => self.respond(request, response),
            ReplicaOutput::Close { node } => {
                self.replica_links.close_link(node, CloseCode::WrongRole)
            }
            ReplicaOutput::RewriteJournal => self.wants_compaction = true,
            ReplicaOutput::Halt(reason) => self.halt_reason = Some(reason),
        }
    }

    /// Returns whether this replica must stop participating in Raft because its disk has stalled.
    /// Otherwise, a leader with a stalled disk would keep sending heartbeats and never be replaced.
    ///
    /// With fewer than three voters, the quorum needs every replica, so this returns `false`.
    fn is_paused_by_disk_stall(&self) -> bool {
        self.catalog.membership().voters.len() > 2 && self.journal.is_stalled()
    }

    fn send_message(&mut self, node: NodeId, message: Message) {
        if self.is_paused_by_disk_stall() {
            return;
        }
        self.replica_links.send(node, &Frame::from(RaftMessage { message }));
    }

    /// Tells the state machine which records are durable, then sends the messages that were waiting
    /// for those records.
    fn handle_journal_progress(&mut self) {
        let lsn = self.journal.state().durable;
        self.handle_input(ReplicaInput::Durable { lsn });
        while let Some((node, message)) = self.awaiting_durability.pop_durable(lsn) {
            self.send_message(node, message);
        }
    }

    fn handle_link_event(&mut self, event: CatalogLinkEvent) {
        match event {
            CatalogLinkEvent::ReplicaLinked(new_link) => self.handle_replica_link(*new_link),
            CatalogLinkEvent::RaftMessage { node, link, message } => {
                if self.replica_links.is_current(node, link) && !self.is_paused_by_disk_stall() {
                    let from = node;
                    self.handle_input(ReplicaInput::Message { from, message });
                }
            }
            CatalogLinkEvent::ReplicaLinkLost { node, link } => {
                if self.replica_links.remove(node, link) {
                    self.handle_input(ReplicaInput::LinkDown { node });
                }
            }
            CatalogLinkEvent::DialFailed { node } => {
                self.replica_links.dial_failed(self.clock.now(), node)
            }
            CatalogLinkEvent::ClientLinked { client, peer, address, outbox } => {
                let requests = BTreeMap::new();
                self.add_client(client, ClientState { peer, outbox, requests }, address);
            }
            CatalogLinkEvent::ClientRequest { client, request } => {
                self.handle_client_request(client, request)
            }
            CatalogLinkEvent::ClientCancel { client, request } => {
                let request =
                    self.clients.get_mut(&client).and_then(|state| state.requests.remove(&request));
                self.cancel_request(request);
            }
            CatalogLinkEvent::ClientLinkLost { client } => {
                let requests = self.clients.remove(&client).map(|client| client.requests);
                for (_, request) in requests.into_iter().flatten() {
                    self.cancel_request(Some(request));
                }
            }
        }
    }

    /// Handles a new link to a replica, keeping at most one link per replica.
    fn handle_replica_link(&mut self, new_link: ReplicaLink) {
        let node = new_link.node;
        let peer = new_link.link.peer().clone();
        match self.replica_links.insert(self.clock.now(), new_link) {
            links::InsertResult::Rejected => return,
            links::InsertResult::Replaced => self.handle_input(ReplicaInput::LinkDown { node }),
            links::InsertResult::New => {}
        }
        tracing::info!(%peer, node = node.0, "connected to a replica");
        self.handle_input(ReplicaInput::LinkUp { node, peer });
        self.measure_links();
    }

    fn measure_links(&mut self) {
        self.measured_at = self.clock.now();
        for input in self.replica_links.measure() {
            self.handle_input(input);
        }
    }

    /// Adds a client, and tells the client from which IP address this replica sees it.
    fn add_client(&mut self, id: ClientId, client: ClientState, address: SocketAddr) {
        if self.clients.len() >= CLIENTS_MAX {
            return client.outbox.close(CloseCode::Full);
        }
        let addresses = Addresses {
            seen_from: address.ip().to_canonical().to_string(),
            catalog: Vec::new(),
            round_trip: self.catalog.round_trip(),
            wall_ms: muster_host::clock::wall_ms(),
        };
        // The push cannot fail, because the outbox is still empty.
        client.outbox.push(&addresses.into()).ok();
        self.clients_to_flush.insert(id);
        self.clients.insert(id, client);
    }

    fn handle_client_request(&mut self, id: ClientId, request: CatalogRequest) {
        let Some(client) = self.clients.get(&id) else {
            return;
        };
        if client.requests.contains_key(&request.id) {
            client.outbox.close(CloseCode::Protocol);
            return;
        }
        if client.requests.len() >= REQUESTS_PER_CLIENT_MAX {
            let response = Response::Error(RequestError::Busy);
            return self.send_response(id, request.id, response);
        }
        let peer = client.peer.clone();
        self.start_request(
            ReplyTarget::Client(id, request.id),
            peer,
            request.timeout,
            request.operation,
        );
    }

    fn start_request(
        &mut self,
        reply_to: ReplyTarget,
        requester: Peer,
        timeout: Span,
        operation: CatalogOperation,
    ) {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        if let ReplyTarget::Client(id, number) = &reply_to
            && let Some(client) = self.clients.get_mut(id)
        {
            client.requests.insert(*number, request);
        }
        self.reply_targets.insert(request, reply_to);
        let needs_quorum = !matches!(operation, CatalogOperation::Query(_, Freshness::Stale));
        if needs_quorum && self.is_paused_by_disk_stall() {
            return self.respond(request, Response::Error(RequestError::NoQuorum));
        }
        self.handle_input(ReplicaInput::Request(IncomingRequest {
            id: request,
            requester,
            timeout,
            operation,
        }));
    }

    fn cancel_request(&mut self, request: Option<RequestId>) {
        if let Some(request) = request {
            self.reply_targets.remove(&request);
            self.handle_input(ReplicaInput::CancelRequest { request });
        }
    }

    fn respond(&mut self, request: RequestId, response: Response) {
        match self.reply_targets.remove(&request) {
            Some(ReplyTarget::Client(id, number)) => {
                if let Some(client) = self.clients.get_mut(&id) {
                    client.requests.remove(&number);
                }
                self.send_response(id, number, response);
            }
            // Ignore the error, because the caller may have stopped waiting.
            Some(ReplyTarget::Local(reply_to)) => drop(reply_to.send(response)),
            None => {}
        }
    }

    fn send_response(&mut self, id: ClientId, request: u64, response: Response) {
        if let Some(client) = self.clients.get(&id) {
            let frame = Frame::from(CatalogResponse { id: request, response });
            if client.outbox.push(&frame).is_err() {
                client.outbox.close(CloseCode::Slow);
            }
            self.clients_to_flush.insert(id);
        }
    }

    /// Compacts the journal if the state machine has requested it and no write is pending.
    async fn compact(&mut self) -> Result<(), JournalLost> {
        if !self.wants_compaction || !self.journal.is_durable() {
            return Ok(());
        }
        self.wants_compaction = false;
        let encoded = self.catalog.journal_records().into_iter().map(|event| {
            let mut bytes = Vec::new();
            event.encode(&mut bytes);
            bytes
        });
        if let Some(lsn) = self.journal.rewrite(encoded.collect()).await? {
            self.handle_input(ReplicaInput::Rewritten { lsn });
            self.handle_journal_progress();
            self.end_turn()?;
        }
        Ok(())
    }

    /// Closes all links and waits for the journal.
    async fn shut_down(&mut self) {
        for client in self.clients.values() {
            client.outbox.close(CloseCode::Leaving);
        }
        self.replica_links.close_all();
        // Wait briefly for the links to close, because their last frames may still be in flight.
        let drain = async { while self.link_events.recv().await.is_some() {} };
        timeout(DRAIN_TIMEOUT, drain).await.ok();
        self.tasks.stop().await;
        while !self.journal.is_durable() {
            let flushed = self.journal.flush();
            let changed = timeout(JOURNAL_TIMEOUT, self.journal.changed()).await;
            if flushed.is_err() || !matches!(changed, Ok(Ok(()))) {
                break;
            }
        }
    }
}

/// Interval between round-trip time measurements.
const MEASURE_INTERVAL: Span = Span::secs(2);
/// Maximum number of connected clients. It matches the catalog's limit on registered names.
const CLIENTS_MAX: usize = 16_384;
/// Maximum number of pending requests per client.
const REQUESTS_PER_CLIENT_MAX: usize = 2_048;
/// Maximum time that the loop sleeps, even without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// How long shutdown waits for the peers.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(600);
/// How long shutdown waits for the journal.
const JOURNAL_TIMEOUT: Duration = Duration::from_millis(500);
