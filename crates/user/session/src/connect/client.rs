//! A client's connection to a master: submits tasks, receives outcomes and transfers files.
//!
//! A [`Client`] has one control connection, and opens a bulk connection for its first file
//! transfer. If the connection breaks or the master restarts or moves, the client reconnects and
//! repeats its unanswered requests. Each submit still takes effect once, and each outcome is
//! returned once. A background async task, the *session*, maintains the control connection.
//!
//! All methods return a [`ClientError`] if the master is unreachable for
//! [`ClientOptions::reconnect_timeout`]. They also fail if the master was restored from a backup
//! that lacks one of this client's tasks.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_host::random_number;
use muster_host::tasks::{BoxFuture, Tasks};
use muster_proto::certificates::as_project_owner;
use muster_proto::limits::BATCH_MAX;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::reason::{Explanation, Sentence};
use muster_proto::task::FileRef;
use muster_proto::task_set::TaskSet;
use muster_proto::text::quantity::counted;
use muster_proto::wire::{
    CancelTasks, CancelWaiting, Delivered, Demand, DrainChange, DrainWindow, Drains, Explain,
    ExplainSubject, Follow, Frame, FrameKind, OptionChanges, Outcomes, OutputChunk, OutputSource,
    OutputUnavailable, PoolCapacity, Pools, ReadOutput, RetryChanged, RetryTasks, Status,
    StatusReply, StopTasks, Watch, allowed,
};
use muster_proto::{Digest, MasterId, Peer, Role, SourceUrl, TaskId};
use muster_store::Durability;
use muster_transport::endpoint::CloseReason;
use muster_transport::identity::Credentials;
use muster_transport::keys::KnownReplicas;
use muster_transport::keys::keep_renewed;
use muster_transport::route::SshRoute;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::DownloadTarget;
use crate::places::{ResultFile, ResultPlaces};

pub(crate) mod calls;
mod connect;
mod data_finder;
mod error;
mod files;
mod identity_check;
mod inspect;
mod local_store;
mod master_address;
mod outcome_digests;
mod outcome_watch;
mod receive_files;
mod send_files;
mod session;
mod submits;
mod task_states;
pub(crate) mod write_files;

pub use data_finder::DataFinder;
pub use error::ClientError;
pub use master_address::Relocation;
pub use muster_proto::task_set::TaskRange;
pub use muster_transfer::host_share::ShareDir;
pub use outcome_watch::{OutcomeWatch, WatchedOutcomes};
pub use submits::NewTasks;

use files::FileTransfers;
use identity_check::IdentityCheck;
use master_address::MasterAddress;
use outcome_digests::OutcomeDigests;
use session::{ReplySender, Session, SessionRequest};
use submits::SubmitSequence;

/// Merges task numbers, given in ascending order, into ranges.
pub fn to_ranges(tasks: impl IntoIterator<Item = TaskId>) -> Vec<TaskRange> {
    let mut ranges: Vec<TaskRange> = Vec::new();
    for task in tasks {
        match ranges.last_mut() {
            Some((_, last)) if last.0 + 1 == task.0 => *last = task,
            Some(_) | None => ranges.push((task, task)),
        }
    }
    ranges
}

/// A connection to a master that outlives the master's restarts.
///
/// Methods take `&self` and may run concurrently. [`Client::close`] flushes all requests; dropping
/// the client does not.
#[derive(Debug)]
pub struct Client {
    requests: mpsc::Sender<SessionRequest>,
    submits: Mutex<SubmitSequence>,
    /// A random part of the key that each submit carries. The master uses the key to recognise a
    /// submit that was sent twice, so the keys of different clients must differ.
    session_key: u64,
    files: Arc<FileTransfers>,
    /// Counter for the request ids that match replies to [`Client::read_output`] calls and queries.
    next_request_id: AtomicU64,
    /// Cache of the site storage locations (`SITE:NAME`) that this user is known to have write
    /// access to.
    writable_storage: Mutex<std::collections::BTreeSet<String>>,
    /// The error that ended the session.
    failure: Arc<OnceLock<ClientError>>,
    /// Checks after each reconnect that the master still has this client's tasks.
    identity: IdentityCheck,
    /// Detects a task that a restored master has run again with different outputs.
    outcome_digests: Arc<OutcomeDigests>,
    session_task: Tasks,
    /// Background tasks that renew the certificate and keep the ssh login open, because a client
    /// may run for weeks.
    _renewal: Tasks,
    user: Peer,
    /// The master's address at the initial connection. `files.address` follows later moves.
    address: SocketAddr,
}

