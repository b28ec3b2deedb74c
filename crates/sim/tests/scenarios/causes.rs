//! Checks that a report names only causes that its scenario contains.

use std::collections::BTreeSet;

use crate::common::*;

/// Two sites with reserves. The tasks need 20 hours if nothing goes wrong.
const TWO_SITES: &str = r#"
master = [{ name = "laptop" }]
site = [{ name = "campus", count = 2, reserve_hours = 12 }]
pool = [{ name = "nodes", site = "campus", total_workers = 4 }]
work = [{ category = "md", tasks = 160, run = { lognormal = { mean = "30min", sd = "10min" } } }]
"#;

fn with_event(event: &str) -> String {
    format!("{TWO_SITES}event = [{{ at = \"6h\", {event} }}]\n")
}

#[test]
fn each_lost_attempt_has_a_cause_that_the_scenario_contains() {
    let suspend = r#"do = "suspend", name = "laptop", lasts = "10h""#;
    let cut = r#"do = "cut", site = "campus1", lasts = "5h""#;
    let remove = r#"do = "remove", pool = "nodes", workers = 2"#;
    // Each case has an event, settings, and the possible causes. The first cause must occur.
    let cases: [(&str, &str, &[&str]); 5] = [
        // The master waits for its sites in the morning, so nothing runs twice.
        (suspend, "", &[]),
        // No task takes a hundred times the mean.
        (cut, "fast_abort=100", &["link", "superseded"]),
        (cut, "reserve_hours=0", &["link", "superseded"]),
        (remove, "speculate=1.5", &["removed"]),
        (remove, "hangs=0.03 fast_abort=3 total_workers=12", &["fast_abort", "removed"]),
    ];
    for (event, settings, causes) in cases {
        let mut found = BTreeSet::new();
        for tasks in [120, 160, 200] {
            let settings = format!("tasks={tasks} {settings}");
            let report = simulate_with_overrides(&with_event(event), &settings);
            assert_attempts_add_up(&report);
            // A site can always return a task that it has not started.
            found.extend(report.losses.into_keys().filter(|cause| *cause != "returned"));
        }
        let is_possible = |cause: &&str| causes.contains(cause);
        assert!(
            causes.first().is_none_or(|cause| found.contains(cause))
                && found.iter().all(is_possible),
            "{event} {settings}: {found:?}"
        );
    }
}

#[test]
fn an_absent_master_is_the_bottleneck_if_it_delays_the_work() {
    for action in ["suspend", "crash"] {
        let text = with_event(&format!(r#"do = "{action}", name = "laptop", lasts = "8h""#));
        let undisturbed_s = simulate_with_overrides(TWO_SITES, "").makespan_s;

        let without_reserves = simulate_with_overrides(&text, "reserve_hours=0");
        let with_reserves = simulate_with_overrides(&text, "");

        assert_eq!(without_reserves.scaling.bottleneck, "absence of the master");
        let mut loads = without_reserves.scaling.loads.iter();
        let load = loads.find(|resource| resource.name == "absence of the master").unwrap().load;
        assert_near(load, 1.0 - undisturbed_s / without_reserves.makespan_s, 0.15);
        assert_eq!(with_reserves.scaling.bottleneck, "slots of the workers");
    }
}

#[test]
fn a_run_that_stops_at_its_span_has_a_planned_end() {
    let planned_end_s = |span| simulate_with_overrides(TWO_WORKERS, span).planned_end_s;
    assert_eq!(["span=2min", "span=1h", ""].map(planned_end_s), [Some(120.0), None, None]);
}

#[test]
fn hung_attempts_do_not_take_all_slots_while_tasks_wait() {
    // Four slots need 50 hours for the tasks. About 20 attempts hang, for about four hours each.
    let report = simulate_with_overrides(TWO_SITES, "tasks=400 hangs=0.05 fast_abort=2 span=100h");
    assert!(report.received >= 396, "{} results, {:?}", report.received, report.losses);
}

#[test]
fn a_time_limit_is_no_failure_of_the_program() {
    let report = simulate_with_overrides(TWO_SITES, "time_limit=30min");
    assert_eq!(report.losses["time_limit"], report.failed);
    assert!(report.failed > 0 && !report.losses.contains_key("application"));
}

#[test]
fn work_that_is_open_at_the_planned_end_is_not_lost() {
    // The sites run their reserves from hour 6 on, and keep the results.
    let scenario = with_event(r#"do = "suspend", name = "laptop", lasts = "10h""#);
    let report = simulate_with_overrides(&scenario, "span=12h");
    let days = report.core_days;
    assert!(days.lost < 0.02 * days.busy && days.open > 0.8 * days.busy, "{days:?}");
    assert!(report.groups.iter().all(|group| group.goodput > 0.98), "{:?}", report.groups);
}
