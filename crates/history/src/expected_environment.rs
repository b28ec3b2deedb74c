//! The virtualenv, conda environment and environment modules that were active at a submit.

use muster_proto::outcome::RunResult;
use muster_proto::task::Template;
use muster_transport::host::active_environment::{VARIABLES, checksum, values};
use serde::{Deserialize, Serialize};

/// The virtualenv, conda environment and modules that were active at submission but are not passed
/// to the tasks. Holds one value for each of `VARIABLES`; an empty value is not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedEnvironment([String; 3]);

impl ExpectedEnvironment {
    /// Captures this process's active environments.
    ///
    /// Captures nothing if the user has set `PATH`, `--software` or `--in-place`, because these
    /// supply an environment. Also omits an environment that `command` mentions.
    pub fn of(template: &Template, has_software: bool, command: &[String]) -> ExpectedEnvironment {
        if has_software
            || template.in_place.is_some()
            || template.environment.iter().any(|(name, _)| name == "PATH")
        {
            return ExpectedEnvironment::default();
        }
        ExpectedEnvironment(values().map(|value| {
            if command.iter().any(|word| word.contains(&value)) { String::new() } else { value }
        }))
    }

    /// Returns the kind and the name of each environment that the task's worker did not have.
    pub fn missing_in(&self, run_result: &RunResult) -> Vec<(&'static str, &str)> {
        let environments = self.0.iter().zip(run_result.environment).zip(VARIABLES);
        let missing = environments.filter(|((expected, worker_checksum), _)| {
            !expected.is_empty() && checksum(expected) != *worker_checksum
        });
        missing.map(|((expected, _), (_, kind))| (kind, expected.as_str())).collect()
    }
}
