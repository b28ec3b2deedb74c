//! A test harness: gives a foreman inputs, collects its effects, and checks its invariants after
//! every step.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_bookkeeping::LINGER_DEADLINE;
use muster_foreman::{
    DataRequest, Effect, Foreman, ForemanConfig, LocalRequest, SiteRules, SiteState, SpoolEvent,
};
use muster_proto::machine::{
    FetchResult, Gate, Input, Machine, Output, Record, RecordedState as _, Relation, Urgency,
};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::{Ack, Assign, Assigned, Cancel, CloseCode, Frame};
use muster_proto::{
    Digest, Epoch, LinkId, Lsn, MasterId, Peer, Role, Span, TemplateId, Time, WallStart,
};

pub use muster_testkit::samples::{
    FrameSummary, MASTER, TaskAttempt, attempt_no, digest, file, first, peer, ran, reports,
    summarize,
};
use muster_testkit::samples::{input, inventory, offer, template};

/// A second master, besides `MASTER`.
pub const OTHER: MasterId = MasterId(88);

pub struct Harness {
    pub foreman: Foreman,
    now: Time,
    pub journal: Vec<SpoolEvent>,
    sent: Vec<(LinkId, Frame, Gate)>,
    pub fetches: Vec<(LinkId, Digest)>,
    /// The most recently requested urgency of each file.
    pub urgencies: BTreeMap<Digest, Urgency>,
    /// The settings shared by all tasks that `assign` sends.
    pub template: Template,
    pub deleted_files: Vec<Digest>,
    pub closed: Vec<(LinkId, CloseCode)>,
    pub data_requests: Vec<DataRequest>,
    link_count: u32,
}

impl Harness {
    pub fn new() -> Harness {
        Harness::from_journal(Time(0), Vec::new())
    }

    /// Makes the foreman count its workers by pool.
    pub fn with_pool_table(mut self) -> Harness {
        self.foreman = self.foreman.with_pool_table();
        self
    }

    fn from_journal(now: Time, journal: Vec<SpoolEvent>) -> Harness {
        let config = ForemanConfig {
            name: "f1".to_owned(),
            seed: 1,
            cache_bytes_max: 1 << 30,
            compacted: Lsn(0),
            wall: WallStart::default(),
            has_task_log: false,
        };
        Harness {
            foreman: Foreman::new(now, config, [], journal.clone()),
            now,
            journal,
            sent: Vec::new(),
            fetches: Vec::new(),
            urgencies: BTreeMap::new(),
            template: template(),
            deleted_files: Vec::new(),
            closed: Vec::new(),
            data_requests: Vec::new(),
            link_count: 0,
        }
    }

    /// Simulates a restart from the journal, and checks that replay and compaction preserve the
    /// state.
    pub fn restart(self) -> Harness {
        let round_trip = |event: &SpoolEvent| {
            let mut bytes = Vec::new();
            event.encode(&mut bytes);
            SpoolEvent::decode(&bytes).expect("an encoded record decodes")
        };
        let harness =
            Harness::from_journal(self.now, self.journal.iter().map(&round_trip).collect());
        let mut spool = muster_foreman::Spool::default();
        harness.journal.iter().for_each(|event| spool.apply(event));
        assert_eq!(
            harness.foreman.spool(),
            &spool,
            "replaying the journal rebuilds the foreman's state"
        );
        let mut compacted = muster_foreman::Spool::default();
        let records = spool.to_records();
        let records = records.iter().map(round_trip);
        records.for_each(|event| compacted.apply(&event));
        assert_eq!(compacted, spool, "a compaction loses nothing");
        harness
    }

    pub fn input(&mut self, input: Input<muster_foreman::ForemanInput>) {
        let mut out = Vec::new();
        self.foreman.handle(self.now, input, &mut out);
        self.perform(out);
        self.foreman.check();
    }

    fn perform(&mut self, out: Vec<Effect>) {
        for effect in out {
            match effect {
                Output::Record(event) => self.journal.push(event),
                Output::Send { link, frame, gate } => {
                    frame.encode(&mut Vec::new());
                    self.sent.push((link, frame, gate));
                }
                Output::Fetch { link, digest, urgency, .. } => {
                    self.fetches.push((link, digest));
                    self.urgencies.insert(digest, urgency);
                }
                Output::Hurry { digest, urgency } => drop(self.urgencies.insert(digest, urgency)),
                Output::Forget { digest, .. } => self.deleted_files.push(digest),
                Output::Store(request) => panic!("unexpected: {request:?}"),
                Output::Close { link, code } => self.closed.push((link, code)),
                Output::Local(LocalRequest::Data(request)) => self.data_requests.push(request),
                Output::Local(
                    LocalRequest::Log(_)
                    | LocalRequest::DataPaths(_)
                    | LocalRequest::AnswerPools(_)
                    | LocalRequest::WakePools
                    | LocalRequest::Write(_)
                    | LocalRequest::AbortWrite(_),
                ) => {}
            }
        }
    }

    /// Ticks until no deadline is due, skipping the clock past any result batching delay.
    pub fn tick(&mut self) {
        for _ in 0..1_000 {
            self.input(Input::Tick);
            match self.foreman.deadline() {
                Some(deadline) if deadline.at <= self.now => {}
                Some(deadline) if deadline.why == LINGER_DEADLINE => {
                    self.now = deadline.at;
                }
                Some(_) | None => return,
            }
        }
        panic!("the foreman still has a due deadline after 1000 ticks");
    }

