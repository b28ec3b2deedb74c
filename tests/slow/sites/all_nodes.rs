//! Tests `muster run --all-nodes`, which starts a worker on every node of a batch job. Shell
//! scripts mock the launchers of Slurm, PBS and Grid Engine. All workers really run on the test
//! machine, with only a loopback interface.
//!
//! The caller's environment has `STUDY=fold`, which tasks print to show that they inherit it.
//! `$HOST` is a directory that all nodes share.

use std::collections::BTreeSet;
use std::fs;

use crate::fixture::RunResult;
use crate::net;
use crate::proc::with_mark;
use crate::scripted_host::Host;
use crate::wait::{SOON, until_true};

#[test]
fn every_node_runs_tasks_with_the_callers_environment() {
    for system in [SLURM, PBS, GRID_ENGINE] {
        let Some(job) = Job::start_or_skip(system) else {
            return;
        };
        // Each task waits until all three have started. With one core per node, this forces them
        // onto different nodes.
        let task = r#"echo >> "$HOST/starts"
            until [ $(wc -l < "$HOST/starts") = 3 ]; do sleep 0.1; done; echo "${NODE:-n0} $STUDY" # {}"#;

        let result = job
            .run(&["--all-nodes", "--sandbox", "--array", "1-3", "--", "sh", "-c", task])
            .ended_with(0);

        let lines = BTreeSet::from_iter(result.stdout.lines());
        assert_eq!(lines, ["n0 fold", "n1 fold", "n2 fold"].into(), "{result:?}");
        assert!(result.stderr.contains("workers on 3 nodes"), "{result:?}");
        job.assert_nothing_is_left();
    }
}

#[test]
fn in_place_tasks_inherit_environment_and_respect_jobs_limit() {
    for system in [SLURM, PBS, GRID_ENGINE] {
        let Some(job) = Job::start_or_skip(system) else {
            return;
        };
        // `mkdir` fails if two tasks run at the same time.
        let task = "mkdir alone && sleep 0.2 && rmdir alone && echo {} $STUDY $GIVEN";
        let options = "--all-nodes --in-place --jobs 1 --keep-order --env GIVEN=too --array 1-3 --";
        let args = Vec::from_iter(options.split(' ').chain(["sh", "-c", task]));

        let result = job.run(&args).ended_with(0);

        assert_eq!(result.stdout, "1 fold too\n2 fold too\n3 fold too\n");
    }
}

#[test]
fn multi_node_job_without_all_nodes_warns() {
    for system in [SLURM, PBS, GRID_ENGINE] {
        let Some(job) = Job::start_or_skip(system) else {
            return;
        };

        let result = job.run(&["true"]).ended_with(0);

        assert!(
            result.stderr.contains("has 3 nodes") && result.stderr.contains("--all-nodes"),
            "{result:?}"
        );
    }
}

#[test]
fn unusable_nodes_fail_with_a_reason() {
    let Some(job) = Job::start_or_skip(SLURM) else {
        return;
    };
    // Unlike `job.run`, this runs without the batch job's environment variables.
    let outside = job.host.run("run --all-nodes true").ended_with(2);
    let too_large = job.run(&["--all-nodes", "--cores", "2", "true"]).ended_with(7);
    let srun = job.host.fixture.path("bin/srun");
    fs::write(srun, "#!/bin/sh\necho 'srun: no such step' >&2; exit 1").expect("a script");
    let refused = job.run(&["--all-nodes", "true"]).ended_with(1);

    assert!(outside.stderr.contains("needs a batch job"), "{outside:?}");
    assert!(too_large.stderr.contains("2 cores"), "{too_large:?}");
    assert!(refused.stderr.contains("srun: no such step"), "{refused:?}");
    job.assert_nothing_is_left();
}

