//! Tests that corrupt a journal on disk. Damage that a crash can cause (a torn tail) is truncated
//! and reported. Any other damage makes opening fail, and leaves the files unchanged.
//!
//! One commit writes a batch of frames, so a crash can tear only the last batch.

use std::fs;
use std::os::unix::fs::FileExt;

use super::super::format::{FRAME_HEADER_BYTES, FileKind, Frame, segment_path};
use super::*;

#[test]
fn torn_last_frame_is_truncated_and_reported() {
    let source = tempfile::tempdir().unwrap();
    drop(journal_with_records(source.path(), &["first", "second", "the last one"]));
    let segment = read_trimmed(&last_segment(source.path()));
    let frame_bytes = FRAME_HEADER_BYTES + "the last one".len();
    let last_frame_at = segment.len() - frame_bytes;
    for kept_bytes in 0..frame_bytes {
        for trailing_zeros in [0, 1, 5_000] {
            let dir = copy_journal(source.path());
            let file = last_segment(dir.path());
            fs::write(
                &file,
                [&segment[..last_frame_at + kept_bytes], &vec![0; trailing_zeros]].concat(),
            )
            .unwrap();
            let torn = (kept_bytes > 0).then(|| Torn {
                file: file.clone(),
                at: last_frame_at as u64,
                bytes: length_without_trailing_zeros(&segment, last_frame_at, kept_bytes),
            });
            assert_eq!(verify(dir.path()).unwrap().torn, torn, "{kept_bytes} bytes kept");
            let (mut journal, recovery) = open(dir.path());
            assert_eq!(recovery, Recovery { records: 2, last: Lsn(2), torn });
            journal.append(b"after the crash");
            journal.commit().unwrap();
            drop(journal);
            assert_eq!(replay_records(dir.path()), ["1 first", "2 second", "3 after the crash"]);
        }
    }
}

#[test]
fn flipped_byte_fails_open_unless_in_last_frame() {
    let source = tempfile::tempdir().unwrap();
    let mut journal = journal_with_records(
        source.path(),
        &["one", "two", "three, which is so long that segments follow"],
    );
    append_all(
        &mut journal,
        &["four is long enough too, so that there are three", "five of a batch", "six of it"],
    );
    journal.commit().unwrap();
    drop(journal);
    assert!(verify(source.path()).unwrap().segments >= 2);
    let all_records = replay_records(source.path());
    let last = last_segment(source.path());
    let files = read_all_files(source.path());
    for (file, bytes) in &files {
        let used_bytes = read_trimmed(file).len();
        let last_frame_at = if *file == last {
            used_bytes - FRAME_HEADER_BYTES - "six of it".len()
        } else {
            usize::MAX
        };
        for at in 0..(used_bytes + 8).min(bytes.len()) {
            for flip in [0x01, 0x80, 0xff] {
                let mut damaged = bytes.clone();
                damaged[at] ^= flip;
                fs::write(file, &damaged).unwrap();
                let context = format!("{} byte {at} flip {flip:x}", file.display());
                if at >= used_bytes && *file != last {
                    assert_eq!(
                        verify(source.path()).unwrap().records,
                        6,
                        "{context}: damage in unused space is harmless"
                    );
                } else if at < last_frame_at {
                    let error = expect_open_error(source.path());
                    assert!(
                        !matches!(error, JournalError::Disk(_) | JournalError::Missing { .. }),
                        "{context}"
                    );
                } else {
                    // The flip hit the last of the six records, or the unused space after it.
                    let intact_count = if at < used_bytes { 5 } else { 6 };
                    let copy = copy_journal(source.path());
                    let (_, recovery) = open(copy.path());
                    assert_eq!(recovery.records, intact_count, "{context}");
                    assert!(recovery.torn.is_some(), "{context}");
                    assert_eq!(replay_records(copy.path()), all_records[..intact_count as usize]);
                }
            }
        }
        fs::write(file, bytes).unwrap();
    }
}

