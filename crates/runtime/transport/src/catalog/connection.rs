//! A client's single connection to the catalog.
//!
//! Any replica can serve the client, by forwarding requests to the Raft leader. If the replica
//! has no link to the leader, it redirects the client to the leader.
//!
//! If a replica does not answer in time, the client switches to the next replica. Pending requests
//! then fail, because only their callers know whether a retry is safe.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::catalog::{
    Filter, Freshness, KeyKind, Pattern, Query, RequestError, Response, Value,
};
use muster_proto::reason::NoteKind;
use muster_proto::wire::{
    Addresses, CatalogCancel, CatalogOperation, CatalogRequest, CloseCode, Frame, StatusReply,
};
use muster_proto::{Peer, Role, Span, Time};
use quinn::SendStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::CatalogError;
use super::addresses::resolve;
use super::seen_members;
use crate::Backoff;
use crate::endpoint::{Link, LinkKind, dial};
use crate::frames::{FrameReader, LinkSide, exchange_hello};
use crate::identity::Credentials;
use crate::keys::KnownReplicas;
use crate::route::{Destination, SshRoute};
use muster_host::clock::Clock;
use muster_host::runtime::next_slow_tick;
use muster_host::tasks::Tasks;

/// A request with its deadline and reply channel.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) operation: CatalogOperation,
    /// When the caller gives up on this attempt.
    pub(super) deadline: Time,
    pub(super) reply: oneshot::Sender<Result<Response, RequestLost>>,
}

/// The reason why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestLost {
    /// The request was sent and may have been executed.
    Sent,
    /// No replica has accepted the connection.
    NotSent(CatalogError),
}

/// Information that the connection learns from the replica, shared by all clones of the client.
#[derive(Debug, Default)]
pub(super) struct ConnectionInfo {
    /// Network round-trip time of a request: to the replica, and from there to a majority.
    pub(super) round_trip: watch::Sender<Span>,
    /// The address from which the replica sees this process.
    pub(super) seen_from: watch::Sender<Option<IpAddr>>,
    /// The members' addresses. Subscribing to this channel makes the connection poll for them.
    pub(super) members: watch::Sender<Vec<String>>,
}

/// Which replicas a client may connect to. Redirects to the leader are always followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientScope {
    /// Every replica that the client discovers.
    Catalog,
    /// Only the replicas that the client was given.
    Given,
}

/// A new connection, and its streams.
type NewConnection = (Link, (SendStream, FrameReader));

/// A connection attempt that starts after `delay`.
struct PlannedDial {
    /// The replica's index in `ClientConnection::replicas`.
    replica: usize,
    delay: Duration,
    address: SocketAddr,
}

/// Connection attempts in progress. The client dials all replicas in rounds, and keeps the attempts
/// of earlier rounds, because a distant replica may answer late.
struct PendingDials {
    tasks: Tasks,
    sender: mpsc::Sender<(usize, Result<NewConnection, String>)>,
    /// Each dial's result, with the replica's index in `ClientConnection::replicas`.
    results: mpsc::Receiver<(usize, Result<NewConnection, String>)>,
    /// The number of dials whose results have not been received.
    in_flight: usize,
}

impl Default for PendingDials {
    fn default() -> PendingDials {
        let (sender, results) = mpsc::channel(1);
        PendingDials { tasks: Tasks::new(), sender, results, in_flight: 0 }
    }
}

/// State of the task that owns the connection: replica addresses and pending requests.
pub(super) struct ClientConnection {
    credentials: Arc<Credentials>,
    clock: Clock,
    requests: mpsc::Receiver<PendingRequest>,
    /// The addresses of the configured replicas, and of the replicas discovered since.
    replicas: Vec<String>,
    /// The replica list stored on disk if this host has joined a federation. It is updated when the
    /// membership changes.
    saved_replicas: Option<KnownReplicas>,
    /// Set if this process reaches its peers through an SSH tunnel.
    route: Option<SshRoute>,
    scope: ClientScope,
    /// Index in `replicas` of the most recently connected replica.
    last_replica: usize,
    /// The addresses of the leader; tried once, before any other.
    leader_hint: Vec<String>,
    /// Requests that are not sent yet.
    unsent: Vec<PendingRequest>,
    /// Requests that await a response, by request number.
    sent: BTreeMap<u64, SentRequest>,
    next_request: u64,
    /// Lower bound on the deadlines in `sent`.
    next_timeout: Time,
    dials: PendingDials,
    /// How long to wait for a round of dials before starting the next round.
    dial_timeout: Duration,
    /// How long to wait for `leader_hint` to answer before dialling the other replicas.
    leader_timeout: Duration,
    connection_info: Arc<ConnectionInfo>,
    last_error: String,
}

