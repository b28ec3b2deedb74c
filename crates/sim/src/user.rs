//! Simulated users, who submit, watch, cancel and query tasks according to a script. A user also
//! downloads each task's outputs, and then confirms the delivery to the master.
//!
//! A user's process is never killed, but its link can be lost. After reconnecting, it resends any
//! unacknowledged request and watches its tasks again, as the protocol requires.

mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use muster_proto::machine::{Deadline, FetchResult, Gate, Input, Machine, Output, Urgency};
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{FileRef, InputFile, InputKind, TaskBody, Template};
use muster_proto::wire::{
    Delivered, DescribeQueue, Drains, FindData, Frame, Outcomes, OutputSource, ReadOutput,
    ReadOutputReply, Status, Watch,
};
use muster_proto::{Digest, LinkId, Span, TaskId, Time};
use muster_sched::SeqMap;

use crate::actor::{LocalEffect, LocalInput};
use crate::rng::mix;
use crate::scripted_task::{digest_from_seed, output_name};

/// The scripted behaviour of one user.
#[derive(Clone, Debug)]
pub struct Script {
    /// The ID of the user's session, unique within the simulation.
    pub session: u64,
    /// The actions, sorted by time.
    pub actions: Vec<(Time, UserAction)>,
    /// The time between two status requests.
    pub status_interval: Span,
    /// Whether the user also fetches outputs that stay at their site.
    pub fetches_site_outputs: bool,
    /// Whether the user puts off confirming deliveries while a submit is unanswered. The master
    /// keeps an output until its delivery is confirmed, so a task in that submit can then still use
    /// the output as an input. Applies only to scripts with task dependencies.
    pub defers_deliveries: bool,
}

/// One action in a simulated user's script.
#[derive(Clone, Debug)]
pub enum UserAction {
    /// Submits these tasks. Task IDs are not known when the script is written, so a dependency on
    /// task 3 means the third task that this user submitted.
    Submit(Arc<Template>, Vec<TaskBody>),
    /// Like `Submit`, but the tasks are generated only when the action is performed.
    SubmitGenerated(Arc<Template>, GeneratedTasks),
    /// Cancels every known task whose ID modulo `divisor` is `remainder`.
    Cancel { divisor: u64, remainder: u64 },
    /// Picks some of the tasks that have failed so far, and expands into `RunAgain` for them.
    Retry,
    /// Runs these failed tasks again.
    RunAgain(Vec<TaskId>),
    /// Requests a file from a site's data directories, retrying until the site has it ready.
    FindData(FindData),
    /// Adds or removes drain windows.
    Drain(Drains),
    /// Changes, holds or releases tasks.
    Update(Box<muster_proto::wire::UpdateTasks>),
}

/// A batch of identical tasks, each with an optional input of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GeneratedTasks {
    /// The number of tasks.
    pub count: u32,
    /// The size of each task's own input; none if 0.
    pub input_bytes: u64,
    /// Makes the input digests unique to this batch.
    pub salt: u64,
}

impl GeneratedTasks {
    pub(crate) fn task_bodies(&self) -> Vec<TaskBody> {
        let body = |n: u64| {
            let input = |_| InputFile {
                name: output_name(n),
                file: FileRef {
                    digest: digest_from_seed(mix(self.salt ^ mix(n))),
                    bytes: self.input_bytes,
                },
                kind: InputKind::Data,
            };
            let own_input = (self.input_bytes > 0).then_some(()).map(input);
            TaskBody { inputs: own_input.into_iter().collect(), ..TaskBody::default() }
        };
        (0..u64::from(self.count)).map(body).collect()
    }
}

/// A set of tasks as a sparse bitmap: compact for a million consecutive tasks.
#[derive(Debug, Default)]
struct TaskSet {
    /// The words of the bitmap, by task ID divided by 64.
    bits: SeqMap<TaskId, u64>,
    len: u64,
}

impl TaskSet {
    fn contains(&self, task: TaskId) -> bool {
        let bits = self.bits.get(&TaskId(task.0 / 64));
        bits.is_some_and(|bits| bits >> (task.0 % 64) & 1 == 1)
    }

    fn insert(&mut self, task: TaskId) {
        let bits = self.bits.or_default(TaskId(task.0 / 64));
        let bit = 1 << (task.0 % 64);
        self.len += u64::from(*bits & bit == 0);
        *bits |= bit;
    }
}

