//! Runs the command line of a task that prefers bash in bash.
//!
//! Such a task arrives as `sh -c LINE`, so earlier releases and hosts without bash can run it too.

use std::borrow::Cow;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use muster_proto::text::shell::{BASH_OR_SH, line_start};

/// The place in which bash was looked for.
#[derive(Clone, Copy)]
pub(super) enum BashPlace {
    /// The host has it.
    Host,
    /// The task runs in an image, which may have it.
    Image,
}

/// Replaces the `sh -c` before the line at the end of `words`. Returns whether there is one.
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
