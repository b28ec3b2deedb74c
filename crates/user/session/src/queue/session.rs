//! Connects a queue, through which an application submits tasks, to the master. One loop sends the
//! tasks, another receives their outcomes, and a third acknowledges each outcome to the master once
//! the application has accepted it.
//!
//! If the master's disk cannot hold all inputs, tasks wait in `UnsentTasks`. They are then
//! submitted in *groups*, each after the previous group has finished.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::ClientOptions;
use crate::connect::find_master::RECONNECT_TIMEOUT;
use muster_migrate::keyed_submit::EarlierTask;
use muster_plan::destinations::Destinations;
use muster_plan::library::TaskInputs;
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::RANGES_MAX;
use muster_proto::logs::task_record::TaskState;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::reason::{Explanation, Sentence};
use muster_proto::task::Template;
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::wire::{ExplainSubject, KnownState, ReleaseKeys, TaskGroup, UpdateTasks};
use muster_proto::{Digest, TaskId};
use muster_study::dirs;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::signer::Signer;
use muster_transport::identity::Credentials;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::awaited::dependency_numbers;
use super::batches::{has_same_template, into_batches, unique_files};
use super::keyed_submits::KeyedSubmits;
use super::live_output::LiveOutputReader;
use super::notes::print_message;
use super::observer::QueueObserver;
use super::recorded_run::add_submitted;
use super::submission_log::SubmissionLog;
use super::task_keys::{TaskKeys, in_keyed_submit, work_key};
use super::unsent_tasks::{UnsentTasks, WhenFull};
use super::{CallError, PendingTask, QueueFailed, QueueParts, QueueRequest, QueueState, TaskError};
use crate::places::ResultPlaces;
use crate::receive::obstacles::{watch_blocked, watch_problems};
use crate::run::{Delivery, Route, RunPolicy};
use crate::submit::input_groups::{GROUP_POLL_INTERVAL, GroupUpload, InputGroups};
use crate::submit::send_inputs::send_inputs;
use crate::{Client, ClientError, MasterUse, OutcomeWatch, to_ranges};

/// A connected queue.
pub(super) struct QueueSession<'a> {
    client: Client,
    state: &'a QueueState,
    inputs: Arc<TaskInputs>,
    /// Whether the queue has its own master (`Exclusive`), or shares it with other applications.
    master_use: MasterUse,
    /// The master's name, for this computer's record of each `map` call. Empty if the queue has its
    /// own master.
    master_name: String,
    /// Whether there are *dormant* tasks. These are tasks with keys that the application submitted
    /// before it was restarted, and has not asked for again.
    has_dormant_tasks: bool,
    /// The directory for large stdout and stderr contents.
    streams_dir: PathBuf,
    /// Signs the tasks' output directories, because `muster wait` downloads results only to a
    /// stored path that this computer has signed. Set only for a shared master.
    signer: Option<Signer>,
}

/// The state that is carried from one submit to the next.
#[derive(Default)]
pub(super) struct SubmitProgress {
    log: SubmissionLog,
    /// The id that the next task will get, for the submission log. Valid only if the queue has its
    /// own master.
    next_task: TaskId,
    keys: TaskKeys,
    keyed_submits: KeyedSubmits,
    unsent: UnsentTasks,
}

