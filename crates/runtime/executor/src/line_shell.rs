//! Rewrites a task's shell invocation: switches from `sh` to bash, waits for trailing background
//! jobs, and moves overlong commands into a script file.
//!
//! A task that prefers bash is still sent as `sh -c COMMAND`, so that hosts without bash can run it
//! too.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use muster_proto::limits::WORD_BYTES_MAX;
use muster_proto::text::shell::{
    BASH_OR_SH, find_script_operand, is_posix_shell, line_start, quote,
};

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
    let shell: &[&'static str] = match location {
        BashLocation::Host => &["bash", "--norc", "-c"],
        // These arguments run bash if the image has it, and `sh` otherwise.
        BashLocation::Image => &BASH_OR_SH,
    };
    let shell = shell.iter().map(|arg| Cow::Borrowed(arg.as_bytes()));
    args.splice(sh_index..sh_index + 2, shell);
    true
}

/// If `args` runs a shell command that ends in `&`, makes the shell wait for its background jobs.
/// The shell then exits with the status of the last job.
pub(super) fn wait_for_background_jobs(args: &mut [Cow<'_, [u8]>]) {
    // `ends_in_background` does not read quotes. The first status keeps the result of a command
    // that it has misjudged, and that has started no job.
    const WAIT: &[u8] =
        b"\nmuster_status=$?; wait ${!:-} || muster_status=$?; wait; exit $muster_status";
    if let Some(index) = command_index(args).filter(|index| ends_in_background(&args[*index])) {
        args[index].to_mut().extend_from_slice(WAIT);
    }
}

/// Returns the index of `COMMAND` in `[env NAME=VALUE...] SHELL [OPTION...] -c COMMAND`.
fn command_index(args: &[Cow<'_, [u8]>]) -> Option<usize> {
    let texts = Vec::from_iter(args.iter().map(|arg| String::from_utf8_lossy(arg)));
    let shell_index = texts.iter().position(|arg| arg != "env" && !arg.contains('='))?;
    is_posix_shell(&texts[shell_index]).then(|| find_script_operand(&texts, shell_index))?
}

/// Returns whether a command has an `&` after which only comments and the ends of compound commands
/// follow, as in `a & # start` and `for x in 1 2; do a $x & done`.
fn ends_in_background(command: &[u8]) -> bool {
    let is_closing_line = |line: &[u8]| {
        let words = line.split(|byte| byte.is_ascii_whitespace() || *byte == b';');
        let mut code = words.take_while(|word| !word.starts_with(b"#"));
        code.all(|word| matches!(word, b"" | b"done" | b"fi" | b"esac" | b"}"))
    };
    let ends_in_operator = |line: &[u8]| {
        let mut ampersands = (0..line.len()).filter(|index| line[*index] == b'&');
        ampersands.any(|index| {
            !matches!(line[..index].last(), Some(b'\\' | b'&'))
                && is_closing_line(&line[index + 1..])
        })
    };
    command
        .rsplit(|byte| *byte == b'\n')
        .find(|line| !is_closing_line(line))
        .is_some_and(ends_in_operator)
}

/// If `args` contains a `-c` shell command that is too long for `exec`, writes the command to a
/// file in `dir` and makes the shell source that file.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) fn move_long_command_to_file(args: &mut [Cow<'_, [u8]>], dir: &Path) -> io::Result<()> {
    // Matches the three arguments `SHELL -c COMMAND`.
    let is_long_command = |window: &[Cow<'_, [u8]>]| {
        window[2].len() >= WORD_BYTES_MAX
            && *window[1] == *b"-c"
            && is_posix_shell(&String::from_utf8_lossy(&window[0]))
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
