//! A client of the catalog: sends requests to any replica, and retries until a deadline.
//!
//! Commands are numbered within a session, and the catalog applies each number only once. A command
//! whose response was lost can therefore be resent. After the deadline, [`CatalogError`] reports
//! whether the change may have been applied.
//!
//! A revision is a position in the catalog's history of changes.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::catalog::{
    CatalogCommand, Change, CommandId, CommandReply, Filter, Freshness, Item, ItemPage, Key,
    KeyKind, Member, MembershipChange, NamedItem, Pattern, Query, Refusal, ReplicaStatus,
    RequestError, Response, Revision, Value,
};
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::limits::{ASK_WAIT_MAX, PAGE_ITEMS_MAX};
use muster_proto::reason::ReleaseMismatch;
use muster_proto::sync::Locked as _;
use muster_proto::wire::CatalogOperation;
use muster_proto::{Span, Time};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::connection::{
    self, ClientConnection, ClientScope, ConnectionInfo, PendingRequest, RequestLost,
    latency_allowance,
};
use crate::Backoff;
use crate::identity::Credentials;
use muster_host::clock::Clock;
use muster_host::tasks::{BoxFuture, Tasks};

/// A catalog client. Clones share one connection, which is opened on the first request and reopened
/// when needed.
#[derive(Clone, Debug)]
pub struct CatalogClient {
    requests: mpsc::Sender<PendingRequest>,
    clock: Clock,
    idle_sessions: Arc<Mutex<Vec<Session>>>,
    connection_info: Arc<ConnectionInfo>,
    /// The background task that owns the connection.
    connection: Arc<Tasks>,
}

/// A catalog session, within which commands are numbered. It carries one command at a time, and
/// waits in `idle_sessions` between commands.
#[derive(Clone, Copy, Debug)]
struct Session {
    number: u64,
    /// Sequence number of the last command.
    seq: u64,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// No replica was reached; nothing was changed.
    #[error("no catalog can be reached: {0}")]
    Unreachable(String),
    /// A replica, or the master that was looked up, speaks another wire version. A daemon has
    /// already logged this.
    #[error(transparent)]
    OtherRelease(Box<ReleaseMismatch>),
    /// No majority of replicas was reached; nothing was changed.
    #[error("no quorum: too few replicas of the catalog reach each other")]
    NoQuorum,
    /// The catalog is overloaded, or a membership change is pending; nothing was changed.
    #[error("the catalog is busy")]
    Busy,
    /// Whether the command was applied is unknown.
    #[error("the catalog did not confirm the command, which may or may not have been applied")]
    OutcomeUnknown,
    /// The changes since the requested revision have been discarded.
    #[error("the catalog has compacted its history; the oldest revision to watch from is {}", oldest.0)]
    Compacted {
        /// The first revision from which a watch can start.
        oldest: Revision,
    },
    /// The membership change is not possible in the current state.
    #[error("the replica cannot be added or removed now")]
    InvalidChange,
    #[error("the catalog refused: {}", refusal_reason(*.0))]
    Refused(Refusal),
    /// The response has the wrong type for the request.
    #[error("unexpected reply from the catalog")]
    UnexpectedResponse,
}

impl Diagnostic for CatalogError {
    fn code(&self) -> &'static str {
        match self {
            CatalogError::Unreachable(_) => "MU0702",
            CatalogError::OtherRelease(mismatch) => mismatch.code(),
            CatalogError::NoQuorum => "MU0703",
            CatalogError::Busy => "MU0704",
            CatalogError::OutcomeUnknown => "MU0705",
            CatalogError::Compacted { .. } => "MU0706",
            CatalogError::InvalidChange => "MU0707",
            CatalogError::Refused(_) => "MU0708",
            CatalogError::UnexpectedResponse => "MU0709",
        }
    }

    /// Uses a separate exit code for an unknown outcome, so that scripts can detect a change that
    /// may have been applied.
    fn exit_code(&self) -> ExitCode {
        if let CatalogError::OtherRelease(mismatch) = self {
            mismatch.exit_code()
        } else if *self == CatalogError::OutcomeUnknown {
            ExitCode::Unreachable
        } else {
            ExitCode::Failed
        }
    }
}

impl CatalogClient {
    /// Creates a client for the catalog whose replicas (its members) have the addresses `members`.
    /// A minority of the replicas may be down. The client authenticates with `credentials`.
    ///
    /// # Panics
    /// Panics if `members` is empty, or outside a tokio runtime.
    pub fn new(members: Vec<String>, credentials: Arc<Credentials>) -> CatalogClient {
        CatalogClient::start(members, ClientScope::Catalog, credentials)
    }

