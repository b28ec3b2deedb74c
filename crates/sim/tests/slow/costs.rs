//! Tests the simulator's cost model: each cost limits throughput at the rate calculated by hand,
//! and the report names it as the bottleneck.

use muster_sim::scenario::Scenario;

use crate::common::*;

/// 48 workers run tasks of 2 s on average, and all costs are zero. The site has `count = 0`
/// foremen, so the workers connect directly to the master.
const CAMPUS: &str = r#"
costs = { handshake = "0s", connection = "0s", wake_up = "0s", message = "0s", task = "0s", file = "0s" }
[[master]]
name = "m"
link = { bandwidth = "10Gbit/s" }
[[site]]
name = "s"
count = 0
link = { latency = "1ms", bandwidth = "10Gbit/s" }
[[pool]]
name = "p"
site = "s"
total_workers = 48
[[work]]
category = "c"
at = "10s"
tasks_per_worker = 30
run = { uniform = { low = "1s", high = "3s" } }
"#;

#[test]
fn bottleneck_limits_throughput_and_is_reported() {
    for (overrides, expected_per_s, bottleneck) in [
        // 48 workers / 2 s.
        ("", 24.0, "slots"),
        // The next three cases each cost the master about 400 ms of CPU time per task.
        ("costs.task=400ms", 2.5, "processor"),
        ("costs.task=100ms processor_speed=0.25", 2.5, "processor"),
        ("costs.task=200ms costs.connection=10ms", 2.6, "processor"),
        // 1 MB per task at 5 MB/s.
        ("output=1MB costs.disk_rate=5MB/s", 5.0, "disk"),
        ("own_input=1MB costs.transfer_rate=5MB/s", 5.0, "transfer rate"),
        // Only 95% of a link's bandwidth carries payload, which leaves 4.75 MB/s.
        ("own_input=1MB site.s.link.bandwidth=5MB/s", 4.75, "link"),
        ("own_input=1MB site.s.link.bandwidth=5MB/s site.s.count=4 shares_link=true", 4.75, "link"),
        // 6 tasks at a time / 2 s.
        ("jobs=6", 3.0, "jobs"),
    ] {
        let report = simulate_with_overrides(CAMPUS, overrides).scaling;
        assert!(
            report.bottleneck.contains(bottleneck)
                && (report.throughput_per_s / expected_per_s - 1.0).abs() < 0.1,
            "{overrides}: {report:?}"
        );
    }
}

#[test]
fn foremen_relieve_the_master_and_keep_the_slots_busy() {
    // A report's `top` is the load on the master.
    let [without_foreman, with_foreman] = [0, 1].map(|count| {
        simulate_with_overrides(CAMPUS, &format!("costs=measured site.s.count={count}"))
    });
    assert!(
        with_foreman.top.messages * 2 < without_foreman.top.messages,
        "{:?} {:?}",
        with_foreman.top,
        without_foreman.top
    );
    assert!(
        with_foreman.scaling.master_load * 3.0 < without_foreman.scaling.master_load,
        "{:?} {:?}",
        with_foreman.scaling,
        without_foreman.scaling
    );
    assert_near(with_foreman.makespan_s, without_foreman.makespan_s, 0.03);
}

#[test]
fn total_workers_is_independent_of_foreman_count() {
    for count in [0, 1, 5, 7] {
        let report =
            simulate_with_overrides(CAMPUS, &format!("site.s.count={count} tasks_per_worker=4"));
        assert_eq!((report.workers, report.received), (48, 192));
    }
}

#[test]
fn without_costs_processors_are_free() {
    let report = simulate_with_overrides(CAMPUS, "costs=none").scaling;
    assert_eq!((report.has_costs, report.master_load), (false, 0.0));
}

#[test]
fn master_latency_applies_to_foreman_links() {
    let [near, far] = ["1ms", "500ms"].map(|latency| {
        simulate_with_overrides(
            CAMPUS,
            &format!("site.s.count=1 tasks_per_worker=1 master.m.link.latency={latency}"),
        )
    });
    assert!(far.makespan_s > near.makespan_s + 1.0);
}

#[test]
fn input_and_output_transfers_overlap() {
    // 190 kB take 2 s in each direction. That gives 0.5 tasks per second only if both directions
    // are used at once.
    let overrides = "site.s.count=1 site.s.link.bandwidth=100kB/s tasks_per_worker=2 own_input=190kB output=190kB";
    assert_near(simulate_with_overrides(CAMPUS, overrides).scaling.throughput_per_s, 0.5, 0.05);
}

#[test]
fn total_workers_includes_workers_added_by_events() {
    let text = format!("{CAMPUS}[[event]]\nat = '11s'\ndo = 'add'\npool = 'p'\nworkers = 3");
    for total in [1, 2, 9] {
        assert_eq!(
            simulate_with_overrides(&text, &format!("total_workers={total}")).workers,
            total
        );
    }
}

#[test]
fn unqualified_override_does_not_match_published_figures() {
    // An override may normally omit its table's name. But `workers` alone must not match the key in
    // `[claims]`, the scenario's table of published figures.
    let overrides = [("workers".to_owned(), "2".to_owned())];
    assert!(Scenario::load(CAMPUS, &overrides, &mut |_| Err(String::new())).is_err());
}

#[test]
fn master_cpu_cost_limits_throughput() {
    let makespan_with = |cost: &str| {
        let text = TWO_WORKERS
            .replace(
                "link = { latency = \"0s\" }",
                &format!("link = {{ latency = \"0s\" }}\n{cost}"),
            )
            .replace("tasks = 10", "tasks = 20_000")
            .replace("run = \"1min\"", "run = \"1s\"")
            .replace("machines = 2\nat_once = 2", "machines = 9\nat_once = 2000");
        let report = simulate(&text, 1);
        assert!(report.is_complete);
        report.makespan_s
    };
    let free = makespan_with("");
    let slow = makespan_with("task_cost = \"2ms\"");
    assert!((10.0..12.0).contains(&free), "{free}");
    // 20 000 tasks at 2 ms of master CPU time each take 40 s.
    assert!((40.0..46.0).contains(&slow), "{slow}");
}
