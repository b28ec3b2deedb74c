//! Tells the user about the tasks that a resume does not run.

use std::collections::BTreeSet;

use muster_frontend::run::KeptTasks;
use muster_proto::diagnostic::ExitCode;
use muster_proto::text::quantity::counted;

use super::print_warnings;
use super::result_notes::list;

/// Reports the kept tasks. Returns the exit code for them, and for a run that has ended with `exit`.
pub fn report_kept(kept: &KeptTasks, exit: ExitCode) -> ExitCode {
    print_warnings(warnings(kept));
    if kept.unrepeated > 0 {
        eprintln!(
            " kept the older results of {}, which an interrupted run had not started again",
            counted(kept.unrepeated, "task")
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
        eprintln!(
            " {}",
            if warnings(kept).is_empty() {
                "all tasks are done"
            } else {
                "no task runs again"
            }
        );
    }
}

/// Warns of edited outputs whose tasks are about to run again.
pub fn warn_of_overwritten(kept: &KeptTasks) {
    print_warnings(about_files(
        &kept.overwritten,
        "edited outside Muster, and will be replaced because the task has to run again",
    ));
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
            "changed outside Muster after the task had written it, and kept; to compute it again, remove it and use --resume-changed",
        ),
        (
            &kept.unclear,
            "changed while the earlier tasks ran, so it is taken for a log file or a result; if it is an input, run the tasks without a resume option",
        ),
        (
            &kept.too_large,
            "not compared, because the directory has too many files; to compare it, declare it with --input",
        ),
        (
            &kept.unnamed,
            "changed since the tasks ran, and not named by their command; if they read it, declare it with --input and use --resume-changed",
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
    (!paths.is_empty()).then(|| {
        format!(
            "{}{count}: {what}",
            list(paths.iter().cloned(), paths.len())
        )
    })
}
