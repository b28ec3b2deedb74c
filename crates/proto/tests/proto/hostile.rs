//! Tests that no input from a peer causes a panic, allocates much more than its own size, or
//! bypasses a limit.
//!
//! A frame's header holds the payload's length (bytes 0 to 3), the frame's kind (4 and 5) and a
//! marker (6 and 7). A file transfer ("bulk") message starts with only a four-byte length, which
//! the tests skip with `[4..]`.

use std::sync::Arc;

use muster_proto::limits::{
    BATCH_MAX, FILE_BYTES_MAX, FRAME_BYTES_MAX, RANGES_MAX, SHAPES_MAX, TAIL_BYTES_MAX,
    WORDS_BYTES_MAX, WORKERS_PER_SHAPE_MAX,
};
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::reason::Sentence;
use muster_proto::task::{Algorithm, Argv, Command, TaskBody};
use muster_proto::wire::bulk::{BulkRequest, SITE_PEERS_BYTES_MAX, SitePeer};
use muster_proto::wire::{
    Delivered, ExplainReply, Frame, FrameKind, HEADER_BYTES, Header, Hello, LinkStatus, Offer,
    Outcomes, StatusReply, Submit, Watch, WireError,
};
use muster_proto::{Digest, Peer, RelPath, Resources, Role, TaskId};
use proptest::prelude::*;

use crate::counting::bytes_of;
use crate::draw::Draw;
use crate::golden::{decoded, encoded};
use crate::samples::{body, digest, every_outcome, run_result, samples, template};

/// Returns how many bytes decoding may allocate: a fixed multiple of the payload. The worst case is
/// a list of environment variables, where two encoded bytes become two `String` values.
fn allocation_limit(payload: usize) -> usize {
    64 * payload + (64 << 10)
}

/// Checks that decoding stays within its allocation allowance, and that a decoded frame
/// round-trips.
fn check_decoding(kind: FrameKind, payload: &[u8]) {
    let header = Header { bytes: payload.len() as u32, kind };
    let (allocated, frame) = bytes_of(|| Frame::decode(header, payload));
    let allocation_max = allocation_limit(payload.len());
    assert!(
        allocated <= allocation_max,
        "{kind:?}: {allocated} bytes for a payload of {}",
        payload.len()
    );
    if let Ok(frame) = frame {
        assert_eq!(
            decoded(&encoded(&frame)).as_ref(),
            Some(&frame),
            "an accepted frame must round-trip"
        );
    }
}

fn header_bytes(bytes: u32, kind: u16, marker: u16) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = bytes.to_le_bytes();
    let [e, f] = kind.to_le_bytes();
    let [g, h] = marker.to_le_bytes();
    [a, b, c, d, e, f, g, h]
}

/// Encodes and then decodes `frame`, as its receiver would.
fn round_trip(frame: impl Into<Frame>) -> Result<Frame, WireError> {
    let bytes = encoded(&frame.into());
    let (head, payload) = bytes.split_first_chunk().expect("a header");
    Frame::decode(Header::read(*head)?, payload)
}

/// Checks that the receiver refuses `frame` with `WireError::Beyond`, which covers invalid values
/// as well as oversized ones.
fn assert_exceeds_limit(frame: impl Into<Frame>, description: &str) {
    let frame = frame.into();
    let kind = frame.kind() as u16;
    assert_eq!(round_trip(frame), Err(WireError::Beyond { kind }), "{description}");
}

