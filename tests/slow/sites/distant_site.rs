//! Tests that a site behind a slow network link runs chains of dependent tasks without waiting for
//! the master, and keeps their intermediate files.
//!
//! In the workflow tests, `--gc ref_cnt` leaves intermediate files at the site. Only final results,
//! such as those in `MAKEFLOW_OUTPUTS`, are downloaded.

use std::fs;

use muster_proto::Span;
use muster_transfer::netbench::{NetworkConditions, UdpProxy};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, sh};
use crate::rng::Rng;
use crate::wait::{LONG, SOON, until_true};

/// A master and a four-slot site, with a 20 ms round trip between them.
struct Federation<'a> {
    _master: Daemon<'a>,
    link: UdpProxy,
    foreman: Daemon<'a>,
    worker: Daemon<'a>,
}

fn start(fixture: &Fixture) -> Federation<'_> {
    let mut master = Daemon::master(fixture, "p");
    let link = UdpProxy::start(master.address().parse().unwrap(), 1).unwrap();
    link.set(NetworkConditions { delay: Span::millis(10), ..NetworkConditions::GOOD });
    let mut foreman = Daemon::foreman(fixture, "far", &[link.address().to_string()]);
    let worker = Daemon::worker(fixture, "w", &foreman.address(), 4);
    Federation { _master: master, link, foreman, worker }
}

impl<'a> Federation<'a> {
    /// Restarts the site without its files.
    fn lose_files(&mut self, fixture: &'a Fixture) {
        self.worker.kill();
        self.foreman.kill();
        fs::remove_dir_all(self.foreman.state_dir().join("files")).unwrap();
        self.foreman.start();
        self.worker = Daemon::worker(fixture, "fresh", &self.foreman.address(), 4);
    }
}

/// Returns a shell command that appends `name` to the file that `logged_runs` reads.
fn log_run_command(fixture: &Fixture, name: &str) -> String {
    format!("echo {name} >> {}", fixture.path("runs").display())
}

