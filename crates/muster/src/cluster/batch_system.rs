//! Finds the batch system of this host.
//!
//! Commands alone prove little: Slurm brings a `qsub`, PBS and Grid Engine share its name, and a
//! workstation may have the commands without a cluster. So each is asked for its list of jobs.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;

use clap::ValueEnum;
use muster_node::host::real_program;
use muster_node::pools::run_command;
use muster_pool::{BatchSystem, Definition};
use muster_proto::sort::IndexSort as _;

use super::ClusterError;

/// The values of `--pool`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
pub enum PoolChoice {
    Auto,
    Slurm,
    #[value(aliases = ["openpbs", "pbspro"])]
    Pbs,
    #[value(aliases = ["sge", "uge"])]
    Gridengine,
    #[value(alias = "condor")]
    Htcondor,
    Local,
    None,
}

impl PoolChoice {
    /// Returns the system that it names, if it names one.
    pub fn system(self) -> Option<BatchSystem> {
        match self {
            PoolChoice::Slurm => Some(BatchSystem::Slurm),
            PoolChoice::Pbs => Some(BatchSystem::Pbs),
            PoolChoice::Gridengine => Some(BatchSystem::GridEngine),
            PoolChoice::Htcondor => Some(BatchSystem::HtCondor),
            PoolChoice::Local => Some(BatchSystem::Local),
            PoolChoice::Auto | PoolChoice::None => None,
        }
    }

    /// Returns whether `--pool` can name a system.
    pub fn can_name(system: &BatchSystem) -> bool {
        PoolChoice::from_str(system.name(), false).is_ok()
    }
}

/// Returns the first batch system that answers, or `Local` if none is set up. Fails if one is set
/// up and does not answer: tasks must not run on a login node because a scheduler is down.
pub fn detect() -> Result<BatchSystem, ClusterError> {
    let mut installed = Vec::from_iter(CANDIDATES.iter().filter(|it| it.is_installed()));
    // A loaded module says which one the user means.
    installed.index_sort_by_key(|candidate| !candidate.has_variable());
    let mut silent = None;
    for candidate in installed {
        let system = candidate.system.clone();
        match list_jobs(&system) {
            Ok(()) => return Ok(system),
            Err(answer) if candidate.is_set_up(&answer) => {
                silent.get_or_insert(ClusterError::SilentBatchSystem {
                    system: system.name(),
                    answer: answer.lines().next().unwrap_or_default().to_owned(),
                });
            }
            Err(_) => {}
        }
    }
    silent.map_or(Ok(BatchSystem::Local), Err)
}

/// Lists the user's jobs, as a pool does.
fn list_jobs(system: &BatchSystem) -> Result<(), String> {
    let definition = Definition::new("up", "0", system.clone());
    let (jobs, user) = (BTreeMap::new(), rustix::process::geteuid().as_raw());
    for command in system.list(&definition, &jobs, user) {
        let ran = run_command(&command.line, &definition.environment);
        system.listed(&definition, &jobs, ran.result()?)?;
    }
    Ok(())
}

/// The signs of a batch system.
struct Candidate {
    system: BatchSystem,
    /// The command that submits jobs.
    program: &'static str,
    /// The variable that names its configuration.
    variable: &'static str,
    /// Its configuration, without that variable.
    file: Option<&'static str>,
    /// What its commands say if they have a configuration and the server is down.
    outage_texts: &'static [&'static str],
}

impl Candidate {
    fn is_installed(&self) -> bool {
        let search_path = env::var_os("PATH").unwrap_or_default();
        real_program(self.program, None).is_ok_and(|program| {
            env::split_paths(&search_path).any(|dir| dir.join(&program).is_file())
        })
    }

    fn has_variable(&self) -> bool {
        env::var_os(self.variable).is_some_and(|value| !value.is_empty())
    }

    fn is_set_up(&self, answer: &str) -> bool {
        self.has_variable()
            || self.file.is_some_and(|file| Path::new(file).exists())
            || self.outage_texts.iter().any(|text| answer.contains(text))
    }
}

/// Grid Engine comes before PBS, whose commands for a list it also has.
static CANDIDATES: [Candidate; 4] = [
    Candidate {
        system: BatchSystem::Slurm,
        program: "sbatch",
        variable: "SLURM_CONF",
        file: None,
        outage_texts: &["slurm_load_jobs", "Unable to contact", "timed out"],
    },
    Candidate {
        system: BatchSystem::GridEngine,
        program: "qsub",
        variable: "SGE_ROOT",
        file: None,
        outage_texts: &[],
    },
    Candidate {
        system: BatchSystem::Pbs,
        program: "qsub",
        variable: "PBS_CONF_FILE",
        file: Some("/etc/pbs.conf"),
        outage_texts: &["cannot connect to server"],
    },
    Candidate {
        system: BatchSystem::HtCondor,
        program: "condor_submit",
        variable: "CONDOR_CONFIG",
        file: Some("/etc/condor/condor_config"),
        outage_texts: &[],
    },
];
