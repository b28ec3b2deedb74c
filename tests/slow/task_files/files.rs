//! Tests file transfers. A file crosses each network link only once (guarantee X6), and no task
//! receives a corrupt copy (guarantees X1 and X5). Further tests cover inputs from URLs, rate
//! limits and input patterns.

use std::fs::{self, OpenOptions, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Barrier};

use muster_host::clock::Clock;
use muster_proto::Time;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, sh};
use crate::outages::partition::wait_for_partial;
use crate::rng::Rng;
use crate::wait::{LONG, SOON, until_true};
use crate::web::{Reply, WebServer};

const INPUT_BYTES: usize = 16 << 20;
/// Size of the chunks in which a transfer is verified.
const VERIFIED_CHUNK_BYTES: usize = 16 << 10;

/// A master and a foreman, and a large input with its checksum.
struct Site<'a> {
    fixture: &'a Fixture,
    master_address: String,
    _master: Daemon<'a>,
    foreman: Daemon<'a>,
    input_checksum: String,
}

impl<'a> Site<'a> {
    fn new(fixture: &'a Fixture) -> Site<'a> {
        let mut master = Daemon::master(fixture, "p");
        let address = master.address();
        let foreman = Daemon::foreman(fixture, "campus", std::slice::from_ref(&address));
        let contents: Vec<u8> = (0..INPUT_BYTES as u32)
            .map(|offset| (offset.wrapping_mul(2_654_435_761) >> 24) as u8)
            .collect();
        fixture.write("large", contents);
        let mut sum = Command::new("cksum");
        let sum = sum.arg("large").current_dir(fixture.work()).output();
        let sum = String::from_utf8(sum.expect("cksum runs").stdout).expect("text");
        Site { fixture, master_address: address, _master: master, foreman, input_checksum: sum }
    }

    /// Runs `count` tasks that read the input, and checks what they have read.
    fn read_input(&self, count: usize) {
        let line = format!(
            "run --quiet --master {} --array 1-{count} --input large -- sh -c 'cksum large; : {{}}'",
            self.master_address
        );
        let result = self.fixture.run(line, LONG).ended_with(0);
        assert_eq!(result.stdout, self.input_checksum.repeat(count));
    }

    fn status(&self) -> Value {
        let status = self.fixture.status(&format!("--master {}", self.master_address));
        status["sites"][0].clone()
    }
}

/// Flips a bit in every file under `dir` that has the input's size. Returns the number of files
/// changed.
fn damage(dir: &Path) -> usize {
    let mut damaged = 0;
    for path in files_below(dir) {
        if fs::symlink_metadata(&path).is_ok_and(|metadata| metadata.len() == INPUT_BYTES as u64) {
            fs::set_permissions(&path, Permissions::from_mode(0o600))
                .expect("the test owns the file");
            let file = OpenOptions::new().read(true).write(true).open(&path);
            let file = file.expect("the test owns the file");
            let mut byte = [0];
            file.read_exact_at(&mut byte, 9_999_999).expect("the offset is inside the file");
            file.write_all_at(&[byte[0] ^ 1], 9_999_999).expect("the byte is written");
            damaged += 1;
        }
    }
    damaged
}

/// Lists the files under `dir` recursively, ignoring files that are deleted during the walk.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        if metadata.is_dir() {
            let entries = fs::read_dir(&path).expect("a directory");
            pending.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if metadata.is_file() {
            files.push(path);
        }
    }
    files
}

/// A file is sent once per site, and once per host.
#[test]
fn a_large_file_is_fetched_once_for_all_workers_of_a_host() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    let foreman = site.foreman.address();
    let _workers: Vec<Daemon<'_>> =
        ["w1", "w2", "w3", "w4"].map(|name| Daemon::worker(&fixture, name, &foreman, 1)).into();
    site.read_input(12);
    let status = site.status();
    for counter in ["sent_bytes", "fetched_bytes"] {
        let section = if counter == "sent_bytes" { &status } else { &status["cache"] };
        let moved = section[counter].as_u64().expect("a number");
        assert!(
            (INPUT_BYTES as u64..INPUT_BYTES as u64 * 3 / 2).contains(&moved),
            "{counter} {moved}: {status}"
        );
    }
}

