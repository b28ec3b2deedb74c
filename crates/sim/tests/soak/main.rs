//! Checks the built-in scenarios that take minutes at their full size against their descriptions.

#![cfg(test)]

#[expect(dead_code, reason = "the other tests use the rest")]
#[path = "../scenarios/common.rs"]
mod common;
#[path = "../slow/description.rs"]
mod description;

use muster_sim::run::RunReport;
use muster_sim::scenario::shipped;

use crate::common::{assert_near, simulate_with_overrides};
use crate::description::{HOUR, stated_result};

#[test]
fn campuses_matches_description() {
    let text = shipped("campuses").unwrap();
    let report = simulate_with_overrides(text, "");
    assert_near(report.makespan_s, stated_result(text, "days") * 24.0 * HOUR, 0.1);
    for master in ["chemistry", "physics", "biology"] {
        let ends =
            report.tasks.iter().filter(|task| task.master == master).map(|task| task.ended_s);
        assert_near(ends.fold(0.0, f64::max), report.makespan_s, 0.1);
    }
    // Each of the three shared 200 MiB files is sent to four foremen.
    let shared = report.files.iter().filter(|file| file.bytes == 200 << 20);
    assert_eq!(Vec::from_iter(shared.map(|file| file.to_foremen)), [4; 3]);
}

#[test]
fn flat_vs_hierarchy_matches_description() {
    let text = shipped("flat-vs-hierarchy").unwrap();
    let copies_from_master = |report: &RunReport| {
        let sent: u64 = report
            .links
            .iter()
            .filter(|link| link.upper == "top")
            .map(|link| link.files_down)
            .sum();
        // Subtract each task's own 4 KiB input, and divide by the 64 MiB of the shared file.
        (sent - report.received * 4_096) >> 26
    };
    let flat = "site.foreman.count=0 pool.node.site=none machines=512 at_once=512";
    // The master sends the shared file 1 to 4 times without foremen, because workers pass it on to
    // each other. With foremen, it sends one copy to each of the 8.
    for (overrides, expected) in [(flat, 1..=4), ("", 8..=8)] {
        let report = simulate_with_overrides(text, overrides);
        assert_near(report.makespan_s, stated_result(text, "minutes") * 60.0, 0.02);
        assert!(report.scaling.bottleneck.contains("slots"));
        assert!(expected.contains(&copies_from_master(&report)), "{}", copies_from_master(&report));
    }
    let report = simulate_with_overrides(text, &format!("{flat} tasks=8000 peer_transfers=false"));
    assert_eq!(copies_from_master(&report) as f64, stated_result(text, "copies"));
}
