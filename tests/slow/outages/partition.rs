//! Tests network and transfer faults: links that are cut, lossy or slow, and files that change or
//! are damaged in transit.
//!
//! A UDP proxy in front of the master injects the network faults. It also counts the bytes that
//! pass `up` to the master and `down` from it.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_proto::Span;
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, is_soak, sh};
use crate::ledger::{Ledger, Line};
use crate::rng::Rng;
use crate::wait::{LONG, SOON, sleep_for, until, until_true};

/// A site keeps working while its link to the master is cut for longer than the idle timeout
/// (guarantee F2).
#[test]
fn a_cut_between_master_and_foreman_kills_no_task_and_runs_none_twice() {
    let idle_timeout = Duration::from_secs(if is_soak() { 20 } else { 4 });
    let fixture = Fixture::with_idle_timeout(idle_timeout);
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 3);
    let mut foreman = Daemon::foreman(&fixture, "campus", &[proxy.address().to_string()]);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 4);
    let ledger = Ledger::new(&fixture);
    let outage = idle_timeout * 5 / 2;

    // Two tasks run from before the cut until after it; many start and end during the cut.
    let long_task_secs = outage.as_secs() + 2;
    let script =
        ledger.script(&format!("if [ {{}} -le 2 ]; then sleep {long_task_secs}; else sleep 1; fi"));
    let tasks = 30;
    fixture.run(format!("submit --project p --array 1-30 -- {}", sh(&script)), SOON).ended_with(0);
    until_true("four tasks run", SOON, || ledger.starts().len() == 4);

    proxy.cut();
    ledger.note("cut");
    sleep_for(outage);
    ledger.note("heal");
    proxy.restore();

    let outcomes = fixture.run("wait --project p --json", LONG).ended_with(0).json_lines();
    assert_eq!(outcomes.len(), tasks);
    ledger.assert_each_once(tasks as u64);
    let lines = ledger.lines();
    let during_cut =
        lines.split(|line| matches!(line, Line::Note(_))).nth(1).expect("the ledger notes the cut");
    let ended = during_cut.iter().filter(|line| matches!(line, Line::End { .. })).count();
    assert!(ended >= 2, "tasks ended while the link was cut: {lines:?}");
    let status = fixture.status("--project p");
    assert_eq!(
        status["losses"]["link"].as_u64().unwrap_or(0),
        0,
        "no attempt counts as lost: {status}"
    );
}

/// If a file changes during its upload, no task reads a mixture of old and new bytes (guarantee
/// X4).
#[test]
fn an_input_that_changes_during_its_transfer_is_never_a_mixture() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 11);
    let _worker = Daemon::worker(&fixture, "w1", &master.address(), 1);
    let changes: [Change; 6] = [
        ("other bytes where it was read", |path| flip_byte(path, 5)),
        ("other bytes ahead", |path| flip_byte(path, LARGE_BYTES - 5)),
        ("shorter", |path| {
            open_for_writing(path).set_len(LARGE_BYTES - 9).expect("the file is truncated")
        }),
        ("longer", |path| {
            let file = OpenOptions::new().append(true).open(path);
            file.and_then(|mut file| file.write_all(b"more")).expect("the file is extended");
        }),
        ("replaced", |path| {
            let new = path.with_extension("new");
            fs::write(&new, Rng::new(99).bytes(LARGE_BYTES)).expect("the write succeeds");
            fs::rename(&new, path).expect("the file is replaced");
        }),
        ("gone", |path| fs::remove_file(path).expect("removed")),
    ];
    for (n, (case, change)) in changes.into_iter().enumerate() {
        let name = format!("input.{n}");
        fixture.write(&name, Rng::new(20 + n as u64).bytes(LARGE_BYTES));
        let path = fixture.work().join(&name);
        proxy.set(NetworkConditions {
            bytes_per_s: Some(SLOW_BYTES_PER_S),
            ..NetworkConditions::GOOD
        });
        let before = proxy.passed().up;
        let address = proxy.address().to_string();
        let running = Running::start(
            fixture.muster(format!("run --quiet --master {address} -- cksum {name}")),
        );
        until_true("the upload has begun", SOON, || proxy.passed().up - before > 2 << 20);
        // Pause the transfer, so that it cannot finish while the file is being changed.
        proxy.cut();
        change(&path);
        proxy.restore();
        proxy.set(NetworkConditions::GOOD);
        let result = running.finish(SOON);
        // The task must see the file as it is after the change. A deleted file is an error.
        if path.exists() {
            assert_eq!(result.ended_with(0).stdout, fixture.cksum_of(&name), "{case}");
        } else {
            let result = result.ended_with(2);
            assert!(result.stderr.contains("MU0504"), "{case}: {result:#?}");
            assert!(result.stderr.contains(&name), "{case}: {result:#?}");
        }
    }
}

