//! The bytes of everything that crosses a wire are frozen in `tests/golden/`, a line of hexadecimal digits for each
//! sample. A file that is missing is written when `MUSTER_GOLDEN=write` is set; one that is there is never changed.

use std::fs;
use std::path::PathBuf;

use muster_proto::SourceUrl;
use muster_proto::wire::bulk::{
    ABSENT, Groups, PROOF_GROUPS_MAX, REQUEST_BYTES_MAX, Request, SitePeer, decode_source_url,
    encode_proof, encode_source_url,
};
use muster_proto::wire::{CloseCode, Frame, FrameKind, HEADER_BYTES, Header, VERSIONS};

use crate::later_samples::{eighth_samples, ninth_samples, seventh_samples, sixth_samples};
use crate::samples::{digest, fourth_samples, samples, second_samples, third_samples};

/// A sample's bytes, as they cross the wire.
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

fn golden(name: &str, lines: &[Vec<u8>], advice: &str) {
    let hex = |bytes: &Vec<u8>| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
            + "\n"
    };
    let found: String = lines.iter().map(hex).collect();
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if !path.exists() && std::env::var("MUSTER_GOLDEN").is_ok_and(|wish| wish == "write") {
        fs::write(&path, &found).expect("the golden file is written");
    }
    let wanted = fs::read_to_string(&path);
    let wanted = wanted
        .unwrap_or_else(|_| panic!("tests/golden/{name} is missing; MUSTER_GOLDEN=write makes it"));
    assert_eq!(
        found, wanted,
        "the bytes of tests/golden/{name} have changed: {advice}"
    );
}

#[test]
fn every_kind_of_frame_has_the_bytes_it_had() {
    for &kind in FrameKind::ALL {
        let bytes: Vec<Vec<u8>> = samples(kind).iter().map(encoded).collect();
        let number = kind as u16;
        let name = format!("{number:03}-{kind:?}.1.hex");
        let advice = format!(
            "a released payload is frozen. Give {kind:?} schema 2 beside schema 1, raise the newest of wire::VERSIONS, \
             and commit the new bytes as {number:03}-{kind:?}.2.hex"
        );
        golden(&name, &bytes, &advice);
    }
}

#[test]
fn later_schemas_have_the_bytes_they_had() {
    for (schema, samples) in [
        (2, second_samples()),
        (3, third_samples()),
        (4, fourth_samples()),
        (6, sixth_samples()),
        (7, seventh_samples()),
        (8, eighth_samples()),
        (9, ninth_samples()),
    ] {
        for frame in samples {
            let (kind, bytes) = (frame.kind(), encoded(&frame));
            let number = kind as u16;
            assert_eq!(bytes[6], schema, "the schema of {kind:?}");
            assert_eq!(decoded(&bytes).as_ref(), Some(&frame));
            let advice = "a released payload is frozen: new variants get the next schema";
            golden(
                &format!("{number:03}-{kind:?}.{schema}.hex"),
                &[bytes],
                advice,
            );
        }
    }
}

#[test]
fn a_peer_of_an_earlier_version_gets_its_schema() {
    let frames = second_samples().into_iter().chain(third_samples());
    let frames = frames.chain(fourth_samples()).chain(sixth_samples());
    for frame in frames
        .chain(seventh_samples())
        .chain(eighth_samples())
        .chain(ninth_samples())
    {
        let schema = encoded(&frame)[6].into();
        for version in 1..=VERSIONS.1 {
            let old = frame.for_version(version);
            let bytes = encoded(&old);
            assert!(u16::from(bytes[6]) <= version, "{old:?}");
            assert_eq!(decoded(&bytes).as_ref(), Some(&*old));
            assert_eq!(*old == frame, version >= schema, "{old:?}");
        }
    }
    for &kind in FrameKind::ALL {
        let is_new = matches!(
            kind,
            FrameKind::Stop
                | FrameKind::StopTasks
                | FrameKind::CancelWaiting
                | FrameKind::Drains
                | FrameKind::TimeLeft
                | FrameKind::PoolCapacity
                | FrameKind::MasterProcess
                | FrameKind::FindData
                | FrameKind::Recall
                | FrameKind::Pools
                | FrameKind::CopyStarted
        );
        for frame in samples(kind) {
            assert_eq!(*frame.for_version(1) != frame, is_new, "{kind:?}");
        }
    }
}

#[test]
fn a_child_of_version_5_gets_no_recall() {
    let recall = &samples(FrameKind::Recall)[0];
    assert_eq!(recall.for_version(5).kind(), FrameKind::Cancel);
    assert_eq!(&*recall.for_version(6), recall);
}

#[test]
fn a_master_that_knows_how_to_cancel_waiting_tasks_is_not_told_to_stop_running_ones() {
    let cancel = &samples(FrameKind::CancelWaiting)[0];
    assert_eq!(cancel.for_version(2).kind(), FrameKind::StopTasks);
    assert_eq!(&*cancel.for_version(3), cancel);
}

