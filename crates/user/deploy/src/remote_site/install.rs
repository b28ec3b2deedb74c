//! Installs this release of `muster` on a remote host over ssh, and starts it there. The remote
//! process is either the agent or the relay, which is the remote end of a user's tunnel.
//!
//! A shell script first asks the installed executable for its release, and requests an upload only
//! if that differs. Each script is a single line, because there is no way to quote a line break
//! that works in every login shell.

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Stdio};
use std::sync::LazyLock;
use std::{env, fs, io};

use muster_proto::diagnostic::CommandError;
use muster_proto::wire::WIRE_VERSION;
use serde::Deserialize;

use crate::notice::{Notice, notify};
use crate::remote_site::ssh::{Prompts, Ssh};
use crate::remote_site::{SiteError, SiteRecord, protocol};
use crate::upgrade::build::{Build, digest_of};

/// Both ends of a session must have the same release identifier. It consists of the version, the
/// wire version, and the version of the agent's protocol.
pub static RELEASE: LazyLock<String> =
    LazyLock::new(|| format!("{}/{}/4", env!("CARGO_PKG_VERSION"), WIRE_VERSION));

/// A status message that the install script prints.
#[derive(Deserialize, PartialEq, Eq)]
enum ScriptState {
    NeedsProgram,
    CannotRun,
    Installed,
}

/// Logs in, uploads the executable if necessary, and starts the agent of a site. If the account has
/// an executable in `~/.local/bin`, the agent runs from the upload until [`keep_upload`].
///
/// A site that was set up by another build gets this build even if the release is the same.
pub fn agent(
    ssh: &Ssh,
    site: &str,
    prompts: Prompts,
) -> Result<(Child, BufReader<ChildStdout>), CommandError> {
    let build = Build::current()?;
    let record = SiteRecord::read(site)?;
    let is_outdated = record.ssh.is_some() && record.build.as_ref() != Some(build);
    let digest = if is_outdated { &build.digest } else { "" };
    let script = format!(
        r#"{SCRIPT_HELPERS}; old=$HOME/.local/bin/muster; digest={digest}; {TRY_UPLOAD}; {INSTALL_SCRIPT}; exec "$old" __site agent "$0""#
    );
    notify(&Notice::LoggingIn { host: ssh.host.clone() });
    Ok(run_script(ssh, prompts, &script, site, Stdio::inherit())?)
}

/// Moves this process's executable into place, if it is an upload. Returns the installed path.
pub(super) fn keep_upload() -> io::Result<Option<PathBuf>> {
    let upload = env::current_exe()?;
    if !upload.extension().is_some_and(|suffix| suffix.as_encoded_bytes().starts_with(b"new")) {
        return Ok(None);
    }
    let installed = upload.with_extension("");
    // Another site in this home directory may be running the same build from that file already.
    if digest_of(&installed).ok() != Some(digest_of(&upload)?) {
        fs::rename(&upload, &installed)?;
    }
    Ok(Some(installed))
}

/// Logs in and installs the relay. If the account already has a `muster` of this release, the relay
/// is a symbolic link to it. The account's own executable is never replaced.
pub fn relay(ssh: &Ssh) -> Result<(), SiteError> {
    let script = format!(
        r#"{SCRIPT_HELPERS}; old={RELAY_PATH}; digest=; use() {{ keep; }}; fits "$old" || link "$HOME/.local/bin/muster" || link "$(command -v muster)" || true; {INSTALL_SCRIPT}"#
    );
    // Capture standard error in a file, because the shared ssh connection would keep a pipe open.
    // Password prompts still work, because they use the terminal.
    let mut file = tempfile::tempfile().map_err(ssh_error)?;
    let result = run_script(
        ssh,
        Prompts::Allowed,
        &script,
        "relay",
        file.try_clone().map_err(ssh_error)?.into(),
    )
    .and_then(|(mut child, _)| child.wait().map_err(ssh_error));
    let Err(error) = result else { return Ok(()) };
    let mut messages = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut messages)).ok();
    Err(if matches!(error, SiteError::SessionEnded(_) | SiteError::Unreachable(_)) {
        SiteError::from_ssh_stderr(&ssh.host, &messages)
    } else {
        error
    })
}

