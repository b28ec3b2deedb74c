//! Keeps Muster's daemons running as systemd user units.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs};

use muster_proto::diagnostic::CommandError;
use muster_session::FileError;
use muster_study::dirs::DirError;

use super::definition::{ServiceDefinition, this_host};

/// Returns whether a systemd user instance is running for this user.
pub fn is_available() -> bool {
    let mut command = systemctl(&["show-environment"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Writes and enables a service's unit.
pub fn enable(definition: &ServiceDefinition) -> Result<(), CommandError> {
    let path = unit_path(definition)?;
    let parent = path.parent().unwrap_or(&path);
    // The directory is systemd's, so only the file is private.
    let write_result = fs::create_dir_all(parent)
        .and_then(|()| crate::private_file::replace(&path, &render_unit(definition)));
    write_result.map_err(|source| FileError::new(&path, source))?;
    run(&["daemon-reload"])?;
    run(&["enable", "--quiet", definition.name()])
}

/// Starts or restarts a service.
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

/// Tries to enable lingering, which keeps the user's services running after logout. Returns whether
/// it is now enabled.
pub fn enable_linger() -> bool {
    loginctl(&["--no-ask-password", "enable-linger"]).output().is_ok() && outlives_logout()
}

fn loginctl(arguments: &[&str]) -> Command {
    let mut command = Command::new("loginctl");
    command.args(arguments).arg(rustix::process::geteuid().as_raw().to_string());
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

/// Returns the contents of the unit file.
///
/// `ConditionHost` is needed because every host that shares the home directory reads the unit.
/// `KillMode=process` lets local workers outlive their foreman, and `OOMPolicy=continue` keeps the
/// service running when the OOM killer kills a task.
fn render_unit(definition: &ServiceDefinition) -> String {
    // Escape `%`, `$` and backslashes, which systemd would otherwise interpret.
    let quote = |argument: String| {
        format!(
            "\"{}\"",
            argument
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('%', "%%")
                .replace('$', "$$")
        )
    };
    let arguments = [definition.program().to_string_lossy().into_owned()]
        .into_iter()
        .chain(definition.start_arguments());
    let name = definition.name();
    let host = this_host();
    let command = Vec::from_iter(arguments.map(quote)).join(" ");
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
    let config = config.or_else(home).ok_or(DirError::NoHome)?;
    let file = format!("{}.service", definition.name());
    Ok(config.join("systemd/user").join(file))
}

fn systemctl(arguments: &[&str]) -> Command {
    let mut command = Command::new("systemctl");
    command.arg("--user").args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Result<(), CommandError> {
    super::run_checked(systemctl(arguments))
}
