//! An isolated environment for one test: a temporary directory with its own keys and state, and
//! helpers that run `muster` there.
//!
//! Command lines are split as in a shell, and each run has a timeout, here `SOON`:
//! `fixture.run("wait --project p", SOON)`.

use std::env;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::proc;
use crate::wait::{SOON, until};

/// A temporary directory for one test. Dropping it kills every process that the test started, even
/// after a panic.
pub struct Fixture {
    dir: TempDir,
    /// Extra environment variables for every process.
    environment: Vec<(&'static str, String)>,
    /// A prefix for every command, such as `ip netns exec NAME`.
    prefix: Vec<String>,
}

impl Fixture {
    pub fn new() -> Fixture {
        let dir = tempfile::Builder::new().prefix("muster-tests-").tempdir();
        let fixture = Fixture {
            dir: dir.expect("a temporary directory"),
            environment: Vec::new(),
            prefix: Vec::new(),
        };
        fs::create_dir(fixture.work()).expect("a directory to work in");
        fs::create_dir(fixture.path("tmp")).expect("a directory for temporary files");
        fixture
    }

    /// Creates a fixture whose connections time out after `idle` instead of 20 s.
    pub fn with_idle_timeout(idle: Duration) -> Fixture {
        let mut fixture = Fixture::new();
        let value = ("MUSTER_IDLE_TIMEOUT_MS", idle.as_millis().to_string());
        fixture.environment.push(value);
        fixture
    }

    /// Creates a fixture that prepends `prefix` to every command.
    pub fn with_prefix(prefix: Vec<String>) -> Fixture {
        let mut fixture = Fixture::new();
        fixture.set_prefix(prefix);
        fixture
    }

    /// Prepends `prefix` to all later commands.
    pub fn set_prefix(&mut self, prefix: Vec<String>) {
        self.prefix = prefix;
    }

    /// Returns the path of the program under test.
    pub fn binary() -> &'static Path {
        binary()
    }

    /// Returns the path of `name` in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the directory in which commands run.
    pub fn work(&self) -> PathBuf {
        self.path("work")
    }

    /// Returns the directory of the certificate authority.
    pub fn keys(&self) -> PathBuf {
        self.path("keys")
    }

    /// Returns the string that marks this test's processes: the temporary directory's path. No
    /// other process has it in its environment variables.
    pub fn mark(&self) -> String {
        self.dir.path().display().to_string()
    }

    /// Returns a command that runs the program under test.
    pub fn muster(&self, line: impl CommandLine) -> Command {
        self.muster_within(&[], line)
    }

    /// Returns a `muster` command that runs under `prefix`, such as `ip netns exec NAME`. An empty
    /// `prefix` selects the fixture's default.
    pub fn muster_within(&self, prefix: &[String], line: impl CommandLine) -> Command {
        let prefix = match prefix {
            [] => &self.prefix,
            _ => prefix,
        };
        let mut command = match prefix {
            [] => Command::new(binary()),
            [first, rest @ ..] => {
                let mut command = Command::new(first);
                command.args(rest).arg(binary());
                command
            }
        };
        command
            .args(line.words())
            .current_dir(self.work())
            .env("MUSTER_STATE", self.path("state"))
            .env("MUSTER_KEYS", self.keys())
            // Keep temporary files inside the fixture, because killed processes do not delete them.
            .env("TMPDIR", self.path("tmp"))
            .env_remove("MUSTER_PROJECT")
            .env_remove("MUSTER_CATALOG")
            .env_remove("MUSTER_LOG")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null());
        command
    }

    /// Runs `muster` to completion. Kills it and panics after `limit`.
    pub fn run(&self, line: impl CommandLine, limit: Duration) -> RunResult {
        run_to_end(self.muster(line), limit)
    }

    /// Returns the status of the master that the options in `master` select, such as `--project p`.
    pub fn status(&self, master: &str) -> Value {
        let status = self.run(format!("status {master} --json"), SOON);
        status.ended_with(0).json()
    }

    /// Writes a file into the working directory.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        let path = self.work().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))
            .expect("the parent directory is created");
        fs::write(path, contents).expect("the file is written");
    }

    /// Returns the `cksum` output for a file in the working directory.
    pub fn cksum_of(&self, name: &str) -> String {
        let mut sum = Command::new("cksum");
        let sum = sum.arg(name).current_dir(self.work()).output();
        String::from_utf8_lossy(&sum.expect("cksum runs").stdout).into_owned()
    }

    /// Reads a file in the working directory.
    pub fn read(&self, name: &str) -> String {
        let path = self.work().join(name);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Repeat, to catch processes that are forked while others are being killed.
        for _ in 0..KILL_ROUNDS {
            proc::kill(&proc::with_mark(&self.mark()));
        }
    }
}

/// Command arguments, given either as a string with shell quoting or as a list.
pub trait CommandLine {
    fn words(self) -> Vec<String>;
}

impl CommandLine for &str {
    fn words(self) -> Vec<String> {
        shlex::split(self).expect("the quotes are balanced")
    }
}

impl CommandLine for String {
    fn words(self) -> Vec<String> {
        self.as_str().words()
    }
}

impl CommandLine for &[&str] {
    fn words(self) -> Vec<String> {
        self.iter().map(|word| (*word).to_owned()).collect()
    }
}