impl QueueSession<'_> {
    /// Connects to the master, and resumes the tasks of an application that was restarted.
    pub(super) async fn connect(
        parts: QueueParts,
        credentials: Credentials,
        inputs: Arc<TaskInputs>,
        state: &QueueState,
    ) -> Result<(QueueSession<'_>, SubmitProgress), CallError> {
        let is_shared = parts.master_use == MasterUse::Shared;
        let master_name =
            is_shared.then(|| parts.project.clone().unwrap_or_else(|| parts.address.to_string()));
        // A master in this process is always reachable, so a short timeout is enough.
        let default_timeout = if is_shared { RECONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let options = ClientOptions {
            durability: parts.durability,
            role: Role::Master,
            address: parts.address,
            project: parts.project,
            relocation: parts.relocation,
            credentials: Arc::new(credentials),
            reconnect_timeout: parts.reconnect_timeout.unwrap_or(default_timeout),
            share_dir: parts.share_dir,
        };
        let client =
            Client::connect_within(options, parts.reconnect_timeout.unwrap_or(CONNECT_TIMEOUT))
                .await?;
        let numbering = client.numbering().await?;
        let mut progress = SubmitProgress::default();
        // If the master serves only this application, its existing tasks were submitted before the
        // application restarted. Resume the tasks whose outcomes are undelivered.
        if !is_shared {
            let all_tasks = TaskSet::from_iter([(TaskId(1), numbering.last_used)]);
            let pending = client.pending(&all_tasks).await?;
            let entries;
            (progress.log, entries) =
                SubmissionLog::open(parts.submission_log.as_deref(), &pending)?;
            progress.next_task = numbering.next_task();
            let keyed_entries = entries.iter().filter(|(_, entry)| entry.has_key);
            progress.keys.add_earlier(keyed_entries.map(|(task, _)| *task));
            state.resume(numbering.last_used, entries);
        }
        let session = QueueSession {
            client,
            state,
            inputs,
            master_use: parts.master_use,
            master_name: master_name.unwrap_or_default(),
            signer: is_shared.then(Signer::open).and_then(Result::ok),
            has_dormant_tasks: state.has_dormant_tasks(),
            streams_dir: parts.scratch.create_dir("streams")?,
        };
        Ok((session, progress))
    }

    /// Serves the queue until it is closed.
    pub(super) async fn run(self, mut progress: SubmitProgress) -> Result<(), CallError> {
        let result = tokio::select! {
            result = self.handle_requests(&mut progress) => result,
            result = self.receive_outcomes() => result,
            result = self.acknowledge_outcomes() => result,
            result = self.read_live_output() => result,
            never = self.report_blocked_tasks() => match never {},
        };
        self.state.notes.summarize(true);
        result?;
        let release_request = ReleaseKeys {
            tasks: progress.keys.tasks_to_release(self.state.taken_tasks()),
            // On the queue's own master, release the keys of all delivered tasks, because no other
            // application uses them.
            includes_delivered: self.master_use == MasterUse::Exclusive,
        };
        let close = async {
            self.acknowledge_accepted().await?;
            self.client.release_keys(release_request).await?;
            self.client.close().await;
            Ok(())
        };
        // A timeout is harmless: all tasks are durable, and the master resends any unacknowledged
        // outcomes later.
        timeout(CLOSE_TIMEOUT, close).await.unwrap_or(Ok(()))
    }

    /// Handles the application's requests until it closes the queue.
    async fn handle_requests(&self, progress: &mut SubmitProgress) -> Result<(), CallError> {
        let mut cancelled = BTreeSet::new();
        let mut next_group = interval(GROUP_POLL_INTERVAL);
        next_group.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let requests = self.state.take_requests();
            if requests.is_empty() {
                let has_waiting = !progress.unsent.waiting.is_empty();
                tokio::select! {
                    () = self.state.requests_added.notified() => {}
                    _ = next_group.tick(), if has_waiting => self.submit_next_group(progress).await?,
                }
            }
            for request in requests {
                // Ignore errors when replying, which only mean that the caller has stopped waiting.
                match request {
                    QueueRequest::Submit(task) => progress.unsent.unchecked.push_back(*task),
                    QueueRequest::BeginRun(run, reply) => {
                        let name = self.master_name.clone();
                        let policy = RunPolicy::of_queue(self.master_use);
                        let result = run.begin(&self.client, name, &policy).await;
                        reply.send(result).ok();
                    }
                    QueueRequest::Cancel(numbers, reply) => {
                        self.submit(progress, WhenFull::Wait).await?;
                        let unsent = self.cancel_unsent(progress.unsent.remove(&numbers));
                        let sent = self.cancel(&numbers, &mut cancelled).await?;
                        reply.send(unsent + sent).ok();
                    }
                    QueueRequest::Update(numbers, request, reply) => {
                        self.submit(progress, WhenFull::Wait).await?;
                        reply.send(self.update(&numbers, *request).await?).ok();
                    }
                    QueueRequest::Flush(reply) => {
                        self.submit(progress, WhenFull::Fail).await?;
                        reply.send(()).ok();
                    }
                    QueueRequest::FindData(place, reply) => {
                        // Submit first, so that the master knows which files the earlier tasks will
                        // write.
                        self.submit(progress, WhenFull::Wait).await?;
                        reply.send(self.client.find_data(place).await?).ok();
                    }
                    QueueRequest::CheckDestinations(destinations, reply) => {
                        let result = self.client.check_destinations(&destinations).await;
                        reply.send(result).ok();
                    }
                    QueueRequest::Status(reply) => {
                        self.submit(progress, WhenFull::Wait).await?;
                        reply.send(self.client.status().await?).ok();
                    }
                    QueueRequest::Events(position, reply) => {
                        reply.send(self.client.events(position).await?).ok();
                    }
                    QueueRequest::Explain(number, reply) => {
                        self.submit(progress, WhenFull::Wait).await?;
                        reply.send(self.explain(number).await?).ok();
                    }
                    QueueRequest::FindRunning(numbers, reply) => {
                        self.submit(progress, WhenFull::Wait).await?;
                        reply.send(self.find_running(&numbers).await?).ok();
                    }
                    QueueRequest::Drain(change, windows, reply) => {
                        self.client.drain(change, windows).await?;
                        reply.send(()).ok();
                    }
                    QueueRequest::Close => {
                        self.submit(progress, WhenFull::Fail).await?;
                        return Ok(());
                    }
                }
            }
            self.submit(progress, WhenFull::Wait).await?;
        }
    }

    async fn explain(&self, number: u64) -> Result<Vec<Sentence<Explanation>>, ClientError> {
        match self.state.task_id(number) {
            Some(task) => self.client.explanation(ExplainSubject::Task(task)).await,
            None => Ok(Vec::new()),
        }
    }

    async fn update(&self, numbers: &[u64], mut request: UpdateTasks) -> Result<u64, CallError> {
        request.ranges = self.state.open_tasks(Some(numbers));
        Ok(self.client.update(request).await?.selected)
    }

    /// Cancels tasks and returns how many. Skips the tasks already in `cancelled`, because a second
    /// cancellation would kill a task before it has saved its files.
    async fn cancel(
        &self,
        numbers: &[u64],
        cancelled: &mut BTreeSet<TaskId>,
    ) -> Result<u64, CallError> {
        let open = self.state.open_tasks(Some(numbers)).into_iter();
        let newly_cancelled: Vec<TaskId> =
            open.flat_map(tasks_of).filter(|task| cancelled.insert(*task)).collect();
        let count = newly_cancelled.len() as u64;
        for ranges in to_ranges(newly_cancelled).chunks(RANGES_MAX) {
            // Do not wait: the outcomes arrive as usual, with any files that the tasks save.
            self.client.begin_stop(ranges.to_vec()).await?;
        }
        Ok(count)
    }

    /// Cancels tasks that were never sent to the master, and returns how many.
    fn cancel_unsent(&self, tasks: Vec<PendingTask>) -> u64 {
        let count = tasks.len() as u64;
        for task in tasks {
            self.fail(task, TaskError::Failed(Failure::Cancelled));
        }
        count
    }

    /// Returns which of these tasks are leased to a worker or foreman.
    async fn find_running(&self, numbers: &[u64]) -> Result<Vec<u64>, CallError> {
        let mut running = Vec::new();
        for (first, last) in self.state.open_tasks(Some(numbers)) {
            let mut next = first;
            while next <= last {
                let page = self.client.list_tasks(next, last).await?;
                let Some(end) = page.last().map(|record| record.task) else {
                    break;
                };
                let records = page.iter();
                let records = records.filter(|record| record.state == TaskState::Running);
                running.extend(records.filter_map(|record| self.state.number_of(record.task)));
                next = TaskId(end.0 + 1);
            }
        }
        Ok(running)
    }

    /// Submits the unsent tasks, each after its predecessors.
    async fn submit(
        &self,
        progress: &mut SubmitProgress,
        when_full: WhenFull,
    ) -> Result<(), CallError> {
        if when_full == WhenFull::Fail {
            let waiting = progress.unsent.take_waiting(usize::MAX);
            self.submit_independent_tasks(waiting, progress, when_full).await?;
        }
        loop {
            let ready_tasks = self.take_ready_tasks(progress).await?;
            if ready_tasks.is_empty() {
                return Ok(());
            }
            self.submit_independent_tasks(ready_tasks, progress, when_full).await?;
        }
    }

    /// Resolves the dependencies and keys of the unchecked tasks, and returns the tasks to send.
    /// Stops at the first task with an unsent predecessor, because that predecessor has no id yet.
    async fn take_ready_tasks(
        &self,
        progress: &mut SubmitProgress,
    ) -> Result<Vec<PendingTask>, CallError> {
        let mut ready_tasks = Vec::new();
        let mut ready_numbers = BTreeSet::new();
        let mut replaced = Vec::new();
        while let Some(mut task) = progress.unsent.unchecked.pop_front() {
            let is_unsent = |number| {
                ready_numbers.contains(&number) || progress.unsent.waiting.contains_key(&number)
            };
            if dependency_numbers(&task.body).any(is_unsent) {
                progress.unsent.unchecked.push_front(task);
                break;
            }
            if let Err(missing) = self.state.resolve_dependencies(task.number, &mut task.body) {
                self.fail(task, TaskError::PredecessorNotSubmitted(missing));
                continue;
            }
            if let Some(detail) = self.find_refusal(&task, &mut progress.keys) {
                self.fail(task, TaskError::Refused(detail.to_owned()));
                continue;
            }
            let run_task = self.state.run_task(task.number);
            task.body.output_dir =
                self.signer.as_ref().and_then(|signer| Some(run_task.as_ref()?.output_dir(signer)));
            // A resumed `map` call, or a key in a keyed submit, may refer to a task that the
            // master already has. That earlier task is either reused or replaced.
            let earlier = match run_task.and_then(|run_task| run_task.adopted_task()) {
                Some(id) => EarlierTask::Continued(id),
                None => progress.keyed_submits.take_earlier(&self.client, &task).await?,
            };
            match earlier {
                EarlierTask::Continued(id) if self.state.reuse_earlier(task.number, id) => {
                    self.client.rely_on(&[(id, id)].into_iter().collect());
                    self.inputs.release_buffers(task.buffers);
                    continue;
                }
                EarlierTask::Replaced(id) => replaced.push(id),
                EarlierTask::Continued(_) | EarlierTask::None => {}
            }
            ready_numbers.insert(task.number);
            ready_tasks.push(task);
        }
        self.cancel_replaced(replaced).await?;
        Ok(ready_tasks)
    }

    /// Submits the next group of the tasks that wait for disk space at the master, if the previous
    /// group has finished.
    async fn submit_next_group(&self, progress: &mut SubmitProgress) -> Result<(), CallError> {
        let unsent = &mut progress.unsent;
        unsent.awaited = self.find_open(&unsent.awaited).await?;
        if !unsent.awaited.is_empty() {
            return Ok(());
        }
        // The master may still be deleting the previous group's inputs. It lets an upload wait for
        // that space only once per connection, so release the file connection to get a new one.
        self.client.release_files().await;
        let open_tasks_with_inputs = self.find_open(&self.state.tasks_with_inputs()).await?;
        let count = match unsent.groups.send_next(&self.client, &unsent.waiting).await? {
            GroupUpload::Sent(count) => count,
            GroupUpload::FirstRefused(error @ ClientError::NoRoom { .. })
                if !open_tasks_with_inputs.is_empty() =>
            {
                if !std::mem::replace(&mut unsent.has_warned, true) {
                    writeln!(
                        io::stderr(),
                        "muster: warning: {error}; the task waits until earlier tasks have ended"
                    )
                    .ok();
                }
                unsent.awaited = open_tasks_with_inputs;
                return Ok(());
            }
            // The master rejects the inputs of the first waiting task. Make it a group of one, so
            // that `submit_independent_tasks` fails only that task.
            GroupUpload::FirstRefused(_) => 1,
        };
        let group = unsent.take_waiting(count);
        let numbers = Vec::from_iter(group.iter().map(|task| task.number));
        self.submit_independent_tasks(group, progress, WhenFull::Fail).await?;
        if progress.unsent.waiting.is_empty() {
            // Reset the grouping, because the disk may have been full only temporarily.
            progress.unsent.groups = InputGroups::default();
        } else {
            progress.unsent.awaited = self.state.open_tasks(Some(&numbers)).into_iter().collect();
        }
        Ok(())
    }

    /// Returns the `tasks` that are still open: they have no outcome at the master.
    async fn find_open(&self, tasks: &TaskSet) -> Result<TaskSet, ClientError> {
        let states = self.client.task_states(tasks).await?.into_iter();
        let open = states.filter(|entry| entry.state == KnownState::Open);
        Ok(open.map(|entry| entry.range).collect())
    }

    /// Registers the task's key. Returns an error message if the task cannot be submitted.
    fn find_refusal(&self, task: &PendingTask, keys: &mut TaskKeys) -> Option<&'static str> {
        let key = work_key(task)?;
        let is_free = keys.claim(&key, task.number, |other| self.state.has_open_task(other));
        (!is_free).then_some("another open task of this queue has the same key")
    }

    /// Cancels earlier tasks that new tasks with the same keys replace (see `keyed_submits`).
    ///
    /// If the queue has its own master, the application still receives the outcomes of the
    /// cancelled tasks. At a shared master, these outcomes are dropped.
    async fn cancel_replaced(&self, mut tasks: Vec<TaskId>) -> Result<(), CallError> {
        tasks.sort_unstable();
        for ranges in to_ranges(tasks.iter().copied()).chunks(RANGES_MAX) {
            self.client.cancel(ranges.to_vec()).await?;
        }
        if self.master_use == MasterUse::Shared {
            self.client.mark_delivered(&tasks).await?;
        }
        Ok(())
    }

    /// Submits tasks that do not depend on each other.
    async fn submit_independent_tasks(
        &self,
        tasks: Vec<PendingTask>,
        progress: &mut SubmitProgress,
        when_full: WhenFull,
    ) -> Result<(), CallError> {
        for mut batch in into_batches(tasks) {
            let upload_errors = self.send_files(&batch).await?;
            let is_full =
                upload_errors.values().any(|error| matches!(error, ClientError::NoRoom { .. }));
            if is_full && when_full == WhenFull::Wait {
                // Release the inputs uploaded so far, which would otherwise leave no space for
                // results.
                self.client.release_files().await;
                let with_inputs = batch.extract_if(.., |task| task.uploads().next().is_some());
                progress.unsent.waiting.extend(with_inputs.map(|task| (task.number, task)));
            } else if !upload_errors.is_empty() {
                self.fail_refused(&mut batch, &upload_errors).await?;
            }
            if !batch.is_empty() {
                self.submit_batch(&batch, progress).await?;
            }
        }
        Ok(())
    }

    /// Sends the submit request for a non-empty batch, and returns the ids of its tasks.
    async fn send_batch(&self, batch: &[PendingTask]) -> Result<Vec<TaskRange>, ClientError> {
        let bodies = |tasks: &[PendingTask]| tasks.iter().map(|task| task.body.clone()).collect();
        let current_dir =
            self.signer.as_ref().and_then(|signer| Some((signer, std::env::current_dir().ok()?)));
        let origin =
            current_dir.map(|(signer, current_dir)| signer.output_dir(&current_dir, String::new()));
        let by_template = batch.chunk_by(has_same_template).map(|tasks| TaskGroup {
            template: Arc::new(Template {
                output_dir: origin.clone(),
                ..match tasks[0].key {
                    Some(_) => in_keyed_submit(&tasks[0].template),
                    None => self.client.with_submit_key(&tasks[0].template),
                }
            }),
            tasks: bodies(tasks),
            keys: tasks.iter().filter_map(work_key).collect(),
        });
        self.client.submit_groups(by_template.collect()).await
    }

    /// Calls `send_batch` and records the tasks' ids. If the batch is refused, its tasks fail.
    async fn submit_batch(
        &self,
        batch: &[PendingTask],
        progress: &mut SubmitProgress,
    ) -> Result<(), CallError> {
        progress.log.log_before_submit(progress.next_task, batch)?;
        let numbers: Vec<u64> = batch.iter().map(|task| task.number).collect();
        let buffers: Vec<Digest> = batch.iter().flat_map(|task| task.buffers.clone()).collect();
        if batch[0].key.is_some() {
            // A key may match a task whose result was already delivered. The master sends that
            // result again only after the first delivery is acknowledged, so acknowledge first.
            self.acknowledge_accepted().await?;
        }
        match self.send_batch(batch).await {
            Ok(ranges) => {
                let tasks = ranges.iter().copied().flat_map(tasks_of).zip(batch);
                let tasks = Vec::from_iter(tasks);
                progress.log.add_keyed(tasks.iter().copied())?;
                for (id, task) in &tasks {
                    progress.next_task = progress.next_task.max(TaskId(id.0 + 1));
                    progress.keys.add(*id, task);
                }
                let identify = |(id, task): &(TaskId, &PendingTask)| {
                    Some((task.number, self.client.identify(*id)?))
                };
                self.state.add_new_ids(tasks.iter().filter_map(identify));
                let in_runs = tasks
                    .iter()
                    .filter_map(|(id, task)| Some((*id, self.state.run_task(task.number)?)));
                add_submitted(&self.client, &Vec::from_iter(in_runs));
                self.state.register(&numbers, &ranges);
            }
            Err(error @ (ClientError::SubmitRefused(_) | ClientError::TooLarge { .. })) => {
                for number in &numbers {
                    self.state.fail_task(*number, TaskError::Refused(error.to_string()));
                }
            }
            Err(error) => return Err(error.into()),
        }
        self.inputs.release_buffers(buffers);
        Ok(())
    }

    /// Uploads the files of a batch, and returns an error for each file that cannot be uploaded.
    async fn send_files(
        &self,
        batch: &[PendingTask],
    ) -> Result<BTreeMap<Digest, ClientError>, ClientError> {
        let files = unique_files(batch.iter());
        if files.is_empty() {
            return Ok(BTreeMap::new());
        }
        send_inputs(&self.client, &files, &self.inputs.url_inputs.take_source_urls()).await
    }

    /// Fails the tasks that need a file whose upload failed, and removes them from the batch.
    async fn fail_refused(
        &self,
        batch: &mut Vec<PendingTask>,
        upload_errors: &BTreeMap<Digest, ClientError>,
    ) -> Result<(), CallError> {
        let cause_of =
            |task: &PendingTask| task.uploads().find_map(|(digest, _)| upload_errors.get(digest));
        for task in std::mem::take(batch) {
            // Files with equal contents are uploaded once, so the file that changed may belong to
            // another task. Retry with this task's own paths.
            let task_error = match cause_of(&task) {
                Some(cause) if cause.changed_path().is_some() => {
                    let files = Vec::from_iter(task.uploads().cloned());
                    send_inputs(&self.client, &files, &[]).await?.into_values().next()
                }
                cause => cause.cloned(),
            };
            let Some(cause) = task_error else {
                batch.push(task);
                continue;
            };
            let error = match cause.changed_path() {
                Some(_) => TaskError::InputUnreadable(cause.to_string()),
                None => TaskError::Refused(cause.to_string()),
            };
            self.fail(task, error);
        }
        Ok(())
    }

    fn fail(&self, task: PendingTask, error: TaskError) {
        self.state.fail_task(task.number, error);
        self.inputs.release_buffers(task.buffers);
    }

    /// Receives outcomes and downloads their files. Returns only with an error.
    async fn receive_outcomes(&self) -> Result<(), CallError> {
        // A queue with its own master normally receives the outcomes of all tasks. Nobody would
        // acknowledge the outcomes of dormant tasks, so they would block that stream. If there are
        // dormant tasks, watch only specific tasks, as on a shared master.
        let watch_mode = if self.has_dormant_tasks { MasterUse::Shared } else { self.master_use };
        let mut watch = OutcomeWatch::new(&self.client, watch_mode);
        // Without a home directory no run is recorded, so the records are never opened.
        let records = RecordedTasks::without_index(
            dirs::state().unwrap_or_default(),
            self.client.master_id(),
        );
        let policy = RunPolicy::of_queue(self.master_use);
        let streams_dir = self.streams_dir.clone();
        let mut delivery =
            Delivery::new(&self.client, policy, ResultPlaces::default(), records, streams_dir);
        loop {
            let arrivals = tokio::select! {
                arrivals = watch.next() => arrivals?,
                () = self.state.tasks_registered.notified() => {
                    watch.add(self.state.take_newly_registered());
                    continue;
                }
            };
            self.state.fail_collected_elsewhere(&arrivals.taken);
            if !self
                .deliver(&mut delivery, arrivals.outcomes)
                .await
                .map_err(|error| QueueFailed::with_code(&error, error.code()))?
            {
                watch.leave_undelivered();
            }
            if !arrivals.taken.is_empty() {
                self.state.wake_waiters();
            }
        }
    }

    /// Delivers outcomes to the application. Returns `false` if some must stay at the master.
    async fn deliver(
        &self,
        delivery: &mut Delivery<'_>,
        arrived: Vec<Outcome>,
    ) -> Result<bool, CommandError> {
        let mut observer = QueueObserver::new(&self.client, self.state);
        let mut routes = BTreeMap::new();
        let mut run_tasks = Vec::new();
        let mut outcomes = Vec::with_capacity(arrived.len());
        let accepts_exits = self.state.accepts_exit_statuses.load(Ordering::Relaxed);
        for outcome in arrived {
            let Some((mut record, destinations)) = self.state.end_task(outcome.task) else {
                continue;
            };
            let run_task = self.state.take_run_task(record.number);
            let place =
                run_task.as_ref().and_then(|task| task.run.submitter().place_of(outcome.task));
            let has_exited = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if matches!(ran.result, Err(Failure::Exit(_))));
            let has_succeeded = outcome.is_done() || accepts_exits && has_exited;
            let mut origin = delivery.origin_of(place, outcome.task, has_succeeded).await;
            // An adopted task was submitted by an earlier process, at the time in its record.
            if run_task.as_ref().is_none_or(|task| task.adopted_task().is_none()) {
                std::mem::take(&mut record.at_submit).add_to(&mut origin, &destinations);
            }
            let declared = Arc::from(destinations);
            let submitter = run_task.as_ref().map(|task| task.run.submitter());
            let destinations = Destinations::Declared(Arc::clone(&declared));
            routes.insert(
                outcome.task,
                Route::new(outcome.task, submitter.as_deref(), destinations, origin),
            );
            drop(submitter);
            observer.expected.insert(outcome.task, (record, declared));
            run_tasks.push(run_task);
            outcomes.push(outcome);
        }
        let delivered_count = delivery.deliver(&outcomes, &routes, &mut observer).await?;
        let ended = observer.finish().await;
        let mut has_run_ended = false;
        for (run_task, task) in run_tasks.iter().zip(&ended) {
            has_run_ended |=
                run_task.as_ref().is_some_and(|run_task| run_task.end(task.error.is_none()));
        }
        // Finish the records first, because the application may resume a run as soon as it has
        // the last result.
        if has_run_ended {
            delivery.scan_directories().await;
        }
        delivery.unlock_records().await;
        drop(run_tasks);
        if !self.state.has_open_tasks() {
            self.state.notes.summarize(false);
        }
        self.state.add_ended(ended);
        Ok(delivered_count == outcomes.len())
    }

    /// Prints why tasks cannot start, as the CLI does.
    async fn report_blocked_tasks(&self) -> std::convert::Infallible {
        let is_waiting = || self.state.has_open_tasks() && !self.state.notes.is_silent();
        let name = |task| Some(format!("task {}", self.state.number_of(task)?));
        tokio::select! {
            never = watch_blocked(&self.client, &is_waiting, &name, print_message) => never,
            never = watch_problems(&self.client, &is_waiting, print_message) => never,
        }
    }

    /// Follows the watched outputs of running tasks. Returns only with an error.
    async fn read_live_output(&self) -> Result<(), CallError> {
        let mut reader = LiveOutputReader::default();
        loop {
            if !self.state.has_watched_outputs() {
                self.state.outputs_watched.notified().await;
            }
            reader.read_all(&self.client, self.state).await?;
            sleep(LIVE_OUTPUT_INTERVAL).await;
        }
    }

    /// Acknowledges the outcomes that the application accepts. Returns only with an error.
    async fn acknowledge_outcomes(&self) -> Result<(), CallError> {
        loop {
            self.state.outcomes_accepted.notified().await;
            // Wait briefly to batch acknowledgements, because applications accept outcomes one by
            // one.
            sleep(ACKNOWLEDGE_DELAY).await;
            self.acknowledge_accepted().await?;
        }
    }

    async fn acknowledge_accepted(&self) -> Result<(), CallError> {
        let tasks = self.state.take_accepted();
        if !tasks.is_empty() {
            self.client.mark_delivered(&tasks).await?;
        }
        Ok(())
    }
}

/// How long acknowledgements are batched. An application that is killed during this time receives
/// the outcomes again.
const ACKNOWLEDGE_DELAY: Duration = Duration::from_millis(5);
/// How long closing a queue waits for the master.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between reads of live output, short enough to feel immediate.
const LIVE_OUTPUT_INTERVAL: Duration = Duration::from_millis(300);
/// Default timeout for the initial connection to the master.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
