//! Samples and encoding tests for the frames that carry idempotency keys and retries.

use std::sync::Arc;

use muster_proto::task::TaskBody;
use muster_proto::wire::{
    Frame, FrameKind, KeyedTasks, KeysReleased, OptionChanges, ReleaseKeys, Retried, RetryChanged,
    RetryTasks, Submit, TaskGroup, WorkKey,
};
use muster_proto::{Span, TaskId};

use crate::golden::{NEW_WIRE_VERSION, decoded, encoded, golden};

/// Returns the samples for `kind`, if it is one of the frames about keys or retries.
pub fn of(kind: FrameKind) -> Vec<Frame> {
    let tasks = vec![TaskId(300), TaskId(1)];
    let changes = OptionChanges {
        cores_milli: Some(2_000),
        memory_bytes: Some(1 << 34),
        disk_bytes: Some(1 << 20),
        time_limit: Some(Span::secs(300)),
        retries: Some(2),
        priority: Some(-1),
        continues: true,
    };
    let mut frames: Vec<Frame> = vec![
        KeyedTasks { sequence: 7, tasks: tasks.clone() }.into(),
        ReleaseKeys { tasks: tasks.clone(), includes_delivered: true }.into(),
        KeysReleased {}.into(),
        RetryTasks { tasks: vec![(TaskId(1), None), (TaskId(300), Some(TaskId(u64::MAX)))] }.into(),
        Retried { tasks: vec![(TaskId(1), TaskId(300))] }.into(),
        RetryChanged {
            tasks: vec![(TaskId(1), None), (TaskId(300), Some(TaskId(301)))],
            changed: tasks,
            changes,
        }
        .into(),
    ];
    frames.retain(|frame| frame.kind() == kind);
    frames
}

/// Builds a `Submit` with a group of two tasks for each entry of `key_counts`. The entry is the
/// number of keys in that group.
fn submit(key_counts: &[usize]) -> Frame {
    let key = WorkKey { name: [7; 16], identity: 300, options: 1 };
    let group = |key_count: &usize| TaskGroup {
        template: Arc::default(),
        tasks: vec![TaskBody::default(); 2],
        keys: vec![key; *key_count],
    };
    Frame::from(Submit { groups: key_counts.iter().map(group).collect(), ..Submit::default() })
}

#[test]
fn submit_with_groups_matches_golden_file() {
    let frames = [submit(&[0, 0]), submit(&[2, 2])];
    let bytes = frames.each_ref().map(encoded);
    golden("groups.hex", &bytes, NEW_WIRE_VERSION);
    assert_eq!(bytes.map(|encoding| decoded(&encoding)), frames.map(Some));
}

#[test]
fn submit_with_wrong_key_count_is_refused() {
    // Either every task has a key or none has. The cases are: keys in only one group, too few keys,
    // and too many keys.
    for keys in [[2, 0], [1, 1], [3, 2]] {
        assert_eq!(decoded(&encoded(&submit(&keys))), None, "{keys:?}");
    }
}
