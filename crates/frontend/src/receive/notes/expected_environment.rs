//! Warns if tasks have run without the venv, conda environment or modules of their submitter.

use muster_node::active_environment::{VARIABLES, checksum, values};
use muster_proto::outcome::RunResult;
use muster_proto::task::Template;
use serde::{Deserialize, Serialize};

use super::{Syntax, shown};

/// The software environment that was active at submission but is not passed to the tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedEnvironment([String; 3]);

impl ExpectedEnvironment {
    /// Returns what is active in this process, unless the tasks get a `PATH` or software, or their
    /// command names the environment itself.
    pub fn of(template: &Template, has_software: bool, command: &[String]) -> ExpectedEnvironment {
        if has_software
            || template.in_place.is_some()
            || template.environment.iter().any(|(name, _)| name == "PATH")
        {
            return ExpectedEnvironment::default();
        }
        ExpectedEnvironment(values().map(|value| {
            if command.iter().any(|word| word.contains(&value)) {
                String::new()
            } else {
                value
            }
        }))
    }

    /// Returns a warning if the worker of a task had another environment.
    pub fn compare(&self, ran: &RunResult, syntax: Syntax) -> Option<String> {
        let all = self.0.iter().zip(ran.environment).zip(VARIABLES);
        let lacking = all.filter(|((own, theirs), _)| !own.is_empty() && checksum(own) != *theirs);
        let lacking =
            Vec::from_iter(lacking.map(|((own, _), (_, kind))| format!("{kind} {}", shown(own))));
        let (pass, software) = match syntax {
            Syntax::CommandLine => ("--env-all", "--software"),
            Syntax::Python => ("env_all=True", "software="),
        };
        (!lacking.is_empty()).then(|| {
            format!(
                "tasks ran in the environment of worker {}, not with your {}. With a shared disk, \
                 add {pass} or {}; without one, send a packed environment with {software}",
                shown(&ran.worker),
                lacking.join(" and "),
                syntax.in_place()
            )
        })
    }
}
