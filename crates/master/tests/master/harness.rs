//! A test harness: gives a master inputs, collects its effects, and checks its invariants after
//! every step.
//!
//! Methods that take a link act as the peer on that link: a user, or a child. Files are samples
//! from `muster_testkit`, each identified by a small number.

use std::sync::Arc;

use muster_master::{Effect, Master, MasterConfig, MasterEvent};
use muster_proto::machine::{
    FetchResult, Gate, Input, Machine, Output, Record, RecordedState as _, Relation,
};
use muster_proto::outcome::{AttemptEnd, AttemptReport, Failure, Loss, Outcome};
use muster_proto::reason::{Explanation, Sentence, WaitCause};
use muster_proto::task::{Dependency, DependencyKind, FileRef, Policy, TaskBody, Template};
use muster_proto::wire::{
    Assigned, CancelTasks, CloseCode, Delivered, Explain, ExplainSubject, Frame, QueueSize,
    Reports, Started, Status, StatusReply, Submit, TaskCounts, Watch,
};
use muster_proto::{Digest, LinkId, Lsn, Peer, RelPath, Role, Span, TaskId, Time, WallStart};

use muster_testkit::samples::{self, summarize};
pub use muster_testkit::samples::{
    MASTER, TaskAttempt, attempt_no, digest, file, peer, ran, report, reports,
};

/// The user link on which the harness queries the status.
const OBSERVER: LinkId = LinkId(0);

pub struct Harness {
    pub master: Master,
    pub now: Time,
    pub journal: Vec<MasterEvent>,
    /// The sent frames that no test has taken yet. A `Gate` says which journal record, if any, must
    /// be durable before the frame goes out.
    sent: Vec<(LinkId, Frame, Gate)>,
    /// The downloads that the master has requested, as (source, file, size in bytes).
    pub fetches: Vec<(LinkId, Digest, u64)>,
    pub deleted_files: Vec<Digest>,
    pub closed: Vec<(LinkId, CloseCode)>,
    pub log_requests: Vec<muster_master::LogRequest>,
    /// Files that a restarted master finds in its store.
    pub stored: Vec<FileRef>,
    link_count: u32,
}

impl Harness {
    pub fn new() -> Harness {
        Harness::from_journal(Time(0), Vec::new(), Vec::new(), |_| {})
    }

    /// Starts a master on a journal, with a configuration modified by `change`.
    pub fn with(journal: &[MasterEvent], change: impl FnOnce(&mut MasterConfig)) -> Harness {
        Harness::from_journal(Time(0), journal.to_vec(), Vec::new(), change)
    }

    fn from_journal(
        now: Time,
        journal: Vec<MasterEvent>,
        stored: Vec<FileRef>,
        change: impl FnOnce(&mut MasterConfig),
    ) -> Harness {
        let mut config = MasterConfig {
            is_promoted: false,
            seed: 1,
            new_id: MASTER,
            logged: Some(Lsn(journal.len() as u64)),
            compacted: Lsn(0),
            wall: WallStart::default(),
            take_over: None,
            location: 1,
            open_max: QueueSize::DEFAULT_MAX,
        };
        change(&mut config);
        let mut harness = Harness {
            master: Master::new(now, config, stored.clone(), journal.clone()),
            now,
            journal,
            sent: Vec::new(),
            fetches: Vec::new(),
            deleted_files: Vec::new(),
            closed: Vec::new(),
            log_requests: Vec::new(),
            stored,
            link_count: 0,
        };
        harness.input(Input::LinkUp {
            link: OBSERVER,
            peer: peer(Role::User, "observer"),
            relation: Relation::User,
        });
        harness.tick();
        harness
    }

    /// Makes the master count tasks by phase and site.
    pub fn with_activity(mut self) -> Harness {
        self.master = self.master.with_activity();
        self
    }

    /// Simulates a restart from the journal, and checks that replay and compaction preserve the
    /// state.
    pub fn restart(self) -> Harness {
        let round_trip = |event: &MasterEvent| {
            let mut bytes = Vec::new();
            event.encode(&mut bytes);
            MasterEvent::decode(&bytes).expect("an encoded record decodes")
        };
        let journal = self.journal.iter().map(&round_trip).collect();
        let harness = Harness::from_journal(self.now, journal, self.stored, |_| {});
        let mut state = muster_master::DurableState::default();
        harness.journal.iter().for_each(|event| state.apply(event));
        state.take_unreferenced();
        state.take_unused_templates();
        assert_eq!(harness.master.state(), &state, "a replay of the journal gives the state");
        let mut compacted = muster_master::DurableState::default();
        let records = state.to_records();
        let records = records.iter().map(round_trip);
        records.for_each(|event| compacted.apply(&event));
        assert_eq!(compacted, state, "a compaction loses nothing");
        harness
    }

