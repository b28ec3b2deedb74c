//! Tests scenarios whose tasks span nodes.

use crate::common::{assert_near, simulate};

const SITE: &str = "[[master]]\nname = 'm'\n[[site]]\nname = 's'\n\
    [[pool]]\nname = 'p'\nsite = 's'\nmachines = 8\ncores = 4\nmax_workers = 8\n";

#[test]
fn eight_nodes_run_four_tasks_of_two_nodes_at_a_time() {
    let work = "[[work]]\ncategory = 'mpi'\ntasks = 40\nrun = '1h'\nnodes = 2\ncores = 4\n";
    let report = simulate(&format!("{SITE}{work}"), 1);
    assert_eq!((report.received, report.workers), (40, 4));
    assert_near(report.makespan_s, 10.0 * 3_600.0, 0.02);
    assert_near(report.busy_cpu_days, 40.0 * 8.0 / 24.0, 0.01);
}

#[test]
fn a_recorded_job_is_split_unless_the_scenario_runs_whole_jobs() {
    let work = "[[work]]\nlist = '''\nJobID|Elapsed|AllocTRES\n1|1:00:00|cpu=12,node=3\n'''\n";
    let tasks = |key| simulate(&format!("{SITE}{work}{key}"), 1).received;
    assert_eq!(["", "whole_jobs = true"].map(tasks), [3, 1]);
}
