//! The single connection of a client to the catalog: to any replica at first, and to the leader once it is known.
//!
//! A replica that does not answer in time is replaced by the next. Its pending requests are returned to their
//! callers, which know whether they may be repeated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::catalog::{
    CommandReply, Filter, Freshness, KeyKind, Pattern, Query, Refusal, RequestError, Response,
    Value,
};
use muster_proto::legacy::LAST_VERSION;
use muster_proto::wire::{CatalogCancel, CatalogOperation, CatalogRequest, CloseCode, Frame};
use muster_proto::{Peer, Role, Span, Time};
use quinn::SendStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::addresses::resolve;
use muster_transport::Backoff;
use muster_transport::clock::Clock;
use muster_transport::endpoint::{Link, LinkKind, dial};
use muster_transport::frames::{FrameReader, LinkSide, exchange_hello};
use muster_transport::identity::Credentials;
use muster_transport::keys::KnownReplicas;
use muster_transport::tasks::Tasks;

/// A request with its deadline and reply channel.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) operation: CatalogOperation,
    /// The time at which its caller gives up this try.
    pub(super) deadline: Time,
    pub(super) reply: oneshot::Sender<Result<Response, RequestLost>>,
}

/// The reason why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestLost {
    /// It was sent; whether it was executed is unknown.
    Sent,
    /// It was never sent, because no replica was reached. Contains the last error.
    NotSent(String),
}

/// The addresses of the replicas and the pending requests.
pub(super) struct ClientConnection {
    credentials: Arc<Credentials>,
    clock: Clock,
    requests: mpsc::Receiver<PendingRequest>,
    /// The configured replicas.
    replicas: Vec<String>,
    /// Where a host that has joined remembers them. Its clients follow changes of the membership.
    known: Option<KnownReplicas>,
    /// The replica that was connected last.
    last_replica: usize,
    /// The addresses of the leader; tried once, before any other.
    leader_hint: Vec<String>,
    /// Requests that are not sent yet.
    unsent: Vec<PendingRequest>,
    sent: BTreeMap<u64, SentRequest>,
    next_request: u64,
    /// The time-out of the next dial.
    dial_timeout: Duration,
    last_error: String,
    /// The wire version of the connection.
    version: u16,
}

struct SentRequest {
    deadline: Time,
    reply: oneshot::Sender<Result<Response, RequestLost>>,
}

/// The reason why a connection ended.
enum ConnectionClosed {
    /// The client is gone.
    ClientClosed,
    /// It was lost, or another replica is better.
    ConnectionLost,
}