/// Six workers without a shared disk fetch a large file from each other, so the foreman sends only
/// two copies. After they exit, a new worker gets the file from the foreman.
#[test]
fn workers_of_a_site_take_a_large_file_from_each_other() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    let foreman = site.foreman.address();
    let worker = |name: &str| {
        let line = format!("worker {foreman} --name {name} --cores 1 --share none");
        Daemon::mute(&fixture, name, line)
    };
    let workers = ["w1", "w2", "w3", "w4", "w5", "w6"].map(worker);
    let all_connected = || site.status()["slots"] == workers.len();
    until_true("all workers are connected", SOON, all_connected);
    // Each task occupies its worker until all have started.
    let barrier_dir = fixture.path("meet");
    fs::create_dir(&barrier_dir).expect("a directory");
    let task = format!(
        "cksum large > sum; touch {0}/{{}}; until [ $(ls {0} | wc -l) -ge 6 ]; do sleep 0.02; done; cat sum",
        barrier_dir.display()
    );
    let line = format!(
        "run --quiet --master {} --array 1-6 --input large -- {}",
        site.master_address,
        sh(&task)
    );
    let result = fixture.run(line, LONG).ended_with(0);
    assert_eq!(result.stdout, site.input_checksum.repeat(6));
    // The number of copies that the foreman has sent. The status counts only open connections, so
    // the number returns to zero when the workers exit.
    let copies = || site.status()["sent_bytes"].as_f64().expect("a number") / INPUT_BYTES as f64;
    let copies_for_six = copies();
    assert!((2.0..2.5).contains(&copies_for_six), "{copies_for_six} copies");
    for mut worker in workers {
        assert!(worker.stop().success());
    }
    let _late = worker("late");
    site.read_input(1);
    let copies_for_one = copies();
    assert!((1.0..1.2).contains(&copies_for_one), "{copies_for_one} copies");
}

/// Submits a script and waits for its outcome.
fn submit(fixture: &Fixture, address: &str, options: &str, script: &str) -> Value {
    let script = sh(script);
    let line = format!("submit --master {address} --wait --json {options} -- {script}");
    fixture.run(line, LONG).ended_with(0).last_json()
}

/// An `--output-at-site` file stays at the site that produced it. The file is only transferred when
/// a task at another site needs it.
#[test]
fn an_output_that_stays_at_its_site_is_an_input_at_any_site() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foremen =
        ["a", "b"].map(|site| Daemon::foreman(&fixture, site, std::slice::from_ref(&address)));
    let _workers = ["a", "b"].map(|site| {
        let foreman = foremen[usize::from(site == "b")].address();
        let line = format!("worker {foreman} --site {site} --cores 1");
        Daemon::mute(&fixture, &format!("worker-{site}"), line)
    });
    let status = || fixture.status(&format!("--master {address}"));
    let all_connected = || {
        let sites = status()["sites"].clone();
        [0, 1].iter().all(|site| sites[site]["slots"] == 1)
    };
    until_true("both sites have a worker", SOON, all_connected);
    let submit = |options: &str, script| submit(&fixture, &address, options, script);
    let make = "head -c 9000000 /dev/urandom > large; cksum < large";
    let producer = submit("--prefer b --output-at-site large", make);
    // For each output that stays at the site, `staying` has a name that `--input` accepts.
    let input = format!("{}=in", producer["staying"]["large"].as_str().expect("a name"));
    let same_site = submit(&format!("--input {input}"), "cksum < in");
    assert_eq!(
        (&same_site["site"], &same_site["stdout"]),
        (&producer["site"], &producer["stdout"])
    );
    let transferred = || {
        let links = status()["links"].clone();
        let links = links.as_array().expect("a list").iter();
        let bytes = links.filter_map(|link| link["received_bytes"].as_u64());
        bytes.sum::<u64>()
    };
    assert!(transferred() < 1_000_000, "{}", status());
    let other_site = submit(&format!("--input {input} --prefer a"), "cksum < in");
    assert_eq!(
        (other_site["site"].as_str(), &other_site["stdout"]),
        (Some("a"), &producer["stdout"])
    );
    assert!(transferred() > 9_000_000, "{}", status());
}

