//! Golden-file tests that pin the encoding of each kind of foreman journal record. A golden file is
//! named `KIND-NAME.SCHEMA`. For example, `2-spooled.9` holds a record of kind 2 (`Spooled`) in
//! schema version 9.

use std::sync::Arc;

use muster_foreman::{ReserveEvent, SavedExecution, SpoolEvent, SpooledResult};
use muster_proto::outcome::{Failure, Resource};
use muster_proto::wire::ProjectInfo;
use muster_proto::{AttemptId, Epoch, RelPath, Role, TaskId, TaskKey};
use muster_testkit::golden::assert_records;
use muster_testkit::samples::ran_with_measurements;

use crate::harness::{MASTER, attempt_no, digest, file, peer, ran};

/// Returns a sample of each record kind except `Reserve`, with the name of its golden file.
///
/// Each match arm builds the sample of the *next* kind. The match is exhaustive, so a new kind
/// fails to compile until it is added here.
fn samples() -> Vec<(&'static str, SpoolEvent)> {
    let next_sample = |event: &SpoolEvent| match event {
        SpoolEvent::Met(..) => Some(spooled()),
        SpoolEvent::Spooled(_) => Some(SpoolEvent::Released(vec![attempt(1, 1), attempt(300, 2)])),
        SpoolEvent::Released(_) => Some(SpoolEvent::Leased(peer(Role::Worker, "w1"))),
        SpoolEvent::Leased(_) => Some(SpoolEvent::Cleared(peer(Role::Foreman, "f2"))),
        SpoolEvent::Cleared(_) => Some(SpoolEvent::Kept(MASTER, vec![file(7)])),
        SpoolEvent::Kept(..) => Some(SpoolEvent::Freed(MASTER, vec![digest(7), digest(8)])),
        SpoolEvent::Freed(..) => Some(SpoolEvent::Process(MASTER, Epoch(3), u64::MAX)),
        SpoolEvent::Process(..) => Some(SpoolEvent::Project(ProjectInfo {
            master: MASTER,
            name: "fold".to_owned(),
            owner: Some("ada".to_owned()),
            is_replaced: true,
        })),
        SpoolEvent::Project(_) => {
            Some(SpoolEvent::Used(vec![muster_testkit::samples::usage_row()]))
        }
        SpoolEvent::Used(_) | SpoolEvent::Reserve(..) => None,
    };
    let first_sample = SpoolEvent::Met(MASTER, peer(Role::Master, "m1"));
    let names = [
        "1-met.1",
        "2-spooled.9",
        "3-released.1",
        "4-leased.1",
        "5-cleared.1",
        "6-kept.1",
        "7-freed.1",
        "8-process.1",
        "9-project.1",
        "11-used.1",
    ];
    names.into_iter().zip(std::iter::successors(Some(first_sample), next_sample)).collect()
}

/// Returns samples of kind 10, which records the tasks that a site may start without its master.
fn reserve_samples() -> [(&'static str, SpoolEvent); 8] {
    let task = TaskId(300);
    let number = attempt_no(1, 2);
    let added = crate::reserves::batch(&crate::harness::Harness::new(), &[300], &[7]);
    let saved = SavedExecution {
        ran: ran(Err(Failure::Cancelled), &[]),
        unreported_time: muster_proto::Span::secs(30),
    };
    [
        ("10-contact.9", ReserveEvent::Contact(1_800_000_000_000)),
        ("10-dropped.9", ReserveEvent::Dropped),
        ("10-added.9", ReserveEvent::Added(added)),
        ("10-removed.9", ReserveEvent::Removed(vec![task])),
        ("10-drained.9", ReserveEvent::Drained(Vec::new())),
        ("10-lost.9", ReserveEvent::Lost(task, number, muster_proto::outcome::Loss::Evicted)),
        ("10-losses-reported.9", ReserveEvent::LossesReported),
        ("10-saved.9", ReserveEvent::Saved(task, number, saved)),
    ]
    .map(|(name, event)| (name, SpoolEvent::Reserve(MASTER, event)))
}

fn attempt(task: u64, n: u32) -> AttemptId {
    let key = TaskKey { master: MASTER, task: TaskId(task) };
    AttemptId { key, attempt_no: attempt_no(1, n) }
}

fn spooled() -> SpoolEvent {
    let result = |n, ran| SpooledResult { attempt: attempt(n, 1), ran };
    let mut with_file = ran(Ok(()), &[7]);
    Arc::make_mut(&mut with_file).outputs[0].name = RelPath::new("file7").expect("a good path");
    SpoolEvent::Spooled(vec![result(1, with_file), result(2, ran(Err(Failure::Signal(9)), &[]))])
}

#[test]
fn records_keep_their_bytes_and_invalid_ones_are_refused() {
    let failure = Failure::Exhausted { resource: Resource::Memory, measured: 300, limit: 200 };
    let key = TaskKey { master: MASTER, task: TaskId(1) };
    let attempt = AttemptId { key, attempt_no: attempt_no(1, 1) };
    let ran = ran(Err(failure), &[]);
    let mut records = samples();
    records.extend(reserve_samples());
    records
        .push(("2-spooled-exhausted.9", SpoolEvent::Spooled(vec![SpooledResult { attempt, ran }])));
    let ran = ran_with_measurements();
    records
        .push(("2-spooled-measured.9", SpoolEvent::Spooled(vec![SpooledResult { attempt, ran }])));
    // 9 is the newest schema number.
    assert_records(env!("CARGO_MANIFEST_DIR"), records, 9);
}
