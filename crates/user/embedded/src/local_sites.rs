//! Starts foremen and workers on this host for a master that runs in this process. A single child
//! process, `muster __local-cluster`, supervises them.

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use muster_proto::sync::Locked as _;

/// Describes the sites to start.
#[derive(Debug)]
pub struct LocalSitesPlan {
    pub workers: LocalWorkers,
    /// The directory for all files of the sites.
    pub dir: PathBuf,
    /// The directory with the federation's keys.
    pub keys: PathBuf,
    /// The master's address.
    pub master: SocketAddr,
}

/// Foremen and workers on this host.
#[derive(Debug)]
pub struct LocalWorkers {
    /// The path of the `muster` executable.
    pub binary: PathBuf,
    /// Number of foremen. Without any, workers connect to the master.
    pub sites: u32,
    /// Number of workers in total.
    pub workers: u32,
    /// Cores of each worker.
    pub cores: u32,
    /// Memory of each worker; by default all that the host has.
    pub memory_bytes: Option<u64>,
}

/// The child process that supervises the sites. It is restarted if it exits.
///
/// The kernel terminates the child when the thread that started it exits, so the child cannot
/// outlive this process. The caller's thread may exit too early, so a dedicated thread starts it.
#[derive(Debug)]
pub struct LocalSites {
    control: Arc<Control>,
    thread: Option<JoinHandle<()>>,
}

/// How to stop the sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Ask the sites to exit.
    Ask,
    /// Kill the sites, because their state is not needed.
    Kill,
}

#[derive(Debug, Default)]
struct Control {
    state: Mutex<ControlState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct ControlState {
    stop_mode: Option<StopMode>,
    /// The child's standard input. Writing a line or closing it tells the child to exit.
    stdin: Option<ChildStdin>,
}

impl LocalSites {
    /// Starts foremen and workers. The workers may still be connecting when this returns.
    ///
    /// # Errors
    /// Fails if the child process does not start. Its log is `sites.log` in its directory.
    pub fn start(plan: LocalSitesPlan) -> io::Result<LocalSites> {
        muster_store::create_private(&plan.dir)?;
        let control = Arc::new(Control::default());
        let thread_control = Arc::clone(&control);
        let (started_sender, started_receiver) = mpsc::sync_channel(1);
        let thread = thread::Builder::new().name("muster-sites".to_owned());
        let thread = thread.spawn(move || supervise(&plan, &thread_control, &started_sender))?;
        // If the first start fails, dropping `sites` stops the thread from trying again.
        let sites = LocalSites { control, thread: Some(thread) };
        let started = started_receiver.recv();
        drop(started_receiver);
        started.map_err(|_| io::ErrorKind::BrokenPipe)??;
        Ok(sites)
    }

    /// Stops the foremen and workers, and waits until they have exited.
    pub fn stop(mut self, stop_mode: StopMode) {
        self.shut_down(stop_mode);
    }

    fn shut_down(&mut self, stop_mode: StopMode) {
        let mut state = self.control.state.locked();
        state.stop_mode.get_or_insert(stop_mode);
        if let Some(mut stdin) = state.stdin.take() {
            let request: &[u8] = match stop_mode {
                StopMode::Ask => b"stop\n",
                StopMode::Kill => b"kill\n",
            };
            // Write a line instead of just closing the pipe, because a process forked by the
            // application may hold a copy of it. The write fails only if the child has already
            // exited.
            stdin.write_all(request).ok();
        }
        drop(state);
        self.control.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic, which the thread has already reported.
            thread.join().ok();
        }
    }
}

impl Drop for LocalSites {
    fn drop(&mut self) {
        self.shut_down(StopMode::Kill);
    }
}

impl Control {
    /// Waits up to `timeout`, and returns whether a stop was requested.
    fn wait_for_stop(&self, timeout: Duration) -> bool {
        let wait_result = self
            .changed
            .wait_timeout_while(self.state.locked(), timeout, |state| state.stop_mode.is_none());
        wait_result.unwrap_or_else(PoisonError::into_inner).0.stop_mode.is_some()
    }
}

/// Restarts the process whenever it exits, until a stop is requested.
fn supervise(
    plan: &LocalSitesPlan,
    control: &Control,
    started_sender: &mpsc::SyncSender<io::Result<()>>,
) {
    loop {
        let child = start_process(plan, control);
        let result = child.as_ref().map(|_| ()).map_err(copy_error);
        // Only the first start has a receiver, so ignore send errors.
        started_sender.send(result).ok();
        match child {
            Ok(mut child) => {
                let ended = child.wait();
                tracing::debug!(?ended, "the process of the sites ended");
            }
            Err(error) => tracing::warn!(%error, "the sites cannot be started"),
        }
        if control.wait_for_stop(RESTART_DELAY) {
            return;
        }
    }
}

/// Starts the process and waits until it reports that it is ready.
fn start_process(plan: &LocalSitesPlan, control: &Control) -> io::Result<Child> {
    let log_path = plan.dir.join("sites.log");
    let log = OpenOptions::new().create(true).append(true).open(&log_path)?;
    let mut command = Command::new(&plan.workers.binary);
    command.arg("__local-cluster");
    for (name, value) in [
        ("parent", plan.master.to_string()),
        ("sites", plan.workers.sites.to_string()),
        ("workers", plan.workers.workers.to_string()),
        ("cores", plan.workers.cores.to_string()),
        ("with-parent", std::process::id().to_string()),
    ] {
        command.arg(format!("--{name}={value}"));
    }
    command.arg("--dir").arg(&plan.dir);
    command.arg("--keys").arg(&plan.keys);
    if let Some(bytes) = plan.workers.memory_bytes {
        command.arg(format!("--memory-bytes={bytes}"));
    }
    // Use a separate process group, so that Ctrl-C reaches only the application, which then stops
    // the sites.
    command.process_group(0);
    // Unblock all signals, because Muster's C library starts its threads with signals blocked and
    // the child would inherit that mask.
    // SAFETY: a zeroed `sigset_t` is the empty set, and the call is safe between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::sigprocmask(libc::SIG_SETMASK, &std::mem::zeroed(), std::ptr::null_mut());
            Ok(())
        })
    };
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(log).spawn()?;
    let mut state = control.state.locked();
    if state.stop_mode.is_none() {
        state.stdin = child.stdin.take();
    }
    drop(state);
    let mut line = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut line)?;
    }
    if line.trim() == "ready" {
        return Ok(child);
    }
    child.wait()?;
    let log_text = fs::read_to_string(&log_path).unwrap_or_default();
    Err(io::Error::other(format!("the sites did not start: {}", log_text.trim())))
}

fn copy_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// Delay before the process is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(200);
