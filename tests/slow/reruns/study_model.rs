//! A model-based test that `wait`, `retry`, `status` and the resumes agree on the state of a study
//! (guarantee U2 in `docs/reference/guarantees.md`).
//!
//! A random sequence of submits, corrections, cancellations and retries happens in two directories.
//! The model maps each output file to the command that was last submitted for it, and knows nothing
//! about runs or downloads. The tasks log their own starts. Each sequence is played twice, once with
//! waits in between, and both plays must match the model.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use muster_proto::rng::Rng;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, RunResult, run_to_end};
use crate::wait::{SOON, until_true};

#[test]
fn u2_commands_agree_on_a_study_and_waiting_changes_nothing() {
    // In 80, 85 and 223, a resume follows a retry or a cancellation, where a wait could matter. In
    // 1050, an old success and an old failure arrive after a later run with the same output.
    for seed in seeds(6).chain([80, 85, 223, 1050]) {
        let [without_waits, with_waits] =
            [None, Some(Rng::new(!seed))].map(|waits| play(seed, waits));
        assert_eq!(without_waits, with_waits, "seed {seed}");
        println!("seed {seed} passed");
    }
}

/// Plays a sequence. Returns the starts after each action, and the final status of each study.
fn play(seed: u64, mut waits: Option<Rng>) -> (Vec<Vec<String>>, [i32; 2]) {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let _worker = Daemon::worker(&fixture, "w", &master.address(), 4);
    let mut user = User::begin(&fixture, seed);
    let mut starts = Vec::new();
    for action in 0..ACTIONS {
        let study = if action < 2 { action } else { user.rng.below(2) as usize };
        let expected = if action < 2 { user.submit_all(study, "") } else { user.act(study) };
        starts.push(user.check_starts(expected));
        if let Some(rng) = waits.as_mut().filter(|_| action > 0) {
            user.wait_somehow(rng.below(5), study);
        }
        user.check_views(study);
    }
    (starts, [0, 1].map(|study| user.wait_for_study(study)))
}

const ACTIONS: usize = 8;
const SAMPLES: [&str; 3] = ["m", "n", "o"];
/// The number of the step that merges the outputs of the previous one.
const MERGE: usize = 2;

