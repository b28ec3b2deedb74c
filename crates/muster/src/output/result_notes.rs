//! Tells the user which results are not where they were expected, and what was not brought back.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use muster_frontend::receive::download::KeptResults;
use muster_frontend::receive::result_places::{ApartReason, ResultNotes};
use muster_report::amounts::counted;
use muster_report::escape::escape_control;

/// Describes results that could not be placed. This is said in any case.
pub fn describe_unplaced(kept: &KeptResults) -> String {
    let mut text = String::new();
    if let Some((path, error)) = &kept.first {
        let count = counted(kept.count, "result", "results");
        let _ = writeln!(
            text,
            " {count} could not be placed ({}: {error}); kept in {}",
            shown(path),
            shown(&kept.dir)
        );
    }
    for lost in &kept.lost {
        let _ = writeln!(
            text,
            " {} of {} is lost: {}; submit the task again",
            shown(&lost.path),
            lost.task,
            lost.error
        );
    }
    text
}

/// Describes the other notes, a line for each kind.
pub fn describe_notes(notes: &ResultNotes) -> String {
    let mut text = String::new();
    for (reason, why) in [
        (ApartReason::SameName, "had the name of another and"),
        (
            ApartReason::LaterRun,
            "would have replaced that of a later run and",
        ),
        (
            ApartReason::OtherDirectory,
            "would have replaced that of another directory's run and",
        ),
        (
            ApartReason::ChangedMeanwhile,
            "would have replaced what changed meanwhile and",
        ),
    ] {
        let apart = notes.apart.iter().filter(|(_, found)| *found == reason);
        let paths: Vec<&PathBuf> = apart.map(|(path, _)| path).collect();
        if !paths.is_empty() {
            let count = counted(paths.len() as u32, "result", "results");
            let names = list(paths.iter().map(|path| shown(path)), paths.len());
            let _ = writeln!(text, " {count} {why} got another: {names}");
        }
    }
    for (worker, limit, value) in notes.lower_limits.iter().take(NAMES_SHOWN_MAX) {
        let (worker, limit) = (escape_control(worker), escape_control(limit));
        let _ = writeln!(
            text,
            " at worker {worker} the limit of {limit} is {value}, lower than here"
        );
    }
    if !notes.left_out.is_empty() {
        let names = notes.left_out.iter().map(|name| escape_control(name));
        let names = list(names, notes.left_out.len());
        let _ = writeln!(
            text,
            " not sent, because they are sockets, pipes, devices or links that lead elsewhere: {names}"
        );
    }
    text
}

/// Lists the first names.
fn list(names: impl Iterator<Item = String>, count: usize) -> String {
    let shown: Vec<String> = names.take(NAMES_SHOWN_MAX).collect();
    let rest = if count > shown.len() { ", ..." } else { "" };
    format!("{}{rest}", shown.join(", "))
}

fn shown(path: &Path) -> String {
    let path = path.strip_prefix("./").unwrap_or(path);
    escape_control(&path.to_string_lossy())
}

const NAMES_SHOWN_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_that_are_elsewhere_or_stayed_behind_are_named() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let notes = ResultNotes {
            left_out: names(&["s.sock"]),
            lower_limits: [("w1".to_owned(), "open files".to_owned(), 256)].into(),
            apart: vec![("./run.log.t2".into(), ApartReason::SameName)],
            ..ResultNotes::default()
        };
        let told = describe_notes(&notes);
        assert!(told.contains("got another: run.log.t2\n"), "{told}");
        assert!(told.contains("s.sock"), "{told}");
        assert!(
            told.contains("worker w1 the limit of open files is 256,"),
            "{told}"
        );
    }
}
