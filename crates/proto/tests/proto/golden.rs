//! Checks wire encodings against `tests/golden/`, which has one line of hexadecimal for each
//! sample.
//!
//! Golden files are named after the frame's kind. Messages of the file transfer ("bulk") protocol
//! begin with a four-byte length, which `[4..]` skips.
//!
//! `MUSTER_GOLDEN=write` creates missing files, but never changes an existing file.

use std::fs;
use std::path::PathBuf;

use muster_proto::task::Template;
use muster_proto::wire::bulk::{
    ABSENT, BulkRequest, Groups, PROOF_GROUPS_MAX, REQUEST_BYTES_MAX, SitePeer, decode_source_url,
    encode_proof, encode_source_url,
};
use muster_proto::wire::{CloseCode, Frame, FrameKind, HEADER_BYTES, Header, WIRE_VERSION};
use muster_proto::{SourceUrl, tagged};
use muster_testkit::golden::read_hex;

use crate::option_samples::{measured_samples, memory_samples, pool_samples, submit_samples};
use crate::samples::{checkpoint_samples, dependency_samples, digest, in_place_samples, samples};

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

fn file_name(kind: FrameKind) -> String {
    format!("{:03}-{kind:?}.hex", kind as u16)
}

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// The advice for a golden file of frames that differs.
pub const NEW_WIRE_VERSION: &str =
    "a release with other bytes needs a new wire version; `Hello`, tasks and results cannot change";

/// Returns the samples that use the options of tasks and their results.
fn option_samples() -> impl Iterator<Item = Frame> {
    let groups = [
        in_place_samples(),
        checkpoint_samples(),
        dependency_samples(),
        memory_samples(),
        measured_samples(),
        pool_samples(),
        submit_samples(),
    ];
    groups.into_iter().flatten()
}

#[test]
fn every_frame_kind_matches_its_golden_file() {
    for &kind in FrameKind::ALL {
        let mut frames = samples(kind);
        assert!(frames.iter().all(|frame| frame.kind() == kind), "{kind:?}");
        frames.extend(option_samples().filter(|frame| frame.kind() == kind));
        let bytes: Vec<Vec<u8>> = frames.iter().map(encoded).collect();
        golden(&file_name(kind), &bytes, NEW_WIRE_VERSION);
        assert_eq!(Vec::from_iter(bytes.iter().filter_map(|encoding| decoded(encoding))), frames);
    }
}

/// Journals hold templates with the required field `body_needs`, which only a master has ever set.
/// Task keys hash the encoding without that field.
#[test]
fn template_with_a_retired_field_decodes_and_keeps_its_other_bytes() {
    let Frame::Submit(submit) = submit_samples().remove(0) else {
        panic!("the first sample is a submit");
    };
    let stored = read_hex(&golden_dir().join("template-stored.hex"));
    assert!(stored.windows(10).any(|window| window == b"body_needs"));

    let template: Template = tagged::read(&stored).expect("a template");

    assert_eq!(template, *submit.template);
    let mut hashed = Vec::new();
    tagged::append(&template, &mut hashed);
    golden("template-hashed.hex", &[hashed], "stored task keys hash these bytes");
}

#[test]
fn every_golden_file_is_used() {
    let mut expected = Vec::from_iter(FrameKind::ALL.iter().copied().map(file_name));
    let others = [
        "bulk",
        "full-disk",
        "groups",
        "jobs",
        "origins",
        "proofs",
        "reserves",
        "siblings",
        "template-hashed",
        "template-stored",
    ];
    expected.extend(others.map(|name| format!("{name}.hex")));
    expected.sort();
    let entries = fs::read_dir(golden_dir()).expect("the folder").flatten();
    let mut actual: Vec<String> =
        entries.map(|entry| entry.file_name().display().to_string()).collect();
    actual.sort();
    assert_eq!(actual, expected);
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
    golden("bulk.hex", &bytes, NEW_WIRE_VERSION);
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
    golden("siblings.hex", &bytes, NEW_WIRE_VERSION);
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
    golden("origins.hex", &bytes, NEW_WIRE_VERSION);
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
    golden("proofs.hex", &bytes, NEW_WIRE_VERSION);
    assert_eq!(BulkRequest::decode(&bytes[0][4..]), Some(proof(300)));
    let oversized = proof(PROOF_GROUPS_MAX + 1).encode();
    assert_eq!(BulkRequest::decode(&oversized[4..]), None);
}

#[test]
fn wire_constants_keep_their_values() {
    assert_eq!(WIRE_VERSION, 14);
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
