//! Compares Muster's schedules with those of an independent list scheduler. Checks that tasks are
//! served in the documented order (guarantee S3), and that a slow site does not hold up work that
//! other sites could do (guarantee S4).
//!
//! Smaller scenarios then test GPUs, time limits and priorities. A wide task needs many cores, and
//! a narrow task needs few.

mod list_scheduler;
mod workload;

use std::collections::BTreeSet;
use std::ops::Range;

use muster_sim::run::RunReport;
use muster_sim::scenario::Scenario;

use self::list_scheduler::{Order, schedule};
use self::workload::{INPUT_MB, RUN_MAX_S, Workload};
use crate::common::{assert_near, simulate, simulate_with_overrides};

/// Returns a message for each metric that is much worse than in the list scheduler's schedule.
/// `ends[submit][task]` is the second at which a task ended.
fn find_delays(workload: &Workload, ends: &[Vec<u64>]) -> Vec<String> {
    let reference = schedule(workload, Order::Shared);
    let mut delays = Vec::new();
    let mut compare = |metric: String, limit_percent: u64, measure: &dyn Fn(&[Vec<u64>]) -> u64| {
        let actual = measure(ends);
        let expected = measure(&reference);
        // Allow one extra task duration, which any scheduler can lose through unlucky timing.
        if actual > expected * limit_percent / 100 + RUN_MAX_S {
            delays.push(format!("{metric}: {actual} s instead of {expected} s"));
        }
    };
    // Relative to the reference, the whole workload may take 115% of the time, and the tasks of
    // each submit may take 150% on average.
    compare("the last task".to_owned(), 115, &|ends| *ends.iter().flatten().max().unwrap());
    for (number, submit) in workload.submits.iter().enumerate() {
        // The mean time from the submit to the end of a task.
        let mean = |ends: &[Vec<u64>]| {
            ends[number].iter().sum::<u64>() / submit.run_times_s.len() as u64 - submit.at_s
        };
        compare(format!("the mean task of submit {number}"), 150, &mean);
    }
    delays
}

/// Returns a message for each kind of waste in a simulation: too many assignments, too many
/// transferred bytes or too many batch jobs.
fn find_waste(workload: &Workload, report: &RunReport) -> Vec<String> {
    // A task with dependencies may be assigned several times. The master leases it to a site before
    // its predecessor ends, and the site returns it if no slot is free or an urgent task (one of
    // higher priority) is waiting.
    let submits = workload.submits.iter();
    let dependent_count: usize = submits
        .clone()
        .map(|submit| submit.run_times_s.len().saturating_sub(submit.stage_width))
        .sum();
    let urgent_count: usize =
        submits.filter(|submit| submit.priority > 0).map(|submit| submit.run_times_s.len()).sum();
    // Each dependent task may be returned twice, and once more per four urgent tasks.
    let extra_assignments = (dependent_count * (2 + urgent_count / 4)) as u64;
    // Count the bytes that the masters send down to the sites.
    let links = report.links.iter().filter(|link| link.upper.starts_with("project"));
    let sent_mb = links.map(|link| link.files_down).sum::<u64>() / 1_000_000;
    // The pool named `sized` requests batch jobs that match the waiting tasks. It should reuse each
    // job (one worker) for about four tasks or more.
    let in_sized_jobs = report.tasks.iter().filter(|task| task.pool == "sized");
    let jobs = BTreeSet::from_iter(in_sized_jobs.clone().map(|task| &task.worker));
    [
        ("assignments", report.assigned, report.submitted * 5 / 4 + extra_assignments),
        ("MB of inputs", sent_mb, report.submitted * INPUT_MB * 13 / 10),
        ("batch jobs", jobs.len() as u64, 8 + in_sized_jobs.count() as u64 / 4),
    ]
    .iter()
    .filter(|(_, actual, limit)| actual > limit)
    .map(|(metric, actual, limit)| format!("{actual} {metric} instead of at most {limit}"))
    .collect()
}

