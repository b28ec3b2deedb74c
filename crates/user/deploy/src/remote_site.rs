//! Sets up and removes sites over ssh. The local command opens a session with an agent.
//!
//! A session first makes sure that both ends run the same release (see `install`). After that, each
//! request and each reply is one line of JSON (see `protocol`). The agent carries out the requests
//! in the environment of a login shell.

mod agent;
pub(crate) mod install;
mod keys;
mod login;
pub mod protocol;
pub mod reach;
pub mod redundancy;
mod removal;
pub mod repair;
pub mod session;
pub mod ssh;
pub(crate) mod ssh_log;
mod supervision;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use clap::Subcommand;
use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::escape::escape_control;
use muster_study::dirs;
use serde::{Deserialize, Serialize};

use crate::upgrade::build::Build;
use crate::{private_file, tunnel};

/// The internal commands behind `muster site add` and `muster site remove`.
#[derive(Subcommand, Debug)]
pub enum HelperCommand {
    Agent(agent::AgentArgs),
    Tunnel(tunnel::keeper::TunnelArgs),
    /// Relay the connections of a user's ssh tunnel
    Relay,
    /// Open the tunnel of a person who has joined with --ssh
    Login {
        keys: PathBuf,
    },
    /// Print the release identifier that `muster site add` compares
    Release,
    /// Print the digest of this executable
    Digest,
    /// Print the variables, umask and limits of this process
    Environment,
}

impl HelperCommand {
    pub fn run(&self) -> Result<ExitCode, CommandError> {
        match self {
            HelperCommand::Agent(args) => agent::run(args),
            HelperCommand::Tunnel(args) => tunnel::keeper::run(args),
            HelperCommand::Relay => {
                tunnel::far_end::run_relay().map_err(DaemonError::System)?;
                Ok(ExitCode::Success)
            }
            HelperCommand::Login { keys } => {
                tunnel::person::open_for_command(keys).map(|()| ExitCode::Success)
            }
            HelperCommand::Release => {
                println!("{}", *install::RELEASE);
                Ok(ExitCode::Success)
            }
            HelperCommand::Digest => {
                println!("{}", Build::current()?.digest);
                Ok(ExitCode::Success)
            }
            HelperCommand::Environment => login::print_environment(),
        }
    }
}

/// The options of `muster site add` that are saved on the user's host. Pool and data options are
/// saved at the site instead.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteRecord {
    /// The value of `--ssh`.
    pub ssh: Option<String>,
    /// The values of `--address`.
    pub addresses: Vec<String>,
    /// The project for which the site was added.
    pub project: Option<String>,
    /// The build of this host when it last set up or upgraded the site.
    pub build: Option<Build>,
}

impl SiteRecord {
    /// Reads a site's record. Returns an empty record for a site that was added by an earlier
    /// release.
    pub fn read(site: &str) -> Result<SiteRecord, CommandError> {
        Ok(private_file::read(&SiteRecord::path(site)?)?.unwrap_or_default())
    }

    /// Reads the records of all sites, by name.
    pub fn all() -> Result<BTreeMap<String, SiteRecord>, CommandError> {
        let entries =
            fs::read_dir(dirs::state()?.join(RECORDS_DIR)).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| {
            Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned())
        });
        names.map(|name| SiteRecord::read(&name).map(|record| (name, record))).collect()
    }

    /// Returns the path of a site's record.
    pub fn path(site: &str) -> Result<PathBuf, CommandError> {
        Ok(dirs::state()?.join(RECORDS_DIR).join(format!("{site}.json")))
    }
}

/// A site cannot be added or removed.
#[derive(Debug, thiserror::Error)]
pub enum SiteError {
    /// An option is missing or invalid.
    #[error("{0}")]
    Usage(String),
    /// A step failed, or was refused as unsafe. The message tells the user what to do.
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    LoginRejected(String),
    #[error(
        "the ssh session with {0} has ended early; see the messages above. It is safe to repeat this command"
    )]
    SessionEnded(String),
    #[error("ssh to {0} has failed; see the messages above")]
    Unreachable(String),
    #[error("this executable cannot run at {0}, so nothing was changed there. Install the portable build of Muster {version} for that host as ~/.local/bin/muster (`cargo xtask release` builds it), and repeat this command", version = env!("CARGO_PKG_VERSION"))]
    CannotRun(String),
}

impl SiteError {
    /// Builds an error from the standard error of a failed `ssh`.
    fn from_ssh_stderr(host: &str, stderr: &str) -> SiteError {
        let log = ssh_log::SshLog(stderr.to_owned());
        let message = format!(
            "ssh to {host} has failed: {}",
            escape_control(log.reason().unwrap_or("ssh has exited").trim_end_matches('.'))
        );
        if log.rejection().is_some() {
            SiteError::LoginRejected(message)
        } else {
            SiteError::Failed(message)
        }
    }
}

impl Diagnostic for SiteError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            SiteError::Usage(_) => ExitCode::Usage,
            SiteError::Failed(_)
            | SiteError::LoginRejected(_)
            | SiteError::SessionEnded(_)
            | SiteError::Unreachable(_)
            | SiteError::CannotRun(_) => ExitCode::Failed,
        }
    }
}

const RECORDS_DIR: &str = "added-sites";
