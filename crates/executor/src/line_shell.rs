//! Prepares the command line of a task for its shell.
//!
//! A task that prefers bash arrives as `sh -c LINE`, so earlier releases and hosts without bash can
//! run it too.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use muster_proto::limits::WORD_BYTES_MAX;
use muster_proto::text::shell::{BASH_OR_SH, line_start, quote};

/// Where bash is expected to be.
#[derive(Clone, Copy)]
pub(super) enum BashPlace {
    /// The host has bash.
    Host,
    /// The task runs in an image, which may have bash.
    Image,
}

/// Replaces `sh -c` with bash before the shell command at the end of `words`. Returns false if
/// there is no shell command.
pub(super) fn use_bash(words: &mut Vec<Cow<'_, [u8]>>, place: BashPlace) -> bool {
    let Some(start) = line_start(words) else {
        return false;
    };
    let shell: &[&'static str] = match place {
        BashPlace::Host if sh_expands_escapes() => &["bash", "--norc", "-O", "xpg_echo", "-c"],
        BashPlace::Host => &["bash", "--norc", "-c"],
        BashPlace::Image => &BASH_OR_SH,
    };
    let shell = shell.iter().map(|word| Cow::Borrowed(word.as_bytes()));
    words.splice(start..start + 2, shell);
    true
}

/// If the argument of a shell's `-c` in `words` is too long for `exec`, writes it to a file in
/// `dir` and makes the shell source that file.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) fn move_long_line(words: &mut [Cow<'_, [u8]>], dir: &Path) -> io::Result<()> {
    let is_long_line = |three: &[Cow<'_, [u8]>]| {
        let shell = three[0].rsplit(|byte| *byte == b'/').next();
        three[2].len() >= WORD_BYTES_MAX
            && *three[1] == *b"-c"
            && matches!(shell, Some(b"sh" | b"bash" | b"dash" | b"ksh" | b"zsh"))
    };
    let Some(at) = words.windows(3).position(is_long_line) else {
        return Ok(());
    };
    let path = dir.join("line");
    std::fs::write(&path, &words[at + 2])?;
    let line = format!(". {}", quote(&path.to_string_lossy()));
    words[at + 2] = Cow::Owned(line.into_bytes());
    Ok(())
}

/// Returns whether the `echo` of this host's `sh` expands escapes such as `\t`, as that of dash does.
fn sh_expands_escapes() -> bool {
    static EXPANDS: OnceLock<bool> = OnceLock::new();
    *EXPANDS.get_or_init(|| {
        // The path is fixed: the probe runs outside the restrictions of a task.
        let mut probe = Command::new("/bin/sh");
        probe.args(["-c", r"echo '\t'"]).env_clear();
        let printed = probe.stdin(Stdio::null()).output();
        printed.is_ok_and(|printed| printed.stdout == b"\t\n")
    })
}
