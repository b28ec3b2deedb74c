//! Warns if tasks ran without the virtualenv, conda environment or environment modules that were
//! active when they were submitted.

use muster_proto::outcome::RunResult;
use muster_proto::task::Template;
use muster_transport::host::active_environment::{VARIABLES, checksum, values};
use serde::{Deserialize, Serialize};

use super::{Syntax, printable};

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

    /// Returns a warning if the task's worker had a different environment.
    pub fn compare(&self, run_result: &RunResult, syntax: Syntax) -> Option<String> {
        let environments = self.0.iter().zip(run_result.environment).zip(VARIABLES);
        let missing = environments.filter(|((expected, worker_checksum), _)| {
            !expected.is_empty() && checksum(expected) != *worker_checksum
        });
        let missing = Vec::from_iter(
            missing.map(|((expected, _), (_, kind))| format!("{kind} {}", printable(expected))),
        );
        let (env_option, software_option) = match syntax {
            Syntax::CommandLine => ("--env-all", "--software"),
            Syntax::Python => ("env_all=True", "software="),
        };
        (!missing.is_empty()).then(|| {
            format!(
                "tasks ran in the environment of worker {}, not with your {}. With a shared disk, \
                 add {env_option} or {}; without one, send a packed environment with {software_option}",
                printable(&run_result.worker),
                missing.join(" and "),
                syntax.in_place()
            )
        })
    }
}
