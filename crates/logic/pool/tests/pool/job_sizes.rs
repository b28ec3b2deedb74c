//! Tests which resources a pool requests in addition to the user's submit options, and how it
//! parses the allocations that PBS reports.

use std::collections::{BTreeMap, BTreeSet};

use muster_pool::systems::JobSubmission;
use muster_pool::systems::pbs_record::HostAllocation;
use muster_pool::{BatchSystem, Definition, JobFiles, Pool, WorkerUse};
use muster_proto::fit::WorkerLimits;
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};

#[test]
fn slurm_jobs_request_only_unspecified_resources() {
    // Each task needs 100 MiB. For example, `-n 2 --cpus-per-t=3` gives 6 cores, so the pool
    // requests 600 MiB for six 1-core tasks.
    for (options, task_cores, expected_options) in [
        ("-p long", 2, "--ntasks=1 --cpus-per-task=2 --mem=100M"),
        ("--ntasks-per-node=4", 2, "--cpus-per-task=1 --mem=200M"),
        ("--tasks-per-node 4", 1, "--cpus-per-task=1 --mem=400M"),
        ("-n2", 3, "--cpus-per-task=2 --mem=100M"),
        ("-n 2 --cpus-per-t=3", 1, "--mem=600M"),
        ("-Hc4 --mem-per-cpu 1G", 1, "--ntasks=1"),
        ("--exclusive=user --mem=1G", 2, "--ntasks=1 --cpus-per-task=2"),
    ] {
        let line = submit_line(BatchSystem::Slurm, options, task_cores);
        assert!(line.contains(&format!("--nodes=1 {expected_options} {options} ")), "{line}");
    }
}

#[test]
fn qsub_jobs_request_only_unspecified_resources() {
    for (system, options, expected_options) in [
        (BatchSystem::Pbs, "-q long", " -l select=1:ncpus=1:mem=100mb"),
        (BatchSystem::Pbs, "-l ncpus=2,mem=1gb", ""),
        (BatchSystem::Pbs, "-l mem=1gb", " -l ncpus=1"),
        (BatchSystem::Pbs, "-lncpus=4", " -l mem=400mb"),
        // `h_vmem` is per slot: (4 tasks of 100 MiB + 512 MiB for the worker) / 4 slots.
        (BatchSystem::GridEngine, "-pe smp 4", " -l h_vmem=228M"),
    ] {
        let line = submit_line(system, options, 1);
        assert!(line.contains(&format!("output{expected_options} {options} ")), "{line}");
    }
}

#[test]
fn a_job_is_retired_if_its_memory_leaves_granted_cores_idle() {
    // The job has memory for one 1-core task. If it is granted 4 cores, 3 stay idle, so the pool
    // retires it: the job gets no more tasks and is then replaced.
    for (cores, retired_count) in [(1, 0), (4, 1)] {
        let definition = definition(BatchSystem::Slurm, "-p whole");
        let mut pool = Pool::default();
        pool.plan(NOW, &definition, &[tasks(1)]);
        // The batch system accepts job 1 under the id 7, and its worker connects.
        pool.record_submission(1, Ok("7".to_owned().into()));
        let limits = WorkerLimits {
            shape: tasks(cores).resources,
            counted: Default::default(),
            features: BTreeSet::new(),
            time: None,
            unseen_places: BTreeSet::new(),
            protection: None,
        };
        pool.observe(
            NOW,
            &definition,
            &BTreeMap::from([(definition.job_name(1), WorkerUse { slots: cores, tasks: 1 })]),
        );
        pool.record_samples(NOW, &definition, &[(definition.job_name(1), limits)]);

        // As in real use, the waiting tasks come in two groups: those at the foreman, and those at
        // the master.
        pool.plan(NOW + 10_000, &definition, &[WaitingTasks { count: 1, ..tasks(1) }, tasks(1)]);

        assert_eq!(pool.retired_jobs().count(), retired_count);
    }
}

