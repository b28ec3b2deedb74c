//! Runs the system's `ssh` for sites and tunnels. The user's ssh configuration still applies.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{fmt, fs, io};

use muster_frontend::records::dirs;
use muster_node::daemon::DaemonError;
use muster_pool::ssh::SshLine;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::shell::quote_line;

use crate::private_file;
use crate::services::environment::Variables;

/// A host, and how connections to it are shared.
#[derive(Clone, Debug)]
pub struct Ssh {
    pub host: String,
    /// Overrides of environment variables, such as the socket of a newer ssh agent.
    pub variables: Variables,
    sharing: Sharing,
    /// The setting `Ciphers=...` for a tunnel.
    ciphers: Option<String>,
}

#[derive(Clone, Debug)]
enum Sharing {
    AsConfigured,
    /// The `ControlPath` of the user's configuration.
    UsersSocket(String),
    OwnSocket(String),
}

/// The argument of `ssh -R` for two loopback ports.
pub struct Forward {
    pub far_port: u16,
    pub near_port: u16,
}

impl Forward {
    /// Chooses a random port at the far end, below the range of outgoing connections.
    pub fn from_any_port(near_port: u16) -> Forward {
        Forward {
            far_port: 20_000 + (super::random() % 12_000) as u16,
            near_port,
        }
    }
}

impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "127.0.0.1:{}:127.0.0.1:{}",
            self.far_port, self.near_port
        )
    }
}

impl Ssh {
    /// Connects as the user's configuration says.
    pub fn plain(host: &str) -> Ssh {
        Ssh {
            host: host.to_owned(),
            variables: Variables::new(),
            sharing: Sharing::AsConfigured,
            ciphers: None,
        }
    }

    /// Shares one connection, so that a tunnel can use the login that the user has just made. This is
    /// the user's ControlMaster, if one is configured.
    pub fn shared(host: &str) -> Result<Ssh, CommandError> {
        let settings = Command::new("ssh")
            .args(["-G", host])
            .stdin(Stdio::null())
            .output();
        let settings =
            String::from_utf8_lossy(&settings.map(|output| output.stdout).unwrap_or_default())
                .into_owned();
        let dir = private_dir().map_err(DaemonError::System)?;
        let path = format!(
            "{}/{:.8}",
            dir.display(),
            blake3::hash(host.as_bytes()).to_hex()
        );
        let sharing = match settings
            .lines()
            .find_map(|line| line.strip_prefix("controlpath "))
        {
            Some(path) => Sharing::UsersSocket(path.to_owned()),
            None if path.len() <= SOCKET_PATH_MAX => Sharing::OwnSocket(path.replace('%', "%%")),
            None => Sharing::AsConfigured,
        };
        Ok(Ssh {
            sharing,
            ciphers: fastest_ciphers_first(&settings),
            ..Ssh::plain(host)
        })
    }

    /// Returns a command that runs `words` on the host and may prompt for a password.
    pub fn interactive(&self, words: &[String]) -> Command {
        let mut line = self.line();
        if !matches!(self.sharing, Sharing::AsConfigured) {
            line = line
                .options(&["ControlMaster=auto", "ControlPersist=10m"])
                .options(&KEEP_ALIVE);
        }
        self.command(line, words)
    }

    /// Returns a command that runs `words` on the host without prompts, with an optional `-R`
    /// forward.
    pub fn unattended(&self, forward: Option<&str>, words: &[String]) -> io::Result<Command> {
        let line = forward.into_iter().fold(self.line(), |line, forward| {
            line.options(&["ExitOnForwardFailure=yes"])
                .args(["-R", forward])
        });
        self.without_prompts(line, words)
    }

