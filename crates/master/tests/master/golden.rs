//! Golden-file tests that pin the encoding of each kind of master journal record.

use std::sync::Arc;

use muster_master::{
    Amended, Counters, MadeOutputs, MasterEvent, NewIncarnation, OpenTask, Opened, Recomputed,
    SavedSubmit, Session, SiteOutput, StartHistory, StatePart, Submitted,
};
use muster_proto::numbering::Numbering;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, Resource};
use muster_proto::submit::{RowRange, SubmitKey};
use muster_proto::task::FailureLimit;
use muster_proto::task::{Checkpoint, InputFile, InputKind, MadeInput, TaskBody};
use muster_proto::wire::{DrainWindow, KnownState, SubmitRecord};
use muster_proto::{Epoch, Incarnation, RelPath, Role, Span, TaskId, TemplateId};
use muster_testkit::golden::assert_records;
use muster_testkit::samples::ran_with_measurements;

use crate::harness::{MASTER, attempt_no, digest, file, peer, ran, template};

/// Returns a sample of each record kind, with the name of its golden file. The values in the
/// samples are arbitrary.
///
/// The samples come from a `match` instead of a list, so that a new kind fails to compile until it
/// is added here. They form a chain, in which each arm returns the sample of the next kind: the arm
/// for `Opened` returns the `Submitted` sample, and so on.
fn samples() -> Vec<(&'static str, MasterEvent)> {
    let next_sample = |event: &MasterEvent| match event {
        MasterEvent::Opened(_) => Some(submitted()),
        MasterEvent::Submitted(_) => Some(accounted()),
        MasterEvent::Accounted(_) => Some(MasterEvent::Delivered(vec![TaskId(1), TaskId(300)])),
        MasterEvent::Delivered(_) => Some(MasterEvent::Leased(peer(Role::Foreman, "f1"))),
        MasterEvent::Leased(_) => Some(MasterEvent::Cleared(peer(Role::Worker, "w1"))),
        MasterEvent::Cleared(_) => {
            Some(MasterEvent::Kept(peer(Role::Foreman, "f1"), vec![file(7)]))
        }
        MasterEvent::Kept(..) => Some(MasterEvent::Freed(vec![digest(7), digest(8)])),
        MasterEvent::Freed(_) => Some(MasterEvent::Retried(vec![(TaskId(1), TaskId(300))])),
        MasterEvent::Retried(_) => Some(MasterEvent::Dropped(vec![TaskId(1), TaskId(300)])),
        MasterEvent::Dropped(_) => Some(MasterEvent::Drained(vec![DrainWindow {
            name: "node7".to_owned(),
            begins_ms: 1_600_000_000_123,
            ends_ms: u64::MAX,
        }])),
        MasterEvent::Drained(_) => Some(MasterEvent::Ready(vec![TaskId(300)])),
        MasterEvent::Ready(_) => {
            Some(MasterEvent::SubmittedBy(TaskId(300), TaskId(302), "carol".to_owned()))
        }
        MasterEvent::SubmittedBy(..) => Some(MasterEvent::NewIncarnation(NewIncarnation {
            incarnation: Incarnation(u64::MAX),
            location: 77,
            skipped_tasks: 1_000_000,
            template_count: 300,
        })),
        MasterEvent::NewIncarnation(_) => Some(MasterEvent::TemplatesNumbered(300)),
        MasterEvent::TemplatesNumbered(_) => Some(MasterEvent::SessionsEnded(vec![5, 300])),
        MasterEvent::SessionsEnded(_) => Some(MasterEvent::EpochRaised(Epoch(300))),
        MasterEvent::EpochRaised(_) => Some(received()),
        MasterEvent::Received(..) => Some(checkpointed()),
        MasterEvent::Checkpointed(..) => {
            Some(MasterEvent::AttemptFailed(TaskId(300), attempt_no(1, 2)))
        }
        MasterEvent::AttemptFailed(..) => Some(amended()),
        MasterEvent::Amended(_) => Some(MasterEvent::OutputsDropped(vec![TaskId(1), TaskId(300)])),
        MasterEvent::OutputsDropped(_) => {
            Some(MasterEvent::DataRead(digest(7), input("db/genome").name))
        }
        MasterEvent::DataRead(..) => Some(MasterEvent::Outdated(TaskId(300), attempt_no(1, 2))),
        MasterEvent::Outdated(..) => Some(MasterEvent::LeasedAhead(muster_master::LeasedAhead {
            task: TaskId(300),
            attempt_no: attempt_no(1, 2),
            awaited: vec![TaskId(1), TaskId(299)],
        })),
        MasterEvent::LeasedAhead(_) => Some(MasterEvent::KeysReclaimed(vec![TaskId(300)])),
        MasterEvent::KeysReclaimed(_) => Some(MasterEvent::KeysReleased(vec![TaskId(300)])),
        MasterEvent::KeysReleased(_) => {
            Some(MasterEvent::StreamsPacked(digest(7), vec![TaskId(300)]))
        }
        MasterEvent::StreamsPacked(..) => Some(MasterEvent::SiteLinked("campus".to_owned())),
        MasterEvent::SiteLinked(_) => Some(MasterEvent::SiteForgotten("campus".to_owned())),
        MasterEvent::SiteForgotten(_) => {
            Some(MasterEvent::DataSite(muster_proto::Digest([4; 32]), "lab".to_owned()))
        }
        MasterEvent::DataSite(..) => Some(reserved()),
        MasterEvent::Reserved(..) => Some(MasterEvent::Unreserved(vec![TaskId(300)])),
        MasterEvent::Unreserved(_) => Some(MasterEvent::Overlapped(TaskId(2))),
        MasterEvent::Overlapped(_) => Some(MasterEvent::Updated(muster_master::MovedTasks {
            template: TemplateId(2),
            contents: Some(template(3).into()),
            ranges: vec![(TaskId(2), TaskId(300))],
        })),
        MasterEvent::Updated(_) => Some(MasterEvent::Held(vec![(TaskId(2), TaskId(300))])),
        MasterEvent::Held(ranges) => Some(MasterEvent::Released(ranges.clone())),
        MasterEvent::Released(_) => Some(MasterEvent::LaterTasksUpdated(
            7,
            muster_master::LaterTasks {
                series: muster_master::TaskSeries {
                    submit: muster_proto::submit::SubmitKey([3; 16]),
                    person: Some("carol".to_owned()),
                    category: "fold".to_owned(),
                },
                changes: muster_proto::task::TaskChanges {
                    priority: Some(5),
                    ..Default::default()
                },
                is_held: true,
            },
        )),
        MasterEvent::LaterTasksUpdated(..) => {
            Some(MasterEvent::Used(vec![muster_testkit::samples::usage_row()]))
        }
        MasterEvent::Used(_) => {
            Some(MasterEvent::OutputsLost(vec![(TaskId(2), muster_proto::Digest([4; 32]))]))
        }
        MasterEvent::OutputsLost(_) => Some(MasterEvent::Restored(counters())),
        MasterEvent::Restored(part) => next_part(part).map(MasterEvent::Restored),
    };
    let opened = MasterEvent::Opened(Opened { master: MASTER, epoch: Epoch(3) });
    let records = Vec::from_iter(std::iter::successors(Some(opened), next_sample));
    assert_eq!(records.len(), NAMES.len());
    NAMES.into_iter().zip(records).collect()
}

