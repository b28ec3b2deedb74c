//! Tests scenarios that read their jobs and host availability from trace files.

use muster_sim::scenario::Scenario;

use crate::common::*;

const JOB_LIST_SCENARIO: &str = r#"
about = "Jobs and hosts from files."
[[master]]
name = "m"
link = { latency = "0s" }
[[work]]
from = "jobs.csv"
[[pool]]
name = "p"
cores = 4
"#;

#[test]
fn each_job_of_a_list_runs_once_at_its_time() {
    let jobs = "submit,run_time,cores,category,input,output\n0,60,1,a,,\n100,30,4,b,5MB,1MB\n100,90,1,a,,\n";
    let text = format!("{JOB_LIST_SCENARIO}machines = 1\nat_once = 1\n");
    let report = simulate_with_files(&text, &[("jobs.csv", jobs)]);
    assert!(report.is_complete);
    let rows = report.tasks.iter().map(|task| {
        let started = task.started_s.expect("the task has started");
        (&*task.category, task.cores, started.round(), task.ended_s.round())
    });
    // Each row is `(category, cores, start in seconds, end in seconds)`.
    let rows: Vec<_> = rows.collect();
    assert_eq!(rows, [("a", 1.0, 0.0, 60.0), ("b", 4.0, 100.0, 130.0), ("a", 1.0, 130.0, 220.0)]);
    assert!((219.0..222.0).contains(&report.makespan_s), "{}", report.makespan_s);
    let output = report.links.iter().map(|link| link.files_up).sum::<u64>();
    assert_eq!(output, 1_000_000);
}

#[test]
fn workers_run_only_while_their_host_is_available() {
    let jobs = "run\n100\n100\n100\n";
    let hosts = "host,from,to\na,0,150\na,300,1000\nb,50,170\n";
    let text =
        format!("{JOB_LIST_SCENARIO}hosts = \"hosts.csv\"\n").replace("cores = 4", "cores = 1");
    let report = simulate_with_files(&text, &[("jobs.csv", jobs), ("hosts.csv", hosts)]);
    assert!(report.is_complete);
    // One task runs on `a` until 100 s, and one on `b` until 150 s. The third task is evicted from
    // `a` at 150 s and from `b` at 170 s. It finally runs on `a` from 300 s to 400 s.
    assert!((399.0..402.0).contains(&report.makespan_s), "{}", report.makespan_s);
    assert_eq!(report.losses["evicted"], 2);
    assert_eq!((report.workers, report.machines), (2, 2));
}

#[test]
fn invalid_job_list_error_names_the_file_and_the_problem() {
    let text = format!("{JOB_LIST_SCENARIO}machines = 1\nat_once = 1\n");
    let mut read = |_: &str| Ok("id\n1\n".to_owned());
    let error = Scenario::load(&text, &[], &mut read).expect_err("no run times");
    let message = error.to_string();
    assert!(
        message.contains("jobs.csv") && message.contains("no column with run times"),
        "{message}"
    );
}

#[test]
fn a_pool_sizes_its_jobs_only_if_the_scenario_asks_for_it() {
    let jobs = format!("run_time,cores,memory\n{}", "3600,2,3GB\n".repeat(8));
    let run_pool = |size_jobs: bool| {
        let keys =
            format!("machines = 2\nmax_workers = 2\nmemory = '16GB'\nsize_jobs = {size_jobs}");
        simulate_with_files(&format!("{JOB_LIST_SCENARIO}{keys}"), &[("jobs.csv", &jobs)])
    };

    // Two whole 4-core machines run the eight 2-core tasks in two rounds. Two batch jobs sized to 2
    // cores need four rounds.
    let whole = run_pool(false);
    let sized = run_pool(true);

    assert_near(whole.makespan_s, 2.0 * 3_600.0, 0.01);
    assert_near(sized.makespan_s, 4.0 * 3_600.0, 0.01);
    assert!(sized.core_days.idle < 0.01 * sized.core_days.busy);
}

#[test]
fn a_suspended_master_gets_no_results_and_continues_when_it_wakes_up() {
    let text = format!(
        "{JOB_LIST_SCENARIO}site = 's'\ntotal_workers = 1\n[[site]]\nname = 's'\n\
         [[event]]\nat = '90min'\ndo = 'suspend'\nname = 'm'\nlasts = '8h'\n"
    );

    let report = simulate_with_files(&text, &[("jobs.csv", "run_time,cores\n1h,4\n1h,4\n1h,4\n")]);

    let ends = report.tasks.iter().map(|task| (task.ended_s as u64 / 600, task.attempts));
    // Each pair is `(end time in units of 10 minutes, attempts)`. The first result arrives after
    // 1 h, the second when the master wakes up at 9.5 h, and the third an hour later.
    assert_eq!(Vec::from_iter(ends), [(6, 1), (57, 1), (63, 1)]);
}