proptest! {
    #![proptest_config(crate::proptest_config_with(100))]

    #[test]
    fn any_header_is_read_or_refused(bytes: [u8; HEADER_BYTES]) {
        if let Ok(header) = Header::read(bytes) {
            prop_assert!(header.bytes as usize <= FRAME_BYTES_MAX);
        }
    }

    #[test]
    fn any_bytes_are_a_frame_or_none(
        kind in prop::sample::select(FrameKind::ALL),
        payload in prop::collection::vec(prop_oneof![any::<u8>(), 0_u8..4, Just(255)], 0..3_000)
    ) {
        check_decoding(kind, &payload);
    }

    #[test]
    fn arbitrary_bytes_decode_safely_as_a_bulk_request(bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0_u8..3], 0..3_000)) {
        let (allocated, request) = bytes_of(|| BulkRequest::decode(&bytes));
        prop_assert!(allocated <= allocation_limit(bytes.len()));
        if let Some(request) = request {
            let again = request.encode();
            prop_assert_eq!(BulkRequest::decode(&again[4..]), Some(request));
        }
    }

    #[test]
    fn arbitrary_bytes_decode_safely_as_site_peers(bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0_u8..3], 0..SITE_PEERS_BYTES_MAX)) {
        let (allocated, peers) = bytes_of(|| SitePeer::decode(&bytes));
        prop_assert!(allocated <= allocation_limit(bytes.len()));
        if let Some(peers) = peers {
            prop_assert_eq!(SitePeer::decode(&SitePeer::encode(&peers)[4..]), Some(peers));
        }
    }

    #[test]
    fn arbitrary_text_parses_safely_as_path_digest_or_argv(text in any::<String>()) {
        if let Ok(path) = RelPath::new(&text) {
            prop_assert_eq!(path.as_str(), &text);
            prop_assert!(path.parts().all(|part| !matches!(part, "" | "." | "..")));
        }
        prop_assert_eq!(text.parse::<Digest>().map(|digest| digest.to_string()).ok(), text.parse::<Digest>().ok().map(|_| text.clone()));
        let bytes = postcard::to_vec(&text).expect("a text serializes");
        if let Ok(words) = postcard::from_bytes::<Argv>(&bytes) {
            let listed: Vec<&str> = words.iter().collect();
            prop_assert_eq!(Argv::new(&listed), Ok(words));
        }
        let path = postcard::from_bytes::<RelPath>(&bytes);
        prop_assert_eq!(path.ok(), RelPath::new(&text).ok());
    }

    #[test]
    fn a_valid_frame_is_read_as_it_was_written(seed: u64) {
        let frame = Draw::new(seed).frame();
        prop_assert_eq!(round_trip(frame.clone()), Ok(frame));
    }

    #[test]
    fn a_damaged_frame_does_no_harm(seed: u64, damage in prop::collection::vec((any::<usize>(), any::<u8>()), 1..8)) {
        let frame = Draw::new(seed).frame();
        let mut payload = encoded(&frame).split_off(HEADER_BYTES);
        for (place, byte) in damage {
            let length = payload.len();
            match byte % 4 {
                _ if length == 0 => payload.push(byte),
                // Insert the varint for 2^63, in case this position holds a length.
                0 => { payload.splice(place % length..=place % length, [0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1]); }
                1 => payload.truncate(place % length),
                _ => payload[place % length] = byte,
            }
        }
        check_decoding(frame.kind(), &payload);
    }
}

#[test]
fn truncated_and_bit_flipped_frames_decode_safely() {
    for frame in FrameKind::ALL.iter().flat_map(|kind| samples(*kind)) {
        let mut header = encoded(&frame);
        let payload = header.split_off(HEADER_BYTES);
        for length in 0..payload.len() {
            let bytes = u32::try_from(length).expect("samples are short");
            let header = Header { bytes, kind: frame.kind() };
            assert!(
                Frame::decode(header, &payload[..length]).is_err(),
                "{frame:?} cut at {length}"
            );
            assert!(
                Frame::decode(header, &payload).is_err(),
                "a payload longer than its header says must be refused"
            );
        }
        // To save time on long samples, flip only every ninth bit. A step of nine still varies the
        // position within the byte.
        let step = if payload.len() > 500 { 9 } else { 1 };
        for bit in (0..payload.len() * 8).step_by(step) {
            let mut corrupted = payload.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            check_decoding(frame.kind(), &corrupted);
        }
    }
}

#[test]
fn bytes_after_a_frame_are_refused() {
    for frame in FrameKind::ALL.iter().flat_map(|kind| samples(*kind)) {
        let mut header = encoded(&frame);
        let mut payload = header.split_off(HEADER_BYTES);
        payload.push(0);
        let bytes = u32::try_from(payload.len()).expect("samples are short");
        let kind = frame.kind();
        let found = Frame::decode(Header { bytes, kind }, &payload);
        assert_eq!(found, Err(WireError::Malformed { kind: kind as u16 }));
    }
    let request = BulkRequest::Get(vec![digest(1)]).encode();
    assert_eq!(BulkRequest::decode(&[&request[4..], &[0]].concat()), None);
}