struct SentRequest {
    deadline: Time,
    reply: oneshot::Sender<Result<Response, RequestLost>>,
}

/// The reason why a connection ended.
enum ConnectionClosed {
    /// The client was closed or dropped.
    ClientClosed,
    /// The connection was lost, or the client should switch to another replica.
    ConnectionLost,
}

impl ClientConnection {
    pub(super) fn new(
        mut replicas: Vec<String>,
        scope: ClientScope,
        credentials: Arc<Credentials>,
        clock: Clock,
        requests: mpsc::Receiver<PendingRequest>,
        info: Arc<ConnectionInfo>,
    ) -> ClientConnection {
        let saved = KnownReplicas::of(&credentials, &replicas);
        let route = SshRoute::of_credentials(&credentials);
        if let (Some(route), ClientScope::Catalog) = (&route, scope) {
            route.prepend(Destination::Catalog, &mut replicas);
        }
        ClientConnection {
            saved_replicas: saved,
            route,
            credentials,
            clock,
            requests,
            last_replica: replicas.len() - 1,
            replicas,
            scope,
            leader_hint: Vec::new(),
            unsent: Vec::new(),
            sent: BTreeMap::new(),
            next_request: 1,
            next_timeout: Time(0),
            dials: PendingDials::default(),
            dial_timeout: DIAL_TIMEOUT_MIN,
            leader_timeout: DIAL_TIMEOUT_MIN,
            connection_info: info,
            last_error: "no replica was tried yet".to_owned(),
        }
    }

    /// Keeps the connection until the client is dropped. Dials only after the first request.
    pub(super) async fn run(mut self) {
        let Some(first) = self.requests.recv().await else {
            return;
        };
        self.unsent.push(first);
        let mut backoff = Backoff::default();
        loop {
            match self.connect_any().await {
                Some((link, (send_stream, frames))) => {
                    (self.dials, self.dial_timeout) = (PendingDials::default(), DIAL_TIMEOUT_MIN);
                    let connected_at = self.clock.now();
                    let close_reason = self.exchange(&link, send_stream, frames).await;
                    self.fail_sent();
                    link.finish(CloseCode::Done).await;
                    if let ConnectionClosed::ClientClosed = close_reason {
                        return;
                    }
                    if self.clock.now().since(connected_at) > STABLE_AFTER {
                        backoff = Backoff::default();
                    }
                    // Reconnect without delay after a redirect to the leader.
                    if !self.leader_hint.is_empty() {
                        continue;
                    }
                }
                None => {
                    self.dial_timeout = (self.dial_timeout * 2).min(DIAL_TIMEOUT_MAX);
                    self.fail_expired();
                    self.add_discovered_replicas();
                }
            }
            let delay = backoff.next_wait().min(PAUSE_MAX);
            if self.collect_requests(delay).await.is_none() {
                return;
            }
        }
    }

    /// Queues incoming requests for the duration of `delay`. Returns `None` if the client was
    /// dropped.
    async fn collect_requests(&mut self, delay: Duration) -> Option<()> {
        let collect = async {
            while let Some(request) = self.requests.recv().await {
                self.unsent.push(request);
            }
        };
        let is_closed = timeout(delay, collect).await.is_ok();
        self.fail_expired();
        (!is_closed).then_some(())
    }

    /// Connects to the leader if its address is known. Otherwise dials all replicas at short
    /// intervals, and takes the first replica that answers. The replica that was used last is
    /// dialled last.
    async fn connect_any(&mut self) -> Option<(Link, (SendStream, FrameReader))> {
        let hint = resolve(&std::mem::take(&mut self.leader_hint)).await;
        if !hint.is_empty() {
            let dials = hint.into_iter();
            let dials = dials.map(|address| PlannedDial {
                replica: self.last_replica,
                delay: Duration::ZERO,
                address,
            });
            if let Some(connection) = self.race_dials(dials.collect(), self.leader_timeout).await {
                return Some(connection);
            }
            self.leader_timeout = (self.leader_timeout * 2).min(DIAL_TIMEOUT_MAX);
        }
        let mut dials = Vec::new();
        for offset in 1..=self.replicas.len() {
            let replica = (self.last_replica + offset) % self.replicas.len();
            let addresses = resolve(std::slice::from_ref(&self.replicas[replica])).await;
            if addresses.is_empty() {
                self.last_error =
                    format!("{} is not a valid address (HOST:PORT)", self.replicas[replica]);
            }
            let delay = STAGGER * u32::try_from(offset - 1).unwrap_or(u32::MAX);
            dials.extend(addresses.into_iter().map(|address| PlannedDial {
                replica,
                delay,
                address,
            }));
        }
        let stagger = STAGGER * u32::try_from(self.replicas.len()).unwrap_or(1);
        self.race_dials(dials, self.dial_timeout + stagger).await
    }

