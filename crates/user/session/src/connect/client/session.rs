//! The async task that maintains a client's control connection.
//!
//! It sends the client's requests and routes each reply to the waiting caller. After a reconnect it
//! checks that the master still knows the client's tasks, and resends the unanswered requests.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_proto::limits::{OUTCOMES_OUT_MAX, RANGES_MAX};
use muster_proto::reason::{Explanation, Sentence};
use muster_proto::task::FileRef;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{
    Answer, CloseCode, DataUnavailable, Delivered, Demand, DescribeQueue, DrainWindow,
    ExplainSubject, ForgetSite, FoundData, Frame, InspectReply, KeyedTasks, Outcomes, OutputChunk,
    OutputUnavailable, Pools, QueueInfo, ReadOutputReply, StateRange, StatusReply, SubmitRecord,
    SubmitRefusal, Submitted, Updated, Watch, WithdrawReserves,
};
use muster_proto::{Role, TaskId};
use muster_transport::outbox::EXIT_STALL_TIMEOUT;
use quinn::SendStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::connect::{Connection, FirstAttempt, check_close_reason, connect};
use super::files::FileTransfers;
use super::identity_check::IdentityCheck;
use super::outcome_digests::OutcomeDigests;
use super::{ClientError, ClientOptions, TaskRange, to_ranges};
use muster_transport::endpoint::{CloseReason, Link};
use muster_transport::frames::FrameReader;
use muster_transport::keys::KnownReplicas;

/// A request from the client to its session task.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most requests are frames")]
pub(super) enum SessionRequest {
    /// Send a frame and wait for its reply.
    Frame(Frame, ReplySender),
    /// Subscribe to outcomes with this frame, replacing the previous subscription.
    Watch(Frame, mpsc::Sender<Outcomes>),
    /// Tell the master that the user has these outcomes.
    Delivered(Delivered),
    /// Report the time usage of pools. The report is not resent after a reconnect.
    Pools(Pools),
    /// Make the master forget a lost site. The request has no reply.
    ForgetSite(ForgetSite),
    /// Make the master withdraw the reserves before it stops. The request has no reply.
    WithdrawReserves,
}

/// The channel that delivers the reply to a request.
#[derive(Debug)]
pub(super) enum ReplySender {
    /// The reply to the submit with this sequence number.
    Submitted(u64, oneshot::Sender<Result<Vec<TaskRange>, SubmitRefusal>>),
    /// Confirms that task keys were released.
    Released(oneshot::Sender<()>),
    /// The number of cancelled tasks.
    Cancelled(oneshot::Sender<u64>),
    Updated(oneshot::Sender<Updated>),
    /// The old and new numbers of retried tasks.
    Retried(oneshot::Sender<Vec<(TaskId, TaskId)>>),
    /// All drain windows.
    Drained(oneshot::Sender<Vec<DrainWindow>>),
    /// The tasks for which workers may be started.
    Demand(oneshot::Sender<Demand>),
    /// The issued task numbers and the queue's size limits; `None` if the master does not report
    /// them.
    Queue(oneshot::Sender<Option<QueueInfo>>),
    /// The states of tasks.
    States(oneshot::Sender<Vec<StateRange>>),
    /// The record of a submit; `None` if the master does not know the submit.
    Submit(oneshot::Sender<Option<SubmitRecord>>),
    /// The answer to the `Inspect` query with this id.
    Inspected(u64, oneshot::Sender<Answer>),
    Status(oneshot::Sender<StatusReply>),
    /// The reply to `Explain`: a task's history or a task list.
    Explained(ExplainSubject, oneshot::Sender<Vec<Sentence<Explanation>>>),
    /// The reply to the site file lookup with this id.
    Data(u64, oneshot::Sender<Result<FileRef, DataUnavailable>>),
    /// The reply to the site storage check with this id.
    Writable(u64, oneshot::Sender<muster_proto::wire::DataWritten>),
    /// The reply to the live output read with this id.
    OutputRead(u64, oneshot::Sender<Result<OutputChunk, OutputUnavailable>>),
}