/// An output file, given by its step and its sample. The merge has the sample `all`.
type Output = (usize, &'static str);

/// The last submitted command for an output file.
#[derive(Clone, Debug)]
struct Work {
    parameter: u64,
    /// The contents of the sample, as the first step has read it.
    input: String,
    state: State,
}

#[derive(Clone, Debug, PartialEq)]
enum State {
    /// The value is the contents of the output.
    Done(String),
    Failed,
    Cancelled,
}

/// The model of one directory.
struct Study {
    name: &'static str,
    /// The options that say how files are handled. The name of the output follows.
    files: &'static str,
    /// The current parameter of each step.
    parameters: Vec<u64>,
    inputs: BTreeMap<&'static str, String>,
    /// The outputs whose program fails, whatever its parameter.
    broken: BTreeSet<Output>,
    work: BTreeMap<Output, Work>,
    /// Whether an input or a parameter has changed since all steps were brought up to date.
    has_changes: bool,
}

impl Study {
    fn outputs(&self, step: usize) -> Vec<Output> {
        if step == MERGE {
            vec![(step, "all")]
        } else {
            SAMPLES.map(|sample| (step, sample)).into()
        }
    }

    fn predecessors(&self, (step, sample): Output) -> Vec<Output> {
        match step {
            0 => Vec::new(),
            MERGE => self.outputs(step - 1),
            _ => vec![(step - 1, sample)],
        }
    }

    /// Returns whether a command with this resume option submits a task for `output`.
    fn is_due(&self, output: Output, resume: &str, submitted: &[Output]) -> bool {
        let Some(work) =
            self.work.get(&output).filter(|work| work.parameter == self.parameters[output.0])
        else {
            return true;
        };
        let has_changed = output.0 == 0 && work.input != self.inputs[output.1]
            || self.predecessors(output).iter().any(|earlier| submitted.contains(earlier));
        match work.state {
            State::Done(_) => resume.is_empty() || has_changed,
            State::Failed => resume != "--resume",
            State::Cancelled => true,
        }
    }

    /// Runs a task with `parameter`. Returns its line in the ledger, unless a predecessor has failed.
    fn execute(&mut self, output: Output, parameter: u64) -> Option<String> {
        let (step, sample) = output;
        let input = if step == 0 { self.inputs[sample].clone() } else { String::new() };
        let contents = |earlier| match &self.work[&earlier].state {
            State::Done(contents) => Some(contents.trim_end().to_owned()),
            State::Failed | State::Cancelled => None,
        };
        let read: Option<Vec<String>> =
            self.predecessors(output).into_iter().map(contents).collect();
        let state = match &read {
            Some(read) if !self.broken.contains(&output) => {
                State::Done(format!("{parameter} {input}{}\n", read.join(" ")))
            }
            Some(_) | None => State::Failed,
        };
        self.work.insert(output, Work { parameter, input, state });
        read.map(|_| format!("{} {sample}.{step} {parameter}", self.name))
    }

    /// Runs each task in one of `states` again, with the command that was last submitted for it.
    fn retry(&mut self, states: &[State]) -> Vec<String> {
        let due = self.work.iter().filter(|(_, work)| states.contains(&work.state));
        let due = Vec::from_iter(due.map(|(output, work)| (*output, work.parameter)));
        due.into_iter().filter_map(|(output, parameter)| self.execute(output, parameter)).collect()
    }

    fn count(&self, state: &State) -> usize {
        self.work.values().filter(|work| work.state == *state).count()
    }

    fn exit_status(&self) -> i32 {
        match (self.count(&State::Failed), self.count(&State::Cancelled)) {
            (0, 0) => 0,
            (0, _) => 5,
            (_, _) => 1,
        }
    }

    fn command_line(&self, command: &str, step: usize) -> String {
        let files = self.files;
        let parameter = self.parameters[step];
        let samples = SAMPLES.join(" ");
        match step {
            0 => {
                format!("{command} {files} {{}}.0 sh sim {parameter} {{}}.0 {{}}.in ::: {samples}")
            }
            MERGE => {
                format!("{command} --after here {files} all.2 sh sim {parameter} all.2 m.1 n.1 o.1")
            }
            _ => format!(
                "{command} --after-each here {files} {{}}.1 sh sim {parameter} {{}}.1 {{}}.0 ::: {samples}"
            ),
        }
    }
}

/// Types commands, and checks their effects against the models of two studies.
struct User<'a> {
    fixture: &'a Fixture,
    rng: Rng,
    studies: Vec<Study>,
    /// The study of the newest run, if it is known and has one step.
    last_run: Option<usize>,
    /// Whether the last action has left results at the master.
    has_new_results: bool,
    /// The seed and the commands so far, for failure messages.
    trace: String,
}