    /// Returns whether the host's sshd refuses `ssh -R`. Call it only after a successful login.
    pub fn forbids_remote_forwarding(&self) -> io::Result<bool> {
        // A second port is tried, because the first may be in use.
        for _ in 0..2 {
            let forward = Forward::from_any_port(1);
            let argument = forward.to_string();
            let is_refused = if self.control(&["check"]) {
                let is_open = self.control(&["forward", "-R", &argument]);
                self.control(&["cancel", "-R", &argument]);
                !is_open && self.control(&["check"])
            } else {
                let line = self
                    .line()
                    .options(&["ExitOnForwardFailure=no"])
                    .args(["-R", &argument]);
                self.messages_of(line)?.contains(&format!(
                    "forwarding failed for listen port {}",
                    forward.far_port
                ))
            };
            if !is_refused {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the host's sshd refuses to forward a connection to an open loopback port.
    pub fn forbids_local_forwarding(&self, port: u16) -> io::Result<bool> {
        let messages = self.messages_of(self.line().args(["-W", &format!("127.0.0.1:{port}")]))?;
        Ok(messages.contains("administratively prohibited")
            || messages.contains("Stdio forwarding request failed"))
    }

    /// Returns whether a shared connection is open, so that no login is needed.
    pub fn is_logged_in(&self) -> bool {
        self.succeeds(self.line().args(["-O", "check"]))
    }

    /// Sends a `-O` command to the shared connection, which never logs in. Returns whether it worked.
    pub fn control(&self, words: &[&str]) -> bool {
        let (Sharing::UsersSocket(path) | Sharing::OwnSocket(path)) = &self.sharing else {
            return false;
        };
        // With the user's configuration, the command would also open or cancel the user's forwards.
        self.succeeds(
            SshLine::default()
                .args(["-F", "/dev/null", "-S", path, "-O"])
                .args(words.iter().copied()),
        )
    }

    /// Closes the shared connection when its last session ends, unless it is the user's.
    pub fn close(&self) {
        if matches!(self.sharing, Sharing::OwnSocket(_)) {
            self.control(&["stop"]);
        }
    }

    fn succeeds(&self, line: SshLine) -> bool {
        self.command(line, &[])
            .stdin(Stdio::null())
            .output()
            .is_ok_and(|output| output.status.success())
    }

    fn messages_of(&self, line: SshLine) -> io::Result<String> {
        let output = self
            .without_prompts(line, &["true".to_owned()])?
            .stdin(Stdio::null())
            .output()?;
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Makes `ssh` give up if it wants a password. `BatchMode` does not reach the `ssh` of a jump host,
    /// which would send empty passwords.
    fn without_prompts(&self, line: SshLine, words: &[String]) -> io::Result<Command> {
        let script = private_dir()?.join("askpass");
        if !script.exists() {
            private_file::write_text(&script, ASKPASS_SCRIPT)?;
        }
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
        let line = line
            .unattended()
            .options(&["ControlMaster=no", "ConnectionAttempts=1", "LogLevel=INFO"])
            .options(&KEEP_ALIVE);
        let mut command = self.command(line, words);
        // Before OpenSSH 8.4, the script is only used with a display.
        command
            .env("SSH_ASKPASS", script)
            .env("SSH_ASKPASS_REQUIRE", "force")
            .env("DISPLAY", "none");
        Ok(command)
    }

    fn line(&self) -> SshLine {
        match &self.sharing {
            Sharing::OwnSocket(path) => {
                SshLine::default().options(&[&format!("ControlPath=\"{path}\"")])
            }
            Sharing::AsConfigured | Sharing::UsersSocket(_) => SshLine::default(),
        }
    }

    fn command(&self, line: SshLine, words: &[String]) -> Command {
        let mut command = Command::new("ssh");
        let line = line.options(self.ciphers.as_deref().as_slice());
        command.args(line.to(&self.host)).envs(&self.variables);
        if !words.is_empty() {
            command.args(["--", &quote_line(words)]);
        }
        command
    }
}

/// Reorders the ciphers that the output of `ssh -G` allows. The default, ChaCha20, takes more CPU time
/// than the rest of a tunnel, whereas CPUs have instructions for AES-GCM.
fn fastest_ciphers_first(settings: &str) -> Option<String> {
    let allowed = settings
        .lines()
        .find_map(|line| line.strip_prefix("ciphers "))?;
    let (fast, others): (Vec<_>, Vec<_>) = allowed
        .split(',')
        .partition(|cipher| cipher.starts_with("aes256-gcm"));
    Some(format!("Ciphers={}", [fast, others].concat().join(",")))
}

/// Returns a directory for sockets that the tasks of invited people cannot reach.
fn private_dir() -> io::Result<PathBuf> {
    let dir = std::path::absolute(dirs::state().map_err(io::Error::other)?.join("ssh"))?;
    dirs::create_private(&dir)?;
    Ok(dir)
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
    /// Classifies the standard error of `ssh`. Also returns the matching line, or else the last
    /// line.
    pub fn of(messages: &str) -> (SshFailure, &str) {
        let find = |texts: &str| {
            messages
                .lines()
                .rfind(|line| texts.split('|').any(|text| line.contains(text)))
        };
        let session_limit = find("Session open refused by peer")
            .map(|_| "its sshd allows no second session for one login (MaxSessions)");
        let login =
            find(LOGIN_TEXTS).map(|line| (SshFailure::Login, session_limit.unwrap_or(line)));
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
const KEEP_ALIVE: [&str; 2] = ["ServerAliveInterval=10", "ServerAliveCountMax=3"];
/// A socket's path has at most 107 bytes, and `ssh` first appends 17.
const SOCKET_PATH_MAX: usize = 90;
const ASKPASS_SCRIPT: &str =
    "#!/bin/sh\necho 'Permission denied: ssh asks for a password' >&2\nkill $PPID\n";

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
