//! A master, foreman, worker or catalog replica, which a test starts, kills and restarts with the
//! same state.

use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use muster_testkit::reserve_port;
use rustix::process::{Pid, Signal, kill_process};

use crate::fixture::{CommandLine, Fixture};
use crate::wait::{SOON, sleep_for, until};

/// A daemon process with its own state directory. It is killed on drop.
pub struct Daemon<'a> {
    fixture: &'a Fixture,
    name: String,
    args: Vec<String>,
    environment: Vec<(String, String)>,
    listens: bool,
    /// Whether `args` already includes `--state-dir`.
    has_state_dir_option: bool,
    /// The IP address to listen on.
    host: String,
    /// A command prefix, such as `ip netns exec NAME`.
    prefix: Vec<String>,
    child: Option<Child>,
}

impl<'a> Daemon<'a> {
    /// Starts a master of `project` and waits until it can be reached.
    pub fn master(fixture: &'a Fixture, project: &str) -> Daemon<'a> {
        Daemon::master_with(fixture, project, &[])
    }

    /// Starts a master with additional environment variables.
    pub fn master_with(
        fixture: &'a Fixture,
        project: &str,
        environment: &[(&str, &str)],
    ) -> Daemon<'a> {
        let line = format!("master --project {project}");
        let mut daemon = Daemon::new(fixture, &format!("master-{project}"), line);
        daemon.listens = true;
        daemon.start_with(environment)
    }

    /// Starts a foreman for `site` that connects to `parents`, and waits until it is ready.
    pub fn foreman(fixture: &'a Fixture, site: &str, parents: &[String]) -> Daemon<'a> {
        let parents = parents.join(",");
        let line = format!("foreman --site {site} --name {site} --parent {parents}");
        Daemon::listening(fixture, &format!("foreman-{site}"), line)
    }

    /// Starts a worker with `cores` cores that connects to `parent`.
    pub fn worker(fixture: &'a Fixture, name: &str, parent: &str, cores: u32) -> Daemon<'a> {
        Daemon::worker_with(fixture, name, parent, cores, &[])
    }

    /// Starts a worker with additional environment variables.
    pub fn worker_with(
        fixture: &'a Fixture,
        name: &str,
        parent: &str,
        cores: u32,
        environment: &[(&str, &str)],
    ) -> Daemon<'a> {
        let line = format!("worker {parent} --name {name} --cores {cores}");
        Daemon::new(fixture, &format!("worker-{name}"), line).start_with(environment)
    }

    fn start_with(mut self, environment: &[(&str, &str)]) -> Daemon<'a> {
        self.environment = environment
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        self.start();
        self
    }

    /// Starts a catalog replica that joins the replicas at `join`, or founds a catalog if `join` is
    /// empty.
    pub fn catalog(fixture: &'a Fixture, name: &str, join: &[String]) -> Daemon<'a> {
        Daemon::catalog_at(fixture, name, join, "127.0.0.1".to_owned(), Vec::new())
    }

    /// Starts a catalog replica that listens on `host`, with the command prefix `prefix`.
    pub fn catalog_at(
        fixture: &'a Fixture,
        name: &str,
        join: &[String],
        host: String,
        prefix: Vec<String>,
    ) -> Daemon<'a> {
        let mut line = format!("catalog start --name {name}");
        if !join.is_empty() {
            line += &format!(" --join {}", join.join(","));
        }
        let mut daemon = Daemon::new(fixture, &format!("catalog-{name}"), line);
        (daemon.host, daemon.prefix, daemon.listens) = (host, prefix, true);
        daemon.start();
        daemon
    }

    /// Starts a daemon that does not announce a port, such as a worker. Does not wait for it.
    pub fn mute(fixture: &'a Fixture, name: &str, line: impl CommandLine) -> Daemon<'a> {
        let mut daemon = Daemon::new(fixture, name, line);
        daemon.start();
        daemon
    }

    /// Starts a process whose command line already includes `--state-dir`.
    pub fn spawn_with_state(
        fixture: &'a Fixture,
        name: &str,
        line: impl CommandLine,
    ) -> Daemon<'a> {
        let mut daemon = Daemon::new(fixture, name, line);
        daemon.has_state_dir_option = true;
        daemon.start();
        daemon
    }

