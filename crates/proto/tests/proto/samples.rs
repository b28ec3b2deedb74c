//! A sample of every frame, for the tests that compare encodings with golden files. Most values
//! are arbitrary.
//!
//! `samples` returns the basic samples, and functions such as `in_place_samples` cover the options
//! of tasks.

use std::sync::Arc;

use muster_proto::catalog::NodeId;
use muster_proto::outcome::output_list::{EntryKind, OutputEntry, split};
use muster_proto::outcome::{
    AttemptEnd, AttemptReport, CapturedStream, Failure, Loss, Outcome, OutcomeKind, ResourceUsage,
    ReturnedFile, RunResult,
};
use muster_proto::task::{
    Algorithm, Argv, Command, Dependency, DependencyKind, FileAttributes, FileRef, InPlace,
    InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, Policy, ReturnWhen, TaskBody,
    Template,
};
use muster_proto::wire::{
    Ack, Assign, Assigned, Cancel, CancelTasks, CancelWaiting, Cancelled, CatalogCancel, Delivered,
    Demand, DrainChange, DrainWindow, Drains, Explain, ExplainSubject, Frame, FrameKind,
    HeldAttempt, Hello, Inventory, Offer, Outcomes, PoolCapacity, Recall, ReplicaHello, Reports,
    RetainFiles, Retention, RetireTemplates, Speculate, Started, Status, StatusReply, Stop,
    StopTasks, Submit, SubmitRefusal, Submitted, TimeLeft, Vacate, WaitingTasks, Watch,
};
use muster_proto::{
    AttemptId, AttemptNo, Digest, Epoch, MasterId, RelPath, Resources, Span, TaskId, TaskKey,
    TemplateId,
};

use crate::catalog;
use crate::failure_samples::failures;
use crate::output_samples::{output_replies, output_requests};
use crate::status_samples::{data_lookups, explain_reply, status_reply, trust_or_process};

pub const MASTER: MasterId = MasterId(0x1122_3344_5566_7788);

/// Builds a frame whose payload is only a master and a list of attempts.
pub fn frame_about_attempts(
    kind: FrameKind,
    master: MasterId,
    attempts: Vec<(TaskId, AttemptNo)>,
) -> Frame {
    if kind == FrameKind::Ack {
        Ack { master, attempts }.into()
    } else if kind == FrameKind::Cancel {
        Cancel { master, attempts }.into()
    } else if kind == FrameKind::Started {
        Started { master, attempts }.into()
    } else if kind == FrameKind::Vacate {
        Vacate { master, attempts }.into()
    } else if kind == FrameKind::Speculate {
        Speculate { master, attempts }.into()
    } else if kind == FrameKind::Recall {
        Recall { master, attempts }.into()
    } else {
        Stop { master, attempts }.into()
    }
}

fn drains() -> Vec<Frame> {
    let changes = [DrainChange::All, DrainChange::Add, DrainChange::Remove];
    let drains = changes.map(|change| Drains {
        master: MASTER,
        change,
        windows: vec![DrainWindow {
            name: "node7".to_owned(),
            begins_ms: 1_600_000_000_123,
            ends_ms: u64::MAX,
        }],
    });
    drains.into_iter().map(Frame::from).collect()
}

fn time_left() -> Vec<Frame> {
    let span = Span::secs(3_600);
    vec![Frame::from(TimeLeft { span })]
}

pub fn demand(drained: &[&str], features: &str) -> Frame {
    let waiting = WaitingTasks {
        resources: Resources::cores(2),
        span: Span::secs(60),
        count: 1_000,
        features: features.to_owned(),
        ..WaitingTasks::default()
    };
    let drained = drained.iter().map(|name| (*name).to_owned()).collect();
    let tasks = vec![waiting];
    Frame::from(Demand { tasks, drained, samples: Vec::new() })
}

