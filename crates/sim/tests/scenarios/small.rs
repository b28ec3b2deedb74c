//! Simulator tests with small scenarios whose results can be calculated by hand.
//!
//! Most tests modify the scenario `TWO_WORKERS`.

use crate::common::*;
use crate::files;

#[test]
fn ten_minutes_of_work_take_two_workers_five_minutes() {
    let report = simulate(TWO_WORKERS, 1);
    assert!(report.is_complete);
    assert_eq!((report.submitted, report.assigned, report.received), (10, 10, 10));
    assert!((300.0..301.0).contains(&report.makespan_s), "{}", report.makespan_s);
    assert_eq!(report.execution_minutes.mean, 1.0);
    assert_eq!(report.execution_minutes.sd, 0.0);
    assert_eq!(report.workers, 2);
    // A day has 1,440 minutes.
    assert!((report.core_days.busy * 1_440.0 - 10.0).abs() < 1e-6);
    assert!(report.core_days.lost.abs() < 1e-9);
    assert!(report.goodput > 0.999);
    assert_attempts_add_up(&report);
}

#[test]
fn t1_trace_is_determined_by_seed() {
    let text = TWO_WORKERS.replace("run = \"1min\"", "run = { exponential = { mean = \"1min\" } }");
    let first = simulate(&text, 7);
    assert_eq!(first, simulate(&text, 7));
    assert_ne!(first.trace_hash, simulate(&text, 8).trace_hash);
}

#[test]
fn a_fast_machine_takes_less_time() {
    let text = TWO_WORKERS.replace("machines = 2", "machines = 2\nspeed = { mean = 2.0 }");
    let report = simulate(&text, 1);
    assert!((150.0..151.0).contains(&report.makespan_s));
}

#[test]
fn evicted_attempts_are_counted_and_rerun() {
    // A worker waits 10 s in the batch queue and is evicted after running for 150 s. `stays` makes
    // the pool restart evicted workers for one day.
    let text = format!("{TWO_WORKERS}eviction = \"150s\"\nqueue = \"10s\"\nstays = \"1d\"\n");
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    assert_eq!(report.received, 10);
    assert!(report.losses["evicted"] >= 2, "{:?}", report.losses);
    assert!(report.core_days.lost > 0.0);
    assert_eq!(report.workers, 2, "evicted workers keep their names");
    assert_attempts_add_up(&report);
}

#[test]
fn worker_with_eviction_notice_returns_its_tasks() {
    let text = format!(
        "{TWO_WORKERS}eviction = \"150s\"\nnotice = \"20s\"\nqueue = \"10s\"\nstays = \"1d\"\n"
    );
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    assert!(report.losses["evicted"] >= 2, "{:?}", report.losses);
    assert_attempts_add_up(&report);
}

#[test]
fn events_add_and_remove_workers_and_keep_their_labels() {
    let text = TWO_WORKERS.replace("at_once = 2", "at_once = 0")
        + r#"
[[event]]
at = "1min"
label = "A"
do = "add"
pool = "p"
workers = 4
[[event]]
at = "150s"
label = "B"
do = "remove"
pool = "p"
workers = 2
"#;
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    let marks: Vec<_> = report.marks.iter().map(|mark| (mark.at_s, mark.label.as_str())).collect();
    assert_eq!(marks, [(60, "A"), (150, "B")]);
    assert_eq!(report.losses["removed"], 2);
    let peak_workers = report.timeline.iter().map(|point| point.workers[0]).max();
    assert_eq!(peak_workers, Some(4));
    assert_eq!(report.timeline.last().map(|point| point.workers[0]), Some(2));
    assert_attempts_add_up(&report);
}

#[test]
fn partitioned_site_keeps_working_without_losses() {
    let text = files::SITES.replace("run = \"30s\"", "run = \"20min\"").to_owned()
        + "[[event]]\nat = \"15min\"\nlabel = \"X\"\ndo = \"cut\"\nsite = \"campus1\"\nlasts = \"4min\"\n";
    let report = simulate(&text, 3);
    assert!(report.is_complete);
    // Each of the 80 tasks needs only one attempt.
    assert_eq!(report.assigned, 80, "{:?}", report.losses);
    assert_attempts_add_up(&report);
}

