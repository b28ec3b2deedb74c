//! Tests which files a task sees and returns under each combination of file options.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::commands::as_typed::{expect_clean_stdout, run_in_bash};
use crate::daemon::Daemon;
use crate::fixture::Fixture;

/// A program that lists the files that it sees, and writes the two files `made` and `by-product`.
const LIST: &str =
    "seen=$(find . -type f | sort | cut -c3-); echo $seen; echo > made; echo > by-product";

#[test]
fn options_choose_what_a_task_sees_and_returns() {
    let everything = ".hidden a b config list venv/pyvenv.cfg\n";
    let directory = "a b config list\n";
    for (options, seen, returns_by_product) in [
        ("", everything, true),
        ("--on lab --in-place", everything, true),
        ("--on lab", directory, true),
        ("--sites 2", directory, true),
        ("--speculate=2", directory, true),
        ("--output-on-failure core", directory, true),
        ("--output made", directory, false),
        ("--exclude-input b", "a config list\n", true),
        ("--sandbox", "a list\n", true),
        ("--input config", "a config list\n", true),
        ("--input config --output made", "a config list\n", false),
        ("--input .", everything, true),
    ] {
        let fixture = Fixture::new();
        let _project = options.contains("--on ").then(|| start_project(&fixture));
        fixture.write("list", LIST);
        for name in [".hidden", "a", "b", "config", "venv/pyvenv.cfg"] {
            fixture.write(name, "");
        }

        assert_eq!(
            stdout_of(&fixture, &format!("run -q {options} sh list ::: a")),
            seen,
            "{options}"
        );

        assert_eq!(fixture.read("made"), "\n", "{options}");
        assert_eq!(fixture.work().join("by-product").exists(), returns_by_product, "{options}");
    }
}

#[test]
fn a_resumed_task_sees_neither_the_arguments_of_other_tasks_nor_its_steps_results() {
    let fixture = Fixture::new();
    let _project = start_project(&fixture);
    fixture.write("step", "echo $(find . -type f | sort | cut -c3-); echo x > $1.out");
    for name in ["in/a", "in/b", "in/.c", "in/ref"] {
        fixture.write(name, "");
    }
    let step = "muster run -q -k --on lab --resume-changed sh step ::: in/a in/b";
    let run_step = || run_in_bash(&fixture, step).ended_with(0).stdout;
    let seen = "in/a in/ref step\nin/b in/ref step\n";

    assert_eq!(run_step(), seen);
    let later = "run -q --on lab --after here 'ls in* | grep -c out; echo > sum'";
    assert_eq!(stdout_of(&fixture, later), "2\n");
    let change_arguments = |text| ["in/a", "in/b"].map(|name| fixture.write(name, text));
    change_arguments("1");
    assert_eq!(run_step(), seen);

    // An edited result is the user's file.
    fixture.write("sum", "edited");
    change_arguments("22");
    assert_eq!(run_step(), seen.replace("step", "step sum"));
}

#[test]
fn rounds_of_one_command_see_the_users_file_that_they_update() {
    let fixture = Fixture::new();
    let _project = start_project(&fixture);
    fixture.write("advance", "n=$(cat count); echo $((n + 1)) > count");
    fixture.write("count", "10\n");

    for options in ["", "", "--output count", "--output count"] {
        stdout_of(&fixture, &format!("run -q --on lab {options} sh advance"));
    }

    assert_eq!(fixture.read("count"), "14\n");
}

#[test]
fn a_new_round_continues_from_the_files_of_the_last_round() {
    let fixture = Fixture::new();
    let _project = start_project(&fixture);
    fixture.write("advance", "cat .Rprofile >> chain$1");
    fixture.write(".Rprofile", "x");

    for _ in 0..3 {
        stdout_of(&fixture, "run -q --on lab sh advance ::: 1 2");
    }

    assert_eq!([fixture.read("chain1"), fixture.read("chain2")], ["xxx", "xxx"]);
}

#[test]
fn a_step_sees_the_unnamed_results_of_the_step_that_it_waits_for() {
    let fixture = Fixture::new();
    let _project = start_project(&fixture);
    fixture.write("first", "echo $1 > $1.part");
    fixture.write("merge", "cat *.part > merged");

    let steps = "submit sh first ::: 1 2 && muster submit --after here sh merge && muster wait .";
    run_in_bash(&fixture, &format!("muster {steps}")).ended_with(0);

    assert_eq!(fixture.read("merged"), "1\n2\n");
}