    /// Starts the `dials`. Returns the first connection made within `time_limit`, which may come
    /// from an earlier round.
    async fn race_dials(
        &mut self,
        dials: Vec<PlannedDial>,
        time_limit: Duration,
    ) -> Option<NewConnection> {
        for PlannedDial { replica, delay, address } in dials {
            let sender = self.dials.sender.clone();
            let credentials = Arc::clone(&self.credentials);
            self.last_error = format!("no answer from {address}");
            self.dials.in_flight += 1;
            self.dials.tasks.spawn("catalog client dial", async move {
                sleep(delay).await;
                // Ignore the error, which means that another address answered first.
                sender.send((replica, connect_to(address, &credentials).await)).await.ok();
            });
        }
        let first = async {
            while self.dials.in_flight > 0 {
                let (replica, connection) = self.dials.results.recv().await?;
                self.dials.in_flight -= 1;
                match connection {
                    Ok(connection) => {
                        self.last_replica = replica;
                        return Some(connection);
                    }
                    Err(error) => self.last_error = error,
                }
            }
            None
        };
        timeout(time_limit, first).await.ok().flatten()
    }

    /// Sends requests and delivers responses until the connection is lost or the client should
    /// switch to another replica.
    async fn exchange(
        &mut self,
        link: &Link,
        mut send_stream: SendStream,
        mut frames: FrameReader,
    ) -> ConnectionClosed {
        let round_trip = Span::of(link.statistics().rtt);
        self.connection_info.round_trip.send_replace(round_trip);
        let mut write_buffer = Vec::new();
        let mut tick = Box::pin(sleep_until(next_slow_tick()));
        self.request_members(&mut write_buffer);
        for request in std::mem::take(&mut self.unsent) {
            self.send_request(request, &mut write_buffer);
        }
        loop {
            if send_stream.write_all(&write_buffer).await.is_err() {
                return ConnectionClosed::ConnectionLost;
            }
            write_buffer.clear();
            tokio::select! {
                request = self.requests.recv() => match request {
                    Some(request) => {
                        self.send_request(request, &mut write_buffer);
                        while write_buffer.len() < BURST_BYTES && let Ok(more) = self.requests.try_recv() {
                            self.send_request(more, &mut write_buffer);
                        }
                    }
                    None => return ConnectionClosed::ClientClosed,
                },
                frame = frames.next(Role::Catalog) => match frame {
                    Ok(Frame::CatalogResponse(answered)) => {
                        if !self.handle_response(answered.id, answered.response) {
                            return ConnectionClosed::ConnectionLost;
                        }
                    }
                    Ok(Frame::Addresses(told)) => self.learn_addresses(&told, round_trip),
                    Ok(Frame::StatusReply(status)) => self.learn_refusals(&status),
                    Ok(_) | Err(_) => {
                        self.last_error = "the connection to the catalog ended".to_owned();
                        return ConnectionClosed::ConnectionLost;
                    }
                },
                () = &mut tick => {
                    tick.set(sleep_until(next_slow_tick()));
                    self.cancel_abandoned(&mut write_buffer);
                    self.request_members(&mut write_buffer);
                }
                () = sleep(self.clock.until(self.next_timeout + TIMEOUT_SLACK)), if !self.sent.is_empty() => {
                    if self.has_timed_out(&mut write_buffer) {
                        self.last_error = "a replica does not answer".to_owned();
                        return ConnectionClosed::ConnectionLost;
                    }
                }
            }
        }
    }

    /// Records what the replica reports: this process's address as the replica sees it, and the
    /// latency between replicas. `round_trip` is the round-trip time to the replica itself.
    fn learn_addresses(&mut self, addresses: &Addresses, round_trip: Span) {
        // Count two round trips between replicas: from follower to leader, and from leader to a
        // majority.
        let quorum_latency = Span(addresses.round_trip.0.saturating_mul(2));
        self.connection_info
            .round_trip
            .send_replace(round_trip + quorum_latency.min(ROUND_TRIP_MAX));
        self.connection_info.seen_from.send_replace(addresses.seen_from.parse().ok());
    }

