//! Tests incremental runs of `muster makeflow`. After edits, failures and interruptions, the final
//! files must equal those of a run from scratch.
//!
//! Files named `notes` represent the user's own files inside output directories, which Muster must
//! never delete.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use muster_proto::rng::Rng;

use crate::fixture::{Fixture, RunResult, Running, run_to_end};
use crate::wait::{LONG, until_true};

/// A generated rule. Its output changes if its inputs, command or environment change. The rule
/// appends to its output, so that leftovers of an earlier run also show in the result.
#[derive(Clone)]
struct Rule {
    number: u64,
    /// The kind of output: 0 is a file that is appended to, 1 a directory, 2 a file in a directory
    /// that the rule creates, and 3 a file in a directory that the rule expects to exist.
    output_kind: u64,
    inputs: Vec<String>,
    command_version: u64,
    env_value: u64,
}

impl Rule {
    fn output(&self) -> String {
        let number = self.number;
        [
            format!("f{number}"),
            format!("d{number}"),
            format!("own{number}/f"),
            format!("out/f{number}"),
        ][self.output_kind as usize]
            .clone()
    }

    fn text(&self) -> String {
        let Rule { number, command_version: version, env_value: variable, .. } = self;
        let output = self.output();
        let inputs = self.inputs.join(" ");
        let (make, file) = match self.output_kind {
            1 => (format!("mkdir {output} && "), format!("{output}/part{version}")),
            2 => (format!("mkdir own{number} && "), output.clone()),
            _ => (String::new(), output.clone()),
        };
        format!(
            "export V={variable}\n{output}: {inputs}\n\t{make}printenv V >> {file} && sh ../fault {number} \\$PPID && \
             echo {version} \\$(find {inputs} -type f ! -name notes | sort | xargs cat | cksum) >> {file}\n"
        )
    }
}

/// A fault injection script that every rule calls. If the file `failN` exists, rule N fails once.
/// If `killN` exists, rule N and the whole workflow are killed once.
const FAULT_SCRIPT: &str =
    "rm fail$1 2> /dev/null && exit 1\nrm kill$1 2> /dev/null && kill -9 $2 0\nexit 0\n";

fn add_rule(rng: &mut Rng, rules: &mut Vec<Rule>) {
    let earlier = rules.iter().filter(|_| rng.permille(400)).map(Rule::output);
    let mut inputs = Vec::from_iter(earlier);
    inputs.push(format!("source{}", rng.below(2)));
    rules.push(Rule {
        number: rules.len() as u64,
        output_kind: rng.below(4),
        inputs,
        command_version: 0,
        env_value: 0,
    });
}

/// Returns the contents of the files under `dir`, except for Makeflow's files and the user's notes.
fn results(dir: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if name.to_lowercase().starts_with("makeflow") || name == "notes" {
            continue;
        }
        if entry.path().is_dir() {
            files.extend(
                results(&entry.path())
                    .into_iter()
                    .map(|(relative_path, text)| (format!("{name}/{relative_path}"), text)),
            );
        } else {
            files.insert(name, fs::read_to_string(entry.path()).unwrap());
        }
    }
    files
}

fn run_in(fixture: &Fixture, dir: &Path, rules: &[Rule], options: &str) -> RunResult {
    // Write the newest rule first, so that adding a rule renumbers all the others.
    fs::write(dir.join("Makeflow"), String::from_iter(rules.iter().rev().map(Rule::text))).unwrap();
    let mut command = fixture.muster(format!("makeflow {options}"));
    command.current_dir(dir);
    run_to_end(command, LONG)
}

/// Makes one random change, or returns a path at which the caller should create a `notes` file.
fn edit(rng: &mut Rng, dir: &Path, rules: &mut Vec<Rule>) -> Option<String> {
    let index = rng.below(rules.len() as u64) as usize;
    let name = rules[index].number;
    let output = dir.join(rules[index].output());
    match rng.below(9) {
        // Draw from few values, so that some edits undo earlier edits.
        0 => rules[index].command_version = rng.below(3),
        1 => rules[index].env_value = rng.below(3),
        2 => fs::write(
            dir.join(format!("source{}", rng.below(2))),
            "x".repeat(rng.below(99) as usize),
        )
        .unwrap(),
        3 => add_rule(rng, rules),
        // Delete the rule's output, or the file inside it if the output is a directory.
        4 => drop(
            fs::remove_file(output.join(format!("part{}", rules[index].command_version)))
                .or_else(|_| fs::remove_file(output)),
        ),
        5 if output.is_file() => fs::write(output, "edited").unwrap(),
        5 | 6 => fs::write(dir.join(format!("fail{name}")), "").unwrap(),
        7 => fs::write(dir.join(format!("kill{name}")), "").unwrap(),
        _ => {
            // Put `notes` in the rule's directory. If the rule has none, the caller's write fails.
            return (rules[index].output_kind == 2)
                .then(|| format!("own{name}/notes"))
                .or(Some(format!("d{name}/notes")));
        }
    }
    None
}

