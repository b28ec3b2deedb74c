//! Simulated hosts on one computer, each with its own home directory and optionally its own user
//! and clock.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::fixture::{CommandLine, Fixture, RunResult, run_to_end};
use crate::wait::{SOON, sleep_for, until, until_true};

/// The simulated hosts in one test.
pub struct Hosts {
    fixture: Fixture,
    program: PathBuf,
    /// Path to libfaketime, if the test controls the clock.
    clock_library: Option<PathBuf>,
}

/// A user on a host.
#[derive(Clone)]
pub struct Host<'a> {
    hosts: &'a Hosts,
    /// The home directory, in which commands run.
    pub home: PathBuf,
    uid: Option<u32>,
    /// The value of `MUSTER_CATALOG`, if it is set.
    pub catalog: Option<String>,
}

/// A daemon on a host. It is killed when dropped.
pub struct Process<'a> {
    host: Host<'a>,
    name: String,
    line: String,
    child: Option<Child>,
    /// The daemon's listening address.
    pub address: String,
}

impl Hosts {
    /// Creates hosts that use the real clock.
    pub fn new() -> Hosts {
        Hosts {
            fixture: Fixture::new(),
            program: Fixture::binary().to_owned(),
            clock_library: None,
        }
    }

    /// Creates hosts whose date the test controls. Skips the test if libfaketime is missing.
    pub fn with_clock_or_skip() -> Option<Hosts> {
        let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = dirs.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
        let clock_library = libraries.find(|path| path.exists());
        if clock_library.is_none() {
            muster_testkit::skip("", "libfaketime is not installed");
            return None;
        }
        let hosts = Hosts { clock_library, ..Hosts::new() };
        hosts.write_day(0);
        Some(hosts)
    }

    /// Lets other users enter the directory and run the program.
    pub fn open_to_other_users(&mut self) {
        fs::set_permissions(self.fixture.path(""), fs::Permissions::from_mode(0o755)).unwrap();
        self.program = self.fixture.path("muster");
        fs::copy(Fixture::binary(), &self.program).unwrap();
    }

    /// Sets all clocks `day` days ahead of real time, and waits until running processes see the new
    /// date.
    pub fn set_day(&self, day: u64) {
        self.write_day(day);
        sleep_for(CLOCK_CACHE_TIME);
    }

    fn write_day(&self, day: u64) {
        let temporary = self.fixture.path("clock.new");
        fs::write(&temporary, format!("+{day}d\n")).unwrap();
        fs::rename(temporary, self.fixture.path("clock")).unwrap();
    }

    /// Returns a host whose commands run as the current user.
    pub fn host(&self, name: &str) -> Host<'_> {
        self.host_of(name, None)
    }

    /// Returns the host that holds the authority key, and starts a catalog replica on it.
    pub fn owner_with_catalog(&self) -> (Host<'_>, Process<'_>) {
        let mut owner = self.host("owner");
        let replica = owner.start("catalog", "catalog start");
        owner.catalog = Some(replica.address.clone());
        (owner, replica)
    }

    /// Returns a host whose commands run as `uid`, if given. Switching the user requires root.
    pub fn host_of(&self, name: &str, uid: Option<u32>) -> Host<'_> {
        let home = self.fixture.path(name);
        fs::create_dir_all(home.join("tmp")).unwrap();
        fs::set_permissions(&home, fs::Permissions::from_mode(0o700)).unwrap();
        for dir in [&home, &home.join("tmp")] {
            chown(dir, uid, uid).unwrap();
        }
        Host { hosts: self, home, uid, catalog: None }
    }
}

impl<'a> Host<'a> {
    /// Returns a command that runs `muster` on this host.
    pub fn muster(&self, line: impl CommandLine) -> Command {
        let mut command = Command::new(&self.hosts.program);
        command
            .args(line.words())
            .current_dir(&self.home)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", &self.home)
            .env("TMPDIR", self.home.join("tmp"))
            .envs(self.catalog.iter().map(|address| ("MUSTER_CATALOG", address)))
            .stdin(Stdio::null());
        if let Some(library) = &self.hosts.clock_library {
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME_TIMESTAMP_FILE", self.hosts.fixture.path("clock"))
                .envs(
                    ["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"]
                        .map(|name| (name, "1")),
                );
        }
        if let Some(uid) = self.uid {
            command.uid(uid).gid(uid);
        }
        command
    }