#[test]
fn crashed_master_recovers_from_its_journal() {
    let text = TWO_WORKERS.to_owned()
        + "[[event]]\nat = \"90s\"\nlabel = \"X\"\ndo = \"crash\"\nname = \"m\"\nlasts = \"30s\"\n";
    let report = simulate(&text, 3);
    assert!(report.is_complete);
    assert_eq!(report.received, 10);
    assert_eq!(report.core_days.lost, 0.0, "the crash loses no work");
    assert_attempts_add_up(&report);
}

#[test]
fn exhausted_pool_ends_the_run_and_is_reported() {
    let report = simulate(&format!("{TWO_WORKERS}walltime = \"150s\"\n"), 1);
    assert!(!report.is_complete);
    // Each worker finishes two tasks within its 150 s, and is not replaced.
    assert_eq!((report.assigned, report.received), (4, 4));
    let ended = report.ended_pools.iter().next();
    assert!(ended.is_some_and(|(pool, at_s)| pool == "p" && (150.0..151.0).contains(at_s)));
}

#[test]
fn late_submits_and_long_tasks_complete() {
    for run in ["run = \"1min\"\nat = \"70d\"", "run = \"80d\""] {
        let text = TWO_WORKERS.replace("run = \"1min\"", run);
        assert!(simulate(&text, 1).is_complete, "{run}");
    }
    // The simulation must also wait for a pool that opens late.
    assert!(simulate(&format!("{TWO_WORKERS}from = \"300d\"\n"), 1).is_complete);
}

#[test]
fn results_and_waits_are_shown_by_master_category_pool_and_site() {
    let text = TWO_WORKERS.to_owned()
        + "[[work]]\ncategory = \"d\"\ntasks = 2\nrun = \"3min\"\nfails = 1\n";
    let report = simulate(&text, 1);
    let group = |by: &str, name: &str| {
        let mut groups = report.groups.iter();
        let actual = groups.find(|group| (&*group.by, &*group.name) == (by, name));
        actual.cloned().expect("the report has the group")
    };
    let [c, d] = ["c", "d"].map(|name| group("category", name));
    assert_eq!((c.received, c.failed, d.received, d.failed), (10, 0, 0, 2));
    assert_eq!((c.goodput, d.goodput), (1.0, 0.0));
    // Category `c` takes five rounds of a minute each, so its median task starts at 120 s and ends
    // at 180 s. Category `d` then runs from 300 s to 480 s.
    assert!((118.0..121.0).contains(&c.wait_p50_s), "{}", c.wait_p50_s);
    assert!((300.0..303.0).contains(&d.wait_p50_s), "{}", d.wait_p50_s);
    for (by, name) in [("master", "m"), ("pool", "p"), ("site", "p")] {
        let all = group(by, name);
        assert_eq!((all.received, all.failed, all.lost), (10, 2, 0), "{by}");
    }
    assert!((179.0..182.0).contains(&report.done.p50_s), "{:?}", report.done);
    assert!((479.0..484.0).contains(&report.done.p99_s), "{:?}", report.done);
}

#[test]
fn evictions_below_a_foreman_are_reported_as_evictions() {
    let text = TWO_WORKERS.replace("[[work]]", "[[site]]\nname = \"s\"\n[[work]]")
        + "site = \"s\"\neviction = \"150s\"\nqueue = \"10s\"\nstays = \"1d\"\n";
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    let causes: Vec<_> = report.losses.keys().copied().collect();
    assert_eq!(causes, ["evicted"]);
    assert_attempts_add_up(&report);
}

