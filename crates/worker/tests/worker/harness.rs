//! A test harness: gives a worker inputs, collects its effects, and checks its invariants after
//! every step.
//!
//! The test plays both the worker's parent and its task runner. The parent assigns *attempts* at
//! tasks, and the worker asks the task runner to start an *execution* for each attempt.

use std::sync::Arc;

use muster_proto::machine::{FetchResult, Input, Machine, Output, Relation};
use muster_proto::outcome::{AttemptEnd, AttemptReport, Failure, Loss, ReturnedFile, RunResult};
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{Ack, Assign, Assigned, Cancel, CloseCode, Frame};
use muster_proto::{Digest, Epoch, LinkId, Peer, Resources, Role, Span, TemplateId, Time};
use muster_worker::{
    ExecutionId, OutputRead, RunnerCommand, RunnerEvent, StartExecution, Worker, WorkerConfig,
};

use muster_testkit::samples::{self, input};
pub use muster_testkit::samples::{MASTER, TaskAttempt, attempt_no, digest, first};

/// An attempt that ran, and its result.
pub type FinishedAttempt = (TaskAttempt, Result<(), Failure>);

/// A start request to the task runner:
/// `(new execution, execution to wait for, the new execution's attempt)`.
pub type StartedExecution = (ExecutionId, Option<ExecutionId>, TaskAttempt);

pub struct Harness {
    pub worker: Worker,
    pub now: Time,
    sent: Vec<(LinkId, Frame)>,
    pub fetches: Vec<(LinkId, Digest)>,
    pub closed: Vec<(LinkId, CloseCode)>,
    starts: Vec<StartExecution>,
    pub killed: Vec<ExecutionId>,
    pub stopped: Vec<ExecutionId>,
    pub recalled: Vec<ExecutionId>,
    /// The number of times that the task runner was told to free space.
    pub free_space_requests: u32,
    pub reads: Vec<OutputRead>,
    pub deleted_files: Vec<Digest>,
    link_count: u32,
}

impl Harness {
    /// Creates a worker with 4 cores and 8 GiB of memory.
    pub fn new() -> Harness {
        let shape = Resources { memory_bytes: 8 << 30, ..Resources::cores(4) };
        let config = WorkerConfig {
            name: "w1".to_owned(),
            host: "node07".to_owned(),
            shape,
            cache_bytes_max: 1 << 30,
            ends: None,
            people: Default::default(),
            features: ["matlab".to_owned()].into(),
        };
        Harness {
            worker: Worker::new(config, []),
            now: Time(0),
            sent: Vec::new(),
            fetches: Vec::new(),
            closed: Vec::new(),
            starts: Vec::new(),
            killed: Vec::new(),
            stopped: Vec::new(),
            recalled: Vec::new(),
            free_space_requests: 0,
            reads: Vec::new(),
            deleted_files: Vec::new(),
            link_count: 0,
        }
    }

    /// Creates a worker that is connected to a parent, and discards its initial frames.
    pub fn linked() -> (Harness, LinkId) {
        let mut harness = Harness::new();
        let link = harness.connect_parent("f1");
        harness.tick();
        harness.take_frames(link);
        (harness, link)
    }

    /// Applies a setting to the worker, which must have no attempts.
    pub fn configure(self, setting: impl FnOnce(Worker) -> Worker) -> Harness {
        Harness { worker: setting(self.worker), ..self }
    }

    pub fn input(&mut self, input: Input<RunnerEvent>) {
        let mut out = Vec::new();
        self.worker.handle(self.now, input, &mut out);
        for effect in out {
            match effect {
                Output::Record(never) => match never {},
                Output::Send { link, frame, .. } => {
                    // Check that the frame can be encoded.
                    frame.encode(&mut Vec::new());
                    self.sent.push((link, frame));
                }
                Output::Fetch { link, digest, .. } => self.fetches.push((link, digest)),
                Output::Hurry { .. } => {}
                Output::Forget { digest, .. } => self.deleted_files.push(digest),
                Output::Local(command @ RunnerCommand::Extend(..)) => {
                    panic!("unexpected: {command:?}")
                }
                Output::Store(request) => panic!("unexpected: {request:?}"),
                Output::Close { link, code } => self.closed.push((link, code)),
                Output::Local(RunnerCommand::Start(start)) => self.starts.push(*start),
                Output::Local(RunnerCommand::Recall(execution)) => self.recalled.push(execution),
                Output::Local(RunnerCommand::Kill(execution, _)) => self.killed.push(execution),
                Output::Local(RunnerCommand::Stop(execution)) => self.stopped.push(execution),
                Output::Local(RunnerCommand::FreeSpace) => self.free_space_requests += 1,
                Output::Local(RunnerCommand::ReadOutput(read)) => self.reads.push(*read),
            }
        }
        self.worker.check();
    }

    /// Ticks, advancing the clock to each deadline, until none is due within ten seconds.
    pub fn tick(&mut self) {
        for _ in 0..1_000 {
            self.input(Input::Tick);
            match self
                .worker
                .deadline()
                .filter(|deadline| deadline.at < self.now + muster_proto::Span::secs(10))
            {
                Some(deadline) => self.now = self.now.max(deadline.at),
                None => return,
            }
        }
        panic!("the worker still has a deadline after 1,000 ticks");
    }

