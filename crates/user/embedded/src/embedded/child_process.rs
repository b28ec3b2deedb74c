//! Supervises a daemon that runs as a child of this process: starts it, restarts it whenever it
//! exits, and stops it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_proto::Span;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::EmbeddedError;

/// Everything needed to start or restart a child process.
#[derive(Debug)]
pub struct ProcessSpec {
    name: String,
    args: Vec<String>,
    dir: PathBuf,
    /// The directory with the federation's keys.
    keys: PathBuf,
    /// The listening port; 0 until the child has chosen one, and `None` if it does not listen.
    port: Option<u16>,
    /// The listening address.
    ip: IpAddr,
}

impl ProcessSpec {
    /// Describes a child called `name` that is started with `args` and keeps its files in `dir`.
    pub fn new(dir: &Path, name: &str, args: Vec<String>) -> ProcessSpec {
        ProcessSpec {
            name: name.to_owned(),
            args,
            dir: dir.to_owned(),
            keys: dir.join("keys"),
            port: None,
            ip: Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// Uses the key directory `keys` instead of `dir/keys`.
    pub(super) fn with_keys(mut self, keys: &Path) -> ProcessSpec {
        self.keys = keys.to_owned();
        self
    }

    /// Makes the child listen on a free port, which it keeps across restarts.
    pub fn with_listener(mut self) -> ProcessSpec {
        self.port = Some(0);
        self
    }

    /// Makes the child listen on `ip` instead of loopback.
    pub(super) fn with_ip(mut self, ip: IpAddr) -> ProcessSpec {
        self.ip = ip;
        self
    }

    fn port_file(&self) -> PathBuf {
        self.dir.join(format!("{}.port", self.name))
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }

    fn spawn(&self) -> io::Result<Process> {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(&self.args)
            .arg(format!("--with-parent={}", std::process::id()))
            .arg("--state-dir")
            .arg(self.dir.join(&self.name))
            .arg("--keys")
            .arg(&self.keys)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Use a separate process group, so that Ctrl-C reaches only the parent, which then
            // stops the children.
            .process_group(0);
        if let Some(port) = self.port {
            let port_file = self.port_file();
            // Remove any stale port file that a killed child left behind.
            match fs::remove_file(&port_file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
            command
                .arg("--listen")
                .arg(SocketAddr::new(self.ip, port).to_string())
                .arg("--port-file")
                .arg(port_file);
        }
        Process::start(&mut command)
    }

    fn start_process(&self) -> Result<Process, EmbeddedError> {
        self.spawn().map_err(|source| EmbeddedError::Spawn { name: self.name.clone(), source })
    }

    fn not_ready_error(&self) -> EmbeddedError {
        let log = self.log_path();
        let log_end = read_log_end(&log).unwrap_or_default();
        EmbeddedError::NotReady { name: self.name.clone(), log, log_end }
    }
}

/// A daemon that runs as a child of this process. Dropping this value kills it.
#[derive(Debug)]
pub struct ChildProcess {
    spec: ProcessSpec,
    process: Process,
    /// Kills the child when notified.
    kill_signal: Arc<Notify>,
}

impl ChildProcess {
    /// Starts the child.
    ///
    /// # Errors
    /// Fails if the process cannot be created.
    pub fn start(spec: ProcessSpec) -> Result<ChildProcess, EmbeddedError> {
        let process = spec.start_process()?;
        Ok(ChildProcess { spec, process, kill_signal: Arc::default() })
    }

    /// Returns a handle for simulating a crash. Notifying it kills the child, which is then
    /// restarted as usual.
    pub(super) fn kill_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.kill_signal)
    }

    /// Kills the child, as a crash would.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Starts the child again, with its state and its port.
    ///
    /// # Errors
    /// Fails if the process cannot be created.
    pub fn restart(&mut self) -> Result<(), EmbeddedError> {
        self.process.kill();
        self.process = self.spec.start_process()?;
        Ok(())
    }

    /// Asks the child to exit, and kills it if it is still running after ten seconds.
    pub async fn stop(&mut self) {
        self.process.terminate().await;
    }

    /// Waits until the child listens, and returns its address on the loopback interface.
    ///
    /// # Errors
    /// Fails if the child exits or does not become ready in time.
    pub async fn address(&mut self) -> Result<SocketAddr, EmbeddedError> {
        let clock = Clock::start();
        let deadline = clock.now() + START_TIMEOUT;
        let file = self.spec.port_file();
        loop {
            let text = fs::read_to_string(&file).unwrap_or_default();
            if let Ok(port) = text.trim_end().parse() {
                self.spec.port = Some(port);
                return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
            }
            let has_exited = timeout(PORT_FILE_POLL, self.process.wait_for_exit()).await.is_ok();
            if has_exited || clock.now() > deadline {
                return Err(self.spec.not_ready_error());
            }
        }
    }

    /// Restarts the child whenever it ends, until `stop` is true. Then asks it to exit, and kills
    /// it if it does not.
    pub(super) async fn supervise(self, mut stop: watch::Receiver<bool>) {
        let ChildProcess { spec, mut process, kill_signal } = self;
        let clock = Clock::start();
        let mut delay = RESTART_DELAY_MIN;
        loop {
            let started = clock.now();
            tokio::select! {
                () = wait_for_stop(&mut stop) => return process.terminate().await,
                () = process.wait_for_exit() => {}
                () = kill_signal.notified() => process.kill(),
            }
            if clock.now().since(started) > STABLE_AFTER {
                delay = RESTART_DELAY_MIN;
            }
            // A daemon exits with 0 on SIGTERM, which a batch system may send to every process.
            if !process.child.try_wait().is_ok_and(|status| status.is_some_and(|s| s.success())) {
                let log_end = read_log_end(&spec.log_path()).unwrap_or_default();
                let last_message = log_end.lines().last();
                tracing::warn!(child = %spec.name, last_message, "a process of the federation ended; restarting it");
            }
            loop {
                tokio::select! {
                    () = wait_for_stop(&mut stop) => return,
                    () = sleep(delay) => {}
                }
                delay = (delay * 2).min(RESTART_DELAY_MAX);
                match spec.spawn() {
                    Ok(restarted) => {
                        process = restarted;
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "a process of the federation cannot be restarted yet")
                    }
                }
            }
        }
    }
}