#[test]
fn invalid_header_is_refused_without_its_payload() {
    let long = u32::try_from(FRAME_BYTES_MAX).expect("the limit fits") + 1;
    assert_eq!(Header::read(header_bytes(long, 1, 1)), Err(WireError::Long { bytes: long }));
    assert_eq!(
        Header::read(header_bytes(u32::MAX, 1, 1)),
        Err(WireError::Long { bytes: u32::MAX })
    );
    assert_eq!(
        Header::read(header_bytes(long - 1, 1, 1)),
        Ok(Header { bytes: long - 1, kind: FrameKind::Hello })
    );
    for (kind, marker) in [
        // Unassigned kinds.
        (0, 1),
        (28, 1),
        (31, 1),
        (81, 1),
        (u16::MAX, 1),
        // Kind 1 (`Hello`) with a wrong marker.
        (1, 0),
        (1, 2),
        (1, u16::MAX),
    ] {
        assert_eq!(Header::read(header_bytes(0, kind, marker)), Err(WireError::Unknown { kind }));
    }
}

#[test]
fn huge_declared_length_is_not_preallocated() {
    // Start every kind of frame with a large varint, which may be read as a list's length. The
    // prefixes are 2^63; 4 000, the number of bytes that follow; and 4 000 after two zero fields.
    let length_prefixes: [&[u8]; 3] = [
        &[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1],
        &[0xa0, 0x1f],
        &[0, 0, 0xa0, 0x1f],
    ];
    for prefix in length_prefixes {
        for filler in [0, 1, 2] {
            let payload = [prefix, &[filler; 4_000]].concat();
            FrameKind::ALL.iter().for_each(|kind| check_decoding(*kind, &payload));
        }
    }
}

#[test]
fn sequences_beyond_their_limit_are_refused() {
    let tasks = |count: usize| (0..count as u64).map(TaskId).collect();
    assert!(round_trip(Delivered { tasks: tasks(BATCH_MAX) }).is_ok());
    assert_exceeds_limit(Delivered { tasks: tasks(BATCH_MAX + 1) }, "a batch too long");
    let ranges = |count: usize| vec![(TaskId(1), TaskId(2)); count];
    assert!(round_trip(Watch { ranges: ranges(RANGES_MAX) }).is_ok());
    assert_exceeds_limit(Watch { ranges: ranges(RANGES_MAX + 1) }, "too many ranges");
    assert_exceeds_limit(
        ExplainReply { lines: vec![Sentence::Text(String::new()); BATCH_MAX + 1] },
        "too many sentences",
    );
    let long_argv = "a\0".repeat(WORDS_BYTES_MAX / 2) + "b";
    let bytes = postcard::to_vec(&long_argv).expect("a text serializes");
    assert!(
        postcard::from_bytes::<Argv>(&bytes).is_err(),
        "an overlong command line must be refused"
    );
}

#[test]
fn invalid_offers_are_refused() {
    let offer = |shapes: Vec<(Resources, u32)>| Offer {
        host: "node07".to_owned(),
        shapes,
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
    };
    let small = Resources::cores(1);
    let large = Resources::cores(2);
    assert!(round_trip(offer(vec![(small, 1), (large, WORKERS_PER_SHAPE_MAX)])).is_ok());
    assert_exceeds_limit(offer(vec![(small, 0)]), "a shape that no worker has");
    assert_exceeds_limit(
        offer(vec![(small, WORKERS_PER_SHAPE_MAX + 1)]),
        "more workers than there can be",
    );
    assert_exceeds_limit(offer(vec![(small, 1), (small, 1)]), "a shape twice");
    assert_exceeds_limit(offer(vec![(large, 1), (small, 1)]), "shapes out of order");
    let many = (1..=SHAPES_MAX as u32 + 1).map(|cores| (Resources::cores(cores), 1));
    assert_exceeds_limit(offer(many.collect()), "too many shapes");
    for host in ["a\nb", "\u{1b}[2J", "a\0", &"h".repeat(256)] {
        assert_exceeds_limit(
            Offer {
                host: host.to_owned(),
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
            },
            host,
        );
    }
}

/// Strings with control characters that could manipulate a terminal or a log.
const CONTROL_STRINGS: [&str; 5] = ["\u{1b}]0;owned\u{7}", "two\nlines", "nul\0", "\r", "\u{9b}2J"];

#[test]
fn texts_that_could_reach_a_terminal_hold_no_control_characters() {
    for hostile in CONTROL_STRINGS {
        let text = || hostile.to_owned();
        assert_exceeds_limit(Hello { oldest: 1, newest: 1, release: text() }, hostile);
        assert_exceeds_limit(ExplainReply { lines: vec![Sentence::Text(text())] }, hostile);
        assert_exceeds_limit(
            StatusReply { notes: vec![Sentence::Text(text())], ..StatusReply::default() },
            hostile,
        );
        assert_exceeds_limit(
            StatusReply { losses: vec![(text(), 1)], ..StatusReply::default() },
            hostile,
        );
        let outcome = Outcome { site: text().into(), ..every_outcome().remove(2) };
        assert_exceeds_limit(Outcomes { outcomes: vec![outcome], open: 0 }, hostile);
    }
    assert_exceeds_limit(
        Hello { oldest: 2, newest: 1, release: String::new() },
        "versions that end before they begin",
    );
}