fn logged_runs(fixture: &Fixture) -> Vec<String> {
    let text = fs::read_to_string(fixture.path("runs")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Returns a shell command that blocks until [`open_gate`] is called.
fn wait_at_gate(fixture: &Fixture) -> String {
    let gate = fixture.path("gate");
    format!("until [ -e {} ]; do sleep 0.05; done", gate.display())
}

fn open_gate(fixture: &Fixture) {
    fs::write(fixture.path("gate"), "").unwrap();
}

/// A site that is disconnected from its master continues chains of dependent tasks (guarantee F8).
#[test]
fn disconnected_site_finishes_chains_without_repeats() {
    let fixture = Fixture::new();
    let federation = start(&fixture);
    let chains = 3;
    let steps = 20;
    // A chain's sum starts at the chain's number, and each step adds its own number. Step 3 blocks
    // until the gate opens.
    for task in 1..=chains * steps {
        let chain = (task - 1) / steps;
        let step = (task - 1) % steps + 1;
        let input = match step {
            1 => String::new(),
            _ => format!("--input-from {}:sum=before", task - 1),
        };
        let wait = match step {
            3 => wait_at_gate(&fixture),
            _ => ":".to_owned(),
        };
        let script = format!(
            "{wait}; echo $(($(cat before 2>/dev/null || echo {chain}) + {step})) > sum; {}",
            log_run_command(&fixture, &task.to_string())
        );
        let options = format!("{input} --output sum --output-dir out/{task}");
        let line = format!("submit {options} -- {}", sh(&script));
        fixture.run(line, SOON).ended_with(0);
    }
    // Messages arrive in order, so the site has all earlier leases once it has run this task.
    fixture.run("submit --wait true", SOON).ended_with(0);
    until_true("each chain is at step 3", SOON, || logged_runs(&fixture).len() == 2 * chains);

    federation.link.cut();
    open_gate(&fixture);
    until_true("the site has run all steps", LONG, || {
        logged_runs(&fixture).len() == chains * steps
    });
    federation.link.restore();

    fixture.run("wait all", LONG).ended_with(0);
    for chain in 0..chains {
        let sum = fixture.read(&format!("out/{}/sum", (chain + 1) * steps));
        assert_eq!(sum, format!("{}\n", chain + steps * (steps + 1) / 2));
    }
    assert_eq!(logged_runs(&fixture).len(), chains * steps);
}

#[test]
fn small_files_arrive_intact_even_if_equal_or_empty() {
    let fixture = Fixture::new();
    let _federation = start(&fixture);
    let sizes = [0, 1, 20_000, 20_000, 64 << 10, (64 << 10) + 1];
    // Groups of four files share a seed, so some files are identical, for example 2 and 3.
    let contents = |n: usize| Rng::new(n as u64 / 4).bytes(sizes[n % sizes.len()]);
    (1..=60).for_each(|n| fixture.write(&format!("{n}.in"), contents(n)));
    let script = sh("cat {}.in {}.in > {}.out");

    for _ in 0..2 {
        let line = format!("run --on p --array 1-60 --input {{}}.in --output {{}}.out -- {script}");
        fixture.run(line, LONG).ended_with(0);

        for n in 1..=60 {
            let path = fixture.work().join(format!("{n}.out"));
            assert!(fs::read(&path).unwrap() == contents(n).repeat(2), "{n}");
            fs::remove_file(path).unwrap();
        }
    }
}

#[test]
fn intermediate_files_stay_at_the_site_and_are_reused() {
    let fixture = Fixture::new();
    let federation = start(&fixture);
    let gate = fixture.path("gate").display().to_string();
    // Each rule logs its runs. The last rule, logged as `c`, fails until the gate opens.
    let [a, b, c] = ["a", "b", "c"].map(|rule| log_run_command(&fixture, rule));
    let rules = format!(
        "MAKEFLOW_OUTPUTS=size\n\
         a:\n\t{a}; head -c 3000000 /dev/urandom > a\n\
         b: a\n\t{b}; cat a a > b; chmod 750 b\n\
         size: b\n\t{c}; test -e {gate} && stat -c '%s %a' b > size\n"
    );
    fixture.write("Makeflow", rules);
    let line = "makeflow --on p --gc ref_cnt --retry-count 0";
    fixture.run(line, LONG).ended_with(1);

    open_gate(&fixture);
    // The second run repeats only `c`, and the third has nothing to do.
    fixture.run(line, LONG).ended_with(0);
    fixture.run(line, LONG).ended_with(0);

    assert_eq!(fixture.read("size"), "6000000 750\n");
    assert_eq!(logged_runs(&fixture), ["a", "b", "c", "c"]);
    assert!(!fixture.work().join("b").exists());
    // Neither `a` (3 MB) nor `b` (6 MB) has crossed the link.
    let traffic = federation.link.passed();
    assert!(traffic.up + traffic.down < 1 << 20, "{traffic:?}");
}

#[test]
fn recomputing_nondeterministic_intermediates_terminates() {
    let fixture = Fixture::new();
    let _federation = start(&fixture);
    let rules = "MAKEFLOW_OUTPUTS=left right both\n\
         x:\n\thead -c 100 /dev/urandom > x\n\
         y:\n\thead -c 100 /dev/urandom > y\n\
         left: x\n\tcksum x > left\n\
         right: y\n\tcksum y > right\n\
         both: x y\n\tcksum x y > both\n";
    fixture.write("Makeflow", rules);
    let line = "makeflow --on p --gc ref_cnt";
    fixture.run(line, LONG).ended_with(0);
    // Rebuilding `left` recomputes the random file `x`, so `both` must be rebuilt too. That in turn
    // needs `y`, on which `right` depends.
    fs::remove_file(fixture.work().join("left")).unwrap();

    fixture.run(line, LONG).ended_with(0);

    assert_eq!(fixture.read("both"), fixture.read("left") + &fixture.read("right"));
}

#[test]
fn consumers_rerun_if_a_recomputed_file_differs() {
    let fixture = Fixture::new();
    let mut federation = start(&fixture);
    let rules = format!(
        "MAKEFLOW_OUTPUTS=early late\n\
         x:\n\thead -c 100 /dev/urandom > x\n\
         early: x\n\tcksum x > early\n\
         open:\n\t{}; touch open\n\
         late: x open\n\tcksum x > late\n",
        wait_at_gate(&fixture)
    );
    fixture.write("Makeflow", rules);
    let running = Running::start(fixture.muster("makeflow --on p --gc ref_cnt"));
    until_true("the first reader has ended", SOON, || fixture.work().join("early").exists());
    let checksum_before_loss = fixture.read("early");

    federation.lose_files(&fixture);
    open_gate(&fixture);

    running.finish(LONG).ended_with(0);
    assert_ne!(fixture.read("late"), checksum_before_loss);
    assert_eq!(fixture.read("early"), fixture.read("late"));
}

#[test]
fn a_workflow_resumes_after_losing_an_intermediate_file() {
    for (recompute_fails_once, options) in [(true, "--gc ref_cnt"), (false, "")] {
        let fixture = Fixture::new();
        let mut federation = start(&fixture);
        let [gate, broken] =
            ["gate", "broken"].map(|name| fixture.path(name).display().to_string());
        let rules = format!(
            "MAKEFLOW_OUTPUTS=early late\n\
             x:\n\ttest ! -e {broken} && head -c 100 /dev/urandom > x\n\
             early: x\n\tcksum x > early\n\
             late: x early\n\ttest -e {gate} && cksum x > late\n"
        );
        fixture.write("Makeflow", rules);
        // The first run creates `x` and `early`. `late` fails, because the gate is closed.
        fixture.run("makeflow --on p --gc ref_cnt", LONG).ended_with(1);
        federation.lose_files(&fixture);
        open_gate(&fixture);
        let line = format!("makeflow --on p {options}");
        if recompute_fails_once {
            fs::write(&broken, "").unwrap();
            let failed = fixture.run(line.as_str(), LONG).ended_with(1);
            assert!(failed.stderr.contains("First failure: rule x"), "{failed:?}");
            fs::remove_file(&broken).unwrap();
        }

        fixture.run(line, LONG).ended_with(0);

        assert_eq!(fixture.read("early"), fixture.read("late"));
    }
}

#[test]
fn recomputed_directory_is_not_mixed_with_the_lost_version() {
    for contents in ["same", "$MUSTER_TASK_ID"] {
        let fixture = Fixture::new();
        let mut federation = start(&fixture);
        let script = format!(
            "mkdir d; echo {contents} > d/part$MUSTER_TASK_ID; echo part$MUSTER_TASK_ID > d/index"
        );
        let line = format!("submit --wait --output-at-site d -- {}", sh(&script));
        fixture.run(line, LONG).ended_with(0);
        federation.lose_files(&fixture);

        let line = format!("submit --wait --input-from 1:d -- {}", sh("ls d; cat d/index"));
        let result = fixture.run(line, LONG).ended_with(0);

        // `submit` prints the new task's ID, 2. The lost directory was recomputed as task 3, so it
        // contains `part3` and no `part1`.
        assert_eq!(result.stdout, "2\nindex\npart3\npart3\n");
    }
}

#[test]
fn consumers_stay_consistent_if_only_directory_metadata_differs() {
    for make in ["mkdir d/$n", "echo > d/a; ln -s a d/$n", "echo > d/1; echo > d/2; chmod +x d/$n"]
    {
        let fixture = Fixture::new();
        let _federation = start(&fixture);
        // Sets `n` to 1, 2 and 1 in the rule's first three runs, so that each run's `d` differs
        // from the previous one.
        let count = format!(
            "{}; n=$(wc -l < {} | tr 3 1)",
            log_run_command(&fixture, "d"),
            fixture.path("runs").display()
        );
        fixture.write("make.sh", format!("{count}; mkdir d; {make}"));
        fixture.write(
            "Makeflow",
            "d: make.sh\n\tsh make.sh\none: d\n\tls -F d > one\ntwo: d\n\tls -F d > two\n",
        );
        fixture.run("makeflow --on p --gc ref_cnt", LONG).ended_with(0);
        fs::remove_file(fixture.work().join("two")).unwrap();

        fixture.run("makeflow --on p --gc ref_cnt", LONG).ended_with(0);

        assert_eq!(fixture.read("one"), fixture.read("two"), "{make}");
    }
}

#[test]
fn the_wide_area_benchmark_measures_and_simulates_a_shape() {
    let fixture = Fixture::new();
    let line = "bench wide-area --shape pipelines --delay 5 --rounds 1 --json";

    let bench = fixture.run(line, LONG).ended_with(0).json();

    assert_eq!(bench["schema"], "muster.bench.wide-area/1");
    let lower_bound = bench["least_seconds"].as_f64().unwrap();
    for field in ["seconds", "simulated_seconds"] {
        assert!(bench[field].as_f64() > Some(lower_bound), "{field}: {bench}");
    }
}

#[test]
fn large_uploads_and_downloads_survive_a_lossy_link() {
    let fixture = Fixture::new();
    let mut master = Daemon::listening(&fixture, "master", "master --project p --share none");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    let conditions = NetworkConditions {
        delay: Span::millis(10),
        lost_permille: 5,
        mtu: Some(1_500),
        ..NetworkConditions::GOOD
    };
    let link = UdpProxy::start_with(master.address().parse().unwrap(), 1, conditions).unwrap();
    let three_stripes = 3 * muster_transfer::STRIPE_BYTES;
    let inputs = [("a", three_stripes), ("b", 17_000_001), ("c", 10)]
        .map(|(name, bytes)| (name, Rng::new(bytes).bytes(bytes)));
    inputs.iter().for_each(|(name, contents)| fixture.write(name, contents));

    let line = format!(
        "submit --master {} --wait --output {{}}.2 {} ::: a b c",
        link.address(),
        sh("cat {} {} > {}.2")
    );
    fixture.run(line, LONG).ended_with(0);

    for (name, contents) in inputs {
        assert!(
            fs::read(fixture.work().join(format!("{name}.2"))).unwrap() == contents.repeat(2),
            "{name}"
        );
    }
}
