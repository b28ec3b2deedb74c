//! Tests `muster up`, which starts a master, a foreman and a worker pool as services, and `muster
//! down`, which stops them. Cron and the batch systems are mocked, and systemd is unavailable.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::fixture::Running;
use crate::proc::with_mark;
use crate::scripted_host::{CRONTAB, Host};
use crate::wait::{SOON, until_true};

#[test]
fn a_project_outlives_the_session_that_started_it_and_down_leaves_no_process() {
    let host = host(&[]);
    // Imitate a logout by sending SIGHUP to the whole process group after `up` returns.
    let session = r#""$0" "$@" && kill -HUP 0"#;
    let prefix = ["setsid", "--fork", "--wait", "sh", "-c", session].map(str::to_owned);
    let up = host.finish(host.fixture.muster_within(&prefix, "up lab --pool local"));
    assert!(up.stdout.contains("muster run --on lab"), "{up:?}");
    assert!(up.stdout.contains("--in-place"), "{up:?}");

    let result = host.run("run --on lab -k echo {} ::: a b").ended_with(0);
    host.run("down").ended_with(0);

    assert_eq!(result.stdout, "a\nb\n");
    until_true("no process is left", SOON, || with_mark(&host.fixture.mark()).is_empty());
    assert_eq!(host.run("down").ended_with(0).stdout, "no project is up\n");
}

#[test]
fn up_restarts_services_that_run_another_build() {
    let host = host(&[("crontab", CRONTAB)]);
    let first = host.run("up lab --pool local").ended_with(0);
    let original = host.fixture.muster("up lab");
    let copy = host.fixture.path("other-muster");
    // A copy of the executable counts as another build.
    //
    // Copy with `cp`. If the test process wrote the copy, a child of another test thread could
    // inherit the open file. A file that is open for writing cannot be executed.
    assert!(Command::new("cp").arg(original.get_program()).arg(&copy).status().unwrap().success());
    let mut other = Command::new(copy);
    let variables = original.get_envs().filter_map(|(name, value)| Some((name, value?)));
    other.args(original.get_args()).env_clear().envs(variables);

    let second = host.finish(other).ended_with(0);
    host.run("down").ended_with(0);

    // The two services are the master and the foreman.
    assert_eq!(first.stdout.matches("(started)").count(), 2, "{first:?}");
    assert_eq!(second.stdout.matches("(restarted)").count(), 2, "{second:?}");
}

#[test]
fn a_changed_protection_applies_to_the_next_task() {
    let host = host(&[("crontab", CRONTAB)]);
    let file = host.fixture.path("private");
    fs::write(&file, "text").unwrap();
    let read = format!("run --on lab --sandbox cat {}", file.display());
    host.run("up lab --pool local").ended_with(0);
    host.run(read.as_str()).ended_with(0);

    host.run("up lab --confine").ended_with(0);

    host.run(read.as_str()).ended_with(1);
    host.run("down").ended_with(0);
}

#[test]
fn down_keeps_the_queue_and_up_continues_it() {
    let host = host(&[("crontab", CRONTAB)]);
    host.run("up lab --pool local").ended_with(0);
    let started = host.fixture.path("started");
    let go = host.fixture.path("go");
    let script = format!(
        "touch {}; until [ -e {} ]; do sleep 0.1; done; echo ended",
        started.display(),
        go.display()
    );
    host.run(&["submit", "--", "sh", "-c", &script]).ended_with(0);
    until_true("the task runs", SOON, || started.exists());
    assert!(read(&host, "crontab").contains("muster-foreman-lab"));

    let down = host.run("down lab").ended_with(0);
    assert!(down.stdout.contains("1 waiting task"), "{down:?}");
    assert_eq!(read(&host, "crontab"), "");
    fs::write(go, "").expect("a file");
    host.run("up lab --pool local").ended_with(0);

    assert_eq!(host.run("wait last").ended_with(0).stdout, "ended\n");
    host.run("down").ended_with(0);
}

#[test]
fn terminated_run_exits_although_the_master_is_down() {
    let host = host(&[("crontab", CRONTAB)]);
    host.run("up lab --pool local").ended_with(0);
    let started = host.fixture.path("started");
    let script = format!("touch {}; sleep 600", started.display());
    let mut command = (host.fixture).muster(&["run", "--on", "lab", "--", "sh", "-c", &script]);
    let mut run = command.spawn().expect("muster run starts");
    until_true("the task runs", SOON, || started.exists());
    host.run("down").ended_with(0);

    kill_process(Pid::from_child(&run), Signal::TERM).expect("muster run is still running");

    until_true("the run has ended", SOON, || run.try_wait().is_ok_and(|status| status.is_some()));
    assert!(!run.wait().expect("an exit status").success());
}

