//! Tests federations across emulated wide-area networks, which the scripts in `tests/network` build
//! from network namespaces. The tests need root.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use muster_testkit::{require_root, skip};

use super::run_network_scenario;
use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, SOON, until_true};

/// Two campus networks behind NAT, 40 ms and 120 ms from the master's network, `home`. Campus `one`
/// can block UDP, and campus `two` has only an HTTP proxy. `tests/network/campuses.py` creates them
/// and runs until its standard input is closed.
struct Campuses {
    /// The second byte of the IP addresses, which also appears in the namespace names. It is
    /// derived from the process ID.
    subnet: u32,
    script: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Campuses {
    fn create_or_skip() -> Option<Campuses> {
        if !require_root("creating networks") {
            return None;
        }
        // An odd number from 101 to 219, because the networks also use `subnet + 1`.
        let subnet = 101 + std::process::id() % 60 * 2;
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/network/campuses.py");
        let mut script = Command::new("python3")
            .args([script, &format!("far{subnet}"), &subnet.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Python runs");
        let input = script.stdin.take();
        let output = BufReader::new(script.stdout.take().expect("a pipe"));
        let mut campuses = Campuses { subnet, script, input, output };
        let is_ready = campuses.read_reply() == "ready\n";
        if !is_ready {
            skip("creating networks", "it needs network namespaces, iproute2 and nftables");
        }
        is_ready.then_some(campuses)
    }

    fn read_reply(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a pipe");
        line
    }

    /// Sets the first campus's UDP firewall to `block` or `open`.
    fn set_udp(&mut self, state: &str) {
        let mut input = self.input.as_ref().expect("the script's stdin is open");
        writeln!(input, "{state}").expect("the script reads its stdin");
        assert_eq!(self.read_reply(), "done\n");
    }

    /// Returns the prefix that runs a command in the network namespace of `campus`.
    fn command_prefix(&self, campus: &str) -> Vec<String> {
        let namespace = format!("far{}-{campus}", self.subnet);
        ["ip", "netns", "exec", &namespace].map(str::to_owned).into()
    }
}

impl Drop for Campuses {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ended = self.script.wait();
    }
}

/// Links survive a firewall that blocks and unblocks UDP, and each task runs once.
#[test]
fn work_goes_on_through_nat_a_proxy_and_a_changing_firewall() {
    let Some(mut campuses) = Campuses::create_or_skip() else {
        return;
    };
    let mut fixture = Fixture::with_idle_timeout(Duration::from_secs(2));
    let subnet = campuses.subnet;
    let proxy = format!("https_proxy=http://10.{}.2.1:8888", subnet + 1);
    let proxied_prefix = [campuses.command_prefix("two"), vec!["env".to_owned(), proxy]].concat();
    fixture.set_prefix(campuses.command_prefix("home"));
    let line = "master --project p --listen 0.0.0.0:9123 --listen-tcp 0.0.0.0:443";
    let master = Daemon::mute(&fixture, "master", line);
    let mut daemons = Vec::new();
    for (name, port, prefix) in
        [("one", 9_123, campuses.command_prefix("one")), ("two", 443, proxied_prefix)]
    {
        let campus = if name == "one" { 1 } else { 2 };
        let address = format!("10.{subnet}.{campus}.1:{port}");
        let invite = format!("key invite --role foreman --site {name} --address {address}");
        until_true("the master is ready", SOON, || master.log().contains("ready"));
        let token = fixture.run(invite, SOON).ended_with(0).stdout;
        fixture.write(name, token);
        let keys = fixture.path(&format!("keys-{name}")).display().to_string();
        let join = format!("join --keys {keys} --token-file {name}");
        let mut join = fixture.muster_within(&prefix, join);
        assert!(join.status().expect("muster join starts").success());
        for line in [
            format!("foreman --site {name} --keys {keys}"),
            format!("worker 127.0.0.1:9124 --site {name} --keys {keys} --cores 4"),
        ] {
            let process = line.split(' ').next().unwrap_or_default().to_owned();
            let label = format!("{process}-{name}");
            let prefix = prefix.clone();
            daemons.push(Daemon::spawn_with_prefix(&fixture, &label, line, prefix));
        }
    }
    until_true("both campuses are linked", SOON, || {
        let links = fixture.status("--project p");
        let links = links["links"].as_array().cloned().unwrap_or_default();
        links.iter().filter(|link| link["slots"] == 4).count() == 2
    });
    let ledger = fixture.path("ledger").display().to_string();
    let started_count = || std::fs::read_to_string(&ledger).unwrap_or_default().lines().count();
    fixture.write("data", "some input");
    let numbers: String = (1..=1_000).map(|n| format!(" {n}")).collect();
    let line = format!(
        "run --on p --input data --output-dir out --output {{}}.out -- sh -c \
         'echo {{}} >> {ledger}; sleep 0.03; cat data > {{}}.out' :::{numbers}"
    );
    let running = Running::start(fixture.muster(line));
    until_true("tasks run", SOON, || started_count() > 200);
    campuses.set_udp("block");
    until_true("site one falls back to TCP", LONG, || {
        let status = fixture.run("status --project p", SOON).stdout;
        let mut lines = status.lines();
        lines.any(|line| line.starts_with("one ") && line.contains("linked by TCP"))
    });
    campuses.set_udp("open");
    running.finish(LONG).ended_with(0);
    assert_eq!(fixture.read("out/1000.out"), "some input");
    assert_eq!(started_count(), 1_000, "each task has run once");
}

/// The scenario is in `tests/network/federation.py`. `cargo xtask soak campuses` runs its long
/// version.
#[test]
fn c11_a_federation_grows_and_survives_the_loss_of_its_first_host() {
    if !require_root("creating networks") {
        return;
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/network/federation.py");
    let is_long = std::env::var("MUSTER_SOAK").is_ok_and(|name| name == "campuses");

    let status = Command::new("python3")
        .args(["-B", script])
        .arg(Fixture::binary())
        .args(is_long.then_some("--long"))
        .status();

    assert!(status.expect("Python runs").success());
}

/// The scenario is in `tests/network/book.py`. `cargo xtask soak campuses` runs ten seeds.
#[test]
fn c11_documented_commands_build_and_maintain_a_federation() {
    if !require_root("creating networks") {
        return;
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/network/book.py");
    let is_long = std::env::var("MUSTER_SOAK").is_ok_and(|name| name == "campuses");

    // The seed determines the order of the scenario's steps. Seed 159 adds members first and
    // removes a site last, so that the other steps run on the full federation.
    for seed in if is_long { 1..=10 } else { 159..=159 } {
        let status = Command::new("unshare")
            .args(["--mount", "python3", "-B", script])
            .arg(Fixture::binary())
            .arg(seed.to_string())
            .status();

        assert!(status.expect("Python runs").success(), "seed {seed}");
    }
}

/// `MUSTER_TEST_OLD_BIN` may name the executable from which the scenario upgrades.
#[test]
fn d3_up_upgrades_a_federation_with_running_tasks() {
    run_network_scenario("upgrade.py", "upgrade");
}

#[test]
fn ssh_sites_share_an_account_with_its_own_federation() {
    run_network_scenario("routes.py", "accounts");
}

#[test]
fn ssh_sites_keep_their_executable_unless_a_new_one_runs() {
    run_network_scenario("routes.py", "executables");
}

#[test]
fn ssh_sites_are_repaired_by_up_unless_they_were_stopped() {
    run_network_scenario("routes.py", "repairs");
}

#[test]
fn ssh_colleague_reaches_all_projects_with_one_login() {
    run_network_scenario("routes.py", "colleague");
}

#[test]
fn ssh_sites_follow_a_replaced_laptop() {
    run_network_scenario("routes.py", "replace_laptop");
}

#[test]
fn ssh_deputy_works_until_the_first_host_is_replaced() {
    run_network_scenario("routes.py", "replace_server");
}
