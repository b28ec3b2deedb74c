//! U2: compares seeded sequences of runs, interruptions and edits with a model of completed work.
//!
//! The model predicts each command's started tasks, warnings and exit status. After a final
//! `--resume-changed`, the files must match a clean run. Set `MUSTER_SEED` to repeat a failed
//! sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use muster_proto::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};

use crate::fixture::{Fixture, Running, is_soak};
use crate::wait::{SOON, until_true};

/// Returns the seeds of a model test that has `quick` sequences in the suite.
pub fn seeds(quick: u64) -> std::ops::Range<u64> {
    let variable = |name| std::env::var(name).ok();
    let first: u64 = variable("MUSTER_SEED").map_or(1, |it| it.parse().expect("a number"));
    let count = match variable("MUSTER_SOAK").as_deref() {
        Some("resume") => 500,
        _ if is_soak() => 5 * quick,
        _ => quick,
    };
    first..first + count
}

#[test]
fn u2_each_resumed_run_repeats_exactly_the_tasks_that_it_should() {
    for seed in seeds(12) {
        let mut sequence = Sequence::begin(seed);
        for _ in 0..14 {
            sequence.step();
        }
        sequence.finish();
    }
}

#[test]
fn u2_a_resumed_run_leaves_the_tasks_of_a_running_one_alone() {
    let fixture = Fixture::new();
    let line = |argument: &str| {
        let script = "echo >> {}.ran; until [ {} = b -o -e go ]; do sleep 0.1; done";
        format!("run -q --in-place --resume '{script}' ::: {argument}")
    };
    let first = Running::start(fixture.muster(line("a")));
    until_true("a task runs", SOON, || {
        fixture.work().join("a.ran").exists()
    });

    let refused = fixture.run(line("a"), SOON);
    fixture.run(line("b"), SOON).ended_with(0);
    fixture.write("go", "");
    first.finish(SOON).ended_with(0);

    assert!(
        refused.code != Some(0) && refused.stderr.contains("run 1 is still"),
        "{refused:?}"
    );
    assert_eq!(fixture.read("a.ran"), "\n");
    let shown = fixture.run("runs 1", SOON).ended_with(0).stdout;
    assert!(shown.contains("1 ok and 0 failed of 1"), "{shown}");
    assert!(
        shown.contains(&format!("muster {}\n", line("a"))),
        "{shown}"
    );
}

#[test]
fn u2_files_that_stay_where_they_are_count_as_inputs() {
    for place in ["--in-place", "--output {}.all"] {
        let fixture = Fixture::new();
        let (reference, ledger) = (fixture.work().join("reference"), fixture.path("ledger"));
        let line = format!(
            "run -q --resume-changed {place} 'echo >> {}; cat {} {{}}_* > {{}}.all' ::: a",
            ledger.display(),
            reference.display()
        );
        fixture.write("a_1", "1");
        for (name, text, wanted) in [
            ("reference", "r", "r1"),
            ("reference", "s", "s1"),
            ("a_2", "2", "s12"),
            ("other", "", "s12"),
        ] {
            fixture.write(name, text);
            fixture.run(line.clone(), SOON).ended_with(0);
            assert_eq!(fixture.read("a.all"), wanted, "{place}");
        }
        assert_eq!(
            fs::read_to_string(ledger).expect("a ledger"),
            "\n\n\n",
            "{place}"
        );
    }
}

#[test]
fn u2_a_success_that_only_a_job_log_knows_is_checked_for_its_outputs() {
    let fixture = Fixture::new();
    fixture.write(
        "log",
        "1\tw\t0\t1\t0\t0\t0\t0\ttouch a\n2\tw\t0\t1\t0\t0\t0\t0\ttouch b\n",
    );
    fixture.write("a", "kept");

    let ran = fixture
        .run(
            "run -q --joblog log --resume-changed --output {} touch ::: a b",
            SOON,
        )
        .ended_with(0);

    assert!(
        ran.stderr.contains("1 task kept without a check"),
        "{ran:?}"
    );
    assert_eq!([fixture.read("a"), fixture.read("b")], ["kept", ""]);
}

