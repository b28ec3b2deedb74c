//! A client of the catalog: sends requests to any replica, and retries until a deadline.
//!
//! Commands are numbered within a session, so a command whose response was lost can be resent and
//! is still applied only once (C10). After the deadline, [`CatalogError`] reports whether the
//! change may have been applied.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_proto::catalog::{
    CatalogCommand, Change, CommandId, CommandReply, Filter, Freshness, Item, ItemPage, Key,
    KeyKind, Member, MembershipChange, NamedItem, Pattern, Query, Refusal, ReplicaStatus,
    RequestError, Response, Revision, Value,
};
use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_proto::limits::{ASK_WAIT_MAX, PAGE_ITEMS_MAX};
use muster_proto::wire::CatalogOperation;
use muster_proto::{Span, Time};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::connection::{
    self, ClientConnection, ClientScope, LearnedFacts, PendingRequest, RequestLost, allowance,
    to_span,
};
use muster_transport::Backoff;
use muster_transport::clock::Clock;
use muster_transport::identity::Credentials;
use muster_transport::tasks::{BoxFuture, Tasks};

/// A catalog client. Clones share one connection, which is opened on the first request and reopened
/// when needed.
#[derive(Clone, Debug)]
pub struct CatalogClient {
    requests: mpsc::Sender<PendingRequest>,
    clock: Clock,
    sessions: Arc<Mutex<Vec<Session>>>,
    learned: Arc<LearnedFacts>,
    connection: Arc<Tasks>,
}

/// A session without a pending command.
#[derive(Clone, Copy, Debug)]
struct Session {
    number: u64,
    /// The number of the last command.
    seq: u64,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// No replica was reached; nothing was changed.
    #[error("no catalog can be reached: {0}")]
    Unreachable(String),
    /// No majority of replicas was reached; nothing was changed.
    #[error("no quorum: too few replicas of the catalog reach each other")]
    NoQuorum,
    /// The catalog is overloaded, or a membership change is pending; nothing was changed.
    #[error("the catalog is busy")]
    Busy,
    /// Whether the command was applied is unknown.
    #[error("the catalog did not confirm the command, which may or may not have been applied")]
    OutcomeUnknown,
    /// The changes after the revision are no longer kept.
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
    /// The response does not fit the request.
    #[error("unexpected reply from the catalog")]
    UnexpectedResponse,
}

impl Diagnostic for CatalogError {
    fn code(&self) -> &'static str {
        match self {
            CatalogError::Unreachable(_) => "MU0702",
            CatalogError::NoQuorum => "MU0703",
            CatalogError::Busy => "MU0704",
            CatalogError::OutcomeUnknown => "MU0705",
            CatalogError::Compacted { .. } => "MU0706",
            CatalogError::InvalidChange => "MU0707",
            CatalogError::Refused(_) => "MU0708",
            CatalogError::UnexpectedResponse => "MU0709",
        }
    }

    /// Scripts can tell a change that may have been applied from one that was not.
    fn exit_code(&self) -> ExitCode {
        if *self == CatalogError::OutcomeUnknown {
            ExitCode::Unreachable
        } else {
            ExitCode::Failed
        }
    }
}