/// A simulated user.
#[derive(Debug)]
pub struct User {
    session: u64,
    actions: VecDeque<(Time, UserAction)>,
    status_interval: Span,
    next_status_at: Time,
    link: Option<LinkId>,
    /// The sequence number of the latest request in this session.
    sequence: u64,
    /// The request that is repeated until it is answered.
    pending_request: Option<Frame>,
    /// The first and last task ID of each submit, in order.
    submits: Vec<(TaskId, TaskId)>,
    /// The running total of tasks. For example, submits of 3 and 5 tasks give `[3, 8]`.
    task_counts: Vec<u64>,
    /// The new IDs that the master gave to retried tasks.
    retries: BTreeSet<TaskId>,
    /// Failed tasks that were not run again.
    failed: BTreeSet<TaskId>,
    /// Whether the user watches every task ID instead of specific ranges. Set by a retry, because a
    /// retried task gets a new ID.
    watches_all: bool,
    fetches_site_outputs: bool,
    /// Whether the script contains a `Retry` action.
    has_retries: bool,
    /// The deliveries that are not confirmed yet, if the user defers them.
    deferred_deliveries: Option<Vec<TaskId>>,
    /// Set once the master has been restored from a backup. After each reconnect, the user then
    /// asks which tasks the master still has.
    checks_for_lost_tasks: bool,
    /// The tasks that the master lost when it was restored from a backup.
    lost: BTreeSet<TaskId>,
    /// When to resend `pending_request` after it was rejected.
    resubmit_at: Option<Time>,
    /// The ranges of tasks whose outcomes the user expects.
    expected_ranges: Vec<(TaskId, TaskId)>,
    delivered: TaskSet,
    /// The outputs that are still being downloaded for each task, with their sizes.
    pending_downloads: BTreeMap<TaskId, BTreeMap<Digest, u64>>,
    /// The number of requests for live output sent so far.
    output_requests_sent: u64,
    /// The task of each unanswered request for live output, by request ID.
    output_requests: BTreeMap<u64, TaskId>,
}

type UserOutputs = Vec<Output<Vec<u8>, LocalEffect>>;

impl User {
    /// Creates a user at the start of its script.
    pub fn new(now: Time, script: &Script) -> Self {
        let has_dependencies = |(_, action): &(Time, UserAction)| matches!(action, UserAction::Submit(_, bodies) if bodies.iter().any(|body| !body.dependencies.is_empty()));
        Self {
            deferred_deliveries: (script.defers_deliveries
                && script.actions.iter().any(has_dependencies))
            .then(Vec::new),
            session: script.session,
            actions: script.actions.iter().cloned().collect(),
            status_interval: script.status_interval,
            next_status_at: now + script.status_interval,
            link: None,
            sequence: 0,
            pending_request: None,
            submits: Vec::new(),
            task_counts: Vec::new(),
            failed: BTreeSet::new(),
            retries: BTreeSet::new(),
            watches_all: false,
            checks_for_lost_tasks: false,
            lost: BTreeSet::new(),
            fetches_site_outputs: script.fetches_site_outputs,
            has_retries: script
                .actions
                .iter()
                .any(|(_, action)| matches!(action, UserAction::Retry)),
            resubmit_at: None,
            expected_ranges: Vec::new(),
            delivered: TaskSet::default(),
            pending_downloads: BTreeMap::new(),
            output_requests_sent: 0,
            output_requests: BTreeMap::new(),
        }
    }

    /// Describes what the user is still waiting for, if anything.
    pub fn describe_wait(&self) -> Option<String> {
        if let Some(request) = &self.pending_request {
            return Some(format!("the answer to {:?}", request.kind()));
        }
        let mut task_ids =
            self.expected_ranges.iter().flat_map(|(first, last)| first.0..=last.0).map(TaskId);
        let task = task_ids.find(|task| !self.delivered.contains(*task));
        task.map(|task| format!("the outcome of {task}"))
    }

    /// Returns whether all actions are done and all outcomes received.
    pub fn is_finished(&self) -> bool {
        let task_count: u64 =
            self.expected_ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
        let has_no_pending_requests =
            self.pending_request.is_none() && self.output_requests.is_empty();
        // Comparing the counts first avoids most calls of `describe_wait`, which searches all tasks.
        self.actions.is_empty()
            && has_no_pending_requests
            && task_count <= self.delivered.len
            && self.describe_wait().is_none()
    }

