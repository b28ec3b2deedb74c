//! Tests which environment variables a task gets. The reference is the same command in bash.

use crate::daemon::Daemon;
use crate::fixture::{Fixture, run_to_end, script};
use crate::wait::SOON;

/// Ways to run a task: locally and in a project, in place and in a sandbox.
const RUNS: [&str; 4] = [
    "run -q --in-place",
    "run -q --input data",
    "run -q --on lab --in-place",
    "run -q --on lab --input data",
];

#[test]
fn exported_variables_reach_a_task_as_they_reach_a_typed_command() {
    let fixture = Fixture::new();
    fixture.write("data", "");
    let at_start = [("CHANGED", "old"), ("UNSET", "old"), ("TZ", "UTC"), ("MKL_NUM_THREADS", "9")];
    let mut master = Daemon::master_with(&fixture, "lab", &at_start);
    let _worker = Daemon::worker_with(&fixture, "w", &master.address(), 1, &at_start);
    let exports = r#"export CHANGED=new TZ=Asia/Tokyo MEMORY=8G DISK=ssd CORES=7 OMP_NUM_THREADS=3 \
            MKL_NUM_THREADS=5 TEMP=300 EMPTY= ODD=$'{} a=b\n\xff' LARGE=$(seq 20000) DATA_PATH=/data
        for n in {1..1100}; do export "MANY_$n=$n"; done
        greet() { echo "hello $1"; }; export -f greet
        line='greet you; declare -p CHANGED TZ MEMORY DISK CORES OMP_NUM_THREADS MKL_NUM_THREADS \
            TEMP EMPTY ODD LARGE DATA_PATH MANY_1100 | cksum; echo "${UNSET-unset}"'"#;

    let typed = bash(&fixture, &format!("{exports}; bash -c \"$line\""));

    for run in RUNS {
        assert_eq!(bash(&fixture, &format!("{exports}; $MUSTER {run} \"$line\"")), typed, "{run}");
    }
}

#[test]
fn secrets_reach_a_project_only_if_they_are_named() {
    let fixture = Fixture::new();
    fixture.write("data", "");
    let mut master = Daemon::master(&fixture, "lab");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    let secrets = "API_TOKEN=swordfish DATABASE=pg://me:swordfish@db NAMED_TOKEN=named";

    for run in RUNS {
        let line = format!("{secrets} $MUSTER {run} --env NAMED_TOKEN env");
        let printed = bash(&fixture, &line);

        let expected = if run.contains("--on") { 0 } else { 2 };
        let has_secret = |line: &&str| line.contains("swordfish");
        assert_eq!(printed.lines().filter(has_secret).count(), expected, "{run}");
        assert!(printed.contains("\nNAMED_TOKEN=named\n"), "{run}");
    }
}

#[test]
fn worker_keeps_its_search_paths_and_the_variables_of_its_host_job_and_prolog() {
    let fixture = Fixture::new();
    fixture.write("data", "");
    let mut master = Daemon::master(&fixture, "lab");
    let names = ["PYTHONPATH", "HOME", "SLURM_JOB_ID", "LOADED", "ONLY_THERE"];
    let mut variables = Vec::from(names.map(|name| (name, "worker")));
    variables.push(("MUSTER_PROLOG_VARIABLES", "LOADED"));
    let _worker = Daemon::worker_with(&fixture, "w", &master.address(), 1, &variables);
    let exports = "PYTHONPATH=user HOME=user SLURM_JOB_ID=user LOADED=user";
    let line = "'echo $PYTHONPATH $HOME $SLURM_JOB_ID $LOADED $ONLY_THERE'";
    let run = |options: &str| {
        bash(&fixture, &format!("{exports} $MUSTER run -q --on lab {options} {line}"))
    };

    assert_eq!(run("--input data"), "worker worker worker worker worker\n");
    assert_eq!(run("--in-place"), "user user worker worker\n");
    assert_eq!(run("--input data --env-all"), "user user user user worker\n");
}

/// Runs `line` in bash, and returns its standard output. It must succeed.
fn bash(fixture: &Fixture, line: &str) -> String {
    let mut command = script(fixture, r#"exec env -u LINE bash --norc -c "$LINE""#);
    command.env("LINE", line);
    run_to_end(command, SOON).ended_with(0).stdout
}
