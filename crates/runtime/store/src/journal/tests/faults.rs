//! Journal tests with injected system call failures. Each call is a step. `Plan::Once` fails a
//! single step, and `Plan::From` simulates a crash by failing all later steps too.
//! `fault::with` runs a closure under a plan, and returns its result and the number of steps.

use super::*;

#[test]
fn failed_commit_can_be_retried_without_loss_or_duplicates() {
    for (errno, is_full) in
        [(Errno::NOSPC, true), (Errno::DQUOT, true), (Errno::IO, false), (Errno::ROFS, false)]
    {
        for step in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let mut journal = journal_with_records(dir.path(), &["a", "b"]);
            append_all(
                &mut journal,
                &["c", "a long record that makes the next commit start a segment", "d"],
            );
            journal.append(&[b'e'; 200]);
            let (result, step_count) = fault::with(Plan::Once(step), errno, || journal.commit());
            // Stop once every step of the commit has been made to fail.
            if step >= step_count {
                break;
            }
            let error = result.unwrap_err();
            assert_eq!(matches!(error, JournalError::Full(_)), is_full, "{error}");
            assert_eq!(journal.durable(), Lsn(2), "nothing was acknowledged");
            assert!(journal.batch.len() > 200, "the failed batch stays in memory");
            assert_eq!(journal.append(b"f"), Lsn(7));
            assert_eq!(journal.commit().unwrap(), Lsn(7));
            assert_eq!(journal.append(b"g"), Lsn(8));
            assert_eq!(journal.commit().unwrap(), Lsn(8));
            drop(journal);
            // Each record is returned as "NUMBER PAYLOAD". Record 6 is the 200 bytes of `e`.
            let records = replay_records(dir.path());
            assert_eq!((records.len(), &records[5][..3], &records[7][..]), (8, "6 e", "8 g"));
        }
    }
}

#[test]
fn partial_batch_is_skipped_when_rewritten_in_next_segment() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = Journal::open(dir.path(), Limits::default(), |_, _| {}).unwrap();
    journal.append(b"acknowledged");
    journal.commit().unwrap();
    append_all(&mut journal, &["half", "written", "then whole"]);
    // Fail the commit twice. The first failure leaves half of the batch in the old segment.
    for step in 0..2 {
        fault::with(Plan::Once(step), Errno::IO, || journal.commit()).0.unwrap_err();
    }
    journal.commit().unwrap();
    assert_eq!(
        journal.header.number, 2,
        "segments in which nothing was acknowledged are used again"
    );
    drop(journal);
    assert_eq!(
        replay_records(dir.path()),
        ["1 acknowledged", "2 half", "3 written", "4 then whole"]
    );
}

#[test]
fn repeated_failures_leave_no_files_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(dir.path(), &["a"]);
    journal.append(b"b");
    for _ in 0..50 {
        // Fail each of the first nine system calls of the commit in turn.
        for step in 0..9 {
            fault::with(Plan::Once(step), Errno::NOSPC, || journal.commit()).0.unwrap_err();
        }
    }
    journal.commit().unwrap();
    assert!(
        // The number of files must not grow with the 450 failed commits.
        read_all_files(dir.path()).len() <= 4,
        "{:?}",
        list_files(dir.path())
    );
    drop(journal);
    assert_eq!(replay_records(dir.path()), ["1 a", "2 b"]);
}

#[test]
fn a_crash_at_any_step_loses_nothing_that_was_acknowledged() {
    let texts: Vec<String> =
        (1..=12).map(|n| format!("the record of number {n}, {}", "x".repeat(n * 9))).collect();
    for step in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("made/by/opening");
        let mut acknowledged = 0;
        let (_, step_count) =
            fault::with(Plan::From(step), Errno::IO, || -> Result<(), JournalError> {
                let (mut journal, _) = Journal::open(&path, SMALL_SEGMENTS, |_, _| {})?;
                for pair in texts.chunks(2) {
                    pair.iter().for_each(|text| _ = journal.append(text.as_bytes()));
                    acknowledged = journal.commit()?.0;
                }
                Ok(())
            });
        // Crash again during recovery, which must not lose anything either.
        fault::with(Plan::From(step % 4), Errno::IO, || {
            _ = Journal::open(&path, SMALL_SEGMENTS, |_, _| {})
        });
        let (_, recovery) = open(&path);
        assert!(
            recovery.records >= acknowledged,
            "step {step}: {recovery:?}, acknowledged {acknowledged}"
        );
        let expected: Vec<_> = texts
            .iter()
            .zip(1..=recovery.records)
            .map(|(text, lsn)| format!("{lsn} {text}"))
            .collect();
        assert_eq!(replay_records(&path), expected);
        if step >= step_count {
            assert_eq!(acknowledged, 12);
            break;
        }
    }
}
