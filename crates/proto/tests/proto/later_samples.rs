//! Frames with what the latest schemas have added.

use std::sync::Arc;

use muster_proto::numbering::Numbering;
use muster_proto::outcome::{
    AttemptEnd, AttemptReport, MoreMeasured, Outcome, OutcomeKind, Resource,
};
use muster_proto::wire::{
    CopyStarted, DescribeQueue, Frame, FrameKind, KnownState, Offer, Outcomes, PoolSize,
    PoolSummary, PoolTime, Pools, QueryStates, QueueInfo, QueueSize, RaiseEpoch, Reports,
    StateRange, StatusReply, SubmitRefusal, Submitted, TaskStates,
};
use muster_proto::{AttemptNo, Epoch, Incarnation, MasterId, Resources, Span, TaskId};

use crate::samples::{demand, exhausted, ran};

/// Frames with what schema 6 has added.
pub fn sixth_samples() -> Vec<Frame> {
    let outcomes = Outcomes {
        outcomes: vec![Outcome {
            task: TaskId(302),
            kind: OutcomeKind::GivenUp(exhausted(Resource::Memory)),
            attempts: 2,
            site: "campus".into(),
        }],
        open: 0,
    };
    vec![outcomes.into(), demand(&["node7"], "matlab x86-64-v3")]
}

/// Frames with what schema 7 has added.
pub fn seventh_samples() -> Vec<Frame> {
    let mut measured = ran(Ok(()));
    Arc::make_mut(&mut measured).measured.more = MoreMeasured {
        read_bytes: 4_096,
        written_bytes: 70_005,
        disk_bytes: 1 << 20,
        processor_level: 3,
    };
    let attempt_no = AttemptNo {
        epoch: Epoch(1),
        n: 1,
    };
    let reports = Reports {
        master: MasterId(9),
        reports: vec![AttemptReport {
            task: TaskId(303),
            attempt_no,
            end: AttemptEnd::Ran(measured.clone()),
        }],
    };
    let outcome = |kind| Outcome {
        task: TaskId(303),
        kind,
        attempts: 2,
        site: "campus".into(),
    };
    let outcomes = Outcomes {
        outcomes: vec![
            outcome(OutcomeKind::Cancelled),
            outcome(OutcomeKind::Ran {
                attempt_no,
                ran: measured,
            }),
            outcome(OutcomeKind::GivenUp(exhausted(Resource::Processes))),
        ],
        open: 0,
    };
    let offer = Offer {
        host: "node07".to_owned(),
        shapes: vec![(Resources::cores(16), 40)],
        processor_level: 4,
    };
    vec![reports.into(), outcomes.into(), offer.into()]
}

/// Frames with what schema 8 has added.
pub fn eighth_samples() -> Vec<Frame> {
    let mut status = StatusReply::default();
    (status.details.failed, status.details.pools) = (3, pools().pools);
    vec![status.into()]
}

pub fn pools() -> Pools {
    let pool = PoolSummary {
        site: "campus".to_owned(),
        name: "gpu".to_owned(),
        size: PoolSize {
            workers: 300,
            hosts: 20,
            slots: 2_400,
        },
        queued_jobs: 7,
        time: PoolTime {
            queued_s: 1,
            used_s: 1 << 40,
            idle_s: 3,
            lost_s: 4,
        },
    };
    Pools { pools: vec![pool] }
}

/// Frames with what schema 9 has added.
pub fn ninth_samples() -> Vec<Frame> {
    let (sequence, result) = (2, Err(SubmitRefusal::TooManyTasks(300)));
    vec![Submitted { sequence, result }.into()]
}

/// Frames of this kind about copies of masters, task numbers and states.
pub fn about_identity(kind: FrameKind) -> Vec<Frame> {
    let (master, epoch, range) = (MasterId(9), Epoch(300), (TaskId(2), TaskId(300)));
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
    let ranges = states.map(|state| StateRange {
        range,
        state,
        is_undelivered: false,
        is_own: true,
    });
    let mut frames: Vec<Frame> = vec![
        CopyStarted {
            master,
            epoch,
            take_over_age: Some(Span::secs(2)),
        }
        .into(),
        RaiseEpoch { epoch }.into(),
        DescribeQueue {}.into(),
        QueueInfo {
            numbering,
            open: size(5, 700),
            open_max: size(300, 1 << 33),
        }
        .into(),
        QueryStates { range }.into(),
        TaskStates {
            ranges: ranges.into(),
        }
        .into(),
    ];
    frames.retain(|frame| frame.kind() == kind);
    frames
}
