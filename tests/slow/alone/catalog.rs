//! Tests of the catalog. Most tests kill, pause, disconnect or wipe replicas under client load, and
//! check that each key's history is linearizable. The others cover the `muster catalog` commands.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, is_soak};
use crate::linear::{Call, CallResult, Operation, RegisterState, is_linearizable};
use crate::net::Net;
use crate::rng::Rng;
use crate::wait::{SOON, sleep_for, span, until, until_true};

/// The replicas of one catalog.
struct Replicas<'a> {
    fixture: &'a Fixture,
    daemons: Vec<Daemon<'a>>,
    addresses: Vec<String>,
}

impl<'a> Replicas<'a> {
    /// Starts `count` replicas, and waits until all are voters.
    fn start(fixture: &'a Fixture, count: usize) -> Replicas<'a> {
        Replicas::start_at(fixture, count, |_| ("127.0.0.1".to_owned(), Vec::new()))
    }

    /// Starts `count` replicas, and waits until all are voters. `host_of` maps a replica's index to
    /// its IP address and the command prefix that runs a process there.
    fn start_at(
        fixture: &'a Fixture,
        count: usize,
        host_of: impl Fn(usize) -> (String, Vec<String>),
    ) -> Replicas<'a> {
        let (host, prefix) = host_of(0);
        let mut founder = Daemon::catalog_at(fixture, "c0", &[], host, prefix);
        let first = founder.address();
        let mut replicas =
            Replicas { fixture, daemons: vec![founder], addresses: vec![first.clone()] };
        for n in 1..count {
            let join = std::slice::from_ref(&first);
            let (host, prefix) = host_of(n);
            let mut other = Daemon::catalog_at(fixture, &format!("c{n}"), join, host, prefix);
            replicas.addresses.push(other.address());
            replicas.daemons.push(other);
        }
        until_true("all replicas are voters", SOON, || replicas.voters() == count);
        replicas
    }

    /// Runs `muster catalog LINE` with the addresses of all replicas.
    fn run(&self, line: &str) -> RunResult {
        run_catalog_command(self.fixture, &self.addresses, line)
    }

    /// Returns the status of each replica that can be reached.
    fn status(&self) -> Vec<Value> {
        let status = self.run("status --json").ended_with(0).json();
        status["replicas"].as_array().expect("a list").clone()
    }

    fn voters(&self) -> usize {
        let status = self.status();
        let voters = |replica: &Value| replica["voters"].as_array().map_or(0, Vec::len);
        status.iter().map(voters).max().unwrap_or_default()
    }

    /// Waits for a leader, and returns its index.
    fn leader(&self) -> usize {
        until("there is a leader", SOON, || {
            let status = self.status();
            let leader = status.iter().find(|replica| replica["role"] == "leader")?;
            let name = leader["name"].as_str()?;
            name.strip_prefix('c')?.parse().ok()
        })
    }

    /// Waits until the key `healed` can be set to 1, and returns how long that took.
    fn wait_until_writable(&self) -> Duration {
        let clock = Clock::start();
        let result = self.run("put healed 1 --timeout 30");
        result.ended_with(0);
        Duration::from_micros(clock.now().0)
    }
}

/// Runs `muster catalog LINE` with the replicas at `addresses`.
fn run_catalog_command(fixture: &Fixture, addresses: &[String], line: &str) -> RunResult {
    let line = format!("catalog {line} --catalog {}", addresses.join(","));
    fixture.run(line, SOON)
}

/// The state shared by concurrent clients.
struct Workload<'a> {
    fixture: &'a Fixture,
    addresses: Vec<String>,
    clock: Clock,
    is_over: AtomicBool,
    next_value: AtomicU64,
}

/// The number of keys that clients use.
const KEYS: u64 = 12;