    /// Records which peers the replica has refused because of their release.
    fn learn_refusals(&self, status: &StatusReply) {
        let mut report = Vec::new();
        for note in status.notes.iter().filter_map(|note| note.typed()) {
            if let NoteKind::ReleaseMismatch(mismatch) = &note.kind {
                report.push(mismatch.clone());
            }
        }
        self.credentials.refusals().set_catalog_report(report);
    }

    /// Requests the member list if this client tracks it.
    fn request_members(&self, write_buffer: &mut Vec<u8>) {
        let is_daemon = matches!(self.credentials.peer().role, Role::Master | Role::Foreman);
        if is_daemon
            || self.saved_replicas.is_some()
            || self.connection_info.members.receiver_count() > 0
        {
            let query = Query::List {
                filter: Filter { kind: KeyKind::Member, names: Pattern::All },
                after: None,
                limit: MEMBERS_MAX,
            };
            let operation = CatalogOperation::Query(query, Freshness::Stale);
            Frame::from(CatalogRequest {
                id: MEMBERS_REQUEST,
                timeout: MEMBERS_TIMEOUT,
                operation,
            })
            .encode(write_buffer);
        }
    }

    /// Saves and publishes the replica addresses from a response to `request_members`.
    fn learn_members(&mut self, response: Response) {
        let Response::Found(page) = response else {
            return;
        };
        // Ignore an empty list, which comes from a replica that is still joining.
        if page.items.is_empty() {
            return;
        }
        let addresses = page.items.into_iter().flat_map(|entry| {
            if let Value::Member(member) = entry.item.value { member.addresses } else { Vec::new() }
        });
        let members = Vec::from_iter(addresses);
        let saved = self.saved_replicas.as_ref().map(|saved| saved.update(members.iter().cloned()));
        (self.connection_info.members)
            .send_if_modified(|current| std::mem::replace(current, members.clone()) != members);
        seen_members::record(self.credentials.federation(), &self.replicas, &members);
        self.add_replicas(saved.unwrap_or(members));
    }

    /// Adds the replicas that other clients in this process or on this host have discovered.
    fn add_discovered_replicas(&mut self) {
        let saved = self.saved_replicas.iter().flat_map(KnownReplicas::list);
        let discovered = seen_members::lookup(self.credentials.federation(), &self.replicas);
        self.add_replicas(discovered.into_iter().chain(saved).collect());
    }

    fn add_replicas(&mut self, addresses: Vec<String>) {
        for address in addresses.into_iter().filter(|_| self.scope == ClientScope::Catalog) {
            self.replicas.extend((!self.replicas.contains(&address)).then_some(address));
        }
    }

    /// Encodes a request into `write_buffer`, and records the request as sent.
    fn send_request(&mut self, request: PendingRequest, write_buffer: &mut Vec<u8>) {
        let PendingRequest { operation, deadline, reply } = request;
        let request = self.next_request;
        self.next_request += 1;
        let deadline = deadline + latency_allowance(&self.connection_info);
        let timeout = deadline.since(self.clock.now());
        Frame::from(CatalogRequest { id: request, timeout, operation }).encode(write_buffer);
        self.next_timeout =
            if self.sent.is_empty() { deadline } else { self.next_timeout.min(deadline) };
        self.sent.insert(request, SentRequest { deadline, reply });
    }

    /// Delivers a response to its caller. Returns `false` if the client should switch replicas
    /// because the current replica is not the leader or has no quorum.
    fn handle_response(&mut self, request_id: u64, mut response: Response) -> bool {
        if request_id == MEMBERS_REQUEST {
            self.learn_members(response);
            return true;
        }
        // Add SSH tunnel addresses to the returned entries, unless this process is itself a
        // replica. A replica writes its own entry back to the catalog, so it must see that entry
        // unchanged.
        if let Some(route) = &self.route
            && self.credentials.peer().role != Role::Catalog
        {
            super::tunnelled::add_destinations(route, &mut response);
        }
        let should_switch = match &response {
            Response::Error(RequestError::NotLeader { hint }) => {
                self.leader_hint =
                    hint.as_ref().map_or_else(Vec::new, |hint| hint.addresses.clone());
                true
            }
            Response::Error(RequestError::NoQuorum) => true,
            Response::Error(_)
            | Response::Applied(_)
            | Response::Found(_)
            | Response::Changes { .. }
            | Response::Status(_)
            | Response::MembershipChanged => false,
        };
        if let Some(pending) = self.sent.remove(&request_id) {
            // Ignore the error, because the caller may have stopped waiting.
            pending.reply.send(Ok(response)).ok();
        }
        !should_switch
    }

