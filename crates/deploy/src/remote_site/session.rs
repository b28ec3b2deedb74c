//! An ssh session with a site: uploads the `muster` executable and exchanges messages with it.

use std::fs::File;
use std::io::{self, BufReader};
use std::process::{Child, ChildStdout, Stdio};

use muster_frontend::FileError;
use muster_proto::diagnostic::CommandError;
use serde::de::DeserializeOwned;

use super::SiteError;
use super::protocol::{self, Failure, Hello, Request};
use super::ssh::Ssh;
use crate::notice::{Notice, notify};

/// A running agent. It exits when the session is dropped.
pub struct Session {
    host: String,
    ssh: Child,
    replies: BufReader<ChildStdout>,
}

impl Session {
    /// Logs in, installs this program in `~/.local/bin`, and starts its agent for a site.
    pub fn open(ssh: &Ssh, site: &str) -> Result<Session, CommandError> {
        let failed = |source| FileError::new("ssh", source);
        let mut program = File::open("/proc/self/exe").map_err(failed)?;
        let bytes = program.metadata().map_err(failed)?.len().to_string();
        let words = ["sh", "-c", INSTALL, site, std::env::consts::ARCH, &bytes].map(str::to_owned);
        notify(&Notice::LoggingIn {
            host: ssh.host.clone(),
        });
        let mut child = ssh
            .interactive(&words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let replies = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut session = Session {
            host: ssh.host.clone(),
            ssh: child,
            replies,
        };
        // The host may refuse before it has read everything. It says why.
        io::copy(
            &mut program,
            session.ssh.stdin.as_mut().expect("it is piped"),
        )
        .ok();
        protocol::receive::<Hello>(&mut session.replies).ok_or_else(|| session.ended())?;
        Ok(session)
    }

    /// Sends a request, and returns the agent's answer.
    pub fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, SiteError> {
        protocol::send(self.ssh.stdin.as_mut().expect("it is piped"), request)
            .map_err(|_| self.ended())?;
        let answer: Result<T, Failure> =
            protocol::receive(&mut self.replies).ok_or_else(|| self.ended())?;
        let host = &self.host;
        answer.map_err(|failure| SiteError::Failed(match failure {
            Failure::Other(text) => format!("at {host}: {text}"),
            Failure::NoRoute(text) => format!(
                "{host} cannot connect to this host: {text}. If a firewall allows only ssh, add \
                 --tunnel, provided that both centres allow tunnels. If the site reaches this host at another address, for example through NAT, pass --address"
            ),
        }))
    }

    fn ended(&self) -> SiteError {
        SiteError::Failed(format!(
            "the ssh session with {} has ended early; see the messages above. It is safe to repeat this command",
            self.host
        ))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // This closes the agent's standard input first.
        self.ssh.wait().ok();
    }
}

/// Gets the site, the CPU architecture and the program's length. It is one line, because login
/// shells have no common way to quote a line break. The old program stays unless the new one runs.
const INSTALL: &str = concat!(
    r#"set -e; [ "$(uname -sm)" = "Linux $1" ] || { echo "this host runs $(uname -sm), and the "#,
    r#"program is for Linux $1: install Muster there, and use muster join" >&2; exit 1; }; "#,
    r#"mkdir -p "$HOME/.local/bin"; old=$HOME/.local/bin/muster; new=$old.new; "#,
    r#"head -c "$2" > "$new"; [ "$(wc -c < "$new")" -eq "$2" ]; chmod 755 "$new"; "#,
    r#"if cmp -s "$new" "$old"; then rm "$new"; else version=$("$new" version); mv "$new" "$old"; "#,
    r#"echo "installed $version in $HOME/.local/bin" >&2; fi; exec "$old" __site agent "$0""#,
);
