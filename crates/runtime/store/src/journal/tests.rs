//! Basic journal tests and shared helpers. `tests/damage.rs` corrupts bytes on disk,
//! `tests/faults.rs` makes system calls fail, and `tests/compaction.rs` covers compaction.

use std::path::Path;

use rustix::io::Errno;

use super::*;
use crate::disk::fault::{self, Plan};

mod compaction;
mod damage;
mod faults;

#[test]
fn only_committed_records_are_replayed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, recovery) = open(dir.path());
    assert_eq!(recovery, Recovery { records: 0, last: Lsn(0), torn: None });
    assert_eq!(
        [journal.append(b"one"), journal.append(b""), journal.append(b"three")],
        [Lsn(1), Lsn(2), Lsn(3)]
    );
    assert_eq!(journal.durable(), Lsn(0), "appending is not yet durable");
    assert_eq!(journal.commit().unwrap(), Lsn(3));
    assert_eq!(journal.commit().unwrap(), Lsn(3), "an empty commit changes nothing");
    journal.append(b"never committed");
    drop(journal);

    assert_eq!(replay_records(dir.path()), ["1 one", "2 ", "3 three"]);
    let (mut journal, recovery) = open(dir.path());
    assert_eq!(recovery, Recovery { records: 3, last: Lsn(3), torn: None });
    assert_eq!(journal.append(b"four"), Lsn(4), "numbering continues after reopening");
    journal.commit().unwrap();
    let bytes = journal.live_bytes();
    drop(journal);
    assert_eq!(replay_records(dir.path()).len(), 4);
    assert_eq!(open(dir.path()).0.live_bytes(), bytes);
}

#[test]
fn a_batch_of_any_size_costs_one_write_and_one_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = Journal::open(dir.path(), Limits::default(), |_, _| {}).unwrap();
    for size in [1, 1_000] {
        let (_, call_count) = fault::with(NO_FAULTS, Errno::IO, || {
            append_all(&mut journal, &vec!["a record"; size]);
            journal.commit().unwrap()
        });
        assert_eq!(call_count, 2);
    }
    drop(journal);
    assert_eq!(verify(dir.path()).unwrap().records, 1_001);
}

#[test]
fn records_span_segments_and_batch_may_exceed_segment_size() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    for n in 0..20 {
        journal.append(format!("record {n}").as_bytes());
        journal.commit().unwrap();
    }
    append_all(&mut journal, &["of one long batch"; 20]);
    journal.commit().unwrap();
    assert!(journal.header.number > 4, "{:?}", journal.header);
    drop(journal);
    let report = verify(dir.path()).unwrap();
    assert_eq!((report.records, report.last, report.torn), (40, Lsn(40), None));
    assert_eq!(replay_records(dir.path()).len(), 40);
    assert_eq!(replay_records(dir.path())[19], "20 record 19");
}

#[test]
fn lock_excludes_second_writer_but_not_readers() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &["a"]);
    let error = Journal::open(dir.path(), SMALL_SEGMENTS, |_, _| {}).unwrap_err();
    assert!(
        matches!(&error, JournalError::Locked { by: Some(by), .. } if by.pid == std::process::id()),
        "{error}"
    );
    assert_eq!(verify(dir.path()).unwrap().records, 1);
    let exported: Vec<_> = read(dir.path()).unwrap().map(Result::unwrap).collect();
    assert_eq!(exported, [(Lsn(1), b"a".to_vec())]);
    journal.append(b"b");
    journal.commit().unwrap();
}

#[test]
fn record_of_maximum_length_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = open(dir.path());
    let longest = vec![b'x'; RECORD_BYTES_MAX as usize];
    journal.append(&longest);
    journal.commit().unwrap();
    drop(journal);
    let mut lengths = Vec::new();
    Journal::open(dir.path(), SMALL_SEGMENTS, |_, payload| lengths.push(payload.len())).unwrap();
    assert_eq!(lengths, [longest.len()]);
}

#[test]
fn unrelated_files_are_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let notes = dir.path().join("notes.tmp");
    std::fs::write(&notes, "mine").unwrap();
    drop(journal_with_records(dir.path(), &["a"]));
    open(dir.path());
    assert_eq!(std::fs::read(&notes).unwrap(), b"mine");
}

/// Limits under which a few records fill a segment.
const SMALL_SEGMENTS: Limits = Limits { segment_bytes: 256 };
/// A fault plan in which nothing fails; it only counts calls.
const NO_FAULTS: Plan = Plan::Once(u32::MAX);

fn open(dir: &Path) -> (Journal, Recovery) {
    Journal::open(dir, SMALL_SEGMENTS, |_, _| {}).unwrap()
}

/// Creates a journal with one commit per record.
fn journal_with_records(dir: &Path, records: &[&str]) -> Journal {
    let (mut journal, _) = open(dir);
    for record in records {
        journal.append(record.as_bytes());
        journal.commit().unwrap();
    }
    journal
}

fn append_all(journal: &mut Journal, records: &[&str]) {
    for record in records {
        journal.append(record.as_bytes());
    }
}

/// Opens the journal and returns its records as `"lsn payload"`. Also checks that `read` returns
/// the same records.
fn replay_records(dir: &Path) -> Vec<String> {
    let describe =
        |lsn: Lsn, payload: &[u8]| format!("{} {}", lsn.0, String::from_utf8_lossy(payload));
    let exported: Vec<_> = read(dir)
        .unwrap()
        .map(|record| record.unwrap())
        .map(|(lsn, payload)| describe(lsn, &payload))
        .collect();
    let mut records = Vec::new();
    Journal::open(dir, SMALL_SEGMENTS, |lsn, payload| records.push(describe(lsn, payload)))
        .unwrap();
    assert_eq!(records, exported);
    records
}

fn last_segment(dir: &Path) -> std::path::PathBuf {
    let names = list_files(dir).unwrap().into_iter().rev();
    names
        .filter(|(_, name)| matches!(name, FileName::Segment(..)))
        .map(|(path, _)| path)
        .next()
        .unwrap()
}

/// Returns every file of the directory except the lock, with its contents.
fn read_all_files(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let files = list_files(dir)
        .unwrap()
        .into_iter()
        .filter(|(path, _)| !path.ends_with(crate::lock::LOCK_FILE));
    files.map(|(path, _)| (path.clone(), std::fs::read(path).unwrap())).collect()
}

fn copy_journal(source: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (path, bytes) in read_all_files(source) {
        std::fs::write(dir.path().join(path.file_name().unwrap()), bytes).unwrap();
    }
    dir
}
