//! Runs the commands of one sequence, and writes them down as a shell script.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use super::study::Study;
use crate::fixture::{Fixture, RunResult, Running, run_to_end};
use crate::wait::{SOON, until, until_true};

/// The shell functions that a story uses. `program NAME VARIABLES...` replaces a program by
/// renaming, because a task may be reading it.
const FUNCTIONS: &str = r#"program() { f=$1; shift; printf '#!/bin/sh\n%s\n. "$CONTROL/task.sh"\n' "$*" > ../new; chmod +x ../new; mv ../new $f; }
idle() { until muster status --json | jq -e '.tasks | .submitted == .accounted' > /dev/null; do sleep 0.1; done; }"#;

pub struct Terminal<'a> {
    fixture: &'a Fixture,
    /// The address of the master.
    master: &'a str,
    /// The parent of the study, and of the directory `$CONTROL` with the tasks' ledger and gates.
    root: PathBuf,
    story: Vec<String>,
}

impl<'a> Terminal<'a> {
    pub fn open(fixture: &'a Fixture, master: &'a str, seed: u64) -> Terminal<'a> {
        let root = fixture.work().join(seed.to_string());
        create_directories(&root);
        let story = vec![
            "# This needs an idle project p, and step_model/task.sh in $CONTROL.".to_owned(),
            FUNCTIONS.to_owned(),
        ];
        Terminal { fixture, master, root, story }
    }

    pub fn story(&self) -> String {
        self.story.join("\n")
    }

    /// Runs a shell command in the study.
    pub fn shell(&mut self, line: &str) {
        self.story.push(line.to_owned());
        run_bash(&self.root, line);
    }

    /// Runs `muster` in the study, and checks that it exits with one of `statuses`.
    pub fn muster(&mut self, line: &str, statuses: &[i32]) -> RunResult {
        self.story.push(format!("muster {line}"));
        let result = run_to_end(self.command(&[], line), SOON);
        self.note_result(&result);
        let is_expected = result.code.is_some_and(|code| statuses.contains(&code));
        assert!(is_expected, "`muster {line}` exits with {:?}, not {statuses:?}", result.code);
        result
    }

    /// Starts `muster` in the background.
    pub fn start(&mut self, line: &str) -> Running {
        self.story.push(format!("muster {line} &"));
        // If the tests run as a shell's background job, their children would ignore Ctrl-C.
        let prefix = ["env", "--default-signal=INT"].map(str::to_owned);
        Running::start(self.command(&prefix, line))
    }

    /// Presses Ctrl-C, and checks that the command does not claim success.
    pub fn interrupt(&mut self, mut running: Running) {
        self.story.push("kill -INT $!; wait $!".to_owned());
        kill_process(Pid::from_child(running.child()), Signal::INT).expect("a child");
        let result = running.finish(SOON);
        self.note_result(&result);
        // A command that has not yet installed its handler dies of the signal.
        assert!(matches!(result.code, Some(130) | None), "Ctrl-C gives {:?}", result.code);
    }

    /// Waits until every task has ended, without downloading anything.
    pub fn wait_until_idle(&mut self) {
        self.story.push("idle".to_owned());
        until_true("the project is idle", SOON, || self.is_idle());
    }

    /// Waits until a task stands at the gate, and returns its process. `submitter` is the command
    /// that submits the task, if that runs in the background.
    pub fn wait_until_held(&mut self, mut submitter: Option<&mut Running>) -> u32 {
        self.story.push("until [ -s $CONTROL/held ]; do sleep 0.1; done".to_owned());
        until("a task reaches the gate", SOON, || {
            let pid = self.read("control/held").and_then(|text| text.trim().parse().ok());
            let has_ended = pid.is_none()
                && match &mut submitter {
                    Some(running) => running.child().try_wait().expect("a child").is_some(),
                    None => self.is_idle(),
                };
            assert!(!has_ended, "the task with a changed input has not started");
            pid
        })
    }

    /// Opens the gate, and waits until the process that stood there has exited.
    pub fn open_gate(&mut self, pid: u32) {
        self.shell("rm $CONTROL/closed $CONTROL/held");
        self.wait_for_exit(pid);
    }

    pub fn wait_for_exit(&mut self, pid: u32) {
        until_true("the held task exits", SOON, || !Path::new(&format!("/proc/{pid}")).exists());
    }

    /// Returns the lines that the tasks have logged, such as `started a.align`.
    pub fn ledger(&self) -> Vec<String> {
        self.read("control/ledger").unwrap_or_default().lines().map(str::to_owned).collect()
    }

    pub fn read_output(&self, output: &str) -> Option<String> {
        self.read(&format!("study/{output}"))
    }

    /// Runs the present commands in bash, in a fresh copy of the present inputs. Returns the
    /// outputs of the rows that succeed.
    pub fn run_clean(&self, study: &Study) -> BTreeMap<String, String> {
        let clean = self.root.join("clean");
        create_directories(&clean);
        let files = Vec::from_iter(study.versions.keys().map(String::as_str)).join(" ");
        run_bash(&clean, &format!("(cd ../../study; cp {files} \"$OLDPWD\")"));
        run_bash(&clean, &study.clean_script());
        let read = |output: String| {
            let contents = self.read(&format!("clean/study/{output}"))?;
            Some((output, contents))
        };
        let outputs = study.all_rows().into_iter().filter_map(|row| read(row.output)).collect();
        fs::remove_dir_all(clean).expect("the clean run is deleted");
        outputs
    }

    fn is_idle(&self) -> bool {
        // Without the records of the earlier sequences, the command has much less to read.
        let mut command = self.fixture.muster(format!("status --master {} --json", self.master));
        command.env("MUSTER_STATE", self.fixture.path("no-records"));
        let status = run_to_end(command, SOON).ended_with(0).json();
        // `accounted` counts the tasks that have an outcome.
        status["tasks"]["submitted"] == status["tasks"]["accounted"]
    }

    fn command(&self, prefix: &[String], line: &str) -> Command {
        let mut command = self.fixture.muster_within(prefix, line);
        command.current_dir(self.root.join("study")).env("CONTROL", self.root.join("control"));
        command
    }

    fn note_result(&mut self, result: &RunResult) {
        let lines = result.stdout.lines().chain(result.stderr.lines());
        self.story.extend(lines.map(|line| format!("    # {line}")));
        if let Some(code @ 1..) = result.code {
            self.story.push(format!("    # exit status {code}"));
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root.join(path)).ok()
    }
}

fn create_directories(root: &Path) {
    for name in ["study", "control"] {
        fs::create_dir_all(root.join(name)).expect("a directory");
    }
    fs::write(root.join("control/task.sh"), include_str!("task.sh")).expect("a script");
}

fn run_bash(root: &Path, script: &str) {
    let mut bash = Command::new("bash");
    bash.args(["-ec", &format!("{FUNCTIONS}\n{script}")]);
    bash.current_dir(root.join("study")).env("CONTROL", root.join("control"));
    let output = bash.output().expect("bash starts");
    assert!(output.status.success(), "{script}: {output:?}");
}