    /// Cancels the requests whose callers are gone.
    fn cancel_abandoned(&mut self, write_buffer: &mut Vec<u8>) {
        let abandoned = self.sent.iter().filter(|(_, pending)| pending.reply.is_closed());
        for request in abandoned.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.sent.remove(&request);
            Frame::from(CatalogCancel { id: request }).encode(write_buffer);
        }
    }

    /// Returns whether a request has timed out, and sets the time of the next check.
    fn has_timed_out(&mut self, write_buffer: &mut Vec<u8>) -> bool {
        self.cancel_abandoned(write_buffer);
        let Some(earliest_deadline) = self.sent.values().map(|pending| pending.deadline).min()
        else {
            return false;
        };
        self.next_timeout = earliest_deadline;
        earliest_deadline <= self.clock.now()
    }

    /// Fails the requests that were sent on a lost connection.
    fn fail_sent(&mut self) {
        for (_, pending) in std::mem::take(&mut self.sent) {
            pending.reply.send(Err(RequestLost::Sent)).ok();
        }
    }

    /// Fails the requests that were not sent before their deadline.
    fn fail_expired(&mut self) {
        let now = self.clock.now();
        let (expired, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.unsent)
            .into_iter()
            .partition(|request| request.deadline <= now);
        self.unsent = waiting;
        self.unsent.retain(|request| !request.reply.is_closed());
        for request in expired {
            request.reply.send(Err(RequestLost::NotSent(self.connection_error()))).ok();
        }
    }

    /// Returns why there is no connection. A replica of another release explains more than
    /// `last_error`, which each round of dials overwrites.
    fn connection_error(&self) -> CatalogError {
        let mut refused = self.credentials.refusals().list().into_iter();
        match refused.find(|mismatch| mismatch.peer.role == Role::Catalog) {
            Some(mismatch) => CatalogError::OtherRelease(Box::new(mismatch)),
            None => CatalogError::Unreachable(self.last_error.clone()),
        }
    }
}

async fn connect_to(
    address: SocketAddr,
    credentials: &Credentials,
) -> Result<(Link, (SendStream, FrameReader)), String> {
    let dialled = dial(address, credentials, LinkKind::Control, &[Role::Catalog]);
    let link = dialled.await.map_err(|error| error.to_string())?;
    let streams = exchange_hello(&link, LinkSide::Dialer, credentials).await;
    let streams = streams.map_err(|error| error.to_string())?;
    Ok((link, streams))
}

/// Returns the certificate identity of the replica at `address`.
pub(super) async fn identity_at(address: &str, credentials: &Credentials) -> Result<Peer, String> {
    let mut last_error = format!("{address} is not a valid address (HOST:PORT)");
    for address in resolve(&[address.to_owned()]).await {
        match connect_to(address, credentials).await {
            Ok((link, _)) => {
                let peer = link.peer().clone();
                link.finish(CloseCode::Done).await;
                return Ok(peer);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Returns the extra time that each attempt gets for network latency: one and a half round trips.
pub(super) fn latency_allowance(info: &ConnectionInfo) -> Span {
    let round_trip = (*info.round_trip.borrow()).min(ROUND_TRIP_MAX);
    Span(round_trip.0 * 3 / 2)
}

/// The request number used to list the members. Callers' requests are numbered from 1.
const MEMBERS_REQUEST: u64 = 0;
const MEMBERS_TIMEOUT: Span = Span::secs(8);
/// The page size for listing members, larger than any catalog's membership.
const MEMBERS_MAX: u32 = 32;
/// The largest round-trip time to which timeouts adapt.
const ROUND_TRIP_MAX: Span = Span::secs(4);
/// Initial timeout for a round of dials. If a replica is still starting, it misses the first
/// packet, and QUIC resends that packet only after one second. A new round reaches it sooner.
const DIAL_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// Maximum timeout for a round of dials.
const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// Delay before the next replica is dialled in parallel. It covers several round trips within a
/// site.
const STAGGER: Duration = Duration::from_millis(50);
/// Maximum delay between rounds of dials, chosen so that a restarted replica is found within two
/// seconds.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A connection that lasted this long resets the back-off.
const STABLE_AFTER: Span = Span::secs(5);
/// Grace period after a request's deadline, in which the replica's own timeout response may still
/// arrive.
const TIMEOUT_SLACK: Span = Span::millis(125);

/// Requests are batched into one write until they reach this size.
const BURST_BYTES: usize = 64 << 10;