/// Waits until `stop` is true or its sender is gone.
async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    let _result = stop.wait_for(|stop| *stop).await.is_ok();
}

/// A child process that is killed on drop.
#[derive(Debug)]
struct Process {
    child: std::process::Child,
    /// Receives SIGCHLD whenever any child process exits.
    sigchld: SignalStream,
}

impl Process {
    fn start(command: &mut Command) -> io::Result<Process> {
        // Register for the signal before spawning, so that an early exit is not missed.
        let sigchld = signal(SignalKind::child())?;
        let child = command.spawn()?;
        Ok(Process { child, sigchld })
    }

    /// Waits until the process has ended. Cancel safe.
    async fn wait_for_exit(&mut self) {
        // Stop on an error too, which means that the process has already been reaped.
        while let Ok(None) = self.child.try_wait() {
            self.sigchld.recv().await;
        }
    }

    /// Kills the process and waits for it.
    fn kill(&mut self) {
        // Ignore errors: both calls fail only if the process has already been reaped.
        let _killed = self.child.kill();
        let _status = self.child.wait();
    }

    /// Sends SIGTERM, and kills the process if it outlives `STOP_TIMEOUT`.
    async fn terminate(&mut self) {
        // The id of a process that has been reaped may belong to another process by now.
        if !matches!(self.child.try_wait(), Ok(None)) {
            return;
        }
        // Ignore errors: this fails only if the process has already exited.
        let _result = kill_process(Pid::from_child(&self.child), Signal::TERM);
        if timeout(STOP_TIMEOUT, self.wait_for_exit()).await.is_err() {
            tracing::warn!(
                pid = self.child.id(),
                "a process of the federation did not exit; killing it"
            );
            self.kill();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Reads the end of a log, for an error message.
fn read_log_end(log: &Path) -> io::Result<String> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_END_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// How long a child may take to start. It normally takes milliseconds, or seconds on a loaded
/// machine.
const START_TIMEOUT: Span = Span::secs(20);
/// The polling interval for the port file. A start takes a few intervals.
const PORT_FILE_POLL: Duration = Duration::from_millis(2);
/// How long a child may take to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial delay before restarting a child.
pub(super) const RESTART_DELAY_MIN: Duration = Duration::from_millis(50);
/// Maximum delay before restarting a child that keeps exiting.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);
/// The uptime after which the restart delay is reset.
const STABLE_AFTER: Span = Span::secs(10);
const LOG_END_BYTES: u64 = 2_000;