/// Returns the command that starts an installed agent.
pub fn agent_command(arguments: &[&str]) -> Vec<String> {
    ["sh", "-c", r#"exec "$HOME/.local/bin/muster" __site agent "$@""#, "sh"]
        .iter()
        .chain(arguments)
        .map(|argument| (*argument).to_owned())
        .collect()
}

/// Returns the command that starts an installed relay.
pub fn relay_command() -> Vec<String> {
    ["sh", "-c", &format!(r#"exec "{RELAY_PATH}" __site relay"#)].map(str::to_owned).to_vec()
}

fn run_script(
    ssh: &Ssh,
    prompts: Prompts,
    script: &str,
    name: &str,
    stderr: Stdio,
) -> Result<(Child, BufReader<ChildStdout>), SiteError> {
    let mut program = File::open("/proc/self/exe").map_err(ssh_error)?;
    let bytes = program.metadata().map_err(ssh_error)?.len().to_string();
    let command =
        ["sh", "-c", script, name, env::consts::ARCH, &bytes, &RELEASE].map(str::to_owned);
    let mut command = match prompts {
        Prompts::Allowed => ssh.interactive(&command),
        Prompts::Never => ssh.unattended(&command).map_err(ssh_error)?,
    };
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(stderr)
        .spawn()
        .map_err(ssh_error)?;
    let mut replies = BufReader::new(child.stdout.take().expect("the streams of ssh are piped"));
    let host = ssh.host.clone();
    let mut state = protocol::receive(&mut replies);
    let has_logged_in = state.is_some();
    if state == Some(ScriptState::NeedsProgram) {
        notify(&Notice::Uploading { host: host.clone() });
        // Ignore a broken pipe: the host may refuse the upload early, and its reply says why.
        io::copy(&mut program, child.stdin.as_mut().expect("the streams of ssh are piped")).ok();
        state = protocol::receive(&mut replies);
    }
    if state == Some(ScriptState::Installed) {
        return Ok((child, replies));
    }
    child.wait().map_err(ssh_error)?;
    Err(if state == Some(ScriptState::CannotRun) {
        SiteError::CannotRun(host)
    } else if has_logged_in {
        SiteError::SessionEnded(host)
    } else {
        SiteError::Unreachable(host)
    })
}

pub(super) fn ssh_error(error: io::Error) -> SiteError {
    SiteError::Failed(format!("cannot run ssh: {error}"))
}

const RELAY_PATH: &str = "$HOME/.local/libexec/muster-relay";

/// The start of each script. A script's arguments are the CPU architecture (`$1`), the executable's
/// size in bytes (`$2`) and the required release (`$3`). `$old` is the install path, where an old
/// executable may exist. The helper functions are:
///
/// - `say STATE` prints a `ScriptState`.
/// - `fits FILE` checks whether an executable has the required release.
/// - `link FILE` makes `$old` a symbolic link to that executable, if it fits.
/// - `keep` moves the upload `$new` to `$old`.
const SCRIPT_HELPERS: &str = concat!(
    r#"set -e; release=$3; say() { echo; echo "muster-site-message \"$1\""; }; "#,
    r#"fits() { [ "$("$1" __site release 2> /dev/null < /dev/null)" = "$release" ]; }; "#,
    r#"link() { fits "$1" && mkdir -p "${old%/*}" && ln -sf "$1" "$old"; }; "#,
    r#"keep() { mv "$new" "$old"; echo "installed $("$old" version) in ${old%/*}" >&2; }"#
);

/// Defines `use` for an agent, which runs from the upload if that would replace an executable.
const TRY_UPLOAD: &str =
    r#"use() { if [ -e "$old" ]; then say Installed; "$new" __site agent "$0"; exit; fi; keep; }"#;

/// Installs the executable at the path `$old`:
///
/// 1. If `$old` already has the required release and `$digest`, if any, there is nothing to do.
/// 2. Otherwise, if the architecture matches, request an upload and copy it from standard input to
///    a temporary file. Call `use` only if that file runs.
/// 3. As a last resort, link to a `muster` in `PATH`. If that fails too, report `CannotRun`.
const INSTALL_SCRIPT: &str = concat!(
    r#"if fits "$old" && { [ -z "$digest" ] || [ "$("$old" __site digest)" = "$digest" ]; }; then :; "#,
    r#"elif [ "$(uname -sm)" = "Linux $1" ]; then "#,
    r#"mkdir -p "${old%/*}"; new=$old.new$$; clean() { rm -f "$new"; }; trap clean EXIT; say NeedsProgram; "#,
    r#"head -c "$2" > "$new"; [ "$(wc -c < "$new")" -eq "$2" ]; chmod 755 "$new"; "#,
    r#"if fits "$new"; then use; "#,
    r#"else "$new" version 2>&1 | head -n 1 >&2; clean; fi; "#,
    r#"else echo "this host runs $(uname -sm), and the program is for Linux $1" >&2; fi; "#,
    r#"fits "$old" || link "$(command -v muster)" || { say CannotRun; exit 1; }; say Installed"#
);