/// Client state that is kept across reconnects.
#[derive(Debug)]
pub(super) struct Session {
    options: ClientOptions,
    requests: mpsc::Receiver<SessionRequest>,
    failure: Arc<OnceLock<ClientError>>,
    /// Checks after a reconnect that this client's task numbers still refer to the same tasks.
    identity: IdentityCheck,
    files: Arc<FileTransfers>,
    /// Encoded requests that await a reply, oldest first. They are resent after a reconnect.
    unanswered: VecDeque<(Vec<u8>, ReplySender)>,
    subscription: Option<Subscription>,
    /// Tasks whose outcomes have been delivered to the user. If a restarted master resends these
    /// outcomes, they are dropped.
    delivered: TaskSet,
    /// The tasks whose outcomes arrived before the last reconnect, and not since. A master that was
    /// restored meanwhile may run them again, which the client must learn before it trusts later tasks.
    rewatched: TaskSet,
    outcome_digests: Arc<OutcomeDigests>,
}

/// The current subscription to outcomes.
#[derive(Debug)]
struct Subscription {
    frame: Frame,
    sender: mpsc::Sender<Outcomes>,
    /// Tasks whose outcomes have been forwarded to the subscriber.
    seen: TaskSet,
}

/// Why a connection ended.
enum ConnectionEnd {
    /// The client was closed.
    Closed,
    /// The connection was lost; the session reconnects.
    Lost(CloseReason),
    /// The master stopped responding, and its replacement answered at this address.
    Moved(SocketAddr, Link),
}

impl Session {
    pub(super) fn new(
        options: ClientOptions,
        files: Arc<FileTransfers>,
        requests: mpsc::Receiver<SessionRequest>,
        failure: Arc<OnceLock<ClientError>>,
        identity: IdentityCheck,
    ) -> Session {
        Session {
            options,
            requests,
            failure,
            identity,
            files,
            unanswered: VecDeque::new(),
            subscription: None,
            delivered: TaskSet::default(),
            rewatched: TaskSet::default(),
            outcome_digests: Arc::default(),
        }
    }

    pub(super) fn outcome_digests(&self) -> Arc<OutcomeDigests> {
        Arc::clone(&self.outcome_digests)
    }

    /// Maintains the connection until the client is closed or an error is permanent.
    pub(super) async fn run(mut self, connected: oneshot::Sender<()>) {
        if let Err(error) = self.keep_connected(connected).await {
            // The failure is set before the reply senders drop, so that waiting callers find it.
            self.failure.set(error).ok();
        }
    }

    async fn keep_connected(&mut self, connected: oneshot::Sender<()>) -> Result<(), ClientError> {
        let mut connected = Some(connected);
        let files = Arc::clone(&self.files);
        let mut first_attempt = FirstAttempt::Known;
        let mut has_moved = false;
        loop {
            let connection = connect(&self.options, &files.address, first_attempt).await?;
            let Connection { address, link, sending, frames } = connection;
            has_moved |= address != self.options.address;
            files.address.set(address, &link.peer().name);
            if let Some(connected) = connected.take() {
                connected.send(()).ok();
            }
            let serve = async {
                if has_moved {
                    tokio::select! {
                        () = files.resend_unsubmitted() => {}
                        _ = link.closed() => {}
                    }
                }
                self.serve_connection(&link, sending, frames).await
            };
            let end = tokio::select! {
                end = serve => end?,
                (new_address, new_link) = files.address.dial_moved_when_silent(&link) => ConnectionEnd::Moved(new_address, new_link),
            };
            files.address.set_disconnected();
            first_attempt = match end {
                ConnectionEnd::Closed => {
                    link.finish(CloseCode::Done).await;
                    return Ok(());
                }
                ConnectionEnd::Moved(new_address, new_link) => {
                    FirstAttempt::Link(new_address, new_link)
                }
                // Another copy of this master, such as its standby, may have taken over.
                ConnectionEnd::Lost(CloseReason::Closed(CloseCode::OtherCopy)) => {
                    FirstAttempt::Successor
                }
                ConnectionEnd::Lost(reason) => {
                    tracing::debug!(%reason, "the connection to the master is lost; connecting again");
                    check_close_reason(address, reason)?;
                    FirstAttempt::Known
                }
            };
            link.close(CloseCode::Done);
        }
    }

