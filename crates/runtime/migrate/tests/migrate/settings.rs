//! Stored command lines, pools and workflow logs.

use muster_migrate::logs::has_json_decimals;
use muster_migrate::settings::{convert_command, convert_pool_state};
use muster_pool::Pool;

#[test]
fn commands_of_services_get_the_current_names() {
    let cases = [
        ("foreman --superior a:1 --superior=b:2", "foreman --parent a:1 --parent=b:2"),
        ("worker a:1 --files-from superior", "worker a:1 --file-source parent"),
        ("worker a:1 --files-from=superior", "worker a:1 --file-source=parent"),
        (
            "foreman --file-source superior --site superior",
            "foreman --file-source parent --site superior",
        ),
        ("master --project superior", "master --project superior"),
        ("__site tunnel far host --project p", "__site tunnel far host --kind=site --project p"),
        ("__site tunnel me host --kind=person", "__site tunnel me host --kind=person"),
    ];
    for (stored, expected) in cases {
        let mut words = Vec::from_iter(stored.split(' ').map(str::to_owned));
        convert_command(&mut words);
        assert_eq!(words.join(" "), expected);
        convert_command(&mut words);
        assert_eq!(words.join(" "), expected, "a second conversion changes nothing");
    }
}

#[test]
fn pool_of_release_2_keeps_its_jobs_and_hours() {
    let stored = r#"{
        "jobs": {"7": {"id": "123", "host": null, "shape": {"cores_milli": 1000, "gpus": 0, "memory_bytes": 0, "disk_bytes": 0},
            "state": "running", "reason": "", "submitted_ms": 5, "connected_ms": 6, "has_connected": true, "missing": 0,
            "unneeded_ms": null, "cancelled_ms": null, "hours": {"total": 9, "queued": 4, "used": 5, "idle": 0, "lost": 0}}},
        "ended": [], "ended_hours": {"total": 2, "queued": 2, "used": 0, "idle": 0, "lost": 0}, "silence": "down", "last": 7
    }"#;
    let mut state = serde_json::from_str(stored).unwrap();
    convert_pool_state(&mut state);
    let pool: Pool = serde_json::from_value(state).unwrap();
    assert_eq!(pool.jobs[&7].id.as_deref(), Some("123"));
    // 11 is the sum of the totals in `hours` and `ended_hours`.
    assert_eq!((pool.time().total, &*pool.list_error), (11, "down"));
}

#[test]
fn workflow_log_of_release_2_differs_from_makeflows() {
    assert!(has_json_decimals("# STARTED 1790000000123000\n"));
    assert!(!has_json_decimals("# NODE\t0\ttrue\n# STARTED 1790000000123000\n"));
}