    pub fn connect_parent(&mut self, name: &str) -> LinkId {
        self.link_count += 1;
        let link = LinkId(self.link_count);
        let peer = Peer { role: Role::Foreman, site: "campus".to_owned(), name: name.to_owned() };
        self.input(Input::LinkUp { link, peer, relation: Relation::Parent });
        link
    }

    pub fn disconnect(&mut self, link: LinkId) {
        self.input(Input::LinkDown { link });
        self.tick();
    }

    pub fn receive(&mut self, link: LinkId, frame: impl Into<Frame>) {
        self.input(Input::Frame { link, frame: frame.into() });
        self.tick();
    }

    pub fn take_frames(&mut self, link: LinkId) -> Vec<Frame> {
        let (on_link, rest) =
            std::mem::take(&mut self.sent).into_iter().partition(|(to, _)| *to == link);
        self.sent = rest;
        let on_link: Vec<(LinkId, Frame)> = on_link;
        on_link.into_iter().map(|(_, frame)| frame).collect()
    }

    /// Assigns attempts that all use `template`.
    pub fn assign(&mut self, link: LinkId, template: &Template, attempts: &[TaskAttempt]) {
        let task = |(task, attempt_no): &TaskAttempt| Assigned {
            task: *task,
            attempt_no: *attempt_no,
            template: TemplateId(1),
            body: TaskBody::default(),
        };
        let epoch = attempts.first().map_or(Epoch(1), |(_, attempt_no)| attempt_no.epoch);
        self.receive(
            link,
            Assign {
                scarce: Vec::new(),
                usage_elsewhere: Vec::new(),
                master: MASTER,
                epoch,
                templates: vec![(TemplateId(1), Arc::new(template.clone()))],
                tasks: attempts.iter().map(task).collect(),
            },
        );
    }

    pub fn cancel(&mut self, link: LinkId, attempts: &[TaskAttempt]) {
        self.receive(link, Cancel { master: MASTER, attempts: attempts.to_vec() });
    }

    pub fn acknowledge(&mut self, link: LinkId, attempts: &[TaskAttempt]) {
        self.receive(link, Ack { master: MASTER, attempts: attempts.to_vec() });
    }

    pub fn finish_fetch(&mut self, link: LinkId, file: u8, end: FetchResult) {
        self.input(Input::Fetched { link, digest: digest(file), end });
        self.tick();
    }

    /// Takes the executions that were started.
    pub fn take_started(&mut self) -> Vec<(ExecutionId, TaskAttempt)> {
        let starts = std::mem::take(&mut self.starts);
        starts
            .into_iter()
            .map(|start| (start.execution, (start.attempt.key.task, start.attempt.attempt_no)))
            .collect()
    }

    /// Like `take_started`, but also returns the execution that each new execution must wait for,
    /// if any.
    pub fn take_started_or_queued(&mut self) -> Vec<StartedExecution> {
        let starts = std::mem::take(&mut self.starts);
        let to_started_execution = |start: StartExecution| {
            let attempt = (start.attempt.key.task, start.attempt.attempt_no);
            (start.execution, start.after, attempt)
        };
        starts.into_iter().map(to_started_execution).collect()
    }

    /// Reports that an execution has ended. `end` is `None` if it was recalled before it started.
    pub fn end_execution(&mut self, execution: ExecutionId, end: impl Into<Option<AttemptEnd>>) {
        self.input(Input::Local(RunnerEvent::Ended {
            execution,
            end: end.into(),
            missing_inputs: Vec::new(),
        }));
        self.tick();
    }

    pub fn succeed(&mut self, execution: ExecutionId) {
        self.end_execution(execution, success(Vec::new()));
    }
}

/// What the task runner reports for an execution that it has killed.
pub const KILLED: AttemptEnd = AttemptEnd::Lost(Loss::WorkerFault);

/// Returns a successful result with a run time of one second.
pub fn success(outputs: Vec<ReturnedFile>) -> AttemptEnd {
    success_after(Span::secs(1), outputs)
}

/// Returns a successful result with the run time `wall`.
pub fn success_after(wall: Span, outputs: Vec<ReturnedFile>) -> AttemptEnd {
    let mut ran = RunResult::without_run(String::new(), Ok(()));
    ran.measured.wall = wall;
    ran.outputs = outputs;
    AttemptEnd::Ran(Arc::new(ran))
}

/// Returns a template that requests `cores` cores and the numbered sample inputs `files`.
pub fn template(cores: u32, files: &[u8]) -> Template {
    Template {
        inputs: files.iter().copied().map(input).collect(),
        resources: Resources::cores(cores),
        ..samples::template()
    }
}

/// Returns the attempts that the frames report: finished attempts with their results, and lost
/// attempts.
pub fn summarize_reports(frames: &[Frame]) -> (Vec<FinishedAttempt>, Vec<(TaskAttempt, Loss)>) {
    let mut ran = Vec::new();
    let mut lost = Vec::new();
    for frame in frames {
        if let Frame::Reports(frame) = frame {
            for AttemptReport { task, attempt_no, end } in &frame.reports {
                match end {
                    AttemptEnd::Ran(execution) => {
                        ran.push(((*task, *attempt_no), execution.result.clone()))
                    }
                    AttemptEnd::TooLarge(_) => lost.push(((*task, *attempt_no), Loss::NoSpace)),
                    AttemptEnd::Lost(loss) => lost.push(((*task, *attempt_no), *loss)),
                }
            }
        }
    }
    (ran, lost)
}