/// The settings for a client's connection to its master.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The master's address.
    pub address: SocketAddr,
    /// The expected role of the peer: `Role::Master`, or `Role::Foreman` to query a site's foreman
    /// about its workers.
    pub role: Role,
    /// The project that the master must serve, or `None` if the user gave only an address.
    pub project: Option<String>,
    /// Where the client looks for a master that has moved.
    pub relocation: Relocation,
    /// The user's certificate.
    pub credentials: Arc<Credentials>,
    /// How long the master may be unreachable before the client fails.
    pub reconnect_timeout: Duration,
    /// The directory through which the client finds the file store of a master on the same host.
    pub share_dir: ShareDir,
    /// Whether results are synced to disk before the master may delete them. Syncing is unnecessary
    /// if the master exits with this program.
    pub durability: Durability,
}

impl Client {
    /// Connects to a master.
    ///
    /// # Errors
    /// Fails if the master cannot be reached within the reconnect timeout, or refuses the
    /// connection.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn connect(options: ClientOptions) -> BoxFuture<'static, Result<Client, ClientError>> {
        Box::pin(async move {
            let (requests, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
            let failure = Arc::new(OnceLock::new());
            let (connected, connected_receiver) = oneshot::channel();
            let identity = IdentityCheck::default();
            let master_address = Arc::new(MasterAddress::new(&options));
            let files = Arc::new(FileTransfers::new(options.clone(), Arc::clone(&master_address)));
            let session = Session::new(
                options.clone(),
                Arc::clone(&files),
                receiver,
                Arc::clone(&failure),
                identity.clone(),
            );
            let outcome_digests = session.outcome_digests();
            let mut session_task = Tasks::new();
            session_task.spawn("client", session.run(connected));
            let mut renewal = Tasks::new();
            options.credentials.add_parent(options.address);
            renewal.spawn("certificate", keep_renewed((*options.credentials).clone()));
            if let Some(route) = SshRoute::of_credentials(&options.credentials) {
                renewal.spawn("ssh login", super::ssh_login::keep_open(route));
            }
            let is_peer_master = options.role == Role::Master;
            let mut client = Client {
                _renewal: renewal,
                user: options.credentials.peer().clone(),
                address: options.address,
                requests,
                submits: Mutex::new(SubmitSequence { session: random_number(), sequence: 0 }),
                session_key: random_number(),
                files,
                next_request_id: AtomicU64::new(0),
                writable_storage: Mutex::default(),
                failure,
                identity,
                outcome_digests,
                session_task,
            };
            if connected_receiver.await.is_err() {
                let error = client.session_error();
                if let ClientError::Refused {
                    reason: CloseReason::NotInvited { catalog }, ..
                } = &error
                {
                    KnownReplicas::learn(&options.credentials, catalog);
                }
                return Err(error);
            }
            client.address = master_address.get();
            // A submitter who owns the project has a user's full rights within it.
            if is_peer_master && client.user.role == Role::Submitter {
                let owner = client.queue_info().await?.owner;
                if let Some(user) = as_project_owner(&client.user, owner.as_deref()) {
                    client.user = user;
                }
            }
            Ok(client)
        })
    }

    /// Like [`Client::connect`], but waits at most `timeout` for the initial connection.
    ///
    /// # Errors
    /// Fails if the master does not answer in time, or refuses the connection.
    pub async fn connect_within(
        options: ClientOptions,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        if options.reconnect_timeout <= timeout {
            return Client::connect(options).await;
        }
        // A client's timeout is fixed, so probe with a temporary client that has the short timeout.
        let probe_options = ClientOptions { reconnect_timeout: timeout, ..options.clone() };
        let probe = Client::connect(probe_options).await?;
        let address = probe.address();
        probe.close().await;
        Client::connect(ClientOptions { address, ..options }).await
    }

    /// Returns a warning if a master that was restored from a backup has run tasks again, and their
    /// outputs differ from those already downloaded. Covers the time since the last call.
    pub fn take_restore_warning(&self) -> Option<String> {
        let changed = self.outcome_digests.take_changed();
        let mut tasks = changed.ranges().flat_map(muster_proto::task_set::tasks_of);
        let first = tasks.next()?;
        let others = match tasks.count() {
            0 => String::new(),
            count => format!(" and {}", counted(count, "other task")),
        };
        Some(format!(
            "the master was restored and has run {first}{others} again with other results, which `muster wait` downloads"
        ))
    }

