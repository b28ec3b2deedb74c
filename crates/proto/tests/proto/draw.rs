//! Values of every type of the wire, drawn from a seed, with lengths and numbers that favour the extremes.

use std::sync::Arc;

use muster_proto::Capabilities;
use muster_proto::allocation::AllocationMode;
use muster_proto::limits::{FILE_BYTES_MAX, TAIL_BYTES_MAX, WORKERS_PER_SHAPE_MAX};
use muster_proto::outcome::{
    ArchiveFault, AttemptEnd, AttemptReport, CapturedStream, Failure, Loss, Outcome, OutcomeKind,
    Resource, ResourceUsage, ReturnedFile, RunResult,
};
use muster_proto::submit::{OutputDir, Signature, SubmitKey};
use muster_proto::task::{
    Algorithm, Argv, Command, FileAttributes, FileRef, InPlace, InputFile, InputKind, OutputFile,
    OutputLocation, OutputNeed, Policy, ReturnWhen, TaskBody, Template,
};
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::wire::{
    Assign, Assigned, CacheStatus, CancelTasks, CancelWaiting, Cancelled, Delivered, Demand,
    DrainChange, DrainWindow, Drains, Explain, ExplainReply, ExplainSubject, FileUse, Frame,
    FrameKind, HeldAttempt, Hello, Inventory, LinkStatus, Offer, Outcomes, OutputChunk,
    OutputSource, OutputUnavailable, PoolCapacity, ReadOutput, ReadOutputReply, Reports,
    RetainFiles, Retention, RetireTemplates, Retried, RetryTasks, SiteStatus, Status, StatusReply,
    StopTasks, Submit, SubmitRefusal, Submitted, TaskCounts, TimeLeft, WaitingTasks, Watch,
};
use muster_proto::{
    AttemptId, AttemptNo, Digest, Epoch, MasterId, Peer, RelPath, Resources, Role, Span, TaskId,
    TaskKey, TemplateId,
};

use crate::samples::{frame_about_attempts, samples};

/// A stream of values; the same seed gives the same ones.
pub struct Draw(u64);

