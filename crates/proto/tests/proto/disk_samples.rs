//! Tests the encoding of the frames that report full disks.

use muster_proto::outcome::{AttemptEnd, AttemptReport, Failure};
use muster_proto::wire::{Frame, Inventory, Reports};
use muster_proto::{MasterId, TaskId};

use crate::golden::{NEW_WIRE_VERSION, decoded, encoded, golden};
use crate::samples::{attempt_no, digest, run_result};

/// Builds a frame that reports two failed attempts and one lost attempt.
fn reports(lost_attempt: AttemptEnd, failures: [Failure; 2]) -> Frame {
    let ends = failures.map(|failure| AttemptEnd::Ran(run_result(Err(failure))));
    let report = |end| AttemptReport { task: TaskId(300), attempt_no: attempt_no(1), end };
    Frame::from(Reports {
        master: MasterId::default(),
        reports: ends.into_iter().chain([lost_attempt]).map(report).collect(),
    })
}

fn disk_full_reports() -> Frame {
    reports(AttemptEnd::TooLarge(1 << 40), [Failure::NoRoom(1 << 40), Failure::DirectoryFull])
}

#[test]
fn disk_full_frames_match_golden_files() {
    let inventory = Frame::from(Inventory {
        held: Vec::new(),
        last: true,
        settled: true,
        retained: vec![(MasterId::default(), digest(7))],
        ..Default::default()
    });
    let frames = [disk_full_reports(), inventory];
    let bytes = frames.each_ref().map(encoded);
    golden("full-disk.hex", &bytes, NEW_WIRE_VERSION);
    assert_eq!(bytes.map(|bytes| decoded(&bytes)), frames.map(Some));
}
