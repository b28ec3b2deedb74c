//! Replacements for `work_queue_worker`, `work_queue_status` and `work_queue_factory`, for existing
//! launch scripts. They accept Work Queue's options, and start or query Muster processes.
//!
//! `muster` also acts as one of these commands when it is invoked under that command's name.

mod factory;
mod factory_file;
mod pool;
mod status;
mod worker;

use std::fs;

use clap::error::ErrorKind;
use clap::{Args, Command};
use muster_embedded::work_queue::keys_of_password;
use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::find_master::MasterLocation;
use rustix::process::{Signal, set_parent_process_death_signal};

pub use factory::{WorkQueueFactoryArgs, factory};
pub use status::{WorkQueueStatusArgs, status};
pub use worker::{WorkQueueWorkerArgs, worker};

/// Options that select a manager (Work Queue's term for a master) by address or name.
#[derive(Args, Clone, Debug)]
pub struct ManagerArgs {
    /// Host and port of the manager, or HOST:PORT
    #[arg(value_name = "HOST PORT", num_args = 0..=2)]
    manager: Vec<String>,
    /// Name of the manager
    #[arg(
        short = 'M',
        short_alias = 'N',
        long = "manager-name",
        aliases = ["master-name", "project-name"],
        value_name = "NAME"
    )]
    name: Option<String>,
    /// File with the password of the manager
    #[arg(short = 'P', long, value_name = "FILE")]
    password: Option<String>,
    /// Print the version
    #[arg(short = 'v', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
}

impl ManagerArgs {
    /// Returns the manager's address, if it was given.
    fn address(&self) -> Option<String> {
        match &self.manager[..] {
            [] => None,
            [host, port] if port.parse::<u16>().is_ok() => Some(format!("{host}:{port}")),
            [address] if address.contains(':') => Some(address.clone()),
            _ => exit_with_usage("give HOST PORT, or HOST:PORT"),
        }
    }

    /// Converts the options to a `MasterLocation`.
    fn location(&self, catalog: Option<Vec<String>>) -> Result<MasterLocation, CommandError> {
        Ok(MasterLocation {
            project: self.name.clone(),
            address: self.address(),
            catalog,
            keys: self.keys()?.map(Into::into),
            includes_runs: false,
        })
    }

    /// Returns the directory with the keys derived from `--password`, or `None` without that
    /// option.
    fn keys(&self) -> Result<Option<String>, CommandError> {
        let Some(file) = &self.password else {
            return Ok(None);
        };
        let password = fs::read(file).unwrap_or_else(|error| {
            exit_with_usage(&format!("the password file {file} cannot be read: {error}"))
        });
        let keys = keys_of_password(&password)?;
        Ok(Some(keys.to_string_lossy().into_owned()))
    }
}

/// Prints a usage error in clap's format, and exits.
fn exit_with_usage(message: &str) -> ! {
    Command::new("work_queue").error(ErrorKind::ValueValidation, message).exit()
}

/// Asks the kernel for SIGTERM when the parent process exits. The request survives `exec`.
fn exit_with_parent() -> Result<(), DaemonError> {
    set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| DaemonError::System(error.into()))
}
