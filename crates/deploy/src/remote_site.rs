//! Sets up and removes sites over ssh, and keeps ssh tunnels to them.
//!
//! ```text
//! muster site add ──session──> ssh ──> agent ──(login shell, right login node)──> cluster
//!                 <── protocol: one JSON line for each request and reply ──
//! foreman ──> loopback port ──ssh -R──> tunnel_proxy ──> masters and replicas
//! ```
//!
//! A session first copies the `muster` executable to the site, so both ends are always the same
//! build.

mod agent;
mod login;
pub mod protocol;
pub mod reach;
pub mod redundancy;
mod removal;
pub mod session;
pub mod ssh;
pub mod tunnel;
mod tunnel_proxy;

use std::io;
use std::path::PathBuf;

use clap::Subcommand;
use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use serde::{Deserialize, Serialize};

use crate::private_file;

/// The internal commands behind `muster site add` and `muster site remove`.
#[derive(Subcommand, Debug)]
pub enum HelperCommand {
    Agent(agent::AgentArgs),
    Tunnel(tunnel::TunnelArgs),
    /// Print the variables, umask and limits of this process
    Environment,
}

impl HelperCommand {
    /// Runs the command.
    pub fn run(&self) -> Result<ExitCode, CommandError> {
        match self {
            HelperCommand::Agent(args) => agent::run(args),
            HelperCommand::Tunnel(args) => tunnel::run(args),
            HelperCommand::Environment => login::print_environment(),
        }
    }
}

/// What the first host remembers of a `muster site add`. The site remembers its pool and data.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteRecord {
    /// The value of `--ssh`.
    pub ssh: Option<String>,
    /// The values of `--address`.
    pub addresses: Vec<String>,
    /// The project for which it was added.
    pub project: Option<String>,
}

impl SiteRecord {
    /// Reads the record of a site. It is empty if an earlier release has added the site.
    pub fn read(site: &str) -> Result<SiteRecord, CommandError> {
        Ok(private_file::read(&SiteRecord::path(site)?)?.unwrap_or_default())
    }

    /// Returns the path of a site's record.
    pub fn path(site: &str) -> Result<PathBuf, CommandError> {
        Ok(dirs::state()?
            .join("added-sites")
            .join(format!("{site}.json")))
    }
}

/// A site cannot be added or removed.
#[derive(Debug, thiserror::Error)]
pub enum SiteError {
    /// The command line lacks something.
    #[error("{0}")]
    Usage(String),
    /// A step has failed or would do harm. The text says what to do.
    #[error("{0}")]
    Failed(String),
}

impl Diagnostic for SiteError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            SiteError::Usage(_) => ExitCode::Usage,
            SiteError::Failed(_) => ExitCode::Failed,
        }
    }
}

/// Returns a random number, for ports and probes.
fn random() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};

    RandomState::new().hash_one(())
}

fn stdout_error(source: io::Error) -> FileError {
    FileError::new("standard output", source)
}
