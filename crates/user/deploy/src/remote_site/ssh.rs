//! Runs the system's `ssh` for sites and tunnels. The user's ssh configuration still applies.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use muster_host::random_number;
use muster_node::daemon::DaemonError;
use muster_pool::ssh::SshLine;
use muster_proto::diagnostic::CommandError;
use muster_proto::text::shell::quote_line;
use muster_study::dirs;

use crate::private_file;
use crate::services::environment::Variables;

/// Builds `ssh` commands for one host, optionally over a shared (`ControlMaster`) connection.
#[derive(Clone, Debug)]
pub struct Ssh {
    pub host: String,
    /// Overrides of environment variables, such as the socket of a newer ssh agent.
    pub variables: Variables,
    sharing: Sharing,
    /// The setting `Ciphers=...` for a tunnel.
    ciphers: Option<String>,
}

/// Which control socket the commands use to share a connection.
#[derive(Clone, Debug)]
enum Sharing {
    /// Muster does not manage a shared connection, and leaves this to the user's ssh configuration.
    AsConfigured,
    /// No connection is shared.
    Off,
    /// Uses the `ControlPath` from the user's ssh configuration.
    UsersSocket(String),
    /// Uses a control socket in Muster's state directory.
    OwnSocket(String),
}

/// Whether `ssh` may ask the user for a password or a second factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prompts {
    Allowed,
    Never,
}

impl Prompts {
    /// Allows prompts if there is a terminal or an askpass program to show them.
    pub fn if_possible() -> Prompts {
        let can_prompt = fs::File::open("/dev/tty").is_ok()
            || std::env::var_os("SSH_ASKPASS_REQUIRE").is_some_and(|value| value != "never");
        if can_prompt { Prompts::Allowed } else { Prompts::Never }
    }
}

/// How a session reaches its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    New,
    /// Over a shared connection that is already open, and in no other way.
    Shared,
}

impl Ssh {
    /// Uses the user's ssh configuration unchanged.
    pub fn plain(host: &str) -> Ssh {
        Ssh {
            host: host.to_owned(),
            variables: Variables::new(),
            sharing: Sharing::AsConfigured,
            ciphers: None,
        }
    }

    /// Uses one shared connection, so that a tunnel can reuse the user's interactive login. If the
    /// user has configured a `ControlPath`, that socket is used.
    pub fn shared(host: &str) -> Result<Ssh, CommandError> {
        let settings = Command::new("ssh").args(["-G", host]).stdin(Stdio::null()).output();
        let settings =
            String::from_utf8_lossy(&settings.map(|output| output.stdout).unwrap_or_default())
                .into_owned();
        let sharing = match settings.lines().find_map(|line| line.strip_prefix("controlpath ")) {
            Some(path) => Sharing::UsersSocket(path.to_owned()),
            None => own_socket(host).map_err(DaemonError::System)?,
        };
        Ok(Ssh { sharing, ciphers: fastest_ciphers_first(&settings), ..Ssh::plain(host) })
    }

    /// Uses Muster's own control socket, unless the user's shared connection is open and is not
    /// the `avoided` one.
    pub fn with_working_socket(&self, avoided: Option<&str>) -> io::Result<Ssh> {
        let is_working = || self.shared_connection().is_some_and(|open| Some(&*open) != avoided);
        Ok(match self.sharing {
            Sharing::UsersSocket(_) if !is_working() => {
                Ssh { sharing: own_socket(&self.host)?, ..self.clone() }
            }
            Sharing::UsersSocket(_)
            | Sharing::OwnSocket(_)
            | Sharing::AsConfigured
            | Sharing::Off => self.clone(),
        })
    }

    /// Returns the command for a tunnel's session, whose standard error is an
    /// `SshLog`. A new connection is shared, so that one login is enough
    /// for the session and for the test of forwarding.
    pub fn for_tunnel(&self, login: Login, arguments: &[String]) -> io::Result<Command> {
        let line = self.base_options().args(["-v"]);
        let line = match (login, &self.sharing) {
            // `ssh` would log in by itself if the shared connection has just ended.
            (Login::Shared, _) => line.options(&["ProxyCommand=false"]),
            (Login::New, Sharing::OwnSocket(_)) => line.options(&SHARE),
            (Login::New, _) => line,
        };
        let mut command = self.without_prompts(line, arguments)?;
        let dir = private_dir()?.join("bin");
        write_script(&dir.join("ssh"), VERBOSE_SCRIPT)?;
        let mut path = dir.into_os_string();
        path.extend([":".into(), std::env::var_os("PATH").unwrap_or("/usr/bin:/bin".into())]);
        command.env("PATH", path);
        Ok(command)
    }

