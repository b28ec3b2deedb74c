//! Options of workflow commands that say where their jobs run.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::Sender;

use clap::Args;
use muster_client::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_client::{FileError, dirs};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::task::{Algorithm, Policy};

use super::ManagerListenArgs;
use crate::host;
use crate::jobs::{JobEvent, JobManager, ManagerPlace};
use crate::runtime::runtime;

/// An option of another program that this one does not have.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not supported; `--help` lists what is")]
pub struct Unsupported(pub String);

impl Diagnostic for Unsupported {
    fn code(&self) -> &'static str {
        "MU0511"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Where jobs run.
#[derive(Args, Clone, Debug)]
pub struct PlaceArgs {
    /// Where jobs run: local; wq, for workers that connect to this command; or slurm, sge or condor, which start them
    #[arg(
        short = 'T',
        long,
        value_name = "TYPE",
        default_value = "local",
        overrides_with = "batch_type"
    )]
    pub batch_type: String,
    /// Run the jobs at the running master of this project
    #[arg(long, value_name = "PROJECT")]
    on: Option<String>,
    /// Jobs that run on this host at a time [default: one for each core]
    #[arg(short = 'j', long, value_name = "N", overrides_with = "max_local")]
    pub max_local: Option<usize>,
    /// Jobs that workers have at a time
    #[arg(short = 'J', long, value_name = "N")]
    pub max_remote: Option<usize>,
    #[command(flatten)]
    manager: ManagerListenArgs,
    /// Options for sbatch, qsub or condor_submit
    #[arg(short = 'B', long, value_name = "OPTIONS", allow_hyphen_values = true)]
    batch_options: Option<String>,
    /// Cores of this host that jobs may use
    #[arg(long, value_name = "N", hide = true)]
    local_cores: Option<usize>,
}

/// Options for debugging, without a meaning here.
#[derive(Args, Clone, Debug)]
pub struct DebugArgs {
    /// Without a meaning here.
    #[arg(
        short,
        long = "debug",
        short_alias = 'o',
        alias = "debug-file",
        hide = true
    )]
    _debug: Vec<String>,
}

impl PlaceArgs {
    /// Refuses a system that is not supported.
    pub fn check_supported(&self) -> Result<(), Unsupported> {
        match self.batch_type.as_str() {
            "local" | "wq" | "work_queue" | "vine" | "slurm" | "sge" | "uge" | "condor" => Ok(()),
            other => Err(Unsupported(format!("-T {other}"))),
        }
    }

    /// Whether jobs run on this host, without workers.
    pub fn is_local(&self) -> bool {
        self.on.is_none() && self.batch_type == "local"
    }

    /// The project at whose running master the jobs run, if one was named.
    pub fn project(&self) -> Option<&str> {
        self.on.as_deref()
    }

    /// The number of jobs that run here at a time.
    pub fn max_local(&self) -> usize {
        let cores = || host::cores() as usize;
        let limit = self.max_local.or(self.local_cores);
        limit.unwrap_or_else(cores).clamp(1, LOCAL_MAX)
    }

    /// Returns the running master that gets the jobs, if one does.
    pub fn master(&self) -> Option<MasterLocation> {
        Some(MasterLocation {
            project: Some(self.on.clone()?),
            address: None,
            catalog: self.manager.catalog.clone().map(|address| vec![address]),
            keys: None,
            includes_runs: false,
        })
    }

    /// Opens the queue for jobs that run at workers, if they do.
    pub fn open_manager(
        &self,
        events: &Sender<JobEvent>,
    ) -> Result<Option<JobManager>, CommandError> {
        self.check_supported()?;
        let policy = self.manager.policy()?;
        if let Some(master) = self.master() {
            let address = runtime()?.block_on(async {
                // The queue would bear with an absent master for much longer.
                let client = master.connect(CONNECT_TIMEOUT).await?;
                let address = client.address();
                client.close().await;
                Ok::<_, CommandError>(address)
            })?;
            let place = ManagerPlace::At(address);
            return JobManager::open(&place, dirs::keys()?, policy, events.clone()).map(Some);
        }
        if self.batch_type == "local" {
            return Ok(None);
        }
        let mut manager = self.manager.open(policy, events)?;
        match self.batch_type.as_str() {
            // Its workers speak another protocol.
            "vine" => {
                let cores = u32::try_from(self.max_local()).unwrap_or(1);
                manager.add_local_worker(cores)?;
            }
            "wq" | "work_queue" => {}
            system => {
                let options = self.batch_options.as_deref();
                manager.add_batch_workers(system, self.max_remote.unwrap_or(10), options)?;
            }
        }
        Ok(Some(manager))
    }
}

impl ManagerListenArgs {
    /// How jobs are scheduled.
    fn policy(&self) -> Result<Policy, Unsupported> {
        let algorithm = match &self.schedule {
            None => Algorithm::FirstCome,
            Some(name) => {
                let known = Algorithm::ALL.into_iter().find(|(_, known)| known == name);
                known
                    .ok_or_else(|| Unsupported(format!("the schedule {name}")))?
                    .0
            }
        };
        Ok(Policy {
            priority: self.priority,
            fast_abort_percent: self.fast_abort.map(|factor| (factor * 100.0) as u32),
            algorithm,
            ..Policy::default()
        })
    }

    /// Starts a master for workers that connect to this command.
    fn open(&self, policy: Policy, events: &Sender<JobEvent>) -> Result<JobManager, CommandError> {
        let port = match &self.port_file {
            Some(_) => 0,
            None => self.port,
        };
        let keys = match &self.password {
            None => dirs::keys()?,
            Some(file) => {
                let password = fs::read(file).map_err(|source| FileError::new(file, source))?;
                muster_client::work_queue::keys_of_password(&password)?
            }
        };
        let place = ManagerPlace::Here {
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port),
            project: self.name.clone().unwrap_or_else(|| "workflow".to_owned()),
            catalog: self.catalog.clone().into_iter().collect(),
        };
        let manager = JobManager::open(&place, keys, policy, events.clone())?;
        let port = manager.address().port();
        if let Some(file) = &self.port_file {
            crate::jobs::write_port(file, port)?;
        }
        eprintln!("muster: workers connect to port {port}: work_queue_worker HOST {port}");
        Ok(manager)
    }
}

/// Jobs on this host at a time.
const LOCAL_MAX: usize = 1_000;