#[test]
fn zeroed_sector_is_a_torn_tail_only_in_the_last_batch() {
    let source = tempfile::tempdir().unwrap();
    let large_segments = Limits { segment_bytes: 1 << 20 };
    let (mut journal, _) = Journal::open(source.path(), large_segments, |_, _| {}).unwrap();
    let mut batch_offsets = Vec::new();
    for _ in 0..2 {
        (0..100).for_each(|n: u32| _ = journal.append(format!("record number {n}").as_bytes()));
        batch_offsets.push(FILE_HEADER_BYTES as u64 + journal.live_bytes());
        journal.commit().unwrap();
    }
    drop(journal);
    // Zero one sector at a time: all sectors of the first batch, and three of the last batch.
    for sector in 0..batch_offsets[1] / 512 + 3 {
        let dir = copy_journal(source.path());
        let file = fs::OpenOptions::new().write(true).open(last_segment(dir.path())).unwrap();
        // The last batch starts at `batch_offsets[1]`. In the 512-byte sector that contains this
        // offset, zero only the last batch's bytes, because a crash preserves data that was already
        // durable.
        let from = sector * 512;
        let end = sector * 512 + 512;
        let from = if from < batch_offsets[1] {
            from.max(if end > batch_offsets[1] { batch_offsets[1] } else { 0 })
        } else {
            from
        };
        file.write_all_at(&vec![0; (end - from) as usize], from).unwrap();
        if end <= batch_offsets[1] {
            let error = expect_open_error(dir.path());
            assert!(
                matches!(error, JournalError::Corrupt { .. } | JournalError::Foreign { .. }),
                "{error}"
            );
        } else {
            let (_, recovery) = open(dir.path());
            assert!((100..=200).contains(&recovery.records), "sector {sector}: {recovery:?}");
            assert_eq!(replay_records(dir.path()).len() as u64, recovery.records);
        }
    }
}

#[test]
fn truncated_bytes_do_not_reappear_behind_later_records() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = Journal::open(dir.path(), Limits::default(), |_, _| {}).unwrap();
    let lost = "of a batch whose first record was lost".repeat(20);
    append_all(&mut journal, &[&lost, &lost, &lost]);
    journal.commit().unwrap();
    drop(journal);
    let file = fs::OpenOptions::new().write(true).open(last_segment(dir.path())).unwrap();
    // Zero the first record. The other two stay intact, but are truncated with it.
    file.write_all_at(&vec![0; FRAME_HEADER_BYTES + lost.len()], FILE_HEADER_BYTES as u64).unwrap();
    let (mut journal, recovery) = open(dir.path());
    assert!(recovery.records == 0 && recovery.torn.is_some(), "{recovery:?}");
    // The new record ends exactly where the old second record began.
    let next = "x".repeat(lost.len());
    journal.append(next.as_bytes());
    journal.commit().unwrap();
    drop(journal);
    assert_eq!(verify(dir.path()).unwrap().torn, None);
    assert_eq!(replay_records(dir.path()), [format!("1 {next}")]);
}

#[test]
fn forged_frame_in_payload_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    drop(journal_with_records(dir.path(), &["first"]));
    let salt = open(dir.path()).0.header.salt;
    // Give record 2 a payload that looks like the frame of record 3 and claims that record 2 is
    // durable. If recovery believed this, it would treat a torn record 2 as corruption. An outsider
    // does not know the journal's checksum salt, so the frame uses a wrong salt.
    let mut forged = Vec::new();
    encode_frame(
        &mut forged,
        salt.wrapping_add(1),
        Lsn(3),
        Lsn(2),
        b"what a submitter would like to be a record",
    );
    let (mut journal, _) = open(dir.path());
    journal.append(&forged);
    journal.commit().unwrap();
    drop(journal);
    let file = last_segment(dir.path());
    let mut bytes = read_trimmed(&file);
    // Damage the second record: its last payload byte, and its checksum at frame offset 4.
    *bytes.last_mut().unwrap() ^= 1;
    bytes[FILE_HEADER_BYTES + FRAME_HEADER_BYTES + "first".len() + 4] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(open(dir.path()).1.torn.is_some(), "a forged frame made a torn tail look like damage");
}

#[test]
fn missing_or_misplaced_file_fails_open() {
    let source = tempfile::tempdir().unwrap();
    drop(journal_with_records(
        source.path(),
        &["a record of some length, so that segments are full soon"; 12],
    ));
    let segments = verify(source.path()).unwrap().segments;
    assert!(segments >= 3);
    for number in 1..=segments {
        let dir = copy_journal(source.path());
        fs::remove_file(segment_path(dir.path(), 1, number)).unwrap();
        assert!(matches!(expect_open_error(dir.path()), JournalError::Missing { .. }));
    }
    let dir = copy_journal(source.path());
    fs::remove_file(manifest_path(dir.path())).unwrap();
    assert!(matches!(expect_open_error(dir.path()), JournalError::Missing { .. }));

    let dir = copy_journal(source.path());
    fs::copy(segment_path(dir.path(), 1, 1), segment_path(dir.path(), 1, 2)).unwrap();
    assert!(matches!(expect_open_error(dir.path()), JournalError::Foreign { .. }));

    let dir = copy_journal(source.path());
    let other = tempfile::tempdir().unwrap();
    drop(journal_with_records(other.path(), &["another journal"]));
    fs::copy(segment_path(other.path(), 1, 1), segment_path(dir.path(), 1, 1)).unwrap();
    assert!(matches!(expect_open_error(dir.path()), JournalError::Foreign { .. }));
}