    /// Checks whether `task` has read inputs that differ from the files that this client
    /// downloaded. This can happen when a master is restored from a backup and runs tasks again.
    ///
    /// `producers` are the tasks that wrote the inputs. Returns the first producer whose outputs
    /// differ.
    pub(crate) fn find_diverged(&self, task: TaskId, producers: &[TaskId]) -> Option<TaskId> {
        self.outcome_digests.find_diverged(task, producers)
    }

    /// Returns the master's address at the time of the initial connection.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the master's most recent address.
    pub fn current_address(&self) -> SocketAddr {
        self.files.address.get()
    }

    /// Returns whether the client is currently connected. A disconnected client keeps trying to
    /// reconnect.
    pub fn is_connected(&self) -> bool {
        self.files.address.is_connected()
    }

    /// The certificate of this connection.
    pub fn credentials(&self) -> &Credentials {
        &self.files.options.credentials
    }

    /// The authenticated user of this connection.
    pub fn user(&self) -> &Peer {
        &self.user
    }

    /// Subscribes to the present and future outcomes of `ranges`, replacing any earlier
    /// subscription.
    ///
    /// A range that ends at `u64::MAX` covers only this user's tasks. Callers that collect results
    /// should use an [`OutcomeWatch`] instead.
    pub async fn watch(&self, ranges: Vec<TaskRange>) -> Result<OutcomeStream, ClientError> {
        self.check_allowed(FrameKind::Watch)?;
        self.identity.record_used_tasks(&ranges);
        self.subscribe(Watch { ranges }.into()).await
    }

    /// Subscribes to the outcome of any user's task, leaving the outcome for its owner to collect.
    pub async fn follow(&self, task: TaskId) -> Result<OutcomeStream, ClientError> {
        self.identity.record_used_tasks(&[(task, task)]);
        self.subscribe(Follow { task }.into()).await
    }

    async fn subscribe(&self, frame: Frame) -> Result<OutcomeStream, ClientError> {
        let (sender, receiver) = mpsc::channel(session::OUTCOMES_WAITING_MAX);
        self.send_request(SessionRequest::Watch(frame, sender)).await?;
        Ok(OutcomeStream { receiver, failure: Arc::clone(&self.failure) })
    }

    /// Tells the master that the user has the outcomes of `tasks` and their files, so that the
    /// master may remove them.
    pub async fn mark_delivered(&self, tasks: &[TaskId]) -> Result<(), ClientError> {
        for batch in tasks.chunks(BATCH_MAX) {
            let tasks = batch.to_vec();
            self.send_request(SessionRequest::Delivered(Delivered { tasks })).await?;
        }
        Ok(())
    }

    /// Cancels the tasks of `ranges` that have no outcome; returns their number.
    pub async fn cancel(&self, ranges: Vec<TaskRange>) -> Result<u64, ClientError> {
        self.identity.record_used_tasks(&ranges);
        self.request(CancelTasks { ranges }.into(), ReplySender::Cancelled).await
    }

    /// Cancels tasks, waits until they have stopped, and returns their number. Running tasks are
    /// asked to exit, and the files that they save arrive with their outcomes.
    pub async fn stop(&self, ranges: Vec<TaskRange>) -> Result<u64, ClientError> {
        self.identity.record_used_tasks(&ranges);
        self.request(StopTasks { ranges }.into(), ReplySender::Cancelled).await
    }

    /// Cancels the tasks that are not leased to a worker or foreman, and returns how many.
    pub async fn cancel_waiting(&self, ranges: Vec<TaskRange>) -> Result<u64, ClientError> {
        self.identity.record_used_tasks(&ranges);
        self.request(CancelWaiting { ranges }.into(), ReplySender::Cancelled).await
    }

    /// Like [`Client::stop`], but does not wait for the tasks to stop.
    pub async fn begin_stop(&self, ranges: Vec<TaskRange>) -> Result<(), ClientError> {
        let (sender, _) = oneshot::channel();
        let frame = StopTasks { ranges }.into();
        self.send_request(SessionRequest::Frame(frame, ReplySender::Cancelled(sender))).await
    }

