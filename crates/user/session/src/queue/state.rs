//! The state that the application's threads share with the connection thread.
//!
//! 1. The application submits a task, and the queue gives it a number.
//! 2. The master assigns the task an id, which the connection thread *registers* here.
//! 3. The task stays open until its outcome arrives.
//! 4. The application *takes* the outcome, processes it, and then *accepts* it.
//! 5. The connection thread acknowledges the accepted outcome to the master.
//!
//! *Earlier* tasks were submitted by an earlier process, that is, before the application was
//! restarted.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Sender, SyncSender};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use muster_host::clock::wall_ms;
use muster_plan::destinations::OutputDestination;
use muster_plan::library::MapDirectory;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::numbering::TaskIdentity;
use muster_proto::reason::{Explanation, Sentence};
use muster_proto::sync::Locked as _;
use muster_proto::task::{DataPlace, FileRef, SiteDestination, TaskBody, Template};
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::wire::{
    DataUnavailable, DrainChange, DrainWindow, EventLines, LogPosition, StatusReply,
};
use muster_proto::{Digest, TaskId};
use tokio::sync::Notify;

use super::awaited::TaskIdMap;
use super::live_output::{LiveChunk, OutputReceiver, WatchedOutput, WatchedTask};
use super::outcome::{EndedTask, QueueTaskRecord};
use super::recorded_run::{BegunRun, QueueRun, RunRequest, RunTask};
use super::submission_log::LoggedSubmission;
use super::task_origin::{StateAtSubmit, predecessors_of};
use super::{CallError, TaskError};
use crate::places::origin::FileAtSubmit;
use crate::{ClientError, to_ranges};

/// The shared state of a queue.
#[derive(Debug, Default)]
pub struct QueueState {
    state: Mutex<StateFields>,
    /// Signals that a task has ended or produced live output, or that the connection has failed.
    task_ended: Condvar,
    /// Signals new requests.
    pub requests_added: Notify,
    /// Signals accepted outcomes.
    pub outcomes_accepted: Notify,
    /// Signals that submitted tasks have ids.
    pub tasks_registered: Notify,
    /// Signals that live output was requested for a task.
    pub outputs_watched: Notify,
    /// Whether a program that exits has succeeded whatever its exit status, as in Work Queue. Its
    /// outputs then replace older files.
    pub accepts_exit_statuses: AtomicBool,
    pub(super) notes: super::notes::QueueNotes,
}

/// A request from the application. Tasks are given by their numbers.
#[derive(Debug)]
pub enum QueueRequest {
    /// Look up a file in site storage.
    FindData(DataPlace, ReplySender<Result<FileRef, DataUnavailable>>),
    /// Check that the sites allow writes to these destinations.
    CheckDestinations(Vec<SiteDestination>, ReplySender<Result<(), ClientError>>),
    /// Record a run whose tasks the application then submits.
    BeginRun(Box<RunRequest>, ReplySender<Result<BegunRun, CommandError>>),
    /// Submit a task.
    Submit(Box<PendingTask>),
    /// Cancel tasks, and reply with how many of them had no outcome yet.
    Cancel(Vec<u64>, ReplySender<u64>),
    /// Update tasks, and reply with how many were unfinished.
    Update(Vec<u64>, Box<muster_proto::wire::UpdateTasks>, ReplySender<u64>),
    /// Reply when all tasks submitted so far are durable at the master.
    Flush(ReplySender<()>),
    /// Reply with the master's status.
    Status(ReplySender<StatusReply>),
    /// Reply with the event log lines after a position, or with `None` if the master has no log to
    /// send.
    Events(LogPosition, ReplySender<Option<EventLines>>),
    /// Reply with a task's history.
    Explain(u64, ReplySender<Vec<Sentence<Explanation>>>),
    /// Reply with those of the tasks that are leased to a worker or foreman.
    FindRunning(Vec<u64>, ReplySender<Vec<u64>>),
    /// Drain or undrain hosts, workers or sites.
    Drain(DrainChange, Vec<DrainWindow>, ReplySender<()>),
    /// Submit what is pending, and close the connection.
    Close,
}

