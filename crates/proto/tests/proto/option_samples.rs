//! Sample frames for the golden-file tests, covering the options of tasks and the state of a
//! master.

use std::sync::Arc;

use muster_proto::allocation::AllocationMode;
use muster_proto::numbering::Numbering;
use muster_proto::outcome::{
    AttemptEnd, AttemptReport, Outcome, OutcomeKind, Resource, ResourceUsage,
};
use muster_proto::protection::{Means, Protection};
use muster_proto::submit::{OutputDir, RowRange, Rows, Signature, SubmitKey};
use muster_proto::task::{Dependency, DependencyKind, TaskBody, Template};
use muster_proto::wire::{
    CopyStarted, DescribeQueue, Follow, Frame, FrameKind, KnownState, Offer, Outcomes, PoolSize,
    PoolSummary, PoolTime, Pools, ProjectInfo, QueryStates, QuerySubmit, QueueInfo, QueueSize,
    RaiseEpoch, Reports, StateRange, StatusReply, Submit, SubmitInfo, SubmitRecord, TaskStates,
};
use muster_proto::{AttemptNo, Epoch, Incarnation, MasterId, Resources, Span, TaskId};

use crate::failure_samples::exhausted;
use crate::samples::{body, demand, path, run_result, template_in_place};

/// Returns frames about a lack of memory and features.
pub fn memory_samples() -> Vec<Frame> {
    let outcomes = Outcomes {
        outcomes: vec![Outcome {
            task: TaskId(302),
            kind: OutcomeKind::GivenUp(exhausted(Resource::Memory)),
            attempts: 2,
            site: "campus".into(),
            output_dir: None,
            mixed_input: None,
        }],
        open: 0,
    };
    vec![outcomes.into(), demand(&["node7"], "matlab x86-64-v3")]
}

/// Returns frames with measurements.
pub fn measured_samples() -> Vec<Frame> {
    let mut result = run_result(Ok(()));
    Arc::make_mut(&mut result).measured = ResourceUsage {
        read_bytes: 4_096,
        written_bytes: 70_005,
        disk_bytes: 1 << 20,
        processor_level: 3,
        ..result.measured
    };
    let attempt_no = AttemptNo { epoch: Epoch(1), n: 1 };
    let reports = Reports {
        master: MasterId(9),
        reports: vec![AttemptReport {
            task: TaskId(303),
            attempt_no,
            end: AttemptEnd::Ran(result.clone()),
        }],
    };
    let outcome = |kind| Outcome {
        task: TaskId(303),
        kind,
        attempts: 2,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    };
    let outcomes = Outcomes {
        outcomes: vec![
            outcome(OutcomeKind::Cancelled),
            outcome(OutcomeKind::Ran { attempt_no, ran: result }),
            outcome(OutcomeKind::GivenUp(exhausted(Resource::Processes))),
        ],
        open: 0,
    };
    let offer = Offer {
        host: "node07".to_owned(),
        shapes: vec![(Resources::cores(16), 40)],
        processor_level: 4,
        featured: Vec::new(),
        counted: Vec::new(),
        sites: Vec::new(),
        protection: Vec::new(),
        is_disk_full: false,
        is_stalled: false,
        search_paths: 0,
        reserve: None,
        holds_results: false,
    };
    vec![reports.into(), outcomes.into(), offer.into()]
}

/// Returns frames about pools.
pub fn pool_samples() -> Vec<Frame> {
    let mut status = StatusReply::default();
    (status.failed, status.pools) = (3, pools().pools.into());
    vec![status.into()]
}

pub fn pools() -> Pools {
    let pool = PoolSummary {
        site: "campus".to_owned(),
        name: "gpu".to_owned(),
        size: PoolSize { workers: 300, hosts: 20, slots: 2_400 },
        queued_jobs: 7,
        time: PoolTime { queued_s: 1, used_s: 1 << 40, idle_s: 3, lost_s: 4 },
    };
    Pools { pools: vec![pool], ..Pools::default() }
}

const KEY: SubmitKey = SubmitKey([7; 16]);