    /// Creates a client that only talks to the replica at `addresses`.
    ///
    /// # Panics
    /// As for [`CatalogClient::new`].
    pub fn of_replica(addresses: Vec<String>, credentials: Arc<Credentials>) -> CatalogClient {
        CatalogClient::start(addresses, ClientScope::Given, credentials)
    }

    fn start(
        members: Vec<String>,
        scope: ClientScope,
        credentials: Arc<Credentials>,
    ) -> CatalogClient {
        assert!(!members.is_empty(), "at least one replica address is required");
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let clock = Clock::start();
        let mut tasks = Tasks::new();
        let connection_info = Arc::<ConnectionInfo>::default();
        let connection = ClientConnection::new(
            members,
            scope,
            credentials,
            clock,
            receiver,
            Arc::clone(&connection_info),
        );
        tasks.spawn("catalog client", connection.run());
        CatalogClient {
            requests,
            clock,
            idle_sessions: Arc::default(),
            connection_info,
            connection: Arc::new(tasks),
        }
    }

    /// Returns this process's address as seen by the catalog, once the catalog has reported it.
    pub fn seen_from(&self) -> watch::Receiver<Option<IpAddr>> {
        self.connection_info.seen_from.subscribe()
    }

    /// Subscribes to the replicas' addresses. The client polls them for as long as the returned
    /// receiver exists.
    pub fn follow_members(&self) -> watch::Receiver<Vec<String>> {
        self.connection_info.members.subscribe()
    }

