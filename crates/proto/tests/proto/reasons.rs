//! Tests how *reasons* are sent: the notes in a status, and the lines that explain a task's state.
//!
//! Each reason is a `Sentence`, which is sent both as text and as a typed value. A reader that
//! cannot decode the value falls back to the text.

use std::collections::BTreeSet;

use muster_proto::TaskId;
use muster_proto::limits::{EXPLAINED_BYTES_MAX, EXPLAINED_MAX, FRAME_BYTES_MAX, KIND_BYTES_MAX};
use muster_proto::reason::{
    CurrentState, Explanation, Kinds, Note, NoteKind, Sentence, TasksAhead, WaitCause,
};
use muster_proto::tagged;
use muster_proto::wire::{
    Answer, ExplainReply, Frame, FrameKind, InspectReply, Overview, PoolNote, Pools, StatusReply,
    WaitingQueue, WorkerPage,
};

use crate::golden::{decoded, encoded, file_name, golden};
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
    // `wait_causes` omits the last four variants, which are newer than the golden files. The next
    // test covers them.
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

/// Decodes the golden frames instead of comparing bytes, because the fallback text may be reworded.
#[test]
fn version_10_golden_frames_decode_to_the_same_values() {
    for kind in
        [FrameKind::Pools, FrameKind::StatusReply, FrameKind::ExplainReply, FrameKind::InspectReply]
    {
        let frames =
            Vec::from_iter(golden_frames().into_iter().filter(|frame| frame.kind() == kind));
        let name = file_name(kind, 10);
        let path = format!("{}/tests/golden/{name}", env!("CARGO_MANIFEST_DIR"));
        if !std::fs::exists(&path).expect("a folder") {
            golden(&name, &Vec::from_iter(frames.iter().map(encoded)), "");
        }
        let received = std::fs::read_to_string(&path).expect("a golden file");
        let received = received.lines().map(|line| {
            let byte = |offset| u8::from_str_radix(&line[offset..offset + 2], 16).expect("digits");
            decoded(&Vec::from_iter((0..line.len()).step_by(2).map(byte))).expect("a frame")
        });
        assert_eq!(
            Vec::from_iter(received),
            frames,
            "variant numbers changed; append new variants at the end"
        );
    }
}

/// A note that arrives only as text is classified by its phrases, with the same result as for the
/// typed value.
#[test]
fn note_text_keeps_the_phrases_that_clients_match() {
    let classify = |note: &Sentence<Note>| {
        let pools = ["gpu", "cpu"].map(|pool| note.is_about_pool("campus", pool));
        (note.is_share(), note.is_silent_link(), pools)
    };
    let relayed = notes().into_iter().map(|note| note.relayed_from(&foreman()));
    for typed in notes().into_iter().chain(relayed) {
        let text = Sentence::<Note>::Text(typed.to_sent_text());
        assert_eq!(classify(&text), classify(&typed), "{text}");
        // A site is found only at the start of the text, where a foreman is named.
        let note = typed.typed().expect("a typed note");
        if let Some(origin) = &note.origin {
            assert_eq!(text.site(), Some(&*origin.site), "{text}");
        } else if text.site().is_some() {
            assert_eq!(text.site(), typed.site(), "{text}");
        }
    }
}

#[test]
fn explanation_text_keeps_the_phrases_that_clients_match() {
    for line in explanations() {
        let is_state = matches!(line, Explanation::State { .. });
        let typed = Sentence::from(line);
        let text: Sentence<Explanation> = Sentence::Text(typed.to_sent_text());

        assert_eq!(text.loss_text(), typed.loss_text(), "{text}");
        assert_eq!(text.is_refused_call(), typed.is_refused_call(), "{text}");
        assert!(!is_state || text.may_wait() == typed.may_wait(), "{text}");
    }
}

#[test]
fn unknown_typed_value_falls_back_to_text() {
    let mut known_kind = Vec::new();
    tagged::append(&Note { origin: None, kind: NoteKind::MasterDiskFull }, &mut known_kind);
    // A later release may add a field to a known variant.
    let with_further_field = [known_kind.clone(), vec![1]].concat();
    let mut field = Vec::new();
    tagged::append(
        // The first value has no origin (0) and the unknown variant number 120.
        &vec![vec![0, 120, 7], with_further_field, known_kind],
        &mut field,
    );
    let mut notes = ["a new kind", "a new field", "a known kind"].map(Sentence::<Note>::cut_text);

    tagged::read::<Kinds>(&field).expect("a list").apply_to(&mut notes);

    assert_eq!(notes[..2], ["a new kind", "a new field"].map(Sentence::cut_text));
    assert_eq!(notes[2], NoteKind::MasterDiskFull.into());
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
    // The name is sent twice: in the text, then in the typed value. Replace only the second `~`
    // with the escape character.
    let typed_name_offset = bytes.iter().rposition(|byte| *byte == b'~').expect("the name");
    bytes[typed_name_offset] = 0x1b;
    assert_eq!(decoded(&bytes), None);
}

#[test]
fn the_longest_explanation_fits_a_frame() {
    // Leave a few bytes for the variant number and the name's length.
    let name = "x".repeat(KIND_BYTES_MAX - 8);
    let lines = vec![Explanation::Submitter { name }.into(); EXPLAINED_MAX];
    let bytes = encoded(&ExplainReply { lines }.into());
    assert!(bytes.len() <= FRAME_BYTES_MAX && decoded(&bytes).is_some());
}

#[test]
fn notes_are_alike_if_only_their_numbers_differ() {
    let share = |project: &str, used_percent| -> Sentence<Note> {
        let project = Some(project.to_owned());
        NoteKind::Share { project, used_percent, due_percent: 50 }.into()
    };
    let as_text = |note: Sentence<Note>| Sentence::Text(note.to_sent_text());
    for convert in [std::convert::identity, as_text] {
        assert!(convert(share("p1", 10)).is_like(&share("p1", 20)));
        assert!(!convert(share("p1", 10)).is_like(&share("p2", 10)));
    }
}

fn notes() -> Vec<Sentence<Note>> {
    note_kinds().into_iter().map(Sentence::from).collect()
}

/// Returns a sample of each frame that contains sentences.
fn frames() -> Vec<Frame> {
    frames_with(notes())
}

/// Returns the frames with only the notes that the golden files have, which are the variants before
/// `ExcludedBySites`.
fn golden_frames() -> Vec<Frame> {
    let is_in_golden_files = |kind: &NoteKind| !matches!(kind, NoteKind::ExcludedBySites { .. });
    frames_with(
        note_kinds().into_iter().take_while(is_in_golden_files).map(Sentence::from).collect(),
    )
}

fn frames_with(notes: Vec<Sentence<Note>>) -> Vec<Frame> {
    let relayed = Sentence::<Note>::from(NoteKind::ForemanDiskFull).relayed_from(&foreman());
    let short_list = vec![Sentence::cut_text("of an earlier release"), relayed];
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
