//! Tests for journal compaction, which replaces the journal's records. `rewrite` does this in one
//! call, while `begin_compaction` and `finish_compaction` allow appends in between. After a failure
//! at any system call (step), the journal must hold either all old records or all new ones.
//!
//! `Plan::Once` fails one step, and `Plan::From` simulates a crash by failing all later steps too.
//! `replay_records` returns each record as its number (`Lsn`) and payload, for example "5 x".

use super::super::format::segment_path;
use super::*;

#[test]
fn rewrite_replaces_records_and_continues_numbering() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &["old one", "old two", "old three"]);
    journal.append(b"pending, committed first");
    // Four numbers are used, so the new records get 5 and 6. `rewrite` returns the last number.
    assert_eq!(journal.rewrite(to_payloads(&["x", "y"])).unwrap(), Lsn(6));
    assert_eq!(journal.durable(), Lsn(6));
    journal.append(b"z");
    journal.commit().unwrap();
    drop(journal);
    assert_eq!(replay_records(dir.path()), ["5 x", "6 y", "7 z"]);
    // Only the manifest and one new segment file remain.
    assert_eq!(
        read_all_files(dir.path()).len(),
        2,
        "the old segments are gone: {:?}",
        list_files(dir.path())
    );
}

#[test]
fn a_journal_may_become_empty_or_fill_many_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &["a", "b"]);
    assert_eq!(journal.rewrite(to_payloads(&[])).unwrap(), Lsn(2));
    assert_eq!(journal.live_bytes(), 0);
    drop(journal);
    assert_eq!(replay_records(dir.path()), [""; 0]);
    let (mut journal, recovery) = open(dir.path());
    assert_eq!(recovery.last, Lsn(2), "numbers are not used again");
    let many = vec!["a record that takes its share of a segment"; 30];
    assert_eq!(journal.rewrite(to_payloads(&many)).unwrap(), Lsn(32));
    let bytes = journal.live_bytes();
    drop(journal);
    let report = verify(dir.path()).unwrap();
    assert_eq!((report.records, report.bytes), (30, bytes));
    assert!(report.segments >= 8, "{report:?}");
}

#[test]
fn a_crash_at_any_step_leaves_the_old_records_or_the_new() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &OLD);
    let (_, step_count) =
        fault::with(NO_FAULTS, Errno::IO, || journal.rewrite(to_payloads(&NEW)).unwrap());
    // How often the old and the new records survived. Both cases must occur.
    let mut old_and_new_counts = [0; 2];
    for step in 0..=step_count {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = journal_with_records(dir.path(), &OLD);
        let (result, _) =
            fault::with(Plan::From(step), Errno::IO, || journal.rewrite(to_payloads(&NEW)));
        drop(journal);
        assert_eq!(
            result.is_err(),
            step + CLEANUP_STEPS < step_count,
            "only the removal of leftovers may fail unnoticed"
        );
        let records = replay_records(dir.path());
        if records == with_numbers(&NEW, 5) {
            old_and_new_counts[1] += 1;
        } else {
            old_and_new_counts[0] += usize::from(records == with_numbers(&OLD, 1));
        }
        assert_eq!(
            old_and_new_counts[0] + old_and_new_counts[1],
            step as usize + 1,
            "step {step}: {records:?}"
        );
        let (mut journal, _) = open(dir.path());
        journal.append(b"life goes on");
        journal.commit().unwrap();
        drop(journal);
        assert_eq!(replay_records(dir.path()).len(), records.len() + 1);
    }
    assert!(old_and_new_counts[0] > 5 && old_and_new_counts[1] > 1, "{old_and_new_counts:?}");
}

#[test]
fn journal_stays_usable_after_failed_rewrite() {
    for step in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = journal_with_records(dir.path(), &OLD);
        let (result, step_count) =
            fault::with(Plan::Once(step), Errno::NOSPC, || journal.rewrite(to_payloads(&NEW)));
        if step >= step_count {
            break;
        }
        journal.append(b"after the failure");
        let last = journal.commit().unwrap();
        let old = || [with_numbers(&OLD, 1), with_numbers(&["after the failure"], last.0)].concat();
        let new = || [with_numbers(&NEW, 5), with_numbers(&["after the failure"], last.0)].concat();
        let copy = copy_journal(dir.path());
        let records = replay_records(copy.path());
        assert!(
            records == new() || (result.is_err() && records == old()),
            "step {step}: {records:?}"
        );
        assert_eq!(journal.rewrite(to_payloads(&["again"])).unwrap().0, last.0 + 1);
        drop(journal);
        assert_eq!(replay_records(dir.path()), [format!("{} again", last.0 + 1)]);
    }
}