impl Workload<'_> {
    /// Makes random calls until `is_over` is set, and returns the calls with their keys.
    fn client(&self, mut rng: Rng) -> Vec<(u64, Call)> {
        let mut calls = Vec::new();
        let mut last_versions: BTreeMap<u64, u64> = BTreeMap::new();
        while !self.is_over.load(Ordering::Relaxed) {
            let key = rng.below(KEYS);
            let value = self.next_value.fetch_add(1, Ordering::Relaxed);
            let version = last_versions.get(&key).copied().unwrap_or_default();
            let operation = match rng.below(20) {
                0..9 => Operation::Get,
                9..15 => Operation::Put { value, expect: None },
                15..19 => Operation::Put { value, expect: Some(version) },
                _ => Operation::Delete { expect: None },
            };
            if let Some(call) = self.call(key, operation) {
                if let Some((_, outcome)) = call.ended {
                    last_versions.insert(key, version_after(outcome));
                }
                calls.push((key, call));
            }
        }
        calls
    }

    /// Performs one operation. Returns `None` if the operation is known to have failed without
    /// effect.
    fn call(&self, key: u64, operation: Operation) -> Option<Call> {
        let key = format!("k{key}");
        let line = match operation {
            Operation::Get => format!("get {key}"),
            Operation::Put { value, expect: None } => format!("put {key} {value}"),
            Operation::Put { value, expect: Some(version) } => {
                format!("cas {key} {version} {value}")
            }
            Operation::Delete { .. } => format!("del {key}"),
        };
        let begun = self.clock.now().0;
        let result = run_catalog_command(self.fixture, &self.addresses, &format!("{line} --json"));
        let ended_at = self.clock.now().0;
        let call = |ended| Some(Call { operation, begun, ended });
        let completed = |outcome| call(Some((ended_at, outcome)));
        // Exit status 3 means that the operation may or may not have taken effect.
        if result.code == Some(3) {
            return call(None);
        }
        // Empty output means that a `get` found no quorum (MU0703) or no reachable replica
        // (MU0702). Such a call is left out of the history.
        if result.stdout.is_empty() {
            assert!(
                result.stderr.contains("MU0703") || result.stderr.contains("MU0702"),
                "{result:?}"
            );
            return None;
        }
        let json = result.json();
        let version = json["version"].as_u64().unwrap_or_default();
        if matches!(operation, Operation::Get) {
            return completed(CallResult::Got(parse_register(&json, version)));
        }
        match (result.code, json["error"].as_str()) {
            (Some(0), None) => completed(CallResult::Done(version)),
            (Some(1), Some(error)) if error.contains("version") => {
                completed(CallResult::Mismatch(version))
            }
            (Some(1), Some(error)) if error.contains("there is no such name") => {
                completed(CallResult::Absent)
            }
            (Some(1), Some(error)) => {
                let had_no_effect = error.contains("quorum")
                    || error.contains("no catalog can be reached")
                    || error.contains("busy");
                assert!(had_no_effect, "{error}");
                None
            }
            other => panic!("{other:?}: {result:?}"),
        }
    }
}

fn parse_register(json: &Value, version: u64) -> RegisterState {
    let value = json["value"].as_str()?.parse().expect("a number was set");
    Some((value, version))
}

fn version_after(outcome: CallResult) -> u64 {
    match outcome {
        CallResult::Got(state) => state.map_or(0, |(_, version)| version),
        CallResult::Done(version) | CallResult::Mismatch(version) => version,
        CallResult::Absent => 0,
    }
}

