//! `--dry-run`: prints each task's command line and, with `--files`, its inputs and outputs.

use std::fmt::Write as _;
use std::io::{self, Write};

use muster_host::output::print_warnings;
use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::{Ensemble, EnsembleSpec, InputFiles};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_proto::task::{OutputLocation, ReturnWhen};
use muster_proto::text::quantity::counted;
use muster_session::FileError;

use crate::output::shell_quote;

/// Checks all input files, and prints each task's command line, quoted for a shell.
///
/// With `--files`, `files` holds the task options and the output directory. Each task's inputs and
/// outputs are then listed as shell comments below its command line.
///
/// # Errors
/// Fails if a file cannot be read, or the tasks are invalid.
pub fn dry_run(
    ensemble: &Ensemble,
    mut input_files: InputFiles,
    files: Option<(&EnsembleSpec, &PlaceholderText)>,
) -> Result<ExitCode, CommandError> {
    ensemble.template(&mut input_files)?;
    let mut stdout = io::stdout().lock();
    for row in 0..ensemble.task_count() {
        ensemble.tasks(&mut input_files, row..row + 1)?;
        let inputs = ensemble.planned_inputs(row).into_iter().map(|input| input.name);
        let directory = ensemble.seen_files().filter(|files| !files.is_empty());
        let inputs = Vec::from_iter(directory.map(|_| ".".to_owned()).into_iter().chain(inputs));
        let mut text = shell_quote(&ensemble.shown_command_of(row));
        let resource_options = ensemble.request_words(row);
        if !resource_options.is_empty() {
            text += &format!("  # {}", shell_quote(&resource_options));
        }
        match files {
            Some((spec, output_dir)) => text += &describe_files(ensemble, row, spec, output_dir),
            None if inputs.is_empty() => {}
            None => text += &format!("  # with {}", shell_quote(&inputs)),
        }
        match writeln!(stdout, "{text}") {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            Err(source) => return Err(FileError::of_stdout(source).into()),
            Ok(()) => {}
        }
    }
    print_warnings(ensemble.take_warnings());
    Ok(ExitCode::Success)
}

/// Describes the inputs and outputs of the task in `row`. Each line begins with a line break.
fn describe_files(
    ensemble: &Ensemble,
    row: u64,
    spec: &EnsembleSpec,
    output_dir: &PlaceholderText,
) -> String {
    if ensemble.in_place().is_some() {
        return "\n  # runs in this directory: no file is sent or returned".to_owned();
    }
    let printable = |text: &str| os_text::printable(text);
    let mut text = String::new();
    if let Some(files) = ensemble.seen_files().filter(|files| !files.is_empty()) {
        let _ = write!(
            text,
            "\n  # sent: {} of this directory",
            counted(files.len() as u64, "unnamed file")
        );
    }
    for input in ensemble.planned_inputs(row) {
        let slash = if local_path(&input.source).is_dir() { "/" } else { "" };
        let source = input.source.trim_start_matches("./").trim_end_matches('/');
        let _ = write!(text, "\n  # sent: {}{slash}", printable(source));
        if source != input.name {
            let _ = write!(text, " as {}", printable(&input.name));
        }
    }
    let directory = ensemble.fill(output_dir, row);
    for output in spec.options.outputs() {
        let name = printable(&ensemble.fill_output(output.name, row));
        if let Some((_, site_path)) =
            spec.options.output_to.iter().find(|destination| destination.0 == output.name)
        {
            let _ = write!(
                text,
                "\n  # written to {}: {name}",
                printable(&ensemble.fill_output(site_path, row))
            );
            continue;
        }
        let condition = match output.when {
            ReturnWhen::Always => "",
            ReturnWhen::Success => " after a success",
            ReturnWhen::Failure | ReturnWhen::Checkpoint => " after a failure",
        };
        let _ = match directory.trim_end_matches('/') {
            _ if output.location == OutputLocation::Site => {
                write!(text, "\n  # stays at its site: {name}")
            }
            "." => write!(text, "\n  # returned{condition}: {name}"),
            directory => {
                write!(text, "\n  # returned{condition}: {name} to {}/", printable(directory))
            }
        };
    }
    if !spec.options.names_results() {
        text += "\n  # returned: every new or changed file";
    }
    text
}
