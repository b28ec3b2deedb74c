//! Tests that pool state saved by an older release can still be loaded.

use muster_pool::Pool;

#[test]
fn state_from_an_older_release_is_loaded() {
    let stored = r#"{
        "jobs": {"7": {"id": "123", "host": null, "shape": {"cores_milli": 1000, "gpus": 0, "memory_bytes": 0, "disk_bytes": 0},
            "state": "running", "reason": "", "submitted_ms": 5, "connected_ms": 6, "has_connected": true, "missing": 0,
            "unneeded_ms": null, "cancelled_ms": null, "hours": {"total": 9, "queued": 4, "used": 5, "idle": 0, "lost": 0}}},
        "ended": [], "ended_hours": {"total": 2, "queued": 2, "used": 0, "idle": 0, "lost": 0}, "silence": "down", "last": 7
    }"#;
    let pool: Pool = serde_json::from_str(stored).expect("the old state format parses");
    assert_eq!(pool.jobs[&7].id.as_deref(), Some("123"));
    // 11 is the sum of the totals in `hours` and `ended_hours`. `silence` is the old name of
    // `list_error`.
    assert_eq!((pool.time().total, &*pool.list_error), (11, "down"));
}
