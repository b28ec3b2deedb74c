//! Checks wire encodings against `tests/golden/`, which has one line of hexadecimal for each
//! sample.
//!
//! Golden files are named after the frame's kind and schema. Messages of the file transfer ("bulk")
//! protocol begin with a four-byte length, which `[4..]` skips.
//!
//! `MUSTER_GOLDEN=write` creates missing files, but never changes an existing file.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::legacy::{outcome, task};
use muster_proto::outcome::Outcome;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::bulk::{
    ABSENT, BulkRequest, Groups, PROOF_GROUPS_MAX, REQUEST_BYTES_MAX, SitePeer, decode_source_url,
    encode_proof, encode_source_url,
};
use muster_proto::wire::{CloseCode, Frame, FrameKind, HEADER_BYTES, Header, VERSIONS, WireError};
use muster_proto::{SourceUrl, tagged};
use muster_testkit::golden::read_hex;

use crate::later_samples::{
    schema_6_samples, schema_7_samples, schema_8_samples, schema_9_samples,
};
use crate::samples::{digest, samples, schema_2_samples, schema_3_samples, schema_4_samples};

/// Encodes a frame.
pub fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

/// Decodes the bytes of one frame.
pub fn decoded(bytes: &[u8]) -> Option<Frame> {
    let (head, payload) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    Frame::decode(Header::read(*head).ok()?, payload).ok()
}

/// Asserts that `lines` match the golden file `name`. `advice` is printed on a mismatch.
pub fn golden(name: &str, lines: &[Vec<u8>], advice: &str) {
    let hex =
        |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    let actual: String = lines.iter().map(hex).collect();
    let path = golden_dir().join(name);
    if !path.exists() && std::env::var("MUSTER_GOLDEN").is_ok_and(|mode| mode == "write") {
        fs::write(&path, &actual).expect("the golden file is written");
    }
    let expected = fs::read_to_string(&path);
    let expected = expected
        .unwrap_or_else(|_| panic!("tests/golden/{name} is missing; MUSTER_GOLDEN=write makes it"));
    assert_eq!(actual, expected, "the bytes of tests/golden/{name} have changed: {advice}");
}

pub fn file_name(kind: FrameKind, schema: u16) -> String {
    format!("{:03}-{kind:?}.{schema}.hex", kind as u16)
}

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Returns the samples for schemas 2 to 8, each paired with its schema number.
fn earlier_samples() -> impl Iterator<Item = (u16, Frame)> {
    let samples = [
        (2, schema_2_samples()),
        (3, schema_3_samples()),
        (4, schema_4_samples()),
        (6, schema_6_samples()),
        (7, schema_7_samples()),
        (8, schema_8_samples()),
    ];
    samples
        .into_iter()
        .flat_map(|(schema, frames)| frames.into_iter().map(move |frame| (schema, frame)))
}

#[test]
fn every_frame_kind_matches_its_golden_file() {
    let advice = "a released payload is frozen: add a tagged field instead";
    for &kind in FrameKind::ALL {
        let mut frames = samples(kind);
        if kind.has_tagged_fields() {
            frames.extend(schema_9_samples().into_iter().filter(|frame| frame.kind() == kind));
        }
        let bytes: Vec<Vec<u8>> = frames.iter().map(encoded).collect();
        golden(&file_name(kind, usual_schema(kind)), &bytes, advice);
        assert_eq!(Vec::from_iter(bytes.iter().filter_map(|encoding| decoded(encoding))), frames);
    }
}

fn usual_schema(kind: FrameKind) -> u16 {
    if kind.has_tagged_fields() { 9 } else { 1 }
}

