//! A model-based test that reruns give the same files as a clean run (guarantee U2 in
//! `docs/reference/guarantees.md`).
//!
//! The test applies a random sequence of submits, runs, waits, retries and edits in two
//! directories. A model predicts which tasks start and which files they produce, and each step is
//! checked against that prediction.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use muster_proto::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, Running, run_to_end};
use crate::wait::{SOON, until_true};

#[test]
fn u2_waits_and_retries_leave_the_files_of_a_clean_run_and_repeat_no_success() {
    for seed in seeds(4) {
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let _worker = Daemon::worker(&fixture, "w", &master.address(), 4);
        let mut sequence = Sequence::begin(&fixture, seed);
        for _ in 0..14 {
            sequence.step();
        }
        sequence.finish();
    }
}

const DIRECTORIES: [&str; 2] = ["a", "b"];
const NAMES: [&str; 3] = ["m", "n", "o"];

/// Identifies a task by its directory and the name of its input file.
type TaskKey = (&'static str, &'static str);

/// One execution of a task.
#[derive(Clone, Debug)]
struct Execution {
    /// The number of the run that submitted the task.
    run: u64,
    task: TaskKey,
    /// The contents of the input. The task fails if they start with `bad`, and copies them
    /// otherwise.
    input: String,
}

/// A random sequence of user actions, and the model that predicts their effects.
struct Sequence<'a> {
    fixture: &'a Fixture,
    rng: Rng,
    /// The seed and the steps so far, for failure messages.
    trace: String,
    run_count: u64,
    /// The current contents of each task's input file.
    inputs: BTreeMap<TaskKey, String>,
    /// Executions that have ended, but whose results the user has not collected yet.
    undelivered: Vec<Execution>,
    delivered: Vec<Execution>,
    /// Failed executions that have not been retried.
    failed: Vec<Execution>,
}

impl Execution {
    fn has_failed(&self) -> bool {
        self.input.starts_with("bad")
    }
}

impl<'a> Sequence<'a> {
    fn begin(fixture: &'a Fixture, seed: u64) -> Sequence<'a> {
        let mut sequence = Sequence {
            fixture,
            rng: Rng::new(seed),
            trace: format!("seed {seed}"),
            run_count: 0,
            inputs: BTreeMap::new(),
            undelivered: Vec::new(),
            delivered: Vec::new(),
            failed: Vec::new(),
        };
        for directory in DIRECTORIES {
            let (ledger, hold) = (fixture.path("ledger"), fixture.path("hold-"));
            let (ledger, hold) = (ledger.display(), hold.display());
            // The script logs its start in `ledger`, and blocks while the file `hold-NAME` exists.
            // It then writes `half` to its output, so that a failed task leaves a partial result.
            let script = format!(
                "echo {directory}$1 >> {ledger}\nwhile [ -e {hold}$1 ]; do sleep 0.05; done\n\
                 echo half > $1.out\n! grep -q bad $1 && cp $1 $1.out\n"
            );
            fixture.write(&format!("{directory}/sim"), script);
            NAMES.into_iter().for_each(|name| sequence.edit((directory, name)));
        }
        sequence
    }

    fn step(&mut self) {
        let (directory, name) = (*self.rng.pick(&DIRECTORIES), *self.rng.pick(&NAMES));
        let kind = self.rng.below(12);
        self.trace += &format!("\nstep {kind}, {directory}/{name}");
        match kind {
            0..=2 => self.edit((directory, name)),
            3 => {
                self.wait();
                fs::remove_file(self.fixture.work().join(format!("{directory}/{name}.out"))).ok();
            }
            4 | 5 => self.submit(directory, &NAMES),
            6 => self.submit(directory, &[name]),
            7 => self.wait(),
            8 | 9 => self.retry(),
            10 => self.resume(directory, Some(name)),
            _ => self.resume(directory, None),
        }
    }

    /// Brings both directories up to date, and checks that all outputs match a clean run.
    fn finish(mut self) {
        DIRECTORIES.into_iter().for_each(|directory| self.resume(directory, None));
        for (task, input) in &self.inputs {
            let expected = if input.starts_with("bad") { "half\n" } else { input };
            assert_eq!(self.output(*task).as_deref(), Some(expected), "{}", self.trace);
        }
    }

    fn edit(&mut self, task: TaskKey) {
        let prefix = if self.rng.permille(350) { "bad" } else { "" };
        let text = format!("{prefix}{}", self.rng.next());
        self.fixture.write(&format!("{}/{}", task.0, task.1), &text);
        self.inputs.insert(task, text);
    }

    fn submit(&mut self, directory: &'static str, names: &[&'static str]) {
        let expected = self.begin_run(directory, names);
        self.run(directory, &command_line("submit", names)).ended_with(0);
        self.await_and_check_starts(expected);
    }