impl CatalogClient {
    /// Creates a client of the replicas at `members`, a minority of which may be down. `credentials` determine the
    /// federation.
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
        assert!(!members.is_empty(), "a catalog has a replica");
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let clock = Clock::start();
        let mut tasks = Tasks::new();
        let learned = Arc::<LearnedFacts>::default();
        let line = ClientConnection::new(
            members,
            scope,
            credentials,
            clock,
            receiver,
            Arc::clone(&learned),
        );
        tasks.spawn("catalog client", line.run());
        CatalogClient {
            requests,
            clock,
            sessions: Arc::default(),
            learned,
            connection: Arc::new(tasks),
        }
    }

    /// Returns this process's address as seen by the catalog, once the catalog has reported it.
    pub fn seen_from(&self) -> watch::Receiver<Option<IpAddr>> {
        self.learned.seen_from.subscribe()
    }

    /// Returns the addresses of the members. The client asks for them while this receiver exists.
    pub fn follow_members(&self) -> watch::Receiver<Vec<String>> {
        self.learned.members.subscribe()
    }

    /// Returns the members, as the connected replica knows them.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn members(&self, patience: Duration) -> Result<Vec<Member>, CatalogError> {
        let filter = Filter {
            kind: KeyKind::Member,
            names: Pattern::All,
        };
        let (items, _) = self.list(&filter, Freshness::Stale, patience).await?;
        let member_of = |named: NamedItem| {
            let Value::Member(member) = named.item.value else {
                return None;
            };
            Some(member)
        };
        Ok(items.into_iter().filter_map(member_of).collect())
    }

    /// Returns the storage and identity of the replica at `address`.
    ///
    /// # Errors
    /// Fails if the replica cannot be reached.
    pub async fn identify_replica(
        address: &str,
        credentials: &Arc<Credentials>,
        patience: Duration,
    ) -> Result<Member, CatalogError> {
        let addresses = vec![address.to_owned()];
        let client = CatalogClient::of_replica(addresses.clone(), Arc::clone(credentials));
        let status = client.status(patience).await?;
        client.close().await;
        let peer = connection::identity_at(address, credentials).await;
        Ok(Member {
            node: status.node,
            peer: peer.map_err(CatalogError::Unreachable)?,
            addresses,
        })
    }

    /// Changes the directory.
    ///
    /// # Errors
    /// See [`CatalogError`]; [`CatalogError::Refused`] if the command was received and not executed.
    pub async fn command(
        &self,
        command: CatalogCommand,
        patience: Duration,
    ) -> Result<CommandReply, CatalogError> {
        let until = self.deadline_after(patience);
        loop {
            let mut session = match self.take_session() {
                Some(session) => session,
                None => self.open_session(until).await?,
            };
            session.seq += 1;
            let op = CommandId {
                session: session.number,
                seq: session.seq,
            };
            let operation = CatalogOperation::Command(Some(op), command.clone());
            let (response, is_first) = self.request(operation, until).await?;
            let Response::Applied(reply) = response else {
                return Err(unexpected_response(&response));
            };
            match reply {
                // The session was dropped for lack of space before this command; another session can execute it.
                CommandReply::Refused(Refusal::UnknownSession) if is_first => continue,
                CommandReply::Refused(Refusal::UnknownSession) => {
                    return Err(CatalogError::OutcomeUnknown);
                }
                CommandReply::Refused(_)
                | CommandReply::SessionOpened { .. }
                | CommandReply::Done { .. }
                | CommandReply::Granted { .. } => {}
            }
            self.with_sessions(|sessions| sessions.push(session));
            return match reply {
                CommandReply::Refused(refusal) => Err(CatalogError::Refused(refusal)),
                CommandReply::SessionOpened { .. }
                | CommandReply::Done { .. }
                | CommandReply::Granted { .. } => Ok(reply),
            };
        }
    }

    /// Returns the item of a key, with the revision and age of the response.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn get(
        &self,
        key: Key,
        freshness: Freshness,
        patience: Duration,
    ) -> Result<(Option<Item>, ItemPage), CatalogError> {
        let until = self.deadline_after(patience);
        let mut found = self.fetch_page(Query::Get(key), freshness, until).await?;
        let item = found.items.pop().map(|named| named.item);
        Ok((item, found))
    }

    /// Lists all matching items, page by page, with the revision from which a watch delivers every later change.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn list(
        &self,
        filter: &Filter,
        freshness: Freshness,
        patience: Duration,
    ) -> Result<(Vec<NamedItem>, Revision), CatalogError> {
        let until = self.deadline_after(patience);
        let (mut all, mut after, mut first) = (Vec::new(), None, None);
        loop {
            let query = Query::List {
                filter: filter.clone(),
                after: after.take(),
                limit: u32::try_from(PAGE_ITEMS_MAX).unwrap_or(u32::MAX),
            };
            let found = self.fetch_page(query, freshness, until).await?;
            // A watch from the first page's revision delivers the changes made while later pages were read.
            let revision = *first.get_or_insert(found.revision);
            all.extend(found.items);
            match found.next {
                Some(next) => after = Some(next),
                None => return Ok((all, revision)),
            }
        }
    }

    /// Waits for changes after a revision. Returns them in order and without gaps, with the revision to continue
    /// from. Returns none if there were none within `patience`, which is at most a minute.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn watch(
        &self,
        since: Revision,
        filter: &Filter,
        patience: Duration,
    ) -> Result<(Vec<Change>, Revision), CatalogError> {
        let until = self.deadline_after(patience.min(Duration::from_micros(ASK_WAIT_MAX.0)));
        let operation = CatalogOperation::Watch(since, filter.clone());
        match self.request_once(operation, until).await {
            Ok(Response::Changes { changes, revision }) => Ok((changes, revision)),
            Ok(response) => Err(unexpected_response(&response)),
            Err(RequestLost::Sent) => Ok((Vec::new(), since)),
            Err(RequestLost::NotSent(why)) => Err(CatalogError::Unreachable(why)),
        }
    }

    /// Returns the status of the replica that this client is connected to.
    ///
    /// # Errors
    /// See [`CatalogError`].
    pub async fn status(&self, patience: Duration) -> Result<ReplicaStatus, CatalogError> {
        let operation = CatalogOperation::Query(Query::Status, Freshness::Stale);
        let response = self
            .request(operation, self.deadline_after(patience))
            .await?
            .0;
        let Response::Status(status) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(status)
    }

    /// Changes the membership.
    ///
    /// # Errors
    /// See [`CatalogError`]. If the response was lost it is [`CatalogError::OutcomeUnknown`]: check the members.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        patience: Duration,
    ) -> Result<(), CatalogError> {
        let operation = CatalogOperation::ChangeMembership(change);
        let response = self
            .request(operation, self.deadline_after(patience))
            .await?
            .0;
        if response == Response::MembershipChanged {
            Ok(())
        } else {
            Err(unexpected_response(&response))
        }
    }

    /// Closes the connection, unless there are clones. Without this call the replica keeps the link until its idle
    /// time-out.
    pub async fn close(self) {
        drop(self.requests);
        if let Some(mut line) = Arc::into_inner(self.connection) {
            timeout(CLOSE_TIMEOUT, line.join()).await.ok();
        }
    }

    fn deadline_after(&self, patience: Duration) -> Time {
        self.clock.now() + to_span(patience)
    }

    fn with_sessions<T>(&self, look: impl FnOnce(&mut Vec<Session>) -> T) -> T {
        look(&mut self.sessions.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn take_session(&self) -> Option<Session> {
        self.with_sessions(Vec::pop)
    }

    async fn open_session(&self, until: Time) -> Result<Session, CatalogError> {
        let operation = CatalogOperation::Command(None, CatalogCommand::OpenSession);
        let response = self.request(operation, until).await?.0;
        let Response::Applied(CommandReply::SessionOpened { session: number }) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(Session { number, seq: 0 })
    }

    async fn fetch_page(
        &self,
        query: Query,
        freshness: Freshness,
        until: Time,
    ) -> Result<ItemPage, CatalogError> {
        let operation = CatalogOperation::Query(query, freshness);
        let response = self.request(operation, until).await?.0;
        let Response::Found(found) = response else {
            return Err(unexpected_response(&response));
        };
        Ok(found)
    }

    /// Repeats a request until there is a response or the deadline has passed. Also returns whether the first try was
    /// answered.
    fn request(
        &self,
        operation: CatalogOperation,
        until: Time,
    ) -> BoxFuture<'_, Result<(Response, bool), CatalogError>> {
        Box::pin(async move {
            let may_repeat = !matches!(operation, CatalogOperation::ChangeMembership(_));
            let changes = matches!(
                operation,
                CatalogOperation::Command(Some(_), _) | CatalogOperation::ChangeMembership(_)
            );
            let mut backoff = Backoff::default();
            let mut is_first = true;
            let mut is_open = false;
            let mut lacks_quorum = false;
            loop {
                let now = self.clock.now();
                // Allow three round trips: to connect, to open a session and to run the command.
                let until = until + Span(3 * allowance(&self.learned).0);
                let tried = self
                    .request_once(operation.clone(), until.min(now + TRY_TIMEOUT))
                    .await;
                let why = match tried {
                    Ok(Response::Error(
                        RequestError::NotLeader { .. } | RequestError::NoQuorum,
                    )) => CatalogError::NoQuorum,
                    Ok(Response::Error(RequestError::Busy)) => CatalogError::Busy,
                    Ok(Response::Error(RequestError::OutcomeUnknown)) | Err(RequestLost::Sent) => {
                        is_open |= changes;
                        CatalogError::NoQuorum
                    }
                    Ok(response) => return Ok((response, is_first)),
                    // A replica was reached before, and the deadline came while dialling the next.
                    Err(RequestLost::NotSent(_)) if lacks_quorum => CatalogError::NoQuorum,
                    Err(RequestLost::NotSent(why)) => CatalogError::Unreachable(why),
                };
                lacks_quorum = why == CatalogError::NoQuorum;
                if is_open && !may_repeat {
                    return Err(CatalogError::OutcomeUnknown);
                }
                let pause = backoff.next_wait().min(PAUSE_MAX);
                if self.clock.now() + to_span(pause) >= until {
                    return Err(if is_open {
                        CatalogError::OutcomeUnknown
                    } else {
                        why
                    });
                }
                is_first = false;
                sleep(pause).await;
            }
        })
    }

    /// Sends a request once.
    async fn request_once(
        &self,
        operation: CatalogOperation,
        deadline: Time,
    ) -> Result<Response, RequestLost> {
        let (reply, told) = oneshot::channel();
        let gone = || RequestLost::NotSent("the client is closed".to_owned());
        let request = PendingRequest {
            operation,
            deadline,
            reply,
        };
        self.requests.send(request).await.map_err(|_| gone())?;
        told.await.unwrap_or_else(|_| Err(gone()))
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
        Refusal::NeedsUpgrade => {
            "some replicas run a release without this command; upgrade all replicas"
        }
        Refusal::Full => "the catalog has reached its limit on the number of names",
        Refusal::UnknownSession => "the client's session has expired",
        Refusal::AlreadySuperseded => "a later command of the same session was already applied",
    };
    reason.to_owned()
}

/// Requests waiting to be sent.
const REQUESTS_MAX: usize = 4_096;
/// The time after which a client switches to another replica.
const TRY_TIMEOUT: Span = Span::secs(2);
/// The time that closing waits for the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest pause between tries.
const PAUSE_MAX: Duration = Duration::from_millis(500);