/// An output that its site has lost is computed again for the task that needs it.
#[test]
fn a_lost_output_of_a_site_is_computed_again() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = Daemon::foreman(&fixture, "campus", std::slice::from_ref(&address));
    let worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    let submit = |options: &str, script| submit(&fixture, &address, options, script);
    let script = "seq 300000 > numbers; cksum < numbers";
    let producer = submit("--output-at-site numbers", script);
    let name = producer["staying"]["numbers"].as_str().expect("a name");
    let digest = name.split(':').nth(1).expect("the name contains a digest");
    let mut lost = 0;
    for process in [&foreman, &worker] {
        for object in files_below(&process.state_dir()) {
            if object.ends_with(digest) {
                fs::remove_file(object).expect("the test owns the file");
                lost += 1;
            }
        }
    }
    assert!(lost > 0, "the output was in a store");
    let read = submit(&format!("--input {name}=in"), "cksum < in");
    assert_eq!(read["stdout"], producer["stdout"]);
    let tasks = fixture.status(&format!("--master {address}"))["tasks"].clone();
    assert_eq!(tasks["submitted"], 3, "the master added a task to recompute the output: {tasks}");
}

/// A damaged file in a site's or worker's cache is detected, counted and fetched again.
#[test]
fn damaged_files_of_a_cache_reach_no_task() {
    let fixture = Fixture::new();
    let mut site = Site::new(&fixture);
    let foreman = site.foreman.address();
    let mut old_worker = Daemon::worker(&fixture, "w1", &foreman, 1);
    site.read_input(2);
    assert!(old_worker.stop().success());
    // Damage the site's copy. A new worker has an empty cache, so it requests that copy.
    assert_eq!(damage(&site.foreman.state_dir()), 1);
    let new_worker = Daemon::worker(&fixture, "w2", &foreman, 1);
    site.read_input(2);
    let damaged_count = site.status()["cache"]["spoiled"].as_u64();
    assert_eq!(damaged_count, Some(1), "{}", site.status());
    // Now damage the worker's own copy.
    assert!(damage(&new_worker.state_dir()) > 0);
    site.read_input(2);
}

/// Starts a foreman that cannot take files from the master's disk, as if it were on another host.
pub fn foreman_without_share<'a>(fixture: &'a Fixture, master: &str) -> Daemon<'a> {
    let line = format!("foreman --site campus --parent {master} --share none");
    Daemon::listening(fixture, "foreman-campus", line)
}

/// A site downloads a large input from its URL, and gets it from the master only if the download fails.
#[test]
fn a_site_downloads_a_large_input_from_its_url() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = foreman_without_share(&fixture, &address);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    let status = || fixture.status(&format!("--master {address}"));
    let mut rng = Rng::new(11);
    let mut contents = || Arc::new(rng.bytes(INPUT_BYTES as u64));
    let mut sent = 0;
    // Runs a task whose input is a URL. The web server answers the first request, from the
    // submitter, with the whole file, and the site's requests with `later_responses`.
    // `expected_offsets` lists where each request starts, so `[0, 0]` means one full download by
    // each. `from_master` is the number of bytes that the master has to send to the site.
    let mut check_download = |file_contents: &Arc<Vec<u8>>,
                              later_responses: Vec<Reply>,
                              expected_offsets: &[usize],
                              from_master: usize| {
        let pages = [vec![Reply::Whole(Arc::clone(file_contents))], later_responses].concat();
        let web = WebServer::serve(pages);
        fixture.write("data", file_contents.as_slice());
        let line = url_task_command(&address, &web);
        let result = fixture.run(line, LONG).ended_with(0);
        assert_eq!(result.stdout, fixture.cksum_of("data"));
        assert_eq!(web.asked(), expected_offsets);
        let before = sent;
        sent = status()["links"][0]["sent_bytes"].as_u64().expect("a number");
        let transferred = sent - before;
        let overhead = transferred.saturating_sub(from_master as u64);
        assert!((1..500_000).contains(&overhead), "{transferred} bytes were sent");
    };
    let intact = contents();
    let resumable = contents();
    let unresumable = contents();
    let changed = contents();
    let gone = contents();
    check_download(&intact, vec![Reply::Whole(Arc::clone(&intact))], &[0, 0], 0);
    let cut_once =
        vec![Reply::Cut(Arc::clone(&resumable), 9_000_000), Reply::Whole(Arc::clone(&resumable))];
    // The download resumes at the first chunk that was not verified.
    let resume_offset = 9_000_000 / VERIFIED_CHUNK_BYTES * VERIFIED_CHUNK_BYTES;
    check_download(&resumable, cut_once, &[0, 0, resume_offset], 0);
    let cut_then_missing = vec![Reply::Cut(Arc::clone(&unresumable), 9_000_000), Reply::Missing];
    check_download(
        &unresumable,
        cut_then_missing,
        &[0, 0, resume_offset],
        INPUT_BYTES - resume_offset,
    );
    check_download(&changed, vec![Reply::Whole(contents())], &[0, 0], INPUT_BYTES);
    check_download(&gone, vec![Reply::Missing], &[0, 0], INPUT_BYTES);
}

