//! Formats the notes in a run's summary. They cover outputs that were renamed, skipped or
//! not saved, and workers with low resource limits.

use std::fmt::Write as _;
use std::mem::discriminant;

use muster_proto::task_set::format_ranges;
use muster_proto::text::quantity::counted;
use muster_report::escape::escape_control;
use muster_session::places::display_path;
use muster_session::places::{RenamedResult, ResultNotes, WorkerUlimit};
use muster_session::run::UnplacedResults;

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

/// Describes results that were saved under another name. This is printed even with `--quiet`.
pub fn describe_renamed_results(renamed: &[RenamedResult]) -> String {
    let mut text = String::new();
    let mut by_reason: Vec<Vec<&RenamedResult>> = Vec::new();
    for result in renamed {
        let kind = discriminant(&result.reason);
        match by_reason.iter_mut().find(|group| discriminant(&group[0].reason) == kind) {
            Some(group) => group.push(result),
            None => by_reason.push(vec![result]),
        }
    }
    for group in by_reason {
        let _ =
            write!(text, " {}{}", if group[0].is_conflict() { "error: " } else { "" }, group[0]);
        if let others @ [_, ..] = &group[1..] {
            let count = counted(others.len(), "more result");
            let names = join_names(others.iter().map(|result| result.shown_path()), others.len());
            let _ = write!(text, " ({count} renamed for the same reason: {names})");
        }
        text.push('\n');
        if group[0].is_conflict() {
            text +=
                " give each task its own file names or directory, as with --output-dir 'run{#}'\n";
        }
    }
    text
}

/// Describes workers with lower resource limits, and skipped outputs.
pub fn describe_notes(notes: &ResultNotes) -> String {
    let mut text = String::new();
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

/// Joins the first `NAMES_SHOWN_MAX` of `count` names, adding an ellipsis if there are more.
fn join_names(names: impl Iterator<Item = String>, count: usize) -> String {
    let shown: Vec<String> = names.take(NAMES_SHOWN_MAX).collect();
    let rest = if count > shown.len() { ", ..." } else { "" };
    format!("{}{rest}", shown.join(", "))
}

const NAMES_SHOWN_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_files_and_lower_limits_are_reported() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let notes = ResultNotes {
            left_out: names(&["s.sock"]),
            lower_limits: [WorkerUlimit {
                worker: "w1".to_owned(),
                limit: "open files".to_owned(),
                value: 256,
            }]
            .into(),
            ..ResultNotes::default()
        };
        let text = describe_notes(&notes);
        assert!(text.contains("s.sock"), "{text}");
        assert!(text.contains("worker w1 the limit of open files is 256,"), "{text}");
    }
}
