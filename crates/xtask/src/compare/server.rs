//! Helpers for starting, observing and stopping the server processes in a benchmark.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use super::run_quietly;
use crate::clock::Stopwatch;

/// A child process that is terminated on drop.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.stdin(Stdio::null()).spawn();
        Ok(Self(child.with_context(|| format!("{name} cannot be started"))?))
    }

    /// Fails if the process has exited.
    pub fn check_alive(&mut self) -> Result<()> {
        match self.0.try_wait()? {
            Some(status) => bail!("a server ended by itself ({status})"),
            None => Ok(()),
        }
    }

    /// Sends SIGTERM without waiting. `drop` waits for the process to exit.
    pub fn terminate(&self) {
        // Ignore errors, which occur only if the process has already exited.
        let _ = Command::new("sh")
            .args(["-c", "kill -TERM $0", &self.0.id().to_string()])
            .stderr(Stdio::null())
            .status();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !matches!(self.0.try_wait(), Ok(Some(_))) {
            self.terminate();
        }
        let poll_exit = || match self.0.try_wait() {
            Ok(None) => Ok(None),
            Ok(Some(_)) | Err(_) => Ok(Some(())),
        };
        let _ = wait_until("a server leaves", SHUTDOWN_TIMEOUT, poll_exit);
        // Both calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A network namespace with a loopback interface only.
///
/// Servers run inside the namespace because `makeflow` always listens on all of the host's
/// addresses. The field is a sleeping process that keeps the namespace alive.
pub struct NetworkNamespace(ObservedProcess);

impl NetworkNamespace {
    pub fn new() -> Result<Self> {
        let args = [
            "unshare",
            "--user",
            "--map-root-user",
            "--net",
            "sh",
            "-c",
            "ip link set lo up && echo ready && exec sleep infinity",
        ];
        let mut holder = ObservedProcess::spawn(Command::new("stdbuf").arg("-oL").args(args))?;
        holder
            .wait_for_output("ready")
            .context("a network of its own cannot be made for it with unshare and ip")?;
        Ok(Self(holder))
    }

    /// Starts the command `args` in the namespace, in `folder`. Its output is line-buffered so
    /// that the caller can wait for a message.
    pub fn start(&self, folder: &Path, args: &[&str]) -> Result<ObservedProcess> {
        let mut command = Command::new("nsenter");
        command
            .args(["--user", "--net", "--preserve-credentials", "--target"])
            .arg(self.0.process.0.id().to_string())
            .args(["stdbuf", "-oL"])
            .args(args)
            .current_dir(folder)
            // `makeflow` initialises Open MPI. This setting keeps MPI from looking for ssh.
            .env("OMPI_MCA_plm", "isolated");
        ObservedProcess::spawn(&mut command)
    }
}

/// A process whose standard output can be searched for messages.
pub struct ObservedProcess {
    process: Process,
    lines: BufReader<ChildStdout>,
}

impl ObservedProcess {
    fn spawn(command: &mut Command) -> Result<Self> {
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = Process::start(command)?;
        let stdout = process.0.stdout.take().context("a child has no output")?;
        Ok(Self { process, lines: BufReader::new(stdout) })
    }

    /// Waits for an output line that contains `marker`, and returns the rest of that line.
    pub fn wait_for_output(&mut self, marker: &str) -> Result<String> {
        let mut line = String::new();
        while self.lines.read_line(&mut line)? > 0 {
            if let Some((_, rest)) = line.split_once(marker) {
                return Ok(rest.trim().trim_end_matches('.').to_owned());
            }
            line.clear();
        }
        bail!("it ended without saying \"{marker}\"")
    }

    /// Drains the process's output, and checks that the process exits successfully.
    pub fn finish(mut self) -> Result<()> {
        let mut line = Vec::new();
        while self.lines.read_until(b'\n', &mut line)? > 0 {
            line.clear();
        }
        let status = self.process.0.wait()?;
        ensure!(status.success(), "it failed ({status})");
        Ok(())
    }
}

/// Polls `poll` until it returns a value, and fails after `limit`.
pub fn wait_until<T>(
    description: &str,
    limit: Duration,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let stopwatch = Stopwatch::start();

    loop {
        if let Some(value) = poll()? {
            return Ok(value);
        }
        ensure!(stopwatch.elapsed() < limit, "{description}: not within {limit:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Flushes the page cache to disk, so that one system's pending writes do not slow down the next.
pub fn sync_disks() -> Result<()> {
    run_quietly(&mut Command::new("sync"))
}

/// How long a process has to exit after SIGTERM before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn spawn_script(script: &str) -> ObservedProcess {
        ObservedProcess::spawn(Command::new("/bin/sh").args(["-c", script])).unwrap()
    }

    #[test]
    fn wait_for_output_returns_the_text_after_the_marker() {
        // The script exits after its output, because `read` finds an empty standard input.
        let mut server = spawn_script("echo hello; echo listening on port 17.; read forever");
        assert_eq!(server.wait_for_output("listening on port ").unwrap(), "17");
        assert!(
            server.wait_for_output("never").is_err(),
            "waiting for output fails once the server has exited"
        );
    }

    #[test]
    fn dropping_a_process_terminates_it() {
        let mut server = spawn_script("echo begun; exec sleep 1000");
        server.wait_for_output("begun").unwrap();
        let proc_path = format!("/proc/{}", server.process.0.id());
        assert!(Path::new(&proc_path).exists(), "the process is running");
        drop(server);
        assert!(!Path::new(&proc_path).exists(), "the process was stopped and reaped");
    }

    #[test]
    fn wait_until_fails_after_its_time_limit() {
        let result = wait_until("a miracle", Duration::ZERO, || Ok(None::<()>));
        assert!(result.is_err());
    }
}