/// The channel on which a request is answered.
pub type ReplySender<T> = SyncSender<T>;

/// A task that has not been submitted.
#[derive(Debug)]
pub struct PendingTask {
    /// The task's number in the queue.
    pub number: u64,
    pub template: Arc<Template>,
    pub body: TaskBody,
    /// The digest and local path of each file to upload.
    pub files: Vec<(Digest, PathBuf)>,
    /// The files of the template, if the task belongs to a map.
    pub map_directory: Option<Arc<MapDirectory>>,
    /// Whether the last output is the whole directory, which the application has not declared.
    pub returns_unnamed_files: bool,
    /// The digests of the files that came from in-memory buffers.
    pub buffers: Vec<Digest>,
    pub destinations: Vec<OutputDestination>,
    pub at_submit: StateAtSubmit,
    /// Application data that is returned with the outcome, even to a restarted process.
    pub note: Option<String>,
    /// See [`NewTask::key`](muster_plan::library::NewTask::key).
    pub key: Option<String>,
}

impl PendingTask {
    /// Iterates over the files to upload, including those of the template.
    pub(super) fn uploads(&self) -> impl Iterator<Item = &(Digest, PathBuf)> {
        let shared = self.map_directory.iter().flat_map(|directory| &directory.inputs.files);
        self.files.iter().chain(shared)
    }
}

/// A task whose outcome has not arrived yet.
#[derive(Clone, Debug, Default)]
pub struct OpenQueueTask {
    pub destinations: Vec<OutputDestination>,
    at_submit: StateAtSubmit,
    submitted_ms: u64,
    note: Option<String>,
    task: Option<TaskId>,
    /// The tasks whose outputs this task gets as inputs.
    producers: Vec<TaskId>,
    has_inputs: bool,
}

#[derive(Debug, Default)]
struct StateFields {
    requests: Vec<QueueRequest>,
    /// The open tasks, by number.
    tasks: BTreeMap<u64, OpenQueueTask>,
    /// The unfinished tasks of recorded runs, by number.
    run_tasks: BTreeMap<u64, RunTask>,
    /// The tasks whose results could not be saved, and therefore must not be acknowledged.
    left_at_master: TaskSet,
    /// Numbers of submitted tasks by id.
    numbers: BTreeMap<TaskId, u64>,
    /// Outputs to follow while their tasks run, by task number.
    watched_outputs: BTreeMap<u64, Vec<WatchedOutput>>,
    /// Live output that the application has not taken yet.
    live_output: Vec<LiveChunk>,
    /// The ended tasks that the application has not taken yet.
    ready: VecDeque<EndedTask>,
    /// Open tasks whose outcomes go to a channel instead of `ready`.
    redirected: BTreeMap<u64, Sender<EndedTask>>,
    /// The number of outcomes that went to channels.
    redirected_count: u64,
    accepted: Vec<TaskId>,
    failure: Option<QueueFailed>,
    last_number: u64,
    /// The last task that an earlier process submitted.
    last_earlier: TaskId,
    /// Number of earlier tasks whose outcome the application has not taken, excluding `dormant`.
    earlier_untaken_count: u64,
    /// The earlier tasks whose outcomes this queue waits for.
    earlier: BTreeMap<TaskId, LoggedSubmission>,
    /// Earlier tasks with keys, for which the queue does not wait yet. If the restarted application
    /// begins by waiting for results, they move to `earlier`. If it begins by submitting a keyed
    /// task, it finds its earlier tasks by key, so this map is cleared.
    dormant: BTreeMap<TaskId, LoggedSubmission>,
    /// The tasks whose results the application has taken, and whose keys are released on close.
    taken: TaskSet,
    keeps_keys: bool,
    id_map: TaskIdMap,
    /// The number and identity of each task submitted since the last `take_new_ids`. `None` until
    /// that method is first called.
    new_ids: Option<Vec<(u64, TaskIdentity)>>,
    /// Tasks that have ids, but whose outcomes the connection thread has not requested yet.
    newly_registered: Vec<TaskRange>,
    /// The async callers that wait for an ended task.
    wakers: Vec<Waker>,
}