/// Returns the command line of a task whose input is a URL on `web`.
fn url_task_command(master: &str, web: &WebServer) -> String {
    let url = web.url();
    format!("run --quiet --master {master} --url 'data={url}' -- cksum data")
}

#[test]
fn workers_receive_an_input_while_its_site_downloads_it() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let mut foreman = foreman_without_share(&fixture, &address);
    let worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    let file_contents = Arc::new(Rng::new(12).bytes(INPUT_BYTES as u64));
    // The submitter downloads the whole file. The site's download pauses halfway until
    // `gate.wait()`, and the worker must receive a quarter of the file before that.
    let gate = Arc::new(Barrier::new(2));
    let halted = Reply::Paused(Arc::clone(&file_contents), INPUT_BYTES / 2, Arc::clone(&gate));
    let web = WebServer::serve(vec![Reply::Whole(Arc::clone(&file_contents)), halted]);
    fixture.write("data", file_contents.as_slice());
    let running = Running::start(fixture.muster(url_task_command(&address, &web)));
    wait_for_partial(&worker, INPUT_BYTES as u64 / 4);
    gate.wait();
    let result = running.finish(LONG).ended_with(0);
    assert_eq!(result.stdout, fixture.cksum_of("data"));
    let status = fixture.status(&format!("--master {address}"));
    let sent = status["links"][0]["sent_bytes"].as_u64();
    assert!(sent.is_some_and(|sent| sent < INPUT_BYTES as u64 / 4), "{sent:?}");
}

/// Transfers of large and small files respect the limit of a link in both directions.
#[test]
fn file_transfers_respect_the_link_rate() {
    let fixture = Fixture::new();
    let line = "master --project p --link-rate 2M";
    let mut master = Daemon::listening(&fixture, "master-p", line);
    let mut foreman = Daemon::foreman(&fixture, "campus", &[master.address()]);
    let _worker = Daemon::worker(&fixture, "w1", &foreman.address(), 1);
    let mut rng = Rng::new(7);
    fixture.write("large", rng.bytes(3 << 20));
    for n in 1..=10 {
        fixture.write(&format!("small.{n}"), rng.bytes(100 << 10));
    }
    let address = master.address();
    let script = sh("cat small.{} large | head -c 310000 > out.{}");
    let files = "--input large --input small.{} --output out.{}";
    let clock = Clock::start();
    let line = format!("run --quiet --master {address} --array 1-10 {files} -- {script}");
    fixture.run(line, LONG).ended_with(0);
    // At 2 MB/s, 4 MB of inputs take 2 s and 3 MB of results take 1.5 s. The bound is below the
    // sum, because the two directions overlap.
    let elapsed = clock.now();
    assert!(elapsed >= Time(2_700_000), "too fast: {elapsed:?}");
    let large = fs::read(fixture.work().join("large")).expect("the file exists");
    for n in 1..=10 {
        let read = |name: String| fs::read(fixture.work().join(name)).expect("the file exists");
        let expected = [read(format!("small.{n}")), large.clone()].concat();
        assert_eq!(read(format!("out.{n}")), expected[..310_000], "out.{n}");
    }
}

#[test]
fn an_invalid_link_rate_is_refused() {
    let fixture = Fixture::new();
    for (rate, message) in [("3", "the minimum is 16K per second"), ("fast", "expected a size")] {
        let result = fixture.run(format!("master --project p --link-rate {rate}"), SOON);
        assert!(result.ended_with(2).stderr.contains(message), "{rate}");
    }
}

#[test]
fn input_patterns_upload_their_matches() {
    let fixture = Fixture::new();
    for name in ["genome.fa", "genome.fa.fai", "nt.nhr", "nt.nin", "other"] {
        fixture.write(name, name);
    }
    let listed = fixture.run("run --input nt.* -- ls", LONG).ended_with(0);
    assert_eq!(listed.stdout, "nt.nhr\nnt.nin\n");
    let refused = fixture.run("run --input nr.* -- ls", LONG).ended_with(2);
    assert!(refused.stderr.contains("no file matches"), "{}", refused.stderr);
    fixture.write("read-index", "cat \"$1.fai\"\n");
    fixture.run("run --sandbox -- sh read-index genome.fa", LONG).ended_with(1);
    fixture.run("run --input genome.* -- sh read-index genome.fa", LONG).ended_with(0);
}