/// Ctrl-C does not wait for transfers.
#[test]
fn an_interrupted_command_does_not_wait_for_its_transfers() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 14);
    fixture.write("input", Rng::new(70).bytes(LARGE_BYTES));
    proxy.set(NetworkConditions {
        // The whole transfer would take four minutes.
        bytes_per_s: Some(LARGE_BYTES / 240),
        ..NetworkConditions::GOOD
    });
    let address = proxy.address().to_string();
    let mut running = Running::start(fixture.muster(checksum_command(&address, "input")));
    until_true("the upload has begun", SOON, || proxy.passed().up > 256 << 10);
    let pid = Pid::from_child(running.child());
    kill_process(pid, Signal::INT).expect("the command is running");
    running.finish(SOON).ended_with(130);
}

/// If a partially received input is damaged on disk, its task still reads the right bytes
/// (guarantee X5).
#[test]
fn a_partial_input_that_is_damaged_on_disk_reaches_no_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 12);
    let worker = Daemon::worker(&fixture, "w1", &proxy.address().to_string(), 1);
    let damages: [Change; 3] = [
        ("wrong byte", |path| flip_byte(path, 5)),
        ("truncated", |path| open_for_writing(path).set_len(0).expect("the file is truncated")),
        ("removed", |path| fs::remove_file(path).expect("removed")),
    ];
    for (n, (case, damage)) in damages.into_iter().enumerate() {
        let name = format!("input.{n}");
        fixture.write(&name, Rng::new(40 + n as u64).bytes(LARGE_BYTES));
        proxy.set(NetworkConditions {
            bytes_per_s: Some(SLOW_BYTES_PER_S),
            ..NetworkConditions::GOOD
        });
        let running = Running::start(fixture.muster(checksum_command(&master.address(), &name)));
        damage(&wait_for_partial(&worker, 2 << 20));
        proxy.set(NetworkConditions::GOOD);
        let result = running.finish(SOON).ended_with(0);
        assert_eq!(result.stdout, fixture.cksum_of(&name), "{case}");
    }
}

/// If a file in a site's cache is damaged, later tasks still read the right bytes (guarantee X5).
#[test]
fn a_damaged_input_in_the_cache_of_a_site_reaches_no_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let damages: [Change; 5] = [
        ("unchanged", |_| {}),
        ("wrong byte", |path| flip_byte(path, 5)),
        ("longer", |path| {
            open_for_writing(path).set_len(LARGE_BYTES + 9).expect("the file is extended")
        }),
        ("shorter", |path| {
            open_for_writing(path).set_len(LARGE_BYTES - 9).expect("the file is truncated")
        }),
        ("removed", |path| fs::remove_file(path).expect("removed")),
    ];
    fixture.write("input", Rng::new(60).bytes(LARGE_BYTES));
    let expected = fixture.cksum_of("input");
    for (n, (case, damage)) in damages.into_iter().enumerate() {
        // The first round only fills the cache.
        if n > 0 {
            let cached = cached_input(&foreman);
            let writable = fs::Permissions::from_mode(0o644);
            fs::set_permissions(&cached, writable).expect("the file is this user's");
            damage(&cached);
        }
        // Use a new worker each time, so that it has to fetch the file from the site's cache.
        let mut worker = Daemon::worker(&fixture, &format!("w{n}"), &foreman.address(), 1);
        let result = fixture.run(checksum_command(&address, "input"), LONG).ended_with(0);
        assert_eq!(result.stdout, expected, "{case}");
        assert!(worker.stop().success(), "{case}");
    }
}

/// Returns the path of the only large file in a foreman's cache.
fn cached_input(foreman: &Daemon) -> PathBuf {
    let objects = foreman.state_dir().join("files/objects");
    let directories = fs::read_dir(objects).expect("a cache").flatten();
    let files = directories.filter_map(|directory| fs::read_dir(directory.path()).ok());
    let mut files = files.flatten().flatten();
    let large = files.find(|file| file.metadata().is_ok_and(|found| found.len() > 1 << 20));
    large.expect("the input is cached").path()
}

