//! Gives the agent the environment of a login shell, where modules and `sbatch` are found.
//!
//! The shell only reports its environment. If it ran the agent, a profile that reads standard input
//! would swallow the requests.

use std::env;
use std::io::{self, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use muster_frontend::records::dirs;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::shell::quote_line;

use super::protocol;
use crate::notice::{Notice, notify};
use crate::services::environment::{ProcessSettings, Variables, all_variables};
use crate::waiting::Waiting;

/// Reports the environment of this process.
pub fn print_environment() -> Result<ExitCode, CommandError> {
    protocol::send(
        &mut io::stdout(),
        &(all_variables(), ProcessSettings::current()),
    )
    .map_err(super::stdout_error)?;
    Ok(ExitCode::Success)
}

/// Gives `command` the variables of a login shell, and this process its umask and limits.
pub fn apply_to(command: &mut Command) {
    let _waiting = Waiting::for_event("the login shell at the site");
    let Some((mut variables, settings)) = ask_login_shell(Path::new(command.get_program())) else {
        return notify(&Notice::NoLoginShell);
    };
    let own = all_variables();
    if let (Some(login), Some(plain)) = (variables.get_mut("PATH"), own.get("PATH")) {
        *login = merge_paths(login, plain);
    }
    // Earlier releases used no login shell. Their keys and state stay where they are.
    if dirs::state().is_ok_and(|state| state.join("foremen").exists()) {
        for name in [
            "MUSTER_STATE",
            "MUSTER_KEYS",
            "XDG_STATE_HOME",
            "XDG_CONFIG_HOME",
        ] {
            variables.remove(name);
            variables.extend(own.get(name).map(|value| (name.to_owned(), value.clone())));
        }
    }
    settings.apply();
    command.env_clear().envs(variables);
}

fn ask_login_shell(program: &Path) -> Option<(Variables, ProcessSettings)> {
    let shell = env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned());
    let line = format!(
        "exec {} __site environment",
        quote_line(&[program.display().to_string()])
    );
    let mut command = Command::new(&shell);
    command.arg("-l");
    // csh takes no other option with `-l`. It reads the command from standard input, and so does a
    // second shell that a profile starts.
    if !shell.ends_with("csh") {
        command.args(["-c", &line]);
    }
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    // With `-c`, the shell may be gone already.
    writeln!(child.stdin.take()?, "{line}").ok();
    let reported = protocol::receive(&mut BufReader::new(child.stdout.take()?));
    child.wait().ok();
    reported
}

/// Adds the directories of `plain` that the profile has dropped, as Debian's `/etc/profile` does.
/// They come after the profile's own additions.
fn merge_paths(login: &str, plain: &str) -> String {
    let (mut merged, plain) = (
        Vec::from_iter(login.split(':')),
        Vec::from_iter(plain.split(':')),
    );
    let dropped = Vec::from_iter(plain.iter().copied().filter(|dir| !merged.contains(dir)));
    let first_common = merged
        .iter()
        .position(|dir| plain.contains(dir))
        .unwrap_or(merged.len());
    merged.splice(first_common..first_common, dropped);
    merged.join(":")
}