/// Returns frames of this kind that together use every variant of its payload. The exhaustive match
/// forces samples for every new kind.
pub fn samples(kind: FrameKind) -> Vec<Frame> {
    match kind {
        FrameKind::Hello => vec![hello()],
        FrameKind::Offer => vec![offer(), empty_offer().into()],
        FrameKind::Assign => vec![assign()],
        FrameKind::Reports => vec![reports()],
        FrameKind::Ack
        | FrameKind::Cancel
        | FrameKind::Started
        | FrameKind::Stop
        | FrameKind::Vacate
        | FrameKind::Speculate
        | FrameKind::Recall => {
            vec![frame_about_attempts(kind, MASTER, attempts())]
        }
        FrameKind::StopTasks => vec![Frame::from(StopTasks { ranges: ranges() })],
        FrameKind::CancelWaiting => vec![Frame::from(CancelWaiting { ranges: ranges() })],
        FrameKind::CopyStarted
        | FrameKind::RaiseEpoch
        | FrameKind::DescribeQueue
        | FrameKind::QueueInfo
        | FrameKind::QueryStates
        | FrameKind::QuerySubmit
        | FrameKind::SubmitInfo
        | FrameKind::ProjectInfo
        | FrameKind::Follow
        | FrameKind::TaskStates => crate::option_samples::master_state_samples(kind),
        FrameKind::Activity | FrameKind::Inspect | FrameKind::InspectReply => {
            crate::view_samples::of(kind)
        }
        FrameKind::KeyedTasks
        | FrameKind::ReleaseKeys
        | FrameKind::KeysReleased
        | FrameKind::RetryTasks
        | FrameKind::Retried
        | FrameKind::RetryChanged => crate::key_samples::of(kind),
        FrameKind::Backlog => vec![crate::waste_samples::backlog()],
        FrameKind::JobEnded => crate::waste_samples::job_ends(),
        FrameKind::Addresses => crate::network_samples::addresses(),
        FrameKind::WriteData => crate::storage_samples::write_data(),
        FrameKind::DataWritten => crate::storage_samples::data_written(),
        FrameKind::DataPaths => crate::storage_samples::data_paths(),
        FrameKind::ForgetSite => crate::network_samples::forget_site(),
        FrameKind::Drains => drains(),
        FrameKind::UpdateTasks
        | FrameKind::Updated
        | FrameKind::Revise
        | FrameKind::UsageRows
        | FrameKind::CallingTask => crate::update_samples::of(kind),
        FrameKind::Reserve => crate::reserve_samples::reserve(),
        FrameKind::WithdrawReserves => vec![muster_proto::wire::WithdrawReserves {}.into()],
        FrameKind::Pools => vec![crate::option_samples::pools().into()],
        FrameKind::TimeLeft => time_left(),
        FrameKind::PoolCapacity => vec![Frame::from(PoolCapacity { workers: 300 })],
        FrameKind::Demand => vec![demand(&[], "")],
        FrameKind::Trust | FrameKind::MasterProcess => vec![trust_or_process(kind)],
        FrameKind::FindData | FrameKind::FoundData => data_lookups(kind),
        FrameKind::Inventory => vec![inventory(), empty_inventory()],
        FrameKind::RetireTemplates => vec![retire_templates()],
        FrameKind::RetainFiles => vec![Frame::from(RetainFiles {
            master: MASTER,
            files: vec![(digest(7), Retention::Kept), (digest(8), Retention::Freed)],
        })],
        FrameKind::Submit => vec![submit()],
        FrameKind::Submitted => submitted(),
        FrameKind::Watch => vec![Frame::from(Watch { ranges: ranges() })],
        FrameKind::Outcomes => vec![outcomes()],
        FrameKind::Delivered => vec![delivered()],
        FrameKind::CancelTasks => vec![Frame::from(CancelTasks { ranges: ranges() })],
        FrameKind::Cancelled => vec![Frame::from(Cancelled { count: 70_000 })],
        FrameKind::Status => vec![Frame::from(Status {})],
        FrameKind::StatusReply => vec![status_reply()],
        FrameKind::Explain => explain(),
        FrameKind::ExplainReply => vec![explain_reply()],
        FrameKind::ReadOutput => output_requests(),
        FrameKind::ReadOutputReply => output_replies(),
        FrameKind::CatalogRequest => catalog::requests(),
        FrameKind::CatalogCancel => vec![Frame::from(CatalogCancel { id: 300 })],
        FrameKind::CatalogResponse => catalog::answers(),
        FrameKind::ReplicaHello => vec![replica_hello()],
        FrameKind::RaftMessage => vec![catalog::raft_message()],
    }
}

