//! Counts outcomes, and keeps the first failures for the summary.

use std::collections::BTreeMap;

use muster_proto::outcome::{Loss, Outcome, OutcomeKind};
use muster_proto::wire::{LinkStatus, StatusReply};
use muster_proto::{Role, Span};
use muster_report::escape::escape_control;
use muster_report::outcome::describe_outcome;

use crate::output::{MissingPart, shell_quote};

/// The outcomes so far.
#[derive(Debug)]
pub struct Tally {
    /// Tasks of the ensemble.
    pub total: u64,
    /// Tasks that succeeded.
    pub ok: u64,
    /// Tasks that failed.
    pub failed: u64,
    /// Tasks that were cancelled.
    pub cancelled: u64,
    /// Tasks of more than one attempt.
    pub retried: u64,
    /// The first failures, each described in a few lines.
    failures: Vec<String>,
    /// The failures that a warning describes.
    described_elsewhere: u64,
    /// What the first failed task that says so did not find.
    missing: Option<MissingPart>,
    sites: BTreeMap<String, Site>,
    losses: Vec<(String, u64)>,
    /// Tasks that no worker has.
    waiting: u64,
    /// The master's notes about tasks that wait.
    notes: Vec<String>,
}

/// The tasks of a site.
#[derive(Clone, Copy, Debug, Default)]
pub struct Site {
    /// Tasks that ended there.
    pub done: u64,
    /// Tasks that run there.
    pub running: u64,
}

impl Tally {
    /// Starts counting for an ensemble of `total` tasks.
    pub fn new(total: u64) -> Tally {
        Tally {
            total,
            ok: 0,
            failed: 0,
            cancelled: 0,
            retried: 0,
            failures: Vec::new(),
            described_elsewhere: 0,
            missing: None,
            sites: BTreeMap::new(),
            losses: Vec::new(),
            waiting: 0,
            notes: Vec::new(),
        }
    }

    /// Counts an outcome. `command` returns the task's command line, unless a warning describes
    /// its failure.
    pub fn count(&mut self, outcome: &Outcome, command: Option<impl FnOnce() -> Vec<String>>) {
        if outcome.attempts > 1 {
            self.retried += 1;
        }
        if !outcome.site.is_empty() {
            self.sites.entry(outcome.site.to_string()).or_default().done += 1;
        }
        if outcome.is_done() {
            self.ok += 1;
            return;
        }
        if outcome.is_cancelled() {
            self.cancelled += 1;
            return;
        }
        self.failed += 1;
        let Some(command) = command else {
            self.described_elsewhere += 1;
            return;
        };
        if let OutcomeKind::Ran { ran, .. } = &outcome.kind {
            let said = String::from_utf8_lossy(&ran.stderr.tail);
            self.missing = self.missing.take().or_else(|| MissingPart::find(&said));
        }
        if self.failures.len() < FAILURES_SHOWN_MAX {
            self.failures.push(describe(outcome, &command()));
        }
    }

    /// Counts a task whose files cannot be read. `row` is counted from 0.
    pub fn count_unreadable(&mut self, row: u64, error: &str) {
        self.failed += 1;
        if self.failures.len() < FAILURES_SHOWN_MAX {
            let error = escape_control(error);
            self.failures
                .push(format!(" task {} did not start: {error}\n", row + 1));
        }
    }

    /// Returns the number of tasks with an outcome.
    pub fn done(&self) -> u64 {
        self.ok + self.failed + self.cancelled
    }

    /// Updates the running tasks of each site, and the causes of lost attempts.
    pub fn update_status(&mut self, status: StatusReply) {
        for LinkStatus { peer, leased, .. } in &status.links {
            match peer.role {
                Role::Foreman | Role::Worker => self.set_running(&peer.site, u64::from(*leased)),
                Role::Master | Role::Catalog | Role::User | Role::Submitter | Role::Observer => {}
            }
        }
        self.waiting = status.tasks.waiting;
        self.notes = status.notes;
        if !status
            .links
            .iter()
            .any(|link| link.is_below && link.slots > 0)
        {
            self.notes.push("no worker is connected yet".to_owned());
        }
        self.losses = status.losses;
    }

    /// Says how many tasks wait, and for what.
    pub fn waiting_note(&self) -> Option<String> {
        let why = self
            .notes
            .first()
            .map_or("every worker is busy", String::as_str);
        (self.waiting > 0).then(|| format!(" {} tasks wait: {}", self.waiting, escape_control(why)))
    }

    /// Sets the number of tasks that run at `site`.
    pub fn set_running(&mut self, site: &str, running: u64) {
        self.sites.entry(site.to_owned()).or_default().running = running;
    }

    /// Iterates over the sites by name.
    pub fn sites(&self) -> impl Iterator<Item = (&str, &Site)> {
        self.sites.iter().map(|(name, site)| (name.as_str(), site))
    }

    /// Describes the first failures, and counts the others.
    pub fn failures(&self) -> String {
        let mut text: String = self.failures.concat();
        let more =
            (self.failed - self.described_elsewhere).saturating_sub(self.failures.len() as u64);
        if more > 0 {
            text += &format!(" and {more} more\n");
        }
        text
    }

    /// Returns what the first failed task that says so did not find.
    pub fn missing(&self) -> Option<&MissingPart> {
        self.missing.as_ref()
    }