/// After the receiver is killed and restarted, only the missing part is sent (guarantee X3).
#[test]
fn a_killed_receiver_resumes_its_transfer() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 13);
    let mut worker = Daemon::worker(&fixture, "w1", &proxy.address().to_string(), 1);
    fixture.write("input", Rng::new(50).bytes(LARGE_BYTES));
    proxy.set(NetworkConditions { bytes_per_s: Some(2 << 20), ..NetworkConditions::GOOD });
    let running = Running::start(fixture.muster(checksum_command(&master.address(), "input")));
    // Kill the worker when half of the file has arrived. With a higher threshold, the transfer
    // could finish between two polls, because the data after a lost packet is written in one burst.
    let partial = wait_for_partial(&worker, LARGE_BYTES / 2);
    worker.kill();
    // The partial file's allocated 512-byte blocks show how much has arrived.
    let missing =
        LARGE_BYTES - fs::metadata(partial).expect("the partial file is kept").blocks() * 512;
    let before = proxy.passed().down;
    worker.start();
    let result = running.finish(LONG).ended_with(0);
    assert_eq!(result.stdout, fixture.cksum_of("input"));
    let resent = proxy.passed().down - before;
    assert!(
        // Allow 1 MiB plus 1% of the file on top of the missing part.
        resent < missing + (1 << 20) + LARGE_BYTES / 100,
        "{resent} bytes"
    );
}

/// Returns the command line of a task that reads an input.
fn checksum_command(master: &str, name: &str) -> String {
    format!("run --quiet --master {master} --input {name} -- cksum {name}")
}

/// Waits until a worker has received `bytes` of a file, and returns the path of the partial file.
pub fn wait_for_partial(worker: &Daemon, bytes: u64) -> PathBuf {
    let find = || -> Option<PathBuf> {
        let partials = worker.state_dir().join("files/partial");
        let entries = fs::read_dir(partials).ok()?.flatten();
        let mut files = entries.filter(|entry| entry.path().extension().is_none());
        let found = files.find(|entry| {
            let metadata = entry.metadata();
            metadata.is_ok_and(|metadata| metadata.blocks() * 512 >= bytes)
        });
        found.map(|entry| entry.path())
    };
    until("a part has arrived", SOON, find)
}

/// A case name, and a function that modifies a file.
type Change = (&'static str, fn(&Path));

fn open_for_writing(path: &Path) -> fs::File {
    let file = OpenOptions::new().read(true).write(true).open(path);
    file.expect("a file to change")
}

fn flip_byte(path: &Path, offset: u64) {
    let file = open_for_writing(path);
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a byte");
    file.write_all_at(&[!byte[0]], offset).expect("the write succeeds");
}

/// A file size large enough to leave time for a change during the transfer.
const LARGE_BYTES: u64 = 16 << 20;
/// The rate of a throttled transfer, in bytes per second.
const SLOW_BYTES_PER_S: u64 = 4 << 20;

#[test]
fn a_network_that_loses_and_reorders_changes_no_result() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let proxy = proxy_with_seed(&mut master, 4);
    proxy.set(NetworkConditions {
        lost_permille: 50,
        jitter: Span::millis(20),
        ..NetworkConditions::GOOD
    });
    let mut foreman = Daemon::foreman(&fixture, "campus", &[proxy.address().to_string()]);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 2);
    let ledger = Ledger::new(&fixture);
    // 300 kB in each direction for each task, with 5 % of the datagrams lost.
    let contents: Vec<u8> =
        (0..300_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fixture.write("input.bin", &contents);
    let script = ledger.script("cp input.bin out.{}; echo {} >> out.{}");
    let files = "--input input.bin --output out.{}";
    let line = format!("submit --project p --array 1-20 {files} -- {}", sh(&script));
    fixture.run(line, SOON).ended_with(0);
    fixture.run("wait --project p", LONG).ended_with(0);
    ledger.assert_each_once(20);
    for task in 1..=20 {
        let bytes =
            std::fs::read(fixture.work().join(format!("out.{task}"))).expect("the output is here");
        let expected = [&contents[..], format!("{task}\n").as_bytes()].concat();
        assert!(bytes == expected, "out.{task} has the right bytes");
    }
}

/// Starts a proxy with adjustable faults in front of `master`.
fn proxy_with_seed(master: &mut Daemon, seed: u64) -> UdpProxy {
    let target = master.address().parse().expect("an address");
    UdpProxy::start(target, Rng::from_env_or(seed).below(u64::MAX)).expect("a proxy")
}