    /// Checks the master's task numbers, repeats unanswered frames, and then sends requests and
    /// handles replies until the connection ends.
    async fn serve_connection(
        &mut self,
        link: &Link,
        mut sending: SendStream,
        mut frames: FrameReader,
    ) -> Result<ConnectionEnd, ClientError> {
        let mut bytes = Vec::new();
        // First ask which task numbers the master has issued.
        let mut awaits_numbering = self.reports_numbering();
        if awaits_numbering {
            Frame::from(DescribeQueue {}).encode(&mut bytes);
        }
        // A master that was restored from a backup may have given this client's task numbers to
        // other tasks. Hold back requests until `self.identity` has ruled that out from the reply.
        let mut is_sending_paused = awaits_numbering && self.identity.is_needed();
        if !is_sending_paused {
            self.resend_requests(&mut bytes);
        }
        loop {
            if sending.write_all(&bytes).await.is_err() {
                return Ok(ConnectionEnd::Lost(link.closed().await));
            }
            bytes.clear();
            tokio::select! {
                request = self.requests.recv(), if !is_sending_paused => match request {
                    Some(request) => self.start_request(request, &mut bytes),
                    None => {
                        if sending.finish().is_ok() {
                            tokio::select! {
                                _ = sending.stopped() => {}
                                () = link.wait_until_stalled(EXIT_STALL_TIMEOUT) => {}
                            }
                        }
                        return Ok(ConnectionEnd::Closed);
                    }
                },
                frame = frames.next(self.options.role) => match frame {
                    Ok(Frame::QueueInfo(info)) => {
                        self.identity.accept(&info.numbering)?;
                        self.files.address.set_id(info.numbering.master);
                        // The first `QueueInfo` answers the request above, not a caller's request.
                        if !std::mem::take(&mut awaits_numbering) {
                            self.answer_queue(info);
                        } else if std::mem::take(&mut is_sending_paused) {
                            self.resend_requests(&mut bytes);
                        }
                    }
                    Ok(frame) => if self.handle_frame(frame, &mut bytes).is_err() {
                        link.close(CloseCode::Protocol);
                        return Ok(ConnectionEnd::Lost(CloseReason::Closed(CloseCode::Protocol)));
                    },
                    Err(why) => {
                        tracing::debug!(%why, "the connection to the master was closed");
                        if timeout(CLOSE_REASON_TIMEOUT, link.closed()).await.is_err() {
                            link.close(CloseCode::Protocol);
                        }
                        return Ok(ConnectionEnd::Lost(link.closed().await));
                    }
                },
            }
        }
    }

    /// Whether the peer is a master. A foreman does not report task numbers and states.
    fn reports_numbering(&self) -> bool {
        self.options.role == Role::Master
    }

    /// Encodes the subscription and all unanswered requests into `bytes`, for a new connection.
    fn resend_requests(&mut self, bytes: &mut Vec<u8>) {
        if self.options.role == Role::Master
            // If this client itself runs inside a Muster task, tell the master which one.
            && let Some(caller) = super::submits::calling_task()
        {
            Frame::from(caller).encode(bytes);
        }
        self.rewatched = self.outcome_digests.tasks();
        self.encode_subscription(bytes);
        for (frame, _) in &self.unanswered {
            bytes.extend_from_slice(frame);
        }
    }

    /// Encodes the subscription, widened by the `rewatched` tasks.
    fn encode_subscription(&self, bytes: &mut Vec<u8>) {
        let Some(Subscription { frame, .. }) = &self.subscription else {
            return;
        };
        if let Frame::Watch(watch) = frame
            && !self.rewatched.is_empty()
            && watch.ranges.iter().all(|(_, last)| last.0 < u64::MAX)
        {
            let others =
                self.rewatched.ranges().rev().take(RANGES_MAX.saturating_sub(watch.ranges.len()));
            let tasks = TaskSet::from_iter(watch.ranges.iter().copied().chain(others));
            Frame::from(Watch { ranges: tasks.ranges().collect() }).encode(bytes);
        } else {
            frame.encode(bytes);
        }
    }

    fn start_request(&mut self, request: SessionRequest, bytes: &mut Vec<u8>) {
        match request {
            SessionRequest::Frame(_, ReplySender::Queue(sender)) if !self.reports_numbering() => {
                sender.send(None).ok();
            }
            SessionRequest::Frame(_, ReplySender::Submit(sender)) if !self.reports_numbering() => {
                sender.send(None).ok();
            }
            SessionRequest::Frame(frame, reply) => {
                let start = bytes.len();
                frame.encode(bytes);
                self.unanswered.push_back((bytes[start..].to_vec(), reply));
            }
            SessionRequest::Watch(frame, sender) => {
                self.subscription = Some(Subscription { frame, sender, seen: TaskSet::default() });
                self.encode_subscription(bytes);
            }
            SessionRequest::ForgetSite(frame) => Frame::from(frame).encode(bytes),
            SessionRequest::WithdrawReserves => Frame::from(WithdrawReserves {}).encode(bytes),
            SessionRequest::Pools(pools) => Frame::from(pools).encode(bytes),
            SessionRequest::Delivered(delivered) => {
                for task in &delivered.tasks {
                    self.delivered.insert(*task);
                }
                Frame::from(delivered).encode(bytes);
            }
        }
    }