/// The golden file names, in the order in which `samples` generates the records. For example,
/// `20-received.9` is record kind 20, `Received`, in schema version 9.
const NAMES: [&str; 62] = [
    "1-opened.1",
    "2-submitted.9",
    "3-accounted.9",
    "4-delivered.1",
    "5-leased.1",
    "6-cleared.1",
    "7-kept.1",
    "8-freed.1",
    "9-retried.1",
    "10-dropped.1",
    "12-drained.1",
    "43-ready.1",
    "15-submitted-by.1",
    "16-new-incarnation.1",
    "17-templates-numbered.1",
    "18-sessions-ended.1",
    "19-epoch-raised.1",
    "20-received.9",
    "21-checkpointed.9",
    "22-attempt-failed.1",
    "23-amended.9",
    "24-outputs-dropped.1",
    "25-data-read.1",
    "26-outdated.1",
    "27-leased-ahead.1",
    "28-keys-reclaimed.1",
    "29-keys-released.1",
    "30-streams-packed.1",
    "31-site-linked.1",
    "32-site-forgotten.1",
    "33-data-site.1",
    "34-reserved.1",
    "35-unreserved.1",
    "36-overlapped.1",
    "37-updated.9",
    "38-held.1",
    "39-released.1",
    "41-later-tasks-updated.9",
    "40-used.1",
    "42-outputs-lost.1",
    "11-restored-counters.9",
    "11-restored-templates.9",
    "11-restored-open.9",
    "11-restored-undelivered.9",
    "11-restored-failed.9",
    "11-restored-retried.9",
    "11-restored-sessions.9",
    "11-restored-site-outputs.9",
    "11-restored-surplus-copies.9",
    "11-restored-makers.9",
    "11-restored-recomputing.9",
    "11-restored-identity.9",
    "11-restored-dependent-in-copy.9",
    "11-restored-ends.9",
    "11-restored-submit.9",
    "11-restored-cached-outputs.9",
    "11-restored-readers.9",
    "11-restored-recomputed.9",
    "11-restored-keys.9",
    "11-restored-key-directories.9",
    "11-restored-overlapped.9",
    "11-restored-failures.9",
];