    fn send(&self, frame: impl Into<Frame>, out: &mut UserOutputs) {
        if let Some(link) = self.link {
            let frame = frame.into();
            let gate = Gate::Now;
            out.push(Output::Send { link, frame, gate });
        }
    }

    fn connect(&mut self, link: LinkId, out: &mut UserOutputs) {
        self.link = Some(link);
        self.repeat_request(out);
        self.watch_outcomes(out);
    }

    fn tick(&mut self, now: Time, out: &mut UserOutputs) {
        if self.resubmit_at.is_some_and(|at| at <= now) {
            self.resubmit_at = None;
            self.repeat_request(out);
        }
        if self.next_status_at <= now {
            self.next_status_at = now + self.status_interval;
            self.send(Status {}, out);
            self.request_output(out);
        }
        while self.link.is_some()
            && self.pending_request.is_none()
            && self.actions.front().is_some_and(|(at, _)| *at <= now)
        {
            if let Some((_, action)) = self.actions.pop_front() {
                self.perform(action, out);
            }
        }
        if self.pending_request.is_none() {
            let tasks = self.deferred_deliveries.as_mut().map(std::mem::take).unwrap_or_default();
            for tasks in tasks.chunks(muster_proto::limits::BATCH_MAX).map(Vec::from) {
                self.send(Delivered { tasks }, out);
            }
        }
    }

    fn confirm_deliveries(&mut self, tasks: Vec<TaskId>, out: &mut UserOutputs) {
        match &mut self.deferred_deliveries {
            Some(deferred) => deferred.extend(tasks),
            None => self.send(Delivered { tasks }, out),
        }
    }

    /// Requests the live output (the stdout so far) of a pseudo-randomly chosen task.
    fn request_output(&mut self, out: &mut UserOutputs) {
        let task_ids = self.expected_ranges.iter().flat_map(|(first, last)| first.0..=last.0);
        self.output_requests_sent += 1;
        let nth = mix(self.output_requests_sent) % task_ids.clone().count().max(1) as u64;
        if let (Some(task), Some(_)) = (task_ids.map(TaskId).nth(nth as usize), self.link) {
            self.output_requests.insert(self.output_requests_sent, task);
            let request = ReadOutput {
                ask: self.output_requests_sent,
                master: None,
                task,
                source: OutputSource::Stdout,
                from: 0,
            };
            self.send(request, out);
        }
    }

    /// # Panics
    /// Panics if the output belongs to another task. Each simulated task prints its own ID.
    fn check_output(&mut self, reply: &ReadOutputReply) {
        if let (Some(task), Ok(chunk)) = (self.output_requests.remove(&reply.ask), &reply.seen) {
            let output = String::from_utf8_lossy(&chunk.bytes);
            assert_eq!(output, task.to_string(), "the live output belongs to the requested task");
        }
    }

    fn watch_outcomes(&self, out: &mut UserOutputs) {
        if self.watches_all || self.expected_ranges.len() > requests::SEPARATE_RANGES_MAX {
            let ranges = vec![(TaskId(1), TaskId(u64::MAX))];
            self.send(Watch { ranges }, out);
        } else if !self.expected_ranges.is_empty() {
            let ranges = self.expected_ranges.clone();
            self.send(Watch { ranges }, out);
        }
    }

    fn handle_outcomes(&mut self, outcomes: Vec<Outcome>, out: &mut UserOutputs) {
        let mut delivered_tasks = Vec::new();
        for outcome in outcomes {
            self.track_outcome(&outcome);
            let files: BTreeMap<Digest, u64> = match &outcome.kind {
                OutcomeKind::Ran { ran, .. } => {
                    let files = if self.fetches_site_outputs {
                        Vec::from_iter(ran.files())
                    } else {
                        // Only the files that were sent to the master.
                        Vec::from_iter(ran.travelling())
                    };
                    files.iter().map(|file| (file.digest, file.bytes)).collect()
                }
                OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => BTreeMap::new(),
            };
            if self.delivered.contains(outcome.task) || files.is_empty() {
                self.delivered.insert(outcome.task);
                delivered_tasks.push(outcome.task);
            } else if let Some(link) = self.link
                && !self.pending_downloads.contains_key(&outcome.task)
            {
                for (&digest, &bytes) in &files {
                    // Skip a file that is already being fetched, because several tasks may have
                    // written the same contents.
                    let mut arriving = self.pending_downloads.values();
                    if arriving.any(|files| files.contains_key(&digest)) {
                        continue;
                    }
                    out.push(Output::Fetch { link, digest, bytes, urgency: Urgency::default() });
                }
                self.pending_downloads.insert(outcome.task, files);
            }
        }
        if !delivered_tasks.is_empty() {
            self.confirm_deliveries(delivered_tasks, out);
        }
    }

