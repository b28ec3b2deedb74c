//! Processes that a comparison starts, each stopped by its id when it is dropped.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use super::succeed;
use crate::clock::Stopwatch;

/// A child process that is terminated on drop.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.stdin(Stdio::null()).spawn();
        Ok(Self(
            child.with_context(|| format!("{name} cannot be started"))?,
        ))
    }

    /// Fails if the process has exited.
    pub fn lives(&mut self) -> Result<()> {
        match self.0.try_wait()? {
            Some(status) => bail!("a server ended by itself ({status})"),
            None => Ok(()),
        }
    }

    /// Sends SIGTERM without waiting. `drop` waits for the process to exit.
    pub fn dismiss(&self) {
        // `kill` fails only if the process has already exited.
        let _ = Command::new("sh")
            .args(["-c", "kill -TERM $0", &self.0.id().to_string()])
            .stderr(Stdio::null())
            .status();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !matches!(self.0.try_wait(), Ok(Some(_))) {
            self.dismiss();
        }
        let left = || match self.0.try_wait() {
            Ok(None) => Ok(None),
            Ok(Some(_)) | Err(_) => Ok(Some(())),
        };
        let _ = until("a server leaves", SHUTDOWN_TIMEOUT, left);
        // Both calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A network namespace with a loopback interface only.
///
/// Needed because `makeflow` always listens on all addresses of the host.
pub struct NetworkNamespace(ObservedProcess);

impl NetworkNamespace {
    pub fn new() -> Result<Self> {
        let words = [
            "unshare",
            "--user",
            "--map-root-user",
            "--net",
            "sh",
            "-c",
            "ip link set lo up && echo ready && exec sleep infinity",
        ];
        let mut holder = ObservedProcess::spawn(Command::new("stdbuf").arg("-oL").args(words))?;
        holder
            .after("ready")
            .context("a network of its own cannot be made for it with unshare and ip")?;
        Ok(Self(holder))
    }

    /// Starts the command `words` in the namespace, in `folder`. Its output is line-buffered so
    /// that the caller can wait for a message.
    pub fn start(&self, folder: &Path, words: &[&str]) -> Result<ObservedProcess> {
        let mut command = Command::new("nsenter");
        command
            .args(["--user", "--net", "--preserve-credentials", "--target"])
            .arg(self.0.process.0.id().to_string())
            .args(["stdbuf", "-oL"])
            .args(words)
            .current_dir(folder)
            .env("OMPI_MCA_plm", "isolated");
        ObservedProcess::spawn(&mut command)
    }
}

/// A process whose output is read.
pub struct ObservedProcess {
    process: Process,
    lines: BufReader<ChildStdout>,
}

impl ObservedProcess {
    fn spawn(command: &mut Command) -> Result<Self> {
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = Process::start(command)?;
        let stdout = process.0.stdout.take().context("a child has no output")?;
        Ok(Self {
            process,
            lines: BufReader::new(stdout),
        })
    }

    /// Reads until a line that has `mark` in it, and returns what follows the mark.
    pub fn after(&mut self, mark: &str) -> Result<String> {
        let mut line = String::new();
        while self.lines.read_line(&mut line)? > 0 {
            if let Some((_, rest)) = line.split_once(mark) {
                return Ok(rest.trim().trim_end_matches('.').to_owned());
            }
            line.clear();
        }
        bail!("it ended without saying \"{mark}\"")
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

/// Polls `look` until it returns a value, and fails after `limit`.
pub fn until<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let watch = Stopwatch::start();

    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        ensure!(watch.elapsed() < limit, "{what}: not within {limit:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Writes cached data to the disk, so that a system does not pay for the previous one.
pub fn settle() -> Result<()> {
    succeed(&mut Command::new("sync"))
}

/// How long a process has to exit after SIGTERM before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn spawn_script(script: &str) -> ObservedProcess {
        ObservedProcess::spawn(Command::new("/bin/sh").args(["-c", script])).unwrap()
    }

    #[test]
    fn after_reads_output_up_to_the_marker() {
        let mut server = spawn_script("echo hello; echo listening on port 17.; read forever");
        assert_eq!(server.after("listening on port ").unwrap(), "17");
        assert!(
            server.after("never").is_err(),
            "a server without input ends, and then nothing more is waited for"
        );
    }

    #[test]
    fn dropping_a_process_terminates_it() {
        let mut server = spawn_script("echo begun; exec sleep 1000");
        server.after("begun").unwrap();
        let place = format!("/proc/{}", server.process.0.id());
        assert!(Path::new(&place).exists(), "it runs");
        drop(server);
        assert!(!Path::new(&place).exists(), "it was stopped and waited for");
    }

    #[test]
    fn until_fails_after_its_time_limit() {
        let found = until("a miracle", Duration::ZERO, || Ok(None::<()>));
        assert!(found.is_err());
    }
}