impl ClientConnection {
    pub(super) fn new(
        replicas: Vec<String>,
        credentials: Arc<Credentials>,
        clock: Clock,
        requests: mpsc::Receiver<PendingRequest>,
    ) -> ClientConnection {
        ClientConnection {
            known: KnownReplicas::of(&credentials, &replicas),
            credentials,
            clock,
            requests,
            last_replica: replicas.len() - 1,
            replicas,
            leader_hint: Vec::new(),
            unsent: Vec::new(),
            sent: BTreeMap::new(),
            next_request: 1,
            dial_timeout: DIAL_MIN,
            version: 0,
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
                Some((link, (sending, frames))) => {
                    self.dial_timeout = DIAL_MIN;
                    let begun = self.clock.now();
                    let over = self.exchange(sending, frames).await;
                    self.fail_sent();
                    link.finish(CloseCode::Done).await;
                    if let ConnectionClosed::ClientClosed = over {
                        return;
                    }
                    if self.clock.now().since(begun) > STABLE_AFTER {
                        backoff = Backoff::default();
                    }
                    // The leader is known, so there is no pause.
                    if !self.leader_hint.is_empty() {
                        continue;
                    }
                }
                None => {
                    self.dial_timeout = (self.dial_timeout * 2).min(DIAL_MAX);
                    self.fail_expired();
                }
            }
            let pause = backoff.next_wait().min(PAUSE_MAX);
            if self.collect_requests(pause).await.is_none() {
                return;
            }
        }
    }

    /// Collects requests for a while; none if the client was dropped.
    async fn collect_requests(&mut self, pause: Duration) -> Option<()> {
        let taken = async {
            while let Some(request) = self.requests.recv().await {
                self.unsent.push(request);
            }
        };
        let is_closed = timeout(pause, taken).await.is_ok();
        self.fail_expired();
        (!is_closed).then_some(())
    }

    /// Connects to the leader if it is known. Otherwise dials all replicas, starting after the last one used, at
    /// short intervals, and takes the first that answers.
    async fn connect_any(&mut self) -> Option<(Link, (SendStream, FrameReader))> {
        let hint = resolve(&std::mem::take(&mut self.leader_hint)).await;
        let dials = hint
            .into_iter()
            .map(|address| (self.last_replica, Duration::ZERO, address));
        if let Some(reached) = self.dial_first(dials.collect()).await {
            return Some(reached);
        }
        let mut dials = Vec::new();
        for turn in 1..=self.replicas.len() {
            let replica = (self.last_replica + turn) % self.replicas.len();
            let addresses = resolve(std::slice::from_ref(&self.replicas[replica])).await;
            if addresses.is_empty() {
                self.last_error = format!(
                    "{} is not a valid address (HOST:PORT)",
                    self.replicas[replica]
                );
            }
            let pause = STAGGER * u32::try_from(turn - 1).unwrap_or(u32::MAX);
            dials.extend(
                addresses
                    .into_iter()
                    .map(|address| (replica, pause, address)),
            );
        }
        self.dial_first(dials).await
    }

    /// Dials several addresses, each after a pause, and takes the first that answers.
    async fn dial_first(
        &mut self,
        dials: Vec<(usize, Duration, SocketAddr)>,
    ) -> Option<(Link, (SendStream, FrameReader))> {
        let (sender, mut reached) = mpsc::channel(dials.len().max(1));
        let mut tasks = Tasks::new();
        for (replica, pause, address) in dials {
            let (sender, credentials) = (sender.clone(), Arc::clone(&self.credentials));
            let patience = self.dial_timeout;
            tasks.spawn("catalog client dial", async move {
                sleep(pause).await;
                let linked = timeout(patience, connect_to(address, &credentials)).await;
                let linked = linked.unwrap_or_else(|_| Err(format!("no answer from {address}")));
                // The receiver is gone if another address was faster.
                sender.send((replica, linked)).await.ok();
            });
        }
        drop(sender);
        while let Some((replica, linked)) = reached.recv().await {
            match linked {
                Ok(linked) => {
                    self.last_replica = replica;
                    return Some(linked);
                }
                Err(why) => self.last_error = why,
            }
        }
        None
    }

    /// Sends requests and passes on responses, until the connection is lost or another replica is better.
    async fn exchange(
        &mut self,
        mut sending: SendStream,
        mut frames: FrameReader,
    ) -> ConnectionClosed {
        self.version = frames.version();
        let mut bytes = Vec::new();
        let mut look = interval(TIMEOUT_CHECK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut next_listing = self.ask_for_members(&mut bytes);
        for request in std::mem::take(&mut self.unsent) {
            self.send_request(request, &mut bytes);
        }
        loop {
            if sending.write_all(&bytes).await.is_err() {
                return ConnectionClosed::ConnectionLost;
            }
            bytes.clear();
            tokio::select! {
                request = self.requests.recv() => match request {
                    Some(request) => {
                        self.send_request(request, &mut bytes);
                        while bytes.len() < BURST_BYTES && let Ok(more) = self.requests.try_recv() {
                            self.send_request(more, &mut bytes);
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
                    Ok(_) | Err(_) => {
                        self.last_error = "the connection to the catalog ended".to_owned();
                        return ConnectionClosed::ConnectionLost;
                    }
                },
                _ = look.tick() => {
                    if self.clock.now() >= next_listing {
                        next_listing = self.ask_for_members(&mut bytes);
                    }
                    if self.has_timed_out(&mut bytes) {
                        self.last_error = "a replica does not answer".to_owned();
                        return ConnectionClosed::ConnectionLost;
                    }
                }
            }
        }
    }

    /// Asks for the members, if this client follows them. Returns the time of the next question.
    fn ask_for_members(&self, bytes: &mut Vec<u8>) -> Time {
        if self.known.is_some() {
            let query = Query::List {
                filter: Filter {
                    kind: KeyKind::Member,
                    names: Pattern::All,
                },
                after: None,
                limit: MEMBERS_MAX,
            };
            let operation = CatalogOperation::Query(query, Freshness::Stale);
            Frame::from(CatalogRequest {
                id: MEMBERS_REQUEST,
                timeout: MEMBERS_INTERVAL,
                operation,
            })
            .encode(bytes);
        }
        self.clock.now() + MEMBERS_INTERVAL
    }

    fn learn_members(&mut self, response: Response) {
        let (Response::Found(page), Some(known)) = (response, &self.known) else {
            return;
        };
        // A replica that is joining knows none yet.
        if page.items.is_empty() {
            return;
        }
        let addresses = page.items.into_iter().flat_map(|named| {
            if let Value::Member(member) = named.item.value {
                member.addresses
            } else {
                Vec::new()
            }
        });
        for address in known.update(addresses) {
            self.replicas
                .extend((!self.replicas.contains(&address)).then_some(address));
        }
    }

    fn send_request(&mut self, request: PendingRequest, bytes: &mut Vec<u8>) {
        let PendingRequest {
            operation,
            deadline,
            reply,
        } = request;
        if self.version <= LAST_VERSION && needs_upgrade(&operation) {
            // Such a replica would close the connection.
            let refused = CommandReply::Refused(Refusal::NeedsUpgrade);
            reply.send(Ok(Response::Applied(refused))).ok();
            return;
        }
        let request = self.next_request;
        self.next_request += 1;
        let timeout = deadline.since(self.clock.now());
        Frame::from(CatalogRequest {
            id: request,
            timeout,
            operation,
        })
        .encode(bytes);
        self.sent.insert(request, SentRequest { deadline, reply });
    }

    /// Passes on a response. Returns false if the client should switch to another replica: this one is not the
    /// leader, or has no quorum.
    fn handle_response(&mut self, request: u64, response: Response) -> bool {
        if request == MEMBERS_REQUEST {
            self.learn_members(response);
            return true;
        }
        let is_useless = match &response {
            Response::Error(RequestError::NotLeader { hint }) => {
                self.leader_hint = hint
                    .as_ref()
                    .map_or_else(Vec::new, |hint| hint.addresses.clone());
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
        if let Some(open) = self.sent.remove(&request) {
            // The caller may have stopped waiting.
            open.reply.send(Ok(response)).ok();
        }
        !is_useless
    }

    /// Returns whether a request has timed out. Cancels requests whose callers are gone.
    fn has_timed_out(&mut self, bytes: &mut Vec<u8>) -> bool {
        let gone = self.sent.iter().filter(|(_, open)| open.reply.is_closed());
        for request in gone.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.sent.remove(&request);
            Frame::from(CatalogCancel { id: request }).encode(bytes);
        }
        let now = self.clock.now();
        self.sent.values().any(|open| open.deadline <= now)
    }

    /// Returns the requests that were sent on a lost connection.
    fn fail_sent(&mut self) {
        for (_, open) in std::mem::take(&mut self.sent) {
            open.reply.send(Err(RequestLost::Sent)).ok();
        }
    }

    /// Returns the requests that were not sent in time.
    fn fail_expired(&mut self) {
        let now = self.clock.now();
        let (late, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.unsent)
            .into_iter()
            .partition(|request| request.deadline <= now);
        self.unsent = waiting;
        self.unsent.retain(|request| !request.reply.is_closed());
        for request in late {
            request
                .reply
                .send(Err(RequestLost::NotSent(self.last_error.clone())))
                .ok();
        }
    }
}

pub(super) async fn connect_to(
    address: SocketAddr,
    credentials: &Credentials,
) -> Result<(Link, (SendStream, FrameReader)), String> {
    let dialled = dial(address, credentials, LinkKind::Control, &[Role::Catalog]);
    let link = dialled.await.map_err(|why| why.to_string())?;
    let streams = exchange_hello(&link, LinkSide::Dialer).await;
    let streams = streams.map_err(|why| why.to_string())?;
    Ok((link, streams))
}

/// Returns the identity at `address`, by its certificate.
pub(super) async fn identity_at(address: &str, credentials: &Credentials) -> Result<Peer, String> {
    let mut why = format!("{address} is not a valid address (HOST:PORT)");
    for address in resolve(&[address.to_owned()]).await {
        match connect_to(address, credentials).await {
            Ok((link, _)) => {
                let peer = link.peer().clone();
                link.finish(CloseCode::Done).await;
                return Ok(peer);
            }
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// Whether replicas of wire version 8 cannot decode an operation.
fn needs_upgrade(operation: &CatalogOperation) -> bool {
    if let CatalogOperation::Query(Query::Get(key), _) = operation {
        return matches!(key.kind, KeyKind::Claim | KeyKind::Primary);
    }
    if let CatalogOperation::Query(Query::List { filter, .. }, _) = operation {
        return filter.kind == KeyKind::Primary;
    }
    matches!(operation, CatalogOperation::Command(_, command) if command.version() > 1)
}

/// Converts a duration for state machines.
pub(super) fn to_span(patience: Duration) -> Span {
    Span(u64::try_from(patience.as_micros()).unwrap_or(u64::MAX))
}

/// The number of the request for the members. Those of callers begin with 1.
const MEMBERS_REQUEST: u64 = 0;
const MEMBERS_INTERVAL: Span = Span::secs(5);
/// More than a catalog has.
const MEMBERS_MAX: u32 = 32;
/// The first time-out of a dial. QUIC repeats a lost first packet only after a second, and clients of a replica that
/// has just started would wait that long.
const DIAL_MIN: Duration = Duration::from_millis(300);
/// The longest time-out of a dial, after several rounds.
const DIAL_MAX: Duration = Duration::from_secs(3);
/// The pause before the next replica is dialled in parallel: several round trips within a site.
const STAGGER: Duration = Duration::from_millis(50);
/// The longest pause between rounds: a replica that is back should be found within two seconds.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A connection that lasted this long resets the back-off.
const STABLE_AFTER: Span = Span::secs(5);
/// The interval at which time-outs and cancelled requests are checked.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The most bytes of requests written at once.
const BURST_BYTES: usize = 64 << 10;