#[test]
fn run_fails_when_all_workers_exit() {
    // The mock launcher kills the workers, as a batch system does at the job's time limit. The task
    // cannot do this itself, because tasks may not signal workers.
    let script = r#"while [ "${1#--}" != "$1" ]; do shift; done
for n in 0 1 2; do SLURM_NODEID=$n "$@" & workers="$workers $!"; done
until [ -e "$HOST/started" ]; do sleep 0.1; done; kill $workers; wait"#;
    let Some(job) = Job::start_or_skip(MockBatchSystem { script, ..SLURM }) else {
        return;
    };
    let task = r#"touch "$HOST/started"; sleep 600"#;

    let result = job.run(&["--all-nodes", "--", "sh", "-c", task]).ended_with(1).reported("MU0203");

    assert!(result.stderr.contains("--resume"), "{result:?}");
    job.assert_nothing_is_left();
}

/// A mock batch job with three one-core nodes.
struct Job {
    host: Host,
    system: MockBatchSystem,
}

impl Job {
    fn start_or_skip(system: MockBatchSystem) -> Option<Job> {
        let mut host = Host::new(&[(system.launcher, system.script), ("squeue", "exit 1")]);
        host.fixture.set_prefix(net::loopback_only_or_skip()?);
        host.fixture.write("hosts", system.hosts);
        Some(Job { host, system })
    }

    fn run(&self, args: &[&str]) -> RunResult {
        let mut command = self.host.fixture.muster(&[&["run"], args].concat());
        let variables = self.system.variables.split(' ');
        command.envs(variables.filter_map(|assignment| assignment.split_once('=')));
        command.env("STUDY", "fold");
        self.host.finish(command)
    }

    fn assert_nothing_is_left(&self) {
        let fixture = &self.host.fixture;
        until_true("no process is left", SOON, || with_mark(&fixture.mark()).is_empty());
        let scratch_dirs = fs::read_dir(fixture.path("state/nodes")).expect("a directory");
        assert_eq!(scratch_dirs.count(), 0);
    }
}

#[derive(Clone, Copy)]
struct MockBatchSystem {
    /// The job's environment, as space-separated `NAME=value` pairs.
    variables: &'static str,
    /// The contents of the file `hosts`, in which PBS and Grid Engine list the job's nodes.
    hosts: &'static str,
    /// The name of the program that starts a command on the job's nodes.
    launcher: &'static str,
    /// The shell script that replaces the launcher.
    script: &'static str,
}

/// A mock Slurm, whose launcher skips its `--` options and runs the command once per node.
const SLURM: MockBatchSystem = MockBatchSystem {
    variables: "SLURM_JOB_ID=17 SLURM_JOB_NUM_NODES=3 SLURM_CPUS_ON_NODE=1 SLURMD_NODENAME=n0",
    hosts: "",
    launcher: "srun",
    script: r#"while [ "${1#--}" != "$1" ]; do shift; done
for n in 0 1 2; do NODE=n$n SLURM_NODEID=$n "$@" & done; wait"#,
};

/// A mock PBS, whose launcher starts two processes per node without the caller's environment.
const PBS: MockBatchSystem = MockBatchSystem {
    variables: "PBS_JOBID=17.head PBS_NODEFILE=hosts NCPUS=1",
    hosts: "n0\nn0\nn1\nn1\nn2\nn2\n",
    launcher: "pbsdsh",
    script: r#"shift; cd /
for n in 0 0 1 1 2 2; do
    env -i TMPDIR="$TMPDIR" NODE=n$n PBS_JOBID=17.head PBS_NODENUM=$n NCPUS=1 "$@" &
done; wait"#,
};

/// A mock Grid Engine. The first host's worker is a child of `muster run` and inherits its
/// environment.
const GRID_ENGINE: MockBatchSystem = MockBatchSystem {
    variables: "JOB_ID=17 NSLOTS=3 PE_HOSTFILE=hosts",
    hosts: "n0 1 main.q@n0 UNDEFINED\nn1 1 main.q@n1 UNDEFINED\nn2 1 main.q@n2 UNDEFINED\n",
    launcher: "qrsh",
    script: r#"node=$3; shift 3; cd /
exec env -i TMPDIR="$TMPDIR" NODE="$node" JOB_ID=17 NSLOTS=3 "$@""#,
};
