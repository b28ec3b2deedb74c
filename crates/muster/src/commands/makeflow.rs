//! `muster makeflow`: runs workflows written for Makeflow.

mod analyze;
mod options;
mod other_options;
mod viz;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_session::FileError;
use muster_workflow::engine::makeflow::{clean, run};

use crate::output::TerminalReporter;

pub use analyze::{AnalyzeArgs, analyze};
pub use options::MakeflowArgs;
pub use viz::{VizArgs, viz};

/// Runs or cleans a workflow.
pub fn makeflow(args: &MakeflowArgs) -> Result<ExitCode, CommandError> {
    let options = args.options()?;
    args.other.warn();
    if let Some(directory) = &args.change_directory {
        std::env::set_current_dir(directory).map_err(|source| FileError::new(directory, source))?;
    }
    let Some(clean_scope) = args.clean else {
        return run(&options, &TerminalReporter::default());
    };
    let cleaned = clean(&options, clean_scope.into())?;
    eprintln!("muster: removed {files}", files = counted(cleaned.removed_count, "file"));
    let kept = [
        (cleaned.edited, "changed since the workflow wrote them"),
        (cleaned.foreign, "not written by the workflow, or not entirely"),
    ];
    for (names, reason) in kept.iter().filter(|(names, _)| !names.is_empty()) {
        eprintln!("muster: kept, because {reason}: {}", muster_plan::syntax::format_list(names));
    }
    Ok(ExitCode::Success)
}