fn assert_good_schedules(generate: fn(u64) -> Workload, seeds: Range<u64>) {
    let mut failures = Vec::new();
    for seed in seeds {
        let workload = generate(seed);
        let mut ends = vec![Vec::new(); workload.submits.len()];
        let report = simulate_with_overrides(&workload.to_toml(), "");
        for task in &report.tasks {
            assert_eq!(task.outcome, "done", "seed {seed}");
            let number: usize = task.category["submit".len()..].parse().unwrap();
            ends[number].push(task.ended_s as u64);
        }
        for (ends, submit) in ends.iter().zip(&workload.submits) {
            assert_eq!(ends.len(), submit.run_times_s.len(), "seed {seed}");
        }
        failures.extend(
            find_delays(&workload, &ends)
                .iter()
                .chain(&find_waste(&workload, &report))
                .map(|delay| format!("seed {seed}, {delay}")),
        );
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn s3_mixed_workloads_end_about_as_soon_as_in_a_list_schedule() {
    assert_good_schedules(Workload::generate, 0..3);
}

#[test]
fn many_seeds_of_mixed_workloads_end_about_as_soon_as_in_a_list_schedule() {
    assert_good_schedules(Workload::generate, 3..60);
}

#[test]
fn s4_tasks_of_many_sizes_run_efficiently_on_unequal_sites() {
    assert_good_schedules(Workload::generate_unequal, 0..2);
}

#[test]
fn many_seeds_of_tasks_of_many_sizes_run_efficiently_on_unequal_sites() {
    assert_good_schedules(Workload::generate_unequal, 2..30);
}

#[test]
fn the_comparison_rejects_first_come_first_served() {
    let is_rejected = |workload: &Workload| {
        !find_delays(workload, &schedule(workload, Order::FirstCome)).is_empty()
    };
    assert!((0..6).map(Workload::generate).filter(is_rejected).count() >= 5);
}

const ONE_WORKER: &str = "[[master]]\nname = 'm'\n\
    [[pool]]\nname = 'p'\nmachines = 1\nat_once = 1\ncores = 8\ngpus = 2\n\
    [[work]]\ncategory = 'c'\ntasks = 8\nrun = '1h'\n";

/// Eight one-hour tasks take four hours on two GPUs.
#[test]
fn gpus_limit_the_tasks_that_run_at_once() {
    assert_near(
        simulate_with_overrides(&format!("{ONE_WORKER}gpus = 1"), "").makespan_s,
        4.0 * 3_600.0,
        0.01,
    );
    let error = Scenario::parse(&format!("{ONE_WORKER}gpus = 3")).unwrap_err();
    assert!(error.to_string().contains("3 GPUs"), "{error}");
}

#[test]
fn a_task_fails_at_its_time_limit() {
    let report = simulate_with_overrides(ONE_WORKER, "time_limit=10min");
    // All eight tasks end, but `received` counts only successful results.
    assert_eq!((report.received, report.tasks.len()), (0, 8));
    assert_near(report.tasks[0].ended_s, 600.0, 0.01);
}

#[test]
fn a_worker_starts_no_task_that_would_outlast_its_job() {
    let report =
        simulate_with_overrides(ONE_WORKER, "tasks=24 time_limit=61min walltime=90min stays=1d");
    // A 90-minute job has time for one round of tasks. A second round would be cut off and rerun.
    assert_eq!(report.received, 24);
    assert!(report.tasks.iter().all(|task| task.attempts == 1));
}

#[test]
fn a_time_limit_that_no_job_offers_is_reported() {
    let note_count = |limit: &str| {
        let text = ONE_WORKER.replace("gpus = 2", "walltime = '2h'");
        Scenario::parse(&format!("{text}time_limit = '{limit}'")).unwrap().notes.len()
    };
    // A 2-hour batch job cannot give a task the full 2 hours, so that limit gets a note.
    assert_eq!((note_count("90min"), note_count("2h")), (0, 1));
}

#[test]
fn gpu_and_time_limit_columns_need_task_prefix() {
    let gpus_and_has_limit = |table: &str| {
        let scenario =
            Scenario::parse(&format!("{ONE_WORKER}[[work]]\nlist = '''\n{table}'''")).unwrap();
        let kind = &scenario.work[1].kinds()[0];
        (kind.gpus, kind.time_limit.is_some())
    };
    assert_eq!(gpus_and_has_limit("run_time,gpus,Time Limit\n5,9,UNLIMITED"), (0, false));
    assert_eq!(gpus_and_has_limit("run_time,task_gpus,task_time_limit\n5,2,60"), (2, true));
}

#[test]
fn a_dependency_between_two_people_is_refused() {
    let list =
        "[[work]]\nlist = '''\nid,run_time,after,task_submitter\na,1,,first\nb,1,a,second\n'''";
    let error = Scenario::parse(&format!("{ONE_WORKER}{list}")).unwrap_err();
    assert!(error.to_string().contains("another `submitter`"), "{error}");
}

/// Simulates one site. Each string holds the comma-separated keys of one `[[pool]]` or `[[work]]`
/// table. The work tables get the categories `c0`, `c1` and so on.
fn simulate_one_site(pools: &[&str], work: &[&str]) -> RunReport {
    let mut text = "[[master]]\nname = 'm'\n[[site]]\nname = 's'\n".to_owned();
    for (number, keys) in pools.iter().enumerate() {
        text += &format!("[[pool]],name = 'p{number}',site = 's',machines = 100,{keys},");
    }
    for (number, keys) in work.iter().enumerate() {
        text += &format!("[[work]],category = 'c{number}',{keys},");
    }
    simulate_with_overrides(&text.replace(',', "\n"), "")
}

/// Returns the minute in which the last task of a category ends.
fn last_minute(report: &RunReport, category: &str) -> u64 {
    let tasks = report.tasks.iter().filter(|task| task.category == category);
    tasks.map(|task| task.ended_s as u64 / 60).max().unwrap()
}

#[test]
fn a_wide_task_that_fits_only_scarce_workers_keeps_its_priority() {
    let report = simulate_one_site(
        &["at_once = 1,cores = 4,memory = '64GB'", "at_once = 4,cores = 2"],
        &[
            "tasks = 80,run = '10min',memory = '16GB'",
            "tasks = 1,run = '1min',cores = 4,priority = 1,at = '5min'",
        ],
    );
    // The wide task starts as soon as the first 10-minute tasks end, and takes one minute.
    assert_eq!(last_minute(&report, "c1"), 11);
}

#[test]
fn a_foreman_starts_no_narrow_task_between_wide_tasks_of_a_higher_priority() {
    let report = simulate_one_site(
        &["at_once = 2,cores = 8"],
        &[
            "tasks = 200,run = '10min'",
            "tasks = 20,run = '10min',cores = 8,priority = 1,at = '5min'",
        ],
    );
    // One round of narrow tasks is followed by ten rounds of wide tasks.
    assert_eq!(last_minute(&report, "c1"), 110);
}

#[test]
fn unmeasured_short_tasks_use_a_worker_that_is_reserved_for_hours() {
    let report = simulate_one_site(
        &["at_once = 1,cores = 8"],
        &[
            "tasks = 1,run = '20h'",
            "tasks = 1,run = '1min',cores = 8,at = '1min'",
            "tasks = 70,run = '10min',at = '2min'",
        ],
    );
    // The worker is reserved for the wide task `c1`, which must wait 1,200 minutes for `c0`. The
    // short tasks `c2` use the seven free cores meanwhile, without delaying `c1`.
    assert!(last_minute(&report, "c2") < 150);
    assert_eq!(last_minute(&report, "c1"), 1_201);
}

#[test]
fn a_pool_does_not_grow_for_tasks_that_end_before_new_jobs_would_start() {
    let report = simulate_one_site(
        &["max_workers = 100,cores = 8,queue = '2min'"],
        &["tasks = 1000,run = '5s'"],
    );
    let paid_hours = 24.0 * (report.core_days.busy + report.core_days.idle);
    assert!(paid_hours < 2.5, "{paid_hours} core-hours for 1.4 hours of work");
}

#[test]
fn replacing_a_worker_for_a_long_task_fails_no_other_task() {
    let report = simulate_one_site(
        &["max_workers = 2,cores = 4,walltime = '1h',queue = '5min'"],
        &[
            "tasks = 200,run = '7min'",
            "tasks = 12,run = '45min',time_limit = '50min',cores = 4,priority = 1,at = '30min'",
        ],
    );
    assert_eq!(report.received, 212);
    // The wide tasks need six rounds, each lasting at most one batch job and its queue wait.
    assert!(last_minute(&report, "c1") < 30 + 6 * 65);
}

#[test]
fn s4_a_site_with_a_slow_uplink_gets_only_as_many_tasks_as_it_uploads() {
    let near = "[[master]]\nname = 'm'\n[[site]]\nname = 'near'\n\
                [[pool]]\nname = 'p'\nsite = 'near'\nmachines = 8\nat_once = 8\n\
                [[work]]\ncategory = 'c'\ntasks = 400\nrun = '10min'\noutput = '500MB'\n";
    let far = "[[site]]\nname = 'far'\nlink = { latency = '100ms', bandwidth = '10Mbit/s' }\n\
               [[pool]]\nname = 'q'\nsite = 'far'\nmachines = 8\nat_once = 8\n";

    let alone = last_minute(&simulate_with_overrides(near, ""), "c");
    // Adding the far site must slow the work down by less than 10%.
    let together = last_minute(&simulate_with_overrides(&format!("{near}{far}"), ""), "c");

    assert!(10 * together < 11 * alone, "{together} min against {alone} min");
}

/// Lets a master with 10-minute tasks and a master with 2-hour tasks compete for one site. Returns
/// the first master's share of the core time.
fn short_master_share(weight: &str) -> f64 {
    let report = simulate(
        &format!(
            r#"
about = "Two masters with plenty of work on one site."
span = "80h"
[[master]]
name = "short"
{weight}
[[master]]
name = "long"
[[site]]
name = "s"
[[work]]
master = "short"
category = "a"
tasks = 20_000
run = "10min"
[[work]]
master = "long"
category = "b"
tasks = 2_000
run = "2h"
[[pool]]
name = "p"
site = "s"
machines = 20
at_once = 20
"#
        ),
        1,
    );
    // Derive the number of long tasks from the mean run time. A long task takes 110 minutes more
    // than a short task.
    let all_tasks = report.received as f64;
    let long_tasks = all_tasks * (report.execution_minutes.mean - 10.0) / 110.0;
    10.0 * (all_tasks - long_tasks) / (10.0 * (all_tasks - long_tasks) + 120.0 * long_tasks)
}

#[test]
fn masters_with_short_and_with_long_tasks_share_a_site_by_weight() {
    for (weight, expected_share) in [("", 0.5), ("weight = 3", 0.75), ("weight = 0.5", 1.0 / 3.0)] {
        let share = short_master_share(weight);
        assert!(
            (0.9 * expected_share..1.1 * expected_share).contains(&share),
            "{share} of {expected_share}"
        );
    }
}