/// The reason why the queue's connection has ended.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct QueueFailed {
    message: String,
    code: &'static str,
}

impl QueueFailed {
    /// Returns a failure that does not come from the master.
    pub fn new(message: impl Into<String>) -> QueueFailed {
        QueueFailed { message: message.into(), code: "MU0107" }
    }

    pub(super) fn with_code(error: &impl ToString, code: &'static str) -> QueueFailed {
        QueueFailed { message: error.to_string(), code }
    }
}

impl From<&CallError> for QueueFailed {
    fn from(error: &CallError) -> QueueFailed {
        if let CallError::Unreachable(error) = error {
            return QueueFailed::with_code(error, error.code());
        }
        if let CallError::Failed(failure) = error {
            failure.clone()
        } else {
            QueueFailed::new(error.to_string())
        }
    }
}

impl Diagnostic for QueueFailed {
    fn code(&self) -> &'static str {
        self.code
    }
}

impl QueueState {
    /// Resumes a project in which earlier processes submitted the tasks up to `last_earlier`. The
    /// outcomes of the `pending` tasks have not been delivered yet.
    pub fn resume(&self, last_earlier: TaskId, pending: BTreeMap<TaskId, LoggedSubmission>) {
        let mut state = self.state.locked();
        state.last_number = last_earlier.0;
        state.last_earlier = last_earlier;
        state.id_map = TaskIdMap::with_earlier(last_earlier);
        let (dormant, unkeyed) = pending.into_iter().partition(|(_, entry)| entry.has_key);
        state.dormant = dormant;
        state.await_earlier(unkeyed);
        self.tasks_registered.notify_one();
    }

    /// Returns whether there are earlier keyed tasks that this queue does not wait for.
    pub(super) fn has_dormant_tasks(&self) -> bool {
        !self.state.locked().dormant.is_empty()
    }

    /// Starts waiting for the earlier keyed tasks. Does nothing once the application has submitted
    /// a keyed task.
    pub fn await_dormant_tasks(&self) {
        let mut state = self.state.locked();
        if !state.dormant.is_empty() {
            let dormant = std::mem::take(&mut state.dormant);
            state.await_earlier(dormant);
            self.tasks_registered.notify_one();
        }
    }

    /// Records that the application has taken a task's result, so that the task's key is released
    /// when the queue closes.
    pub fn mark_taken(&self, task: TaskId) {
        self.state.locked().taken.insert(task);
    }

    /// Keeps all keys after the queue closes, so that an application that has failed can reuse the
    /// results when it runs again.
    pub fn keep_keys(&self) {
        self.state.locked().keeps_keys = true;
    }

    /// Returns the tasks whose results the application has taken, or an empty set after
    /// `keep_keys`.
    pub(super) fn taken_tasks(&self) -> TaskSet {
        let state = self.state.locked();
        if state.keeps_keys { TaskSet::default() } else { state.taken.clone() }
    }

    /// Reserves the number of the next task.
    pub fn reserve_number(&self) -> u64 {
        let mut state = self.state.locked();
        state.last_number += 1;
        state.last_number
    }

    /// Reserves the number of the next task, which is the task `row` of a recorded run.
    pub fn reserve_in_run(&self, run: &Arc<QueueRun>, row: u64) -> u64 {
        let number = self.reserve_number();
        if let Some(position) = run.ensemble.position_of(row) {
            self.state
                .locked()
                .run_tasks
                .insert(number, RunTask { run: Arc::clone(run), position });
        }
        number
    }