#[test]
fn truncated_earlier_segment_fails_open() {
    let source = tempfile::tempdir().unwrap();
    drop(journal_with_records(
        source.path(),
        &["a record of some length, so that segments are full soon"; 6],
    ));
    let segment = read_trimmed(&segment_path(source.path(), 1, 1));
    for kept_bytes in FILE_HEADER_BYTES..segment.len() {
        let dir = copy_journal(source.path());
        fs::write(segment_path(dir.path(), 1, 1), &segment[..kept_bytes]).unwrap();
        let error = expect_open_error(dir.path());
        assert!(
            matches!(error, JournalError::Gap { .. } | JournalError::Corrupt { .. }),
            "{error}"
        );
    }
}

#[test]
fn newer_format_version_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    drop(journal_with_records(dir.path(), &["a"]));
    for file in [manifest_path(dir.path()), last_segment(dir.path())] {
        let original = fs::read(&file).unwrap();
        let mut newer_version = original.clone();
        // The format version follows the 8-byte magic number.
        newer_version[8] = 3;
        fs::write(&file, newer_version).unwrap();
        assert!(matches!(expect_open_error(dir.path()), JournalError::Newer { version: 3, .. }));
        fs::write(&file, original).unwrap();
    }
    assert_eq!(replay_records(dir.path()), ["1 a"]);
}

#[test]
fn an_impossible_length_is_refused_without_allocating() {
    let dir = tempfile::tempdir().unwrap();
    drop(journal_with_records(dir.path(), &["a", "b"]));
    let file = last_segment(dir.path());
    let mut bytes = fs::read(&file).unwrap();
    // Set the first record's length field to `u32::MAX`.
    bytes[FILE_HEADER_BYTES..FILE_HEADER_BYTES + 4].fill(0xff);
    fs::write(&file, bytes).unwrap();
    let error = expect_open_error(dir.path());
    assert!(
        matches!(error, JournalError::Corrupt { at, lsn: Lsn(1), .. } if at == FILE_HEADER_BYTES as u64),
        "{error}"
    );
}

#[test]
fn headers_do_not_decode_from_too_few_bytes() {
    let header = FileHeader { salt: 1, generation: 1, number: 1, lsn: Lsn(1) };
    let bytes = header.encode(FileKind::Segment);
    for kept_bytes in 0..FILE_HEADER_BYTES {
        assert!(
            FileHeader::decode(FileKind::Segment, Path::new("s"), &bytes[..kept_bytes]).is_err()
        );
    }
    assert_eq!(Frame::decode(&[0; FRAME_HEADER_BYTES]).bytes(), FRAME_HEADER_BYTES as u64);
}

/// Returns the error from opening a damaged journal. Checks that `verify` returns the same error,
/// and that no file changes. Also checks that `read` either fails at once or ends with an error.
fn expect_open_error(dir: &Path) -> JournalError {
    let before = read_all_files(dir);
    let error = Journal::open(dir, SMALL_SEGMENTS, |_, _| {}).expect_err("damage was accepted");
    assert!(before == read_all_files(dir), "a refusal changed the disk: {error}");
    assert_eq!(verify(dir).unwrap_err().to_string(), error.to_string());
    assert_eq!(
        // 1 if `read` reported an error, at once or as its last item, and 0 if it did not.
        read(dir).map(Iterator::last).map_or(1, |end| end.map_or(0, |last| last.is_err().into())),
        1
    );
    error
}

/// Returns the length of `segment[at..at + kept_bytes]` without trailing zeros, which do not count
/// as written.
fn length_without_trailing_zeros(segment: &[u8], at: usize, kept_bytes: usize) -> u64 {
    segment[at..at + kept_bytes].iter().rposition(|byte| *byte != 0).map_or(0, |i| i as u64 + 1)
}

/// Reads a segment without its preallocated space. No record in these tests ends with a zero byte.
fn read_trimmed(file: &Path) -> Vec<u8> {
    let mut bytes = fs::read(file).unwrap();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    bytes
}
