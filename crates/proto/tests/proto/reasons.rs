//! Tests how *reasons* are sent: the notes in a status, and the lines that explain a task's state.

use std::collections::BTreeSet;

use muster_proto::TaskId;
use muster_proto::limits::{EXPLAINED_BYTES_MAX, EXPLAINED_MAX, FRAME_BYTES_MAX, KIND_BYTES_MAX};
use muster_proto::reason::{
    CurrentState, Explanation, IdlePool, Note, NoteKind, Sentence, TasksAhead, WaitCause,
};
use muster_proto::tagged;
use muster_proto::wire::{
    Answer, ExplainReply, Frame, InspectReply, Overview, PoolNote, Pools, StatusReply,
    WaitingQueue, WorkerPage,
};

use crate::golden::{decoded, encoded};
use crate::reason_samples::{explanations, foreman, note_kinds, state_of_t7, wait_causes};

#[test]
fn each_reason_has_a_distinct_message() {
    let notes = note_kinds().into_iter().map(|kind| kind.to_string());
    let lines = explanations().into_iter().map(|line| line.to_string());
    for texts in [Vec::from_iter(notes), Vec::from_iter(lines)] {
        assert_eq!(BTreeSet::from_iter(&texts).len(), texts.len());
        for text in texts {
            assert!(!text.is_empty() && !text.contains("(s)"), "{text}");
            assert!(!text.contains("1 tasks") && !text.contains("1 files"), "{text}");
        }
    }
}

#[test]
fn samples_cover_every_note_and_wait_variant() {
    // Decodes a variant number followed by zeros for its fields. That fails if the enum has no such
    // variant.
    fn is_variant<T: serde::de::DeserializeOwned>(number: usize) -> bool {
        tagged::take::<T>(&[vec![number as u8], vec![0; 64]].concat()).is_ok()
    }
    assert!(is_variant::<NoteKind>(note_kinds().len() - 1));
    assert!(!is_variant::<NoteKind>(note_kinds().len()));
    // `wait_causes` omits the last four variants. The next test covers them.
    assert!(is_variant::<WaitCause>(wait_causes().len() + 3));
    assert!(!is_variant::<WaitCause>(wait_causes().len() + 4));
}

#[test]
fn newest_wait_causes_format_and_round_trip() {
    let ahead = TasksAhead { higher_priority: 1, earlier: 2, of_other_people: 3 };
    assert_eq!(
        ahead.to_string(),
        "it is queued behind 1 task with a higher priority and 2 earlier tasks of the same person, \
         and takes turns with 3 queued tasks of other people"
    );
    let line = |cause: WaitCause| state_of_t7(CurrentState::Waiting(cause.into())).into();
    let frame = Frame::from(ExplainReply {
        lines: [
            ahead.into(),
            WaitCause::FasterSite,
            WaitCause::Held,
            WaitCause::PoolStarting,
            WaitCause::InputUnreadable { input: muster_proto::RelPath::new("a").unwrap() },
            WaitCause::SiteLate { site: "b".to_owned() },
            WaitCause::NoJobOfNodes { nodes: 2, has_pool: true },
        ]
        .map(line)
        .into(),
    });
    assert_eq!(decoded(&encoded(&frame)), Some(frame));
}

#[test]
fn each_reason_round_trips() {
    for frame in frames() {
        assert_eq!(decoded(&encoded(&frame)).as_ref(), Some(&frame));
    }
}

#[test]
fn oversized_or_unprintable_typed_value_is_sent_as_short_text() {
    for error in ["x".repeat(KIND_BYTES_MAX), "a\u{1b}[2J".to_owned()] {
        let status = StatusReply {
            notes: vec![NoteKind::JournalFailed { error }.into()],
            ..StatusReply::default()
        };
        let Some(Frame::StatusReply(received)) = decoded(&encoded(&status.into())) else {
            panic!("expected a StatusReply frame");
        };
        assert!(
            matches!(&received.notes[..], [Sentence::Text(text)] if text.len() <= EXPLAINED_BYTES_MAX)
        );
    }
}

#[test]
fn typed_value_with_control_character_is_refused() {
    let status = StatusReply {
        notes: vec![NoteKind::Drained { name: "n~".to_owned() }.into()],
        ..StatusReply::default()
    };
    let mut bytes = encoded(&status.into());
    let name_offset = bytes.iter().rposition(|byte| *byte == b'~').expect("the name");
    bytes[name_offset] = 0x1b;
    assert_eq!(decoded(&bytes), None);
}

#[test]
fn the_longest_explanation_fits_a_frame() {
    // Leave a few bytes for the variant number and the name's length.
    let name = "x".repeat(KIND_BYTES_MAX - 8);
    let lines = vec![Explanation::Submitter { name }.into(); EXPLAINED_MAX];
    let bytes = encoded(&ExplainReply::cut(lines, Vec::new()).into());
    assert!(bytes.len() <= FRAME_BYTES_MAX && decoded(&bytes).is_some());
}

#[test]
fn notes_are_alike_if_only_their_numbers_differ() {
    let share = |project: &str, used_percent| -> Sentence<Note> {
        let project = Some(project.to_owned());
        NoteKind::Share { project, used_percent, due_percent: 50 }.into()
    };
    assert!(share("p1", 10).is_like(&share("p1", 20)));
    assert!(!share("p1", 10).is_like(&share("p2", 10)));
}

#[test]
fn note_about_many_pools_with_long_reasons_remains_an_obstacle() {
    let pool = IdlePool { name: "n".repeat(64), reason: "é".repeat(KIND_BYTES_MAX) };
    for count in [1, 100] {
        let kind = NoteKind::PoolsIdle { site: "s".repeat(64), pools: vec![pool.clone(); count] };
        let status =
            StatusReply { notes: vec![PoolNote::new(None, kind).note], ..StatusReply::default() };
        let Some(Frame::StatusReply(received)) = decoded(&encoded(&status.into())) else {
            panic!("expected a StatusReply frame");
        };
        assert_eq!(received.obstacles().count(), 1);
    }
}

/// Returns a sample of each frame that contains sentences.
fn frames() -> Vec<Frame> {
    let notes = note_kinds().into_iter().map(Sentence::from).collect();
    let relayed = Sentence::<Note>::from(NoteKind::ForemanDiskFull).relayed_from(&foreman());
    let short_list = vec![Sentence::cut_text("plain text"), relayed];
    let status = |notes| StatusReply { notes, ..StatusReply::default() };
    let overview = Overview {
        status: status(short_list.clone()),
        queues: vec![WaitingQueue {
            tasks: 2,
            last: TaskId(8),
            reason: state_of_t7(CurrentState::Waiting(WaitCause::NoChild.into())).into(),
            is_blocked: true,
        }],
        ..Overview::default()
    };
    let page = WorkerPage { notes: short_list, ..WorkerPage::default() };
    let excluded = NoteKind::SubmitterExcluded { foreman: "head".to_owned() };
    let pools = Pools { notes: vec![PoolNote::new(None, excluded)], ..Pools::default() };
    let lines = explanations().into_iter().map(Sentence::from).collect();
    let answers = [Answer::Overview(Box::new(overview)), Answer::Workers(Box::new(page))];
    let mut frames = vec![pools.into(), status(notes).into(), ExplainReply { lines }.into()];
    frames.extend(answers.map(|answer| Frame::from(InspectReply { ask: 3, answer })));
    frames
}
