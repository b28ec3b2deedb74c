//! Tests that field names stay stable in JSON that other programs or later releases read.
//!
//! The golden files in `tests/golden/` are never changed. A missing file is written when
//! `MUSTER_GOLDEN=write` is set.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_store::journal::{Journal, Limits};
use muster_testkit::golden;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::Fixture;
use crate::wait::SOON;

/// Writes a journal into `dir`. `records` names golden files in `crates/ROLE/tests/golden`, each of
/// which holds one encoded record.
fn write_journal(dir: &Path, role: &str, records: &[&str]) {
    let limits = Limits { segment_bytes: 1 << 20 };
    let (mut journal, _) = Journal::open(dir, limits, |_, _| {}).expect("a new journal");
    let golden = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../crates/{role}/tests"));
    for name in records {
        journal.append(&golden::read_hex(&golden.join(format!("golden/{name}.hex"))));
    }
    journal.commit().expect("the records are durable");
}

fn assert_golden(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name);
    let advice = "programs read these names; keep them by #[serde(rename)]";
    golden::assert_golden(&path, actual, advice);
}

#[test]
fn exported_journals_keep_their_names() {
    let fixture = Fixture::new();
    // Each role with its golden files. A name such as `2-submitted.9` gives the record type's
    // number and name, and then its format version.
    let journals: [(&str, &[&str]); 3] = [
        (
            "master",
            &[
                "1-opened.1",
                "2-submitted.9",
                "3-accounted.9",
                "4-delivered.1",
                "5-leased.1",
                "6-cleared.1",
                "7-kept.1",
                "8-freed.1",
            ],
        ),
        (
            "foreman",
            &[
                "1-met.1",
                "2-spooled.9",
                "3-released.1",
                "4-leased.1",
                "5-cleared.1",
                "6-kept.1",
                "7-freed.1",
            ],
        ),
        ("catalog", &["1-born.1", "2-kept.1"]),
    ];
    for (role, records) in journals {
        let dir = fixture.path(role);
        write_journal(&dir, role, records);
        let dir = dir.display().to_string();
        let result = fixture.run(format!("journal export {dir}"), SOON).ended_with(0);
        assert_golden(&format!("{role}-journal.jsonl"), &result.stdout);
    }
}

/// `catalog-snapshot.json` has an item of each kind.
#[test]
fn an_old_snapshot_of_the_catalog_is_restored_and_written_again() {
    let fixture = Fixture::new();
    let mut catalog = Daemon::catalog(&fixture, "c0", &[]);
    let address = catalog.address();
    let run = |line: &str| {
        let line = format!("catalog {line} --catalog {address}");
        fixture.run(line, SOON).ended_with(0)
    };
    let old = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden/catalog-snapshot.json");
    run(&format!("restore {}", old.display()));
    assert_eq!(run("get greeting").stdout, "hello\n");
    let new = fixture.path("snapshot");
    run(&format!("snapshot {}", new.display()));
    let items = |path: &Path| {
        let text = fs::read_to_string(path).expect("a snapshot");
        let snapshot: Value = serde_json::from_str(&text).expect("a document");
        assert_eq!(snapshot["schema"], "muster.catalog.snapshot/1");
        snapshot["items"].clone()
    };
    assert_eq!(items(&new), items(&old));
}

/// Compares only the field names, because the values change with the scheduler.
#[test]
fn reports_of_the_simulator_keep_their_fields() {
    let fixture = Fixture::new();
    fixture.write("small.toml", SCENARIO);
    let simulated = fixture.run("sim run small.toml --json", SOON);
    let chaos = fixture.run("sim chaos --seeds 1 --json", SOON);
    let mut fields = BTreeSet::new();
    for (name, result) in [("run", simulated), ("chaos", chaos)] {
        collect_fields(name, &result.ended_with(0).last_json(), &mut fields);
    }
    let lines: Vec<String> = fields.into_iter().map(|field| field + "\n").collect();
    assert_golden("sim-fields.txt", &lines.concat());
}

fn collect_fields(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                collect_fields(&format!("{path}.{name}"), value, fields);
            }
        }
        Value::Array(items) => {
            for item in items {
                collect_fields(&format!("{path}[]"), item, fields);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    fields.insert(path.to_owned());
}

/// A scenario whose report has all fields: links, files, evictions, failures.
const SCENARIO: &str = r#"about = "Tasks with files at a site whose workers come and go."
[[master]]
name = "m"
[[work]]
category = "c"
tasks = 200
run = "10min"
fails = 0.05
retries = 3
shared_inputs = ["20MiB"]
own_input = "1MiB"
output = "5MiB"
[[site]]
name = "s"
link = { latency = "40ms", bandwidth = "1Gbit/s" }
[[pool]]
name = "p"
site = "s"
machines = 4
at_once = 4
walltime = "2h"
notice = "5min"
"#;