/// Returns a submit that uses many settings.
fn submit_with_settings() -> Submit {
    let software = body().inputs.first().cloned().map(Box::new);
    let template = Template {
        start_interval: Some(Span::secs(2)),
        checkpoint: true,
        software: software.clone(),
        features: vec!["matlab".to_owned(), "gpu".to_owned()],
        allocation: AllocationMode::MinWaste,
        speculation: true,
        keep_failed: Some(Span::secs(60)),
        submitter: Some("carol".to_owned()),
        batch_job: Some("{}".to_owned()),
        ..template_in_place()
    };
    let kinds = [DependencyKind::Ended, DependencyKind::Output(path("made"))];
    let dependencies = kinds.map(|kind| Dependency { first: TaskId(1), last: TaskId(300), kind });
    let task = TaskBody { dependencies: dependencies.into(), software, ..body() };
    Submit { template: Arc::new(template), tasks: vec![task], ..Submit::default() }
}

/// Returns frames that together use the tagged fields of tasks and results.
pub fn submit_samples() -> Vec<Frame> {
    let base = "/data".to_owned();
    let path = "out".to_owned();
    let signature = Signature([8; 16]);
    let output_dir = Some(Arc::new(OutputDir { base, path, signature }));
    let mut submit = Submit {
        begins: Some(vec![1]),
        rows: vec![Rows { row: 300, count: 1, digest: 7 }],
        ..submit_with_settings()
    };
    submit.tasks[0].output_dir.clone_from(&output_dir);
    let template = Arc::make_mut(&mut submit.template);
    template.output_dir.clone_from(&output_dir);
    template.submit = Some(KEY);
    let outcome = Outcome {
        task: TaskId(1),
        kind: OutcomeKind::Cancelled,
        attempts: 0,
        site: "".into(),
        output_dir,
        mixed_input: None,
    };
    vec![submit.into(), Outcomes { outcomes: vec![outcome], open: 0 }.into()]
        .into_iter()
        .chain(crate::interruption_samples::samples())
        .chain(protection_samples())
        .collect()
}

fn protection_samples() -> [Frame; 2] {
    let protection = [Means::None, Means::Landlock, Means::Pod].map(|means| Protection {
        trusted: vec!["carol".to_owned()],
        confines_all: means == Means::Pod,
        means,
    });
    let protection = Vec::from_iter(protection.into_iter().zip(300..));
    let offer = Offer {
        sites: vec!["lower".to_owned()],
        protection: protection.clone(),
        ..muster_testkit::samples::offer(1)
    };
    let status = StatusReply {
        owner: Some("ada".into()),
        certificates_left: Some(Span::secs(300)),
        protection: protection.into(),
        ..StatusReply::default()
    };
    [offer.into(), status.into()]
}

/// Returns the samples for `kind`, if it is one of the frames about takeovers, projects, task
/// numbering or task states.
pub fn master_state_samples(kind: FrameKind) -> Vec<Frame> {
    let master = MasterId(9);
    let epoch = Epoch(300);
    let range = (TaskId(2), TaskId(300));
    let mut numbering = Numbering::consecutive(master, 3);
    (numbering.incarnation, numbering.last_used) = (Incarnation(u64::MAX), TaskId(1_000));
    numbering.issue_up_to(TaskId(1_005), epoch);
    let size = |tasks, bytes| QueueSize { tasks, bytes };
    let states = [
        KnownState::Open,
        KnownState::Done,
        KnownState::Failed,
        KnownState::Cancelled,
        KnownState::Forgotten,
    ];
    let with_state = |state| StateRange {
        range,
        state,
        is_undelivered: false,
        changed: muster_proto::wire::ChangedOutputs::Read,
        is_own: true,
    };
    let ranges = states.map(with_state).into();
    let runs = vec![RowRange { first: TaskId(2), row: 0, count: 299, digest: 7 }];
    let mut frames: Vec<Frame> = vec![
        CopyStarted { master, epoch, take_over_age: Some(Span::secs(2)) }.into(),
        RaiseEpoch { epoch }.into(),
        ProjectInfo {
            master,
            name: "fold".to_owned(),
            owner: Some("ada".to_owned()),
            is_replaced: true,
        }
        .into(),
        Follow { task: TaskId(300) }.into(),
        DescribeQueue {}.into(),
        QueueInfo {
            numbering,
            open: size(5, 700),
            open_max: size(300, 1 << 33),
            owner: Some("ada".to_owned()),
        }
        .into(),
        QueryStates { range }.into(),
        QuerySubmit { key: Some(KEY), range }.into(),
        SubmitInfo { record: Some(SubmitRecord { key: KEY, at_ms: 1 << 40, note: vec![1], runs }) }
            .into(),
        TaskStates { ranges }.into(),
    ];
    frames.retain(|frame| frame.kind() == kind);
    frames
}