#[test]
fn repeated_up_restarts_only_dead_services() {
    let host = host(&[]);
    host.run("up lab --pool local").ended_with(0);
    let before = service_pids(&host);
    let again = host.run("up lab").ended_with(0);
    assert!(again.stdout.contains("(unchanged)"), "{again:?}");
    assert_eq!(service_pids(&host), before);

    // Index 0 is the foreman, and index 1 is the master.
    kill_process(before[0], Signal::KILL).expect("the foreman runs");
    until_true("the killed service has exited", SOON, || service_pids(&host).len() == 1);
    host.run("up lab").ended_with(0);

    let after = service_pids(&host);
    assert!(after[0] != before[0] && after[1] == before[1], "{after:?}");
    host.run("run --on lab true").ended_with(0);
    host.run("down").ended_with(0);
}

#[test]
fn up_keeps_data_options_until_they_are_replaced() {
    let host = host(&[]);
    let write = |storage: &str| {
        host.run(format!("run --on lab --output-to o=lab:{storage}/o touch o").as_str())
    };
    let [first, second] = ["first", "second"].map(|name| host.fixture.path(name));
    for dir in [&first, &second] {
        fs::create_dir(dir).expect("a directory");
    }
    host.run("up lab --pool local").ended_with(0);

    host.run(format!("up lab --writable-data a={}", first.display()).as_str()).ended_with(0);
    let before = service_pids(&host);
    host.run("up lab").ended_with(0);
    assert_eq!(service_pids(&host), before);
    write("a").ended_with(0);
    host.run(format!("up lab --writable-data b={}", second.display()).as_str()).ended_with(0);
    write("b").ended_with(0);

    assert!(first.join("o").exists() && second.join("o").exists());
    assert!(write("a").stderr.contains("no writable data"));
    let down = host.run("down").ended_with(0);
    assert!(down.stdout.contains("--writable-data=b="), "{down:?}");
}

#[test]
fn up_keeps_omitted_options_until_they_are_unset() {
    let host = host(&SLURM);
    let line =
        "up lab --address 127.0.0.1 --confine --for owner --prolog true --data d=. -- -p short";
    host.run(line).ended_with(0);

    let resized = host.run("up lab --max-workers 3 --allow-read /usr").ended_with(0);
    let unset = host.run(&["up", "lab", "--prolog=", "--allow-read", "", "--data=", "--", ""]);
    let unconfined = host.run("up lab --confine=no --for=").ended_with(0);

    assert!(resized.stdout.contains("--data=d="), "{resized:?}");
    assert_eq!(changes(&resized.stdout), "now --allow-read=/usr --max-workers=3");
    assert_eq!(
        changes(&unset.ended_with(0).stdout),
        "no longer --allow-read=/usr --prolog=true -- -p short"
    );
    assert_eq!(changes(&unconfined.stdout), "no longer --confine --for=owner");
    let down = host.run("down").ended_with(0);
    let restart = "`muster up lab --pool=slurm --max-workers=3 --address=127.0.0.1`";
    assert!(down.stdout.contains(restart), "{down:?}");
}

#[test]
fn protections_outlast_down_no_pool_and_another_system() {
    let host = host(&SLURM);
    let line =
        "up lab --address 127.0.0.1 --confine --for owner --max-workers 9 --data d=. -- -p short";
    host.run(line).ended_with(0);

    host.run("down").ended_with(0);
    let restarted = host.run("up lab").ended_with(0);
    host.run("up lab --pool none").ended_with(0);
    host.run("down").ended_with(0);
    let without_pool = host.run("up lab").ended_with(0);
    let moved = host.run("up lab --pool local").ended_with(0);

    assert!(restarted.stdout.contains("9 workers, with -p short"), "{restarted:?}");
    assert_eq!(changes(&restarted.stdout), "");
    assert!(!without_pool.stdout.contains("slurm"), "{without_pool:?}");
    assert_eq!(changes(&moved.stdout), "no longer --max-workers=9 -- -p short");
    let down = host.run("down").ended_with(0);
    for kept in ["--data=d=", "--pool=local", "--for=owner", "--confine"] {
        assert!(down.stdout.contains(kept), "{kept} in {down:?}");
    }
}