    pub fn input(&mut self, input: Input<muster_master::LogReply>) {
        let mut out = Vec::new();
        self.master.handle(self.now, input, &mut out);
        self.perform(out);
        self.master.check();
    }

    fn perform(&mut self, out: Vec<Effect>) {
        for effect in out {
            match effect {
                Output::Record(event) => self.journal.push(event),
                Output::Send { link, frame, gate } => {
                    let mut bytes = Vec::new();
                    frame.encode(&mut bytes);
                    assert!(
                        self.lsn_of(gate) <= self.lsn(),
                        "a frame waits only for a record that is in the journal"
                    );
                    self.sent.push((link, frame, gate));
                }
                Output::Fetch { link, digest, bytes, .. } => {
                    self.fetches.push((link, digest, bytes))
                }
                Output::Hurry { .. } => {}
                Output::Forget { digest, .. } => self.deleted_files.push(digest),
                // The harness has no store, so every file that the master asks about is intact.
                Output::Store(muster_proto::machine::StoreRequest::FindLost(_)) => {}
                Output::Store(request) => panic!("unexpected: {request:?}"),
                Output::Close { link, code } => self.closed.push((link, code)),
                Output::Local(request) => self.log_requests.push(request),
            }
        }
    }

    /// Ticks until no deadline is due, and then checks that the task counts add up.
    pub fn tick(&mut self) {
        for _ in 0..1_000 {
            self.input(Input::Tick);
            if self.master.deadline().is_none_or(|deadline| deadline.at > self.now) {
                let TaskCounts {
                    submitted,
                    waiting,
                    leased,
                    accounted,
                    delivered,
                    undelivered,
                    ..
                } = self.counts();
                // A task is `accounted` once it has an outcome.
                assert_eq!(submitted, waiting + leased + accounted);
                assert_eq!(accounted, delivered + undelivered);
                return;
            }
        }
        panic!("a deadline is still due after 1000 ticks");
    }

    /// Advances the clock. The master gets a tick within ten seconds of each deadline, because a
    /// later tick would make it assume that its process was suspended.
    pub fn advance(&mut self, span: Span) {
        let end = self.now + span;
        while let Some(deadline) = self.master.deadline().filter(|deadline| deadline.at < end) {
            self.now = deadline.at.max(self.now + Span::secs(10)).min(end);
            self.tick();
        }
        self.now = end;
        self.tick();
    }

    pub fn status(&mut self) -> StatusReply {
        self.input(Input::Frame { link: OBSERVER, frame: Status {}.into() });
        // The master forwards the query to its foremen, so reply on their behalf.
        let is_status_query =
            |(_, frame, _): &mut (LinkId, Frame, Gate)| matches!(frame, Frame::Status(_));
        let queries: Vec<_> = self.sent.extract_if(.., is_status_query).collect();
        for (link, ..) in queries {
            self.receive(link, StatusReply::default());
        }
        self.input(Input::Tick);
        match self.take_frames(OBSERVER).pop() {
            Some(Frame::StatusReply(reply)) => reply,
            other => panic!("no status: {other:?}"),
        }
    }

    pub fn counts(&mut self) -> TaskCounts {
        *self.status().tasks
    }

    /// Returns the log sequence number of the last journal record.
    pub fn lsn(&self) -> Lsn {
        Lsn(self.journal.len() as u64)
    }

    fn lsn_of(&self, gate: Gate) -> Lsn {
        match gate {
            Gate::Now => Lsn(0),
            Gate::Durable(lsn) => lsn,
        }
    }

    /// Takes the frames that were sent on a link.
    pub fn take_frames(&mut self, link: LinkId) -> Vec<Frame> {
        self.take_gated_frames(link).into_iter().map(|(frame, _)| frame).collect()
    }

    /// Takes the frames that were sent on a link, each with the record that has to be durable first.
    pub fn take_gated_frames(&mut self, link: LinkId) -> Vec<(Frame, Lsn)> {
        let (on_link, rest) =
            std::mem::take(&mut self.sent).into_iter().partition(|(to, ..)| *to == link);
        self.sent = rest;
        let on_link: Vec<(LinkId, Frame, Gate)> = on_link;
        on_link.into_iter().map(|(_, frame, gate)| (frame, self.lsn_of(gate))).collect()
    }

    pub fn receive(&mut self, link: LinkId, frame: impl Into<Frame>) {
        self.input(Input::Frame { link, frame: frame.into() });
    }

