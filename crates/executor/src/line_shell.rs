//! Rewrites a task's shell invocation: switches from `sh` to bash, and moves overlong commands into
//! a script file.
//!
//! A task that prefers bash is still sent as `sh -c COMMAND`, so that older workers and hosts
//! without bash can run it too.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use muster_proto::limits::WORD_BYTES_MAX;
use muster_proto::text::shell::{BASH_OR_SH, line_start, quote};

/// Where to look for bash.
#[derive(Clone, Copy)]
pub(super) enum BashLocation {
    /// The host has bash.
    Host,
    /// The task runs in a container image, which may lack bash.
    Image,
}

/// If `args` ends with `sh -c COMMAND`, replaces `sh` with bash. Returns whether it did.
pub(super) fn use_bash(args: &mut Vec<Cow<'_, [u8]>>, location: BashLocation) -> bool {
    let Some(sh_index) = line_start(args) else {
        return false;
    };
    // With `xpg_echo`, bash's `echo` expands escapes just like the `sh` that it replaces.
    let shell: &[&'static str] = match location {
        BashLocation::Host if sh_expands_escapes() => &["bash", "--norc", "-O", "xpg_echo", "-c"],
        BashLocation::Host => &["bash", "--norc", "-c"],
        // These arguments run bash if the image has it, and `sh` otherwise.
        BashLocation::Image => &BASH_OR_SH,
    };
    let shell = shell.iter().map(|arg| Cow::Borrowed(arg.as_bytes()));
    args.splice(sh_index..sh_index + 2, shell);
    true
}

/// If `args` contains a `-c` shell command that is too long for `exec`, writes the command to a
/// file in `dir` and makes the shell source that file.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) fn move_long_command_to_file(args: &mut [Cow<'_, [u8]>], dir: &Path) -> io::Result<()> {
    // Matches the three arguments `SHELL -c COMMAND`.
    let is_long_command = |window: &[Cow<'_, [u8]>]| {
        let shell = window[0].rsplit(|byte| *byte == b'/').next();
        window[2].len() >= WORD_BYTES_MAX
            && *window[1] == *b"-c"
            && matches!(shell, Some(b"sh" | b"bash" | b"dash" | b"ksh" | b"zsh"))
    };
    let Some(shell_index) = args.windows(3).position(is_long_command) else {
        return Ok(());
    };
    let path = dir.join("line");
    std::fs::write(&path, &args[shell_index + 2])?;
    let source_command = format!(". {}", quote(&path.to_string_lossy()));
    args[shell_index + 2] = Cow::Owned(source_command.into_bytes());
    Ok(())
}

/// Returns whether `echo` in this host's `sh` expands escapes such as `\t`, as it does in dash.
fn sh_expands_escapes() -> bool {
    static EXPANDS: OnceLock<bool> = OnceLock::new();
    *EXPANDS.get_or_init(|| {
        // The probe runs without a task's restrictions, so do not let `PATH` choose the program.
        let mut probe = Command::new("/bin/sh");
        probe.args(["-c", r"echo '\t'"]).env_clear();
        let output = probe.stdin(Stdio::null()).output();
        output.is_ok_and(|output| output.stdout == b"\t\n")
    })
}