#[test]
fn no_golden_file_is_without_its_kind() {
    let kinds = FrameKind::ALL
        .iter()
        .map(|kind| format!("{:03}-{kind:?}.1.hex", *kind as u16));
    let others = [
        "040-StatusReply.8.hex",
        "033-Submitted.9.hex",
        "bulk.2.hex",
        "origins.2.hex",
        "proofs.2.hex",
        "siblings.2.hex",
    ]
    .map(str::to_owned);
    let second = second_samples().into_iter().map(|frame| frame.kind());
    let second = second.map(|kind| format!("{:03}-{kind:?}.2.hex", kind as u16));
    let third = third_samples().into_iter().map(|frame| frame.kind());
    let third = third.map(|kind| format!("{:03}-{kind:?}.3.hex", kind as u16));
    let fourth = fourth_samples().into_iter().map(|frame| frame.kind());
    let fourth = fourth.map(|kind| format!("{:03}-{kind:?}.4.hex", kind as u16));
    let sixth = sixth_samples().into_iter().map(|frame| frame.kind());
    let sixth = sixth.map(|kind| format!("{:03}-{kind:?}.6.hex", kind as u16));
    let seventh = seventh_samples().into_iter().map(|frame| frame.kind());
    let seventh = seventh.map(|kind| format!("{:03}-{kind:?}.7.hex", kind as u16));
    let later = second.chain(third).chain(fourth);
    let later = later.chain(sixth).chain(seventh);
    let mut known: Vec<String> = kinds.chain(later).chain(others).collect();
    known.sort();
    let folder = fs::read_dir(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden"))
        .expect("the folder");
    let mut found: Vec<String> = folder
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .into_string()
                .expect("a name")
        })
        .collect();
    found.sort();
    assert_eq!(found, known);
}

#[test]
fn every_sample_is_read_as_it_was_written() {
    for &kind in FrameKind::ALL {
        for frame in samples(kind) {
            assert_eq!(frame.kind(), kind);
            assert_eq!(decoded(&encoded(&frame)).as_ref(), Some(&frame), "{kind:?}");
        }
    }
}

#[test]
fn requests_of_bulk_streams_have_the_bytes_they_had() {
    let requests = [
        Request::Get(vec![digest(1), digest(2)]),
        Request::Put(vec![digest(3)]),
        Request::Have(Vec::new()),
        Request::Parts {
            digest: digest(4),
            groups: vec![
                Groups {
                    first: 0,
                    count: 300,
                },
                Groups {
                    first: 70_000,
                    count: 1,
                },
            ],
        },
    ];
    let bytes: Vec<Vec<u8>> = requests.iter().map(Request::encode).collect();
    golden(
        "bulk.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as bulk.3.hex",
    );
    for (request, bytes) in requests.iter().zip(&bytes) {
        assert_eq!(Request::decode(&bytes[4..]).as_ref(), Some(request));
    }
}

#[test]
fn siblings_are_asked_for_and_named_in_the_bytes_they_were() {
    let request = Request::SitePeers {
        digest: digest(5),
        port: 40_000,
    };
    let sibling = |name: &str, address: &str| SitePeer {
        name: name.to_owned(),
        address: address.parse().expect("an address"),
    };
    let peers = [
        sibling("w1", "192.0.2.7:40001"),
        sibling("w2", "[2001:db8::1]:9"),
    ];
    let bytes = vec![
        request.encode(),
        SitePeer::encode(&peers),
        SitePeer::encode(&[]),
    ];
    golden(
        "siblings.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as siblings.3.hex",
    );
    assert_eq!(Request::decode(&bytes[0][4..]), Some(request));
    assert_eq!(
        SitePeer::decode(&bytes[1][4..]).as_deref(),
        Some(&peers[..])
    );
}

#[test]
fn origins_are_told_and_asked_for_in_the_bytes_they_were() {
    let origin = SourceUrl::new("https://data.example/genome?v=2").expect("a URL");
    let requests = [
        Request::SourceUrl(digest(6)),
        Request::PutSourceUrl(digest(7), origin.clone()),
    ];
    let mut bytes: Vec<Vec<u8>> = requests.iter().map(Request::encode).collect();
    bytes.extend([encode_source_url(Some(&origin)), encode_source_url(None)]);
    golden(
        "origins.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as origins.3.hex",
    );
    for (request, bytes) in requests.iter().zip(&bytes) {
        assert_eq!(Request::decode(&bytes[4..]).as_ref(), Some(request));
    }
    assert_eq!(decode_source_url(&bytes[2][4..]), Some(origin));
    assert_eq!(decode_source_url(&bytes[3][4..]), None);
}

#[test]
fn proofs_are_asked_for_in_the_bytes_they_were() {
    let proof = |count| Request::Proof {
        digest: digest(8),
        groups: Groups {
            first: 70_000,
            count,
        },
    };
    let bytes = [
        proof(300).encode(),
        encode_proof(&[9; 64]),
        encode_proof(&[]),
    ];
    golden(
        "proofs.2.hex",
        &bytes,
        "raise the number in the ALPN name `muster-bulk/2` and commit the new bytes as proofs.3.hex",
    );
    assert_eq!(Request::decode(&bytes[0][4..]), Some(proof(300)));
    let greedy = proof(PROOF_GROUPS_MAX + 1).encode();
    assert_eq!(Request::decode(&greedy[4..]), None);
}

#[test]
fn numbers_that_are_contracts_stay() {
    assert_eq!(VERSIONS, (1, 9));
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