impl Draw {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The generator of Steele, Lea and Flood (splitmix64).
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound as u64).expect("it is below a usize")
    }

    /// A number of any magnitude, the greatest included.
    pub fn number(&mut self) -> u64 {
        match self.below(8) {
            0 => 0,
            1 => u64::MAX,
            _ => self.next() >> self.below(64),
        }
    }

    fn small(&mut self) -> u32 {
        (self.number() >> 32) as u32
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn some<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| draw(self))
    }

    /// Mostly a few, rarely up to `most`.
    fn many<T>(&mut self, most: usize, draw: impl Fn(&mut Self) -> T) -> Vec<T> {
        let most = if self.below(16) == 0 {
            most
        } else {
            most.min(4)
        };
        (0..self.below(most + 1)).map(|_| draw(self)).collect()
    }

    fn text(&mut self, most: usize) -> String {
        let characters = [
            'a', 'Z', '7', ' ', '.', '-', '_', 'ö', '日', '\'', '"', '$', '\\',
        ];
        let length = if self.below(16) == 0 {
            most
        } else {
            most.min(12)
        };
        let mut text = String::new();
        for _ in 0..self.below(length + 1) {
            let next = self.of(&characters);
            if text.len() + next.len_utf8() > most {
                break;
            }
            text.push(next);
        }
        text
    }

    fn name(&mut self) -> String {
        let rest = (0..self.below(63))
            .map(|_| self.of(b"aZ09._-") as char)
            .collect::<String>();
        format!("n{rest}")
    }

    fn path(&mut self) -> RelPath {
        let parts: Vec<String> = (0..=self.below(3))
            .map(|_| format!("p{}", self.text(40).replace('/', "_")))
            .collect();
        RelPath::new(&parts.join("/")).expect("a path of good parts")
    }

    fn words(&mut self) -> Argv {
        let words = self.many(200, |draw| draw.text(300));
        Argv::new(&words).expect("words without NUL, not too long")
    }

    fn digest(&mut self) -> Digest {
        let n = self.next();
        Digest(std::array::from_fn(|i| (n >> (i % 8 * 8)) as u8))
    }

    fn file(&mut self) -> FileRef {
        FileRef {
            digest: self.digest(),
            bytes: self.number().min(FILE_BYTES_MAX),
        }
    }

    fn input(&mut self) -> InputFile {
        let attributes = FileAttributes {
            mode: self.small() as u16,
            modified_ns: self.next().cast_signed(),
        };
        let form = self.of(&[
            InputKind::Data,
            InputKind::Program,
            InputKind::Archive,
            InputKind::File(attributes),
        ]);
        InputFile {
            name: self.path(),
            file: self.file(),
            kind: form,
        }
    }

    fn output(&mut self) -> OutputFile {
        let need = self.of(&[
            OutputNeed::Required,
            OutputNeed::Optional,
            OutputNeed::Present,
        ]);
        let when = self.of(&[ReturnWhen::Always, ReturnWhen::Success, ReturnWhen::Failure]);
        OutputFile {
            name: self.path(),
            need,
            when,
            location: self.home(),
        }
    }

    fn home(&mut self) -> OutputLocation {
        let attributes = FileAttributes {
            mode: self.small() as u16,
            modified_ns: self.next().cast_signed(),
        };
        self.of(&[
            OutputLocation::Master,
            OutputLocation::Site,
            OutputLocation::Attributed(attributes),
            OutputLocation::Packed,
            OutputLocation::Unnamed,
            OutputLocation::Special,
            OutputLocation::LowerLimit,
        ])
    }

    fn resources(&mut self) -> Resources {
        Resources {
            cores_milli: self.small(),
            gpus: self.small(),
            memory_bytes: self.number(),
            disk_bytes: self.number(),
        }
    }

    fn policy(&mut self) -> Policy {
        Policy {
            priority: self.small().cast_signed(),
            retries: self.small() as u16,
            wall_max: self.some(|draw| Span(draw.number())),
            fast_abort_percent: self.some(Self::small),
            algorithm: self.of(&Algorithm::ALL).0,
            preferred: self.many(64, |draw| draw.text(255)),
        }
    }

    pub fn template(&mut self) -> Template {
        let words =
            |draw: &mut Self| Argv::new(&[draw.name(), draw.text(300)]).expect("words without NUL");
        let command = match self.below(3) {
            0 => Command::Noop,
            1 => Command::Exec(words(self)),
            _ => Command::Call(words(self)),
        };
        Template {
            command,
            environment: self.many(100, |draw| (draw.name(), draw.text(300))),
            inputs: self.many(100, Self::input),
            outputs: self.many(100, Self::output),
            resources: self.resources(),
            policy: self.policy(),
            category: self.text(64),
            grace: self.some(|draw| Span(draw.number())),
            streams: self.many(3, Self::name),
            in_place: self.some(Self::in_place),
            running_max: self.some(Self::small),
            start_interval: self.some(|draw| Span(draw.number())),
            checkpoint: self.flag(),
            software: self.some(Self::input).map(Box::new),
            features: self.many(9, Self::name),
            allocation: self.of(&AllocationMode::ALL).0,
            speculation: self.flag(),
            keep_failed: self.some(|draw| Span(draw.number())),
            submitter: self.some(Self::name),
            batch_job: self.some(|draw| draw.text(300)),
            output_dir: self.some(Self::output_dir),
            submit: self.some(|_| SubmitKey([9; 16])),
            body_needs: self.of(&[Capabilities::NONE, Capabilities::ALL]),
        }
    }

    fn output_dir(&mut self) -> Arc<OutputDir> {
        Arc::new(OutputDir {
            base: self.text(300),
            path: self.text(300),
            signature: Signature([7; 16]),
        })
    }

    fn dependency(&mut self) -> Dependency {
        let kinds = [
            DependencyKind::Succeeded,
            DependencyKind::Failed,
            DependencyKind::Output(self.path()),
        ];
        Dependency {
            first: self.task(),
            last: self.task(),
            kind: self.of(&kinds),
        }
    }

    fn in_place(&mut self) -> InPlace {
        InPlace {
            directory: format!("/{}", self.path()),
            inode: self.number(),
            marker: format!("/{}", self.path()),
            umask: self.small() as u16,
            limits: self.many(32, |draw| {
                (draw.small() as u8, draw.number(), draw.number())
            }),
        }
    }

    pub fn body(&mut self) -> TaskBody {
        TaskBody {
            argv: self.words(),
            inputs: self.many(100, Self::input).into(),
            outputs: self.many(100, Self::output).into(),
            dependencies: self.many(100, Self::dependency).into(),
            software: self.some(Self::input).map(Box::new),
            output_dir: self.some(Self::output_dir),
        }
    }

    fn failure(&mut self) -> Failure {
        let code = self.small().cast_signed();
        let (name, archive) = (self.path(), self.path());
        self.of(&[
            Failure::Exit(code),
            Failure::Signal(code),
            Failure::TimeLimit,
            Failure::NotFound,
            Failure::NotExecutable,
            Failure::CannotStart(code),
            Failure::InputMissing(name.clone()),
            Failure::OutputUnchanged(name.clone()),
            Failure::NoInterpreter(name.as_str().to_owned()),
            Failure::Cancelled,
            Failure::OutputMissing(name),
            Failure::TooMuchOutput,
            Failure::LostTooOften,
            Failure::Exhausted {
                resource: Resource::Disk,
                measured: u64::MAX,
                limit: 1,
            },
            Failure::BadArchive {
                name: archive,
                fault: ArchiveFault::LeadsOut,
            },
        ])
    }

    fn stream(&mut self) -> CapturedStream {
        CapturedStream {
            bytes: self.number().min(FILE_BYTES_MAX),
            tail: self.many(TAIL_BYTES_MAX, |draw| draw.next() as u8),
            file: self.some(Self::digest),
        }
    }

    pub fn ran(&mut self) -> Arc<RunResult> {
        let result = if self.flag() {
            Ok(())
        } else {
            Err(self.failure())
        };
        Arc::new(RunResult {
            result,
            worker: self.name(),
            measured: ResourceUsage {
                wall: Span(self.number()),
                cpu: Span(self.number()),
                rss_bytes_max: self.number(),
                read_bytes: self.number(),
                written_bytes: self.number(),
                disk_bytes: self.number(),
                processor_level: (self.small() % 5) as u8,
            },
            stdout: self.stream(),
            stderr: self.stream(),
            outputs: self.many(100, |draw| ReturnedFile {
                name: draw.path(),
                file: draw.file(),
                executable: draw.flag(),
                location: draw.home(),
            }),
        })
    }

    fn attempt_no(&mut self) -> AttemptNo {
        AttemptNo {
            epoch: Epoch(self.small()),
            n: self.small(),
        }
    }

    fn task(&mut self) -> TaskId {
        TaskId(self.number())
    }

    pub fn report(&mut self) -> AttemptReport {
        let end = if self.flag() {
            AttemptEnd::Ran(self.ran())
        } else {
            AttemptEnd::Lost(self.of(&Loss::ALL).0)
        };
        AttemptReport {
            task: self.task(),
            attempt_no: self.attempt_no(),
            end,
        }
    }

    pub fn outcome(&mut self) -> Outcome {
        let kind = match self.below(3) {
            0 => OutcomeKind::Ran {
                attempt_no: self.attempt_no(),
                ran: self.ran(),
            },
            1 => OutcomeKind::GivenUp(self.failure()),
            _ => OutcomeKind::Cancelled,
        };
        let site = if self.flag() {
            String::new()
        } else {
            self.name()
        };
        Outcome {
            task: self.task(),
            kind,
            attempts: self.small(),
            site: site.into(),
            output_dir: self.some(Self::output_dir),
        }
    }

    fn link(&mut self) -> LinkStatus {
        LinkStatus {
            peer: Peer {
                role: self.of(&Role::ALL),
                site: self.name(),
                name: self.name(),
            },
            is_below: self.number().is_multiple_of(2),
            slots: self.small(),
            leased: self.small(),
            sent_bytes: self.number(),
            received_bytes: self.number(),
            rtt_us: self.number(),
        }
    }

    fn held(&mut self) -> HeldAttempt {
        let key = TaskKey {
            master: MasterId(self.number()),
            task: self.task(),
        };
        HeldAttempt {
            attempt: AttemptId {
                key,
                attempt_no: self.attempt_no(),
            },
            resources: self.resources(),
        }
    }

    fn ranges(&mut self) -> Vec<(TaskId, TaskId)> {
        self.many(100, |draw| (draw.task(), draw.task()))
    }

    fn attempts(&mut self) -> Vec<(TaskId, AttemptNo)> {
        self.many(1_000, |draw| (draw.task(), draw.attempt_no()))
    }

    fn offer(&mut self) -> Offer {
        let mut shapes = self.many(256, |draw| {
            (draw.resources(), draw.small() % WORKERS_PER_SHAPE_MAX + 1)
        });
        shapes.sort_unstable();
        shapes.dedup_by_key(|(shape, _)| *shape);
        Offer {
            host: self.text(255),
            shapes,
            processor_level: (self.small() % 5) as u8,
            capabilities: muster_proto::Capabilities::ALL,
        }
    }

    fn assigned(&mut self) -> Assigned {
        let template = TemplateId(self.small());
        Assigned {
            task: self.task(),
            attempt_no: self.attempt_no(),
            template,
            body: self.body(),
        }
    }

    fn submitted(&mut self) -> Submitted {
        let refusal = self.of(&[
            SubmitRefusal::NoSpace,
            SubmitRefusal::Leaving,
            SubmitRefusal::MissingFile,
        ]);
        let taken = (self.task(), self.small());
        Submitted {
            sequence: self.number(),
            result: if self.flag() { Ok(taken) } else { Err(refusal) },
        }
    }

    fn peek(&mut self) -> ReadOutput {
        ReadOutput {
            ask: self.number(),
            master: self.flag().then(|| MasterId(self.number())),
            task: self.task(),
            source: match self.below(3) {
                0 => OutputSource::Stdout,
                1 => OutputSource::Stderr,
                _ => OutputSource::File(self.path()),
            },
            from: self.number(),
        }
    }

    fn peeked(&mut self) -> ReadOutputReply {
        let seen = match self.below(5) {
            0 => Err(OutputUnavailable::Waiting),
            1 => Err(OutputUnavailable::Ended),
            2 => Err(OutputUnavailable::Unknown),
            3 => Err(OutputUnavailable::NoFile),
            _ => Ok(OutputChunk {
                attempt_no: self.attempt_no(),
                at: self.number(),
                bytes: self.many(1_000, |draw| draw.below(256) as u8),
            }),
        };
        let ask = self.number();
        ReadOutputReply { ask, seen }
    }

    fn status_reply(&mut self) -> StatusReply {
        let tasks = TaskCounts {
            submitted: self.number(),
            waiting: self.number(),
            leased: self.number(),
            accounted: self.number(),
            delivered: self.number(),
            undelivered: self.number(),
            attempts: self.number(),
        };
        StatusReply {
            epoch: self.small(),
            rss_bytes: self.number(),
            tasks,
            losses: self.many(7, |draw| (draw.text(20), draw.number())),
            links: self.many(200, Self::link),
            notes: self.many(4, |draw| draw.text(200)),
            cache: Box::new(self.cache()),
            sites: self.many(50, Self::site),

            failed: self.number(),
            pools: Vec::new(),
            master: MasterId(self.number()),
        }
    }

    fn cache(&mut self) -> CacheStatus {
        CacheStatus {
            files: self.number(),
            bytes: self.number(),
            bytes_max: self.number(),
            wanted: self.number(),
            hits: self.number(),
            joined: self.number(),
            fetches: self.number(),
            fetched_bytes: self.number(),
            evicted: self.number(),
            evicted_bytes: self.number(),
            spoiled: self.number(),
            busiest: self.many(8, Self::file_use),
        }
    }

    fn file_use(&mut self) -> FileUse {
        FileUse {
            digest: self.digest(),
            bytes: self.number(),
            wanted: self.small(),
            fetches: self.small(),
        }
    }

    fn site(&mut self) -> SiteStatus {
        SiteStatus {
            peer: self.link().peer,
            below: self.number(),
            slots: self.number(),
            leased: self.number(),
            results: self.number(),
            sent_bytes: self.number(),
            received_bytes: self.number(),
            rss_bytes: self.number(),
            cache: self.cache(),
        }
    }

    fn hello(&mut self) -> Hello {
        let oldest = self.small() as u16;
        let newest = oldest.max(self.small() as u16);
        let release = self.text(64);
        Hello {
            oldest,
            newest,
            release,
        }
    }

    fn inventory(&mut self) -> Inventory {
        Inventory {
            held: self.many(500, Self::held),
            last: self.flag(),
            settled: self.flag(),
        }
    }

    fn submit(&mut self) -> Submit {
        Submit {
            session: self.number(),
            sequence: self.number(),
            template: Arc::new(self.template()),
            tasks: self.many(20, Self::body),
            ..Submit::default()
        }
    }

    fn assign(&mut self, master: MasterId) -> Assign {
        Assign {
            master,
            epoch: Epoch(self.small()),
            templates: self.many(4, |draw| {
                (TemplateId(draw.small()), Arc::new(draw.template()))
            }),
            tasks: self.many(20, Self::assigned),
        }
    }

    fn explain(&mut self) -> Explain {
        let subject = match self.number() % 3 {
            0 => ExplainSubject::Task(self.task()),
            1 => ExplainSubject::Tasks(self.task(), TaskId(u64::MAX)),
            _ => ExplainSubject::File(self.digest()),
        };
        Explain { subject }
    }

    fn stay(&mut self, master: MasterId) -> RetainFiles {
        let custody = [Retention::Kept, Retention::Freed];
        let files = self.many(500, |draw| (draw.digest(), draw.of(&custody)));
        RetainFiles { master, files }
    }

    /// A frame of any kind, within every limit.
    pub fn frame(&mut self) -> Frame {
        let kind = self.of(FrameKind::ALL);
        self.frame_of(kind)
    }

    fn retry_tasks(&mut self) -> RetryTasks {
        RetryTasks {
            tasks: self.many(500, |draw| (draw.task(), draw.some(Self::task))),
        }
    }

    fn retried(&mut self) -> Retried {
        Retried {
            tasks: self.many(500, |draw| (draw.task(), draw.task())),
        }
    }

    fn drains(&mut self, master: MasterId) -> Drains {
        Drains {
            master,
            change: DrainChange::Add,
            windows: self.many(20, |draw| DrainWindow {
                name: "node7".to_owned(),
                begins_ms: draw.number(),
                ends_ms: draw.number(),
            }),
        }
    }

    fn demand(&mut self) -> Demand {
        Demand {
            tasks: self.many(20, |draw| WaitingTasks {
                resources: draw.resources(),
                span: Span(draw.number()),
                count: draw.number(),
                features: String::new(),
            }),
            drained: self.many(20, |_| "node7".to_owned()),
        }
    }

    fn delivered(&mut self) -> Delivered {
        Delivered {
            tasks: self.many(1_000, Self::task),
        }
    }

    fn frame_of(&mut self, kind: FrameKind) -> Frame {
        let (master, number, workers) = (MasterId(self.number()), self.number(), self.small());
        match kind {
            FrameKind::Hello => self.hello().into(),
            FrameKind::Offer => self.offer().into(),
            FrameKind::Assign => self.assign(master).into(),
            FrameKind::Reports => Reports {
                master,
                reports: self.many(20, Self::report),
            }
            .into(),
            FrameKind::Ack
            | FrameKind::Cancel
            | FrameKind::Started
            | FrameKind::Stop
            | FrameKind::Recall => frame_about_attempts(kind, master, self.attempts()),
            FrameKind::Inventory => self.inventory().into(),
            FrameKind::RetireTemplates => RetireTemplates {
                master,
                templates: self.many(500, |draw| TemplateId(draw.small())),
            }
            .into(),
            FrameKind::RetainFiles => self.stay(master).into(),
            FrameKind::Submit => self.submit().into(),
            FrameKind::Submitted => self.submitted().into(),
            FrameKind::Watch
            | FrameKind::CancelTasks
            | FrameKind::StopTasks
            | FrameKind::CancelWaiting => frame_about_ranges(kind, self.ranges()),
            FrameKind::Outcomes => Outcomes {
                outcomes: self.many(20, Self::outcome),
                open: self.number(),
            }
            .into(),
            FrameKind::Delivered => self.delivered().into(),
            FrameKind::RetryTasks => self.retry_tasks().into(),
            FrameKind::Retried => self.retried().into(),
            FrameKind::Drains => self.drains(master).into(),
            FrameKind::TimeLeft => TimeLeft { span: Span(number) }.into(),
            FrameKind::PoolCapacity => PoolCapacity { workers }.into(),
            FrameKind::Demand => self.demand().into(),
            FrameKind::Cancelled => Cancelled { count: number }.into(),
            FrameKind::Status => Status {}.into(),
            FrameKind::StatusReply => self.status_reply().into(),
            FrameKind::Explain => self.explain().into(),
            FrameKind::ExplainReply => {
                let lines = self.many(100, |draw| draw.text(200));
                ExplainReply { lines }.into()
            }
            FrameKind::ReadOutput => self.peek().into(),
            FrameKind::ReadOutputReply => self.peeked().into(),
            // Their words are drawn by the tests of the catalog.
            FrameKind::Trust
            | FrameKind::CopyStarted
            | FrameKind::RaiseEpoch
            | FrameKind::DescribeQueue
            | FrameKind::QueueInfo
            | FrameKind::QueryStates
            | FrameKind::TaskStates
            | FrameKind::QuerySubmit
            | FrameKind::SubmitInfo
            | FrameKind::MasterProcess
            | FrameKind::Pools
            | FrameKind::FindData
            | FrameKind::FoundData
            | FrameKind::CatalogRequest
            | FrameKind::CatalogCancel
            | FrameKind::CatalogResponse
            | FrameKind::ReplicaHello
            | FrameKind::RaftMessage => self.of(&samples(kind)),
        }
    }
}

/// Returns a frame of a kind that names only tasks.
fn frame_about_ranges(kind: FrameKind, ranges: Vec<(TaskId, TaskId)>) -> Frame {
    if kind == FrameKind::CancelTasks {
        CancelTasks { ranges }.into()
    } else if kind == FrameKind::StopTasks {
        StopTasks { ranges }.into()
    } else if kind == FrameKind::CancelWaiting {
        CancelWaiting { ranges }.into()
    } else {
        Watch { ranges }.into()
    }
}