    /// Returns the members, as the connected replica knows them.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn members(&self, time_limit: Duration) -> Result<Vec<Member>, CatalogError> {
        let filter = Filter { kind: KeyKind::Member, names: Pattern::All };
        let (items, _) = self.list(&filter, Freshness::Stale, time_limit).await?;
        let member_of = |named: NamedItem| {
            let Value::Member(member) = named.item.value else {
                return None;
            };
            Some(member)
        };
        Ok(items.into_iter().filter_map(member_of).collect())
    }

    /// Returns the node id and certificate identity of the replica at `address`.
    ///
    /// # Errors
    /// Fails if the replica cannot be reached.
    pub async fn identify_replica(
        address: &str,
        credentials: &Arc<Credentials>,
        time_limit: Duration,
    ) -> Result<Member, CatalogError> {
        let addresses = vec![address.to_owned()];
        let client = CatalogClient::of_replica(addresses.clone(), Arc::clone(credentials));
        let status = client.status(time_limit).await?;
        client.close().await;
        let peer = connection::identity_at(address, credentials).await;
        Ok(Member { node: status.node, peer: peer.map_err(CatalogError::Unreachable)?, addresses })
    }

    /// Applies a command that modifies the catalog.
    ///
    /// # Errors
    /// See [`CatalogError`]; [`CatalogError::Refused`] if the command was received and not executed.
    pub async fn command(
        &self,
        command: CatalogCommand,
        time_limit: Duration,
    ) -> Result<CommandReply, CatalogError> {
        let deadline = self.deadline_after(time_limit);
        loop {
            let mut session = match self.take_session() {
                Some(session) => session,
                None => self.open_session(deadline).await?,
            };
            session.seq += 1;
            let command_id = CommandId { session: session.number, seq: session.seq };
            let operation = CatalogOperation::Command(Some(command_id), command.clone());
            let (response, is_first_attempt) = self.request(operation, deadline).await?;
            let Response::Applied(reply) = response else {
                return Err(unexpected_response(&response));
            };
            match reply {
                // The catalog has evicted the session. If the command was sent only once, it was
                // not applied, so retry in another session. If it was resent, an earlier copy may
                // have been applied before the eviction.
                CommandReply::Refused(Refusal::UnknownSession) if is_first_attempt => continue,
                CommandReply::Refused(Refusal::UnknownSession) => {
                    return Err(CatalogError::OutcomeUnknown);
                }
                CommandReply::Refused(_)
                | CommandReply::SessionOpened { .. }
                | CommandReply::Done { .. }
                | CommandReply::Granted { .. } => {}
            }
            self.idle_sessions.locked().push(session);
            return match reply {
                CommandReply::Refused(refusal) => Err(CatalogError::Refused(refusal)),
                CommandReply::SessionOpened { .. }
                | CommandReply::Done { .. }
                | CommandReply::Granted { .. } => Ok(reply),
            };
        }
    }

    /// Returns the item stored under `key`, if any. Also returns the rest of the response, which
    /// has the catalog's revision and the age of the data.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn get(
        &self,
        key: Key,
        freshness: Freshness,
        time_limit: Duration,
    ) -> Result<(Option<Item>, ItemPage), CatalogError> {
        let deadline = self.deadline_after(time_limit);
        let mut page = self.fetch_page(Query::Get(key), freshness, deadline).await?;
        let item = page.items.pop().map(|named| named.item);
        Ok((item, page))
    }

    /// Lists all matching items, page by page. Also returns a revision, which the caller can pass
    /// to `watch` to receive every later change.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn list(
        &self,
        filter: &Filter,
        freshness: Freshness,
        time_limit: Duration,
    ) -> Result<(Vec<NamedItem>, Revision), CatalogError> {
        let deadline = self.deadline_after(time_limit);
        let mut items = Vec::new();
        let mut after = None;
        let mut first_revision = None;
        loop {
            let query = Query::List {
                filter: filter.clone(),
                after: after.take(),
                limit: u32::try_from(PAGE_ITEMS_MAX).unwrap_or(u32::MAX),
            };
            let page = self.fetch_page(query, freshness, deadline).await?;
            // Return the first page's revision, so that a watch also delivers the changes that were
            // made while the later pages were being read.
            let revision = *first_revision.get_or_insert(page.revision);
            items.extend(page.items);
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok((items, revision)),
            }
        }
    }

    /// Waits for changes after the revision `since`. Returns them in order and without gaps, with
    /// the revision to continue from. The list is empty if nothing changed within `time_limit`,
    /// which is capped at one minute.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn watch(
        &self,
        since: Revision,
        filter: &Filter,
        time_limit: Duration,
    ) -> Result<(Vec<Change>, Revision), CatalogError> {
        let deadline = self.deadline_after(time_limit.min(Duration::from_micros(ASK_WAIT_MAX.0)));
        let operation = CatalogOperation::Watch(since, filter.clone());
        match self.request_once(operation, deadline).await {
            Ok(Response::Changes { changes, revision }) => Ok((changes, revision)),
            Ok(response) => Err(unexpected_response(&response)),
            Err(RequestLost::Sent) => Ok((Vec::new(), since)),
            Err(RequestLost::NotSent(error)) => Err(error),
        }
    }

    /// Returns the status of the replica that this client is connected to.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn status(&self, time_limit: Duration) -> Result<ReplicaStatus, CatalogError> {
        let operation = CatalogOperation::Query(Query::Status, Freshness::Stale);
        let response = self.request(operation, self.deadline_after(time_limit)).await?.0;
        let Response::Status(status) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(status)
    }

    /// Changes the membership.
    ///
    /// # Errors
    /// See [`CatalogError`]. Returns [`CatalogError::OutcomeUnknown`] if the response was lost; the
    /// caller should then check the member list.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        time_limit: Duration,
    ) -> Result<(), CatalogError> {
        let operation = CatalogOperation::ChangeMembership(change);
        let response = self.request(operation, self.deadline_after(time_limit)).await?.0;
        if response == Response::MembershipChanged {
            Ok(())
        } else {
            Err(unexpected_response(&response))
        }
    }

    /// Closes the connection, unless there are clones. Without this call the replica keeps the
    /// connection open until its idle timeout.
    pub async fn close(self) {
        drop(self.requests);
        if let Some(mut connection) = Arc::into_inner(self.connection) {
            timeout(CLOSE_TIMEOUT, connection.join()).await.ok();
        }
    }

    fn deadline_after(&self, time_limit: Duration) -> Time {
        self.clock.now() + Span::of(time_limit)
    }

    fn take_session(&self) -> Option<Session> {
        self.idle_sessions.locked().pop()
    }

    async fn open_session(&self, deadline: Time) -> Result<Session, CatalogError> {
        let operation = CatalogOperation::Command(None, CatalogCommand::OpenSession);
        let response = self.request(operation, deadline).await?.0;
        let Response::Applied(CommandReply::SessionOpened { session: number }) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(Session { number, seq: 0 })
    }

    async fn fetch_page(
        &self,
        query: Query,
        freshness: Freshness,
        deadline: Time,
    ) -> Result<ItemPage, CatalogError> {
        let operation = CatalogOperation::Query(query, freshness);
        let response = self.request(operation, deadline).await?.0;
        let Response::Found(page) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(page)
    }

    /// Retries a request until there is a response or the deadline has passed. Also returns whether
    /// the response came on the first attempt.
    fn request(
        &self,
        operation: CatalogOperation,
        deadline: Time,
    ) -> BoxFuture<'_, Result<(Response, bool), CatalogError>> {
        Box::pin(async move {
            // A membership change has no session, so it is not resent once it may have been
            // applied.
            let may_retry = !matches!(operation, CatalogOperation::ChangeMembership(_));
            let is_write = matches!(
                operation,
                CatalogOperation::Command(Some(_), _) | CatalogOperation::ChangeMembership(_)
            );
            let mut backoff = Backoff::default();
            let mut is_first_attempt = true;
            let mut may_be_applied = false;
            let mut lacks_quorum = false;
            loop {
                let now = self.clock.now();
                // Extend the deadline by the network latency of three steps: connecting, opening a
                // session and running the command.
                let deadline = deadline + Span(3 * latency_allowance(&self.connection_info).0);
                let result =
                    self.request_once(operation.clone(), deadline.min(now + ATTEMPT_TIMEOUT)).await;
                let error = match result {
                    Ok(Response::Error(
                        RequestError::NotLeader { .. } | RequestError::NoQuorum,
                    )) => CatalogError::NoQuorum,
                    Ok(Response::Error(RequestError::Busy)) => CatalogError::Busy,
                    Ok(Response::Error(RequestError::OutcomeUnknown)) | Err(RequestLost::Sent) => {
                        may_be_applied |= is_write;
                        CatalogError::NoQuorum
                    }
                    Ok(response) => return Ok((response, is_first_attempt)),
                    // Keep reporting `NoQuorum`: an earlier attempt reached a replica, and this
                    // attempt only timed out while dialling the next replica.
                    Err(RequestLost::NotSent(_)) if lacks_quorum => CatalogError::NoQuorum,
                    Err(RequestLost::NotSent(error)) => error,
                };
                lacks_quorum = error == CatalogError::NoQuorum;
                if may_be_applied && !may_retry {
                    return Err(CatalogError::OutcomeUnknown);
                }
                let pause = backoff.next_wait().min(RETRY_DELAY_MAX);
                if self.clock.now() + Span::of(pause) >= deadline {
                    return Err(if may_be_applied { CatalogError::OutcomeUnknown } else { error });
                }
                is_first_attempt = false;
                sleep(pause).await;
            }
        })
    }

    async fn request_once(
        &self,
        operation: CatalogOperation,
        deadline: Time,
    ) -> Result<Response, RequestLost> {
        let (reply, reply_receiver) = oneshot::channel();
        let closed_error =
            || RequestLost::NotSent(CatalogError::Unreachable("the client is closed".to_owned()));
        let request = PendingRequest { operation, deadline, reply };
        self.requests.send(request).await.map_err(|_| closed_error())?;
        reply_receiver.await.unwrap_or_else(|_| Err(closed_error()))
    }
}

