//! Tests the jobs that a pool submits for tasks that span nodes.

use std::collections::BTreeMap;

use muster_pool::{BatchSystem, Definition, Pool, WorkerUse};
use muster_proto::Resources;
use muster_proto::task::Template;
use muster_proto::wire::WaitingTasks;

use crate::job_sizes::first_submit_line;

const NOW: u64 = 1_700_000_000_000;

#[test]
fn a_job_has_one_rank_for_each_core_unless_the_options_fix_the_layout() {
    use BatchSystem::{Pbs, Slurm};
    for (system, options, expected) in [
        (Slurm, "", "--ntasks-per-node=4 --nodes=3"),
        (Slurm, "-N1 -c2", "--ntasks-per-node=2 -N1 -c2 --nodes=3"),
        (Slurm, "--ntasks-per-node=1", "--cpus-per-task=4 --ntasks-per-node=1 --nodes=3"),
        (Pbs, "", "-l select=3:ncpus=4:mpiprocs=4 -l place=scatter"),
        (
            Pbs,
            "-lplace=pack:excl -l select=2:ncpus=8:mpiprocs=2",
            "-lplace=scatter:excl -l select=3:ncpus=8:mpiprocs=2",
        ),
    ] {
        // The pool's own number of nodes is that of its ordinary jobs.
        let definition = Definition { nodes: Some(2), ..definition(system, options) };
        let line = first_submit_line(&definition, tasks(3, 4, 1));
        let sizes = line.split_once("append ").or(line.split_once("pbs-output ")).unwrap().1;
        assert_eq!(sizes.split(" --job-name").next().unwrap().split(" -N ").next(), Some(expected));
    }
}

#[test]
fn a_pool_says_why_it_cannot_submit_a_job() {
    let slurm = || definition(BatchSystem::Slurm, "");
    for (definition, reason) in [
        (definition(BatchSystem::Local, ""), "a Slurm or PBS pool submits"),
        (Definition { max_workers: 2, ..slurm() }, "--max-workers is 2"),
        (Definition { max_task_nodes: Some(1), ..slurm() }, "--max-task-nodes is 1"),
        (Definition { cores_milli: Some(2_000), ..slurm() }, "it asks for 2"),
        (definition(BatchSystem::Slurm, "--ntasks-per-node=1 -c2"), "it asks for 2"),
        (definition(BatchSystem::Pbs, "-l mem=1gb"), "must describe one node"),
    ] {
        let refusal = Pool::default().refusal(NOW, &definition, &tasks(3, 4, 1)).unwrap();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn b1_each_node_counts_towards_the_maximum_and_is_paid_for() {
    let mut definition =
        Definition { max_workers: 9, backlog: 99, ..definition(BatchSystem::Slurm, "") };
    let mut pool = Pool::default();
    let waiting = [tasks(2, 4, 50), tasks(0, 1, 50)];
    let submitted = pool.plan(NOW, &definition, &waiting).submit;
    assert_eq!(Vec::from_iter(pool.jobs.values().map(|job| job.owned_nodes)), [2, 2, 2, 2, 0]);

    let workers = busy_workers(&mut pool, &definition, &submitted);
    pool.observe(NOW + 10_000, &definition, &workers);
    assert_eq!(pool.paid.core_time.0, (4 * 2 * 4 + 1) * 10_000_000);

    definition.max_workers = 5;
    pool.plan(NOW + 10_000, &definition, &[]);
    assert_eq!(Vec::from_iter(pool.retired_jobs()), [3, 4, 5]);
}

#[test]
fn a_full_pool_gives_up_as_many_jobs_as_a_task_has_nodes() {
    let definition =
        Definition { max_workers: 6, backlog: 99, ..definition(BatchSystem::Slurm, "") };
    let mut pool = Pool::default();
    let submitted = pool.plan(NOW, &definition, &[tasks(0, 1, 50)]).submit;
    let workers = busy_workers(&mut pool, &definition, &submitted);
    pool.observe(NOW + 10_000, &definition, &workers);

    let waiting = [tasks(3, 1, 1), tasks(0, 1, 50)];
    pool.plan(NOW + 10_000, &definition, &waiting);
    assert_eq!(Vec::from_iter(pool.retired_jobs()), [1, 2, 3]);

    // The later tasks do not take the nodes that become free one by one.
    for (ended, submits) in [(1, 0), (2, 0), (3, 1)] {
        pool.jobs.remove(&ended);
        assert_eq!(pool.plan(NOW + 11_000, &definition, &waiting).submit.len(), submits);
    }
    assert_eq!(pool.jobs[&7].owned_nodes, 3);
}

fn definition(system: BatchSystem, options: &str) -> Definition {
    let options = options.split_whitespace().map(str::to_owned).collect();
    Definition { options, ..Definition::new("p", "0a", system) }
}

fn tasks(nodes: u32, cores: u32, count: u64) -> WaitingTasks {
    let request =
        Template { nodes, resources: Resources::cores(cores), ..Template::default() }.request();
    WaitingTasks {
        resources: request.resources,
        counted: request.counted,
        count,
        ..WaitingTasks::default()
    }
}

/// Connects a busy worker for each job.
fn busy_workers(
    pool: &mut Pool,
    definition: &Definition,
    jobs: &[u64],
) -> BTreeMap<String, WorkerUse> {
    jobs.iter().for_each(|job| pool.record_submission(*job, Ok(job.to_string().into())));
    let busy = WorkerUse { slots: 1, tasks: 1 };
    let workers = jobs.iter().map(|job| (definition.job_name(*job), busy)).collect();
    pool.observe(NOW, definition, &workers);
    workers
}
