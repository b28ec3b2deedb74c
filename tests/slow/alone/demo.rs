//! Runs `muster demo federation`, whose check of fair shares counts the time that tasks sleep.

use std::fs;

use crate::fixture::{Fixture, Running};
use crate::proc;
use crate::wait::LONG;

#[test]
fn the_federation_passes_its_checks_and_leaves_only_its_report() {
    let fixture = Fixture::new();
    let mut demo = fixture.muster("demo federation");
    // The demo must not use the catalog or the project of its user.
    demo.env("MUSTER_CATALOG", "127.0.0.1:9").env("MUSTER_PROJECT", "mine");

    let result = Running::start(demo).finish(LONG).ended_with(0);

    let labels = result.stdout.lines().filter_map(|line| line.split_once(" s  ")?.1.chars().next());
    assert_eq!(String::from_iter(labels).replace(' ', ""), "AB1C234DE", "{result:?}");
    assert_eq!(result.stdout.matches("\nok: ").count(), 6, "{result:?}");
    assert!(result.stdout.contains("live page: http://127.0.0.1:"), "{result:?}");
    let report = fixture.read("muster-demo/federation.html");
    assert!(report.contains("<dd>20</dd>") && report.contains("workers at ec2"), "{report}");
    assert_eq!(fs::read_dir(fixture.work().join("muster-demo")).unwrap().count(), 2);
    assert!(!fixture.keys().exists());
    assert_eq!(fs::read_dir(fixture.path("state/runs")).unwrap().count(), 0);
    assert!(proc::with_mark(&fixture.mark()).is_empty());
}