    /// Runs `muster run --resume-changed`. If `held` names a task that has to run, simulates an
    /// interruption: holds that task back, and kills the command while it waits for the task.
    fn resume(&mut self, directory: &'static str, held: Option<&str>) {
        self.wait();
        let is_current = |name: &&'static str| {
            let task = (directory, *name);
            let last = self
                .delivered
                .iter()
                .filter(|execution| execution.task == task)
                .max_by_key(|execution| execution.run);
            let input = Some(&self.inputs[&task]);
            last.is_some_and(|execution| !execution.has_failed() && Some(&execution.input) == input)
                && self.output(task).as_ref() == input
        };
        let names = Vec::from_iter(NAMES.into_iter().filter(|name| !is_current(name)));
        let expected = self.begin_run(directory, &names);
        let line = command_line("run --on p --resume-changed", &NAMES);
        if let Some(held) = held.filter(|name| names.contains(name)) {
            let hold = self.fixture.path(&format!("hold-{held}"));
            fs::write(&hold, "").expect("a file");
            // Run the command until it has received every result except the held task's.
            let mut command = Running::start(self.command(directory, &line));
            until_true(&self.trace, SOON, || {
                let tasks = self.fixture.status("--project p")["tasks"].clone();
                self.started().len() == names.len()
                    && tasks["leased"] == 1
                    && tasks["undelivered"] == 0
            });
            kill_process(Pid::from_child(command.child()), Signal::KILL).expect("a process");
            command.finish(SOON);
            fs::remove_file(hold).expect("a file");
            return self.await_and_check_starts(expected);
        }
        // The exit status must be 1 if a task fails, and 0 otherwise.
        let result = self.run(directory, &line);
        assert_eq!(
            result.code,
            Some(expected.iter().any(Execution::has_failed).into()),
            "{}\n{result:?}",
            self.trace
        );
        self.await_and_check_starts(expected);
        self.check_delivery();
    }

    fn retry(&mut self) {
        self.wait();
        fs::write(self.fixture.path("ledger"), "").expect("a ledger");
        // `muster retry` skips a failure if a later run of the same task has succeeded.
        let is_superseded = |old: &Execution| {
            let mut later = self.delivered.iter().filter(|execution| execution.run > old.run);
            later.any(|execution| execution.task == old.task && !execution.has_failed())
        };
        let mut expected =
            Vec::from_iter(self.failed.extract_if(.., |execution| !is_superseded(execution)));
        for execution in &mut expected {
            execution.input.clone_from(&self.inputs[&execution.task]);
        }
        self.run(DIRECTORIES[0], "retry").ended_with(0);
        self.await_and_check_starts(expected);
    }

    /// Collects all results with `muster wait`, run in the directory of the first undelivered task.
    fn wait(&mut self) {
        let Some(first) = self.undelivered.first() else {
            return;
        };
        let waited = self.run(first.task.0, "wait all");
        assert!(matches!(waited.code, Some(0 | 1)), "{}\n{waited:?}", self.trace);
        self.check_delivery();
    }

    /// Checks the output file of each successful task that was just delivered. A task is not
    /// checked if a later run has executed it again.
    fn check_delivery(&mut self) {
        let new = std::mem::take(&mut self.undelivered);
        for done in new.iter().filter(|execution| !execution.has_failed()) {
            let is_later = |other: &Execution| other.task == done.task && other.run > done.run;
            if !new.iter().chain(&self.delivered).any(is_later) {
                assert_eq!(self.output(done.task).as_ref(), Some(&done.input), "{}", self.trace);
            }
        }
        self.failed.extend(new.iter().filter(|execution| execution.has_failed()).cloned());
        self.delivered.extend(new);
    }

    /// Clears the ledger of started tasks, and returns the executions that a new run should start.
    fn begin_run(&mut self, directory: &'static str, names: &[&'static str]) -> Vec<Execution> {
        self.run_count += 1;
        fs::write(self.fixture.path("ledger"), "").expect("a ledger");
        let execution = |name: &&'static str| Execution {
            run: self.run_count,
            task: (directory, name),
            input: self.inputs[&(directory, *name)].clone(),
        };
        names.iter().map(execution).collect()
    }

    /// Waits until all tasks have ended, and checks that exactly the `expected` tasks started.
    fn await_and_check_starts(&mut self, expected: Vec<Execution>) {
        until_true(&self.trace, SOON, || {
            let tasks = self.fixture.status("--project p")["tasks"].clone();
            // `accounted` counts the tasks that have an outcome.
            tasks["submitted"] == tasks["accounted"]
        });
        let mut names = Vec::from_iter(
            expected.iter().map(|execution| format!("{}{}", execution.task.0, execution.task.1)),
        );
        names.sort();
        assert_eq!(self.started(), names, "{}", self.trace);
        self.undelivered.extend(expected);
    }

    fn started(&self) -> Vec<String> {
        let ledger = fs::read_to_string(self.fixture.path("ledger")).expect("a ledger");
        let mut names = Vec::from_iter(ledger.lines().map(str::to_owned));
        names.sort();
        names
    }

    fn output(&self, (directory, name): TaskKey) -> Option<String> {
        fs::read_to_string(self.fixture.work().join(format!("{directory}/{name}.out"))).ok()
    }

    fn command(&self, directory: &str, line: &str) -> Command {
        let mut command = self.fixture.muster(line);
        command.current_dir(self.fixture.work().join(directory));
        command
    }

    fn run(&mut self, directory: &str, line: &str) -> RunResult {
        let result = run_to_end(self.command(directory, line), SOON);
        self.trace += &format!("\n  {line}\n{}", result.stderr);
        result
    }
}

fn command_line(command: &str, names: &[&str]) -> String {
    format!("{command} --output {{}}.out sh sim {{}} ::: {}", names.join(" "))
}

/// Returns the seeds to test: `quick` seeds normally, and more in a soak run.
fn seeds(quick: u64) -> std::ops::Range<u64> {
    let variable = |name| std::env::var(name).ok();
    let first: u64 = variable("MUSTER_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let count = match variable("MUSTER_SOAK").as_deref() {
        Some("resume") => 500,
        _ if crate::fixture::is_soak() => 5 * quick,
        _ => quick,
    };
    first..first + count
}
