//! `makeflow_viz`: prints a workflow's graph in Graphviz or JSON format.

use std::path::PathBuf;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_workflow::engine::makeflow::{default_log, read_workflow};
use muster_workflow::makeflow::view::{to_dot, to_json};

use super::options::LanguageArgs;
use crate::output::print;

/// Print a Makeflow workflow as a graph
#[derive(Args, Debug)]
#[command(version, disable_version_flag = true)]
pub struct VizArgs {
    /// Workflow file
    file: PathBuf,
    #[command(flatten)]
    language: LanguageArgs,
    /// Output format: dot (for Graphviz) or json
    #[arg(short = 'D', long, value_name = "FORMAT", default_value = "dot", value_parser = ["dot", "json"])]
    display: String,
    /// Print the version
    #[arg(short = 'v', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
}

pub fn viz(args: &VizArgs) -> Result<ExitCode, CommandError> {
    let (makeflow, _) =
        read_workflow(&args.file, &args.language.language(), &default_log(&args.file))?;
    match args.display.as_str() {
        "json" => print(&format!("{:#}\n", to_json(&makeflow))),
        _ => print(&to_dot(&makeflow)),
    }
}
