//! Tests the workflow commands, locally and on workers, including resuming after an interruption.
//! `muster makeflow` runs make-like rules, `allpairs` compares all pairs of files, `wavefront`
//! fills a table from its borders, and `sand` finds overlaps between DNA fragments.

use std::fs;
use std::path::Path;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running};
use crate::wait::{LONG, SOON, until};

fn write_script(fixture: &Fixture, name: &str, text: &str) {
    use std::os::unix::fs::PermissionsExt as _;
    fixture.write(name, format!("#!/bin/sh\n{text}\n"));
    let path = fixture.work().join(name);
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a program");
}

/// Returns the lines of the file `runs`, to which each executed command appends one line.
fn runs(fixture: &Fixture) -> Vec<String> {
    let text = fs::read_to_string(fixture.work().join("runs")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn killed_workflow_resumes_without_repeating_finished_rules() {
    let fixture = Fixture::new();
    let mut text = String::new();
    for rule in 0..60 {
        let dependency = match rule {
            0..6 => String::new(),
            _ => format!("f{}", rule - 6),
        };
        text +=
            &format!("f{rule}: {dependency}\n\techo {rule} >> runs; sleep 0.02; touch f{rule}\n");
    }
    fixture.write("Makeflow", text);
    let log = fixture.work().join("Makeflow.makeflowlog");
    let count_completed = || {
        let text = fs::read_to_string(&log).unwrap_or_default();
        text.lines().filter(|line| line.starts_with("# DONE")).count()
    };
    let mut running = Running::start(fixture.muster("makeflow -j 2"));
    until("some rules are complete", SOON, || (count_completed() > 10).then_some(()));
    running.child().kill().expect("the command is running");
    running.finish(SOON);
    let done = count_completed();
    let outcome = fixture.run("makeflow -j 2", LONG).ended_with(0);
    assert!(outcome.stderr.contains("all 60 rules are complete"), "{outcome:?}");
    let runs = runs(&fixture);
    // Allow two repeats, because up to two rules were running when the workflow was killed.
    assert!(runs.len() <= 62 && done >= 10, "{done} {runs:?}");
}

#[test]
fn a_removed_file_is_made_again_when_it_becomes_an_output_of_the_workflow() {
    let fixture = Fixture::new();
    let rules = "a:\n\thead -c 9 /dev/urandom | cksum > a\nb: a\n\tcp a b\n";
    // The first run deletes `a` as an intermediate file (`--gc ref_cnt`). The second run makes `a`
    // again, with new random contents, and must then make `b` again too.
    for outputs in ["b", "a b"] {
        fixture.write("Makeflow", format!("MAKEFLOW_OUTPUTS={outputs}\n{rules}"));
        fixture.run("makeflow --gc ref_cnt", SOON).ended_with(0);
    }
    assert_eq!(fixture.read("a"), fixture.read("b"));
}

#[test]
fn rules_that_fail_in_the_same_way_are_reported_once() {
    let fixture = Fixture::new();
    let rules = ["a", "b", "c"].map(|name| format!("{name}.txt:\n\t./typo {name}.txt\n"));
    fixture.write("Makeflow", rules.concat());

    let outcome = fixture.run("makeflow", SOON).ended_with(1);

    assert_eq!(outcome.stderr.matches("./typo: ").count(), 1, "{outcome:?}");
    let summary = "2 more rules failed in the same way";
    assert!(outcome.stderr.contains(summary), "{outcome:?}");
    assert!(fixture.read("makeflow.failed.2/stderr").contains("./typo: "));
}

#[test]
fn a_failed_rule_is_named_and_the_others_run() {
    let fixture = Fixture::new();
    fixture.write(
        "Makeflow",
        "bad:\n\techo why >&2; exit 3\nneeds: bad\n\ttouch needs\ngood:\n\ttouch good\n",
    );
    let outcome = fixture.run("makeflow", SOON).ended_with(1);
    for part in [
        "ended with exit code 3",
        "1 rule complete, 1 failed, 1 blocked by failed rules",
        "makeflow.failed.0",
    ] {
        assert!(outcome.stderr.contains(part), "{part}: {outcome:?}");
    }
    assert!(fixture.work().join("good").exists());
    assert_eq!(fixture.read("makeflow.failed.0/stderr"), "why\n");
    // Line 3 is a syntax error, because it has no colon.
    fixture.write("Makeflow", "a: b\n\ttouch a\nc d\n");
    let syntax_error = fixture.run("makeflow", SOON).ended_with(2);
    assert!(syntax_error.stderr.contains("line 3, column"), "{syntax_error:?}");
}

/// Runs a workflow command with one worker, and checks that the command succeeds. `-T wq` makes the
/// command listen for workers, and `-Z port` writes its port to the file `port`.
fn run_on_worker(fixture: &Fixture, line: &str) {
    let command = Running::start(fixture.muster(format!("{line} -T wq -Z port").as_str()));
    let port = fixture.work().join("port");
    let port = until("the port is known", SOON, || fs::read_to_string(&port).ok());
    let worker = format!("work_queue_worker --timeout 60 localhost {}", port.trim());
    let worker = Running::start(fixture.muster(worker.as_str()));
    command.finish(LONG).ended_with(0);
    drop(worker);
    fs::remove_file(fixture.work().join("port")).expect("the port's file");
}

#[test]
fn allpairs_and_wavefront_match_locally_and_on_workers() {
    let fixture = Fixture::new();
    for member in 1..=6 {
        fixture.write(&format!("m{member}"), format!("{member}\n"));
    }
    fixture.write("set", (1..=6).map(|member| format!("m{member}\n")).collect::<String>());
    write_script(&fixture, "times", "echo $(($(cat $1) * $(cat $2)))");
    fixture.run("allpairs -o here.csv set set ./times", SOON).ended_with(0);
    run_on_worker(&fixture, "allpairs -x 4 -y 4 -o there.csv set set ./times");
    assert_eq!(fixture.read("here.csv"), fixture.read("there.csv"));
    assert!(fixture.read("here.csv").contains("m6,6,12,18,24,30,36"));

    let borders = (0..=6).map(|index| format!("{index} 0 1\n0 {index} 1\n"));
    fixture.write("borders", borders.collect::<String>());
    // Each cell is the sum of two neighbours, whose values are in the files `$3` and `$4`.
    write_script(&fixture, "sum", "echo $(($(cat $3) + $(cat $4)))");
    fixture.run("wavefront ./sum 6 6 borders here", SOON).ended_with(0);
    run_on_worker(&fixture, "wavefront -b 4 ./sum 6 6 borders there");
    let sorted = |name: &str| {
        let text = fixture.read(name);
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(sorted("here"), sorted("there"));
    // The last cell is the number of lattice paths through the table: 12 choose 6.
    assert!(sorted("here").contains(&"6 6 924".to_owned()));
}

#[test]
fn allpairs_resumes_after_an_interruption() {
    let fixture = Fixture::new();
    fixture.write("set", "a\nb\nc\nd\n");
    for member in ["a", "b", "c", "d"] {
        fixture.write(member, member);
    }
    write_script(&fixture, "slow", "echo $1 $2 >> runs; sleep 0.1; echo 1");
    let mut running =
        Running::start(fixture.muster("allpairs -x 1 -y 1 -j 1 -O out set set ./slow"));
    until("some pairs are compared", SOON, || (runs(&fixture).len() > 4).then_some(()));
    running.child().kill().expect("the command is running");
    running.finish(SOON);
    fixture.run("allpairs -O out set set ./slow", LONG).ended_with(0);
    assert_eq!(fixture.read("out").lines().count(), 16);
    // Allow two of the 16 pairs to be repeated, because at the kill one pair can be running while
    // the previous pair's result is being written.
    assert!(runs(&fixture).len() <= 18, "{:?}", runs(&fixture));
}

#[test]
fn links_provide_the_original_command_names() {
    let fixture = Fixture::new();
    // `muster links` creates links to Muster that are named after the tools that it replaces.
    fixture.run("links bin", SOON).ended_with(0);
    let bin = fixture.work().join("bin");
    let run = |name: &str, args: &[&str]| {
        // Run the link with the environment that the fixture gives to `muster`.
        let mut command = fixture.muster(&[] as &[&str]);
        let variables: Vec<_> = command
            .get_envs()
            .map(|(name, value)| (name.to_owned(), value.map(ToOwned::to_owned)))
            .collect();
        command = std::process::Command::new(Path::new(&bin).join(name));
        command.args(args).current_dir(fixture.work());
        command.envs(variables.into_iter().filter_map(|(name, value)| Some((name, value?))));
        crate::fixture::run_to_end(command, SOON)
    };
    fixture.write("reads.fa", ">a\nACGTACGT\n>b\nTTTT\n");
    let packed = run("sand_compress_reads", &["reads.fa", "reads.cfa"]).ended_with(0);
    assert_eq!(packed.stderr, "2 sequences compressed.\n");
    fixture.write("set", "reads.fa\n");
    // `BITWISE` counts the differing bytes, here between a file and itself.
    let compared = run("allpairs_multicore", &["-c", "1", "set", "set", "BITWISE"]).ended_with(0);
    assert_eq!(compared.stdout, "reads.fa\treads.fa\t0\n");
    fixture.write("Makeflow", "a:\n\ttouch a\n");
    run("makeflow", &["-T", "local", "-j1", "Makeflow"]).ended_with(0);
    // `-c` cleans up the workflow's outputs.
    run("makeflow", &["-c", "Makeflow"]).ended_with(0);
    assert!(!fixture.work().join("a").exists());
    let refused = run("makeflow", &["--mounts=x", "Makeflow"]).ended_with(2);
    assert!(refused.stderr.contains("--mounts"), "{refused:?}");
}

#[test]
fn master_finishes_the_rules_of_a_killed_workflow() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 2);
    let runs_file = fixture.work().join("runs");
    let mut text = String::new();
    for rule in 0..12 {
        let dependency = match rule {
            0 => String::new(),
            _ => format!("f{}", rule - 1),
        };
        let runs = runs_file.display();
        text += &format!(
            "f{rule}: {dependency}\n\tsleep 0.1; cat {dependency} /dev/null > f{rule}; echo {rule} >> f{rule}; echo {rule} >> {runs}\n"
        );
    }
    text += "sum: f11\n\tLOCAL wc -l < f11 > sum\n";
    fixture.write("Makeflow", text);
    let mut running = Running::start(fixture.muster("makeflow --on p"));
    until("some rules have run", SOON, || (runs(&fixture).len() > 2).then_some(()));
    running.child().kill().expect("the command is running");
    running.finish(SOON);
    // The master runs the remaining rules without the command. Only the `LOCAL` rule has to wait
    // until the command is started again.
    until("all rules have run", LONG, || (runs(&fixture).len() == 12).then_some(()));
    fixture.run("makeflow --on p", LONG).ended_with(0);
    assert_eq!(fixture.read("sum").trim(), "12");
    assert_eq!(runs(&fixture).len(), 12, "no rule ran twice");
}

/// `run --after` waits for earlier tasks at a master, and fails without running if one of them was
/// cancelled.
#[test]
fn a_run_waits_for_tasks_that_were_submitted() {
    let fixture = Fixture::new();
    let refused = fixture.run("run --after 1 -- true", SOON).ended_with(2);
    assert!(refused.stderr.contains("--on"), "{refused:?}");
    let mut master = Daemon::master(&fixture, "p");
    let address = master.address();
    let _worker = Daemon::worker(&fixture, "w", &address, 2);
    let submit = |command: &str| {
        let line = format!("submit --master {address} -- {command}");
        fixture.run(line, SOON).ended_with(0);
    };
    submit("sleep 0.3");
    let line = format!("run --master {address} --after last -- echo second");
    assert_eq!(fixture.run(line, SOON).ended_with(0).stdout, "second\n");
    // This is task 3.
    submit("sleep 600");
    for command in ["cancel 3", "wait 3"] {
        fixture.run(format!("{command} --master {address}"), SOON);
    }
    let line = format!("run --master {address} --after 3 -- echo never");
    let result = fixture.run(line, SOON).ended_with(1);
    assert!(result.stdout.is_empty() && result.stderr.contains("predecessor t3"), "{result:?}");
}