#[test]
fn up_does_not_change_the_data_of_a_service_with_other_options() {
    let host = host(&[("crontab", CRONTAB)]);
    let foreman = "foreman --site lab --parent 127.0.0.1:9 --listen 127.0.0.1:0 --state-dir own";
    host.run(format!("service install {foreman}").as_str()).ended_with(0);
    let before = read(&host, "crontab");

    let refused = host.run("up lab --pool local --data d=.").ended_with(2);

    assert!(refused.stderr.contains("options of your own"), "{refused:?}");
    assert_eq!(read(&host, "crontab"), before);
    host.run("service remove muster-foreman-lab").ended_with(0);
}

#[test]
fn up_refuses_a_foreman_that_was_started_by_hand() {
    let host = host(&[]);
    let port = host.fixture.path("port");
    let line = format!(
        "foreman --site lab --parent 127.0.0.1:9 --listen 127.0.0.1:0 --port-file {}",
        port.display()
    );
    let _foreman = Running::start(host.fixture.muster(line));
    until_true("the foreman listens", SOON, || port.exists());

    let refused = host.run("up lab --pool local").ended_with(2);

    assert!(refused.stderr.contains("started by hand"), "{refused:?}");
    assert_eq!(service_pids(&host), []);
}

#[test]
fn occupied_port_is_replaced_even_on_restart() {
    let host = host(&[]);
    // Occupy the default ports. If a bind fails, the port is already taken.
    let _defaults = [9123, 9124].map(|port| UdpSocket::bind(("127.0.0.1", port)));
    host.run("up lab --pool local").ended_with(0);
    let port = || read(&host, "state/masters/lab/port").trim().parse::<u16>();
    let old_port = port().expect("a port");
    kill_process(service_pids(&host)[1], Signal::KILL).expect("the master runs");
    until_true("the killed service has exited", SOON, || service_pids(&host).len() == 1);
    let address = ("127.0.0.1", old_port);
    let _taken = (UdpSocket::bind(address), TcpListener::bind(address));

    host.run("up lab").ended_with(0);

    assert_ne!(port(), Ok(old_port));
    host.run("run --on lab true").ended_with(0);
    host.run("down").ended_with(0);
}

#[test]
fn changed_options_replace_queued_jobs() {
    let host = host(&SLURM);
    let up = host.run("up lab --address 127.0.0.1 -- --partition short");
    assert!(up.ended_with(0).stdout.contains("slurm"));
    host.run("submit true").ended_with(0);
    until_true("a job waits", SOON, || read(&host, "queue").contains("short"));

    // Options that the batch system refuses leave the queued job alone.
    host.run("up lab --address 127.0.0.1 -- --partition nosuch").ended_with(1);
    assert!(read(&host, "queue").contains("short"));
    host.run("up lab --address 127.0.0.1 -- --partition long").ended_with(0);

    assert!(!read(&host, "queue").contains("short"));
    until_true("a job waits in the new partition", SOON, || read(&host, "queue").contains("long"));
    host.run("down").ended_with(0);
    assert_eq!(read(&host, "queue"), "");
}

#[test]
fn nothing_starts_if_the_batch_system_refuses_or_is_down() {
    let host = host(&SLURM);
    let refused = host.run("up lab -- --partition nosuch").ended_with(1);
    fs::write(host.fixture.path("outage"), "").expect("a file");
    let during_outage = host.run("up lab").ended_with(3);
    // Batch options for a local pool are a usage error.
    host.run("up lab --pool local -- --partition long").ended_with(2);

    assert!(refused.stderr.contains("invalid partition"), "{refused:?}");
    assert!(during_outage.stderr.contains("--pool local"), "{during_outage:?}");
    assert_eq!(service_pids(&host), []);
    host.run("down lab").ended_with(2);
}

#[test]
fn detection_skips_a_batch_system_whose_commands_fail() {
    let host = host(&[("sbatch", "exit 1"), ("condor_submit", "exit 0"), ("condor_q", "exit 0")]);

    let up = host.run("up lab").ended_with(0);

    assert!(up.stdout.contains("htcondor"), "{up:?}");
    host.run("down").ended_with(0);
}