fn replica_hello() -> Frame {
    Frame::from(ReplicaHello { from: NodeId(u64::MAX), to: NodeId(1) })
}

fn explain() -> Vec<Frame> {
    let task = ExplainSubject::Task(TaskId(7));
    [task, ExplainSubject::File(Digest([9; 32]))]
        .map(|subject| Frame::from(Explain { subject }))
        .into()
}

pub fn digest(n: u8) -> Digest {
    Digest(std::array::from_fn(|i| n.wrapping_add(i as u8)))
}

pub fn path(text: &str) -> RelPath {
    RelPath::new(text).expect("a good path")
}

/// Frames about tasks that run in place.
pub fn in_place_samples() -> Vec<Frame> {
    let template = Arc::new(template_in_place());
    let mut task = body();
    task.inputs[0].kind = InputKind::File(ATTRIBUTES);
    task.outputs[0].need = OutputNeed::Present;
    let assigned = Assigned {
        task: TaskId(1),
        attempt_no: attempt_no(1),
        template: TemplateId(1),
        body: task.clone(),
    };
    let failures = [
        Failure::OutputUnchanged(path("trajectory")),
        Failure::NoInterpreter("/bin/sh\\r".to_owned()),
        Failure::Cancelled,
    ];
    let ends = failures.clone().map(|failure| AttemptEnd::Ran(in_place_result(failure)));
    let ends = ends.into_iter().chain([AttemptEnd::Lost(Loss::NotServed)]);
    let reports = ends.map(|end| AttemptReport { task: TaskId(1), attempt_no: attempt_no(1), end });
    let outcomes = failures.map(|failure| Outcome {
        task: TaskId(1),
        kind: OutcomeKind::Ran { attempt_no: attempt_no(1), ran: in_place_result(failure) },
        attempts: 1,
        site: "site-a".into(),
        output_dir: None,
        mixed_input: None,
    });
    vec![
        Frame::from(Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(2),
            templates: vec![(TemplateId(1), Arc::clone(&template))],
            tasks: vec![assigned],
        }),
        Frame::from(Reports { master: MASTER, reports: reports.collect() }),
        Frame::from(Submit {
            session: 1,
            sequence: 1,
            template,
            tasks: vec![task],
            ..Submit::default()
        }),
        Frame::from(Outcomes { outcomes: outcomes.to_vec(), open: 0 }),
        Frame::from(Explain { subject: ExplainSubject::Tasks(TaskId(7), TaskId(300)) }),
    ]
}

/// Frames about tasks with checkpoints and software.
pub fn checkpoint_samples() -> Vec<Frame> {
    let template = Arc::new(Template {
        start_interval: Some(Span::secs(2)),
        checkpoint: true,
        inputs: Vec::new(),
        software: Some(Box::new(InputFile {
            name: path(".software"),
            file: FileRef { digest: digest(7), bytes: 1 << 30 },
            kind: InputKind::Data,
        })),
        ..template_in_place()
    });
    let status = StatusReply { failed: 300, master: MASTER, ..StatusReply::default() };
    vec![
        Frame::from(Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master: MASTER,
            epoch: Epoch(2),
            templates: vec![(TemplateId(1), Arc::clone(&template))],
            tasks: Vec::new(),
        }),
        Frame::from(Submit {
            session: 1,
            sequence: 1,
            template,
            tasks: Vec::new(),
            ..Submit::default()
        }),
        Frame::from(status),
        Frame::from(Reports {
            master: MASTER,
            reports: [Loss::HostFault, Loss::DiskFull]
                .map(|loss| AttemptReport {
                    task: TaskId(1),
                    attempt_no: attempt_no(1),
                    end: AttemptEnd::Lost(loss),
                })
                .to_vec(),
        }),
    ]
}

