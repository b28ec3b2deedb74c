//! An ssh session with a site. It sends requests to the agent and reads the replies.

use std::fs;
use std::io::BufReader;
use std::process::{Child, ChildStdout, Stdio};

use muster_proto::diagnostic::CommandError;
use serde::de::DeserializeOwned;

use super::protocol::{self, Failure, Hello, Request};
use super::ssh::{Prompts, Ssh};
use super::{SiteError, install};

/// A connection to a running agent. The agent exits when the session is dropped.
pub struct Session {
    host: String,
    ssh: Child,
    replies: BufReader<ChildStdout>,
}

impl Session {
    /// Logs in, and starts this program as the agent of a site. An executable that the site already
    /// has is not replaced yet; see [`crate::upgrade::open_site`].
    pub(crate) fn open(ssh: &Ssh, site: &str, prompts: Prompts) -> Result<Session, CommandError> {
        let (child, replies) = install::agent(ssh, site, prompts)?;
        let mut session = Session { host: ssh.host.clone(), ssh: child, replies };
        protocol::receive::<Hello>(&mut session.replies).ok_or_else(|| session.ended_error())?;
        Ok(session)
    }

    /// Starts a site's already installed agent. Fails if ssh would have to prompt the user.
    pub fn open_unattended(ssh: &Ssh, site: &str) -> Result<Session, SiteError> {
        let stderr_file = tempfile::NamedTempFile::new().map_err(install::ssh_error)?;
        let spawn = || {
            ssh.unattended(&install::agent_command(&[site]))?
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(stderr_file.reopen()?)
                .spawn()
        };
        let mut child = spawn().map_err(install::ssh_error)?;
        let replies = BufReader::new(child.stdout.take().expect("the streams of ssh are piped"));
        let mut session = Session { host: ssh.host.clone(), ssh: child, replies };
        match protocol::receive::<Hello>(&mut session.replies) {
            Some(hello) if hello.release == *install::RELEASE => Ok(session),
            Some(_) => Err(SiteError::Failed("it runs another release of Muster".to_owned())),
            None => {
                drop(session);
                Err(SiteError::from_ssh_stderr(
                    &ssh.host,
                    &String::from_utf8_lossy(&fs::read(&stderr_file).unwrap_or_default()),
                ))
            }
        }
    }

    /// Sends a request, and returns the agent's answer.
    pub fn send_request<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, SiteError> {
        self.send(request)?;
        self.receive()
    }

    pub(crate) fn send(&mut self, request: &Request) -> Result<(), SiteError> {
        protocol::send(self.ssh.stdin.as_mut().expect("the streams of ssh are piped"), request)
            .map_err(|_| self.ended_error())
    }

    /// Waits for the answer to the last request.
    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> Result<T, SiteError> {
        let answer: Result<T, Failure> =
            protocol::receive(&mut self.replies).ok_or_else(|| self.ended_error())?;
        let host = &self.host;
        answer.map_err(|failure| SiteError::Failed(match failure {
            Failure::Other(text) => format!("at {host}: {text}"),
            Failure::NoRoute(text) => format!(
                "{host} cannot connect to this host: {text}. If a firewall allows only ssh, add \
                 --tunnel, provided that both centres allow tunnels. If the site reaches this host at another address, for example through NAT, pass --address"
            ),
        }))
    }

    fn ended_error(&self) -> SiteError {
        SiteError::SessionEnded(self.host.clone())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // `wait` first closes the agent's standard input, which makes the agent exit.
        self.ssh.wait().ok();
    }
}
