//! Journals of masters and foremen.
//!
//! A file `tests/records/ROLE/KIND-NAME.SCHEMA.hex` holds a record as an earlier release wrote it.

use std::fs;
use std::path::{Path, PathBuf};

use muster_foreman::SpoolEvent;
use muster_master::{DurableState, MasterEvent, StatePart, Submitted};
use muster_migrate::journal::{self, StoredRecord, encode};
use muster_migrate::{Format, MigrateError};
use muster_proto::machine::Record as _;
use muster_proto::task::{Dependency, DependencyKind, MadeInput, Merge, TaskBody};
use muster_proto::wire::KnownState;
use muster_proto::{Lsn, RelPath, TaskId, record};
use muster_store::{Journal, JournalError, Limits};
use muster_testkit::golden::read_hex;

use crate::contents_of;

#[test]
fn old_records_become_the_golden_records_of_their_roles() {
    assert_eq!(compare_with_current::<MasterEvent>("master"), 16);
    assert_eq!(compare_with_current::<SpoolEvent>("foreman"), 3);
}

#[test]
fn unsuccessful_tasks_become_failed_ones() {
    let ends = [2, 300].map(|task| ((TaskId(task), TaskId(task)), KnownState::Failed));
    for schema in [1, 9] {
        let events = convert::<MasterEvent>(&old(&format!("11-restored-unsuccessful.{schema}")));
        assert_eq!(events, [MasterEvent::Restored(StatePart::Ends(ends.to_vec()))]);
    }
}

#[test]
fn files_of_a_task_of_release_2_become_inputs_and_then_a_checkpoint() {
    for schema in [1, 9] {
        let continued = old(&format!("13-continued.{schema}"));
        let ready = old(&format!("14-ready.{schema}"));
        // The records give task 300 the file `state`, then `made`, and then `state` again.
        let dir = state_with(&[opened(), task_300(), continued.clone(), ready, continued]);
        let migrated = journal::open::<MasterEvent>(dir.path()).unwrap();
        let next = migrated.next;
        assert_eq!(migrated.migration.finish().unwrap().durable().0 + 1, next.0);

        let reopened = journal::open::<MasterEvent>(dir.path()).unwrap();
        assert_eq!((&reopened.events, reopened.next), (&migrated.events, next));
        let state = DurableState::of(&reopened.events);
        let body = &state.open.get(&TaskId(300)).unwrap().body;
        let inputs = body.made_inputs().iter();
        let inputs = inputs.map(|input| (input.producer.0, input.files[0].name.as_str()));
        assert_eq!(Vec::from_iter(inputs), [(1, "state"), (2, "made")]);
        assert!(body.dependencies.is_empty());
        assert_eq!(body.checkpoint().unwrap().files[0].name.as_str(), "state");
    }
}

#[test]
fn merged_input_keeps_its_stored_field_name() {
    let merge = Merge::of_all_outputs(TaskId(2), "dir", 0).unwrap();
    let name = RelPath::new("staged").unwrap();
    let input = MadeInput {
        producer: TaskId(2),
        output: name.clone(),
        name,
        files: Vec::new(),
        pack: None,
        merge: Some(Box::new(merge)),
    };
    let event = MasterEvent::Received(TaskId(3), vec![input]);
    let bytes = encode(&event);
    assert!(bytes.windows(7).any(|window| window == b"overlay"));
    assert_eq!(convert::<MasterEvent>(&bytes), [event]);
}

#[test]
fn old_state_stays_until_the_migration_is_finished() {
    let dir = state_with(&[opened(), old("2-submitted.1")]);
    let before = contents_of(dir.path());

    let unfinished = journal::open::<MasterEvent>(dir.path()).unwrap();
    let second = journal::open::<MasterEvent>(dir.path());
    assert!(matches!(second, Err(MigrateError::Journal(JournalError::Locked { .. }))));
    drop(unfinished);
    assert_eq!(read(dir.path()).unwrap().len(), 2);
    assert!(contents_of(dir.path()) == before);

    drop(journal::open::<MasterEvent>(dir.path()).unwrap().migration.finish().unwrap());
    assert_eq!(Format::of_dir(dir.path()).unwrap(), Format::Current);
    let stored = muster_store::journal::read(&dir.path().join("journal")).unwrap();
    let expected = [(Lsn(1), opened()), (Lsn(2), current("master", "2-submitted.9"))];
    assert_eq!(Vec::from_iter(stored.map(Result::unwrap)), expected);
}

