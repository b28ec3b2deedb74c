//! Sample frames for writing outputs to a site's storage, and a test of their destination type,
//! `DataPlace`. For example, `nd:results/x` is the path `x` in the storage `results` at site `nd`.

use muster_proto::task::{DataPlace, FileRef};
use muster_proto::wire::{
    DataPaths, DataWritten, FileVersion, FileWrite, Frame, StorageCheck, StorageKind, WriteData,
    WriteFailure,
};
use muster_proto::{Digest, Epoch, MasterId, TaskId};

#[test]
fn data_place_must_be_inside_a_storage() {
    assert_eq!(sample_destination().to_string(), "nd:results/run 1/a=b:c");
    for text in [
        "nd:results",
        "nd:/etc/x",
        "nd:results/../x",
        "nd:../x",
        "results/x",
        ":a/b",
        "https://a/b",
    ] {
        assert_eq!(DataPlace::parse(text), None, "{text}");
    }
}

pub fn write_data() -> Vec<Frame> {
    let version = FileVersion {
        file: FileRef { digest: DIGEST, bytes: 5_000_000 },
        master: MasterId(7),
        task: TaskId(3),
        last_task: TaskId(200),
        order: (Epoch(2), 9),
    };
    let write = FileWrite {
        version,
        mode: 0o640,
        directory_mode: 0o750,
        sender_has_file: true,
        bucket: Some(DIGEST),
    };
    let frame = |write, check| {
        WriteData {
            ask: 1,
            master: MasterId(7),
            person: Some("guest".to_owned()),
            place: sample_destination(),
            write,
            check,
        }
        .into()
    };
    vec![
        frame(None, None),
        frame(Some(Box::new(write)), None),
        frame(None, Some(StorageCheck::Access)),
        frame(None, Some(StorageCheck::HasOutput(version.file))),
    ]
}

pub fn data_written() -> Vec<Frame> {
    let results = [
        Ok(StorageKind::Directory),
        Ok(StorageKind::Bucket(DIGEST)),
        Err(WriteFailure::WrittenBy(TaskId(3))),
        Err(WriteFailure::CacheFull),
    ];
    results.map(|result| DataWritten { ask: 1, result }.into()).into()
}

pub fn data_paths() -> Vec<Frame> {
    vec![DataPaths { master: MasterId(7), files: vec![(DIGEST, sample_destination().path)] }.into()]
}

fn sample_destination() -> DataPlace {
    DataPlace::parse("nd:results/run 1/a=b:c").expect("a place")
}

const DIGEST: Digest = Digest([5; 32]);
