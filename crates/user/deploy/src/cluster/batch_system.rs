//! Detects which batch system is available on this host.
//!
//! Detection asks each system to list its jobs, because finding a command is not enough: Slurm, PBS
//! and Grid Engine all ship a `qsub`, and a workstation may have the commands without a cluster.

use std::collections::BTreeMap;
use std::path::Path;

use clap::ValueEnum;
use muster_host::machine::non_empty_variable;
use muster_node::host::real_program;
use muster_node::pools::run_command;
use muster_pool::systems::{CommandLine, DetectionHints};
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
    #[value(alias = "k8s")]
    Kubernetes,
    Local,
    None,
}

impl PoolChoice {
    /// Returns the chosen batch system, or `None` for `auto`, `none` and a system that has settings.
    pub fn system(self) -> Option<BatchSystem> {
        BatchSystem::named(self.to_possible_value()?.get_name())
    }

    /// Returns whether a pool of `system` satisfies this choice.
    pub fn admits(self, system: &BatchSystem) -> bool {
        PoolChoice::from_str(system.name(), false)
            .is_ok_and(|named| [PoolChoice::Auto, PoolChoice::None, named].contains(&self))
    }

    /// Returns whether `system` is one of the values that `--pool` accepts.
    pub fn can_name(system: &BatchSystem) -> bool {
        PoolChoice::from_str(system.name(), false).is_ok()
    }
}

/// Returns the first batch system that responds, or `Local` if none is configured.
///
/// Fails if a batch system is configured but does not respond. Falling back to `Local` in that case
/// would run tasks on a login node.
pub fn detect() -> Result<BatchSystem, ClusterError> {
    let mut installed = Vec::from_iter(
        BatchSystem::WITHOUT_SETTINGS
            .into_iter()
            .filter_map(|system| Some((system.signs()?, system))),
    );
    installed.retain(|(hints, _)| is_installed(hints.program));
    // Each system has a typical environment variable. If it is set, the user has loaded that system
    // (`module load`), so try that system first.
    installed.sort_by_key(|(hints, _)| non_empty_variable(hints.variable).is_none());
    let mut outage = None;
    for (hints, system) in installed {
        match list_jobs(&system) {
            Ok(()) => return Ok(system),
            Err(error_text) if is_configured(&hints, &error_text) => {
                outage.get_or_insert(ClusterError::SilentBatchSystem {
                    system: system.name(),
                    answer: error_text.lines().next().unwrap_or_default().to_owned(),
                });
            }
            Err(_) => {}
        }
    }
    let unsupported = find_unsupported().map(ClusterError::UnsupportedBatchSystem);
    unsupported.or(outage).map_or(Ok(BatchSystem::Local), Err)
}

/// Lists the user's jobs with the same commands that a pool uses, to check that `system` works.
fn list_jobs(system: &BatchSystem) -> Result<(), String> {
    let definition = Definition::new("up", "0", system.clone());
    let jobs = BTreeMap::new();
    let user = rustix::process::geteuid().as_raw();
    for command in system.list(&definition, &jobs, user) {
        let output = run_command(&command.line, &definition.environment);
        system.listed(&definition, &jobs, output.result()?)?;
    }
    Ok(())
}

fn is_installed(program: &str) -> bool {
    real_program(program, None).is_ok_and(|program| which::which(program).is_ok())
}

/// Returns whether a batch system is set up on this host, judging by its environment variable, its
/// configuration file or an error that indicates an outage.
fn is_configured(hints: &DetectionHints, error_text: &str) -> bool {
    non_empty_variable(hints.variable).is_some()
        || hints.file.is_some_and(|file| Path::new(file).exists())
        || hints.outage_texts.iter().any(|text| error_text.contains(text))
}

/// Returns the name of a batch system that responds on this host but that Muster does not support.
fn find_unsupported() -> Option<&'static str> {
    let responds = |list_command: &str| {
        let line = CommandLine {
            words: list_command.split(' ').map(str::to_owned).collect(),
            ..CommandLine::default()
        };
        // Some LSF releases fail with "No unfinished job found" if the queue is empty. Treat that
        // as a response.
        is_installed(&line.words[0])
            && run_command(&line, &BTreeMap::new())
                .result()
                .err()
                .is_none_or(|error| error.contains("job found"))
    };
    UNSUPPORTED.into_iter().find(|(_, list_command)| responds(list_command)).map(|(name, _)| name)
}

/// Unsupported batch systems, as pairs of a name and the command that lists jobs.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("LSF", "bjobs"),
    ("Flux", "flux jobs"),
    ("OAR", "oarstat"),
    ("LoadLeveler", "llq"),
    ("Fujitsu's job scheduler", "pjstat"),
];
