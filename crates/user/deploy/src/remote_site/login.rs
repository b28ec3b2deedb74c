//! Gives the agent the environment of a login shell, which it needs to find environment modules and
//! commands such as `sbatch`.
//!
//! The login shell only prints its environment and does not run the agent. Otherwise a profile that
//! reads standard input would consume the agent's requests.

use std::env;
use std::io::{self, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::shell::quote_line;
use muster_session::FileError;
use muster_study::dirs;

use super::protocol;
use crate::notice::{Notice, notify};
use crate::services::environment::{ProcessSettings, Variables, all_variables};
use crate::waiting::Waiting;

/// Prints this process's variables, umask and resource limits as a protocol message.
pub fn print_environment() -> Result<ExitCode, CommandError> {
    protocol::send(&mut io::stdout(), &(all_variables(), ProcessSettings::current()))
        .map_err(FileError::of_stdout)?;
    Ok(ExitCode::Success)
}

/// Sets a login shell's variables on `command`, and applies the shell's umask and resource limits
/// to this process.
pub fn apply_to(command: &mut Command) {
    let _waiting = Waiting::for_event("the login shell at the site");
    let Some((mut variables, settings)) = read_login_environment(Path::new(command.get_program()))
    else {
        return notify(&Notice::NoLoginShell);
    };
    let original_variables = all_variables();
    if let (Some(login_path), Some(original_path)) =
        (variables.get_mut("PATH"), original_variables.get("PATH"))
    {
        *login_path = merge_paths(login_path, original_path);
    }
    // An existing site may have been set up by a release that used no login shell. Ignore the
    // profile's values for these variables, so that the site's keys and state are still found.
    if dirs::state().is_ok_and(|state| state.join("foremen").exists()) {
        for name in ["MUSTER_STATE", "MUSTER_KEYS", "XDG_STATE_HOME", "XDG_CONFIG_HOME"] {
            variables.remove(name);
            variables
                .extend(original_variables.get(name).map(|value| (name.to_owned(), value.clone())));
        }
    }
    settings.apply();
    command.env_clear().envs(variables);
}

fn read_login_environment(program: &Path) -> Option<(Variables, ProcessSettings)> {
    let shell = env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned());
    let line = format!("exec {} __site environment", quote_line(&[program.display().to_string()]));
    let mut command = Command::new(&shell);
    command.arg("-l");
    // csh does not accept `-c` together with `-l`, so it reads the command from standard input.
    // Other shells get the command both ways, in case the profile starts a second shell.
    if !shell.ends_with("csh") {
        command.args(["-c", &line]);
    }
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    // Ignore a write error, because a shell started with `-c` may have exited already.
    writeln!(child.stdin.take()?, "{line}").ok();
    let environment = protocol::receive(&mut BufReader::new(child.stdout.take()?));
    child.wait().ok();
    environment
}

/// Adds back the `PATH` directories that a login profile, such as Debian's `/etc/profile`, removed.
/// Directories that the profile prepended stay first. For example, the login path `new:a` and the
/// original path `old:a` give `new:old:a`.
fn merge_paths(login_path: &str, original_path: &str) -> String {
    let mut merged = Vec::from_iter(login_path.split(':'));
    let original_path = Vec::from_iter(original_path.split(':'));
    let dropped = Vec::from_iter(original_path.iter().copied().filter(|dir| !merged.contains(dir)));
    let first_common =
        merged.iter().position(|dir| original_path.contains(dir)).unwrap_or(merged.len());
    merged.splice(first_common..first_common, dropped);
    merged.join(":")
}
