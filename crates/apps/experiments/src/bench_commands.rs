//! Runs `muster` commands for a benchmark, with separate keys and state.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use muster_host::clock::Clock;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

/// Builds `muster` commands that run with a private home directory and working directory.
pub struct BenchCommands {
    program: PathBuf,
    home: PathBuf,
    work: PathBuf,
}

/// A daemon process. Dropping it sends `SIGTERM` and waits for the process to exit.
pub struct BenchDaemon(Child);

impl BenchCommands {
    /// Creates the directories below `dir`.
    pub fn new(dir: &Path) -> io::Result<BenchCommands> {
        let [home, work] = ["home", "work"].map(|name| dir.join(name));
        [&home, &work].into_iter().try_for_each(fs::create_dir)?;
        let program = std::env::current_exe()?;
        Ok(BenchCommands { program, home, work })
    }

    /// Returns the working directory of the commands.
    pub fn work(&self) -> &Path {
        &self.work
    }

    /// Builds a `muster` command by splitting `arguments` at whitespace.
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments.split_whitespace()).current_dir(&self.work);
        command.env_clear().env("HOME", &self.home);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.stdin(Stdio::null());
        command
    }

    /// Starts a daemon.
    pub fn start(&self, arguments: &str) -> io::Result<BenchDaemon> {
        let mut command = self.command(arguments);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: the closure makes one system call. A daemon must not outlive a killed benchmark.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        command.spawn().map(BenchDaemon)
    }

    /// Starts a master on the loopback interface, and returns it with its address.
    pub fn start_master(&self) -> io::Result<(BenchDaemon, String)> {
        let (master, address) =
            self.listen("master --project bench", ([127, 0, 0, 1], 0).into())?;
        Ok((master, address.to_string()))
    }

    /// Starts a daemon on `address`, whose port may be 0, and waits until it is listening.
    pub fn listen(
        &self,
        arguments: &str,
        address: SocketAddr,
    ) -> io::Result<(BenchDaemon, SocketAddr)> {
        fs::remove_file(self.work.join("port")).ok();
        let daemon = self.start(&format!("{arguments} --listen {address} --port-file port"))?;
        for _ in 0..START_POLLS_MAX {
            let text = fs::read_to_string(self.work.join("port")).unwrap_or_default();
            if let Ok(port) = text.trim().parse::<u16>() {
                return Ok((daemon, SocketAddr::new(address.ip(), port)));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(io::Error::other("a daemon of the benchmark has not started"))
    }
}

impl BenchDaemon {
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Kills the daemon with `SIGKILL`, to simulate a crash.
    pub fn kill(&mut self) {
        // Ignore errors, because both calls fail only if the process was already reaped.
        self.0.kill().ok();
        self.0.wait().ok();
    }

    pub fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for BenchDaemon {
    fn drop(&mut self) {
        if !self.has_ended() {
            kill_process(Pid::from_child(&self.0), Signal::TERM).ok();
            self.0.wait().ok();
        }
    }
}

/// Runs a command with standard output discarded, and returns the elapsed seconds.
pub fn timed(command: &mut Command) -> io::Result<f64> {
    let clock = Clock::start();
    let start = clock.now();
    let status = command.stdout(Stdio::null()).status()?;
    if !status.success() {
        return Err(io::Error::other(format!(
            "a command of the benchmark has ended with {status}"
        )));
    }
    Ok(clock.now().since(start).as_secs_f64())
}

/// Maximum number of polls, 10 ms apart, for a new daemon's port file.
const START_POLLS_MAX: u32 = 3_000;