    fn answer_submit(&mut self, sequence: u64, result: Result<Vec<TaskRange>, SubmitRefusal>) {
        if let Some(last) = result.iter().flatten().map(|(_, last)| *last).max() {
            self.identity.record_issued_task(last);
        }
        let is_submit = |reply: &ReplySender| matches!(reply, ReplySender::Submitted(number, _) if *number == sequence);
        if let Some(ReplySender::Submitted(_, sender)) = self.take_reply(is_submit) {
            sender.send(result).ok();
        }
    }

    fn answer_new_tasks(&mut self, submitted: &Submitted) {
        let result = submitted.result.map(|(first, count)| {
            let last_offset = u64::from(count).checked_sub(1);
            Vec::from_iter(
                last_offset.map(|last_offset| (first, TaskId(first.0.saturating_add(last_offset)))),
            )
        });
        self.answer_submit(submitted.sequence, result);
    }

    /// Handles the reply to a submit of tasks with deduplication keys. A key may match a task whose
    /// outcome was already delivered. Forget that delivery, so that the outcome is forwarded again.
    fn answer_keyed_tasks(&mut self, keyed: KeyedTasks) {
        for task in &keyed.tasks {
            self.delivered.remove(*task);
            if let Some(watch) = &mut self.subscription {
                watch.seen.remove(*task);
            }
        }
        self.answer_submit(keyed.sequence, Ok(to_ranges(keyed.tasks)));
    }

    fn answer_release(&mut self) {
        let is_release = |reply: &ReplySender| matches!(reply, ReplySender::Released(_));
        if let Some(ReplySender::Released(sender)) = self.take_reply(is_release) {
            sender.send(()).ok();
        }
    }

    fn answer_queue(&mut self, info: QueueInfo) {
        let is_queue = |reply: &ReplySender| matches!(reply, ReplySender::Queue(_));
        if let Some(ReplySender::Queue(sender)) = self.take_reply(is_queue) {
            sender.send(Some(info)).ok();
        }
    }

    fn answer_states(&mut self, ranges: Vec<StateRange>) {
        let is_states = |reply: &ReplySender| matches!(reply, ReplySender::States(_));
        if let Some(ReplySender::States(sender)) = self.take_reply(is_states) {
            sender.send(ranges).ok();
        }
    }

    fn answer_submit_record(&mut self, record: Option<SubmitRecord>) {
        let is_submit = |reply: &ReplySender| matches!(reply, ReplySender::Submit(_));
        if let Some(ReplySender::Submit(sender)) = self.take_reply(is_submit) {
            sender.send(record).ok();
        }
    }

    fn answer_drain(&mut self, windows: Vec<DrainWindow>) {
        let is_drain = |reply: &ReplySender| matches!(reply, ReplySender::Drained(_));
        if let Some(ReplySender::Drained(sender)) = self.take_reply(is_drain) {
            sender.send(windows).ok();
        }
    }

    fn answer_demand(&mut self, demand: Demand) {
        let is_demand = |reply: &ReplySender| matches!(reply, ReplySender::Demand(_));
        if let Some(ReplySender::Demand(sender)) = self.take_reply(is_demand) {
            sender.send(demand).ok();
        }
    }

    fn answer_retry(&mut self, tasks: Vec<(TaskId, TaskId)>) {
        if let Some(last) = tasks.iter().map(|(_, new)| *new).max() {
            self.identity.record_issued_task(last);
        }
        let is_retry = |reply: &ReplySender| matches!(reply, ReplySender::Retried(_));
        if let Some(ReplySender::Retried(sender)) = self.take_reply(is_retry) {
            sender.send(tasks).ok();
        }
    }

    fn answer_read(&mut self, read: ReadOutputReply) {
        let is_read = |reply: &ReplySender| matches!(reply, ReplySender::OutputRead(number, _) if *number == read.ask);
        if let Some(ReplySender::OutputRead(_, sender)) = self.take_reply(is_read) {
            sender.send(read.seen).ok();
        }
    }

    fn answer_status(&mut self, status: StatusReply) {
        let is_status = |reply: &ReplySender| matches!(reply, ReplySender::Status(_));
        if let Some(ReplySender::Status(sender)) = self.take_reply(is_status) {
            sender.send(status).ok();
        }
    }

