//! Errors of the simulator's commands.

use std::io;
use std::path::PathBuf;

use muster_proto::diagnostic::{Diagnostic, ExitCode};
use muster_sim::replay::NotReplayable;
use muster_sim::scenario::InvalidScenario;

/// Why a scenario, a `--set` override or a saved report cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SimError {
    /// The name matches neither a built-in scenario nor a file.
    #[error(
        "no scenario is called {name:?} and there is no such file; {}, and `muster sim list` shows all",
        format_suggestions(near)
    )]
    Unknown {
        name: String,
        /// Similar scenario names to suggest.
        near: Vec<String>,
    },
    /// The scenario's file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// The scenario is invalid.
    #[error("{path}: {bad}")]
    Scenario {
        /// The file, or the name of the scenario.
        path: String,
        /// The error, with its line.
        bad: InvalidScenario,
    },
    /// The value of `--set` is invalid.
    #[error("--set: {0}")]
    Set(InvalidScenario),
    /// A file does not contain reports.
    #[error("{path}: line {line} holds no report of `muster sim run --json`")]
    Saved {
        path: String,
        /// The 1-based line number.
        line: usize,
    },
    /// A comparison was given fewer than two scenarios or reports.
    #[error(
        "there is nothing to compare {name} with: name another scenario or a saved report, or \
         give a --set with several values"
    )]
    Alone { name: String },
    /// A journal holds nothing to replay.
    #[error("there is nothing to replay in {}: {why}", path.display())]
    Replay { path: PathBuf, why: NotReplayable },
}

impl Diagnostic for SimError {
    fn code(&self) -> &'static str {
        match self {
            SimError::Unknown { .. } => "MU0601",
            SimError::File { .. } => "MU0602",
            SimError::Scenario { .. } => "MU0603",
            SimError::Set(_) => "MU0604",
            SimError::Saved { .. } => "MU0605",
            SimError::Alone { .. } => "MU0606",
            SimError::Replay { .. } => "MU0607",
        }
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

fn format_suggestions(similar_names: &[String]) -> String {
    match similar_names {
        [] => "no scenario has a similar name".to_owned(),
        [one] => format!("the nearest is {one}"),
        several => format!("the nearest are {}", several.join(", ")),
    }
}