#[test]
fn names_in_templates_hold_no_control_characters() {
    for hostile in CONTROL_STRINGS {
        let text = || hostile.to_owned();
        let submit = |template| Submit {
            session: 1,
            sequence: 1,
            template: Arc::new(template),
            tasks: Vec::new(),
            ..Submit::default()
        };
        let mut category = template(Algorithm::FirstCome);
        category.category = text();
        assert_exceeds_limit(submit(category), hostile);
        let mut preferred = template(Algorithm::PreferredHosts);
        preferred.policy.preferred = vec![text()];
        assert_exceeds_limit(submit(preferred), hostile);
        let mut variable = template(Algorithm::FirstCome);
        variable.environment = vec![(text(), String::new())];
        assert_exceeds_limit(submit(variable), hostile);
    }
}

#[test]
fn invalid_peer_names_are_refused() {
    let long = "n".repeat(65);
    for hostile in ["", "-rf", ".hidden", "a/b", "a b", "a\nb", "größe", "..", long.as_str()] {
        let link = |site: &str, name: &str| LinkStatus {
            peer: Peer { role: Role::Worker, site: site.to_owned(), name: name.to_owned() },
            is_below: true,
            slots: 0,
            leased: 0,
            sent_bytes: 0,
            received_bytes: 0,
            rtt_us: 0,
        };
        for link in [link(hostile, "w1"), link("campus", hostile)] {
            assert_exceeds_limit(
                StatusReply { links: vec![link], ..StatusReply::default() },
                hostile,
            );
        }
        let mut ran = run_result(Ok(()));
        Arc::make_mut(&mut ran).worker = hostile.to_owned();
        let outcome = |ran| Outcome {
            kind: OutcomeKind::Ran { attempt_no: first_attempt(), ran },
            ..every_outcome().remove(0)
        };
        assert_exceeds_limit(Outcomes { outcomes: vec![outcome(ran)], open: 0 }, hostile);
    }
}

fn first_attempt() -> muster_proto::AttemptNo {
    muster_proto::AttemptNo { epoch: muster_proto::Epoch(1), n: 1 }
}

#[test]
fn oversized_file_lengths_are_refused() {
    for bytes in [FILE_BYTES_MAX + 1, 1 << 63, u64::MAX] {
        let outcomes = |change: &dyn Fn(&mut muster_proto::outcome::RunResult)| {
            let mut ran = run_result(Ok(()));
            change(Arc::make_mut(&mut ran));
            let kind = OutcomeKind::Ran { attempt_no: first_attempt(), ran };
            Outcomes { outcomes: vec![Outcome { kind, ..every_outcome().remove(0) }], open: 0 }
        };
        assert_exceeds_limit(outcomes(&|ran| ran.outputs[0].file.bytes = bytes), "an output");
        assert_exceeds_limit(outcomes(&|ran| ran.stderr.bytes = bytes), "a stream that is a file");
        assert_exceeds_limit(
            outcomes(&|ran| ran.stdout.tail = vec![0; TAIL_BYTES_MAX + 1]),
            "a tail",
        );
        let mut task_template = template(Algorithm::FirstCome);
        task_template.inputs[0].file.bytes = bytes;
        let mut task: TaskBody = body();
        task.inputs[0].file.bytes = bytes;
        let submit = |template, tasks| Submit {
            session: 1,
            sequence: 1,
            template: Arc::new(template),
            tasks,
            ..Submit::default()
        };
        assert_exceeds_limit(submit(task_template, Vec::new()), "an input of the template");
        assert_exceeds_limit(
            submit(template(Algorithm::FirstCome), vec![task]),
            "an input of the task",
        );
    }
}

#[test]
fn template_with_empty_command_is_refused() {
    let mut empty = template(Algorithm::FirstCome);
    empty.command = Command::Exec(Argv::default());
    let submit = Submit {
        session: 1,
        sequence: 1,
        template: Arc::new(empty),
        tasks: Vec::new(),
        ..Submit::default()
    };
    assert_exceeds_limit(submit, "a program without a name");
}
