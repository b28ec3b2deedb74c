//! A record of attempts that does not depend on Muster: a file to which each attempt appends a line
//! at its start and its end.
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
    /// An attempt ended by itself.
    End { task: u64, attempt: String },
    /// A note of the test.
    Driver(String),
}

impl Ledger {
    /// Creates an empty ledger.
    pub fn new(fixture: &Fixture) -> Ledger {
        let path = fixture.path("ledger");
        fs::write(&path, "").expect("the ledger is made");
        Ledger { path }
    }

    /// Returns a shell script that runs `what` between the lines for its start and its end.
    pub fn script(&self, what: &str) -> String {
        let path = self.path.display();
        format!(
            "echo \"$MUSTER_TASK_ID $MUSTER_ATTEMPT start\" >> {path}; {what}; echo \"$MUSTER_TASK_ID $MUSTER_ATTEMPT end\" >> {path}"
        )
    }

    /// Appends a note.
    pub fn note(&self, what: &str) {
        let mut file = OpenOptions::new()
            .append(true)
            .open(&self.path)
            .expect("the ledger");
        file.write_all(format!("driver {what}\n").as_bytes())
            .expect("a line is written");
    }

    /// Returns all lines in order.
    pub fn lines(&self) -> Vec<Line> {
        let text = fs::read_to_string(&self.path).expect("the ledger");
        text.lines().map(line).collect()
    }

    /// Returns the number of starts of each task.
    pub fn starts(&self) -> BTreeMap<u64, u64> {
        count(self.lines(), |line| match line {
            Line::Start { task, .. } => Some(task),
            Line::End { .. } | Line::Driver(_) => None,
        })
    }

    /// Returns the number of ends of each task.
    pub fn ends(&self) -> BTreeMap<u64, u64> {
        count(self.lines(), |line| match line {
            Line::End { task, .. } => Some(task),
            Line::Start { .. } | Line::Driver(_) => None,
        })
    }

    /// Checks that each of the tasks 1 to `tasks` started once and ended once.
    pub fn assert_each_once(&self, tasks: u64) {
        let once: BTreeMap<u64, u64> = (1..=tasks).map(|task| (task, 1)).collect();
        let (starts, ends) = (self.starts(), self.ends());
        assert!(
            starts == once,
            "each starts once:\n{}",
            self.explain(&once, &starts)
        );
        assert!(
            ends == once,
            "each ends once:\n{}",
            self.explain(&once, &ends)
        );
    }

    /// Lists the notes and the lines of tasks whose counts in `wanted` and `found` differ.
    fn explain(&self, wanted: &BTreeMap<u64, u64>, found: &BTreeMap<u64, u64>) -> String {
        let differs = |task: &u64| wanted.get(task) != found.get(task);
        let lines = self.lines().into_iter().enumerate();
        let told = lines.filter(|(_, line)| match line {
            Line::Start { task, .. } | Line::End { task, .. } => differs(task),
            Line::Driver(_) => true,
        });
        let absent = wanted.keys().filter(|task| !found.contains_key(task));
        let absent = absent.map(|task| format!("task {task} is missing\n"));
        told.map(|(at, line)| format!("{at}: {line:?}\n"))
            .chain(absent)
            .collect()
    }
}

fn line(text: &str) -> Line {
    match text.split(' ').collect::<Vec<_>>()[..] {
        ["driver", ..] => Line::Driver(text.to_owned()),
        [task, attempt, "start"] => Line::Start {
            task: number(task),
            attempt: attempt.to_owned(),
        },
        [task, attempt, "end"] => Line::End {
            task: number(task),
            attempt: attempt.to_owned(),
        },
        _ => panic!("invalid line: {text:?}"),
    }
}

fn number(text: &str) -> u64 {
    text.parse()
        .unwrap_or_else(|_| panic!("invalid task: {text:?}"))
}

fn count(lines: Vec<Line>, of: impl Fn(Line) -> Option<u64>) -> BTreeMap<u64, u64> {
    let mut counts = BTreeMap::new();
    for task in lines.into_iter().filter_map(of) {
        *counts.entry(task).or_default() += 1;
    }
    counts
}