#[test]
fn an_incremental_run_ends_like_a_run_from_scratch() {
    let fixture = Fixture::new();
    fixture.write("fault", FAULT_SCRIPT);
    let mut failed_runs = 0;
    let mut kept_notes = 0;
    for seed in 0..20 {
        let rng = &mut Rng::new(seed);
        let mut rules = Vec::new();
        let mut notes = Vec::new();
        let [dir, clean] =
            ["edited", "clean"].map(|name| fixture.work().join(format!("{name}{seed}")));
        fs::create_dir(&dir).unwrap();
        fs::create_dir(&clean).unwrap();
        (0..4).for_each(|_| add_rule(rng, &mut rules));
        (0..2).for_each(|number| fs::write(dir.join(format!("source{number}")), "").unwrap());
        let mut last_status = None;
        for _ in 0..8 {
            for _ in 0..3 {
                // Add notes only after a successful run, because new files in the directory of a
                // killed rule are treated as that rule's output.
                let note = edit(rng, &dir, &mut rules).filter(|_| last_status == Some(0));
                notes.extend(note.filter(|note| fs::write(dir.join(note), "mine").is_ok()));
            }
            last_status = run_in(&fixture, &dir, &rules, &format!("-j 2 -r {}", rng.below(2))).code;
            failed_runs += u32::from(last_status != Some(0));
        }
        // Remove the faults that have not fired, so that the final run succeeds.
        for name in rules
            .iter()
            .flat_map(|rule| ["fail", "kill"].map(|kind| format!("{kind}{}", rule.number)))
        {
            fs::remove_file(dir.join(name)).ok();
        }
        run_in(&fixture, &dir, &rules, "").ended_with(0);
        let again = run_in(&fixture, &dir, &rules, "").ended_with(0);
        assert!(again.stderr.contains("nothing left to do"), "seed {seed}: {again:?}");
        for name in ["source0", "source1"] {
            fs::copy(dir.join(name), clean.join(name)).unwrap();
        }
        run_in(&fixture, &clean, &rules, "").ended_with(0);
        assert_eq!(results(&dir), results(&clean), "seed {seed}");
        assert!(notes.iter().all(|note| dir.join(note).exists()), "seed {seed}: {notes:?}");
        kept_notes += notes.len();
    }
    // Make sure that the seeds exercised both faults and notes.
    assert!(failed_runs > 20 && kept_notes > 3, "{failed_runs} faults, {kept_notes} notes");
}

#[test]
fn user_files_in_an_output_directory_are_kept() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.work().join("data")).unwrap();
    fixture.write("data/mine", "precious");
    for (command, code) in
        [("echo a >> data/made", 0), ("echo b >> data/made; false", 1), ("echo c >> data/made", 0)]
    {
        fixture.write("Makeflow", format!("data:\n\t{command}\n"));
        fixture.run("makeflow", LONG).ended_with(code);
    }
    // Each rerun first removed the rule's own file, so only the last line is left in it.
    assert_eq!([fixture.read("data/mine"), fixture.read("data/made")], ["precious", "c\n"]);
}

#[test]
fn rule_may_create_its_own_output_directory() {
    for options in ["", "--sandbox"] {
        let fixture = Fixture::new();
        // The script fails in silence, so only the files show what went wrong.
        fixture.write("step", "mkdir out 2> /dev/null && cp in out/a\n");
        fixture.write("Makeflow", "out/a: in step\n\tsh step\n");
        for text in ["one", "three"] {
            fixture.write("in", text);
            fixture.run(format!("makeflow {options}"), LONG).ended_with(0);
            assert_eq!(fixture.read("out/a"), text);
        }
    }
}

#[test]
fn failure_that_the_output_directory_cannot_explain_is_not_retried() {
    for command in ["echo File exists | tee out/a >&2; false", "kill -9 $$"] {
        let fixture = Fixture::new();
        fixture.write("step", format!("echo >> runs; {command}\n"));
        fixture.write("Makeflow", "out/a:\n\texec sh step\n");
        fixture.run("makeflow", LONG).ended_with(1);
        assert_eq!(fixture.read("runs"), "\n", "{command}");
    }
}

