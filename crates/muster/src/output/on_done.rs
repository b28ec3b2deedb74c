//! Runs the user's `--on-done` command.

use std::process::Command;

use muster_proto::diagnostic::ExitCode;
use muster_proto::text::shell::BASH_OR_SH;

/// Runs `command` in a shell, with the exit code in `MUSTER_EXIT`. Does nothing after Ctrl-C.
pub fn run_on_done(command: Option<&str>, exit: ExitCode) {
    let Some(command) = command.filter(|_| exit != ExitCode::Interrupted) else {
        return;
    };
    // `BASH_OR_SH` is a command line that runs its next argument in bash, or in sh if there is no
    // bash. Its first element is the program, `sh`.
    let mut shell = Command::new("/bin/sh");
    shell.args(&BASH_OR_SH[1..]).arg(command).env("MUSTER_EXIT", (exit as u8).to_string());
    match shell.status() {
        Ok(status) if status.success() => {}
        Ok(status) => eprintln!(" the --on-done command failed with {status}"),
        Err(error) => eprintln!(" the --on-done command could not start: {error}"),
    }
}