impl<'a> User<'a> {
    fn begin(fixture: &'a Fixture, seed: u64) -> User<'a> {
        let mut user = User {
            fixture,
            rng: Rng::new(seed),
            studies: Vec::new(),
            last_run: None,
            has_new_results: false,
            trace: format!("seed {seed}"),
        };
        let control = fixture.mark();
        for (index, name) in ["a", "b"].into_iter().enumerate() {
            // The script logs its start, and blocks while the file `hold` exists. A failure leaves a
            // partial output.
            let script = format!(
                "parameter=$1 output=$2; shift 2; text=$(cat \"$@\") || exit 9\n\
                 echo half > $output; echo {name} $output $parameter >> {control}/ledger\n\
                 while [ -e {control}/hold ]; do sleep 0.05; done\n\
                 [ ! -e {control}/broken-{name}-$output ] && echo $parameter $text > $output\n"
            );
            fixture.write(&format!("{name}/sim"), script);
            let study = Study {
                name,
                files: ["--output", "--output-on-success", "--in-place --output"]
                    [user.rng.below(3) as usize],
                parameters: vec![1; *user.rng.pick(&[1, 1, 2, 3])],
                inputs: BTreeMap::new(),
                broken: BTreeSet::new(),
                work: BTreeMap::new(),
                has_changes: false,
            };
            user.studies.push(study);
            SAMPLES.into_iter().for_each(|sample| user.edit(index, sample));
            user.break_or_fix(index);
        }
        fs::write(fixture.path("ledger"), "").expect("a ledger");
        user
    }

    /// Performs a random action, and returns the tasks that it should start.
    fn act(&mut self, index: usize) -> Vec<String> {
        self.break_or_fix(index);
        let sample = *self.rng.pick(&SAMPLES);
        let step = self.rng.below(self.studies[index].parameters.len() as u64);
        let study = &mut self.studies[index];
        let everything = [State::Failed, State::Cancelled];
        match self.rng.below(13) {
            0 => self.submit_all(index, ""),
            1 | 2 => {
                (study.parameters[step as usize], study.has_changes) =
                    (study.parameters[step as usize] + 1, true);
                let resume = *self.rng.pick(&["", "--resume-changed"]);
                self.submit_all(index, resume)
            }
            3 => {
                self.edit(index, sample);
                self.submit_all(index, "--resume-changed")
            }
            // A plain resume treats a changed input differently once the result is downloaded.
            4 if !study.has_changes => self.submit_all(index, "--resume"),
            5 | 6 if !study.has_changes => self.submit_all(index, "--resume-failed"),
            7 => self.submit_and_cancel(index),
            8 => self.retry(index, "retry", &[0, 1], &[State::Failed]),
            9 => self.retry(index, "retry cancelled", &[0, 1], &[State::Cancelled]),
            10 if self.last_run == Some(index) => {
                self.retry(index, "retry --run last", &[index], &everything)
            }
            11 => {
                self.edit(index, sample);
                self.retry(index, "retry . --continue", &[index], &everything)
            }
            _ => self.retry(index, "retry .", &[index], &everything),
        }
    }

    fn edit(&mut self, index: usize, sample: &'static str) {
        let text = self.rng.next().to_string();
        let study = &mut self.studies[index];
        self.fixture.write(&format!("{}/{sample}.in", study.name), &text);
        study.inputs.insert(sample, text);
        study.has_changes = true;
    }

    /// Chooses which tasks fail from now on, so that repairs may be partial or fail again.
    fn break_or_fix(&mut self, index: usize) {
        let study = &mut self.studies[index];
        let rate = *self.rng.pick(&[0, 150, 400]);
        for output in
            (0..study.parameters.len()).flat_map(|step| study.outputs(step)).collect::<Vec<_>>()
        {
            let marker =
                self.fixture.path(&format!("broken-{}-{}.{}", study.name, output.1, output.0));
            if self.rng.permille(rate) {
                study.broken.insert(output);
                fs::write(marker, "").expect("a marker");
            } else if study.broken.remove(&output) {
                fs::remove_file(marker).expect("a marker");
            }
        }
    }

    /// Submits or runs each step.
    fn submit_all(&mut self, index: usize, resume: &str) -> Vec<String> {
        let waits = self.rng.permille(250);
        let mut submitted = Vec::new();
        let mut starts = Vec::new();
        for step in 0..self.studies[index].parameters.len() {
            let study = &mut self.studies[index];
            for output in study.outputs(step) {
                if study.is_due(output, resume, &submitted) {
                    submitted.push(output);
                    starts.extend(study.execute(output, study.parameters[step]));
                }
            }
            let has_failed =
                study.outputs(step).iter().any(|output| study.work[output].state == State::Failed);
            let command = format!("{} {resume}", if waits { "run --on p" } else { "submit" });
            let line = study.command_line(&command, step);
            // `submit --resume` reports a failure only once that has been downloaded.
            if waits || resume != "--resume" {
                self.run(index, &line, i32::from(waits && has_failed));
            } else {
                self.run(index, &line.replacen("submit", "submit --wait", 1), has_failed.into());
            }
        }
        let study = &mut self.studies[index];
        study.has_changes &= resume == "--resume" || resume == "--resume-failed";
        self.has_new_results = !waits && resume != "--resume" && !submitted.is_empty();
        let is_known = self.has_new_results && study.parameters.len() == 1;
        self.last_run = is_known.then_some(index);
        starts
    }

    /// Submits all steps, and cancels them while the first step runs.
    fn submit_and_cancel(&mut self, index: usize) -> Vec<String> {
        let hold = self.fixture.path("hold");
        let mut starts = Vec::new();
        fs::write(&hold, "").expect("a file");
        for step in 0..self.studies[index].parameters.len() {
            let study = &mut self.studies[index];
            for output in study.outputs(step) {
                starts.extend(study.execute(output, study.parameters[step]));
                study.work.entry(output).and_modify(|work| work.state = State::Cancelled);
            }
            let line = study.command_line("submit", step);
            self.run(index, &line, 0);
        }
        until_true(&self.trace, SOON, || self.started().len() == starts.len());
        self.run(index, "cancel .", 0);
        fs::remove_file(hold).expect("a file");
        (self.last_run, self.has_new_results) = (None, true);
        starts
    }

    fn retry(
        &mut self,
        index: usize,
        line: &str,
        affected: &[usize],
        states: &[State],
    ) -> Vec<String> {
        self.run(index, line, 0);
        self.has_new_results = states.iter().any(|state| self.studies[index].count(state) > 0);
        affected.iter().flat_map(|study| self.studies[*study].retry(states)).collect()
    }

    /// Waits until all tasks have ended, and checks that exactly the `expected` tasks have started.
    fn check_starts(&mut self, mut expected: Vec<String>) -> Vec<String> {
        until_true(&self.trace, SOON, || {
            let tasks = self.fixture.status("--project p")["tasks"].clone();
            // `accounted` counts the tasks that have an outcome.
            tasks["submitted"] == tasks["accounted"]
        });
        expected.sort();
        let started = self.started();
        assert_eq!(started, expected, "{}", self.trace);
        fs::write(self.fixture.path("ledger"), "").expect("a ledger");
        started
    }

    /// Checks that `status` and a dry run name the same work as the model. Neither downloads anything.
    fn check_views(&mut self, index: usize) {
        let failed: usize = self.studies.iter().map(|study| study.count(&State::Failed)).sum();
        let status = self.run(index, "status", 0).stdout;
        let line = status.lines().find_map(|line| line.strip_prefix("failed ")).unwrap_or("none");
        let count = line.split([' ', ';']).next().and_then(|word| word.parse().ok()).unwrap_or(0);
        assert_eq!(count, failed, "{status}\n{}", self.trace);

        let study = &self.studies[index];
        let due = SAMPLES.map(|sample| study.is_due((0, sample), "--resume-changed", &[]));
        let line = study.command_line("submit --resume-changed --dry-run", 0);
        let commands = self.run(index, &line, 0).stdout;
        assert_eq!(
            SAMPLES.map(|sample| commands.contains(&format!("{sample}.in"))),
            due,
            "{}",
            self.trace
        );
    }

    /// Waits in one of several ways, or not at all. `index` is the study of the last action.
    fn wait_somehow(&mut self, way: u64, index: usize) {
        let [status, other_status] =
            [index, 1 - index].map(|study| self.studies[study].exit_status());
        // `wait all` judges the commands with new results. The model can tell their status if the
        // other study cannot make it worse.
        let is_whole_study = self.has_new_results && self.studies[index].parameters.len() == 1;
        let is_known =
            other_status == 0 && (status == 0 || is_whole_study) || status == 1 && is_whole_study;
        match way {
            0 | 1 if is_known => drop(self.run(1 - index, "wait all", status)),
            0 | 2 => drop(self.wait_for_study(index)),
            3 => drop(self.wait_for_study(1 - index)),
            _ => {}
        }
    }

    /// Checks the exit status of `wait .`, the files that it leaves, and that it leaves the other
    /// directory alone.
    fn wait_for_study(&mut self, index: usize) -> i32 {
        let status = self.studies[index].exit_status();
        let other_files = self.files(1 - index);
        self.run(index, "wait .", status);
        let files = self.files(index);
        for ((step, sample), work) in &self.studies[index].work {
            if let State::Done(contents) = &work.state {
                assert_eq!(
                    files.get(&format!("{sample}.{step}")),
                    Some(contents),
                    "{}",
                    self.trace
                );
            }
        }
        assert_eq!(self.files(1 - index), other_files, "{}", self.trace);
        status
    }

    fn files(&self, index: usize) -> BTreeMap<String, String> {
        let entries =
            fs::read_dir(self.fixture.work().join(self.studies[index].name)).expect("a study");
        let read = |entry: fs::DirEntry| {
            Some((entry.file_name().into_string().ok()?, fs::read_to_string(entry.path()).ok()?))
        };
        entries.flatten().filter_map(read).collect()
    }

    fn started(&self) -> Vec<String> {
        let ledger = fs::read_to_string(self.fixture.path("ledger")).expect("a ledger");
        let mut lines = Vec::from_iter(ledger.lines().map(str::to_owned));
        lines.sort();
        lines
    }

    fn run(&mut self, index: usize, line: &str, status: i32) -> RunResult {
        let mut command = self.fixture.muster(line);
        let name = self.studies[index].name;
        command.current_dir(self.fixture.work().join(name));
        let result = run_to_end(command, SOON);
        if line != "status" {
            self.trace += &format!("\n{name}$ muster {line}\n{}{}", result.stdout, result.stderr);
        }
        assert_eq!(result.code, Some(status), "{}", self.trace);
        result
    }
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
