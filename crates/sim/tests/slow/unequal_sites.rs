//! Scheduling tests with slow sites, mixed task sizes and contested resources. They check fair
//! service order (guarantee S3), and that a slow site does not hold up other work (guarantee S4).
//!
//! Scenarios are TOML, with commas in place of newlines. Workers have eight cores, and `at_once` is
//! the number of workers that a site starts with. A test's submits are named `c0`, `c1` and so on.

use muster_sim::run::RunReport;

use crate::common::simulate_with_overrides;

#[test]
fn s4_slow_site_delays_neither_later_nor_speculative_submits() {
    // The far site has either slow CPUs, or a slow link that must carry large outputs.
    for (slow_site, keys) in [
        (site_toml("far", "1Gbit/s", "at_once = 1,speed.mean = 0.1"), ""),
        (site_toml("far", "5Mbit/s", "at_once = 1"), "output = '500MB'"),
    ] {
        let submit_keys = format!("tasks = 64,run = '10min',{keys}");
        let sites = site_toml("near", "1Gbit/s", "at_once = 2") + &slow_site;
        let report =
            simulate_submits(&sites, &[&submit_keys, &format!("{submit_keys},at = '10h'")]);
        // The near site alone would need four rounds of 10 minutes per submit. During the first
        // submit (`c0`), the far site is not yet known to be slow. By the second (`c1`), it is.
        assert!(makespan_minutes(&report, "c0") > 90, "the slow site delays the first submit");
        assert!(makespan_minutes(&report, "c1") < 50, "{keys}");
        let report = simulate_submits(&sites, &[&format!("{submit_keys},speculate = 2")]);
        // With speculation, slow tasks get a second attempt, so even the first submit is quick.
        assert!(makespan_minutes(&report, "c0") < 56, "{keys}");
    }
}

#[test]
fn site_that_ran_long_tasks_is_not_mistaken_for_slow() {
    let sites = ["a", "b"].map(|name| site_toml(name, "1Gbit/s", "at_once = 1")).concat();
    // Eight tasks, of which two take 720 s and the others 60 s.
    let uneven = "cores = 4,at = '1min',list = ''',run_time,60,60,720,720,60,60,60,60,'''";
    let report = simulate_submits(&sites, &[uneven, "cores = 4,tasks = 16,run = '3min',at = '1h'"]);
    // Both sites are still used: 16 tasks on 4 slots take four rounds of 3 minutes.
    assert_eq!(makespan_minutes(&report, "c1"), 12);
}

/// Every arrangement of three long and seven short tasks, at a site with one slot and a site with
/// four. A site that has run short tasks too is not slow.
#[test]
fn s1_long_tasks_among_short_ones_leave_no_site_idle_later() {
    let sites = site_toml("small", "1Gbit/s", "at_once = 1")
        + &site_toml("large", "1Gbit/s", "at_once = 4");
    for long_tasks in (0_u32..1 << 10).filter(|tasks| tasks.count_ones() == 3) {
        let seconds =
            (0..10).map(|task| if long_tasks >> task & 1 == 1 { 300 } else { 9 + task % 3 });
        let rows = String::from_iter(seconds.map(|seconds| format!("{seconds},")));
        let mixed = format!("cores = 8,at = '1min',list = ''',run_time,{rows}'''");
        // The later submit has the same category, so a verdict from the first submit applies to it.
        let later = "[[work]],category = 'c0',cores = 8,tasks = 10,run = '1h',at = '1h'";

        let report = simulate_submits(&sites, &[&format!("{mixed},{later}")]);

        assert_eq!(makespan_minutes(&report, "c0"), 120, "after {rows}");
    }
}

/// The master leases consecutive tasks to one site. If the tasks are sorted by run time, each site
/// therefore measures other run times, although the sites are equally fast.
#[test]
fn s1_sorted_tasks_take_as_long_at_equal_sites_as_at_one_site() {
    const WORKERS: u64 = 8;
    const SLOTS: u64 = 8 * WORKERS;
    let rising = |count: u64| (1..=count).map(move |task| 1_200 * task / count);
    // Run times in seconds. The sweep has three parameter values, with 1, 5 and 25 minutes.
    let sweep = [60, 300, 1_500].map(|seconds| [seconds; SLOTS as usize * 2 / 3]);
    let workloads: [(&str, Vec<u64>); 5] = [
        ("rising", rising(3 * SLOTS).collect()),
        ("falling", rising(3 * SLOTS).rev().collect()),
        ("rising, then constant", rising(SLOTS).chain([1_200; 2 * SLOTS as usize]).collect()),
        ("falling from a heavy tail", (0..3 * SLOTS).map(|task| 24_000 / (task + 20)).collect()),
        ("a parameter sweep", sweep.concat()),
    ];
    let mut too_slow = Vec::new();
    for (name, run_times) in workloads {
        let rows = String::from_iter(run_times.iter().map(|seconds| format!("{seconds},")));
        let submit = format!("at = '1min',list = ''',run_time,{rows}'''");
        let minutes_at = |site_count: u64| {
            let workers = format!("at_once = {}", WORKERS / site_count);
            let sites = (0..site_count).map(|n| site_toml(&format!("s{n}"), "1Gbit/s", &workers));
            makespan_minutes(&simulate_submits(&String::from_iter(sites), &[&submit]), "c0")
        };
        let reference = minutes_at(1);
        for site_count in [2, 4, 8] {
            let minutes = minutes_at(site_count);
            if minutes * 100 > reference * 105 {
                too_slow.push(format!(
                    "{name}: {minutes} min at {site_count} sites, {reference} min at one"
                ));
            }
        }
    }
    assert!(too_slow.is_empty(), "{too_slow:#?}");
}

