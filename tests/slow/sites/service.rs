//! Tests that `muster service` keeps daemons running through systemd or cron, both of which are
//! mocked.

use std::fs;
use std::net::UdpSocket;
use std::process::{Command, Stdio};

use crate::scripted_host::{CRONTAB, Host};
use crate::wait::{SOON, until, until_true};

/// A mock `systemctl` that records its calls and starts units.
const SYSTEMCTL: &str = r#"echo "$@" >> "$HOST/calls"
[ "$2" = restart ] || exit 0
setsid --fork sh -c "$(sed -n 's/^ExecStart=/exec /p' "$HOME/.config/systemd/user/$3.service")" > /dev/null 2>&1"#;

#[test]
fn cron_restarts_a_killed_master() {
    let host = Host::new(&[("systemctl", "exit 1"), ("crontab", CRONTAB)]);
    let table = host.fixture.path("crontab");
    fs::write(&table, "0 3 * * * backup\n").expect("a file");
    host.run("service install master --project kept --listen 127.0.0.1:0").ended_with(0);
    let first_pid = until("the service runs", SOON, || host.service_pid());
    until_true("the master answers", SOON, || host.run("status --project kept").code == Some(0));
    let killed = Command::new("kill").args(["-9", &first_pid]).status();
    assert!(killed.expect("kill runs").success());
    until_true("the service has exited", SOON, || host.service_pid().is_none());
    let lines = fs::read_to_string(&table).expect("a table");
    let line = lines.lines().find_map(|line| line.strip_prefix("*/5 * * * * "));
    let run_cron_entry = || {
        let mut command = Command::new("setsid");
        command.args(["--fork", "sh", "-c", line.expect("the crontab has an entry")]);
        command.env("MUSTER_STATE", host.fixture.path("state"));
        // Discard the output, because the shell would hold the test's pipes open while the service
        // runs.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let started = host.with_mocks(command).status();
        assert!(started.expect("setsid runs").success());
    };
    run_cron_entry();
    let second_pid = until("cron restarts the service", SOON, || host.service_pid());
    assert_ne!(first_pid, second_pid);
    run_cron_entry();
    let listed = until("the service is listed", SOON, || host.service_pid());
    assert_eq!(listed, second_pid, "the service is not started twice");
    host.run("service remove muster-master-kept").ended_with(0);
    let remaining = fs::read_to_string(&table).expect("a table");
    assert_eq!(remaining, "0 3 * * * backup\n");
    until_true("the master has exited", SOON, || host.run("status --project kept").code != Some(0));
}

