//! Tests that pipelines, chains and long tasks keep two sites busy through a night without the
//! master (guarantee F8), and that the morning repeats nothing.
//!
//! Each campaign is compared with the same campaign without an absence. As a control, it also runs
//! without reserves.

use std::fmt::Write;

use muster_sim::run::RunReport;

use crate::common::simulate;

#[test]
fn f8_a_pipeline_of_two_steps_keeps_the_slots_busy() {
    let rows = rows_of(160, |n| format!("a{n},1200,\nb{n},3600,a{n}\n"));
    assert_busy_all_night(JOBS, JOBS, &rows);
}

#[test]
fn f8_chains_of_thirty_steps_keep_the_slots_busy() {
    for chains in [16, 32] {
        let rows = rows_of(30 * chains, |n| match n.checked_sub(chains) {
            Some(previous) => format!("t{n},1500,t{previous}\n"),
            None => format!("t{n},1500,\n"),
        });
        assert_busy_all_night(JOBS, JOBS, &rows);
    }
}

#[test]
fn f8_chains_are_dealt_again_when_the_workers_of_a_site_start_late() {
    let rows = rows_of(32 * 12, |n| match n.checked_sub(32) {
        Some(previous) => format!("t{n},1500,t{previous},\n"),
        None => format!("t{n},1500,,in{n}:1MB\n"),
    });
    let rows = rows.replace("run_time,after", "run_time,after,inputs");
    for queue in ["20min", "50min"] {
        assert_busy_all_night(JOBS, &format!("queue = '{queue}'\nwalltime = '24h'"), &rows);
    }
}

#[test]
fn f8_branches_that_merge_keep_the_slots_busy() {
    let rows =
        rows_of(160, |n| format!("a{n},900,\nb{n},900,a{n}\nc{n},900,a{n}\nd{n},1800,b{n} c{n}\n"));
    assert_busy_all_night(JOBS, JOBS, &rows);
}

#[test]
fn f8_tasks_with_checkpoints_outlast_many_batch_jobs() {
    let jobs = "queue = '1min'\nwalltime = '1h'\nnotice = '1min'";
    assert_busy_all_night(jobs, jobs, "tasks = 16\nrun = '11h'\ncheckpoint = '1MB'");
}

#[test]
fn f8_a_site_whose_jobs_never_start_takes_no_work_from_the_other() {
    assert_busy_all_night(JOBS, "queue = '100h'", "tasks = 240\nrun = '20min'");
}

#[test]
fn f5_the_night_of_a_late_site_is_not_computed_again() {
    let late = "[[event]]\nat = '535min'\ndo = 'cut'\nsite = 's1'\nlasts = '2h'\n";
    let chains = rows_of(16 * 18, |n| match n.checked_sub(16) {
        Some(previous) => format!("t{n},1500,t{previous}\n"),
        None => format!("t{n},1500,\n"),
    });
    for work in ["tasks = 360\nrun = '20min'", &chains] {
        let reference = simulate_campaign(12, JOBS, JOBS, work, "");
        let report = simulate_campaign(12, JOBS, JOBS, work, &format!("{NIGHT}{late}"));

        // The late site has done half of the work.
        let repeated =
            (report.core_days.lost - reference.core_days.lost) / (reference.core_days.busy / 2.0);
        println!("repeated {repeated:.3}");
        assert!(report.is_complete && repeated <= 0.05, "{repeated}");
    }
}

fn assert_busy_all_night(first_pool: &str, second_pool: &str, work: &str) {
    let running_at_night = |reserve_hours, events| {
        let report = simulate_campaign(reserve_hours, first_pool, second_pool, work, events);
        assert_eq!(report.failed, 0);
        let night = report.timeline.iter().filter(|point| (3_600..9 * 3_600).contains(&point.at_s));
        let running = Vec::from_iter(night.map(|point| point.running));
        running.iter().sum::<u64>() as f64 / running.len() as f64
    };
    let reference = running_at_night(12, "");
    let [without, with] = [0, 12].map(|hours| running_at_night(hours, NIGHT) / reference);
    println!("busy {with:.3}, and {without:.3} without reserves, of {reference:.1} slots");
    assert!(reference > 7.0 && without < 0.6 && with >= 0.9, "{reference} {without} {with}");
}

/// Returns the keys of a `[[work]]` table that lists tasks.
fn rows_of(count: u32, rows: impl Fn(u32) -> String) -> String {
    format!("list = '''\nid,run_time,after\n{}'''", String::from_iter((0..count).map(rows)))
}

/// Simulates two sites with eight slots each. The pools' and the work's further keys are given.
fn simulate_campaign(
    reserve_hours: u32,
    first_pool: &str,
    second_pool: &str,
    work: &str,
    events: &str,
) -> RunReport {
    let mut text = "span = '16h'\n[[master]]\nname = 'm'\n".to_owned();
    for (site, pool) in [first_pool, second_pool].iter().enumerate() {
        writeln!(
            text,
            "[[site]]\nname = 's{site}'\nreserve_hours = {reserve_hours}\n\
             [[pool]]\nname = 'p{site}'\nsite = 's{site}'\nmachines = 8\ncores = 4\nmax_workers = 2\n{pool}"
        )
        .unwrap();
    }
    simulate(&format!("{text}[[work]]\ncategory = 'c'\n{work}\n{events}"), 1)
}

const JOBS: &str = "queue = '2min'\nwalltime = '3h'";
const NIGHT: &str = "[[event]]\nat = '1h'\ndo = 'suspend'\nname = 'm'\nlasts = '8h'\n";