#[test]
fn stragglers_are_judged_by_their_category() {
    let mut text = TWO_WORKERS.replace("run =", "fast_abort = 2\nrun =");
    text += "[[work]]\ncategory = \"d\"\ntasks = 20\nrun = \"3min\"\nfast_abort = 3\n";
    // `fast_abort = N` aborts an attempt after N times its category's usual run time. Here that is
    // 2 times 60 s, and 3 times 180 s.
    let thresholds: Vec<_> = simulate(&text, 1).abort_lines.into_iter().collect();
    assert_eq!(thresholds, [("c".to_owned(), 120.0), ("d".to_owned(), 540.0)]);
}

/// An on-demand pool has workers only while tasks are waiting or running. The report divides the
/// workers' time into queued, used and idle time.
#[test]
fn on_demand_pool_starts_workers_for_waiting_tasks() {
    let pool_keys = "max_workers = 2\nbacklog = 2\nidle_timeout = \"1min\"\nqueue = \"30s\"\n";
    let text = TWO_WORKERS.replace("at_once = 2\n", pool_keys)
        + "[[work]]\ncategory = \"late\"\nat = \"1h\"\ntasks = 1\nrun = \"1min\"\n";
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    let workers_at_minute = |minute: u64| {
        let later = report.timeline.iter().find(|point| point.at_s >= minute * 60);
        later.map(|point| point.workers[0])
    };
    assert_eq!(
        [workers_at_minute(2), workers_at_minute(30), workers_at_minute(61)],
        [Some(2), Some(0), Some(1)]
    );
    let [time] = &report.pool_times[..] else {
        panic!("{:?}", report.pool_times);
    };
    let minutes = [time.queued_h, time.used_h, time.idle_h].map(|hours| hours * 60.0);
    // Three workers queue for 30 s each, and 11 tasks run for a minute each. The idle time is
    // mostly the first two workers' one-minute timeout.
    let expected = [1.5, 11.0, 2.5];
    let is_near = |(measured, expected): (&f64, &f64)| (measured - expected).abs() < 1.0;
    assert!(minutes.iter().zip(&expected).all(is_near), "{minutes:?}");
}

#[test]
fn idle_pool_keeps_min_workers() {
    let pool_keys = "max_workers = 2\nmin_workers = 1\nidle_timeout = \"1min\"\n";
    let text = format!("span = \"2h\"{}", TWO_WORKERS.replace("at_once = 2\n", pool_keys));
    let report = simulate(&text, 1);
    let last = report.timeline.last().map(|point| point.workers.clone());
    // Two workers were started, and one remains at the end.
    assert_eq!((last, report.workers), (Some(vec![1]), 2));
}

#[test]
fn a_task_for_a_whole_worker_starts_among_many_small_ones() {
    let mut text = r#"
about = "A wide task, and small ones that do not end."
[[master]]
name = "m"
[[work]]
category = "wide"
tasks = 1
run = "10min"
cores = 8
at = "61min"
[[pool]]
name = "p"
machines = 1
at_once = 1
cores = 8
"#
    .to_owned();
    for hour in 0..10 {
        text += &format!(
            "[[work]]\ncategory = \"narrow\"\ntasks = 50\nat = \"{hour}h\"\nrun = {{ uniform = {{ low = \"5min\", high = \"15min\" }} }}\n"
        );
    }
    let report = simulate(&text, 1);
    // The wide task needs all 8 cores. Look for the first time after its submit (3,660 s) at which
    // only one task runs.
    let single_task_points = report.timeline.iter();
    let single_task_points =
        single_task_points.filter(|point| point.at_s > 3_660 && point.running == 1);
    let wide_start_s =
        single_task_points.map(|point| point.at_s).next().expect("the wide task runs");
    // The wide task is submitted after 61 minutes. The small tasks ahead of it start within another
    // hour, and run for at most 15 minutes.
    assert!(wide_start_s < 8_640, "{wide_start_s}");
    assert!(report.is_complete);
}