    fn next_link(&mut self) -> LinkId {
        self.link_count += 1;
        LinkId(self.link_count)
    }

    pub fn add_user(&mut self) -> LinkId {
        let link = self.next_link();
        self.input(Input::LinkUp {
            link,
            peer: peer(Role::User, "someone"),
            relation: Relation::User,
        });
        link
    }

    /// Connects a peer that has sent nothing yet.
    pub fn connect(&mut self, identity: &Peer) -> LinkId {
        let link = self.next_link();
        self.input(Input::LinkUp {
            link,
            peer: identity.clone(),
            relation: if identity.role.is_person() { Relation::User } else { Relation::Child },
        });
        link
    }

    /// Returns a master with one task running on worker `w1`, that worker's link, and the attempt.
    pub fn with_attempt() -> (Harness, LinkId, TaskAttempt) {
        let mut harness = Harness::new();
        harness.submit_tasks(template(0), 1);
        let worker = harness.add_worker("w1", 1);
        let attempt = harness.take_assigned(worker)[0];
        (harness, worker, attempt)
    }

    /// Connects a worker that offers `cores` and holds nothing.
    pub fn add_worker(&mut self, name: &str, cores: u32) -> LinkId {
        let link = self.connect(&peer(Role::Worker, name));
        self.offer(link, cores);
        self.list_held(link, &[]);
        link
    }

    pub fn offer(&mut self, link: LinkId, cores: u32) {
        self.receive(link, samples::offer(cores));
    }

    /// Sends a child's complete inventory.
    pub fn list_held(&mut self, link: LinkId, held: &[TaskAttempt]) {
        self.send_inventory(link, held, true);
    }

    /// Sends the list of attempts that a child holds. `settled` says that the list is complete.
    pub fn send_inventory(&mut self, link: LinkId, held: &[TaskAttempt], settled: bool) {
        self.receive(link, samples::inventory(held, settled));
    }

    pub fn disconnect(&mut self, link: LinkId) {
        self.input(Input::LinkDown { link });
        self.tick();
    }

    /// Submits `tasks` tasks in session 5, an arbitrary id. `sequence` numbers the session's
    /// submits.
    pub fn submit(&mut self, user: LinkId, sequence: u64, template: Template, tasks: usize) {
        self.submit_as(user, 5, sequence, template, tasks);
    }

    /// Submits tasks in the given session.
    pub fn submit_as(
        &mut self,
        user: LinkId,
        session: u64,
        sequence: u64,
        template: Template,
        tasks: usize,
    ) {
        let tasks = vec![TaskBody::default(); tasks];
        self.receive(
            user,
            Submit { session, sequence, template: Arc::new(template), tasks, ..Submit::default() },
        );
    }

    /// Submits a task that reads an output of task `producer` as its input `in`. `output` is the
    /// number of the sample file.
    pub fn submit_reader(&mut self, template: Template, producer: u64, output: u8) {
        let path = |name: &str| RelPath::new(name).expect("the path is valid");
        let dependency = Dependency {
            first: TaskId(producer),
            last: TaskId(producer),
            kind: DependencyKind::of_output(path(&format!("out{output}")), path("in")),
        };
        let body = TaskBody { dependencies: [dependency].into(), ..TaskBody::default() };
        let user = self.add_user();
        self.receive(
            user,
            Submit {
                session: 6,
                sequence: self.journal.len() as u64,
                template: Arc::new(template),
                tasks: vec![body],
                ..Submit::default()
            },
        );
        self.tick();
    }

    /// Reconnects a one-core child that has been running `attempt` for `run_time`.
    pub fn reconnect_running(
        &mut self,
        child: &Peer,
        attempt: TaskAttempt,
        run_time: Span,
    ) -> LinkId {
        let link = self.connect(child);
        self.offer(link, 1);
        let mut inventory = samples::inventory(&[attempt], true);
        inventory.held[0].run_time = run_time;
        self.receive(link, inventory);
        self.tick();
        link
    }

    /// Submits tasks as a user who then disconnects.
    pub fn submit_tasks(&mut self, template: Template, tasks: usize) {
        let user = self.add_user();
        let sequence = self.journal.len() as u64;
        self.submit(user, sequence, template, tasks);
        self.disconnect(user);
    }

    pub fn watch(&mut self, user: LinkId, ranges: &[(u64, u64)]) {
        self.receive(user, Watch { ranges: task_ranges(ranges) });
        self.tick();
    }

    pub fn cancel(&mut self, user: LinkId, ranges: &[(u64, u64)]) {
        self.receive(user, CancelTasks { ranges: task_ranges(ranges) });
        self.tick();
    }