#[test]
fn a_job_has_memory_for_the_larger_tasks_that_will_run_in_it() {
    // Three groups of tasks wait, with the memory needs in `task_mib`. The 4-core job is sized for
    // the first group: 4 x 100 MiB. If one task of a larger group fits into that memory, the
    // request grows to hold four such tasks.
    for (task_mib, job_mib) in [
        // 350 fits into 400, which gives 1,400. 9,000 does not fit.
        ([100, 350, 9_000], 1_400),
        ([100, 900, 900], 400),
        // 250 fits into 400, which gives 1,000. Then 900 fits too, which gives 3,600.
        ([100, 900, 250], 3_600),
    ] {
        let waiting = task_mib.map(|mib| {
            let mut group = tasks(1);
            group.resources.memory_bytes = mib << 20;
            group
        });
        let mut pool = Pool::default();
        pool.plan(NOW, &definition(BatchSystem::Slurm, "-c4"), &waiting);
        assert_eq!(pool.jobs[&1].shape.memory_bytes >> 20, job_mib);
    }
}

#[test]
fn pbs_allocation_covers_the_whole_node_only_if_exclusive() {
    let record = include_str!("../../../../../tests/batch/pbs-samples/qstat-f.txt");
    // In the samples, the job has requested 2 cores of a node with 4 cores and 2 GPUs.
    for (placement, cores, gpus) in [("scatter", 2, 0), ("scatter:excl", 4, 2)] {
        let mut allocation =
            HostAllocation::parse(&record.replace("scatter", placement), "12.head", 1).unwrap();
        assert!((Span::secs(500)..=Span::secs(600)).contains(&allocation.time_left.unwrap()));
        allocation.add_exclusive_nodes(include_str!(
            "../../../../../tests/batch/pbs-samples/pbsnodes-a.txt"
        ));
        assert_eq!(
            allocation.size,
            Resources { memory_bytes: 200 << 20, gpus, ..Resources::cores(cores) }
        );
    }
}

#[test]
fn pbs_chunks_on_one_host_add_up() {
    let record = "Job Id: 7.h\n    exec_host = a/0*4+b/0*2+a/\n\t1*4\n    exec_vnode = (a[0]:ncpus=3+a[1]:ncpus=1)+(b:ncpus=2)+(a[1]:ncpus=4)\n";
    // Host 0 (`a`) has two chunks of 4 cores, and host 1 (`b`) has one chunk of 2 cores.
    let sizes = [0, 1].map(|host| HostAllocation::parse(record, "7.h.org", host).unwrap().size);
    assert_eq!(sizes, [8, 2].map(Resources::cores));
}

fn definition(system: BatchSystem, options: &str) -> Definition {
    Definition {
        options: options.split(' ').map(str::to_owned).collect(),
        max_workers: 1,
        ..Definition::new("p", "0a", system)
    }
}

/// Returns a group of 99 waiting tasks that each need `cores` cores and 100 MiB.
fn tasks(cores: u32) -> WaitingTasks {
    WaitingTasks {
        resources: Resources { memory_bytes: 100 << 20, ..Resources::cores(cores) },
        count: 99,
        ..WaitingTasks::default()
    }
}

/// Returns the submit command for a pool's first job, given tasks that need 100 MiB each.
fn submit_line(system: BatchSystem, options: &str, task_cores: u32) -> String {
    first_submit_line(&definition(system, options), tasks(task_cores))
}

/// Returns the submit command for the first job that a pool plans for `tasks`.
pub fn first_submit_line(definition: &Definition, tasks: WaitingTasks) -> String {
    let mut pool = Pool::default();
    pool.plan(NOW, definition, &[tasks]);
    let submission = JobSubmission {
        definition: &definition.for_job(&pool.jobs[&1]),
        job: &pool.jobs[&1],
        files: &JobFiles::default(),
        script: "",
        identity: "",
        excluded: &[],
        unfinished: &[],
        program: &muster_pool::systems::Program::default(),
    };
    definition.system.submit(&submission)[0].words.join(" ")
}

const NOW: u64 = 1_700_000_000_000;
