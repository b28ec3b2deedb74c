//! Tests pools, with which a foreman starts workers on demand for waiting tasks. The workers start
//! locally, through a mock batch system, and on real Slurm and ssh servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use muster_testkit::{require_program, require_root};
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, Running, run_to_end};
use crate::wait::{LONG, until_true};

/// A master, a foreman, and the pools of its site.
struct Site<'a> {
    fixture: &'a Fixture,
    master: Daemon<'a>,
    foreman: Daemon<'a>,
}

impl<'a> Site<'a> {
    fn new(fixture: &'a Fixture) -> Site<'a> {
        let mut master = Daemon::master(fixture, "first");
        let foreman = Daemon::foreman(fixture, "campus", &[master.address()]);
        Site { fixture, master, foreman }
    }

    /// Builds `muster pool ARGS` for this site. `args[0]` is the subcommand, such as `add`.
    fn pool_command(&self, args: &[&str]) -> Command {
        let state_dir = self.foreman.state_dir().display().to_string();
        let site = ["--site", "campus", "--state-dir", &state_dir];
        let before = ["pool", args[0]];
        self.fixture.muster(&[&before[..], &site, &args[1..]].concat()[..])
    }

    fn run_pool(&self, args: &[&str]) -> RunResult {
        run_to_end(self.pool_command(args), LONG)
    }

    /// Returns the only pool as JSON.
    fn pool_json(&self) -> Value {
        let stdout = self.run_pool(&["list", "--json"]).ended_with(0).stdout;
        let pools: Value = serde_json::from_str(&stdout).expect("JSON");
        assert_eq!(pools["schema"], "muster.pools/1");
        pools["pools"][0].clone()
    }

    fn run_tasks(&mut self, count: u32) {
        let master = self.master.address();
        let line = format!("submit --wait --master {master} --array 1-{count} -- true {{}}");
        run_to_end(self.fixture.muster(line), LONG).ended_with(0);
    }
}

fn count(pool: &Value, field: &str) -> u64 {
    pool[field].as_u64().expect("a number")
}

#[test]
fn pool_starts_a_worker_on_demand_and_stops_it_when_idle() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    site.run_pool(&["add", "--idle-timeout", "1s", "local"]).ended_with(0);
    assert_eq!(site.pool_json()["jobs"], Value::Array(Vec::new()));
    site.run_tasks(3);
    let log = site.run_pool(&["log", "local"]).ended_with(0).stdout;
    let job = log.lines().nth(1).expect("a job").split_whitespace().next();
    let job_log = site.run_pool(&["log", "local", job.expect("a name")]);
    let job_log = job_log.ended_with(0).stdout;
    assert!(job_log.contains("--identity=") && job_log.contains("link established"));
    assert!(!job_log.contains("PRIVATE KEY"));
    until_true("the worker has left", LONG, || {
        site.pool_json()["jobs"] == Value::Array(Vec::new())
    });
    let seconds = site.pool_json()["seconds"].clone();
    assert!(count(&seconds, "total") >= 1, "{seconds}");
    site.run_pool(&["remove", "local"]).ended_with(0);
    assert_eq!(site.pool_json(), Value::Null);
}

#[test]
fn a_killed_foreman_finds_its_jobs_again() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    let jobs = fixture.path("jobs");
    // A mock batch system that starts each job immediately, and uses its PID as the job id.
    let submit = format!(
        "sh {{script}} >{{output}} 2>&1 </dev/null & echo \"Job <$!> is submitted\"; echo $! >> {}",
        jobs.display()
    );
    let list = format!(
        "for job in $(cat {}); do kill -0 $job 2>/dev/null && echo \"$job runs\"; done; true",
        jobs.display()
    );
    let add = ["add", "--submit", &submit, "--list", &list, "--cancel"];
    let extra_args = ["kill {id}", "--max-workers", "2", "--min-workers", "2"];
    site.run_pool(&[&add[..], &extra_args, &["command"]].concat()).ended_with(0);
    let has_two_workers = |site: &Site<'_>| count(&site.pool_json(), "workers") == 2;
    until_true("two workers run", LONG, || has_two_workers(&site));
    let before = site.pool_json()["jobs"].clone();
    site.foreman.kill();
    site.foreman.start();
    site.run_tasks(20);
    until_true("the foreman finds both workers again", LONG, || has_two_workers(&site));
    assert_eq!(site.pool_json()["jobs"], before);
    let started = || fs::read_to_string(&jobs).expect("a list").lines().count();
    assert_eq!(started(), 2);
    site.run_pool(&["remove", "command"]).ended_with(0);
    let remaining_jobs = Command::new("sh").args(["-c", &list]).output();
    assert_eq!(remaining_jobs.expect("a shell").stdout, b"");
}