#[test]
fn install_writes_a_systemd_unit_and_suggests_lingering() {
    let host =
        Host::new(&[("systemctl", SYSTEMCTL), ("loginctl", "echo no"), ("crontab", "exit 1")]);
    let installed = host
        .run("service install foreman --site campus --listen 127.0.0.1:0 --parent 127.0.0.1:9")
        .ended_with(0);
    assert!(installed.stdout.contains("loginctl enable-linger"), "{installed:?}");
    let name = "muster-foreman-campus";
    let unit = host.fixture.path("home/.config/systemd/user").join(format!("{name}.service"));
    let text = fs::read_to_string(&unit).expect("a unit");
    assert!(
        [
            &format!(r#"" "service" "start" "{name}" "--dir" "#),
            "\nRestart=always\n",
            "\nConditionHost="
        ]
        .iter()
        .all(|part| text.contains(part)),
        "{text}"
    );
    host.run(format!("service remove {name}")).ended_with(0);
    assert!(!unit.exists());
    let calls = fs::read_to_string(host.fixture.path("calls")).expect("systemctl was called");
    let calls: Vec<&str> = calls.lines().filter(|call| call.contains(name)).collect();
    assert_eq!(
        calls,
        [
            format!("--user enable --quiet {name}"),
            format!("--user restart {name}"),
            format!("--user disable --quiet --now {name}"),
        ]
    );
}

#[test]
fn invalid_service_commands_are_refused() {
    let host = Host::new(&[("systemctl", "exit 1"), ("crontab", CRONTAB)]);
    for line in [
        "service install worker head:9123",
        "service install master",
        "service install catalog status",
        "service start unknown",
    ] {
        let refused = host.run(line).ended_with(2);
        assert!(!refused.stderr.is_empty());
    }
    assert!(!host.fixture.path("crontab").exists());
}

#[test]
fn a_worker_that_outlives_its_foreman_does_not_hold_the_lock_of_the_service() {
    let host = Host::new(&[("systemctl", "exit 1"), ("crontab", CRONTAB)]);
    host.run("service install foreman --site campus --listen 127.0.0.1:0 --parent 127.0.0.1:9")
        .ended_with(0);
    let foreman = until("the service runs", SOON, || host.service_pid());
    until_true("the foreman accepts a pool", SOON, || {
        host.run("pool add local --min-workers 1").code == Some(0)
    });
    until_true("the worker runs", SOON, || {
        host.run("pool show local").stdout.contains("connected")
    });
    let killed = Command::new("kill").args(["-9", &foreman]).status();
    assert!(killed.expect("kill runs").success());

    until_true("the service counts as stopped", SOON, || {
        let list = host.run("service list").ended_with(0).stdout;
        !list.contains("runs")
    });
    host.run("pool remove local").ended_with(0);
}

#[test]
fn install_applies_changes_and_rolls_back_on_failure() {
    let host = Host::new(&[("systemctl", "exit 1"), ("crontab", CRONTAB)]);
    let install = |options: &str| host.run(format!("service install master --project p {options}"));
    let occupied_port = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let occupied_port =
        format!("--listen {}", occupied_port.local_addr().expect("the socket is bound"));
    let refused = install(&occupied_port).ended_with(1);
    assert!(refused.stderr.contains("in use"), "{refused:?}");
    assert!(!host.run("service list").stdout.contains("muster-master-p"));

    let installed = install("--listen 127.0.0.1:0").ended_with(0);
    // `service install` must warn about an unoptimised build exactly when `muster sim` does.
    let simulated = host.run("sim chaos --seeds 0");
    assert_eq!(
        installed.stderr.contains("unoptimised build"),
        simulated.stderr.contains("unoptimised build"),
    );
    let first_pid = host.service_pid();
    install("--listen 127.0.0.1:0").ended_with(0);
    assert_eq!(host.service_pid(), first_pid, "an identical install does not restart");
    install("--listen 127.0.0.1:0 --max-open-tasks 2").ended_with(0);
    install(&occupied_port).ended_with(1);
    let pid_before_restart = host.service_pid();
    host.run("service restart muster-master-p").ended_with(0);

    assert!(
        first_pid.is_some()
            && pid_before_restart.is_some()
            && host.service_pid() != pid_before_restart
    );
    // The failed install was rolled back, so the limit of two open tasks still applies.
    let refused = host.run("submit true ::: 1 2 3");
    assert!(refused.stderr.contains("--max-open-tasks"), "{refused:?}");
    host.run("service remove muster-master-p").ended_with(0);
}

#[test]
fn master_adopts_a_new_catalog_and_the_dashboard_keeps_its_url() {
    let host = Host::new(&[("systemctl", "exit 1"), ("crontab", CRONTAB)]);
    for command in ["master --project p", "catalog start"] {
        let address = muster_testkit::reserve_address();
        host.run(format!("service install {command} --listen {address}")).ended_with(0);
    }
    until_true("the project is registered", SOON, || {
        host.run("projects").stdout.lines().any(|line| line.starts_with("p "))
    });
    let install_and_get_url = || {
        let stdout = host.run("service install web").ended_with(0).stdout;
        stdout.lines().find(|line| line.starts_with("http")).map(str::to_owned)
    };
    let first = install_and_get_url().expect("a link");

    host.run("service restart muster-web").ended_with(0);

    assert_eq!(install_and_get_url().as_ref(), Some(&first));
    let (address, token) = first.split_once("/?token=").expect("a token");
    until_true("the metrics have the catalog", SOON, || {
        let mut curl = Command::new("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "--oauth2-bearer",
            token,
            &format!("{address}/metrics"),
        ]);
        host.finish(curl).stdout.contains("\nmuster_catalog_up 1\n")
    });
    for name in ["web", "master-p", "catalog"] {
        host.run(format!("service remove muster-{name}")).ended_with(0);
    }
}