    /// Forwards a task history or a task list to its caller. These replies have no request id and
    /// may arrive out of order, so they are distinguished by content: a list consists of JSON
    /// objects.
    fn answer_explain(&mut self, lines: Vec<Sentence<Explanation>>) {
        let is_list = lines
            .first()
            .is_none_or(|line| matches!(line, Sentence::Text(text) if text.starts_with('{')));
        let is_same_kind = |reply: &ReplySender| matches!(reply, ReplySender::Explained(subject, _) if matches!(subject, ExplainSubject::Tasks(..)) == is_list);
        if let Some(ReplySender::Explained(_, sender)) = self.take_reply(is_same_kind) {
            sender.send(lines).ok();
        }
    }

    fn answer_inspect(&mut self, reply: InspectReply) {
        let has_same_id = |waiting: &ReplySender| matches!(waiting, ReplySender::Inspected(ask, _) if *ask == reply.ask);
        if let Some(ReplySender::Inspected(_, sender)) = self.take_reply(has_same_id) {
            sender.send(reply.answer).ok();
        }
    }

    fn answer_writable(&mut self, reply: muster_proto::wire::DataWritten) {
        let has_same_id = |waiting: &ReplySender| matches!(waiting, ReplySender::Writable(ask, _) if *ask == reply.ask);
        if let Some(ReplySender::Writable(_, sender)) = self.take_reply(has_same_id) {
            sender.send(reply).ok();
        }
    }

    fn answer_data(&mut self, reply: &FoundData) {
        let is_data = |waiting: &ReplySender| matches!(waiting, ReplySender::Data(ask, _) if *ask == reply.ask);
        if let Some(ReplySender::Data(_, sender)) = self.take_reply(is_data) {
            sender.send(reply.found).ok();
        }
    }