#[test]
fn failed_rule_leaves_the_directory_to_a_running_rule() {
    let fixture = Fixture::new();
    let rules = "out/a:\n\tuntil [ -e began ]; do sleep 0.05; done; false\n\
                 out/b:\n\ttouch began; until [ -e makeflow.failed.0 ]; do sleep 0.05; done; \
                 touch out/b\n";
    fixture.write("Makeflow", rules);
    fixture.run("makeflow -j 2", LONG).ended_with(1);
    assert_eq!(fixture.read("out/b"), "");
}

#[test]
fn concurrent_run_is_refused_and_memory_change_reruns_nothing() {
    let fixture = Fixture::new();
    // The rule appends an empty line to `runs`, and blocks until the file `go` exists.
    let rules = "a:\n\techo >> runs; until [ -e go ]; do sleep 0.05; done; touch a\n";
    fixture.write("Makeflow", format!("MEMORY=10\n{rules}"));
    let first = Running::start(fixture.muster("makeflow"));
    until_true("the rule runs", LONG, || fixture.work().join("runs").exists());
    for concurrent_command in ["makeflow", "makeflow --clean"] {
        assert!(
            fixture
                .run(concurrent_command, LONG)
                .ended_with(2)
                .stderr
                .contains("is already running")
        );
    }
    fixture.write("go", "");
    first.finish(LONG).ended_with(0);
    fixture.write("Makeflow", format!("MEMORY=1G\n{rules}"));
    fixture.run("makeflow", LONG).ended_with(0);
    // One line means that the rule ran once.
    assert_eq!(fixture.read("runs"), "\n");
}

#[test]
fn a_cctools_makeflow_log_is_trusted_until_a_rule_is_edited() {
    let fixture = Fixture::new();
    fixture.write("a", "theirs");
    let timestamp = muster_host::clock::wall_ms() * 1_000 + 1;
    // A log from the original Makeflow, which says that `a` was created successfully.
    let log = format!(
        "# STARTED {timestamp}\n# FILE {timestamp} a 1 0\n{timestamp} 0 1 9 0 1 0 0 0 1\n# FILE {timestamp} a 2 6\n{timestamp} 0 2 9 0 0 1 0 0 1\n"
    );
    fixture.write("Makeflow.makeflowlog", log);
    // That log has no commands, so the first two runs keep `a`. The third run edits the command,
    // which rebuilds `a`.
    for (word, expected) in [("one", "theirs"), ("one", "theirs"), ("two", "two")] {
        fixture.write("Makeflow", format!("b: a\n\tcat a > b\na:\n\tprintf {word} >> a\n"));
        fixture.run("makeflow", LONG).ended_with(0);
        assert_eq!(fixture.read("b"), expected);
    }
}

#[test]
fn legacy_workflow_keeps_its_number_format_until_cleaned() {
    let fixture = Fixture::new();
    fixture.write(
        "Makeflow",
        r#"{"rules": [{"command": "touch t" + t, "outputs": ["t" + t]} for t in [1.0]]}"#,
    );
    fixture.write("Makeflow.makeflowlog", "# STARTED 1700000000000000\n");
    // A workflow with an old log formats the number as `1.0`, and a fresh workflow as `1`.
    let run_and_list_outputs = |line: &str| {
        fixture.run(line, LONG).ended_with(0);
        ["t1.0", "t1"].map(|name| fixture.work().join(name).exists())
    };
    let outputs =
        ["makeflow", "makeflow", "makeflow --clean", "makeflow"].map(run_and_list_outputs);
    assert_eq!(outputs, [[true, false], [true, false], [false, false], [false, true]]);
}

#[test]
fn nested_workflows_run_concurrently_and_rerun_on_new_arguments() {
    let fixture = Fixture::new();
    fixture.write(
        "inner",
        r#"{"rules": [{"command": "sleep 0.3; echo " + T + " >> " + O, "outputs": [O]}]}"#,
    );
    fixture.write("Makeflow", r#"{"rules": [{"workflow": "inner", "args": {"T": T, "O": o}, "outputs": [o]} for o in ["a", "b"]]}"#);
    for value in [1, 2] {
        fixture.run(format!("makeflow -j 2 --jx-define T={value}"), LONG).ended_with(0);
        assert_eq!(fixture.read("a") + &fixture.read("b"), format!("{value}\n{value}\n"));
    }
}