#[test]
fn newer_state_is_refused_and_unchanged() {
    let dir = state_with(&[opened()]);
    fs::write(dir.path().join("format"), "9\n").unwrap();
    let before = contents_of(dir.path());

    let error = journal::open::<MasterEvent>(dir.path()).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{} has format 9", dir.path().display())), "{error}");
    assert!(matches!(read(dir.path()), Err(MigrateError::Newer { format: 9, .. })));
    assert!(contents_of(dir.path()) == before);
}

/// Converts the role's old records whose kind still exists. Returns how many there are.
fn compare_with_current<E: StoredRecord>(role: &str) -> usize {
    let mut count = 0;
    for entry in fs::read_dir(crate_dir().join("tests/records").join(role)).expect("a directory") {
        let path = entry.expect("an entry").path();
        let file_name = path.file_name().expect("a name").to_string_lossy();
        let (name, _) = file_name.split_once('.').expect("a schema");
        if !["13-continued", "14-ready", "11-restored-unsuccessful"].contains(&name) {
            let converted = Vec::from_iter(convert::<E>(&read_hex(&path)).iter().map(encode));
            assert_eq!(converted, [current(role, &format!("{name}.9"))], "{file_name}");
            count += 1;
        }
    }
    count
}

fn convert<E: StoredRecord>(bytes: &[u8]) -> Vec<E> {
    let mut events = Vec::new();
    E::convert(&mut E::Context::default(), bytes, &mut events).expect("a valid record");
    events
}

/// Returns the submit of task 300, which waits for the outputs `state` and `made`.
fn task_300() -> Vec<u8> {
    let Ok(MasterEvent::Submitted(sample)) =
        MasterEvent::decode(&current("master", "2-submitted.9"))
    else {
        panic!("the golden record is a submit");
    };
    let mut tasks = vec![TaskBody::default(); 300];
    for (task, name) in [(TaskId(1), "state"), (TaskId(2), "made")] {
        let kind = DependencyKind::Output(RelPath::new(name).expect("a path"));
        tasks[299].dependencies.push(Dependency { first: task, last: task, kind });
    }
    let mut bytes = Vec::new();
    record::write(&mut bytes, 2, record::TAGGED, &Submitted { first: TaskId(1), tasks, ..sample });
    bytes
}

fn state_with(records: &[Vec<u8>]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let opened = Journal::open(&dir.path().join("journal"), Limits::default(), |_, _| {});
    let (mut journal, _) = opened.expect("a journal");
    for record in records {
        journal.append(record);
    }
    journal.commit().expect("the records are written");
    // Open the journal again, which trims the space that the commit has preallocated.
    drop(journal);
    Journal::open(&dir.path().join("journal"), Limits::default(), |_, _| {}).expect("a journal");
    dir
}

fn read(dir: &Path) -> Result<Vec<MasterEvent>, MigrateError> {
    let mut events = Vec::new();
    journal::read(&dir.join("journal"), |_, event: &MasterEvent| {
        events.push(event.clone());
        Ok::<_, MigrateError>(())
    })?;
    Ok(events)
}

fn opened() -> Vec<u8> {
    current("master", "1-opened.1")
}

fn old(name: &str) -> Vec<u8> {
    read_hex(&crate_dir().join(format!("tests/records/master/{name}.hex")))
}

fn current(role: &str, name: &str) -> Vec<u8> {
    read_hex(&crate_dir().join(format!("../../{role}/tests/golden/{name}.hex")))
}

fn crate_dir() -> PathBuf {
    env!("CARGO_MANIFEST_DIR").into()
}