fn saved_submit() -> SavedSubmit {
    let rows = RowRange { first: TaskId(10), row: 300, count: 2, digest: 7 };
    let record =
        SubmitRecord { key: SubmitKey([7; 16]), at_ms: 1 << 40, note: vec![1], runs: vec![rows] };
    SavedSubmit { person: Some("carol".to_owned()), record, next_row: 302, sweep_bytes: 0 }
}

fn keys() -> StatePart {
    let entry = muster_master::KeyEntry {
        person: Some("carol".to_owned()),
        key: muster_proto::wire::WorkKey { name: [7; 16], identity: 300, options: 1 },
        inputs: Some(5),
        held: None,
    };
    StatePart::Keys(vec![(TaskId(300), entry)])
}

fn reserved() -> MasterEvent {
    MasterEvent::Reserved(peer(Role::Foreman, "f1"), vec![(TaskId(300), attempt_no(1, 2))])
}

fn counters() -> StatePart {
    StatePart::Counters(Counters {
        master: MASTER,
        epoch: Epoch(3),
        submitted: 300,
        delivered: 200,
        template_count: 7,
    })
}

fn session() -> Session {
    Session { sequence: 2, first: TaskId(10), count: 2, template: TemplateId(1), last_used: 300 }
}

const FAILURE_LIMIT: FailureLimit =
    FailureLimit { command: 77, tolerated: 3, keeps_running: false };

/// Continues the chain of samples through the kinds of `StatePart`, the contents of `Restored`
/// records.
fn next_part(part: &StatePart) -> Option<StatePart> {
    let task = OpenTask { template: TemplateId(1), body: TaskBody::default() };

    let output = SiteOutput { holder: peer(Role::Foreman, "f1"), bytes: 1_000 };
    let made =
        MadeOutputs { body: TaskBody::default(), wall: Span::secs(1), outputs: vec![digest(7)] };
    let outputs = ran(Ok(()), &[7]).outputs.clone();
    Some(match part {
        StatePart::Counters(_) => StatePart::Templates(vec![(TemplateId(1), template(3).into())]),
        StatePart::Templates(_) => StatePart::Open(vec![(TaskId(300), task)]),
        StatePart::Open(_) => StatePart::Undelivered(vec![Outcome {
            task: TaskId(4),
            kind: OutcomeKind::Cancelled,
            attempts: 0,
            site: "campus".into(),
            output_dir: None,
            mixed_input: None,
        }]),
        StatePart::Undelivered(_) => StatePart::Failed(vec![(TaskId(3), task)]),
        StatePart::Failed(_) => StatePart::Retried(vec![(TaskId(2), TaskId(300))]),
        StatePart::Retried(_) => StatePart::Sessions(vec![(5, session())]),
        StatePart::Sessions(_) => StatePart::SiteOutputs(vec![(digest(7), output)]),
        StatePart::SiteOutputs(_) => {
            StatePart::SurplusCopies(vec![(peer(Role::Foreman, "f2"), digest(7))])
        }
        StatePart::SurplusCopies(_) => {
            StatePart::Makers(template(3).into(), vec![(TaskId(1), made)])
        }
        StatePart::Makers(..) => StatePart::Recomputing(vec![(TaskId(299), vec![digest(8)])]),
        StatePart::Unused(never) => match *never {},
        StatePart::Recomputing(_) => StatePart::Identity(
            Numbering::consecutive(MASTER, 300),
            StartHistory {
                location: Some(77),
                copy_epoch: Epoch(5_000),
                foreign_epochs: vec![(Epoch(1_002), Epoch(4_999))],
            },
        ),
        StatePart::Identity(..) => StatePart::DependentInCopy(vec![(TaskId(2), TaskId(300))]),
        StatePart::DependentInCopy(_) => {
            StatePart::Ends(vec![((TaskId(2), TaskId(300)), KnownState::Cancelled)])
        }
        StatePart::Ends(_) => StatePart::Submit(saved_submit()),
        StatePart::Submit(_) => StatePart::CachedOutputs(vec![(TaskId(300), outputs)]),
        StatePart::CachedOutputs(_) => StatePart::Readers(vec![(digest(7), TaskId(300))]),
        StatePart::Readers(_) => StatePart::Recomputed(
            TaskId(2),
            Recomputed { lost: vec![digest(8)], outputs, reader: Some(TaskId(300)) },
        ),
        StatePart::Recomputed(..) => keys(),
        StatePart::Keys(_) => StatePart::KeyDirectories(vec![(TaskId(300), 77)]),
        StatePart::KeyDirectories(_) => StatePart::Overlapped(TaskId(2)),
        StatePart::Overlapped(_) => StatePart::Failures(FAILURE_LIMIT, 2),
        StatePart::Failures(..) => return None,
    })
}

