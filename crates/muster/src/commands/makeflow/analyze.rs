//! `makeflow_analyze`: checks a workflow, and lists its input and output files.

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::local_path;
use muster_session::FileError;
use muster_workflow::engine::makeflow::{default_log, read_workflow};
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
    let (makeflow, graph) =
        read_workflow(&args.file, &args.language.language(), &default_log(&args.file))?;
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
            let file = local_path(name);
            copy_into_bundle(&file, directory).map_err(|source| FileError::new(file, source))?;
        }
        return print(&format!("{} holds the workflow and its files\n", directory.display()));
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

/// Copies `file` to the same path below `bundle`.
fn copy_into_bundle(file: &Path, bundle: &Path) -> io::Result<()> {
    let mut relative = PathBuf::new();
    for part in file.components() {
        if let Component::Normal(name) = part {
            relative.push(name);
        } else if part == Component::ParentDir && !relative.pop() {
            return Err(io::Error::other(
                "its copy would be outside the bundle; use a path without `..`",
            ));
        }
    }
    let destination = bundle.join(file.strip_prefix("/").unwrap_or(file));
    let inode = |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino()));
    fs::create_dir_all(destination.parent().unwrap_or(bundle))?;
    // Copying a file onto itself would empty it.
    if inode(&destination).ok() != Some(inode(file)?) {
        fs::copy(file, &destination)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundling_damages_no_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("data");
        let bundle = dir.path().join("bundle");
        fs::write(&file, "contents").expect("a file");

        copy_into_bundle(&file, &bundle).expect("a copy");
        // With the bundle `/`, an absolute path is its own destination.
        copy_into_bundle(&file, Path::new("/")).expect("nothing to copy");
        let error = copy_into_bundle(Path::new("../data"), &bundle).expect_err("a refusal");

        assert!(error.to_string().contains("outside the bundle"), "{error}");
        let copy = bundle.join(file.strip_prefix("/").expect("an absolute path"));
        for path in [copy, file] {
            assert_eq!(fs::read(path).expect("a file"), b"contents");
        }
    }
}