    /// Returns the numbers and destinations of the tasks in a range whose outputs have yet to arrive.
    pub(super) fn pending_outputs(
        &self,
        (first, last): TaskRange,
    ) -> Vec<(u64, Vec<OutputDestination>)> {
        let state = self.state.locked();
        let open = state.tasks.range(first.0..).take_while(|(number, _)| **number <= last.0);
        open.map(|(number, task)| (*number, task.destinations.clone())).collect()
    }

    /// Tells a task's run that the task will have no outcome.
    pub fn release_from_run(&self, number: u64) {
        drop(self.take_run_task(number));
    }

    pub(super) fn run_task(&self, number: u64) -> Option<RunTask> {
        self.state.locked().run_tasks.get(&number).cloned()
    }

    pub(super) fn take_run_task(&self, number: u64) -> Option<RunTask> {
        self.state.locked().run_tasks.remove(&number)
    }

    pub(super) fn set_left_at_master(&self, task: TaskId, is_left: bool) {
        let tasks = &mut self.state.locked().left_at_master;
        if is_left {
            tasks.insert(task);
        } else {
            tasks.remove(task);
        }
    }

    /// Sends a request to the connection.
    ///
    /// # Errors
    /// Fails if the connection has failed.
    pub fn send_request(&self, request: QueueRequest) -> Result<(), QueueFailed> {
        let mut state = self.state.locked();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        if let QueueRequest::Submit(pending) = &request {
            let open_task = OpenQueueTask {
                destinations: pending.destinations.clone(),
                at_submit: pending.at_submit.clone(),
                submitted_ms: pending.at_submit.at_ms,
                note: pending.note.clone(),
                has_inputs: pending.uploads().next().is_some(),
                ..OpenQueueTask::default()
            };
            state.tasks.insert(pending.number, open_task);
            if pending.key.is_some() {
                state.dormant.clear();
            }
        }
        let is_first = state.requests.is_empty();
        state.requests.push(request);
        drop(state);
        if is_first {
            self.requests_added.notify_one();
        }
        Ok(())
    }

    /// Takes over tasks that an earlier process has submitted. Each entry has the task's new
    /// number, its id, and its output destinations.
    pub fn adopt(&self, adopted: Vec<(u64, TaskId, Vec<OutputDestination>)>) {
        for (number, task, destinations) in adopted {
            // The task now belongs to this process. A time of 0 would mark it as earlier.
            let open_task = OpenQueueTask {
                at_submit: StateAtSubmit::now(&destinations),
                destinations,
                submitted_ms: wall_ms(),
                ..OpenQueueTask::default()
            };
            self.state.locked().tasks.insert(number, open_task);
            self.register(&[number], &[(task, task)]);
        }
    }

    /// Maps the queue's task `number` to a `task` that an earlier process submitted. Returns false
    /// if this queue has already received that task's outcome.
    pub(super) fn reuse_earlier(&self, number: u64, task: TaskId) -> bool {
        let mut state = self.state.locked();
        if task > state.last_earlier {
            state.newly_registered.push((task, task));
        } else if !state.earlier.contains_key(&task) {
            return false;
        }
        state.register(number, task);
        drop(state);
        self.tasks_registered.notify_one();
        true
    }

    /// Removes and returns the tasks that were registered or adopted since the last call.
    pub(super) fn take_newly_registered(&self) -> Vec<TaskRange> {
        std::mem::take(&mut self.state.locked().newly_registered)
    }

    /// Fails the tasks whose outcomes another command has collected.
    pub(super) fn fail_collected_elsewhere(&self, collected: &TaskSet) {
        for task in collected.ranges().flat_map(tasks_of) {
            let mut state = self.state.locked();
            let number = state.numbers.remove(&task);
            state.earlier_untaken_count -= u64::from(state.earlier.remove(&task).is_some());
            drop(state);
            if let Some(number) = number {
                self.fail_task(number, TaskError::ResultTaken);
            }
        }
    }