#[test]
fn tasks_do_not_wait_at_a_busy_site_while_another_is_idle() {
    let report = simulate(
        r#"
about = "One site is shared and busy, the other idle."
span = "6h"
[[master]]
name = "long"
[[master]]
name = "short"
[[site]]
name = "busy"
[[site]]
name = "idle"
under = "short"
[[work]]
master = "long"
category = "l"
tasks = 100
run = "4h"
[[work]]
master = "short"
category = "s"
tasks = 40
run = "10min"
at = "1h"
[[pool]]
name = "p"
site = "busy"
machines = 10
at_once = 10
[[pool]]
name = "q"
site = "idle"
machines = 10
at_once = 10
"#,
        1,
    );
    // The 40 short tasks arrive at 3,600 s. No long task can have finished by 7,500 s.
    let early_results = report.timeline.iter().filter(|point| point.at_s < 7_500);
    let early_results = early_results.map(|point| point.received).max();
    assert_eq!(early_results, Some(40), "four rounds at the idle site take 40 min");
}

/// Run times of microseconds make a worker prefetch many tasks. If longer tasks follow, the
/// prefetched tasks are returned and redistributed.
#[test]
fn long_tasks_after_many_quick_ones_are_shared_out() {
    for site in ["", "[[site]]\nname = \"s\"\nlink = { latency = \"100us\" }\n"] {
        let mut text = format!(
            "about = \"Quick, then slow.\"\n[[master]]\nname = \"m\"\nlink = {{ latency = \"100us\" }}\n{site}"
        );
        for (tasks, run, at) in [(400, "20us", "0s"), (20, "400ms", "10s")] {
            text += &format!(
                "[[work]]\ncategory = \"c\"\ntasks = {tasks}\nrun = \"{run}\"\nat = \"{at}\"\n"
            );
        }
        text += "[[pool]]\nname = \"p\"\nmachines = 2\nat_once = 2\n";
        if !site.is_empty() {
            text += "site = \"s\"\n";
        }
        let report = simulate(&text, 1);
        // The 20 long tasks arrive after 10 s. Split evenly between two workers, they take 4 s.
        assert!(report.makespan_s < 14.1, "{}", report.makespan_s);
    }
}

#[test]
fn closing_hours_and_outages_evict_all_workers() {
    // The pool is open until 04:00 and again from 20:00. Each worker has three tasks of three
    // hours.
    let text =
        TWO_WORKERS.replace("tasks = 10", "tasks = 6").replace("run = \"1min\"", "run = \"3h\"")
            + "hours = \"20:00-04:00\"\n";
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    // Two tasks finish at 03:00, two are evicted at 04:00, two finish at 23:00 and two at 02:00.
    assert!((93_600.0..93_700.0).contains(&report.makespan_s), "{}", report.makespan_s);
    assert_eq!(report.losses["evicted"], 2);

    // Now the pool alternates between 150 s of work and a 600 s outage. In each such cycle, four
    // one-minute tasks finish and two are evicted. Ten tasks take two cycles plus one minute.
    let text = TWO_WORKERS.to_owned() + "outages = { every = \"150s\", lasts = \"10min\" }\n";
    let report = simulate(&text, 1);
    assert!(report.is_complete);
    assert_eq!(report.losses["evicted"], 4);
    assert!((1_559.0..1_565.0).contains(&report.makespan_s), "{}", report.makespan_s);
}

#[test]
fn hung_tasks_are_ended_by_fast_abort_and_never_without_it() {
    let run_with_hangs = |extra_keys: &str| {
        let text =
            TWO_WORKERS.replace("tasks = 10", &format!("tasks = 200\nhangs = 0.05\n{extra_keys}"));
        simulate(&text.replace("machines = 2\nat_once = 2", "machines = 9\nat_once = 20"), 1)
    };
    let report = run_with_hangs("fast_abort = 3");
    assert!(report.is_complete);
    assert!(report.losses["fast_abort"] > 2, "{:?}", report.losses);
    let report = run_with_hangs("");
    // `open` counts the attempts that never ended.
    assert!(!report.is_complete && report.losses["open"] > 2);
}