/// Frames about tasks with dependencies.
pub fn dependency_samples() -> Vec<Frame> {
    let kinds = [
        DependencyKind::Succeeded,
        DependencyKind::Failed,
        DependencyKind::Ended,
        DependencyKind::Output(path("made")),
    ];
    let dependencies = kinds.map(|kind| Dependency { first: TaskId(1), last: TaskId(300), kind });
    vec![
        Frame::from(Submit {
            session: 1,
            sequence: 1,
            template: Arc::new(template(Algorithm::FirstCome)),
            tasks: vec![TaskBody { dependencies: dependencies.into(), ..TaskBody::default() }],
            ..Submit::default()
        }),
        Frame::from(Outcomes {
            outcomes: vec![Outcome {
                task: TaskId(301),
                kind: OutcomeKind::GivenUp(Failure::Dependency(TaskId(300))),
                attempts: 0,
                site: "".into(),
                output_dir: None,
                mixed_input: None,
            }],
            open: 0,
        }),
        demand(&["node7"], ""),
    ]
}

fn empty_offer() -> Offer {
    Offer {
        host: String::new(),
        shapes: Vec::new(),
        processor_level: 0,
        featured: Vec::new(),
        counted: Vec::new(),
        sites: Vec::new(),
        protection: Vec::new(),
        is_disk_full: false,
        is_stalled: false,
        search_paths: 0,
        reserve: None,
        holds_results: false,
    }
}

const ATTRIBUTES: FileAttributes =
    FileAttributes { mode: 0o644, modified_ns: 1_600_000_000_123_456_789 };

pub fn template_in_place() -> Template {
    let in_place = InPlace {
        directory: "/data/user/caf\u{efe9}".to_owned(),
        inode: 1 << 40,
        marker: "/data/user/.local/state/muster/in-place/1".to_owned(),
        umask: 0o022,
        // `RLIMIT_NOFILE` (7), with its soft and hard limit.
        limits: vec![(7, 1_024, u64::MAX)],
    };
    Template {
        command: Command::Exec(Argv::new(&["./fold"]).expect("valid argv")),
        grace: Some(Span::secs(30)),
        streams: vec!["input".to_owned()],
        in_place: Some(in_place),
        running_max: Some(10),
        ..template(Algorithm::FirstCome)
    }
}

/// Returns a failed result whose encoded list of outputs has several kinds of entry.
fn in_place_result(failure: Failure) -> Arc<RunResult> {
    let base = run_result(Err(failure));
    let kinds = [
        EntryKind::Attributed(ATTRIBUTES),
        EntryKind::Packed,
        EntryKind::Unnamed,
        EntryKind::Special,
        EntryKind::LowerLimit,
    ];
    let output = &base.outputs[0];
    let entries = kinds.map(|kind| OutputEntry {
        name: output.name.clone(),
        file: output.file,
        executable: output.executable,
        kind,
    });
    let list = split(entries.into());
    Arc::new(RunResult {
        outputs: list.outputs,
        dropped_files: list.dropped_files,
        lower_limits: list.lower_limits,
        ..RunResult::clone(&base)
    })
}

pub fn attempt_no(n: u32) -> AttemptNo {
    AttemptNo { epoch: Epoch(2), n }
}

fn attempts() -> Vec<(TaskId, AttemptNo)> {
    vec![(TaskId(1), attempt_no(1)), (TaskId(300), attempt_no(2))]
}