    pub fn advance(&mut self, span: Span) {
        self.now = self.now + span;
        self.tick();
    }

    pub fn lsn(&self) -> Lsn {
        Lsn(self.journal.len() as u64)
    }

    /// Takes the frames that were sent on a link. Each comes with the number of the journal record
    /// that must be on disk before the frame may leave, or `Lsn(0)` if it need not wait.
    pub fn take_gated_frames(&mut self, link: LinkId) -> Vec<(Frame, Lsn)> {
        let (on_link, rest) =
            std::mem::take(&mut self.sent).into_iter().partition(|(to, ..)| *to == link);
        self.sent = rest;
        let on_link: Vec<(LinkId, Frame, Gate)> = on_link;
        let gate_lsn = |gate| match gate {
            Gate::Now => Lsn(0),
            Gate::Durable(lsn) => lsn,
        };
        on_link.into_iter().map(|(_, frame, gate)| (frame, gate_lsn(gate))).collect()
    }

    pub fn take_frames(&mut self, link: LinkId) -> Vec<Frame> {
        self.take_gated_frames(link).into_iter().map(|(frame, _)| frame).collect()
    }

    pub fn receive(&mut self, link: LinkId, frame: impl Into<Frame>) {
        self.input(Input::Frame { link, frame: frame.into() });
    }

    pub fn connect(&mut self, identity: &Peer, relation: Relation) -> LinkId {
        self.link_count += 1;
        let link = LinkId(self.link_count);
        self.input(Input::LinkUp { link, peer: identity.clone(), relation });
        link
    }

    pub fn connect_parent(&mut self, name: &str) -> LinkId {
        self.connect(&peer(Role::Master, name), Relation::Parent)
    }

    /// Connects a worker that offers `cores` and holds nothing.
    pub fn add_worker(&mut self, name: &str, cores: u32) -> LinkId {
        let link = self.connect(&peer(Role::Worker, name), Relation::Child);
        self.receive(link, offer(cores));
        self.list_held(link, &[]);
        self.tick();
        link
    }

    /// Sends a worker's final inventory.
    pub fn list_held(&mut self, link: LinkId, held: &[TaskAttempt]) {
        self.send_inventory(link, held, true);
    }

    pub fn send_inventory(&mut self, link: LinkId, held: &[TaskAttempt], is_final: bool) {
        self.receive(link, inventory(held, is_final));
    }

    pub fn disconnect(&mut self, link: LinkId) {
        self.input(Input::LinkDown { link });
        self.tick();
    }

    /// Assigns attempts that use `self.template`, each with the sample inputs `files`.
    pub fn assign(
        &mut self,
        link: LinkId,
        master: MasterId,
        epoch: u32,
        attempts: &[TaskAttempt],
        files: &[u8],
    ) {
        let body =
            TaskBody { inputs: files.iter().map(|n| input(*n)).collect(), ..TaskBody::default() };
        // Derive the id from the priority, so that templates with different priorities get
        // different ids.
        let template_id = TemplateId(1_u32.wrapping_add_signed(self.template.policy.priority));
        let task = |(task, attempt_no): &TaskAttempt| Assigned {
            task: *task,
            attempt_no: *attempt_no,
            template: template_id,
            body: body.clone(),
        };
        let tasks = attempts.iter().map(task).collect();
        let template = Arc::new(self.template.clone());
        self.receive(
            link,
            Assign {
                scarce: Vec::new(),
                usage_elsewhere: Vec::new(),
                master,
                epoch: Epoch(epoch),
                templates: vec![(template_id, template)],
                tasks,
            },
        );
        self.tick();
    }

    /// Opens, closes or stops the site.
    pub fn set_state(&mut self, state: SiteState) {
        self.input(Input::Local(muster_foreman::ForemanInput::Rules(SiteRules {
            state,
            ..SiteRules::default()
        })));
        self.tick();
    }

    /// Takes the frames sent on a link, and summarizes the attempts that they mention.
    pub fn take_summary(&mut self, link: LinkId) -> FrameSummary {
        summarize(&self.take_frames(link))
    }

    pub fn acknowledge(&mut self, link: LinkId, master: MasterId, attempts: &[TaskAttempt]) {
        self.receive(link, Ack { master, attempts: attempts.to_vec() });
        self.tick();
    }

    pub fn cancel(&mut self, link: LinkId, master: MasterId, attempts: &[TaskAttempt]) {
        self.receive(link, Cancel { master, attempts: attempts.to_vec() });
        self.tick();
    }

    /// Reports that an attempt of `MASTER` succeeded, with these output files.
    pub fn finish(&mut self, link: LinkId, attempt: TaskAttempt, files: &[u8]) {
        self.receive(link, reports(attempt, AttemptEnd::Ran(ran(Ok(()), files))));
        self.tick();
    }

    /// Reports that an attempt of `MASTER` was lost.
    pub fn lose(&mut self, link: LinkId, attempt: TaskAttempt, loss: Loss) {
        self.receive(link, reports(attempt, AttemptEnd::Lost(loss)));
        self.tick();
    }

    /// Tells the foreman that a large file has begun to arrive.
    pub fn start_streaming(&mut self, file: u8) {
        self.input(Input::Arriving { digest: digest(file) });
        self.tick();
    }

    pub fn finish_fetch(&mut self, link: LinkId, file: u8, end: FetchResult) {
        self.input(Input::Fetched { link, digest: digest(file), end });
        self.tick();
    }
}
