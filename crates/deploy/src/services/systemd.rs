//! Services as user units of systemd.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs};

use muster_frontend::FileError;
use muster_frontend::records::dirs::NoHome;
use muster_proto::diagnostic::CommandError;

use super::definition::{ServiceDefinition, this_host};

/// Whether this user has a systemd here.
pub fn is_available() -> bool {
    let mut command = systemctl(&["show-environment"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Writes the unit of a service.
pub fn enable(definition: &ServiceDefinition) -> Result<(), CommandError> {
    let path = unit_path(definition)?;
    let parent = path.parent().unwrap_or(&path);
    let written = fs::create_dir_all(parent).and_then(|()| fs::write(&path, unit(definition)));
    written.map_err(|source| FileError::new(&path, source))?;
    run(&["daemon-reload"])?;
    run(&["enable", "--quiet", definition.name()])
}

/// Starts a service, or starts it again.
pub fn restart(definition: &ServiceDefinition) -> Result<(), CommandError> {
    run(&["restart", definition.name()])
}

/// Stops a service and removes its unit, if there is one.
pub fn remove(definition: &ServiceDefinition) -> Result<(), CommandError> {
    let path = unit_path(definition)?;
    if !path.exists() {
        return Ok(());
    }
    run(&["disable", "--quiet", "--now", definition.name()])?;
    fs::remove_file(&path).map_err(|source| FileError::new(&path, source))?;
    run(&["daemon-reload"])
}

/// Returns whether services keep running after the user logs out. Assumes so if unknown.
pub fn outlives_logout() -> bool {
    let output = loginctl(&["show-user", "--property=Linger", "--value"]).output();
    output.map_or(true, |output| output.stdout.trim_ascii() != b"no")
}

/// Asks the host to keep this user's services after a logout. Returns whether it does now.
pub fn enable_linger() -> bool {
    loginctl(&["--no-ask-password", "enable-linger"])
        .output()
        .is_ok()
        && outlives_logout()
}

fn loginctl(words: &[&str]) -> Command {
    let mut command = Command::new("loginctl");
    command
        .args(words)
        .arg(rustix::process::geteuid().as_raw().to_string());
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

/// Returns the unit file. It names the host, because all hosts that share the home directory read
/// it. The workers of a local pool outlive the foreman, and the OOM kill of a task does not stop
/// the service.
fn unit(definition: &ServiceDefinition) -> String {
    // systemd replaces `%` and `$`, and reads backslashes as C does.
    let quote = |word: String| {
        format!(
            "\"{}\"",
            word.replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('%', "%%")
                .replace('$', "$$")
        )
    };
    let words = [definition.program().to_string_lossy().into_owned()]
        .into_iter()
        .chain(definition.start_words());
    let (name, host, command) = (
        definition.name(),
        this_host(),
        Vec::from_iter(words.map(quote)).join(" "),
    );
    format!(
        "[Unit]\nDescription={name}\nConditionHost={host}\n\n\
         [Service]\nExecStart={command}\nRestart=always\nRestartSec=5\nKillMode=process\nOOMPolicy=continue\n\n\
         [Install]\nWantedBy=default.target\n"
    )
}

fn unit_path(definition: &ServiceDefinition) -> Result<PathBuf, CommandError> {
    let config = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let config = config.filter(|path| path.is_absolute());
    let home = || env::var_os("HOME").map(|home| PathBuf::from(home).join(".config"));
    let config = config.or_else(home).ok_or(NoHome)?;
    let file = format!("{}.service", definition.name());
    Ok(config.join("systemd/user").join(file))
}

fn systemctl(words: &[&str]) -> Command {
    let mut command = Command::new("systemctl");
    command.arg("--user").args(words).stdin(Stdio::null());
    command
}

fn run(words: &[&str]) -> Result<(), CommandError> {
    super::succeed(systemctl(words))
}
