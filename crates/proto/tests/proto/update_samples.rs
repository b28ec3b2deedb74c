//! Sample frames for task updates and usage accounting.

use muster_proto::task::{FailureLimit, TaskChanges, Template};
use muster_proto::usage::UsageRows;
use muster_proto::wire::{CallingTask, Frame, FrameKind, Revise, UpdateTasks, Updated};
use muster_proto::{AttemptNo, Epoch, MasterId, Span, TaskId, TaskKey};

pub const LIMIT: FailureLimit = FailureLimit { command: 77, tolerated: 3, keeps_running: false };

/// Returns the sample frames of the given `kind`.
pub fn of(kind: FrameKind) -> Vec<Frame> {
    let master = MasterId(7);
    let task = TaskId(300);
    let changes = TaskChanges::of(&Template {
        failure_limit: Some(LIMIT),
        running_max: Some(4),
        ..Template::default()
    });
    let mut frames: Vec<Frame> = vec![
        UpdateTasks {
            ranges: vec![(TaskId(1), task)],
            changes,
            hold: Some(true),
            is_resubmit: false,
            lists_followers: false,
            includes_later_tasks: false,
        }
        .into(),
        Updated {
            selected: 300,
            changed: 2,
            unreached: vec!["campus".to_owned()],
            followers: vec![(TaskId(301), TaskId(302))],
        }
        .into(),
        Revise {
            master,
            attempts: vec![(task, AttemptNo { epoch: Epoch(1), n: 2 })],
            time_limit: Some(Span::secs(60)),
        }
        .into(),
        UsageRows { rows: vec![muster_testkit::samples::usage_row()] }.into(),
        CallingTask { key: TaskKey { master, task } }.into(),
    ];
    frames.retain(|frame| frame.kind() == kind);
    frames
}