#[test]
fn a_large_or_home_directory_is_not_sent() {
    for is_home in [false, true] {
        let fixture = Fixture::new();
        let _project = start_project(&fixture);
        fixture.write("list", LIST);
        fixture.write("big/file", "");
        let large = File::create(fixture.work().join("big/file")).unwrap();
        large.set_len(if is_home { 1 } else { 257 << 20 }).unwrap();
        let home = if is_home { "HOME=$PWD" } else { "" };
        let run = |line| run_in_bash(&fixture, &format!("{home} muster run -q {line}"));

        for line in ["--on lab sh list", "--output made sh ::: list", "--on lab 'cat *'"] {
            let refusal = run(line).ended_with(2).reported("MU0520").stderr;
            let options = ["--in-place", "--sandbox", "--input ."];
            assert!(options.iter().all(|option| refusal.contains(option)), "{refusal}");
        }

        assert_eq!(fixture.status("--project lab")["tasks"]["submitted"], 0);
        assert_eq!(expect_clean_stdout(run("--on lab ls -A")), "");
        assert_eq!(expect_clean_stdout(run("--on lab --sandbox sh list")), "list\n");
        assert_eq!(expect_clean_stdout(run("ls big")), "file\n");
        if !is_home {
            run("--sandbox ls big").ended_with(2).reported("MU0520");
            run("--on lab --exclude-input big sh list").ended_with(0);
        }
    }
}

#[test]
fn an_input_never_gets_the_name_of_an_output() {
    let fixture = Fixture::new();
    fixture.write("../round1/state", "1\n");
    fixture.write("round2/state", "2\n");

    for (line, expected) in [
        ("'sed s/1/a/ {} > state' ::: $PWD/../round1/state", "a\n"),
        ("'sed s/1/b/ {} > {/}' ::: ../round1/state", "b\n"),
        ("'sed s/2/c/ {} > state' ::: $PWD/round2/state", "c\n"),
        ("'sed s/c/d/ {} > state' ::: $PWD/state", "d\n"),
        ("cp ../round1/state state", "1\n"),
    ] {
        stdout_of(&fixture, &format!("run -q --output state {line}"));

        assert_eq!(fixture.read("state"), expected, "{line}");
    }
}

#[test]
fn a_task_that_writes_outside_its_sandbox_fails() {
    let fixture = Fixture::new();
    fixture.write("../data/a", "x\n");

    for line in ["gzip -k ::: ../data/a", "sed -i s/x/y/ ::: $PWD/../data/a", "'echo > ../up'"] {
        let result = run_in_bash(&fixture, &format!("muster run --sandbox {line}")).ended_with(1);

        assert!(result.stderr.contains("wrote ../"), "{result:?}");
    }
    stdout_of(&fixture, "run -q --output {}.gz gzip -k ::: ../data/a");
    assert!(fixture.work().join("a.gz").exists());
}

#[test]
fn a_success_does_not_return_the_files_that_are_declared_for_a_failure() {
    let fixture = Fixture::new();

    let options = "--checkpoint state --output-on-failure log";
    stdout_of(
        &fixture,
        &format!("run -q {options} 'echo {{}} | tee state log > {{}}.out' ::: a b"),
    );

    let mut names = Vec::from_iter(
        fs::read_dir(fixture.work()).unwrap().map(|entry| entry.unwrap().file_name()),
    );
    names.sort();
    assert_eq!(names, ["a.out", "b.out"]);
}

#[test]
fn a_local_run_works_in_a_directory_that_cannot_be_listed_or_written() {
    if !muster_testkit::require_unprivileged("a directory that cannot be listed") {
        return;
    }
    let fixture = Fixture::new();
    fixture.write("closed/a", "x\n");
    let set_mode =
        |mode| fs::set_permissions(fixture.work().join("closed"), Permissions::from_mode(mode));

    for mode in [0o311, 0o111] {
        set_mode(mode).unwrap();
        let line = "cd closed; muster run -q cat ::: a; muster run -q --in-place cat ::: a";
        let result = run_in_bash(&fixture, line);
        set_mode(0o755).unwrap();

        assert_eq!(expect_clean_stdout(result), "x\nx\n");
    }
    // Nobody can write to `/proc`, or to the directory above it.
    let result = run_in_bash(&fixture, "cd /proc/sys; muster run -q cat ::: kernel/ostype");
    assert_eq!(expect_clean_stdout(result), "Linux\n");
}

fn start_project(fixture: &Fixture) -> [Daemon<'_>; 2] {
    let mut master = Daemon::master(fixture, "lab");
    let worker = Daemon::worker(fixture, "w", &master.address(), 2);
    [worker, master]
}

fn stdout_of(fixture: &Fixture, line: &str) -> String {
    expect_clean_stdout(run_in_bash(fixture, &format!("muster {line}")))
}