    /// Like `mute`, but runs the daemon under the command prefix `prefix`.
    pub fn spawn_with_prefix(
        fixture: &'a Fixture,
        name: &str,
        line: impl CommandLine,
        prefix: Vec<String>,
    ) -> Daemon<'a> {
        let mut daemon = Daemon::new(fixture, name, line);
        daemon.prefix = prefix;
        daemon.start();
        daemon
    }

    /// Starts a process that listens, and waits until it can be reached.
    pub fn listening(fixture: &'a Fixture, name: &str, line: impl CommandLine) -> Daemon<'a> {
        let mut daemon = Daemon::new(fixture, name, line);
        daemon.listens = true;
        daemon.start();
        daemon
    }

    /// Prepares a daemon without starting it.
    pub fn new(fixture: &'a Fixture, name: &str, line: impl CommandLine) -> Daemon<'a> {
        Daemon {
            fixture,
            name: name.to_owned(),
            args: line.words(),
            environment: Vec::new(),
            listens: false,
            has_state_dir_option: false,
            host: "127.0.0.1".to_owned(),
            prefix: Vec::new(),
            child: None,
        }
    }

    /// Starts the daemon with its existing state. Waits until a listening daemon is ready.
    pub fn start(&mut self) {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        let mut command = self.fixture.muster_within(&self.prefix, &args);
        if !self.has_state_dir_option {
            command.arg("--state-dir").arg(self.state_dir());
        }
        for (name, value) in &self.environment {
            command.env(name, value);
        }
        if self.listens {
            // Remove the stale port file that a killed process leaves behind.
            let _removed = fs::remove_file(self.port_file());
            // On a restart, pass port 0, which makes the daemon reuse its previous port.
            let has_port = self.state_dir().join("port").exists();
            let port = if has_port { 0 } else { reserve_port() };
            command
                .args(["--listen", &format!("{}:{port}", self.host)])
                .arg("--port-file")
                .arg(self.port_file());
        }
        let log =
            OpenOptions::new().create(true).append(true).open(self.log_path()).expect("a log");
        command.stderr(log);
        self.child = Some(command.spawn().expect("the program starts"));
        if self.listens {
            self.address();
        }
    }

    /// Waits until the daemon is ready, and returns its address.
    pub fn address(&mut self) -> String {
        let file = self.port_file();
        let port = until(&format!("{} is ready", self.name), SOON, || {
            let ended = self.child.as_mut().and_then(|child| child.try_wait().expect("a child"));
            assert!(ended.is_none(), "{} ended ({ended:?}): {}", self.name, self.log());
            fs::read_to_string(&file).ok()?.trim().parse::<u16>().ok()
        });
        format!("{}:{port}", self.host)
    }

    /// Sends SIGKILL, and waits for the daemon to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both calls fail only if the child has already been reaped.
            let _killed = child.kill();
            let _status = child.wait();
        }
    }

    /// Kills the daemon with SIGKILL, and restarts it.
    pub fn kill_and_start(&mut self) {
        self.kill();
        self.start();
    }

    /// Suspends the daemon for `time`.
    pub fn pause(&self, time: Duration) {
        self.signal(Signal::STOP);
        sleep_for(time);
        self.signal(Signal::CONT);
    }

    /// Stops the daemon with SIGTERM, and returns its exit status.
    pub fn stop(&mut self) -> ExitStatus {
        self.stop_with(Signal::TERM)
    }

    /// Stops the daemon with `signal`, and returns its exit status.
    pub fn stop_with(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        let mut child = self.child.take().expect("the daemon was started");
        until(&format!("{} leaves", self.name), SOON, || child.try_wait().expect("a child"))
    }

    pub fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the daemon was started");
        kill_process(Pid::from_child(child), signal).expect("the daemon can be signalled");
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the daemon was started").id()
    }

    pub fn state_dir(&self) -> PathBuf {
        self.fixture.path(&self.name)
    }

    /// Returns the file that contains the daemon's port while it is listening.
    pub fn port_file(&self) -> PathBuf {
        self.fixture.path(&format!("{}.port", self.name))
    }

    /// Returns the daemon's log, including the output from before restarts.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_path(&self) -> PathBuf {
        self.fixture.path(&format!("{}.log", self.name))
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!("--- the log of {}\n{}", self.name, self.log());
        }
    }
}
