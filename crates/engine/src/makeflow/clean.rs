//! Removes what a workflow has made.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_client::FileError;
use muster_client::sandbox_path::local_path;
use muster_proto::diagnostic::CommandError;
use muster_workflow::makeflow::jx::Decimals;
use muster_workflow::makeflow::log::{self, LoggedTask};
use muster_workflow::makeflow::{Graph, Makeflow};

use super::file_log::lock;

/// What is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanWhat {
    /// All that rules have made.
    All,
    /// Files that no rule needs.
    Outputs,
    /// Files that other rules need.
    Intermediates,
    /// Nothing: there is no cache.
    Cache,
}

/// Removes files that rules make, and the log if all of them go. Returns their number.
///
/// # Errors
/// A file cannot be removed, or the workflow runs.
pub fn clean(
    makeflow: &Makeflow,
    graph: &Graph,
    log: &Path,
    what: CleanWhat,
) -> Result<usize, CommandError> {
    let open_log = fs::File::options().append(true).open(log).ok();
    open_log.as_ref().map(|file| lock(file, log)).transpose()?;
    let mut is_needed = vec![false; makeflow.files.len()];
    for input in makeflow.rules.iter().flat_map(|rule| &rule.inputs) {
        is_needed[input.file as usize] = true;
    }
    for output in makeflow.outputs.iter().flatten() {
        is_needed[*output as usize] = false;
    }
    let mut count = 0;
    for (number, rule) in makeflow.rules.iter().enumerate() {
        for output in &rule.outputs {
            let is_intermediate = is_needed[output.file as usize];
            let goes = match what {
                CleanWhat::All => true,
                CleanWhat::Outputs => !is_intermediate,
                CleanWhat::Intermediates => is_intermediate,
                CleanWhat::Cache => false,
            };
            if goes && graph.maker_of(makeflow, output.file).is_some() {
                count += usize::from(remove(&local_path(makeflow.name(output)))?);
            }
        }
        if what == CleanWhat::All {
            remove(&failed_directory(number))?;
        }
    }
    if what == CleanWhat::All {
        remove_log(log)?;
    }
    Ok(count)
}

/// Removes the log, except the tasks that may still be at a master. They lose their keys, so that
/// the next run cancels them.
fn remove_log(path: &Path) -> Result<(), FileError> {
    let logged = log::read(&String::from_utf8_lossy(
        &fs::read(path).unwrap_or_default(),
    ));
    let open = logged
        .tasks
        .into_iter()
        .filter(|(rule, _)| !logged.finished.contains(rule));
    let key = Some("cleaned".to_owned());
    let lines: String = open
        .map(|(rule, task)| {
            LoggedTask {
                key: key.clone(),
                ..task
            }
            .line(rule)
        })
        .collect();
    if lines.is_empty() {
        return remove(path).map(drop);
    }
    fs::write(path, lines + log::release_line(Decimals::default()))
        .map_err(|error| FileError::new(path, error))
}

/// The directory with what a failed rule has written.
pub fn failed_directory(rule: usize) -> std::path::PathBuf {
    format!("makeflow.failed.{rule}").into()
}

/// Removes a file or directory. Returns whether it was there.
pub fn remove(path: &Path) -> Result<bool, FileError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).or_else(|_| {
            make_all_writable(path);
            fs::remove_dir_all(path)
        }),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(FileError::new(path, error)),
    }
}

/// Lets the owner remove the entries of a directory. If that fails, the removal reports it.
pub fn make_writable(directory: &Path) {
    let found = fs::symlink_metadata(directory)
        .ok()
        .filter(fs::Metadata::is_dir);
    let mode = found.map(|found| found.permissions().mode());
    if let Some(mode) = mode.filter(|mode| mode & 0o700 != 0o700) {
        fs::set_permissions(directory, fs::Permissions::from_mode(mode | 0o700)).ok();
    }
}

fn make_all_writable(directory: &Path) {
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        make_writable(&directory);
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let below = entries.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir()));
        open.extend(below.map(|it| it.path()));
    }
}
