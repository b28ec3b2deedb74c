//! Simulated catalog clients. They read and write settings, follow redirects to the leader, and
//! retry each command until they know its result.
//!
//! A *call* is one read or write, and may take several *requests* because of retries. Every call is
//! recorded for the linearizability check. One more client, the *watcher*, follows all changes.
//! Plain `u64` times are in microseconds.

use std::collections::BTreeMap;

use muster_catalog::RequestId;
use muster_proto::catalog::{
    CatalogCommand, CommandId, CommandReply, Filter, Freshness, Key, KeyKind, NamedItem, Pattern,
    Precondition, Query, Refusal, RequestError, Response, Revision, Value,
};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Peer, Role, Span};

use super::event::CatalogEvent;
use super::linear::{Call, CallResult, Operation, RegisterState, is_linearizable};
use super::world::{CatalogWorld, identity};
use muster_proto::rng::Rng;

const REQUEST_TIMEOUT: Span = Span::secs(2);

/// Clients that read, write and watch settings.
pub struct Clients {
    clients: Vec<Client>,
    /// The index of the client that sent each unanswered request.
    requests: BTreeMap<RequestId, usize>,
    key_count: u64,
    /// A counter that gives each write a unique value.
    last_value: u64,
    /// Calls by key.
    pub history: BTreeMap<u64, Vec<Call>>,
    /// When set, clients finish their pending calls but start no new ones.
    pub is_closing: bool,
    /// The client that watches all settings.
    pub watcher: CatalogWatcher,
    /// The longest call since this field was last reset. Time before `healed_at` does not count.
    pub slowest_call_us: u64,
    /// The time at which all faults have ended.
    pub healed_at: u64,
}

struct Client {
    peer: Peer,
    /// The client's session at the catalog, which it opens before its first call.
    session: Option<u64>,
    /// Numbers the session's writes. A retry reuses the number, so the write is applied only once.
    seq: u64,
    pending: Option<PendingCall>,
    request: Option<RequestId>,
    /// When `request` times out.
    deadline: u64,
    /// The index of the catalog host to ask next.
    host: usize,
    rng: Rng,
}

struct PendingCall {
    key: u64,
    /// The call's position in the history of `key`.
    index: usize,
    operation: Operation,
    begun_at: u64,
}

/// A client that mirrors all settings by applying the changes from a watch.
#[derive(Default)]
pub struct CatalogWatcher {
    revision: Revision,
    /// The known settings with their revisions.
    pub setting_revisions: BTreeMap<String, u64>,
    watch_request: Option<RequestId>,
    list_request: Option<RequestId>,
    /// Changes delivered.
    pub change_count: usize,
    /// How often the watcher had to list again because its revision was compacted.
    pub relist_count: usize,
    /// A consistency violation that the watcher has seen.
    pub violation: Option<String>,
}

const WATCHER_ID: u64 = 900;

impl Clients {
    /// Creates clients that work on `key_count` settings.
    pub fn new(world: &mut CatalogWorld, clients: usize, key_count: u64) -> Self {
        for client_id in 0..clients as u64 {
            world.schedule(world.now + client_id * 1_000, CatalogEvent::Wake { client: client_id });
        }
        world.schedule(world.now, CatalogEvent::Wake { client: WATCHER_ID });
        let client = |index: usize| Client {
            peer: identity(Role::User, &format!("u{index}")),
            session: None,
            seq: 0,
            pending: None,
            request: None,
            deadline: 0,
            host: index % world.hosts.len(),
            rng: Rng::new(world.rng.clone().next() ^ index as u64),
        };
        Self {
            clients: (0..clients).map(client).collect(),
            requests: BTreeMap::new(),
            key_count,
            last_value: 0,
            history: BTreeMap::new(),
            is_closing: false,
            watcher: CatalogWatcher::default(),
            slowest_call_us: 0,
            healed_at: 0,
        }
    }