    /// Runs `muster` to completion.
    pub fn run(&self, line: impl CommandLine) -> RunResult {
        run_to_end(self.muster(line), SOON)
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn output(&self, line: impl CommandLine) -> String {
        self.run(line).ended_with(0).stdout
    }

    /// Returns the status of a project, if its master answers.
    pub fn status(&self, project: &str) -> Option<Value> {
        let result = self.run(format!("status --project {project} --json"));
        (result.code == Some(0)).then(|| result.json())
    }

    /// Writes a file into the home directory.
    pub fn write(&self, name: &str, contents: &str) {
        let path = self.home.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }

    /// Invites the host `other` with `muster key invite OPTIONS`, and runs `muster join` there.
    /// Returns the output of `muster join`.
    pub fn invite(&self, other: &Host<'_>, options: &str) -> String {
        other.write("token", &self.output(format!("key invite {options}")));
        other.output("join --token-file token")
    }

    /// Starts a project's master, and waits until it is registered in the catalog.
    pub fn start_registered(&self, project: &str) -> Process<'a> {
        let master = self.start(project, format!("master --project {project}"));
        until_true("the project is registered", SOON, || {
            self.run("projects").stdout.contains(project)
        });
        master
    }

    /// Returns the state directory of a project's master.
    pub fn master_dir(&self, project: &str) -> PathBuf {
        self.home.join(".local/state/muster/masters").join(project)
    }

    /// Starts a daemon, and waits until it listens.
    pub fn start(&self, name: &str, line: impl Into<String>) -> Process<'a> {
        let mut process = Process {
            host: self.clone(),
            name: name.to_owned(),
            line: line.into(),
            child: None,
            address: muster_testkit::reserve_address(),
        };
        process.start();
        process
    }
}

impl Process<'_> {
    /// Starts the daemon with its existing state and address, and waits until it listens.
    pub fn start(&mut self) {
        let port_file = self.host.home.join(format!("{}.port", self.name));
        fs::remove_file(&port_file).ok();
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let mut command = self.host.muster(&*self.line);
        command.args(["--listen", &self.address, "--port-file"]).arg(&port_file);
        let child = self.child.insert(command.stderr(log.unwrap()).spawn().unwrap());
        let port: u16 = until(&format!("{} is ready", self.name), SOON, || {
            assert_eq!(child.try_wait().unwrap(), None, "{} has ended", self.name);
            fs::read_to_string(&port_file).ok()?.trim().parse().ok()
        });
        self.address = format!("127.0.0.1:{port}");
    }

    /// Stops the daemon with SIGTERM, and checks that it exits successfully.
    pub fn stop(&mut self) {
        let child = self.child.as_mut().expect("the daemon was started");
        kill_process(Pid::from_child(child), Signal::TERM).unwrap();
        let status = until(&format!("{} leaves", self.name), SOON, || child.try_wait().unwrap());
        assert!(status.success(), "{}: {status}", self.name);
        self.child = None;
    }

    /// Kills the daemon with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("the daemon was started")), signal)
            .unwrap();
    }

    /// Waits for the daemon to exit with status 1, and returns its log.
    pub fn wait_for_failure(&mut self) -> String {
        let child = self.child.as_mut().expect("the daemon was started");
        let status = until(&format!("{} ends", self.name), SOON, || child.try_wait().unwrap());
        assert_eq!(status.code(), Some(1), "{}", self.name);
        self.child = None;
        self.log()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    pub fn restart_with_catalog(&mut self, catalog: &str) {
        self.stop();
        self.host.catalog = Some(catalog.to_owned());
        self.start();
    }

    fn log_path(&self) -> PathBuf {
        self.host.home.join(format!("{}.log", self.name))
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            println!("--- the log of {}\n{last}", self.log_path().display());
        }
    }
}

/// libfaketime caches the date for the rest of the current second and all of the next.
const CLOCK_CACHE_TIME: Duration = Duration::from_millis(2_100);
const LOG_LINES_SHOWN: usize = 25;