#[test]
fn pool_inside_a_batch_job_does_not_leak_job_variables() {
    let host = host(&SLURM);
    let job_variables = [
        ("SLURM_JOB_ID", "17"),
        ("SLURM_MEM_PER_CPU", "200"),
        ("SLURM_NTASKS", "8"),
        ("SRUN_CPUS_PER_TASK", "2"),
        ("CUDA_VISIBLE_DEVICES", "3"),
    ];
    let mut up = host.fixture.muster("up lab --address 127.0.0.1");
    up.envs(job_variables).env("SBATCH_ACCOUNT", "bio").env("SLURM_CONF", "site.conf");
    host.finish(up).ended_with(0);
    host.run("submit true").ended_with(0);
    until_true("a job waits", SOON, || !read(&host, "queue").is_empty());

    let sbatch_environment = read(&host, "environment");
    let has =
        |name: &str| sbatch_environment.lines().any(|line| line.starts_with(&format!("{name}=")));
    assert!(has("SBATCH_ACCOUNT") && has("SLURM_CONF") && !has("TMPDIR"));
    assert_eq!(job_variables.iter().find(|(name, _)| has(name)), None);
    host.run("down").ended_with(0);
}

#[test]
fn services_store_no_secret_and_tasks_get_no_storage_credential() {
    let host = host(&[]);
    let mut up = host.fixture.muster("up lab --pool local");
    up.envs([("AWS_SECRET_ACCESS_KEY", "hidden"), ("PYTHONPATH", "/opt/lab")]);
    host.finish(up).ended_with(0);

    let task_environment = host.run("run --on lab env").ended_with(0).stdout;

    let file = "state/services/muster-foreman-lab/service.json";
    for text in [task_environment, read(&host, file)] {
        assert!(text.contains("/opt/lab") && !text.contains("hidden"), "{text}");
    }
    assert_eq!(fs::metadata(host.fixture.path(file)).expect("a file").mode() & 0o777, 0o600);
    host.run("down").ended_with(0);
}

#[test]
fn a_second_project_uses_the_first_site_and_down_leaves_no_catalog() {
    let host = host(&[]);
    host.run("up lab --pool local").ended_with(0);
    host.run("up two --pool none").ended_with(0);

    assert_eq!(host.run("run --on two echo hi").ended_with(0).stdout, "hi\n");

    host.run("down two").ended_with(0);
    host.run("down lab").ended_with(0);
    assert_eq!(service_pids(&host), []);
}

#[test]
fn net_check_fails_for_a_pool_whose_workers_do_not_start() {
    let host = host(&[]);
    // The prolog `false` fails, so no worker starts.
    host.run("up lab --pool local --prolog false --min-workers 1").ended_with(0);

    until_true("the check names the pool", SOON, || {
        host.run("net check --all").stdout.contains("starts no workers")
    });

    host.run("net check --all").ended_with(1);
    host.run("down").ended_with(0);
}

/// Returns a host with the mock `programs`, on which other service managers and batch systems fail.
fn host(programs: &[(&str, &str)]) -> Host {
    let missing = "systemctl crontab squeue qstat qselect condor_q".split(' ');
    let missing = missing.map(|name| (name, "exit 1"));
    Host::new(&Vec::from_iter(missing.chain(programs.iter().copied())))
}

/// Returns the PIDs of the running services: the foreman first, then the master.
fn service_pids(host: &Host) -> Vec<Pid> {
    let list = host.run("service list").ended_with(0).stdout;
    let pid = |rest: &str| Pid::from_raw(rest.split_whitespace().next()?.parse().ok()?);
    list.split("runs as process ").skip(1).filter_map(pid).collect()
}

/// Returns the changes of the pool's options that `muster up` has printed.
fn changes(stdout: &str) -> &str {
    stdout.lines().find_map(|line| line.strip_prefix("options  ")).unwrap_or_default()
}

fn read(host: &Host, name: &str) -> String {
    fs::read_to_string(host.fixture.path(name)).unwrap_or_default()
}

/// A mock Slurm whose jobs never start. The file `queue` lists each job with its partition.
const SLURM: [(&str, &str); 3] = [
    (
        "sbatch",
        r#"case "$*" in *nosuch*) echo "invalid partition" >&2; exit 1 ;; *--test-only*) exit 0 ;; esac
for word; do
    case $word in --job-name=*) name=${word#*=} ;; short | long) partition=$word ;; esac
done
env > "$HOST/environment"
echo "$$|PENDING|$name|$partition" >> "$HOST/queue"
echo $$"#,
    ),
    (
        "squeue",
        r#"[ ! -e "$HOST/outage" ] || { echo "Unable to contact slurm controller" >&2; exit 1; }
cat "$HOST/queue" 2> /dev/null || true"#,
    ),
    ("scancel", r#"for id; do :; done; sed -i "/^$id|/d" "$HOST/queue""#),
];