/// The journals of earlier releases hold tasks and outcomes in the same form as these frames.
#[test]
fn tasks_and_outcomes_of_earlier_schemas_are_read() {
    for (schema, frame) in stored_samples() {
        let bytes = read_hex(&golden_dir().join(file_name(frame.kind(), schema)));
        let payload = &bytes[HEADER_BYTES..];
        if let Frame::Submit(submit) = &frame {
            let (_, _, template, tasks): (u64, u64, task::Template, Vec<task::TaskBody>) =
                tagged::read(payload).expect("a submit");
            assert_eq!(Arc::<Template>::from(template), submit.template, "schema {schema}");
            assert_eq!(Vec::from_iter(tasks.into_iter().map(TaskBody::from)), submit.tasks);
        } else if let Frame::Outcomes(expected) = &frame {
            let ((mut outcomes, _), rest): ((Vec<outcome::Outcome>, u64), _) =
                tagged::take(payload).expect("outcomes");
            let results = outcomes.iter_mut().filter_map(outcome::Outcome::result_mut);
            outcome::read_measurements(schema, rest, results).expect("measurements");
            let outcomes = Vec::from_iter(outcomes.into_iter().map(Outcome::from));
            assert_eq!(outcomes, expected.outcomes, "schema {schema}");
        }
    }
}

/// Returns those of the earlier samples whose contents are also found in journals.
fn stored_samples() -> impl Iterator<Item = (u16, Frame)> {
    earlier_samples().filter(|(_, frame)| matches!(frame, Frame::Submit(_) | Frame::Outcomes(_)))
}

#[test]
fn unknown_trailing_field_is_skipped_unless_required() {
    let frame = samples(FrameKind::Watch).remove(0);
    let read = |is_required: bool| {
        let mut payload = encoded(&frame).split_off(HEADER_BYTES);
        tagged::append(&vec![("site", is_required, vec![1_u8])], &mut payload);
        let header = Header { bytes: payload.len() as u32, kind: frame.kind(), schema: 9 };
        Frame::decode(header, &payload)
    };
    assert_eq!(read(false).as_ref(), Ok(&frame));
    // Kind 34 is `Watch`.
    let name = "site".to_owned();
    assert_eq!(read(true), Err(WireError::UnknownField { kind: 34, name }));
}

#[test]
fn backlog_appends_free_shapes_after_the_original_payload() {
    use muster_proto::wire::{FreeShape, Startable};

    let Frame::Backlog(mut backlog) = crate::waste_samples::backlog() else {
        panic!("the sample is a backlog");
    };
    let released = encoded(&backlog.clone().into());
    backlog.startable = Some(Startable {
        shapes: vec![FreeShape {
            cores_milli: 2_000,
            memory_bytes: 1 << 33,
            workers: 3,
            ..FreeShape::default()
        }],
        unfit: vec![muster_proto::TemplateId(7)],
    });
    let bytes = encoded(&backlog.clone().into());
    // Skip the eight-byte header, whose length and schema differ.
    assert!(bytes[8..].starts_with(&released[8..]));
    assert_eq!(decoded(&bytes), Some(backlog.into()));
}

#[test]
fn every_golden_file_is_used() {
    let kinds = FrameKind::ALL.iter();
    let mut expected = Vec::from_iter(kinds.map(|kind| file_name(*kind, usual_schema(*kind))));
    expected.push("reserve-fields.12.hex".to_owned());
    expected.extend(stored_samples().map(|(schema, frame)| file_name(frame.kind(), schema)));
    expected.extend(["bulk", "origins", "proofs", "siblings"].map(|name| format!("{name}.2.hex")));
    expected.extend(
        [
            FrameKind::Submit,
            FrameKind::Reports,
            FrameKind::Inventory,
            FrameKind::Pools,
            FrameKind::StatusReply,
            FrameKind::ExplainReply,
            FrameKind::InspectReply,
        ]
        .map(|kind| file_name(kind, 10)),
    );
    expected.extend(["018-Pools-jobs.10.hex", "035-Outcomes-jobs.10.hex"].map(str::to_owned));
    expected.sort();
    let entries = fs::read_dir(golden_dir()).expect("the folder").flatten();
    let mut actual: Vec<String> =
        entries.map(|entry| entry.file_name().display().to_string()).collect();
    actual.sort();
    assert_eq!(actual, expected);
}

#[test]
fn every_sample_round_trips() {
    for (_, frame) in earlier_samples() {
        assert_eq!(decoded(&encoded(&frame)), Some(frame));
    }
    for &kind in FrameKind::ALL {
        for frame in samples(kind) {
            assert_eq!(frame.kind(), kind);
            assert_eq!(decoded(&encoded(&frame)).as_ref(), Some(&frame), "{kind:?}");
        }
    }
}