#[test]
fn records_that_are_appended_during_a_compaction_keep_their_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &OLD);
    let compaction = journal.begin_compaction().unwrap();
    append_all(&mut journal, &["five", "six"]);
    journal.commit().unwrap();
    journal.append(b"seven");
    let mut read_records = Vec::new();
    let collect_record =
        |record: &[u8]| read_records.push(String::from_utf8_lossy(record).into_owned());
    compaction.read(collect_record).unwrap();
    assert_eq!(read_records, OLD, "the compaction reads no later records");
    let compacted = compaction.write(to_payloads(&["all four"]).collect());
    journal.finish_compaction(compacted).unwrap();
    journal.append(b"eight");
    journal.commit().unwrap();
    let bytes = journal.live_bytes();
    drop(journal);
    assert_eq!(replay_records(dir.path()), ["4 all four", "5 five", "6 six", "7 seven", "8 eight"]);
    assert_eq!(verify(dir.path()).unwrap().bytes, bytes);
}

#[test]
fn a_compaction_in_the_background_that_fails_at_any_step_loses_nothing() {
    let concurrent_records = ["meanwhile"];
    for plan in [Plan::Once, Plan::From] {
        // How often the old and the new records survived. Both cases must occur.
        let mut old_and_new_counts = [0; 2];
        for step in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let mut journal = journal_with_records(dir.path(), &OLD);
            let compaction = journal.begin_compaction().unwrap();
            append_all(&mut journal, &concurrent_records);
            journal.commit().unwrap();
            let (result, step_count) = fault::with(plan(step), Errno::NOSPC, || {
                let compacted = compaction.write(to_payloads(&NEW).collect());
                journal.finish_compaction(compacted)
            });
            if step >= step_count {
                break;
            }
            let old = [with_numbers(&OLD, 1), with_numbers(&concurrent_records, 5)].concat();
            // The three new records get the numbers 2 to 4, so that "meanwhile" stays number 5.
            let new = [with_numbers(&NEW, 2), with_numbers(&concurrent_records, 5)].concat();
            let records = replay_records(copy_journal(dir.path()).path());
            assert!(
                records == new || (result.is_err() && records == old),
                "step {step}: {records:?}"
            );
            old_and_new_counts[usize::from(records == new)] += 1;
            journal.append(b"afterwards");
            journal.commit().unwrap();
            drop(journal);
            assert_eq!(replay_records(dir.path()).last().unwrap(), "6 afterwards");
        }
        assert!(old_and_new_counts[0] > 5 && old_and_new_counts[1] > 0, "{old_and_new_counts:?}");
    }
}

#[test]
fn open_removes_stale_segments_and_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &OLD);
    journal.rewrite(to_payloads(&NEW)).unwrap();
    drop(journal);
    let files_before = read_all_files(dir.path());
    // Each rewrite starts a new generation of segment files, here generation 2. Add stray segments
    // from an older and a newer generation, and a segment beyond the end of generation 2.
    for (generation, number) in [(1, 1), (1, 7), (3, 1), (2, 99)] {
        std::fs::write(segment_path(dir.path(), generation, number), "left over").unwrap();
    }
    std::fs::write(dir.path().join("manifest.tmp"), "half").unwrap();
    assert_eq!(replay_records(dir.path()), with_numbers(&NEW, 5));
    assert_eq!(files_before, read_all_files(dir.path()));
}

#[test]
fn truncated_compacted_journal_is_reported_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &OLD);
    journal.rewrite(to_payloads(&["x", "y"])).unwrap();
    drop(journal);
    let file = last_segment(dir.path());
    let segment = std::fs::read(&file).unwrap();
    // Cut at every position within the two records, which take 25 bytes each.
    for kept_bytes in FILE_HEADER_BYTES..FILE_HEADER_BYTES + 50 {
        std::fs::write(&file, &segment[..kept_bytes]).unwrap();
        let error = verify(dir.path()).unwrap_err();
        assert!(
            matches!(error, JournalError::Gap { .. } | JournalError::Corrupt { .. }),
            "{error}"
        );
    }
}

const OLD: [&str; 4] = ["old one", "old two", "old three", "old four"];
const NEW: [&str; 3] = [
    "new one, long enough that",
    "the new generation is made of",
    "more than a single segment, when full",
];
/// The number of final system calls that only remove old segments. Their failure does not fail the
/// compaction.
const CLEANUP_STEPS: u32 = 1;

fn to_payloads(records: &[&str]) -> impl Iterator<Item = Vec<u8>> {
    records.iter().map(|record| record.as_bytes().to_vec())
}

/// Formats records as `replay_records` does, numbering them from `first`.
fn with_numbers(records: &[&str], first: u64) -> Vec<String> {
    (first..).zip(records).map(|(lsn, record)| format!("{lsn} {record}")).collect()
}