fn input(name: &str) -> InputFile {
    InputFile {
        name: RelPath::new(name).expect("the path is valid"),
        file: file(7),
        kind: InputKind::Data,
    }
}

fn received() -> MasterEvent {
    let made = MadeInput {
        merge: None,
        producer: TaskId(2),
        output: input("r").name,
        name: input("r1").name,
        files: vec![input("r1/a")],
        pack: Some(input("pack")),
    };
    MasterEvent::Received(TaskId(300), vec![made])
}

fn checkpointed() -> MasterEvent {
    let checkpoint = Checkpoint {
        has_lost_output: false,
        files: vec![input("state")],
        withheld: 0,
        layout: Some(input("deletions")),
        stdout: Some(input("stdout")),
        stderr: None,
        run_time: Span::secs(300),
        charged_time: Span::secs(60),
        empty_stops: 2,
        is_final: false,
    };
    MasterEvent::Checkpointed(TaskId(300), Box::new(checkpoint))
}

fn amended() -> MasterEvent {
    MasterEvent::Amended(Amended {
        template: TemplateId(2),
        contents: Some(Arc::new(template(3))),
        tasks: vec![(TaskId(300), TaskBody::default())],
    })
}

fn submitted() -> MasterEvent {
    MasterEvent::Submitted(Submitted {
        session: 5,
        sequence: 2,
        template: TemplateId(1),
        contents: Some(Arc::new(template(3))),
        first: TaskId(10),
        tasks: vec![TaskBody::default(); 2],
        part: None,
        keys: Vec::new(),
    })
}

fn accounted() -> MasterEvent {
    let outcome = |task, kind| Outcome {
        task: TaskId(task),
        kind,
        attempts: 2,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    };
    MasterEvent::Accounted(vec![
        outcome(1, OutcomeKind::Ran { attempt_no: attempt_no(1, 2), ran: ran(Ok(()), &[7]) }),
        outcome(
            2,
            OutcomeKind::Ran { attempt_no: attempt_no(1, 1), ran: ran(Err(Failure::Exit(1)), &[]) },
        ),
        outcome(3, OutcomeKind::GivenUp(Failure::LostTooOften)),
        outcome(4, OutcomeKind::Cancelled),
    ])
}

#[test]
fn records_keep_their_bytes_and_invalid_ones_are_refused() {
    let failure = Failure::Exhausted { resource: Resource::Memory, measured: 300, limit: 200 };
    let out_of_memory = MasterEvent::Accounted(vec![Outcome {
        task: TaskId(5),
        kind: OutcomeKind::GivenUp(failure),
        attempts: 2,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    }]);
    let mut records = samples();
    // Add samples of outcomes with an exhausted resource, and with measurements.
    records.push(("3-accounted-exhausted.9", out_of_memory));
    let measured = ran_with_measurements();
    let outcome = Outcome {
        task: TaskId(6),
        kind: OutcomeKind::Ran { attempt_no: attempt_no(1, 1), ran: measured },
        attempts: 1,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    };
    let undelivered = StatePart::Undelivered(vec![outcome.clone()]);
    records.push(("3-accounted-measured.9", MasterEvent::Accounted(vec![outcome])));
    records.push(("11-undelivered-measured.9", MasterEvent::Restored(undelivered)));
    // 9 is the newest schema version.
    assert_records(env!("CARGO_MANIFEST_DIR"), records, 9);
}