    fn handle_fetched(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut UserOutputs,
    ) {
        let bytes = self.pending_downloads.values().find_map(|files| files.get(&digest).copied());
        let Some(bytes) = bytes.filter(|_| self.link == Some(link)) else {
            return;
        };
        match result {
            FetchResult::Failed | FetchResult::DiskFull | FetchResult::Unreadable => {
                out.push(Output::Fetch { link, digest, bytes, urgency: Urgency::default() })
            }
            // Like a real client, acknowledge an outcome even if its files are lost.
            FetchResult::Stored | FetchResult::Absent => {
                self.pending_downloads.values_mut().for_each(|files| {
                    files.remove(&digest);
                });
                let complete = self.pending_downloads.iter().filter(|(_, files)| files.is_empty());
                let tasks: Vec<TaskId> = complete.map(|(task, _)| *task).collect();
                self.pending_downloads.retain(|_, files| !files.is_empty());
                for task in &tasks {
                    self.delivered.insert(*task);
                }
                if !tasks.is_empty() {
                    self.confirm_deliveries(tasks, out);
                }
            }
        }
    }
}

impl Machine for User {
    type Input = Input<LocalInput>;
    type Output = Output<Vec<u8>, LocalEffect>;

    #[expect(clippy::wildcard_enum_match_arm, reason = "a user expects few frames")]
    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match input {
            Input::Tick => self.tick(now, out),
            Input::LinkUp { link, .. } if self.checks_for_lost_tasks => {
                out.push(muster_bookkeeping::send_now(link, DescribeQueue {}))
            }
            Input::LinkUp { link, .. } => self.connect(link, out),
            Input::Local(LocalInput::MasterRestored) => self.checks_for_lost_tasks = true,
            Input::LinkDown { link } => {
                if self.link == Some(link) {
                    self.link = None;
                    self.pending_downloads.clear();
                    self.output_requests.clear();
                }
            }
            Input::Frame { link, frame } => match frame {
                Frame::QueueInfo(info) => {
                    self.forget_lost(&info.numbering);
                    self.connect(link, out);
                }
                Frame::Submitted(answer) => self.handle_submitted(now, answer, out),
                Frame::Outcomes(Outcomes { outcomes, .. }) => self.handle_outcomes(outcomes, out),
                Frame::Updated(_) => self.handle_updated(),
                Frame::Retried(answer) => self.handle_retried(&answer),
                Frame::FoundData(found) => self.handle_found(now, &found),
                Frame::ReadOutputReply(reply) => self.check_output(&reply),
                _ => {}
            },
            Input::Fetched { link, digest, end } => self.handle_fetched(link, digest, end, out),
            Input::Arriving { .. }
            | Input::Announced { .. }
            | Input::Store(_)
            | Input::Missed { .. }
            | Input::Drain
            | Input::Local(_) => {}
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let ready = self.link.is_some() && self.pending_request.is_none();
        let action = self.actions.front().filter(|_| ready).map(|(at, _)| *at);
        // Deferred confirmations are due immediately once no request is pending.
        let confirmation = self
            .deferred_deliveries
            .as_ref()
            .filter(|tasks| ready && !tasks.is_empty())
            .map(|_| Time(0));
        let at = [action, confirmation, self.resubmit_at, Some(self.next_status_at)]
            .into_iter()
            .flatten()
            .min()?;
        Some(Deadline { at, why: "the script" })
    }

    fn check(&self) {
        let duplicate = self.pending_downloads.keys().find(|task| self.delivered.contains(**task));
        assert_eq!(duplicate, None, "a delivered task has no pending download");
    }
}
