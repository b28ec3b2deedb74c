//! Errors shared by the workflow engines.

use muster_proto::diagnostic::{Diagnostic, ExitCode};

/// The user requested a feature of the original tool, such as Makeflow, that Muster does not
/// support.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not supported; see `--help` for what is supported")]
pub struct Unsupported(pub String);

impl Diagnostic for Unsupported {
    fn code(&self) -> &'static str {
        "MU0511"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
