//! Tests that tasks share GPUs and counted resources (such as licences) without exceeding them, and
//! that MPI programs can run side by side.

use muster_testkit::require_program;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end};
use crate::wait::LONG;

/// Returns a script that briefly holds one of `count` locks, and prints its name. The locks are
/// directories named `PREFIX.1`, `PREFIX.2` and so on. The script fails if all locks are taken,
/// which means that more than `count` tasks run at once.
fn lock_script(lock_prefix: &str, count: u32) -> String {
    format!(
        "for n in $(seq {count}); do mkdir {lock_prefix}.$n 2> /dev/null || continue; \
         echo {lock_prefix}.$n; sleep 0.5; rmdir {lock_prefix}.$n; exit 0; done; exit 1 # {{}}"
    )
}

/// Runs twelve tasks, which must succeed. Returns the distinct file names of the locks that they
/// print.
fn locks_taken(fixture: &Fixture, options: &str, script: &str) -> Vec<String> {
    let mut command = fixture.muster(format!("run --array 1-12 --retries 0 {options} -- sh -c"));
    command.arg(script);
    let stdout = run_to_end(command, LONG).ended_with(0).stdout;
    let mut locks = Vec::from_iter(
        stdout.lines().filter_map(|line| line.rsplit('/').next().map(str::to_owned)),
    );
    assert_eq!(locks.len(), 12);
    locks.sort();
    locks.dedup();
    locks
}

#[test]
fn the_licences_of_a_project_are_shared_by_its_sites() {
    let fixture = Fixture::new();
    let mut master =
        Daemon::listening(&fixture, "master", "master --project p --resource licence=3");
    let master = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&master));
    let _site_worker = Daemon::worker(&fixture, "below", &foreman.address(), 4);
    let _direct_worker = Daemon::worker(&fixture, "direct", &master, 4);
    let script = lock_script(&fixture.path("licence").display().to_string(), 3);
    let locks = locks_taken(&fixture, &format!("--master {master} --resource licence=1"), &script);
    // Tasks did overlap, so the limit was not met merely by running one task at a time.
    assert!(locks.len() > 1, "{locks:?}");
}

#[test]
fn a_counted_resource_of_a_worker_is_found_through_a_foreman() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let master = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&master));
    let _worker_without_resource = Daemon::worker(&fixture, "without", &foreman.address(), 4);
    let line = format!("worker {} --name with --cores 4 --resource port=2", foreman.address());
    let _worker_with_resource = Daemon::mute(&fixture, "with", line);
    let script = lock_script(&fixture.path("port").display().to_string(), 2);
    let locks = locks_taken(&fixture, &format!("--master {master} --resource port=1"), &script);
    assert_eq!(locks, ["port.1", "port.2"]);
}

#[test]
fn fractional_requests_share_a_gpu() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let master = master.address();
    let _worker =
        Daemon::worker_with(&fixture, "w", &master, 8, &[("CUDA_VISIBLE_DEVICES", "4,6")]);
    let lock_prefix = format!("{}$CUDA_VISIBLE_DEVICES", fixture.path("gpu").display());
    let locks = locks_taken(
        &fixture,
        &format!("--master {master} --gpus 0.5"),
        &lock_script(&lock_prefix, 2),
    );
    // GPUs 4 and 6 each had two tasks at once.
    assert_eq!(locks, ["gpu4.1", "gpu4.2", "gpu6.1", "gpu6.2"]);
}

#[test]
fn a_local_run_gives_each_task_a_gpu_of_this_host() {
    let fixture = Fixture::new();
    let lock_prefix = format!("{}$CUDA_VISIBLE_DEVICES", fixture.path("gpu").display());
    let mut command = fixture.muster("run --array 1-4 --gpus 1 -- sh -c");
    command.arg(lock_script(&lock_prefix, 1)).env("CUDA_VISIBLE_DEVICES", "3");
    let stdout = run_to_end(command, LONG).ended_with(0).stdout;
    assert_eq!(stdout.matches("gpu3.1\n").count(), 4);
}

#[test]
fn several_mpi_programs_run_at_once_and_none_is_bound_to_cores() {
    if !require_program("", "mpirun") {
        return;
    }
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let master = master.address();
    let environment = [
        ("OMPI_ALLOW_RUN_AS_ROOT", "1"),
        ("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1"),
        ("OPENBLAS_NUM_THREADS", "64"),
    ];
    let _worker = Daemon::worker_with(&fixture, "w", &master, 8, &environment);
    let ranks = fixture.path("ranks");
    // Each MPI rank waits until all eight have started, which shows that the four tasks run at
    // once. It then prints the number of started ranks (8), its thread limit (the task's 2 cores,
    // not the worker's 64), and the CPUs that it may use.
    let script = format!(
        "echo {{}} >> {0}; for n in $(seq 600); do [ $(wc -l < {0}) -lt 8 ] || break; sleep 0.1; done; \
         echo $(wc -l < {0}) ${{OPENBLAS_NUM_THREADS:-$OMP_NUM_THREADS}} $(grep Cpus_allowed_list /proc/self/status)",
        ranks.display()
    );
    let mut command =
        fixture.muster(format!("run --master {master} --array 1-4 --cores 2 -- mpirun -n 2 sh -c"));
    command.arg(script);
    let stdout = run_to_end(command, LONG).ended_with(0).stdout;
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let cores = status.lines().find(|line| line.starts_with("Cpus_allowed_list")).unwrap();
    assert_eq!(stdout, format!("8 2 {}\n", cores.replace('\t', " ")).repeat(8));
}
