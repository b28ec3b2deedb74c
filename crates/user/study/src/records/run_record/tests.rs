//! Tests of writing, reading and expiring records.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

#[test]
fn record_is_private_tolerates_a_truncated_line_and_expires() {
    let state_dir = tempfile::tempdir().unwrap();
    let create = || RecordWriter::create(state_dir.path(), &RunStart::default()).unwrap();
    let mut first = create();
    first.add(&[RunEntry::Exit(3)]).unwrap();
    // Leave a truncated line in record 1, and make the record old enough to expire.
    first.file.write_all(b"{\"task\":{\"num").unwrap();
    let metadata = first.file.metadata().unwrap();
    first.file.set_modified(metadata.modified().unwrap() - 2 * RECORD_LIFETIME).unwrap();

    let mut record = RunRecord::open(state_dir.path(), 1).unwrap().unwrap();
    assert!(record.is_running);
    let mut entries = Vec::new();
    record.read_entries(&mut |_, entry| entries.push(entry)).unwrap();
    assert!(matches!(entries[..], [RunEntry::Exit(3)]));
    assert_eq!(metadata.permissions().mode() & 0o077, 0);

    create();
    assert_eq!(run_numbers(state_dir.path()), [1, 2], "a running command keeps its record");
    // Once record 1 is unlocked, creating record 3 removes it.
    first.file.unlock().unwrap();
    create().add(&[RunEntry::Exit(0)]).unwrap();
    let has_succeeded =
        |number| RunRecord::open(state_dir.path(), number).unwrap().unwrap().has_succeeded();
    assert_eq!([2, 3].map(has_succeeded), [false, true]);
    assert_eq!(run_numbers(state_dir.path()), [2, 3]);
}

#[test]
fn expired_record_takes_its_printed_output_along() {
    let state_dir = tempfile::tempdir().unwrap();
    let create = || RecordWriter::create(state_dir.path(), &RunStart::default()).unwrap();
    let segment = state_dir.path().join("segment");
    fs::write(&segment, "text").unwrap();
    let mut streams = StreamPlace::default();
    streams.path = Some("segment".to_owned());
    let mut first = create();
    let entry = TaskEntry { streams: Some(streams), ..TaskEntry::default() };
    first.add(&[RunEntry::Task(entry)]).unwrap();
    first.file.set_modified(std::time::UNIX_EPOCH).unwrap();
    drop(first);

    create();

    assert!(!segment.exists());
}

#[test]
fn damage_is_an_error_but_an_interrupted_write_is_not() {
    let state_dir = tempfile::tempdir().unwrap();
    let writer = RecordWriter::create(state_dir.path(), &RunStart::default()).unwrap();
    let path = writer.path.clone();
    drop(writer);
    let read = |text: &str| {
        fs::write(&path, text).unwrap();
        File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let mut record = RunRecord::open(state_dir.path(), 1)?.unwrap();
        record.read_entries(&mut |_, _| {})
    };

    for (text, reason) in [
        ("", "first line"),
        ("{\"vers", "first line"),
        ("{\"version\":1}\n\ngarbage\n{\"exit\":0}\n", "line 3 is damaged"),
    ] {
        let error = read(text).unwrap_err();
        assert!(error.path == path && error.to_string().contains(reason), "{error}");
    }
    read("{\"version\":1}\n{\"task\":{\"num\n{\"exi\0\0\n{\"later\":1}\n").unwrap();
}

#[test]
fn record_that_is_being_created_is_no_error() {
    let state_dir = tempfile::tempdir().unwrap();
    let state = state_dir.path();
    std::thread::scope(|scope| {
        let creator = scope.spawn(|| {
            for _ in 0..300 {
                RecordWriter::create(state, &RunStart::default()).unwrap();
            }
        });
        let mut next = 1;
        while !creator.is_finished() {
            next += u64::from(RunRecord::open(state, next).unwrap().is_some());
        }
    });
}
