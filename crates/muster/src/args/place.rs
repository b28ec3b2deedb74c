//! Options that select where a workflow command, such as `muster makeflow`, runs its jobs.

use clap::Args;
use muster_plan::arguments::QuotedWords;
use muster_plan::task_options::host_list::ExcludedNames;
use muster_workflow::engine::{Place, Unsupported, Workers};

use super::ManagerListenArgs;

/// Where jobs run.
#[derive(Args, Clone, Debug)]
pub struct PlaceArgs {
    /// Where to run jobs: local (this host), wq (workers that connect to this command), or slurm,
    /// sge, pbs or condor (workers started through that batch system)
    #[arg(
        short = 'T',
        long,
        value_name = "TYPE",
        default_value = "local",
        overrides_with = "batch_type"
    )]
    batch_type: String,
    /// Submit the jobs to a running master, given as a project name or ADDR:PORT
    #[arg(long, alias = "master", value_name = "PROJECT")]
    on: Option<String>,
    /// Maximum number of jobs running on this host at once [default: one per core]
    #[arg(short = 'j', long, value_name = "N", overrides_with = "max_local")]
    max_local: Option<usize>,
    /// Maximum number of jobs assigned to workers at once
    #[arg(short = 'J', long, value_name = "N")]
    max_remote: Option<usize>,
    /// Do not run jobs on this host or site. Repeat the option, or give a list such as
    /// node[01-04],login2
    #[arg(long, value_name = "HOST|SITE", value_parser = ExcludedNames::parse)]
    exclude: Vec<ExcludedNames>,
    #[command(flatten)]
    manager: ManagerListenArgs,
    /// Options for sbatch, qsub or condor_submit
    #[arg(short = 'B', long, value_name = "OPTIONS", allow_hyphen_values = true)]
    batch_options: Option<QuotedWords>,
    /// Number of CPU cores that jobs may use on this host
    #[arg(long, value_name = "N", hide = true)]
    pub local_cores: Option<usize>,
}

/// Debug options that are accepted for compatibility and ignored.
#[derive(Args, Clone, Debug)]
pub struct DebugArgs {
    /// Accepted for compatibility and ignored.
    #[arg(short, long = "debug", short_alias = 'o', alias = "debug-file", hide = true)]
    _debug: Vec<String>,
}

impl PlaceArgs {
    /// Returns where jobs run.
    ///
    /// # Errors
    /// Fails if the batch system or the scheduling algorithm is not supported.
    pub fn place(&self) -> Result<Place, Unsupported> {
        let workers = match self.batch_type.as_str() {
            "local" => Workers::None,
            "wq" | "work_queue" => Workers::External,
            // Use local workers, because Muster does not speak the TaskVine protocol.
            "vine" => Workers::Local,
            "slurm" | "sge" | "uge" | "pbs" | "condor" => Workers::Batch {
                system: self.batch_type.clone(),
                options: self.batch_options.as_ref().map(|options| options.text.clone()),
            },
            other => return Err(Unsupported(format!("-T {other}"))),
        };
        let max_local = self.max_local.or(self.local_cores);
        let max_local = max_local.unwrap_or_else(|| muster_host::machine::cores() as usize);
        let workers = self.on.clone().map_or(workers, Workers::Project);
        let excluded = Vec::from_iter(self.exclude.iter().flat_map(|names| names.0.clone()));
        if !excluded.is_empty() && matches!(workers, Workers::None | Workers::Local) {
            let batch_type = &self.batch_type;
            return Err(Unsupported(format!(
                "--exclude with -T {batch_type}, which runs all jobs on this host,"
            )));
        }
        Ok(Place {
            workers,
            excluded,
            max_local: max_local.clamp(1, LOCAL_MAX),
            max_remote: self.max_remote,
            catalog: self.manager.catalog.clone(),
            listen: self.manager.listen_options(),
            policy: self.manager.policy()?,
        })
    }
}

/// Maximum number of jobs running on this host at once.
const LOCAL_MAX: usize = 1_000;