    /// Retries failed tasks under new numbers, and applies `changes` to the options of
    /// `tasks_to_change`.
    ///
    /// Each entry of `tasks` is a failed task and, if the user has already resubmitted that task,
    /// its new number. Returns the retried tasks with their new numbers.
    pub async fn retry_changed(
        &self,
        tasks: &[(TaskId, Option<TaskId>)],
        tasks_to_change: &TaskSet,
        changes: OptionChanges,
    ) -> Result<Vec<(TaskId, TaskId)>, ClientError> {
        let mut retried = Vec::new();
        for batch in tasks.chunks(BATCH_MAX) {
            let tasks = batch.to_vec();
            let changed: Vec<TaskId> = batch
                .iter()
                .filter(|(task, new_number)| {
                    new_number.is_none() && tasks_to_change.contains(*task)
                })
                .map(|(task, _)| *task)
                .collect();
            let frame = if changed.is_empty() {
                Frame::from(RetryTasks { tasks })
            } else {
                RetryChanged { tasks, changed, changes }.into()
            };
            retried.extend(self.request(frame, ReplySender::Retried).await?);
        }
        Ok(retried)
    }

    /// Drains hosts, workers or sites, so that they get no new tasks, or ends such a drain.
    ///
    /// Returns all drain windows. Pass no windows to query them without changing anything.
    pub async fn drain(
        &self,
        change: DrainChange,
        windows: Vec<DrainWindow>,
    ) -> Result<Vec<DrainWindow>, ClientError> {
        // The master ignores this field in a user's request.
        let master = MasterId(0);
        let drains = Drains { master, change, windows };
        self.request(drains.into(), ReplySender::Drained).await
    }

    /// Returns the waiting tasks for which the caller may start workers, and the drained hosts.
    /// `workers` is how many more workers the caller can start.
    pub async fn demand(&self, workers: u32) -> Result<Demand, ClientError> {
        self.request(PoolCapacity { workers }.into(), ReplySender::Demand).await
    }

    /// Makes the master forget a lost site. The next status shows the result.
    pub async fn forget_site(&self, site: String) -> Result<(), ClientError> {
        self.check_allowed(FrameKind::ForgetSite)?;
        let frame = muster_proto::wire::ForgetSite { site };
        self.send_request(SessionRequest::ForgetSite(frame)).await
    }

    /// Makes the master withdraw every site's reserve. Called before stopping the master.
    pub async fn withdraw_reserves(&self) -> Result<(), ClientError> {
        self.check_allowed(FrameKind::WithdrawReserves)?;
        self.send_request(SessionRequest::WithdrawReserves).await
    }

    /// Reports the time usage of the caller's worker pools, for display in the status of the master
    /// or foreman.
    pub async fn report_pools(&self, pools: Pools) -> Result<(), ClientError> {
        self.check_allowed(FrameKind::Pools)?;
        self.send_request(SessionRequest::Pools(pools)).await
    }

    /// Returns the master's status.
    pub async fn status(&self) -> Result<StatusReply, ClientError> {
        self.request(Status {}.into(), ReplySender::Status).await
    }

    /// Returns the history of a task or of a file, oldest event first.
    pub async fn explain(&self, subject: ExplainSubject) -> Result<Vec<String>, ClientError> {
        let lines = self.explanation(subject).await?;
        Ok(lines.iter().map(ToString::to_string).collect())
    }

    /// Returns the lines of [`Client::explain`] with their types, for machine-readable output.
    pub async fn explanation(
        &self,
        subject: ExplainSubject,
    ) -> Result<Vec<Sentence<Explanation>>, ClientError> {
        self.request(Explain { subject }.into(), |reply| ReplySender::Explained(subject, reply))
            .await
    }

    /// Returns one page of the task records from `first` to `last`, in order.
    pub async fn list_tasks(
        &self,
        first: TaskId,
        last: TaskId,
    ) -> Result<Vec<TaskRecord>, ClientError> {
        let lines = self.explain(ExplainSubject::Tasks(first, last)).await?;
        Ok(inspect::parse_records(&lines))
    }

    /// Reads a part of what a running task has written to `source`, from byte `from` on.
    pub async fn read_output(
        &self,
        task: TaskId,
        source: OutputSource,
        from: u64,
    ) -> Result<Result<OutputChunk, OutputUnavailable>, ClientError> {
        self.identity.record_used_tasks(&[(task, task)]);
        let request_id = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let frame = ReadOutput { ask: request_id, master: None, task, source, from };
        self.request(frame.into(), |reply| ReplySender::OutputRead(request_id, reply)).await
    }