    /// Returns the lines that `muster explain` would show for a task.
    pub fn explain(&mut self, task: u64) -> Vec<String> {
        self.explanation(task).iter().map(ToString::to_string).collect()
    }

    /// Returns why a task waits, independently of the wording.
    pub fn wait_cause(&mut self, task: u64) -> Option<WaitCause> {
        Some(self.explanation(task).last()?.wait()?.1.cause.clone())
    }

    fn explanation(&mut self, task: u64) -> Vec<Sentence<Explanation>> {
        let user = self.add_user();
        let subject = ExplainSubject::Task(TaskId(task));
        self.receive(user, Explain { subject });
        match self.take_frames(user).pop() {
            Some(Frame::ExplainReply(reply)) => reply.lines,
            other => panic!("{other:?}"),
        }
    }

    /// Confirms, as `user`, that the outcomes of `tasks` were delivered.
    pub fn deliver(&mut self, user: LinkId, tasks: &[u64]) {
        self.receive(user, Delivered { tasks: tasks.iter().copied().map(TaskId).collect() });
        self.tick();
    }

    /// Ticks, and takes the attempts that were assigned over `link`.
    pub fn take_assigned(&mut self, link: LinkId) -> Vec<TaskAttempt> {
        let tasks = self.take_tasks(link).into_iter();
        tasks.map(|assigned| (assigned.task, assigned.attempt_no)).collect()
    }

    /// Like `take_assigned`, but returns the full assignments.
    pub fn take_tasks(&mut self, link: LinkId) -> Vec<Assigned> {
        self.tick();
        let batches = self.take_frames(link).into_iter().filter_map(|frame| match frame {
            Frame::Assign(assign) => Some(assign.tasks),
            _ => None,
        });
        batches.flatten().collect()
    }

    pub fn report(&mut self, link: LinkId, reports: Vec<AttemptReport>) {
        self.receive(link, Reports { master: MASTER, reports });
        self.tick();
    }

    /// Reports the end of one attempt.
    pub fn end(&mut self, link: LinkId, attempt: TaskAttempt, end: AttemptEnd) {
        self.receive(link, reports(attempt, end));
        self.tick();
    }

    pub fn succeed(&mut self, link: LinkId, attempt: TaskAttempt) {
        self.finish(link, attempt, &[]);
    }

    pub fn fail(&mut self, link: LinkId, attempt: TaskAttempt) {
        self.receive(link, failure(attempt));
        self.tick();
    }

    pub fn lose(&mut self, link: LinkId, attempt: TaskAttempt, loss: Loss) {
        self.end(link, attempt, AttemptEnd::Lost(loss));
    }

    /// Reports that an attempt has succeeded, with the numbered sample `files` as its outputs.
    pub fn finish(&mut self, link: LinkId, attempt: TaskAttempt, files: &[u8]) {
        self.end(link, attempt, AttemptEnd::Ran(ran(Ok(()), files)));
    }

    /// Reports that attempts have started.
    pub fn start(&mut self, link: LinkId, attempts: &[TaskAttempt]) {
        let master = MASTER;
        let attempts = attempts.to_vec();
        self.receive(link, Started { master, attempts });
    }

    /// Ends the master's download of the sample file with the number `file`.
    pub fn finish_fetch(&mut self, link: LinkId, file: u8, end: FetchResult) {
        self.input(Input::Fetched { link, digest: digest(file), end });
        self.tick();
    }

    /// Returns every outcome in the journal, in order.
    pub fn outcomes(&self) -> Vec<&Outcome> {
        let batches = self.journal.iter().filter_map(|event| match event {
            MasterEvent::Accounted(outcomes) => Some(outcomes),
            _ => None,
        });
        batches.flatten().collect()
    }
}

fn task_ranges(ranges: &[(u64, u64)]) -> Vec<(TaskId, TaskId)> {
    ranges.iter().map(|(first, last)| (TaskId(*first), TaskId(*last))).collect()
}

/// Returns a template for one-core tasks with this number of retries.
pub fn template(retries: u16) -> Template {
    Template { policy: Policy { retries, ..Policy::default() }, ..samples::template() }
}

/// Returns the attempts that `frames` acknowledge.
pub fn acked(frames: &[Frame]) -> Vec<TaskAttempt> {
    summarize(frames).acked
}

/// Returns the attempts that `frames` cancel.
pub fn cancelled(frames: &[Frame]) -> Vec<TaskAttempt> {
    summarize(frames).cancelled
}

/// Returns a report that `attempt` exited with status 1.
pub fn failure(attempt: TaskAttempt) -> Reports {
    reports(attempt, AttemptEnd::Ran(ran(Err(Failure::Exit(1)), &[])))
}