    /// Returns whether every call has returned.
    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.pending.is_none())
    }

    /// Returns the number of clients, excluding the watcher.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    pub fn call_count(&self) -> usize {
        self.history.values().map(Vec::len).sum()
    }

    /// Checks that the history of each key is linearizable.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn check_histories(&self) -> Result<(), String> {
        for (key, calls) in &self.history {
            if !is_linearizable(calls) {
                return Err(format!(
                    "the history of key {key} is not linearizable: {} calls",
                    calls.len()
                ));
            }
        }
        self.watcher.violation.clone().map_or(Ok(()), Err)
    }

    /// Lets the client `client_id` take its next action.
    pub fn wake_client(&mut self, world: &mut CatalogWorld, client_id: u64) {
        if client_id == WATCHER_ID {
            return self.watcher.wake(world);
        }
        let index = client_id as usize;
        let client = &mut self.clients[index];
        // A wake-up abandons the unanswered request and retries. Timers are never cancelled, so
        // the wake-up may come early, from the timer of a previous request. Ignore early wake-ups
        // if hosts are distant, because a response would not have had time to arrive.
        if world.geography.distance_us > 0
            && client.request.is_some()
            && world.now < client.deadline
        {
            return;
        }
        if let Some(abandoned) = client.request.take() {
            self.requests.remove(&abandoned);
            client.host = world.rng.below(world.hosts.len() as u64) as usize;
        }
        if client.pending.is_none() && client.session.is_some() {
            if self.is_closing {
                return;
            }
            self.begin_call(world, index);
        }
        let operation = self.next_operation(index);
        let client = &mut self.clients[index];
        let only_host = world.geography.only_host_of(index, world.hosts.len());
        let timeout = Span(REQUEST_TIMEOUT.0 * world.geography.timeout_factor());
        let request =
            world.request(only_host.unwrap_or(client.host), &client.peer, timeout, operation);
        (client.request, client.deadline) = (Some(request), world.now + timeout.0);
        self.requests.insert(request, index);
        world.schedule(world.now + timeout.0 + 50_000, CatalogEvent::Wake { client: client_id });
    }

    fn begin_call(&mut self, world: &mut CatalogWorld, client_index: usize) {
        self.last_value += 1;
        let client = &mut self.clients[client_index];
        let rng = &mut client.rng;
        // 30 % of writes are conditional: the key must have this version, where 0 means absent.
        let expect = rng.permille(300).then(|| rng.below(4));
        let operation = match rng.below(10) {
            0..=4 => Operation::Get,
            5..=8 => Operation::Put { value: self.last_value, expect },
            _ => Operation::Delete { expect },
        };
        if operation != Operation::Get {
            client.seq += 1;
        }
        let key = rng.below(self.key_count);
        let calls = self.history.entry(key).or_default();
        let index = calls.len();
        // The history uses the number of simulated events as its clock.
        let begun = world.event_count;
        let ended = None;
        calls.push(Call { operation, begun, ended });
        let begun_at = world.now;
        client.pending = Some(PendingCall { key, index, operation, begun_at });
    }

    fn next_operation(&self, index: usize) -> CatalogOperation {
        let client = &self.clients[index];
        let (Some(session), Some(pending)) = (client.session, &client.pending) else {
            return CatalogOperation::Command(None, CatalogCommand::OpenSession);
        };
        let key = setting_key(pending.key);
        let seq = client.seq;
        let command_id = Some(CommandId { session, seq });
        match pending.operation {
            Operation::Get => CatalogOperation::Query(Query::Get(key), Freshness::Linearizable),
            Operation::Put { value, expect } => {
                let value = Value::Setting(value.to_le_bytes().to_vec());
                let expect = precondition(expect);
                CatalogOperation::Command(command_id, CatalogCommand::Put { key, value, expect })
            }
            Operation::Delete { expect } => {
                let expect = precondition(expect);
                CatalogOperation::Command(command_id, CatalogCommand::Delete { key, expect })
            }
        }
    }

    pub fn handle_response(
        &mut self,
        world: &mut CatalogWorld,
        request: RequestId,
        response: Response,
    ) {
        self.watcher.handle_response(world, request, &response);
        let Some(index) = self.requests.remove(&request) else {
            return;
        };
        let client = &mut self.clients[index];
        client.request = None;
        let retry = match &response {
            Response::Applied(CommandReply::SessionOpened { session }) => {
                (client.session, client.seq) = (Some(*session), 0);
                false
            }
            Response::Applied(CommandReply::Refused(
                Refusal::UnknownSession | Refusal::AlreadySuperseded,
            )) => {
                // The session is no longer valid, so abandon the call. Its result stays unknown in
                // the history.
                (client.session, client.pending) = (None, None);
                false
            }
            Response::Error(RequestError::NotLeader { hint: Some(hint) }) => {
                let host = world.host_of(hint.node);
                client.host = host.unwrap_or(client.host);
                true
            }
            Response::Error(_) => {
                client.host = world.rng.below(world.hosts.len() as u64) as usize;
                true
            }
            Response::Applied(_)
            | Response::Found(_)
            | Response::Changes { .. }
            | Response::Status(_)
            | Response::MembershipChanged => {
                if let Some(pending) = client.pending.take() {
                    let outcome = to_call_result(&response);
                    self.slowest_call_us =
                        self.slowest_call_us.max(world.now - pending.begun_at.max(self.healed_at));
                    let call = &mut self
                        .history
                        .get_mut(&pending.key)
                        .expect("a pending call is in its key's history")[pending.index];
                    call.ended = Some((world.event_count, outcome));
                }
                false
            }
        };
        let pause_ms = if retry { client.rng.between(5, 60) } else { client.rng.between(1, 250) };
        world.schedule(world.now + pause_ms * 1_000, CatalogEvent::Wake { client: index as u64 });
    }
}

