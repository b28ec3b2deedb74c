//! `makeflow_analyze`: checks a workflow, and lists its input and output files.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use muster_engine::makeflow::{default_log, read_workflow};
use muster_frontend::FileError;
use muster_frontend::describe::sandbox_path::local_path;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_workflow::makeflow::view::Shape;

use super::options::LanguageArgs;
use crate::output::print;

/// Check a Makeflow workflow, or list its files
#[derive(Args, Debug)]
#[command(version, disable_version_flag = true)]
pub struct AnalyzeArgs {
    /// Workflow file
    file: PathBuf,
    #[command(flatten)]
    language: LanguageArgs,
    /// Only check the workflow for errors
    #[arg(short = 'k', long)]
    syntax_check: bool,
    /// List the workflow's input files
    #[arg(short = 'I', long)]
    show_input: bool,
    /// List the workflow's output files
    #[arg(short = 'O', long)]
    show_output: bool,
    /// Print the number of rules, and how many can run in parallel
    #[arg(short = 'i', long)]
    analyze_exec: bool,
    /// Copy the workflow and the files that it reads to a new directory
    #[arg(short = 'b', long, value_name = "DIR")]
    bundle_dir: Option<PathBuf>,
    /// Print the version
    #[arg(short = 'v', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
}

pub fn analyze(args: &AnalyzeArgs) -> Result<ExitCode, CommandError> {
    let (makeflow, graph) = read_workflow(
        &args.file,
        &args.language.language(),
        &default_log(&args.file),
    )?;
    if args.syntax_check {
        return print(&format!("{}: the syntax is valid\n", args.file.display()));
    }
    let mut lines = Vec::new();
    let mut is_listed = vec![false; makeflow.files.len()];
    for rule in &makeflow.rules {
        let inputs = rule.inputs.iter();
        // The workflow's inputs are the files that no rule creates.
        let inputs = inputs.filter(|input| graph.producer_of(&makeflow, input.file).is_none());
        let inputs = inputs.filter(|_| args.show_input || args.bundle_dir.is_some());
        let outputs = rule.outputs.iter().filter(|_| args.show_output);
        for file in inputs.chain(outputs) {
            if !std::mem::replace(&mut is_listed[file.file as usize], true) {
                lines.push(makeflow.name(file).to_owned());
            }
        }
    }
    if let Some(directory) = &args.bundle_dir {
        lines.push(args.file.display().to_string());
        for name in &lines {
            let destination = directory.join(name.trim_start_matches('/'));
            let parent = destination.parent().unwrap_or(directory);
            let copied =
                fs::create_dir_all(parent).and_then(|()| fs::copy(local_path(name), &destination));
            copied.map_err(|source| FileError::new(local_path(name), source))?;
        }
        return print(&format!(
            "{} holds the workflow and its files\n",
            directory.display()
        ));
    }
    if args.analyze_exec {
        let shape = Shape::of(&graph);
        lines.push(format!("num_of_tasks\t{}", shape.rules));
        lines.push(format!("depth\t{}", shape.depth));
        lines.push(format!("width_uniform_task\t{}", shape.width));
    }
    lines.push(String::new());
    print(&lines.join("\n"))
}
