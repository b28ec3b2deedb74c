//! Tests which run times make a site count as slow.

use muster_proto::{MasterId, TaskId};

use super::*;

#[test]
fn long_runs_are_slow_only_if_the_other_site_is_not_busy_with_long_runs_too() {
    for (other_leases, is_slow) in [(0, true), (2, false)] {
        let mut sites = TwoSites::new();
        sites.finish(OTHER, [(11, 3), (12, 3), (13, 3)]);
        sites.category.by_site.or_insert_with(OTHER, SiteWork::default).leased = other_leases;

        sites.finish(JUDGED, [(1, 270), (2, 275), (3, 295)]);

        assert_eq!(sites.is_judged_slow(), is_slow, "{other_leases} leases");
    }
}

#[test]
fn short_runs_without_a_reference_count_against_a_slowdown() {
    let mut sites = TwoSites::new();
    sites.finish(JUDGED, [(4, 9), (5, 9), (6, 10), (7, 11)]);
    sites.finish(OTHER, [(11, 11), (12, 11), (13, 11)]);

    sites.finish(JUDGED, [(1, 300), (2, 300), (3, 300)]);

    assert!(!sites.is_judged_slow());
}

const JUDGED: SiteIndex = SiteIndex(0);
const OTHER: SiteIndex = SiteIndex(1);

struct TwoSites {
    estimates: Estimates,
    category: CategoryEstimate,
}

impl TwoSites {
    fn new() -> TwoSites {
        let mut estimates = Estimates::default();
        assert_eq!(["judged", "other"].map(|name| estimates.add_child(name)), [JUDGED, OTHER]);
        TwoSites { estimates, category: CategoryEstimate::default() }
    }

    /// Adds runs that all began at time 0. Each has a task number and a run time in seconds.
    fn finish<const N: usize>(&mut self, site: SiteIndex, runs: [(u64, u64); N]) {
        for (task, seconds) in runs {
            let key = TaskKey { master: MasterId(1), task: TaskId(task) };
            let run_time = Span::secs(seconds);
            self.estimates.add_run(Time(0) + run_time, key, site, &mut self.category, run_time);
        }
    }

    fn is_judged_slow(&self) -> bool {
        let work = self.category.by_site.get(JUDGED).unwrap();
        self.estimates.site(JUDGED).cpus.slowdown(work.compared_runs) > 0
    }
}