fn ranges() -> Vec<(TaskId, TaskId)> {
    vec![(TaskId(1), TaskId(100)), (TaskId(300), TaskId(u64::MAX))]
}

fn hello() -> Frame {
    Frame::from(Hello { oldest: 1, newest: 2, release: "0.1.0".to_owned() })
}

fn shape() -> Resources {
    Resources { cores_milli: 2_500, gpus: 1, memory_bytes: 4 << 30, disk_bytes: 10 << 30 }
}

fn offer() -> Frame {
    Frame::from(Offer {
        host: "node07.cluster.example".to_owned(),
        shapes: vec![(Resources::cores(16), 40), (shape_with_cores(64), 3)],
        ..empty_offer()
    })
}

fn shape_with_cores(cores: u32) -> Resources {
    Resources { cores_milli: cores * 1_000, ..shape() }
}

pub fn template(algorithm: Algorithm) -> Template {
    let file = FileRef { digest: digest(1), bytes: 1 << 33 };
    Template {
        command: Command::Exec(Argv::new(&["./fold", "--steps", "", "10"]).expect("valid argv")),
        environment: vec![("OMP_NUM_THREADS".to_owned(), "2".to_owned())],
        inputs: vec![InputFile { name: path("bin/fold"), file, kind: InputKind::Program }],
        outputs: vec![
            OutputFile {
                name: path("out/*.dat"),
                need: OutputNeed::Required,
                when: ReturnWhen::Always,
                location: OutputLocation::Site,
            },
            OutputFile {
                name: path("log"),
                need: OutputNeed::Optional,
                when: ReturnWhen::Always,
                location: OutputLocation::Master,
            },
        ],
        resources: shape(),
        policy: Policy {
            priority: -5,
            retries: 3,
            wall_max: Some(Span::secs(3_600)),
            fast_abort_percent: Some(150),
            algorithm,
            preferred: vec!["node07".to_owned()],
        },
        category: "fold".to_owned(),
        ..Template::default()
    }
}

fn noop_template() -> Template {
    Template {
        command: Command::Noop,
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::default(),
        policy: Policy::default(),
        category: String::new(),
        ..Template::default()
    }
}

pub fn body() -> TaskBody {
    let file = FileRef { digest: digest(9), bytes: 12 };
    TaskBody {
        argv: Argv::new(&["./fold", "größe"]).expect("valid argv"),
        inputs: [InputFile { name: path("seed"), file, kind: InputKind::Data }].into(),
        outputs: [OutputFile {
            name: path("trajectory"),
            need: OutputNeed::Required,
            when: ReturnWhen::Always,
            location: OutputLocation::Master,
        }]
        .into(),
        ..TaskBody::default()
    }
}

fn assign() -> Frame {
    let algorithm_templates = Algorithm::ALL
        .iter()
        .zip(1..)
        .map(|((algorithm, _), id)| (TemplateId(id), template(*algorithm)));
    let assigned = |task, body| Assigned {
        task: TaskId(task),
        attempt_no: attempt_no(1),
        template: TemplateId(1),
        body,
    };
    Frame::from(Assign {
        scarce: Vec::new(),
        usage_elsewhere: Vec::new(),
        master: MASTER,
        epoch: Epoch(2),
        templates: algorithm_templates
            .chain([(TemplateId(300), noop_template())])
            .map(|(id, template)| (id, Arc::new(template)))
            .collect(),
        tasks: vec![assigned(1, body()), assigned(2, TaskBody::default())],
    })
}