#[test]
fn a_pool_whose_jobs_would_be_refused_is_not_added() {
    let fixture = Fixture::new();
    let site = Site::new(&fixture);
    let bin = fixture.path("bin");
    fs::create_dir(&bin).expect("a directory");
    let script = "#!/bin/sh\necho \"sbatch: error: invalid partition: $*\" >&2\nexit 1\n";
    fs::write(bin.join("sbatch"), script).expect("a script");
    let mode = fs::Permissions::from_mode(0o755);
    fs::set_permissions(bin.join("sbatch"), mode).expect("the script is made executable");
    let mut command = site.pool_command(&["add", "slurm", "--", "--partition", "a b"]);
    let path = std::env::var("PATH").expect("PATH is set");
    command.env("PATH", format!("{}:{path}", bin.display()));
    let refused = run_to_end(command, LONG).ended_with(1).stderr;
    assert!(refused.contains("invalid partition") && refused.contains("--partition a b"));
    assert_eq!(site.pool_json(), Value::Null);
    for invalid_args in [&["add", "lsf"][..], &["add", "ssh"], &["show", "none"]] {
        let refused = site.run_pool(invalid_args).ended_with(2).stderr;
        assert!(refused.contains("MU0205"), "{refused}");
    }
}

#[test]
fn b1_pool_submits_no_job_for_a_task_that_cannot_fit() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    site.run_pool(&["add", "--cores", "1", "--time-limit", "10m", "local"]).ended_with(0);
    let master = site.master.address();
    fixture.run(format!("submit --master {master} --time-limit 1h -- true"), LONG).ended_with(0);
    // The task's time limit of an hour does not fit into the pool's jobs of ten minutes.
    for query in ["status", "explain 1"] {
        until_true(query, LONG, || {
            let stdout = fixture.run(format!("{query} --master {master}"), LONG).stdout;
            stdout.contains("tasks have a time limit of 3600 s")
        });
    }
    assert_eq!(site.pool_json()["jobs"], Value::Array(Vec::new()));
}

#[test]
fn a_failed_prolog_is_shown_to_the_person_who_waits() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    site.run_pool(&["add", "--prolog", "absent-module load x", "local"]).ended_with(0);
    let master = site.master.address();
    let stderr_path = fixture.path("said");
    let mut command = fixture.muster(format!("submit --wait --master {master} -- true"));
    command.stderr(fs::File::create(&stderr_path).expect("a file"));
    let _waiting = Running::start_without_capture(command);
    until_true("the prolog's failure is reported", LONG, || {
        fs::read_to_string(&stderr_path)
            .expect("a text")
            .contains("`absent-module load x` ended with code 127")
    });
}

#[test]
fn a_worker_that_cannot_reach_its_foreman_is_shown_while_its_job_runs() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    // Give the workers a foreman address at which nothing answers.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address").to_string();
    site.run_pool(&["add", "--address", &address, "local"]).ended_with(0);
    let master = site.master.address();
    let submit = format!("submit --master {master} -- true");
    run_to_end(fixture.muster(submit), LONG).ended_with(0);
    until_true("the status shows the unreachable address", LONG, || {
        let status = run_to_end(fixture.muster(format!("status --master {master}")), LONG);
        let expected = format!("cannot reach the foreman: no answer from {address}");
        status.stdout.contains(&expected)
    });
    site.run_pool(&["remove", "local"]).ended_with(0);
}

#[test]
fn each_of_two_sites_starts_at_most_the_workers_that_the_tasks_need() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    let lab = Daemon::foreman(&fixture, "lab", &[site.master.address()]);
    let lab_state = lab.state_dir().display().to_string();
    let started = fixture.path("started");
    let submit = format!(
        "sh {{script}} >{{output}} 2>&1 </dev/null & echo $! | tee -a {}",
        started.display()
    );
    let list = format!(
        "for job in $(cat {}); do kill -0 $job 2>/dev/null && echo \"$job runs\"; done; true",
        started.display()
    );
    let add = ["add", "--submit", &submit, "--list", &list, "--cancel"];
    let extra_args = ["kill {id}", "--cores", "1", "--max-workers", "8"];
    let args = [&add[..], &extra_args, &["command"]].concat();
    site.run_pool(&args).ended_with(0);
    let at_lab = ["pool", args[0], "--site", "lab", "--state-dir", &lab_state];
    let added = fixture.muster(&[&at_lab, &args[1..]].concat()[..]);
    run_to_end(added, LONG).ended_with(0);
    let master = site.master.address();
    let line = format!("submit --wait --master {master} --array 1-4 -- sleep 4 # {{}}");
    run_to_end(fixture.muster(line), LONG).ended_with(0);
    let started = fs::read_to_string(&started).expect("a list");
    let count = started.lines().count();
    // Each of the two sites may start up to one worker for each of the four tasks.
    assert!((4..=8).contains(&count), "{count} jobs for four tasks");
}

#[test]
fn pools_run_tasks_on_slurm_and_on_ssh_hosts() {
    let case = "starting the servers";
    let programs = ["dpkg-query", "slurmctld", "slurmdbd", "sshd"];
    if !require_root(case) || !programs.iter().all(|name| require_program(case, name)) {
        return;
    }
    let check = Path::new(env!("CARGO_MANIFEST_DIR")).join("batch/check.py");
    let mut command = Command::new("python3");
    command.arg(check).args(["--pools", "slurm", "ssh"]);
    command.env("MUSTER_BIN", Fixture::binary());
    let stdout = run_to_end(command, LONG).ended_with(0).stdout;
    for system in ["slurm", "ssh"] {
        let expected = format!("{system}, pool: 200 tasks succeeded");
        assert!(stdout.contains(&expected), "{stdout}");
    }
}
