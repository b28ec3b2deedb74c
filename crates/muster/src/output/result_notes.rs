//! Formats the notes in a run's summary. They cover outputs that were renamed, overwritten, skipped
//! or not saved, and workers with low resource limits.

use std::fmt::Write as _;
use std::mem::discriminant;
use std::path::Path;

use muster_frontend::places::{RenameReason, RenamedResult, ResultNotes, WorkerUlimit};
use muster_frontend::run::UnplacedResults;
use muster_proto::TaskId;
use muster_proto::task_set::format_ranges;
use muster_proto::text::quantity::counted;
use muster_report::escape::escape_control;

/// Describes results that could not be saved. This is printed even with `--quiet`.
pub fn describe_unsaved(unsaved: &UnplacedResults, can_resume: bool) -> String {
    let mut text = String::new();
    if let Some(first) = &unsaved.first {
        let advice = match &unsaved.dir {
            Some(dir) => format!(
                "{}kept in {}",
                if can_resume { "--resume tries again with the files " } else { "" },
                display_path(dir)
            ),
            None => format!(
                "the master keeps the results, and `muster wait {}` tries again",
                format_ranges(&Vec::from_iter(unsaved.tasks.ranges()))
            ),
        };
        let _ = writeln!(
            text,
            " {} could not be saved ({}: {}); {advice}",
            counted(unsaved.count, "result"),
            display_path(&first.path),
            first.error
        );
    }
    text
}

/// Describes `--output .` files that were saved elsewhere because several tasks wrote the same
/// name.
pub fn describe_name_clashes(notes: &ResultNotes) -> Option<String> {
    let (count, first) = notes.set_aside.as_ref()?;
    Some(format!(
        "several tasks wrote {}, and this directory has only the first task's file. Kept elsewhere: \
         {}, such as {}. If these are results, add --output-dir 'run{{#}}'",
        display_path(&first.requested_path),
        counted(count, "file"),
        display_path(&first.path)
    ))
}

/// Describes results that were saved under another name. This is printed even with `--quiet`.
pub fn describe_renamed_results(notes: &ResultNotes) -> String {
    let mut text = String::new();
    let mut by_reason: Vec<Vec<&RenamedResult>> = Vec::new();
    for result in &notes.renamed {
        let kind = discriminant(&result.reason);
        match by_reason.iter_mut().find(|group| discriminant(&group[0].reason) == kind) {
            Some(group) => group.push(result),
            None => by_reason.push(vec![result]),
        }
    }
    for group in by_reason {
        text += &describe_renamed(group[0]);
        if let others @ [_, ..] = &group[1..] {
            let count = counted(others.len(), "more result");
            let names =
                join_names(others.iter().map(|result| display_path(&result.path)), others.len());
            let _ = write!(text, " ({count} renamed for the same reason: {names})");
        }
        text.push('\n');
    }
    text
}

/// Describes overwritten files, workers with lower resource limits, and skipped outputs.
pub fn describe_notes(notes: &ResultNotes) -> String {
    let mut text = String::new();
    if let (count @ 1.., paths) = &notes.replaced {
        let names = join_names(paths.iter().map(|path| display_path(path)), *count);
        let _ = writeln!(
            text,
            " results of tasks submitted through a library or from another computer have replaced {}: {names}",
            counted(count, "file")
        );
    }
    for WorkerUlimit { worker, limit, value } in notes.lower_limits.iter().take(NAMES_SHOWN_MAX) {
        let worker = escape_control(worker);
        let limit = escape_control(limit);
        let _ =
            writeln!(text, " at worker {worker} the limit of {limit} is {value}, lower than here");
    }
    if !notes.left_out.is_empty() {
        let names = notes.left_out.iter().map(|name| escape_control(name));
        let names = join_names(names, notes.left_out.len());
        let _ = writeln!(
            text,
            " not sent, because they are sockets, pipes, devices or symbolic links that lead elsewhere: {names}"
        );
    }
    text
}

fn describe_renamed(result: &RenamedResult) -> String {
    let task = result.task.0;
    let intended_path = display_path(&result.requested_path);
    let path = display_path(&result.path);
    let reason = match result.reason {
        RenameReason::SameName(TaskId(other)) => {
            format!("tasks {other} and {task} both returned {intended_path}")
        }
        RenameReason::LaterRun => format!("{intended_path} is the result of a later run"),
        RenameReason::OtherDirectory => {
            format!(
                "{intended_path} exists here, and task {task} was submitted in another directory"
            )
        }
        RenameReason::UnknownOrigin => format!(
            "{intended_path} may be the better result, because task {task} was submitted through a library or from another computer"
        ),
        RenameReason::Interrupted => {
            format!("{intended_path} is a complete result, and task {task} was interrupted")
        }
        RenameReason::ChangedMeanwhile => {
            format!("{intended_path} was changed here after task {task} was submitted")
        }
    };
    format!(" {reason}; the file of task {task} is saved as {path}")
}

/// Joins the first `NAMES_SHOWN_MAX` of `count` names, adding an ellipsis if there are more.
fn join_names(names: impl Iterator<Item = String>, count: usize) -> String {
    let shown: Vec<String> = names.take(NAMES_SHOWN_MAX).collect();
    let rest = if count > shown.len() { ", ..." } else { "" };
    format!("{}{rest}", shown.join(", "))
}

fn display_path(path: &Path) -> String {
    let path = path.strip_prefix("./").unwrap_or(path);
    escape_control(&path.to_string_lossy())
}

const NAMES_SHOWN_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_and_skipped_files_are_reported() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let notes = ResultNotes {
            left_out: names(&["s.sock"]),
            lower_limits: [WorkerUlimit {
                worker: "w1".to_owned(),
                limit: "open files".to_owned(),
                value: 256,
            }]
            .into(),
            renamed: vec![RenamedResult {
                task: TaskId(2),
                requested_path: "./run.log".into(),
                path: "./run.log.t2".into(),
                reason: RenameReason::SameName(TaskId(1)),
            }],
            ..ResultNotes::default()
        };
        let text = describe_notes(&notes);
        let renamed =
            " tasks 1 and 2 both returned run.log; the file of task 2 is saved as run.log.t2\n";
        assert_eq!(describe_renamed_results(&notes), renamed);
        assert!(text.contains("s.sock"), "{text}");
        assert!(text.contains("worker w1 the limit of open files is 256,"), "{text}");
    }
}
