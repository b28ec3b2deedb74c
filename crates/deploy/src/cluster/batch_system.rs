//! Finds the batch system of this host.
//!
//! Detection asks each system to list its jobs, because finding a command is not enough: Slurm, PBS
//! and Grid Engine all ship a `qsub`, and a workstation may have the commands without a cluster.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;

use clap::ValueEnum;
use muster_node::host::real_program;
use muster_node::pools::run_command;
use muster_pool::systems::{CommandLine, Signs};
use muster_pool::{BatchSystem, Definition};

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
    /// Returns the chosen batch system, or `None` for `auto` and `none`.
    pub fn system(self) -> Option<BatchSystem> {
        BatchSystem::named(self.to_possible_value()?.get_name())
    }

    /// Returns whether `--pool` can name a system.
    pub fn can_name(system: &BatchSystem) -> bool {
        PoolChoice::from_str(system.name(), false).is_ok()
    }
}

/// Returns the first batch system that answers, or `Local` if none is set up. Fails if one is set
/// up and does not answer: tasks must not run on a login node because a scheduler is down.
pub fn detect() -> Result<BatchSystem, ClusterError> {
    let mut installed = Vec::from_iter(
        BatchSystem::PLAIN
            .into_iter()
            .filter_map(|system| Some((system.signs()?, system))),
    );
    installed.retain(|(signs, _)| is_installed(signs.program));
    // Prefer a system whose variable is set, because the user has loaded its module.
    installed.sort_by_key(|(signs, _)| !has_variable(signs));
    let mut silent = None;
    for (signs, system) in installed {
        match list_jobs(&system) {
            Ok(()) => return Ok(system),
            Err(answer) if is_set_up(&signs, &answer) => {
                silent.get_or_insert(ClusterError::SilentBatchSystem {
                    system: system.name(),
                    answer: answer.lines().next().unwrap_or_default().to_owned(),
                });
            }
            Err(_) => {}
        }
    }
    let unsupported = find_unsupported().map(ClusterError::UnsupportedBatchSystem);
    unsupported.or(silent).map_or(Ok(BatchSystem::Local), Err)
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

fn is_installed(program: &str) -> bool {
    let search_path = env::var_os("PATH").unwrap_or_default();
    real_program(program, None)
        .is_ok_and(|program| env::split_paths(&search_path).any(|dir| dir.join(&program).is_file()))
}

fn has_variable(signs: &Signs) -> bool {
    env::var_os(signs.variable).is_some_and(|value| !value.is_empty())
}

fn is_set_up(signs: &Signs, answer: &str) -> bool {
    has_variable(signs)
        || signs.file.is_some_and(|file| Path::new(file).exists())
        || signs.outage_texts.iter().any(|text| answer.contains(text))
}

/// Returns the name of a scheduler that answers here, and for which pools have no handler.
fn find_unsupported() -> Option<&'static str> {
    let answers = |listing: &str| {
        let line = CommandLine {
            words: listing.split(' ').map(str::to_owned).collect(),
            ..CommandLine::default()
        };
        // Some releases of LSF fail with "No unfinished job found".
        is_installed(&line.words[0])
            && run_command(&line, &BTreeMap::new())
                .result()
                .err()
                .is_none_or(|error| error.contains("job found"))
    };
    UNSUPPORTED
        .into_iter()
        .find(|(_, listing)| answers(listing))
        .map(|(name, _)| name)
}

/// Other schedulers, each with its command that lists jobs.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("LSF", "bjobs"),
    ("Flux", "flux jobs"),
    ("OAR", "oarstat"),
    ("LoadLeveler", "llq"),
    ("Fujitsu's job scheduler", "pjstat"),
];
