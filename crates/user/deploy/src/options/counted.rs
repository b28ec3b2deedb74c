//! Validates `--resource NAME=N`, which declares a counted resource, such as software licences, for
//! a worker, a pool or a project.

use muster_plan::task_options::values::check_counted;
use muster_proto::counted::Counted;
use muster_proto::diagnostic::{Diagnostic, ExitCode};

/// The command has too many `--resource` options.
#[derive(Debug, thiserror::Error)]
#[error("too many --resource: {0}")]
pub struct TooManyResources(String);

impl Diagnostic for TooManyResources {
    fn code(&self) -> &'static str {
        "MU0208"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Collects the `--resource` options into a map, and checks it against the limits.
pub fn counted_resources(options: &[(String, u32)]) -> Result<Counted, TooManyResources> {
    let resources = options.iter().cloned().collect();
    check_counted(&resources).map(|()| resources).map_err(TooManyResources)
}
