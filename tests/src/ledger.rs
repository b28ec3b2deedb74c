//! A log of task attempts that does not depend on Muster. Each attempt appends one line when it
//! starts and one when it ends.
//!
//! Each line is appended in one write, so the lines are in the order of events. Tests append notes
//! between them.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;

use crate::fixture::Fixture;

/// A file with the starts and ends of attempts.
pub struct Ledger {
    path: PathBuf,
}

/// A line of a ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// An attempt of a task started.
    Start { task: u64, attempt: String },
    /// An attempt ran to completion.
    End { task: u64, attempt: String },
    /// A note written by the test itself.
    Note(String),
}

impl Ledger {
    /// Creates an empty ledger.
    pub fn new(fixture: &Fixture) -> Ledger {
        let path = fixture.path("ledger");
        fs::write(&path, "").expect("the ledger is made");
        Ledger { path }
    }

    /// Returns a shell script that logs its start, runs `command`, and logs its end.
    pub fn script(&self, command: &str) -> String {
        let path = self.path.display();
        format!(
            "echo \"$MUSTER_TASK_ID $MUSTER_ATTEMPT start\" >> {path}; {command}; echo \"$MUSTER_TASK_ID $MUSTER_ATTEMPT end\" >> {path}"
        )
    }

    /// Appends a note.
    pub fn note(&self, text: &str) {
        let mut file = OpenOptions::new().append(true).open(&self.path).expect("the ledger");
        file.write_all(format!("driver {text}\n").as_bytes()).expect("a line is written");
    }

    /// Returns all lines in order.
    pub fn lines(&self) -> Vec<Line> {
        let text = fs::read_to_string(&self.path).expect("the ledger");
        text.lines().map(parse_line).collect()
    }

    /// Returns how often each task started.
    pub fn starts(&self) -> BTreeMap<u64, u64> {
        count_by_task(self.lines(), |line| match line {
            Line::Start { task, .. } => Some(task),
            Line::End { .. } | Line::Note(_) => None,
        })
    }

    /// Returns how often each task ran to completion.
    pub fn ends(&self) -> BTreeMap<u64, u64> {
        count_by_task(self.lines(), |line| match line {
            Line::End { task, .. } => Some(task),
            Line::Start { .. } | Line::Note(_) => None,
        })
    }

    /// Checks that each of the tasks 1 to `tasks` started once and ended once.
    pub fn assert_each_once(&self, tasks: u64) {
        let once: BTreeMap<u64, u64> = (1..=tasks).map(|task| (task, 1)).collect();
        let starts = self.starts();
        let ends = self.ends();
        assert!(starts == once, "each starts once:\n{}", self.explain(&once, &starts));
        assert!(ends == once, "each ends once:\n{}", self.explain(&once, &ends));
    }

    /// Formats a failure message with all notes, and the lines for tasks whose `expected` and
    /// `actual` counts differ.
    fn explain(&self, expected: &BTreeMap<u64, u64>, actual: &BTreeMap<u64, u64>) -> String {
        let differs = |task: &u64| expected.get(task) != actual.get(task);
        let lines = self.lines().into_iter().enumerate();
        let relevant = lines.filter(|(_, line)| match line {
            Line::Start { task, .. } | Line::End { task, .. } => differs(task),
            Line::Note(_) => true,
        });
        let absent = expected.keys().filter(|task| !actual.contains_key(task));
        let absent = absent.map(|task| format!("task {task} is missing\n"));
        relevant.map(|(index, line)| format!("{index}: {line:?}\n")).chain(absent).collect()
    }
}

fn parse_line(text: &str) -> Line {
    match text.split(' ').collect::<Vec<_>>()[..] {
        ["driver", ..] => Line::Note(text.to_owned()),
        [task, attempt, "start"] => {
            Line::Start { task: parse_task_id(task), attempt: attempt.to_owned() }
        }
        [task, attempt, "end"] => {
            Line::End { task: parse_task_id(task), attempt: attempt.to_owned() }
        }
        _ => panic!("invalid line: {text:?}"),
    }
}

fn parse_task_id(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("invalid task: {text:?}"))
}

fn count_by_task(lines: Vec<Line>, task_of: impl Fn(Line) -> Option<u64>) -> BTreeMap<u64, u64> {
    let mut counts = BTreeMap::new();
    for task in lines.into_iter().filter_map(task_of) {
        *counts.entry(task).or_default() += 1;
    }
    counts
}
