//! Deletes the files that a workflow created.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::makeflow::directories::plain_name;
use crate::makeflow::jx::Decimals;
use crate::makeflow::log::{self, Logged, RuleTask};
use crate::makeflow::{Action, Makeflow};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_session::FileError;

use super::file_log::lock;
use super::nested_command::{count_nested, nested_command, own_program};
use super::nesting::Nesting;
use super::nesting_check::is_too_deep;
use super::resume::read_outputs;
use super::{MakeflowOptions, read_workflow};

/// Which generated files `--clean` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanWhat {
    /// Every file that a rule creates.
    All,
    /// Files that no rule needs.
    Outputs,
    /// Files that other rules need.
    Intermediates,
    /// No files. Makeflow has this choice, but Muster keeps no cache for a workflow.
    Cache,
}

/// What `--clean` has done.
#[derive(Debug, Default)]
pub struct Cleaned {
    /// The number of outputs that were removed.
    pub removed_count: usize,
    /// The files that stay, because they have changed since their rules wrote them.
    pub edited: Vec<String>,
    /// The outputs that stay, because they hold files that the workflow did not write.
    pub foreign: Vec<String>,
}

/// Removes the unchanged files that the workflow wrote, and with `CleanWhat::All` also the log.
///
/// # Errors
/// Fails if a file cannot be removed, or the workflow is running.
pub fn clean(options: &MakeflowOptions, scope: CleanWhat) -> Result<Cleaned, CommandError> {
    let log = &options.log;
    let (makeflow, graph) = &read_workflow(&options.file, &options.language, log)?;
    let nesting = Nesting::of_this_process(&options.file, log, makeflow);
    // If a rule of an outer workflow started this run and both use the same log, leave the cleaning
    // to the outer workflow.
    if nesting.shares_log() {
        return Ok(Cleaned::default());
    }
    let open_log = fs::File::options().append(true).open(log).ok();
    open_log.as_ref().map(|file| lock(file, log)).transpose()?;
    let mut logged = log::read(&String::from_utf8_lossy(&fs::read(log).unwrap_or_default()));
    let (outputs, ..) = read_outputs(log, makeflow, graph, &mut logged);
    if scope == CleanWhat::All && !is_too_deep(makeflow, nesting.depth()) {
        clean_nested(makeflow, &nesting)?;
    }
    let mut is_intermediate_file = vec![false; makeflow.files.len()];
    for input in makeflow.rules.iter().flat_map(|rule| &rule.inputs) {
        is_intermediate_file[input.file as usize] = true;
    }
    // A declared output of the whole workflow is never an intermediate file.
    for output in makeflow.outputs.iter().flatten() {
        is_intermediate_file[*output as usize] = false;
    }
    let mut selected = BTreeMap::new();
    for (number, rule) in (0..).zip(&makeflow.rules) {
        for output in &rule.outputs {
            let is_intermediate = is_intermediate_file[output.file as usize];
            let is_selected = match scope {
                CleanWhat::All => true,
                CleanWhat::Outputs => !is_intermediate,
                CleanWhat::Intermediates => is_intermediate,
                CleanWhat::Cache => false,
            };
            if is_selected && graph.producer_of(makeflow, output.file).is_some() {
                selected.insert(plain_name(makeflow.name(output)), number);
            }
        }
        if scope == CleanWhat::All {
            remove(&failed_directory(number as usize))?;
        }
    }
    let mut cleaned = Cleaned::default();
    // The log keeps the outputs with edited files, so that the next run still recognises them.
    let mut kept_lines = String::new();
    // In reverse order, an output comes before the directory that contains it.
    for (name, number) in selected.into_iter().rev() {
        let (has_removed, edited) = outputs.clean(number, name)?;
        cleaned.removed_count += usize::from(has_removed);
        if !edited.is_empty() {
            kept_lines += &outputs.lines(number);
            cleaned.edited.extend(edited);
        } else if local_path(name).exists() {
            cleaned.foreign.push(name.to_owned());
        }
    }
    if scope == CleanWhat::All {
        remove_log(log, logged, kept_lines)?;
    }
    Ok(cleaned)
}

/// Cleans each nested workflow whose file exists, by running it with `--clean=all`.
fn clean_nested(makeflow: &Makeflow, nesting: &Nesting) -> Result<(), CommandError> {
    let uses = count_nested(makeflow);
    for (number, rule) in (0..).zip(&makeflow.rules) {
        let Action::Workflow { file, directory, .. } = &rule.action else {
            continue;
        };
        let directory = local_path(directory.as_deref().unwrap_or("."));
        if !directory.join(local_path(file)).exists() {
            continue;
        }
        let mut arguments = own_program().map_err(SystemError)?;
        arguments.push("--clean=all".to_owned());
        let command = nested_command(arguments, makeflow, number, &uses);
        let to_os_string = |text: &str| OsString::from_vec(os_text::decode(text).into_owned());
        let variables = rule.environment.iter().cloned().chain([nesting.variable()]);
        let status = Command::new("/bin/sh")
            .args(["-c".into(), to_os_string(&command)])
            .envs(variables.map(|(name, value)| (to_os_string(&name), to_os_string(&value))))
            .status()
            .map_err(SystemError)?;
        if !status.success() {
            let reason = "this nested workflow cannot be cleaned";
            return Err(super::invalid(&local_path(file), &reason).into());
        }
    }
    Ok(())
}

/// Removes the log, except for `lines` and the entries of unfinished tasks, which a master may still hold.
///
/// The next run needs these entries to cancel the tasks, but it must not reuse the tasks. A run
/// reuses a task if the entry's key equals the current hash of the task's command and inputs. Each
/// key is therefore replaced by "cleaned", which matches no hash.
fn remove_log(path: &Path, logged: Logged, mut lines: String) -> Result<(), FileError> {
    let unfinished =
        logged.tasks.into_iter().filter(|(rule, _)| !logged.finished_tasks.contains(rule));
    let key = Some("cleaned".to_owned());
    lines.extend(unfinished.map(|(rule, task)| RuleTask { key: key.clone(), ..task }.line(rule)));
    if lines.is_empty() {
        return remove(path).map(drop);
    }
    fs::write(path, lines + log::run_start_line(Decimals::default()))
        .map_err(|error| FileError::new(path, error))
}

/// Returns the directory that keeps the outputs of a failed rule.
pub fn failed_directory(rule: usize) -> std::path::PathBuf {
    format!("makeflow.failed.{rule}").into()
}

/// Removes a file or directory. Returns whether it existed.
pub fn remove(path: &Path) -> Result<bool, FileError> {
    let result = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path).or_else(|_| {
            make_all_writable(path);
            fs::remove_dir_all(path)
        }),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(FileError::new(path, error)),
    }
}

/// Gives the owner full access to a directory, so that its entries can be removed. Errors are
/// ignored, because the removal will report them.
pub fn make_writable(directory: &Path) {
    let metadata = fs::symlink_metadata(directory).ok().filter(fs::Metadata::is_dir);
    let mode = metadata.map(|metadata| metadata.permissions().mode());
    if let Some(mode) = mode.filter(|mode| mode & 0o700 != 0o700) {
        fs::set_permissions(directory, fs::Permissions::from_mode(mode | 0o700)).ok();
    }
}

fn make_all_writable(directory: &Path) {
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        make_writable(&directory);
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let subdirectories =
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(subdirectories.map(|entry| entry.path()));
    }
}