pub fn run_result(result: Result<(), Failure>) -> Arc<RunResult> {
    Arc::new(RunResult {
        result,
        worker: "w1".to_owned(),
        measured: ResourceUsage {
            wall: Span::secs(5),
            cpu: Span::millis(4_900),
            rss_bytes_max: 1 << 26,
            ..ResourceUsage::default()
        },
        stdout: CapturedStream { bytes: 5, tail: b"hello".to_vec(), file: None },
        stderr: CapturedStream { bytes: 70_000, tail: vec![0, 255], file: Some(digest(3)) },
        outputs: vec![ReturnedFile {
            executable: true,
            ..ReturnedFile::new(
                path("trajectory"),
                FileRef { digest: digest(4), bytes: 1 << 20 },
                OutputLocation::Site,
            )
        }],
        interruption: None,
        site: None,
        basis: muster_proto::task::Basis::default(),
        ran_in_bash: false,
        killed_processes: muster_proto::task::ThinVec::new(),
        moves: 0,
        kind_works_here: false,
        failed_in_user_namespace: false,
        has_lost_output: false,
        output_modes: muster_proto::outcome::OutputModes::default(),
        stored_at: Default::default(),
        dropped_files: muster_proto::task::ThinVec::new(),
        lower_limits: muster_proto::task::ThinVec::new(),
    })
}

fn reports() -> Frame {
    let ends = failures().into_iter().map(|failure| AttemptEnd::Ran(run_result(Err(failure))));
    let losses = Loss::ALL.into_iter().map(|(loss, _)| AttemptEnd::Lost(loss));
    let ends = [AttemptEnd::Ran(run_result(Ok(())))].into_iter().chain(ends).chain(losses);
    let reports = ends.zip(1..).map(|(end, task)| AttemptReport {
        task: TaskId(task),
        attempt_no: attempt_no(1),
        end,
    });
    Frame::from(Reports { master: MASTER, reports: reports.collect() })
}

fn empty_inventory() -> Frame {
    Frame::from(Inventory { held: Vec::new(), last: false, settled: false, ..Default::default() })
}

fn inventory() -> Frame {
    let key = TaskKey { master: MASTER, task: TaskId(5) };
    let held = HeldAttempt {
        basis: muster_proto::task::Basis::default(),
        attempt: AttemptId { key, attempt_no: attempt_no(7) },
        resources: shape(),
        run_time: Span::ZERO,
    };
    Frame::from(Inventory { held: vec![held], last: true, settled: true, ..Default::default() })
}

fn submit() -> Frame {
    Frame::from(Submit {
        session: 0xfeed,
        sequence: 3,
        template: Arc::new(template(Algorithm::FirstCome)),
        tasks: vec![body(), TaskBody::default()],
        ..Submit::default()
    })
}

fn submitted() -> Vec<Frame> {
    let refusals =
        [SubmitRefusal::NoSpace, SubmitRefusal::Leaving, SubmitRefusal::MissingFile].map(Err);
    let results = [Ok((TaskId(300), 2))].into_iter().chain(refusals);
    results.map(|result| Frame::from(Submitted { sequence: 3, result })).collect()
}

pub fn every_outcome() -> Vec<Outcome> {
    let ran = OutcomeKind::Ran { attempt_no: attempt_no(2), ran: run_result(Ok(())) };
    let given_up = OutcomeKind::GivenUp(Failure::LostTooOften);
    let outcome = |task, kind, site: &str| Outcome {
        task: TaskId(task),
        kind,
        attempts: 2,
        site: site.into(),
        output_dir: None,
        mixed_input: None,
    };
    vec![
        outcome(1, ran, "campus-a"),
        outcome(2, given_up, ""),
        outcome(3, OutcomeKind::Cancelled, ""),
    ]
}

fn outcomes() -> Frame {
    Frame::from(Outcomes { outcomes: every_outcome(), open: 17 })
}

fn delivered() -> Frame {
    let tasks = vec![TaskId(1), TaskId(u64::MAX)];
    Delivered { tasks }.into()
}

fn retire_templates() -> Frame {
    Frame::from(RetireTemplates { master: MASTER, templates: vec![TemplateId(1), TemplateId(300)] })
}