    /// Logs in, which may prompt the user, and leaves a shared connection open. Returns whether
    /// that has worked.
    pub fn log_in(&self) -> bool {
        let line = self
            .base_options()
            .options(&SHARE)
            .options(&KEEP_ALIVE)
            .options(&["ConnectTimeout=60"]);
        let mut command = self.command(line, &["true".to_owned()]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    }

    /// Returns an `ssh` command that runs `arguments` on the host and may prompt for a password.
    pub fn interactive(&self, arguments: &[String]) -> Command {
        let mut line = self.base_options().options(&KEEP_ALIVE).options(&["ConnectTimeout=60"]);
        if !matches!(self.sharing, Sharing::AsConfigured | Sharing::Off) {
            line = line.options(&SHARE);
        }
        self.command(line, arguments)
    }

    /// Returns an `ssh` command that runs `arguments` on the host without prompts.
    pub fn unattended(&self, arguments: &[String]) -> io::Result<Command> {
        self.without_prompts(self.base_options(), arguments)
    }

    /// Returns whether the host's sshd refuses `ssh -R`. Call it only after a successful login.
    pub fn forbids_remote_forwarding(&self) -> io::Result<bool> {
        // A second port is tried, because the first may be in use.
        for _ in 0..2 {
            // Choose a port below the ephemeral range. The local port does not matter, because
            // nothing connects through this forward.
            let port = 20_000 + random_number() % 12_000;
            let argument = format!("127.0.0.1:{port}:127.0.0.1:1");
            let is_refused = if self.control(&["check"]) {
                let is_open = self.control(&["forward", "-R", &argument]);
                self.control(&["cancel", "-R", &argument]);
                // A failure counts as a refusal only if the shared connection is still alive.
                !is_open && self.control(&["check"])
            } else {
                let line = self
                    .base_options()
                    .options(&["ExitOnForwardFailure=no"])
                    .args(["-R", &argument]);
                self.capture_stderr(line)?
                    .contains(&format!("forwarding failed for listen port {port}"))
            };
            if !is_refused {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the host's sshd refuses to forward a connection to an open loopback port.
    pub fn forbids_local_forwarding(&self, port: u16) -> io::Result<bool> {
        let messages =
            self.capture_stderr(self.base_options().args(["-W", &format!("127.0.0.1:{port}")]))?;
        Ok(messages.contains("administratively prohibited")
            || messages.contains("Stdio forwarding request failed"))
    }

    /// Identifies the open shared connection, over which no login is needed, by its process.
    pub fn shared_connection(&self) -> Option<String> {
        let mut check = self.command(self.base_options().args(["-O", "check"]), &[]);
        let output =
            check.stdin(Stdio::null()).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }

    /// Sends an `ssh -O` control command to the shared connection, and returns whether it
    /// succeeded. This never causes a login.
    pub fn control(&self, arguments: &[&str]) -> bool {
        let (Sharing::UsersSocket(path) | Sharing::OwnSocket(path)) = &self.sharing else {
            return false;
        };
        // Ignore the user's configuration, or the command would also open or cancel the forwards
        // defined there.
        self.succeeds(
            SshLine::default()
                .args(["-F", "/dev/null", "-S", path, "-O"])
                .args(arguments.iter().copied()),
        )
    }

    /// Makes the shared connection close after its last session. A connection on the user's own
    /// `ControlPath` is left open.
    pub fn close(&self) {
        if let Ok(sharing @ Sharing::OwnSocket(_)) = own_socket(&self.host) {
            Ssh { sharing, ..self.clone() }.control(&["stop"]);
        }
    }

    /// Ends the shared connection at once, unless it is on the user's own `ControlPath`.
    pub fn abort(&self) {
        if matches!(self.sharing, Sharing::OwnSocket(_)) {
            self.control(&["exit"]);
        }
    }

    fn succeeds(&self, line: SshLine) -> bool {
        self.command(line, &[])
            .stdin(Stdio::null())
            .output()
            .is_ok_and(|output| output.status.success())
    }

    fn capture_stderr(&self, line: SshLine) -> io::Result<String> {
        let output =
            self.without_prompts(line, &["true".to_owned()])?.stdin(Stdio::null()).output()?;
        Ok(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Builds a command that fails instead of asking for a password: its askpass script kills
    /// `ssh`. `BatchMode` is not enough, because a jump host is reached through a second `ssh`
    /// process, which ignores that option and would send empty passwords.
    fn without_prompts(&self, line: SshLine, arguments: &[String]) -> io::Result<Command> {
        let script = private_dir()?.join("askpass");
        write_script(&script, ASKPASS_SCRIPT)?;
        let line = line
            .unattended()
            .options(&["ControlMaster=no", "ConnectionAttempts=1", "LogLevel=INFO"])
            .options(&KEEP_ALIVE);
        let mut command = self.command(line, arguments);
        // Set `DISPLAY`, because OpenSSH before 8.4 runs the askpass script only if it is set.
        command
            .env("SSH_ASKPASS", script)
            .env("SSH_ASKPASS_REQUIRE", "force")
            .env("DISPLAY", "none");
        Ok(command)
    }

    fn base_options(&self) -> SshLine {
        match &self.sharing {
            Sharing::OwnSocket(path) => {
                SshLine::default().options(&[&format!("ControlPath=\"{path}\"")])
            }
            Sharing::Off => SshLine::default().options(&["ControlPath=none"]),
            Sharing::AsConfigured | Sharing::UsersSocket(_) => SshLine::default(),
        }
    }

    fn command(&self, line: SshLine, arguments: &[String]) -> Command {
        let mut command = Command::new("ssh");
        let line = line.options(self.ciphers.as_deref().as_slice());
        command.args(line.to(&self.host)).envs(&self.variables);
        if !arguments.is_empty() {
            command.args(["--", &quote_line(arguments)]);
        }
        command
    }
}

/// Returns a `Ciphers=` setting that puts AES-GCM first among the ciphers listed by `ssh -G`.
/// AES-GCM has hardware support, whereas the default, ChaCha20, takes more CPU time than the rest
/// of a tunnel.
fn fastest_ciphers_first(settings: &str) -> Option<String> {
    let allowed = settings.lines().find_map(|line| line.strip_prefix("ciphers "))?;
    let (fast, others): (Vec<_>, Vec<_>) =
        allowed.split(',').partition(|cipher| cipher.starts_with("aes256-gcm"));
    Some(format!("Ciphers={}", [fast, others].concat().join(",")))
}

fn own_socket(host: &str) -> io::Result<Sharing> {
    let path =
        format!("{}/{:.8}", private_dir()?.display(), blake3::hash(host.as_bytes()).to_hex());
    Ok(if path.len() <= SOCKET_PATH_MAX {
        Sharing::OwnSocket(path.replace('%', "%%"))
    } else {
        Sharing::Off
    })
}

fn write_script(path: &Path, text: &str) -> io::Result<()> {
    if !path.exists() {
        private_file::write_text(path, text)?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
}

/// Returns a directory for control sockets that is hidden from other users' tasks.
pub(super) fn private_dir() -> io::Result<PathBuf> {
    let dir = std::path::absolute(dirs::state().map_err(io::Error::other)?.join("ssh"))?;
    dirs::create_private(&dir)?;
    Ok(dir)
}

const SHARE: [&str; 2] = ["ControlMaster=auto", "ControlPersist=10m"];
/// Keep-alive settings that detect a dead connection within 30 seconds.
const KEEP_ALIVE: [&str; 2] = ["ServerAliveInterval=10", "ServerAliveCountMax=3"];
/// Maximum length of a control socket's path. Unix socket paths are limited to 107 bytes, and `ssh`
/// temporarily appends 17.
const SOCKET_PATH_MAX: usize = 90;
const ASKPASS_SCRIPT: &str =
    "#!/bin/sh\necho 'Permission denied: ssh asks for a password' >&2\nkill $PPID\n";
/// Makes the `ssh` of a `ProxyCommand` verbose. The script's directory is the first in `PATH`.
const VERBOSE_SCRIPT: &str = "#!/bin/sh\nssh=$(PATH=${PATH#*:}; command -v ssh)\n\
    case \" $* \" in *' -v '*) exec \"$ssh\" \"$@\" ;; esac\nexec \"$ssh\" -v \"$@\"\n";