    /// Removes and returns all requests, oldest first.
    pub fn take_requests(&self) -> Vec<QueueRequest> {
        std::mem::take(&mut self.state.locked().requests)
    }

    /// Records that the tasks `numbers` have the ids of `ranges`, in order.
    pub fn register(&self, numbers: &[u64], ranges: &[TaskRange]) {
        let mut state = self.state.locked();
        for (number, task) in numbers.iter().zip(ranges.iter().copied().flat_map(tasks_of)) {
            state.register(*number, task);
        }
        state.newly_registered.extend(ranges);
        drop(state);
        self.tasks_registered.notify_one();
    }

    /// Records the identities of submitted tasks, if `take_new_ids` has enabled collection.
    pub(super) fn add_new_ids(&self, ids: impl Iterator<Item = (u64, TaskIdentity)>) {
        if let Some(new_ids) = &mut self.state.locked().new_ids {
            new_ids.extend(ids);
        }
    }

    /// Returns the numbers and identities of the tasks submitted since the last call. The first
    /// call enables collection.
    pub fn take_new_ids(&self) -> Vec<(u64, TaskIdentity)> {
        let mut state = self.state.locked();
        state.new_ids.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the ids of the tasks whose outcomes have not arrived, optionally limited to
    /// `numbers`.
    pub fn open_tasks(&self, numbers: Option<&[u64]>) -> Vec<TaskRange> {
        let state = self.state.locked();
        let mut tasks: Vec<TaskId> = match numbers {
            None => return to_ranges(state.numbers.keys().copied()),
            Some(numbers) => numbers.iter().filter_map(|number| state.task_id(*number)).collect(),
        };
        drop(state);
        tasks.sort_unstable();
        to_ranges(tasks)
    }

    /// Returns the open tasks that have uploaded inputs.
    pub(super) fn tasks_with_inputs(&self) -> TaskSet {
        let state = self.state.locked();
        let tasks = state.tasks.values().filter(|open| open.has_inputs);
        tasks.filter_map(|open| Some((open.task?, open.task?))).collect()
    }

    /// Replaces the task numbers in a task's dependencies with the master's ids. Fails with the
    /// first number that has no id.
    pub(super) fn resolve_dependencies(&self, number: u64, body: &mut TaskBody) -> Result<(), u64> {
        let mut state = self.state.locked();
        state.id_map.resolve(body)?;
        if let Some(open_task) = state.tasks.get_mut(&number) {
            let outputs =
                body.dependencies.iter().filter(|dependency| dependency.output().is_some());
            open_task.producers = outputs.map(|dependency| dependency.last).collect();
            open_task.at_submit.predecessors = predecessors_of(body);
        }
        Ok(())
    }

    /// Returns the number of an open task.
    pub(super) fn number_of(&self, task: TaskId) -> Option<u64> {
        self.state.locked().numbers.get(&task).copied()
    }

    /// Returns the id of an open or earlier task.
    pub fn task_id(&self, number: u64) -> Option<TaskId> {
        self.state.locked().task_id(number)
    }

    /// Requests that these outputs are followed while their task runs.
    pub fn watch_outputs(&self, number: u64, outputs: Vec<WatchedOutput>) {
        let mut state = self.state.locked();
        if state.tasks.contains_key(&number) && !outputs.is_empty() {
            state.watched_outputs.insert(number, outputs);
            drop(state);
            self.outputs_watched.notify_one();
        }
    }

    /// Returns whether any outputs are copied while their tasks run.
    pub fn has_watched_outputs(&self) -> bool {
        !self.state.locked().watched_outputs.is_empty()
    }

    /// Returns the tasks whose live output is polled next. There are three groups: the `running`
    /// tasks; the first waiting tasks, which usually start next; and a rotating window of the
    /// waiting tasks after `last_polled`.
    pub(super) fn watched_tasks(&self, running: &[u64], last_polled: u64) -> Vec<WatchedTask> {
        let state = self.state.locked();
        let waiting_after = |number: u64| {
            let after = state.watched_outputs.range(number + 1..).map(|(number, _)| *number);
            after.filter(|number| running.binary_search(number).is_err()).take(WAITING_TASKS_POLLED)
        };
        let first: Vec<u64> = waiting_after(0).collect();
        let last_polled = last_polled.max(first.last().copied().unwrap_or_default());
        let numbers_to_poll = running.iter().copied();
        let numbers_to_poll = numbers_to_poll.chain(first).chain(waiting_after(last_polled));
        let tasks = numbers_to_poll.filter_map(|number| {
            Some(WatchedTask {
                number,
                id: state.task_id(number)?,
                outputs: state.watched_outputs.get(&number)?.clone(),
            })
        });
        tasks.collect()
    }

    /// Buffers a chunk of live output for the application.
    ///
    /// # Errors
    /// Fails if the application has not consumed the earlier output.
    pub(super) fn add_live_output(&self, part: LiveChunk) -> io::Result<()> {
        let mut state = self.state.locked();
        if state.live_output.len() >= LIVE_CHUNKS_MAX {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.live_output.push(part);
        drop(state);
        self.task_ended.notify_all();
        Ok(())
    }

    /// Removes and returns what running tasks have written since the last call.
    pub fn take_live_output(&self) -> Vec<LiveChunk> {
        std::mem::take(&mut self.state.locked().live_output)
    }

    /// Returns whether any task of this process has no outcome yet.
    pub(super) fn has_open_tasks(&self) -> bool {
        !self.state.locked().tasks.is_empty()
    }

    /// Returns whether the task with this id is open.
    pub fn is_open(&self, task: TaskId) -> bool {
        self.state.locked().numbers.contains_key(&task)
    }

    /// Ends a task whose outcome has arrived; returns its record. Returns `None` if the task does
    /// not belong to this queue or is not registered yet.
    pub fn end_task(&self, task: TaskId) -> Option<(QueueTaskRecord, Vec<OutputDestination>)> {
        let mut state = self.state.locked();
        let (number, open_task) = match state.numbers.remove(&task) {
            Some(number) => (number, state.tasks.remove(&number)?),
            // An earlier task's number equals its id.
            None => (task.0, state.earlier.remove(&task)?.into()),
        };
        Some(state.end(number, open_task))
    }

    /// Fails a task whose outcome will never arrive, for example because it was not submitted.
    pub fn fail_task(&self, number: u64, error: TaskError) {
        self.release_from_run(number);
        let mut state = self.state.locked();
        let open_task = state.tasks.remove(&number).unwrap_or_default();
        let (record, _) = state.end(number, open_task);
        drop(state);
        self.add_ended(vec![EndedTask::not_submitted(record, error)]);
    }

    /// Adds finished tasks for the application to take.
    pub fn add_ended(&self, ended: Vec<EndedTask>) {
        let mut state = self.state.locked();
        for ended in ended {
            let Some(channel) = state.redirected.remove(&ended.record.number) else {
                state.ready.push_back(ended);
                continue;
            };
            // An id of 0 means that the task never reached the master.
            state.accepted.extend((ended.task > 0).then_some(TaskId(ended.task)));
            state.redirected_count += 1;
            self.outcomes_accepted.notify_one();
            // Ignore the error if the receiver has stopped waiting.
            channel.send(ended).ok();
        }
        drop(state);
        self.wake_waiters();
    }

    /// Wakes the threads and async callers that wait for an ended task.
    pub fn wake_waiters(&self) {
        self.task_ended.notify_all();
        let wakers = std::mem::take(&mut self.state.locked().wakers);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Removes and returns an ended task, or else wakes `waker` when there may be one.
    ///
    /// # Errors
    /// Fails if no task has ended and the connection has failed.
    pub fn poll_ended(&self, waker: &Waker) -> Poll<Result<EndedTask, QueueFailed>> {
        let mut state = self.state.locked();
        if let Some(ended) = state.take_ended() {
            return Poll::Ready(Ok(ended));
        }
        if let Some(failure) = &state.failure {
            return Poll::Ready(Err(failure.clone()));
        }
        if !state.wakers.iter().any(|registered| registered.will_wake(waker)) {
            state.wakers.push(waker.clone());
        }
        Poll::Pending
    }

    /// Sends a task's outcome to a channel and accepts it, instead of returning it from
    /// [`take_ended`](Self::take_ended). `None` removes the redirection.
    pub fn redirect(&self, number: u64, channel: Option<Sender<EndedTask>>) {
        match channel {
            Some(channel) => self.state.locked().redirected.insert(number, channel),
            None => self.state.locked().redirected.remove(&number),
        };
    }

    /// Waits until more than `count` outcomes have been redirected, or `timeout` expires.
    ///
    /// # Errors
    /// Fails if the connection is lost while waiting.
    pub fn wait_for_redirected(&self, count: u64, timeout: Duration) -> Result<(), QueueFailed> {
        let is_waiting =
            |state: &mut StateFields| state.redirected_count <= count && state.failure.is_none();
        let wait_result =
            self.task_ended.wait_timeout_while(self.state.locked(), timeout, is_waiting);
        let (state, _) = wait_result.unwrap_or_else(PoisonError::into_inner);
        match &state.failure {
            Some(failure) if state.redirected_count <= count => Err(failure.clone()),
            Some(_) | None => Ok(()),
        }
    }

    /// Waits up to `timeout` for an ended task or live output, and returns whether either is
    /// available.
    ///
    /// # Errors
    /// Fails if no task has ended and the connection has failed.
    pub fn wait_for_ended(&self, timeout: Duration) -> Result<bool, QueueFailed> {
        let has_results =
            |state: &StateFields| !state.ready.is_empty() || !state.live_output.is_empty();
        let is_waiting = |state: &mut StateFields| !has_results(state) && state.failure.is_none();
        let wait_result =
            self.task_ended.wait_timeout_while(self.state.locked(), timeout, is_waiting);
        let (state, _) = wait_result.unwrap_or_else(PoisonError::into_inner);
        match &state.failure {
            Some(failure) if !has_results(&state) => Err(failure.clone()),
            Some(_) | None => Ok(has_results(&state)),
        }
    }

    /// Removes and returns up to `count_max` ended tasks. The application accepts each task after
    /// processing it.
    pub fn take_ended(&self, count_max: usize) -> Vec<EndedTask> {
        let mut state = self.state.locked();
        std::iter::from_fn(|| state.take_ended()).take(count_max).collect()
    }

    /// Accepts outcomes, so that the master may remove them.
    pub fn accept_outcomes(&self, tasks: impl IntoIterator<Item = TaskId>) {
        self.state.locked().accepted.extend(tasks);
        self.outcomes_accepted.notify_one();
    }

    /// Accepts the outcome of a task that the application takes now, and prints its warning.
    pub fn accept_taken(&self, ended: &EndedTask) {
        if let Some(warning) = &ended.warning {
            writeln!(io::stderr(), "muster: warning: task {}: {warning}", ended.record.number).ok();
        }
        if ended.task > 0 {
            self.mark_taken(TaskId(ended.task));
            self.accept_outcomes([TaskId(ended.task)]);
        }
    }

    /// Removes and returns the accepted outcomes that are not acknowledged yet.
    pub fn take_accepted(&self) -> Vec<TaskId> {
        let mut state = self.state.locked();
        let mut tasks = std::mem::take(&mut state.accepted);
        tasks.retain(|task| !state.left_at_master.contains(*task));
        tasks
    }

    /// Returns whether the task with this number is open.
    pub fn has_open_task(&self, number: u64) -> bool {
        self.state.locked().tasks.contains_key(&number)
    }

    /// Returns the number of tasks of earlier processes whose outcome has not been taken.
    pub fn earlier_pending_count(&self) -> u64 {
        let state = self.state.locked();
        state.earlier_untaken_count + state.dormant.len() as u64
    }

    /// Records that the connection has ended, for this reason.
    pub fn fail(&self, reason: QueueFailed) {
        let run_tasks = std::mem::take(&mut self.state.locked().run_tasks);
        drop(run_tasks);
        let mut state = self.state.locked();
        state.failure.get_or_insert(reason);
        // Drop the requests, which wakes the callers that wait for their replies.
        state.requests.clear();
        drop(state);
        self.wake_waiters();
    }

    /// Returns why the connection has ended.
    pub fn failure(&self) -> QueueFailed {
        let failure = self.state.locked().failure.clone();
        failure.unwrap_or_else(|| QueueFailed::new("the queue is closed"))
    }
}

impl StateFields {
    fn register(&mut self, number: u64, task: TaskId) {
        self.numbers.insert(task, number);
        // If this is an earlier task, stop tracking it separately.
        self.earlier_untaken_count -= u64::from(self.earlier.remove(&task).is_some());
        self.id_map.register(number, task);
        if let Some(open_task) = self.tasks.get_mut(&number) {
            open_task.task = Some(task);
        }
    }

    /// Makes the record of a task that ends now, and returns it with the task's destinations.
    fn end(
        &mut self,
        number: u64,
        task: OpenQueueTask,
    ) -> (QueueTaskRecord, Vec<OutputDestination>) {
        let OpenQueueTask { submitted_ms, note, producers, destinations, mut at_submit, .. } = task;
        for watched in self.watched_outputs.remove(&number).unwrap_or_default() {
            if let OutputReceiver::File(path) = watched.receiver {
                let files = destinations.iter().zip(&mut at_submit.files);
                let files = files.filter(|(output, _)| output.path.as_ref() == Some(&path));
                files.for_each(|(_, file)| *file = FileAtSubmit::Watched);
            }
        }
        let finished_ms = wall_ms();
        (
            QueueTaskRecord { number, submitted_ms, finished_ms, note, producers, at_submit },
            destinations,
        )
    }

    fn await_earlier(&mut self, tasks: BTreeMap<TaskId, LoggedSubmission>) {
        self.earlier_untaken_count += tasks.len() as u64;
        self.newly_registered.extend(to_ranges(tasks.keys().copied()));
        self.earlier.extend(tasks);
    }

    fn take_ended(&mut self) -> Option<EndedTask> {
        let ended = self.ready.pop_front()?;
        self.earlier_untaken_count -= u64::from(ended.is_from_before_restart());
        Some(ended)
    }

    fn task_id(&self, number: u64) -> Option<TaskId> {
        let earlier = || (number <= self.last_earlier.0).then_some(TaskId(number));
        self.tasks.get(&number).map_or_else(earlier, |open_task| open_task.task)
    }
}

impl From<LoggedSubmission> for OpenQueueTask {
    fn from(entry: LoggedSubmission) -> OpenQueueTask {
        OpenQueueTask {
            destinations: entry.destinations,
            at_submit: entry.at_submit,
            note: entry.note,
            ..OpenQueueTask::default()
        }
    }
}

/// The size of each of the two groups of waiting tasks that `watched_tasks` returns.
const WAITING_TASKS_POLLED: usize = 32;
/// Maximum number of live output chunks, of up to 64 KiB each, buffered for the application.
const LIVE_CHUNKS_MAX: usize = 256;

#[cfg(test)]
mod tests;
