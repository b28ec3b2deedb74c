//! Options for commands that wait for tasks and download their outputs.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_proto::Span;

use crate::args::values::parse_span;

/// Options for receiving task outcomes.
#[derive(Args, Debug)]
pub struct ReceiveArgs {
    /// Directory to download outputs to [default: the --output-dir of `muster submit`; each task's
    /// own directory if the tasks come from several; otherwise the current directory]
    #[arg(long, value_name = "DIR")]
    pub output_dir: Option<PathBuf>,
    /// Stop waiting after this time; the tasks keep running
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    pub timeout: Option<Span>,
    /// Print JSON lines: the submitted tasks, then each outcome
    #[arg(long)]
    pub json: bool,
}

impl ReceiveArgs {
    /// Returns the given output directory, or else the current one.
    pub fn output_dir(&self) -> &Path {
        self.output_dir.as_deref().unwrap_or(Path::new("."))
    }
}
