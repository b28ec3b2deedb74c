//! Errors that several commands share. All others are defined where they arise.

use muster_proto::diagnostic::{Diagnostic, ExitCode};

pub use muster_node::runtime::SystemError;

/// A value cannot be written as JSON.
#[derive(Debug, thiserror::Error)]
#[error("cannot print JSON: {0}")]
pub struct JsonError(#[source] pub serde_json::Error);

impl Diagnostic for JsonError {
    fn code(&self) -> &'static str {
        "MU0106"
    }
}

/// The options passed clap's checks, but are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOptions(pub String);

impl Diagnostic for InvalidOptions {
    fn code(&self) -> &'static str {
        "MU0502"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