    /// Uploads the `files` that the master does not have.
    ///
    /// # Errors
    /// Fails if a file cannot be read or does not match its digest, or the master cannot be
    /// reached.
    pub fn put_files<'a>(
        &'a self,
        files: &'a [(Digest, PathBuf)],
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            self.check_allowed(FrameKind::Submit)?;
            self.files.put(files).await
        })
    }

    /// Returns how many bytes of files this client has sent.
    pub fn sent_file_bytes(&self) -> u64 {
        self.files.sent_bytes()
    }

    /// Sends the master the source URLs of large files, so that sites can download them directly.
    /// Small files are skipped.
    pub async fn put_source_urls(
        &self,
        sources: &[(FileRef, SourceUrl)],
    ) -> Result<(), ClientError> {
        self.files.put_source_urls(sources).await
    }

    /// Downloads files to their names below `root`. Each is verified and appears whole or not at
    /// all.
    ///
    /// # Errors
    /// Fails if the master lacks a file, a file cannot be written, or the master cannot be reached.
    /// Files downloaded before the error are kept.
    pub fn get_files<'a>(
        &'a self,
        root: &'a Path,
        targets: &'a [DownloadTarget],
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let files = Vec::from_iter(targets.iter().map(ResultFile::plain));
            self.files.get(root, &files).await
        })
    }

    /// Downloads task results below `root`. `places` decides which existing files may be
    /// overwritten, and records the results that cannot be written.
    ///
    /// # Errors
    /// Fails if the master cannot be reached or, in a command-line run, if a transfer keeps
    /// failing. Files downloaded before the error are kept.
    pub(crate) async fn get_results(
        &self,
        root: &Path,
        places: &Arc<ResultPlaces>,
        files: &[ResultFile],
        durability: Durability,
    ) -> Result<(), ClientError> {
        self.files.get_results(root, places, files, durability).await
    }

    /// Returns the setting [`ClientOptions::durability`].
    pub fn durability(&self) -> Durability {
        self.files.options.durability
    }

    /// Closes the connection after the master has received all requests.
    pub fn close(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            drop(self.requests);
            self.session_task.join().await;
            self.files.close().await;
        })
    }

    /// Closes the bulk connection, which lets the master delete uploaded files that no task refers
    /// to.
    pub(crate) async fn release_files(&self) {
        self.files.close().await;
    }

    /// Returns an error if the user's role may not send frames of this kind. The client checks
    /// first because the master would just close the connection.
    fn check_allowed(&self, kind: FrameKind) -> Result<(), ClientError> {
        if allowed(self.user.role, kind) {
            Ok(())
        } else {
            Err(ClientError::NotAllowed(self.user.clone()))
        }
    }

    /// Returns a handle with which the threads that prepare tasks can look up files in site
    /// storage.
    pub fn data_finder(&self) -> DataFinder {
        DataFinder { requests: self.requests.clone(), user: self.user.clone() }
    }

    async fn request<T>(
        &self,
        frame: Frame,
        reply: impl FnOnce(oneshot::Sender<T>) -> ReplySender,
    ) -> Result<T, ClientError> {
        self.check_allowed(frame.kind())?;
        let (sender, receiver) = oneshot::channel();
        self.send_request(SessionRequest::Frame(frame, reply(sender))).await?;
        receiver.await.map_err(|_| self.session_error())
    }

    async fn send_request(&self, request: SessionRequest) -> Result<(), ClientError> {
        self.requests.send(request).await.map_err(|_| self.session_error())
    }

    fn session_error(&self) -> ClientError {
        session_error(&self.failure)
    }
}

/// The outcomes of watched tasks, in the order in which they arrive.
#[derive(Debug)]
pub struct OutcomeStream {
    receiver: mpsc::Receiver<Outcomes>,
    failure: Arc<OnceLock<ClientError>>,
}

impl OutcomeStream {
    /// Waits for more outcomes; `None` after another watch has replaced this one. Cancel safe.
    ///
    /// Each outcome is returned once, even if the master repeats it.
    pub async fn next(&mut self) -> Result<Option<Outcomes>, ClientError> {
        match self.receiver.recv().await {
            Some(outcomes) => Ok(Some(outcomes)),
            None if self.failure.get().is_some() => Err(session_error(&self.failure)),
            None => Ok(None),
        }
    }
}

fn session_error(failure: &OnceLock<ClientError>) -> ClientError {
    let failure = failure.get().cloned();
    failure.expect("a session ends by failing, or by a close that takes the client away")
}

/// Maximum number of requests queued for the session. Further callers wait.
const REQUESTS_QUEUED_MAX: usize = 64;
