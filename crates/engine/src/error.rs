//! Errors that all engines share.

use muster_proto::diagnostic::{Diagnostic, ExitCode};

/// An option of the emulated tool that Muster does not support.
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
