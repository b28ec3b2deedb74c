//! An account's state directory, and the files that are converted when they are read.

use std::fs;
use std::path::Path;
use std::sync::Barrier;
use std::thread;

use muster_migrate::run_record::{Input, InputDigests, InputSummary, convert_entry};
use muster_migrate::{MigrateError, account, named_files};
use muster_proto::numbering::Numbering;
use muster_proto::{MasterId, TaskId};
use muster_store::DirLock;
use serde_json::{Value, json};

use crate::contents_of;

#[test]
fn files_of_releases_up_to_6_become_lines_of_indexes() {
    let dir = old_state();
    account::open(dir.path()).unwrap();

    let part = |range: [u64; 2], output_dir| json!({"part": {"range": range, "output_dir": output_dir, "output_dirs": null}});
    assert_eq!(
        index(dir.path(), 0xa),
        [
            part([1, 2], "/common"),
            part([3, 3], "/x"),
            part([4, 4], "/y"),
            json!({"reported": [5, [[1, 2]]]}),
            json!({"names": [[0, 1], ["lab"]]}),
        ]
    );
    // This index already has the name, with a later time.
    let waited_for = json!({"waited_for": {"exit": 1, "is_interrupted": true}});
    assert_eq!(index(dir.path(), 0xb)[2..], [waited_for]);
    let unknown = index(dir.path(), 0);
    let commands = Vec::from_iter(unknown.iter().filter_map(|line| line.get("command")));
    assert_eq!([&commands[0]["name"], &commands[0]["progress"]], ["killed", "begun"]);
    assert_eq!(commands[1]["ranges"], json!([[3, 4], [9, 9]]));
    assert_eq!(commands[1]["newest"], json!({"task": 9, "incarnation": 5}));
    assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), "8\n");
}

#[test]
fn migration_that_stops_after_any_byte_is_completed() {
    let dir = old_state();
    account::open(dir.path()).unwrap();
    let expected = [0, 0xa, 0xb].map(|master| index(dir.path(), master));
    for master in [0, 0xa] {
        let path = dir.path().join(format!("records/masters/{master:016x}"));
        let whole = fs::read(&path).unwrap();
        // A line without its newline is complete once the next migration has begun to write.
        for length in (0..=whole.len()).filter(|length| whole.get(*length) != Some(&b'\n')) {
            fs::write(&path, &whole[..length]).unwrap();
            fs::remove_file(dir.path().join("format")).unwrap();
            account::open(dir.path()).unwrap();
            assert_eq!([0, 0xa, 0xb].map(|master| index(dir.path(), master)), expected, "{length}");
        }
    }
}

#[test]
fn simultaneous_commands_migrate_once() {
    let dir = old_state();
    let barrier = Barrier::new(4);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                barrier.wait();
                account::open(dir.path()).unwrap();
                assert_eq!(index(dir.path(), 0xa).len(), 5);
            });
        }
    });
}

#[test]
fn newer_account_is_refused_and_unchanged() {
    let dir = old_state();
    fs::write(dir.path().join("format"), "9\n").unwrap();
    let before = contents_of(dir.path());
    assert!(matches!(account::open(dir.path()), Err(MigrateError::Newer { format: 9, .. })));
    assert_eq!(contents_of(dir.path()), before);
}

#[test]
fn waits_and_retries_are_found_by_name() {
    let dir = old_state();
    assert_eq!(named_files::last_wait(dir.path(), MasterId(1), "lab"), Some((1, false)));
    let numbering = Numbering::consecutive(MasterId(1), 5);
    let retried = named_files::retried_tasks(dir.path(), "lab", &numbering);
    assert_eq!(Vec::from_iter(retried), [TaskId(1)]);
}

#[test]
fn task_entry_of_release_4_shows_changed_inputs() {
    let short_digest = |json: String| {
        u64::from_le_bytes(*blake3::hash(json.as_bytes()).as_bytes().first_chunk().unwrap())
    };
    let version = short_digest(format!("[\"$N\",{}]", short_digest("[49]".to_owned())));
    let mut line = json!({"task": {
        "delivered_ms": 7, "version": version, "logs": ["log"],
        "delivered": [["small", 11], ["large", 12]], "delivered_bytes": [1, 2 << 20],
    }});
    convert_entry(&mut line, &|path| format!("dir/{path}"));

    let written = |path, digest| json!({"path": path, "fingerprint": digest, "touch": "written"});
    assert_eq!(line["task"]["touched"], json!([written("dir/small", 11), written("dir/large", 0)]));
    assert_eq!(line["task"]["ended_ms"], 7);
    let summary: InputSummary =
        serde_json::from_value(line["task"]["input_summary"].take()).unwrap();
    let variable = |name: &str, value: &str| {
        InputDigests::read([(name.to_owned(), Input::Variable(value.into()))].into_iter())
    };
    assert!(summary.matches([&variable("$N", "1"), &variable("log", "grows")], &[]));
    assert!(!summary.matches([&variable("$N", "2"), &variable("log", "grows")], &[]));
}

#[test]
fn worker_directory_is_reused_once_unlocked() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("1");
    let new = dir.path().join("node7-1");
    fs::create_dir(&old).unwrap();
    fs::write(old.join("cached"), "a file").unwrap();
    let lock = DirLock::acquire(&old).unwrap();
    account::reuse_worker_dir(&new, 1);
    assert!(!new.exists());
    drop(lock);
    account::reuse_worker_dir(&new, 1);
    assert!(new.join("cached").exists() && !old.exists());
}

fn old_state() -> tempfile::TempDir {
    let tasks = r#"{"part":{"range":[1,2],"output_dirs":{"common":"/common"}}}
{"part":{"range":[3,4],"output_dirs":{"listed":"3.dirs"}}}
{"reported":[5,[[1,2]]]}
{"part":{"ran"#;
    let submits = r#"{"submit":{"runs":[[4,0,2]]}}
{"retried":[1]}
{"submit":{"runs":[[70,0,1]]}}
{"retried":[2]}
"#;
    let files = [
        ("submitted/000000000000000a/tasks.jsonl", tasks),
        ("submitted/000000000000000a/3.dirs", r#"["/x","/y"]"#),
        ("submitted/names/lab.masters", "000000000000000a\n000000000000000b\n"),
        ("submitted/lab.submits", submits),
        (
            "records/masters/000000000000000b",
            "{\"names\":[[9,0],[\"lab\"]]}\n{\"waited\":[1,false]}\n",
        ),
        ("last/lab", "3-4,9"),
        ("last/lab.wait", "1 incomplete"),
        ("last-origin/lab", r#"{"tasks":"3-4,9","last":{"task":9,"incarnation":5}}"#),
        ("last-key/killed", "[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16]"),
    ];
    let dir = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, text).expect("a file");
    }
    dir
}

fn index(dir: &Path, master: u64) -> Vec<Value> {
    let text = fs::read_to_string(dir.join(format!("records/masters/{master:016x}")));
    text.expect("an index").lines().flat_map(serde_json::from_str).collect()
}