    /// Handles a frame from the master.
    fn handle_frame(&mut self, frame: Frame, bytes: &mut Vec<u8>) -> Result<(), UnexpectedFrame> {
        // The handlers ignore send errors, which only mean that the caller has stopped waiting.
        match frame {
            Frame::Addresses(addresses) => {
                KnownReplicas::learn(&self.options.credentials, &addresses.catalog);
                self.files.address.learn_catalog(addresses.catalog);
            }
            Frame::Submitted(submitted) => self.answer_new_tasks(&submitted),
            Frame::KeyedTasks(keyed) => self.answer_keyed_tasks(keyed),
            Frame::KeysReleased(_) => self.answer_release(),
            Frame::SubmitInfo(info) => self.answer_submit_record(info.record),
            Frame::TaskStates(states) => self.answer_states(states.ranges),
            Frame::Cancelled(cancelled) => self.answer_cancel(cancelled.count),
            Frame::Updated(updated) => self.answer_update(updated),
            Frame::Retried(retried) => self.answer_retry(retried.tasks),
            Frame::Drains(drains) => self.answer_drain(drains.windows),
            Frame::Demand(demand) => self.answer_demand(demand),
            Frame::StatusReply(status) => self.answer_status(status),
            Frame::ExplainReply(explained) => self.answer_explain(explained.lines),
            Frame::ReadOutputReply(read) => self.answer_read(read),
            Frame::InspectReply(reply) => self.answer_inspect(reply),
            Frame::DataWritten(reply) => self.answer_writable(reply),
            Frame::FoundData(found) => self.answer_data(&found),
            Frame::Outcomes(outcomes) => return self.forward_outcomes(outcomes, bytes),
            Frame::Hello(_)
            | Frame::Offer(_)
            | Frame::Assign(_)
            | Frame::Reports(_)
            | Frame::Ack(_)
            | Frame::Cancel(_)
            | Frame::Stop(_)
            | Frame::Vacate(_)
            | Frame::Speculate(_)
            | Frame::Recall(_)
            | Frame::Backlog(_)
            | Frame::JobEnded(_)
            | Frame::Inventory(_)
            | Frame::Started(_)
            | Frame::TimeLeft(_)
            | Frame::Pools(_)
            | Frame::PoolCapacity(_)
            | Frame::RetireTemplates(_)
            | Frame::RetainFiles(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::FindData(_)
            | Frame::WriteData(_)
            | Frame::DataPaths(_)
            | Frame::MasterProcess(_)
            | Frame::ProjectInfo(_)
            | Frame::Follow(_)
            | Frame::Activity(_)
            | Frame::Inspect(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::CopyStarted(_)
            | Frame::RaiseEpoch(_)
            | Frame::DescribeQueue(_)
            | Frame::QueueInfo(_)
            | Frame::QueryStates(_)
            | Frame::QuerySubmit(_)
            | Frame::Submit(_)
            | Frame::Watch(_)
            | Frame::Delivered(_)
            | Frame::CancelTasks(_)
            | Frame::StopTasks(_)
            | Frame::RetryTasks(_)
            | Frame::RetryChanged(_)
            | Frame::ForgetSite(_)
            | Frame::Reserve(_)
            | Frame::WithdrawReserves(_)
            | Frame::UpdateTasks(_)
            | Frame::Revise(_)
            | Frame::UsageRows(_)
            | Frame::CallingTask(_)
            | Frame::ReleaseKeys(_)
            | Frame::CancelWaiting(_)
            | Frame::Status(_)
            | Frame::Explain(_)
            | Frame::ReadOutput(_) => return Err(UnexpectedFrame),
        }
        Ok(())
    }

    fn answer_update(&mut self, updated: Updated) {
        if let Some(ReplySender::Updated(sender)) =
            self.take_reply(|reply| matches!(reply, ReplySender::Updated(_)))
        {
            sender.send(updated).ok();
        }
    }

    fn answer_cancel(&mut self, count: u64) {
        let is_cancel = |reply: &ReplySender| matches!(reply, ReplySender::Cancelled(_));
        if let Some(ReplySender::Cancelled(sender)) = self.take_reply(is_cancel) {
            sender.send(count).ok();
        }
    }

    /// Removes the oldest unanswered request that `matches_reply` accepts, and returns its sender.
    fn take_reply(&mut self, matches_reply: impl Fn(&ReplySender) -> bool) -> Option<ReplySender> {
        let index = self.unanswered.iter().position(|(_, reply)| matches_reply(reply))?;
        self.unanswered.remove(index).map(|(_, reply)| reply)
    }

    /// Forwards new outcomes to the subscriber, and acknowledges already delivered outcomes again.
    fn forward_outcomes(
        &mut self,
        mut outcomes: Outcomes,
        bytes: &mut Vec<u8>,
    ) -> Result<(), UnexpectedFrame> {
        let Some(watch) = &mut self.subscription else {
            return Err(UnexpectedFrame);
        };
        if let Some(last) = outcomes.outcomes.iter().map(|outcome| outcome.task).max() {
            self.identity.record_issued_task(last);
        }
        let mut already_delivered = Vec::new();
        let was_empty = outcomes.outcomes.is_empty();
        outcomes.outcomes.retain(|outcome| {
            let task = outcome.task;
            self.rewatched.remove(task);
            // The user does not have the new result of a task that a restored master has run again.
            if self.outcome_digests.add(outcome) {
                self.delivered.remove(task);
                watch.seen.remove(task);
            }
            if self.delivered.contains(task) {
                already_delivered.push(task);
                return false;
            }
            watch.seen.insert(task)
        });
        if !already_delivered.is_empty() {
            Frame::from(Delivered { tasks: already_delivered }).encode(bytes);
        }
        if outcomes.outcomes.is_empty() && !was_empty {
            // `open` counts the outcomes that the master has yet to send. The subscriber takes an
            // empty frame with `open == 0` to mean that none are left. This frame is empty only
            // because of the filter above, so keep `open` positive.
            outcomes.open = outcomes.open.max(1);
        }
        let is_empty = outcomes.outcomes.is_empty();
        match watch.sender.try_send(outcomes) {
            // Drop a frame that carries only `open`, which would be stale by the time it is read.
            Err(mpsc::error::TrySendError::Full(_)) if is_empty => Ok(()),
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            // An overflow is a protocol violation, because the queue fits all outcomes that a
            // master may send without an acknowledgement.
            Err(mpsc::error::TrySendError::Full(_)) => Err(UnexpectedFrame),
        }
    }
}

/// The master sent a frame that the protocol does not allow here.
struct UnexpectedFrame;

/// Capacity of the subscriber's queue, in frames. Equals the master's limit on unacknowledged
/// outcomes.
pub(super) const OUTCOMES_WAITING_MAX: usize = OUTCOMES_OUT_MAX;
/// How long to wait for the close reason after the master has ended its stream.
const CLOSE_REASON_TIMEOUT: Duration = Duration::from_millis(500);