#[test]
fn bulk_requests_keep_their_encoding() {
    let requests = [
        BulkRequest::Get(vec![digest(1), digest(2)]),
        BulkRequest::Put(vec![digest(3)]),
        BulkRequest::Have(Vec::new()),
        BulkRequest::Parts {
            digest: digest(4),
            groups: vec![Groups { first: 0, count: 300 }, Groups { first: 70_000, count: 1 }],
        },
    ];
    let bytes: Vec<Vec<u8>> = requests.iter().map(BulkRequest::encode).collect();
    golden(
        "bulk.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as bulk.3.hex",
    );
    for (request, bytes) in requests.iter().zip(&bytes) {
        assert_eq!(BulkRequest::decode(&bytes[4..]).as_ref(), Some(request));
    }
}

#[test]
fn site_peer_messages_keep_their_encoding() {
    let request = BulkRequest::SitePeers { digest: digest(5), port: 40_000 };
    let site_peer = |name: &str, address: &str| SitePeer {
        name: name.to_owned(),
        address: address.parse().expect("an address"),
    };
    let peers = [site_peer("w1", "192.0.2.7:40001"), site_peer("w2", "[2001:db8::1]:9")];
    let bytes = vec![request.encode(), SitePeer::encode(&peers), SitePeer::encode(&[])];
    golden(
        "siblings.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as siblings.3.hex",
    );
    assert_eq!(BulkRequest::decode(&bytes[0][4..]), Some(request));
    assert_eq!(SitePeer::decode(&bytes[1][4..]).as_deref(), Some(&peers[..]));
}

#[test]
fn source_url_messages_keep_their_encoding() {
    let origin = SourceUrl::new("https://data.example/genome?v=2").expect("a URL");
    let requests =
        [BulkRequest::SourceUrl(digest(6)), BulkRequest::PutSourceUrl(digest(7), origin.clone())];
    let mut bytes: Vec<Vec<u8>> = requests.iter().map(BulkRequest::encode).collect();
    bytes.extend([encode_source_url(Some(&origin)), encode_source_url(None)]);
    golden(
        "origins.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as origins.3.hex",
    );
    for (request, bytes) in requests.iter().zip(&bytes) {
        assert_eq!(BulkRequest::decode(&bytes[4..]).as_ref(), Some(request));
    }
    assert_eq!(decode_source_url(&bytes[2][4..]), Some(origin));
    assert_eq!(decode_source_url(&bytes[3][4..]), None);
}

#[test]
fn proof_messages_keep_their_encoding() {
    let proof =
        |count| BulkRequest::Proof { digest: digest(8), groups: Groups { first: 70_000, count } };
    let bytes = [proof(300).encode(), encode_proof(&[9; 64]), encode_proof(&[])];
    golden(
        "proofs.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as proofs.3.hex",
    );
    assert_eq!(BulkRequest::decode(&bytes[0][4..]), Some(proof(300)));
    let oversized = proof(PROOF_GROUPS_MAX + 1).encode();
    assert_eq!(BulkRequest::decode(&oversized[4..]), None);
}

#[test]
fn wire_constants_keep_their_values() {
    assert_eq!(VERSIONS, (14, 14));
    assert_eq!((ABSENT, REQUEST_BYTES_MAX), (u64::MAX, 32_784));
    let codes = [
        (CloseCode::Done, 0),
        (CloseCode::WrongRole, 1),
        (CloseCode::Alien, 2),
        (CloseCode::Protocol, 3),
        (CloseCode::Slow, 4),
        (CloseCode::Version, 5),
        (CloseCode::Superseded, 6),
        (CloseCode::Leaving, 7),
        (CloseCode::Full, 8),
        (CloseCode::NameTaken, 9),
        (CloseCode::Revoked, 10),
        (CloseCode::OtherCopy, 11),
    ];
    for (code, number) in codes {
        assert_eq!(code as u32, number, "{code:?}");
    }
}

#[test]
fn push_request_keeps_its_encoding() {
    let bytes = BulkRequest::Push.encode();
    // The length 1 as a little-endian `u32`, then the variant number of `Push`.
    assert_eq!(bytes, [1, 0, 0, 0, 8]);
    assert_eq!(BulkRequest::decode(&bytes[4..]), Some(BulkRequest::Push));
}
