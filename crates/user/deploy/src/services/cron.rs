//! Keeps services running through entries in the user's crontab.

use std::io::Write;
use std::process::{Command, Stdio};

use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::shell::quote_line;

use super::definition::ServiceDefinition;

/// Returns whether the user is allowed to have a crontab on this host.
pub fn is_available() -> bool {
    read().is_ok()
}

/// Adds a service's lines to the crontab, replacing its previous lines.
pub fn install(definition: &ServiceDefinition) -> Result<(), CommandError> {
    write(&(remove_service_lines(&read()?, definition) + &service_lines(definition)))
}

/// Removes the lines of a service, if there are any.
pub fn remove(definition: &ServiceDefinition) -> Result<(), CommandError> {
    if !is_available() {
        return Ok(());
    }
    let before = read()?;
    let after = remove_service_lines(&before, definition);
    if after == before { Ok(()) } else { write(&after) }
}

/// Returns the crontab lines that start a service at boot, and every five minutes in case it has
/// exited.
fn service_lines(definition: &ServiceDefinition) -> String {
    let program = definition.program().to_string_lossy().into_owned();
    let arguments = Vec::from_iter([program].into_iter().chain(definition.start_arguments()));
    let log = [definition.log().to_string_lossy().into_owned()];
    let command = format!("{} >> {} 2>&1", quote_line(&arguments), quote_line(&log));
    // Escape percent signs, because cron treats one as the end of the command.
    let command = command.replace('%', "\\%");
    let mark = marker_comment(definition);
    format!("@reboot {command}{mark}\n*/5 * * * * {command}{mark}\n")
}

/// Returns the trailing shell comment that identifies a service's crontab lines.
fn marker_comment(definition: &ServiceDefinition) -> String {
    format!(" # {}", definition.name())
}

fn remove_service_lines(table: &str, definition: &ServiceDefinition) -> String {
    let mark = marker_comment(definition);
    let other_lines = table.lines().filter(|line| !line.ends_with(&mark));
    other_lines.map(|line| format!("{line}\n")).collect()
}

/// Returns the user's crontab. A read failure is an error rather than an empty table, because the
/// caller would otherwise overwrite the user's entries.
fn read() -> Result<String, CommandError> {
    let mut command = Command::new("crontab");
    let output = command.arg("-l").stdin(Stdio::null()).output().map_err(DaemonError::System)?;
    if !String::from_utf8_lossy(&output.stderr).contains("no crontab") {
        super::check_status(Ok(output.status), &command)?;
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn write(table: &str) -> Result<(), CommandError> {
    let mut command = Command::new("crontab");
    command.arg("-").stdin(Stdio::piped());
    let mut process = command.spawn().map_err(DaemonError::System)?;
    let write_result = process.stdin.take().map(|mut input| input.write_all(table.as_bytes()));
    write_result.transpose().map_err(DaemonError::System)?;
    super::check_status(process.wait(), &command)
}