    /// Returns the summary in one line.
    pub fn summary(&self, elapsed: Span) -> String {
        let mut text = format!(" {} ok, {} failed", self.ok, self.failed);
        if self.cancelled > 0 {
            text += &format!(", {} cancelled", self.cancelled);
        }
        if self.retried > 0 {
            text += &format!(", {} retried", self.retried);
            let lost = self.losses.iter().filter(|(_, count)| *count > 0);
            let causes: Vec<String> = lost
                .map(|(cause, count)| format!("{count} {}", describe_loss(cause)))
                .collect();
            if !causes.is_empty() {
                text += &format!(" ({})", causes.join(", "));
            }
        }
        format!("{text}, {:.1} s", elapsed.as_secs_f64())
    }
}

/// Describes a cause of lost attempts.
fn describe_loss(cause: &str) -> String {
    let known = Loss::ALL.iter().find(|(_, name)| *name == cause);
    known.map_or_else(|| escape_control(cause), |(loss, _)| loss.to_string())
}

/// Describes a failed task: command line, cause, and the end of its standard error.
fn describe(outcome: &Outcome, words: &[String]) -> String {
    let mut command = shell_quote(words);
    if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
        command.truncate(end);
        command += " ...";
    }
    let stderr = match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => last_lines(&ran.stderr.tail, STDERR_LINES_MAX, "   | "),
        OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => String::new(),
    };
    format!(
        " {} {}: {command}\n{stderr}",
        outcome.task,
        describe_outcome(outcome)
    )
}

/// Returns the last non-empty lines of a stream, escaped and indented.
fn last_lines(bytes: &[u8], lines_max: usize, indent: &str) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    let last = &lines[lines.len().saturating_sub(lines_max)..];
    last.iter()
        .map(|line| format!("{indent}{}\n", escape_control(line)))
        .collect()
}

/// Failures that are described one by one.
const FAILURES_SHOWN_MAX: usize = 20;
const STDERR_LINES_MAX: usize = 3;
const COMMAND_CHARS_MAX: usize = 160;

#[cfg(test)]
mod tests {
    use muster_proto::outcome::{CapturedStream, Failure, RunResult};
    use muster_proto::{AttemptNo, Epoch, TaskId};

    use super::*;

    fn outcome(task: u64, check: OutcomeKind, attempts: u32) -> Outcome {
        let task = TaskId(task);
        let site = "site-a".to_owned();
        Outcome {
            task,
            kind: check,
            attempts,
            site: site.into(),
            output_dir: None,
            mixed_input: None,
        }
    }

    fn ran(result: Result<(), Failure>, stderr: &str) -> OutcomeKind {
        let stderr = CapturedStream {
            bytes: stderr.len() as u64,
            tail: stderr.into(),
            file: None,
        };
        let attempt_no = AttemptNo {
            epoch: Epoch(1),
            n: 1,
        };
        let ran = RunResult {
            result,
            worker: "w1".to_owned(),
            measured: Default::default(),
            stdout: CapturedStream::default(),
            stderr,
            outputs: Vec::new(),
            interruption: None,
            site: None,
            basis: muster_proto::task::Basis::default(),
            ran_in_bash: false,
            killed_processes: muster_proto::task::ThinVec::new(),
        };
        OutcomeKind::Ran {
            attempt_no,
            ran: ran.into(),
        }
    }

    #[test]
    fn the_summary_counts_every_outcome_once_and_names_the_causes_of_retries() {
        let mut tally = Tally::new(4);
        tally.count(&outcome(1, ran(Ok(()), ""), 1), Some(Vec::new));
        tally.count(&outcome(2, ran(Ok(()), ""), 3), Some(Vec::new));
        tally.count(
            &outcome(3, OutcomeKind::GivenUp(Failure::LostTooOften), 1),
            Some(Vec::new),
        );
        tally.count(&outcome(4, OutcomeKind::Cancelled, 0), Some(Vec::new));
        tally.update_status(StatusReply {
            losses: vec![("link".to_owned(), 2), ("evicted".to_owned(), 0)],
            ..StatusReply::default()
        });
        assert_eq!(tally.done(), 4);
        assert_eq!(
            tally.summary(Span::millis(13_200)),
            " 2 ok, 1 failed, 1 cancelled, 1 retried (2 worker lost), 13.2 s"
        );
    }

    #[test]
    fn the_first_failures_are_told_with_the_end_of_what_they_said() {
        let mut tally = Tally::new(30);
        let words = || vec!["sim".to_owned(), "a b".to_owned()];
        let failed = ran(Err(Failure::Exit(3)), "reading\nno \u{1b}[31mforce field\n");
        for task in 1..=25 {
            tally.count(&outcome(task, failed.clone(), 1), Some(words));
        }
        let told = tally.failures();
        let first = " t1 ended with exit code 3 (on w1): sim 'a b'\n   | reading\n   | no \\u{1b}[31mforce field\n";
        assert!(told.starts_with(first), "{told}");
        assert!(
            told.ends_with(" and 5 more\n") && !told.contains("t21 "),
            "{told}"
        );
    }

    #[test]
    fn the_end_of_a_stream_is_shown_without_blank_lines() {
        assert_eq!(
            last_lines(b"1\n2\n\n3\x07\n\n", 2, "  "),
            "  2\n  3\\u{7}\n"
        );
        assert_eq!(last_lines(b"", 2, "  "), "");
        assert_eq!(last_lines(b"\xff", 2, ""), "\u{fffd}\n");
    }
}
