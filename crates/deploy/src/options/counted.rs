//! The counted resources of a worker, of the workers of a pool, or of a project.

use muster_frontend::describe::task_options::values::check_counted;
use muster_proto::counted::Counted;
use muster_proto::diagnostic::{Diagnostic, ExitCode};

/// `--resource` is given too often.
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

/// Returns the amounts that the options give.
pub fn counted_resources(given: &[(String, u32)]) -> Result<Counted, TooManyResources> {
    let counted = given.iter().cloned().collect();
    check_counted(&counted)
        .map(|()| counted)
        .map_err(TooManyResources)
}
