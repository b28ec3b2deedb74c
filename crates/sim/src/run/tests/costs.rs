//! Tests the simulator's cost model: each cost limits throughput at the rate calculated by hand,
//! and the report names it as the bottleneck.

use super::*;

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
fn the_scarcest_resource_gives_the_throughput_and_is_named() {
    for (overrides, expected_per_s, bottleneck) in [
        ("", 24.0, "slots"),
        ("costs.task=400ms", 2.5, "processor"),
        ("costs.task=100ms processor_speed=0.25", 2.5, "processor"),
        ("costs.task=200ms costs.connection=10ms", 2.6, "processor"),
        ("output=1MB costs.disk_rate=5MB/s", 5.0, "disk"),
        (
            "own_input=1MB costs.transfer_rate=5MB/s",
            5.0,
            "transfer rate",
        ),
        ("own_input=1MB site.s.link.bandwidth=5MB/s", 4.75, "link"),
        (
            "own_input=1MB site.s.link.bandwidth=5MB/s site.s.count=4 shares_link=true",
            4.75,
            "link",
        ),
        ("jobs=6", 3.0, "jobs"),
    ] {
        let report = play_changed(CAMPUS, overrides).scaling;
        assert!(
            report.bottleneck.contains(bottleneck)
                && (report.throughput_per_s / expected_per_s - 1.0).abs() < 0.1,
            "{overrides}: {report:?}"
        );
    }
}

#[test]
fn foremen_relieve_the_master_and_keep_the_slots_busy() {
    let [flat, with_foreman] =
        [0, 1].map(|count| play_changed(CAMPUS, &format!("costs=measured site.s.count={count}")));
    assert!(
        with_foreman.top.messages * 2 < flat.top.messages,
        "{:?} {:?}",
        with_foreman.top,
        flat.top
    );
    assert!(
        with_foreman.scaling.master_load * 3.0 < flat.scaling.master_load,
        "{:?} {:?}",
        with_foreman.scaling,
        flat.scaling
    );
    assert_near(with_foreman.makespan_s, flat.makespan_s, 0.03);
}

#[test]
fn the_total_of_workers_holds_for_any_number_of_foremen() {
    for count in [0, 1, 5, 7] {
        let report = play_changed(CAMPUS, &format!("site.s.count={count} tasks_per_worker=4"));
        assert_eq!((report.workers, report.received), (48, 192));
    }
}

#[test]
fn without_costs_processors_are_free() {
    let report = play_changed(CAMPUS, "costs=none").scaling;
    assert_eq!((report.has_costs, report.master_load), (false, 0.0));
}

#[test]
fn the_latency_of_a_master_counts_above_a_foreman() {
    let [near, far] = ["1ms", "500ms"].map(|latency| {
        play_changed(
            CAMPUS,
            &format!("site.s.count=1 tasks_per_worker=1 master.m.link.latency={latency}"),
        )
    });
    assert!(far.makespan_s > near.makespan_s + 1.0);
}

#[test]
fn inputs_come_in_order_so_that_outputs_leave_meanwhile() {
    let overrides = "site.s.count=1 site.s.link.bandwidth=100kB/s tasks_per_worker=2 own_input=190kB output=190kB";
    assert_near(
        play_changed(CAMPUS, overrides).scaling.throughput_per_s,
        0.5,
        0.05,
    );
}

#[test]
fn the_total_includes_the_workers_that_events_add() {
    let text = format!("{CAMPUS}[[event]]\nat = '11s'\ndo = 'add'\npool = 'p'\nworkers = 3");
    for total in [1, 2, 9] {
        assert_eq!(
            play_changed(&text, &format!("total_workers={total}")).workers,
            total
        );
    }
}

#[test]
fn a_bare_key_changes_no_published_figure() {
    let set = [("workers".to_owned(), "2".to_owned())];
    assert!(Scenario::load(CAMPUS, &set, &mut |_| Err(String::new())).is_err());
}
