//! Work Queue-compatible options for commands that accept connections from workers.

use std::path::PathBuf;

use clap::Args;
use muster_proto::task::{Algorithm, Policy};
use muster_workflow::engine::{ListenOptions, Unsupported};

/// Where workers connect, and how their jobs are scheduled.
#[derive(Args, Clone, Debug)]
pub struct ManagerListenArgs {
    /// Port on which this command listens
    #[arg(short, long, value_name = "PORT", default_value_t = 9123, help_heading = HEADING)]
    pub port: u16,
    /// Listen on any port, and write it to this file
    #[arg(short = 'Z', long, alias = "random-port", value_name = "FILE", help_heading = HEADING)]
    pub port_file: Option<PathBuf>,
    /// Project name under which workers find this command
    #[arg(short = 'N', long = "project-name", value_name = "NAME", value_parser = crate::args::values::parse_name, help_heading = HEADING)]
    pub name: Option<String>,
    /// File containing a password that workers must also have
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub password: Option<PathBuf>,
    /// Comma-separated HOST:PORT addresses of the catalog replicas [default for --on:
    /// MUSTER_CATALOG, or the addresses in this host's invitation token]
    #[arg(
        short = 'C',
        long = "catalog-server",
        alias = "catalog",
        value_name = "ADDRESS",
        help_heading = HEADING
    )]
    pub catalog: Option<String>,
    /// Abort a job that takes this many times longer than other jobs, and run it elsewhere
    #[arg(
        short = 'F',
        long = "wq-fast-abort",
        alias = "fast-abort",
        value_name = "FACTOR",
        help_heading = HEADING
    )]
    pub fast_abort: Option<f64>,
    /// How to choose a worker: fcfs (first available), files (most input data cached) or time
    /// (shortest mean run time)
    #[arg(
        short = 'W',
        long = "wq-schedule",
        alias = "schedule",
        value_name = "NAME",
        help_heading = HEADING
    )]
    pub schedule: Option<String>,
    /// Priority of the jobs; higher numbers run first
    #[arg(
        short = 'P',
        long,
        value_name = "N",
        default_value_t = 0,
        allow_hyphen_values = true,
        help_heading = HEADING
    )]
    pub priority: i32,
}

/// The `--help` heading. It is set on each option, because `next_help_heading` would also apply to
/// the enclosing command's options.
const HEADING: &str = "Workers that connect to this command";

impl ManagerListenArgs {
    /// Returns the listen options for the master that this command starts.
    pub fn listen_options(&self) -> ListenOptions {
        ListenOptions {
            port: self.port,
            port_file: self.port_file.clone(),
            name: self.name.clone(),
            password: self.password.clone(),
        }
    }

    /// Returns the scheduling policy for the jobs.
    pub fn policy(&self) -> Result<Policy, Unsupported> {
        let algorithm = match &self.schedule {
            None => Algorithm::FirstCome,
            Some(name) => {
                let known = Algorithm::ALL.into_iter().find(|(_, known)| known == name);
                known.ok_or_else(|| Unsupported(format!("the schedule {name}")))?.0
            }
        };
        Ok(Policy {
            priority: self.priority,
            fast_abort_percent: self.fast_abort.map(|factor| (factor * 100.0) as u32),
            algorithm,
            ..Policy::default()
        })
    }
}