/// Converts a response of the wrong kind into its error.
fn unexpected_response(response: &Response) -> CatalogError {
    match response {
        Response::Error(RequestError::Compacted { oldest }) => {
            CatalogError::Compacted { oldest: *oldest }
        }
        Response::Error(RequestError::InvalidChange) => CatalogError::InvalidChange,
        Response::Error(RequestError::NoQuorum | RequestError::NotLeader { .. }) => {
            CatalogError::NoQuorum
        }
        Response::Error(RequestError::Busy) => CatalogError::Busy,
        Response::Error(RequestError::OutcomeUnknown) => CatalogError::OutcomeUnknown,
        Response::Applied(CommandReply::Refused(refusal)) => CatalogError::Refused(*refusal),
        Response::Applied(
            CommandReply::SessionOpened { .. }
            | CommandReply::Done { .. }
            | CommandReply::Granted { .. },
        )
        | Response::Found(_)
        | Response::Changes { .. }
        | Response::Status(_)
        | Response::MembershipChanged => CatalogError::UnexpectedResponse,
    }
}

fn refusal_reason(refusal: Refusal) -> String {
    let reason = match refusal {
        Refusal::NotFound => "there is no such name",
        Refusal::OwnedByOther => "the name belongs to someone else",
        Refusal::VersionMismatch { version: 0 } => {
            "the name does not exist, but the command expected a version of it"
        }
        Refusal::VersionMismatch { version } => {
            return format!("the entry has version {version}, not the expected one");
        }
        Refusal::NotAllowed => "the role in this host's certificate does not allow the command",
        Refusal::Malformed => "a name or a value is not well-formed or too long",
        Refusal::Outdated => "a newer process of the same name has registered",
        Refusal::Full => "the catalog has reached its limit on the number of names",
        Refusal::UnknownSession => "the client's session has expired",
        Refusal::AlreadySuperseded => "a later command of the same session was already applied",
    };
    reason.to_owned()
}

/// Maximum number of requests waiting to be sent.
const REQUESTS_MAX: usize = 4_096;
/// Time limit for one attempt, after which the client switches to another replica.
const ATTEMPT_TIMEOUT: Span = Span::secs(2);
/// How long `close` waits for the connection task to finish.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum delay between attempts.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