#[test]
fn slow_site_is_detected_although_tasks_are_sorted() {
    let sites = site_toml("near", "1Gbit/s", "at_once = 2")
        + &site_toml("far", "1Gbit/s", "at_once = 1,speed.mean = 0.1");
    let rising = Vec::from_iter((0..256).map(|task| format!("{},", 300 + 2 * task)));
    let falling = Vec::from_iter(rising.iter().rev().cloned());
    for rows in [rising.concat(), falling.concat()] {
        let sorted = format!("list = ''',run_time,{rows}'''");
        let report = simulate_submits(&sites, &[&sorted, "tasks = 64,run = '10min',at = '10h'"]);
        // The near site alone needs 40 minutes for `c1`. One task at the far site would take 100.
        assert!(makespan_minutes(&report, "c1") < 50);
    }
}

#[test]
fn s4_an_empty_pool_starts_workers_for_tasks_behind_a_slow_link() {
    let sites = site_toml("near", "1Gbit/s", "max_workers = 4,queue = '1min'")
        + &site_toml("far", "1Mbit/s", "at_once = 4");
    let report = simulate_submits(&sites, &["tasks = 32,run = '10min',shared_inputs = ['10GB']"]);
    assert!(makespan_minutes(&report, "c0") < 20);
    // Each task is assigned twice: first to the far site, and then to the near site.
    assert_eq!(report.assigned, 2 * 32);
}

#[test]
fn s3_uncontended_gpus_do_not_reduce_core_share() {
    let report = simulate_submits(
        &site_toml("s", "1Gbit/s", "at_once = 2,gpus = 1"),
        &[
            "tasks = 2,run = '10h',gpus = 1,submitter = 'second'",
            "tasks = 200,run = '10min',at = '1min'",
            "tasks = 12,run = '10min',at = '30min',submitter = 'second'",
        ],
    );
    // The submitter `second` holds both GPUs but still gets 8 of the 16 cores. The GPU tasks use 2
    // of the 8, so the 12 tasks of `c2` take two rounds on 6 cores, after a short wait.
    assert!(makespan_minutes(&report, "c2") < 35);
}

#[test]
fn s3_share_is_project_wide_even_if_tasks_fit_one_site() {
    let narrow = site_toml("narrow", "1Gbit/s", "at_once = 8").replace("cores = 8", "cores = 2");
    let report = simulate_submits(
        &(site_toml("wide", "1Gbit/s", "at_once = 1") + &narrow),
        &[
            "tasks = 500,run = '10min'",
            "tasks = 10,run = '10min',cores = 8,at = '15min',submitter = 'second'",
        ],
    );
    // The 8-core tasks fit only the wide site. Its 8 cores are less than half of the project's 24,
    // so their submitter may keep that whole site for ten rounds of 10 minutes.
    assert!(makespan_minutes(&report, "c1") < 120);
}

#[test]
fn a_table_with_rising_memory_needs_few_batch_jobs() {
    // 32 one-minute tasks that request 200, 210, ..., 510 MiB. A semicolon separates CSV columns.
    let rows = String::from_iter((20..52).map(|row| format!("60;{row}0MiB\n")));
    let report = simulate_submits(
        &site_toml("s", "1Gbit/s", "max_workers = 4,queue = '1min',size_jobs = true"),
        &[&format!("list = \"\"\"\nrun_time;memory\n{rows}\"\"\"")],
    );
    assert!(report.workers <= 8, "{}", report.workers);
}

/// The first submit waits twice in the 20-minute queue, because the pool queues only a few jobs
/// until its first worker connects. It takes about 70 minutes. The second submit waits once and
/// takes about 50. The assertion compares tens of minutes.
#[test]
fn later_submit_waits_in_the_batch_queue_only_once() {
    let report = simulate_submits(
        &site_toml("s", "1Gbit/s", "max_workers = 8,queue = '20min'"),
        &["tasks = 64,run = '30min'", "tasks = 64,run = '30min',at = '4h'"],
    );
    assert_eq!(
        (makespan_minutes(&report, "c0") / 10, makespan_minutes(&report, "c1") / 10),
        (7, 5)
    );
}

/// Returns a site with a pool of eight-core workers. In `pool_keys`, `at_once = N` starts N workers
/// immediately, and `max_workers = N` starts up to N on demand.
fn site_toml(name: &str, bandwidth: &str, pool_keys: &str) -> String {
    format!(
        "[[site]],name = '{name}',link.bandwidth = '{bandwidth}',\
         [[pool]],name = '{name}',site = '{name}',machines = 8,cores = 8,memory = '32GB',disk = '1TB',{pool_keys},"
    )
}

/// Simulates the submits, with categories `c0`, `c1` and so on. In the arguments, a comma stands
/// for a newline and a semicolon for a CSV comma.
fn simulate_submits(sites: &str, submits: &[&str]) -> RunReport {
    let mut text = format!("[[master]],name = 'm',{sites}");
    for (number, keys) in submits.iter().enumerate() {
        text += &format!("[[work]],category = 'c{number}',{keys},");
    }
    let report = simulate_with_overrides(&text.replace(',', "\n").replace(';', ","), "");
    assert_eq!(report.received, report.submitted);
    report
}

/// Returns the minutes from a category's submit to its last result.
fn makespan_minutes(report: &RunReport, category: &str) -> u64 {
    let tasks = report.tasks.iter().filter(|task| task.category == category);
    let minutes = tasks.map(|task| (task.ended_s - task.submitted_s) as u64 / 60);
    minutes.max().unwrap()
}