impl CatalogWatcher {
    fn filter() -> Filter {
        Filter { kind: KeyKind::Setting, names: Pattern::All }
    }

    fn wake(&mut self, world: &mut CatalogWorld) {
        world.schedule(
            world.now + 700_000 * world.geography.timeout_factor(),
            CatalogEvent::Wake { client: WATCHER_ID },
        );
        // In case the last request was lost, restart the watch from the last known revision.
        self.list_request = None;
        self.watch(world);
    }

    fn watch(&mut self, world: &mut CatalogWorld) {
        let host = world.rng.below(world.hosts.len() as u64) as usize;
        let operation = CatalogOperation::Watch(self.revision, Self::filter());
        self.watch_request = Some(world.request(
            host,
            &identity(Role::User, "watcher"),
            Span::millis(600 * world.geography.timeout_factor()),
            operation,
        ));
    }

    fn handle_response(
        &mut self,
        world: &mut CatalogWorld,
        request: RequestId,
        response: &Response,
    ) {
        match response {
            Response::Changes { changes, revision } if self.watch_request == Some(request) => {
                for change in changes {
                    if change.revision <= self.revision {
                        self.violation = Some(format!("revision {} came twice", change.revision.0));
                    }
                    self.revision = change.revision;
                    self.change_count += 1;
                    match &change.item {
                        Some(item) => {
                            self.setting_revisions.insert(change.key.name.clone(), item.changed.0)
                        }
                        None => self.setting_revisions.remove(&change.key.name),
                    };
                }
                self.revision = self.revision.max(*revision);
                self.watch(world);
            }
            Response::Error(RequestError::Compacted { .. })
                if self.watch_request == Some(request) =>
            {
                self.relist_count += 1;
                self.watch_request = None;
                let host = world.rng.below(world.hosts.len() as u64) as usize;
                let query = Query::List { filter: Self::filter(), after: None, limit: 1_000 };
                let operation = CatalogOperation::Query(query, Freshness::Linearizable);
                self.list_request = Some(world.request(
                    host,
                    &identity(Role::User, "watcher"),
                    Span::millis(600 * world.geography.timeout_factor()),
                    operation,
                ));
            }
            Response::Found(found) if self.list_request == Some(request) => {
                self.list_request = None;
                // A linearizable list must not be older than any change that the watcher has seen.
                if found.revision < self.revision {
                    self.violation =
                        Some("a linearizable list is older than a change that was seen".to_owned());
                }
                self.revision = found.revision;
                self.setting_revisions = revisions_by_name(&found.items);
            }
            Response::Applied(_)
            | Response::Found(_)
            | Response::Changes { .. }
            | Response::Status(_)
            | Response::MembershipChanged
            | Response::Error(_) => {}
        }
    }
}

/// Returns the revision of each item.
pub fn revisions_by_name(items: &[NamedItem]) -> BTreeMap<String, u64> {
    items.iter().map(|named| (named.key.name.clone(), named.item.changed.0)).collect()
}

fn to_call_result(response: &Response) -> CallResult {
    if let Response::Found(found) = response {
        return CallResult::Got(found.items.first().and_then(register_state));
    }
    let Response::Applied(reply) = response else {
        panic!("unexpected response to a call: {response:?}");
    };
    match reply {
        CommandReply::Done { version, .. } => CallResult::Done(*version),
        CommandReply::Refused(Refusal::NotFound) => CallResult::Absent,
        CommandReply::Refused(Refusal::VersionMismatch { version }) => {
            CallResult::Mismatch(*version)
        }
        CommandReply::Refused(_)
        | CommandReply::SessionOpened { .. }
        | CommandReply::Granted { .. } => {
            panic!("unexpected reply to a write: {reply:?}")
        }
    }
}

/// Decodes a setting into `(value, version)`. The value is stored in little-endian order.
fn register_state(named: &NamedItem) -> RegisterState {
    let Value::Setting(bytes) = &named.item.value else {
        panic!("expected a setting, found {named:?}");
    };
    let value = bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte));
    Some((value, named.item.version))
}

/// Returns the key of a setting.
pub fn setting_key(key: u64) -> Key {
    Key { kind: KeyKind::Setting, name: format!("k{key}") }
}

fn precondition(expect: Option<u64>) -> Precondition {
    match expect {
        None => Precondition::Any,
        Some(0) => Precondition::Absent,
        Some(version) => Precondition::Version(version),
    }
}