#[test]
fn u2_an_input_directory_counts_by_its_files_except_outputs() {
    let fixture = Fixture::new();
    let line = "run --resume-changed --input data --output data/sum 'cat data/deep/* > data/sum'";
    let is_kept = || {
        fixture
            .run(line, SOON)
            .ended_with(0)
            .stderr
            .contains("all tasks are done")
    };
    fixture.write("data/deep/a", "1");
    assert_eq!([is_kept(), is_kept()], [false, true]);

    fixture.write("data/deep/a", "2");

    assert_eq!((is_kept(), fixture.read("data/sum").as_str()), (false, "2"));
}

/// The way in which the tasks of a sequence write their outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outputs {
    InPlace,
    ToCurrentDir,
    ToOutputDir,
}

/// An input, the value of a variable, and a directory of outputs.
type Identity = (String, u64, &'static str);

struct Sequence {
    fixture: Fixture,
    rng: Rng,
    /// The seed and the steps so far.
    steps: String,
    outputs: Outputs,
    /// Whether the commands name a job log.
    has_job_log: bool,
    variable: u64,
    directory: &'static str,
    program: u64,
    inputs: BTreeMap<String, String>,
    /// What the last task of each identity has written; `None` if it has failed.
    ended: BTreeMap<Identity, Option<String>>,
}

impl Sequence {
    fn begin(seed: u64) -> Sequence {
        let outputs = [
            Outputs::InPlace,
            Outputs::ToCurrentDir,
            Outputs::ToOutputDir,
        ][seed as usize % 3];
        let mut sequence = Sequence {
            fixture: Fixture::new(),
            rng: Rng::new(seed),
            steps: format!("seed {seed}, {outputs:?}"),
            outputs,
            has_job_log: seed.is_multiple_of(4),
            variable: 0,
            directory: if outputs == Outputs::ToCurrentDir {
                "."
            } else {
                "x"
            },
            program: 0,
            inputs: BTreeMap::new(),
            ended: BTreeMap::new(),
        };
        for directory in ["x", "y"] {
            fs::create_dir(sequence.fixture.work().join(directory)).expect("a directory");
        }
        sequence.edit_program();
        for name in ["m", "n", "o"] {
            sequence.edit_input(name.to_owned());
        }
        sequence
    }

    fn step(&mut self) {
        let all = Vec::from_iter(self.inputs.keys().cloned());
        let one = self.rng.pick(&all).clone();
        let option = *self
            .rng
            .pick(&["", "--resume", "--resume-failed", "--resume-changed"]);
        // A run that does not resume begins a named log anew, which the model does not follow.
        let option = if self.has_job_log && option.is_empty() {
            "--resume-changed"
        } else {
            option
        };
        let kind = self.rng.below(12);
        self.steps += &format!("\nstep {kind}, {one}:");
        match kind {
            0 => self.edit_program(),
            1 => self.edit_input(one),
            2 => self.edit_input(format!("{}", char::from(b'p' - all.len().min(6) as u8 - 1))),
            3 => self.variable = 1 - self.variable,
            4 if self.outputs != Outputs::ToCurrentDir => {
                self.directory = ["x", "y"][self.rng.below(2) as usize]
            }
            5 => drop(fs::remove_file(
                self.fixture.work().join(self.output_of(&one)),
            )),
            6 if !self.has_job_log => self.run("", &[one], None),
            7 => self.run(option, &all, Some((Signal::INT, one))),
            8 => self.run(option, &all, Some((Signal::KILL, one))),
            _ => self.run(option, &all, None),
        }
    }

    fn finish(mut self) {
        let all = Vec::from_iter(self.inputs.keys().cloned());
        self.run("--resume-changed", &all, None);
        for name in all.iter().filter(|name| self.result_of(name).is_some()) {
            assert_eq!(self.written(name), self.result_of(name), "{}", self.steps);
        }
    }

    fn edit_program(&mut self) {
        self.program += 1;
        let (ledger, hold) = (self.fixture.path("ledger"), self.fixture.path("hold-"));
        let text = format!(
            "#!/bin/sh\necho ${{1%.in}} >> {}\n[ ! -e {}${{1%.in}} ] || exec sleep 600\n\
             ! grep -q bad $1 && printf %s \"{} $V $(cat $1)\" > $2\n",
            ledger.display(),
            hold.display(),
            self.program
        );
        self.fixture.write("sim", text);
        fs::set_permissions(
            self.fixture.work().join("sim"),
            fs::Permissions::from_mode(0o755),
        )
        .expect("a mode");
    }

    fn edit_input(&mut self, name: String) {
        let text = if self.rng.permille(250) {
            "bad".to_owned()
        } else {
            self.rng.next().to_string()
        };
        self.fixture.write(&format!("{name}.in"), &text);
        self.inputs.insert(name, text);
    }

    fn output_of(&self, name: &str) -> String {
        format!("{}/{name}.out", self.directory)
    }

    fn written(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.fixture.work().join(self.output_of(name))).ok()
    }

    /// Returns what the task of an input writes now; `None` if it fails.
    fn result_of(&self, name: &str) -> Option<String> {
        let input = &self.inputs[name];
        (input != "bad").then(|| format!("{} {} {input}", self.program, self.variable))
    }

    fn identity_of(&self, name: &str) -> Identity {
        (name.to_owned(), self.variable, self.directory)
    }

    /// Returns the tasks that run, and whether a kept one has failed or is outdated.
    fn predict(&self, option: &str, names: &[String]) -> (BTreeSet<String>, bool, bool) {
        let (mut running, mut has_failed, mut is_outdated) = (BTreeSet::new(), false, false);
        for name in names {
            match (self.ended.get(&self.identity_of(name)), option) {
                (Some(None), "--resume") => has_failed = true,
                (Some(done @ Some(_)), _)
                    if !option.is_empty()
                        && *done == self.result_of(name)
                        && *done == self.written(name) => {}
                (Some(Some(_)), "--resume" | "--resume-failed") => is_outdated = true,
                _ => drop(running.insert(name.clone())),
            }
        }
        (running, has_failed, is_outdated)
    }

    fn line(&self, option: &str, names: &[String]) -> String {
        let (variable, directory) = (self.variable, self.directory);
        let log = if self.has_job_log { "--joblog log" } else { "" };
        let command = match self.outputs {
            Outputs::InPlace => format!("--in-place ./sim {{}} {directory}/{{.}}.out"),
            Outputs::ToCurrentDir | Outputs::ToOutputDir => {
                format!("--output {{.}}.out --output-dir {directory} ./sim {{}} {{.}}.out")
            }
        };
        format!(
            "run -q -j 8 {log} {option} --env V={variable} {command} ::: {}.in",
            names.join(".in ")
        )
    }

    /// Runs a command. With `stop`, the task of one input hangs until the command gets a signal.
    fn run(&mut self, option: &str, names: &[String], stop: Option<(Signal, String)>) {
        let (mut running, has_failed, is_outdated) = self.predict(option, names);
        let (line, stop) = (
            self.line(option, names),
            stop.filter(|it| running.contains(&it.1)),
        );
        self.steps += &format!(" {line} {stop:?}");
        let (fixture, ledger) = (&self.fixture, self.fixture.path("ledger"));
        let started = || {
            let mut names = Vec::from_iter(
                fs::read_to_string(&ledger)
                    .expect("a ledger")
                    .lines()
                    .map(str::to_owned),
            );
            names.sort();
            names
        };
        let wanted = Vec::from_iter(running.clone());
        fs::write(&ledger, "").expect("a ledger");
        if let Some((signal, name)) = stop {
            let hold = fixture.path(&format!("hold-{name}"));
            fs::write(&hold, "").expect("a file");
            let mut command = Running::start(fixture.muster(line));
            until_true(&self.steps, SOON, || {
                let ended = || {
                    fixture.run("runs last --json", SOON).json()["ended"]
                        .as_array()
                        .map(Vec::len)
                };
                started() == wanted && ended() == Some(wanted.len() - 1)
            });
            kill_process(Pid::from_child(command.child()), signal).expect("a process");
            command.finish(SOON);
            fs::remove_file(hold).expect("a file");
            running.remove(&name);
            self.ended.remove(&self.identity_of(&name));
        } else {
            let ran = fixture.run(line, SOON);
            let fails = has_failed || running.iter().any(|name| self.result_of(name).is_none());
            let seen = (
                started(),
                ran.code,
                ran.stderr.contains("--resume-changed runs"),
            );
            assert_eq!(
                seen,
                (wanted, Some(i32::from(fails)), is_outdated),
                "{}\n{ran:?}",
                self.steps
            );
        }
        for name in running {
            self.ended
                .insert(self.identity_of(&name), self.result_of(&name));
        }
    }
}
