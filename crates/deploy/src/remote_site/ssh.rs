//! Builds command lines for the system's `ssh`. The user's ssh configuration still applies.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use muster_frontend::records::dirs;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::shell::quote_line;

/// A host, and how connections to it are shared.
#[derive(Clone, Debug)]
pub struct Ssh {
    pub host: String,
    /// The socket of a connection that only Muster shares.
    own_socket: Option<String>,
    is_shared: bool,
}

impl Ssh {
    /// Connects as the user's configuration says.
    pub fn plain(host: &str) -> Ssh {
        Ssh {
            host: host.to_owned(),
            own_socket: None,
            is_shared: false,
        }
    }

    /// Shares one connection, so that a tunnel can use the login that the user has just made. This is
    /// the user's ControlMaster, if one is configured.
    pub fn shared(host: &str) -> Result<Ssh, CommandError> {
        let settings = Command::new("ssh")
            .args(["-G", host])
            .stdin(Stdio::null())
            .output();
        let settings = settings.map(|output| output.stdout).unwrap_or_default();
        let has_socket = String::from_utf8_lossy(&settings)
            .lines()
            .any(|line| line.starts_with("controlpath "));
        // Tasks of invited people cannot reach the state directory.
        let dir = std::path::absolute(dirs::state()?.join("ssh")).unwrap_or_default();
        let path = format!(
            "{}/{:.8}",
            dir.display(),
            blake3::hash(host.as_bytes()).to_hex()
        );
        let is_usable =
            !has_socket && path.len() <= SOCKET_PATH_MAX && dirs::create_private(&dir).is_ok();
        Ok(Ssh {
            host: host.to_owned(),
            own_socket: is_usable.then_some(path),
            is_shared: true,
        })
    }

    /// Returns the command that runs `words` there, and may ask the user for a password.
    pub fn interactive(&self, words: &[String]) -> Command {
        let mut command = self.command();
        if self.is_shared {
            command
                .args(["-o", "ControlMaster=auto", "-o", "ControlPersist=10m"])
                .args(KEEP_ALIVE);
        }
        command.args([&self.host, "--", &quote_line(words)]);
        command
    }

    /// Returns the command that runs `words` there without asking anything, with a `-R` forward.
    pub fn unattended(&self, forward: Option<&str>, words: &[String]) -> Command {
        let mut command = self.command();
        for option in [
            "BatchMode=yes",
            "ControlMaster=no",
            "ConnectTimeout=20",
            "ConnectionAttempts=1",
            "LogLevel=INFO",
        ] {
            command.args(["-o", option]);
        }
        if let Some(forward) = forward {
            command.args(["-o", "ExitOnForwardFailure=yes", "-R", forward]);
        }
        command
            .args(KEEP_ALIVE)
            .args([&self.host, "--", &quote_line(words)]);
        command
    }

    /// Sends a `-O` command to the shared connection, which never logs in. Returns whether it worked.
    pub fn control(&self, words: &[&str]) -> bool {
        let output = self
            .command()
            .arg("-O")
            .args(words)
            .arg(&self.host)
            .stdin(Stdio::null())
            .output();
        output.is_ok_and(|output| output.status.success())
    }

    /// Closes the shared connection, unless it is the user's.
    pub fn close(&self) {
        if self.own_socket.is_some() {
            self.control(&["exit"]);
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new("ssh");
        if let Some(path) = &self.own_socket {
            command.args([
                "-o",
                &format!("ControlPath=\"{}\"", path.replace('%', "%%")),
            ]);
        }
        command
    }
}

/// Makes `ssh` give up if it wants a password. `BatchMode` does not reach the `ssh` of a jump host,
/// which would send empty passwords. The helper script is written to `dir`.
pub fn forbid_prompts(command: &mut Command, dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;

    let script = dir.join("askpass");
    fs::write(
        &script,
        "#!/bin/sh\necho 'Permission denied: ssh asks for a password' >&2\nkill $PPID\n",
    )?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
    // Before OpenSSH 8.4, the script is only used with a display.
    command
        .env("SSH_ASKPASS", script)
        .env("SSH_ASKPASS_REQUIRE", "force")
        .env("DISPLAY", "none");
    Ok(())
}

/// Why `ssh` has failed, as far as its messages tell. Its exit status is always 255.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SshFailure {
    /// No login was refused, so another attempt cannot lock the account.
    Network,
    Login,
    Unknown,
}

impl SshFailure {
    /// Classifies the standard error of `ssh`. Returns the line that tells, or else the last line.
    pub fn of(messages: &str) -> (SshFailure, &str) {
        let find = |texts: &str| {
            messages
                .lines()
                .rfind(|line| texts.split('|').any(|text| line.contains(text)))
        };
        let login = find(LOGIN_TEXTS).map(|line| (SshFailure::Login, line));
        let network = find(NETWORK_TEXTS).map(|line| (SshFailure::Network, line));
        login.or(network).unwrap_or((
            SshFailure::Unknown,
            messages.lines().last().unwrap_or("ssh has exited"),
        ))
    }
}

const LOGIN_TEXTS: &str = "Permission denied (|Permission denied, |Permission denied: ssh|authentication failures|Host key verification failed";
const NETWORK_TEXTS: &str = "connect to host|Could not resolve hostname|exchange_identification|banner exchange|\
    open failed: connect failed|System is booting up";
/// A dead connection is noticed within 30 seconds.
const KEEP_ALIVE: [&str; 4] = [
    "-o",
    "ServerAliveInterval=10",
    "-o",
    "ServerAliveCountMax=3",
];
/// A socket's path has at most 107 bytes, and `ssh` first appends 17.
const SOCKET_PATH_MAX: usize = 90;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_before_the_login_count_as_harmless() {
        let jump = "me@jump: Permission denied (password).\nkex_exchange_identification: Connection closed by remote host";
        for (messages, failure) in [
            (
                "ssh: connect to host b port 22: Connection refused",
                SshFailure::Network,
            ),
            (
                "me@b: Permission denied (keyboard-interactive).",
                SshFailure::Login,
            ),
            (jump, SshFailure::Login),
            ("Connection closed by 10.0.0.2 port 22", SshFailure::Unknown),
        ] {
            assert_eq!(SshFailure::of(messages).0, failure, "{messages}");
        }
    }
}
