//! Tells the user about the tasks that a resume does not run.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, PathBuf};

use muster_frontend::FileError;
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::records::dirs;
use muster_frontend::run::KeptTasks;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_report::escape::escape_control;
use muster_transport::clock::wall_ms;

use super::print_warnings;
use super::result_notes::list;

/// Reports the kept tasks. Returns the exit code for them, and for a run that has ended with `exit`.
pub fn report_kept(kept: &KeptTasks, exit: ExitCode) -> ExitCode {
    print_warnings(warnings(kept));
    if kept.unrepeated > 0 {
        eprintln!(
            " kept the older results of {}: run {run} was interrupted before it repeated them; `muster retry --run {run}` does that",
            counted(kept.unrepeated, "task"),
            run = kept.interrupted_run
        );
    }
    if kept.failed > 0 {
        eprintln!(
            " {} failed in an earlier run; --resume-failed runs failed tasks again",
            counted(kept.failed, "task")
        );
    }
    if exit == ExitCode::Success && (kept.failed > 0 || kept.has_blocked_output) {
        ExitCode::Failed
    } else {
        exit
    }
}

/// Says that a resume has nothing to run. All tasks are called done only if nothing is in doubt.
pub fn report_nothing_to_run(kept: &KeptTasks) {
    if kept.failed == 0 {
        let summary = if warnings(kept).is_empty() {
            "all tasks are done"
        } else {
            "no tasks were rerun"
        };
        eprintln!(" {summary}{}", describe_older_tasks(kept));
    }
}

/// Returns the end of the summary line, if kept tasks are older than a file that they may have read.
pub fn describe_older_tasks(kept: &KeptTasks) -> String {
    let files = &kept.unnamed.since_run;
    if files.is_empty() {
        return String::new();
    }
    format!(
        "; {} ran before {} changed",
        counted(kept.unnamed.older_tasks, "kept task"),
        list_files(files)
    )
}

/// Copies the edited outputs whose tasks are about to run again, and says where the copies are.
///
/// # Errors
/// A file cannot be copied. Nothing has replaced it then.
pub fn save_overwritten(kept: &KeptTasks, is_dry_run: bool) -> Result<(), CommandError> {
    let mut text =
        "edited outside Muster, and will be replaced because the task has to run again".to_owned();
    if !is_dry_run && !kept.overwritten.is_empty() {
        let dir = dirs::data()?
            .join("results")
            .join(format!("{}-edited", wall_ms()));
        for path in kept
            .overwritten
            .iter()
            .map(|name| local_path(name))
            .filter(|path| path.is_file())
        {
            let names = path
                .components()
                .filter(|part| matches!(part, Component::Normal(_)));
            let copy = dir.join(PathBuf::from_iter(names));
            fs::create_dir_all(copy.parent().unwrap_or(&dir))
                .and_then(|()| fs::copy(&path, &copy))
                .map_err(|source| FileError::new(&copy, source))?;
        }
        text += &format!("; your version is kept in {}", dir.display());
    }
    print_warnings(about_files(&kept.overwritten, &text));
    Ok(())
}

fn warnings(kept: &KeptTasks) -> Vec<String> {
    let tasks = [
        (
            kept.with_older_input,
            "that succeeded before used an input that has changed since; --resume-changed runs such tasks again",
        ),
        (
            kept.with_lost_output,
            "that succeeded before had an output that is now missing or replaced; --resume-changed runs such tasks again",
        ),
        (
            kept.uncompared,
            "kept without a check for changed inputs, which a job log does not record",
        ),
    ];
    let files = [
        (
            &kept.edited,
            "changed outside Muster after the task had written it, so your version is kept. To recompute the file, delete it and use --resume-changed. If these tasks also read the file, run them without a resume option",
        ),
        (
            &kept.unclear,
            "changed while the earlier tasks ran, so it is treated as a log file or a result; if it is an input, run the tasks without a resume option, and declare it with --input",
        ),
        (
            &kept.too_large,
            "not compared, because the directory has too many files; to compare it, declare it with --input",
        ),
        (
            &kept.unnamed.since_run,
            "changed or deleted since the tasks ran, and not named by their command; if the tasks read or wrote it, run them without a resume option, and declare it with --input or --output",
        ),
        (
            &kept.unnamed.during_run(),
            "changed during the earlier run, and not named by the command; if it is an input, run the tasks without a resume option, and declare it with --input",
        ),
    ];
    let tasks = tasks
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{} {what}", counted(count, "task")));
    kept.warnings
        .iter()
        .cloned()
        .chain(tasks)
        .chain(
            files
                .iter()
                .filter_map(|(paths, what)| about_files(paths, what)),
        )
        .collect()
}

fn about_files(paths: &BTreeSet<String>, what: &str) -> Option<String> {
    let count = if paths.len() > 1 {
        format!(" ({} files)", paths.len())
    } else {
        String::new()
    };
    (!paths.is_empty()).then(|| format!("{}{count}: {what}", list_files(paths)))
}

fn list_files(paths: &BTreeSet<String>) -> String {
    list(paths.iter().map(|path| escape_control(path)), paths.len())
}
