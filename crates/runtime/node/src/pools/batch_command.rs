//! Runs batch system commands such as `sbatch` with a cleaned environment, and with a timeout
//! because they may hang.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use muster_pool::systems::{CommandInput, CommandLine};
use muster_proto::text::shell::quote_line;

use crate::host::real_program;
use muster_proto::text::secrets::is_secret;

/// The result of a command that has exited or timed out.
#[derive(Clone, Debug)]
pub struct Ran {
    pub command: String,
    /// The exit status. `None` if the command did not start, was killed or timed out.
    pub code: Option<i32>,
    pub stdout: String,
    /// The standard error, or the reason why the command could not be completed.
    pub stderr: String,
}

impl Ran {
    /// Returns the command's output.
    ///
    /// # Errors
    /// Returns the command's error message if the command failed.
    pub fn result(&self) -> Result<&str, String> {
        if self.code == Some(0) {
            return Ok(&self.stdout);
        }
        let message = [self.stderr.trim(), self.stdout.trim()].join("\n");
        match (message.trim(), self.code) {
            ("", Some(code)) => Err(format!("{} ended with exit code {code}", self.command)),
            ("", None) => Err(format!("{} was killed", self.command)),
            (message, _) => Err(message.to_owned()),
        }
    }
}

/// Runs a command with the given environment variables, and gives up after `TIMEOUT`.
pub fn run_command(line: &CommandLine, environment: &BTreeMap<String, String>) -> Ran {
    let command = quote_line(&line.words);
    match try_run(line, environment) {
        Ok((code, stdout, stderr)) => Ran { command, code, stdout, stderr },
        Err(error) => {
            let program = line.words.first().map_or("", String::as_str);
            Ran {
                stderr: format!("{program}: {error}"),
                command,
                code: None,
                stdout: String::new(),
            }
        }
    }
}

/// Returns whether a variable gives access to an object store. Jobs must not inherit it.
fn is_storage_credential(name: &str, value: &str) -> bool {
    // The prefixes of the variables that rclone's `env_auth` option reads.
    const PREFIXES: &str = "AWS_ AZURE_ GOOGLE_APPLICATION_ OS_ ST_ OCI_ B2_ QS_";
    PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)) && is_secret(name, value)
}

/// Returns the command's exit status, standard output and standard error.
fn try_run(
    line: &CommandLine,
    environment: &BTreeMap<String, String>,
) -> io::Result<(Option<i32>, String, String)> {
    let (program, args) = line.words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let input = match &line.input {
        CommandInput::Nothing => Stdio::null(),
        CommandInput::Text(text) => {
            let mut file = tempfile::tempfile()?;
            file.write_all(text.as_bytes())?;
            file.rewind()?;
            file.into()
        }
        // Pass Muster's own executable as the command's input, which copies it to a pool's host.
        CommandInput::Program => File::open("/proc/self/exe")?.into(),
    };
    // Use files instead of pipes, which a leftover child process could keep open.
    let mut stdout = tempfile::tempfile()?;
    let mut stderr = tempfile::tempfile()?;
    let program = real_program(program, environment.get("PATH").map(String::as_str))?;
    let mut command = Command::new(program);
    for (name, value) in std::env::vars_os() {
        if is_storage_credential(&name.to_string_lossy(), &value.to_string_lossy()) {
            command.env_remove(name);
        }
    }
    // Apply `environment` after removing the inherited credentials, because it may set the same
    // variables: an EC2 pool passes its own credentials this way.
    command.args(args).envs(environment);
    let names = std::env::vars_os().map(|(name, _)| name).chain(environment.keys().map(Into::into));
    for name in names.filter(|name| {
        REMOVED_PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    }) {
        command.env_remove(name);
    }
    for name in REMOVED_VARIABLES {
        command.env_remove(name);
    }
    super::job_variables::remove_job_variables(&mut command, line, environment);
    let mut child =
        command.stdin(input).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
    let mut waited = Duration::ZERO;
    let code = loop {
        if let Some(status) = child.try_wait()? {
            break status.code();
        }
        if waited >= TIMEOUT {
            child.kill()?;
            child.wait()?;
            let seconds = TIMEOUT.as_secs();
            return Err(io::Error::other(format!("the command timed out after {seconds} s")));
        }
        thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    };
    Ok((code, read_output(&mut stdout)?, read_output(&mut stderr)?))
}

fn read_output(file: &mut File) -> io::Result<String> {
    if file.metadata()?.len() > OUTPUT_BYTES_MAX {
        // Fail instead of truncating, because jobs missing from a truncated listing would look
        // finished.
        return Err(io::Error::other(format!(
            "the command printed more than {} MiB",
            OUTPUT_BYTES_MAX >> 20
        )));
    }
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Prefixes of variables to remove. The Slurm variables change which jobs a command lists or
/// cancels. The rclone variables may hold site credentials, which jobs must not inherit.
const REMOVED_PREFIXES: [&str; 4] = ["RCLONE_", "SQUEUE_", "SCANCEL_", "SINFO_"];
/// Variables to remove because they would make `sbatch` submit a job array, or wait until the job
/// ends.
const REMOVED_VARIABLES: [&str; 2] = ["SBATCH_ARRAY_INX", "SBATCH_WAIT"];
/// Time limit for one command. It is generous because large clusters' schedulers can be slow.
const TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum size of a command's output, enough for 20,000 jobs at 6 kB each.
const OUTPUT_BYTES_MAX: u64 = 128 << 20;