impl<const N: usize> CommandLine for &[&str; N] {
    fn words(self) -> Vec<String> {
        self.as_slice().words()
    }
}

impl CommandLine for &Vec<&str> {
    fn words(self) -> Vec<String> {
        self.as_slice().words()
    }
}

/// Returns `sh -c SCRIPT`, quoted for use in a command line.
pub fn sh(script: &str) -> String {
    let quoted = shlex::try_quote(script).expect("a script without NUL");
    format!("sh -c {quoted}")
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct RunResult {
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl RunResult {
    /// Checks that the exit code is `code`.
    pub fn ended_with(self, code: i32) -> RunResult {
        assert_eq!(self.code, Some(code), "{self:#?}");
        self
    }

    /// Checks that the command has reported the error with this code, for example `MU0703`.
    pub fn reported(self, code: &str) -> RunResult {
        assert!(self.stderr.contains(&format!("[{code}]")), "{self:#?}");
        self
    }

    /// Parses standard output as one JSON document.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    /// Parses the last line of standard output as JSON, skipping the task numbers that `submit`
    /// prints first.
    pub fn last_json(&self) -> Value {
        let last = self.stdout.lines().last().unwrap_or_default();
        serde_json::from_str(last).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }

    /// Parses each line of standard output as JSON.
    pub fn json_lines(&self) -> Vec<Value> {
        let lines = self.stdout.lines().map(serde_json::from_str);
        lines.collect::<Result<_, _>>().unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }
}

/// Returns whether this is a soak test, which injects faults for minutes instead of seconds.
pub fn is_soak() -> bool {
    env::var_os("MUSTER_SOAK").is_some()
}

/// Builds a command that runs a shell script, with the executable under test in `$MUSTER`.
pub fn script(fixture: &Fixture, text: &str) -> Command {
    let muster = fixture.muster("");
    let mut command = Command::new("sh");
    command.args(["-c", text]).current_dir(fixture.work());
    let variables = muster.get_envs();
    command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    command.env("MUSTER", muster.get_program()).stdin(Stdio::null());
    command
}

/// Runs `command` to completion. Kills it and panics after `limit`.
pub fn run_to_end(mut command: Command, limit: Duration) -> RunResult {
    let description = format!("{command:?}");
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    Running::new(child.expect("the program starts"), description).finish(limit)
}

/// A running command; killed when dropped.
pub struct Running {
    child: Child,
    description: String,
    output_readers: Vec<thread::JoinHandle<String>>,
}

impl Running {
    pub fn start(mut command: Command) -> Running {
        let description = format!("{command:?}");
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Running::new(child.expect("the program starts"), description)
    }

    /// Starts `command` with the stdout and stderr that the caller has configured.
    pub fn start_without_capture(mut command: Command) -> Running {
        let description = format!("{command:?}");
        Running::new(command.spawn().expect("the program starts"), description)
    }

    fn new(mut child: Child, description: String) -> Running {
        let stdout = child.stdout.take().map(spawn_reader);
        let stderr = child.stderr.take().map(spawn_reader);
        Running { child, description, output_readers: stdout.into_iter().chain(stderr).collect() }
    }

    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Waits for the command to exit. Panics after `limit`.
    pub fn finish(mut self, limit: Duration) -> RunResult {
        let status = until(&self.description, limit, || self.child.try_wait().expect("a child"));
        let mut texts =
            self.output_readers.drain(..).map(|stream| stream.join().expect("no panic"));
        RunResult {
            code: status.code(),
            stdout: texts.next().unwrap_or_default(),
            stderr: texts.next().unwrap_or_default(),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls fail only if the child has already been reaped.
        let _killed = self.child.kill();
        let _status = self.child.wait();
    }
}

/// Reads a stream on a thread of its own, so that a full pipe never blocks the program.
fn spawn_reader(mut stream: impl Read + Send + 'static) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // After a read error, return the bytes read so far.
        let _read = stream.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// Returns the path of the program under test. Builds the program unless `MUSTER_BIN` is set.
fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| env::var_os("MUSTER_BIN").map_or_else(build_binary, PathBuf::from))
}

/// Builds the program in the profile of the tests and returns the path that cargo reports.
///
/// `--workspace --examples` makes cargo select the same features as for the test build, so that no
/// dependency is compiled twice.
fn build_binary() -> PathBuf {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let args =
        ["build", "--workspace", "--bin", "muster", "--examples", "--message-format", "json"];
    // Remove cargo's package variables, because a change in them reruns some build scripts and
    // rebuilds dependencies.
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let mut build = Command::new(cargo);
    for (name, _) in env::vars().filter(|(name, _)| is_package_variable(name)) {
        build.env_remove(name);
    }
    let built: Output = build
        .args(args)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo starts");
    assert!(built.status.success(), "the program under test cannot be built");
    let text = String::from_utf8_lossy(&built.stdout).into_owned();
    let messages = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let programs = messages.filter(|message| message["target"]["name"] == "muster");
    let mut paths =
        programs.filter_map(|message| message["executable"].as_str().map(PathBuf::from));
    paths.next_back().expect("cargo names the program it has built")
}

/// How many times to search for and kill leftover processes. The second round catches forks during
/// the first, and the third is a safety margin.
const KILL_ROUNDS: usize = 3;