/// Runs clients while `inject` injects faults, and checks that each key's history is linearizable.
/// Returns the number of calls.
fn check_histories(
    replicas: &mut Replicas<'_>,
    clients: u64,
    inject: impl FnOnce(&mut Replicas<'_>),
) -> usize {
    let workload = Workload {
        fixture: replicas.fixture,
        addresses: replicas.addresses.clone(),
        clock: Clock::start(),
        is_over: AtomicBool::new(false),
        next_value: AtomicU64::new(1),
    };
    let mut by_key: BTreeMap<u64, Vec<Call>> = BTreeMap::new();
    thread::scope(|scope| {
        let workload = &workload;
        let client_threads: Vec<_> = (0..clients)
            .map(|n| scope.spawn(move || workload.client(Rng::from_env_or(100 + n))))
            .collect();
        let checked = catch_unwind(AssertUnwindSafe(|| {
            inject(replicas);
            let recovery_time = replicas.wait_until_writable();
            assert!(
                recovery_time < Duration::from_secs(5),
                "writes resume after {recovery_time:?}"
            );
            until_true("clients have made calls", SOON, || {
                workload.next_value.load(Ordering::Relaxed) > 100
            });
        }));
        // Stop the clients even after a panic, because the scope joins them.
        workload.is_over.store(true, Ordering::Relaxed);
        checked.unwrap_or_else(|panic| resume_unwind(panic));
        for client in client_threads {
            for (key, call) in client.join().expect("no client panics") {
                by_key.entry(key).or_default().push(call);
            }
        }
    });
    let mut count = 0;
    assert!(!by_key.is_empty(), "clients got replies");
    for (key, calls) in &mut by_key {
        // A final read checks that no acknowledged write was lost.
        calls.extend(workload.call(*key, Operation::Get));
        count += calls.len();
        assert!(is_linearizable(calls), "k{key}: {calls:#?}");
    }
    assert!(count > 40, "only {count} calls");
    count
}

/// Reads and writes stay linearizable, and no acknowledged write is lost (guarantees C1 and C2).
#[test]
fn histories_are_linearizable_while_replicas_are_killed_and_paused() {
    let fixture = Fixture::new();
    let mut replicas = Replicas::start(&fixture, 3);
    let (faults, pause) = if is_soak() { (45, 1_000) } else { (5, 300) };
    let mut rng = Rng::from_env_or(7);
    let calls = check_histories(&mut replicas, 8, |replicas| {
        for n in 0..faults {
            sleep_for(Duration::from_millis(pause + rng.below(2 * pause)));
            // Pick the leader more than half of the time.
            let victim = match rng.below(2) {
                0 => replicas.leader(),
                _ => usize::try_from(rng.below(3)).expect("the replica index is small"),
            };
            let downtime = Duration::from_millis(200 + rng.below(1_800));
            if n % 2 == 0 {
                replicas.daemons[victim].kill();
                sleep_for(downtime);
                replicas.daemons[victim].start();
            } else {
                replicas.daemons[victim].pause(downtime);
            }
        }
    });
    println!("{calls} calls");
    if is_soak() {
        assert!(calls >= 4_000, "only {calls} calls");
    }
    assert_replicas_agree(&replicas, 3);
}

/// Checks the JSON output and exit codes of the commands that read and write keys (settings). A
/// version counts the writes to one key, and a revision counts the changes to the whole catalog.
#[test]
fn settings_have_versions_and_watchers() {
    let fixture = Fixture::new();
    let replicas = Replicas::start(&fixture, 1);
    let missing = replicas.run("get a --json").ended_with(1).json();
    assert_eq!((&missing["found"], &missing["version"]), (&json!(false), &json!(0)));
    let put = replicas.run("put a 'x y' --json").ended_with(0).json();
    assert_eq!((&put["ok"], &put["version"]), (&json!(true), &json!(1)));
    let initial_revision = put["revision"].as_u64().expect("a revision") - 1;
    assert_eq!(replicas.run("get a").ended_with(0).stdout, "x y\n");
    // `cas KEY VERSION VALUE` writes only if the key has that version. A missing key has version 0.
    let cas = "cas a 1 z --json";
    assert_eq!(replicas.run(cas).ended_with(0).json()["version"], 2);
    let again = replicas.run(cas).ended_with(1).json();
    assert_eq!((&again["ok"], &again["version"]), (&json!(false), &json!(2)));
    replicas.run("cas b 0 new").ended_with(0);
    replicas.run("del a --version 7").ended_with(1);
    replicas.run("del a").ended_with(0);
    replicas.run("del a").ended_with(1);
    let list = replicas.run("list --json").ended_with(0).json();
    assert_eq!(list["items"][0]["key"], "b");
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
    let watch = format!("watch --since {initial_revision} --count 4 --json");
    let changes = replicas.run(&watch).ended_with(0).json_lines();
    let observed: Vec<(&str, Option<&str>)> = changes
        .iter()
        .map(|change| (change["key"].as_str().expect("a key"), change["value"].as_str()))
        .collect();
    let expected = [("a", Some("x y")), ("a", Some("z")), ("b", Some("new")), ("a", None)];
    assert_eq!(observed, expected);
}

/// Also checks the error for an unreachable catalog.
#[test]
fn weights_are_validated_and_the_journal_can_be_exported() {
    let fixture = Fixture::new();
    let replicas = Replicas::start(&fixture, 1);
    replicas.run("put p 2.5 --kind weight").ended_with(0);
    let weights = replicas.run("list --kind weight --json").ended_with(0).json();
    assert_eq!(weights["items"][0]["weight"], 2.5);
    replicas.run("put p heavy --kind weight").ended_with(2);
    let nowhere = ["127.0.0.1:9".to_owned()];
    let lost = run_catalog_command(&fixture, &nowhere, "get a --timeout 0.5");
    assert!(lost.ended_with(1).stderr.contains("MU0702"));
    let journal = replicas.daemons[0].state_dir().display().to_string();
    fixture.run(format!("journal verify {journal}"), SOON).ended_with(0);
    let export = fixture.run(format!("journal export {journal}"), SOON).ended_with(0);
    assert!(export.json_lines()[0]["event"]["born"].is_array());
}

/// Checks guarantee C2 (durability) without replication.
#[test]
fn a_single_replica_that_is_killed_loses_no_acknowledged_write() {
    let fixture = Fixture::new();
    let mut replicas = Replicas::start(&fixture, 1);
    let faults = if is_soak() { 20 } else { 4 };
    let mut rng = Rng::from_env_or(13);
    check_histories(&mut replicas, 4, |replicas| {
        for _ in 0..faults {
            sleep_for(Duration::from_millis(200 + rng.below(500)));
            replicas.daemons[0].kill_and_start();
        }
    });
}

/// Under network partitions, reads and writes stay linearizable, and no acknowledged write is lost
/// (guarantees C1 and C2).
#[test]
fn histories_are_linearizable_while_replicas_are_disconnected() {
    let Some(net) = Net::create_or_skip(3) else {
        return;
    };
    let fixture = Fixture::new();
    let host = |n: usize| u8::try_from(n).expect("the replica index is small");
    let mut replicas = Replicas::start_at(&fixture, 3, |n| {
        (net.host_address(host(n)), net.command_prefix(host(n)))
    });
    let faults = if is_soak() { 30 } else { 3 };
    let mut rng = Rng::from_env_or(11);
    let calls = check_histories(&mut replicas, 8, |replicas| {
        for _ in 0..faults {
            sleep_for(Duration::from_millis(300 + rng.below(700)));
            let victim = match rng.below(3) {
                0 => host(usize::try_from(rng.below(3)).expect("the replica index is small")),
                _ => host(replicas.leader()),
            };
            net.cut(victim);
            sleep_for(Duration::from_millis(1_000 + rng.below(2_000)));
            net.reconnect(victim);
        }
    });
    println!("{calls} calls");
    assert_replicas_agree(&replicas, 3);
}

/// Five replicas tolerate two failures (guarantee C2). After three, commands fail before their
/// deadline (guarantee C3).
#[test]
fn five_replicas_continue_without_two_and_a_minority_reports_no_quorum() {
    let fixture = Fixture::new();
    let mut replicas = Replicas::start(&fixture, 5);
    check_histories(&mut replicas, 4, |replicas| {
        let leader = replicas.leader();
        let other = (leader + 1) % 5;
        replicas.daemons[leader].kill();
        replicas.daemons[other].kill();
        let recovery_time = replicas.wait_until_writable();
        assert!(recovery_time < Duration::from_secs(5), "writes resume after {recovery_time:?}");
        sleep_for(Duration::from_secs(if is_soak() { 20 } else { 1 }));
        replicas.daemons[leader].start();
        replicas.daemons[other].start();
    });
    // Leave only a minority running. `check_histories` has set the key `healed` to 1.
    for daemon in &mut replicas.daemons[..3] {
        daemon.kill();
    }
    let clock = Clock::start();
    let result = replicas.run("get healed --timeout 4").ended_with(1);
    assert!(result.stderr.contains("MU0703"), "{result:?}");
    assert!(clock.now().0 < span(Duration::from_millis(5_000)).0);
    let put = replicas.run("put healed 2 --timeout 3");
    assert!(matches!(put.code, Some(1 | 3)), "{put:?}");
    let stale = replicas.run("get healed --stale").ended_with(0);
    assert_eq!(stale.stdout, "1\n", "the last known value is returned on request");
    for daemon in &mut replicas.daemons[..3] {
        daemon.start();
    }
    replicas.wait_until_writable();
    assert_replicas_agree(&replicas, 5);
}

/// A leader that was paused while another was elected must not serve a stale read (guarantee C1).
#[test]
fn a_paused_leader_returns_no_outdated_value() {
    let fixture = Fixture::new();
    let replicas = Replicas::start(&fixture, 3);
    for round in 0..3 {
        let leader = replicas.leader();
        let others: Vec<String> =
            (0..3).filter(|n| *n != leader).map(|n| replicas.addresses[n].clone()).collect();
        replicas.run("put x old").ended_with(0);
        replicas.daemons[leader].signal(Signal::STOP);
        run_catalog_command(&fixture, &others, &format!("put x new-{round} --timeout 10"))
            .ended_with(0);
        // Send the request before the old leader resumes.
        let old = std::slice::from_ref(&replicas.addresses[leader]);
        let read = thread::scope(|scope| {
            let read = scope.spawn(|| run_catalog_command(&fixture, old, "get x --timeout 10"));
            sleep_for(Duration::from_millis(100));
            replicas.daemons[leader].signal(Signal::CONT);
            read.join().expect("no panic")
        });
        assert_eq!(read.ended_with(0).stdout, format!("new-{round}\n"));
    }
}

/// A replica that has lost its disk rejoins as a new member (guarantee C4).
#[test]
fn a_wiped_replica_replaces_its_old_member() {
    let fixture = Fixture::new();
    let mut replicas = Replicas::start(&fixture, 3);
    replicas.run("put x 1").ended_with(0);
    let before = node_ids(&replicas);
    replicas.daemons[2].kill();
    fs::remove_dir_all(replicas.daemons[2].state_dir().join("journal")).expect("a journal");
    replicas.daemons[2].start();
    until_true("the wiped replica is a voter again", SOON, || {
        let now = node_ids(&replicas);
        now.len() == 3 && now != before && replicas.voters() == 3
    });
    // Without replica 0, a quorum needs the wiped replica.
    replicas.daemons[0].kill();
    assert_eq!(replicas.run("get x").ended_with(0).stdout, "1\n");
    replicas.run("put x 2").ended_with(0);
    replicas.daemons[0].start();
    assert_replicas_agree(&replicas, 3);
}

/// Replicas can be added and removed by command, and settings can be saved and restored.
#[test]
fn replicas_are_added_and_removed_by_hand() {
    let fixture = Fixture::new();
    let mut replicas = Replicas::start(&fixture, 1);
    replicas.run("put x 1").ended_with(0);
    for n in 1..3 {
        let line = format!("catalog start --name c{n} --wait");
        let mut other = Daemon::listening(&fixture, &format!("catalog-c{n}"), line);
        let address = other.address();
        replicas.run(&format!("add {address}")).ended_with(0);
        replicas.addresses.push(address);
        replicas.daemons.push(other);
    }
    assert_eq!(replicas.voters(), 3);
    let removed = replicas.leader();
    replicas.run(&format!("remove c{removed} --timeout 20"));
    until_true("two replicas are left", SOON, || node_ids(&replicas).len() == 2);
    assert_eq!(replicas.run("get x").ended_with(0).stdout, "1\n");
    let wrong = replicas.run("remove unknown").ended_with(2);
    assert!(wrong.stderr.contains("MU0711"), "{wrong:?}");
    let file = fixture.path("snapshot").display().to_string();
    replicas.run(&format!("snapshot {file}")).ended_with(0);
    let other = Fixture::new();
    let fresh = Replicas::start(&other, 1);
    fresh.run(&format!("restore {file}")).ended_with(0);
    assert_eq!(fresh.run("get x").ended_with(0).stdout, "1\n");
}

/// Returns the node ids of the members. A node id identifies a replica's storage.
fn node_ids(replicas: &Replicas<'_>) -> Vec<String> {
    let members = replicas.run("members --json").ended_with(0).json();
    let members = members["members"].as_array().expect("a list").clone();
    let node = |member: &Value| member["node"].as_str().map(ToOwned::to_owned);
    members.iter().filter_map(node).collect()
}

/// Waits until `count` replicas have applied the same entries, and checks that their states are
/// equal (guarantee C7).
fn assert_replicas_agree(replicas: &Replicas<'_>, count: usize) {
    let all = until("all have applied the same entries", SOON, || {
        let status = replicas.status();
        let applied: Vec<&Value> = status.iter().map(|replica| &replica["applied"]).collect();
        let is_same = applied.len() == count
            && applied.iter().all(|index| index.is_u64() && *index == applied[0]);
        is_same.then_some(status)
    });
    for replica in &all {
        assert_eq!(replica["hash"], all[0]["hash"], "{all:#?}");
    }
}
