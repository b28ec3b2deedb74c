//! Counts task outcomes for a run's progress display and final summary.
//!
//! A task has *ended* once it has an outcome: it succeeded (`ok`), failed or was cancelled. The
//! counts named `done` include all ended tasks, whereas `Outcome::is_done` means success.

use std::collections::BTreeMap;

use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::text::explanation_text::describe_named_loss;
use muster_proto::text::missing_part::MissingPart;
use muster_proto::text::quantity::counted;
use muster_proto::wire::{LinkStatus, StatusReply};
use muster_proto::{Role, Span, TaskId};
use muster_report::escape::escape_control;
use muster_session::receive::failure_reports::FailureReports;

/// The outcomes so far.
#[derive(Debug)]
pub struct Tally {
    /// Total number of tasks in the run.
    pub total: u64,
    pub ok: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// Tasks that needed more than one attempt.
    pub retried: u64,
    /// The failures that the final summary lists. A failure is left out if one warning covers it
    /// for all tasks, for example that the program is missing.
    pub reports: FailureReports,
    /// The first thing, such as a file, that a failed task's error output reports as missing.
    first_missing: Option<MissingPart>,
    sites: BTreeMap<String, SiteTally>,
    /// The number of lost attempts for each cause, such as eviction.
    losses: Vec<(String, u64)>,
    /// The project's running task count.
    pub running: u64,
    /// Whether `running` may include other commands' tasks.
    pub includes_other_commands: bool,
    /// Whether the run is stalled, in which case no remaining time is shown.
    pub is_stalled: bool,
    /// Tasks that are not assigned to a worker.
    waiting: u64,
    /// Reasons why tasks are waiting. Only the first is shown.
    wait_reasons: Vec<String>,
}

/// Task counts for one site.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteTally {
    /// Tasks that have ended at this site, successfully or not.
    pub done: u64,
    pub running: u64,
}

impl Tally {
    /// Creates a tally for `total` tasks.
    pub fn new(total: u64) -> Tally {
        Tally {
            is_stalled: false,
            total,
            ok: 0,
            failed: 0,
            cancelled: 0,
            retried: 0,
            reports: FailureReports::default(),
            first_missing: None,
            sites: BTreeMap::new(),
            losses: Vec::new(),
            running: 0,
            includes_other_commands: false,
            waiting: 0,
            wait_reasons: Vec::new(),
        }
    }

    /// Counts an outcome. `command` produces the command line for the failure report; pass `None`
    /// if a warning already describes the failure.
    pub fn count(
        &mut self,
        outcome: &Outcome,
        label: Option<&str>,
        command: Option<impl FnOnce() -> Vec<String>>,
    ) {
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
            return;
        };
        if let OutcomeKind::Ran { ran, .. } = &outcome.kind {
            let stderr = String::from_utf8_lossy(&ran.stderr.tail);
            self.first_missing = self.first_missing.take().or_else(|| MissingPart::find(&stderr));
        }
        self.reports.add(outcome, label, command);
    }

    /// Counts a task whose files cannot be read. `row` is counted from 0.
    pub fn count_unreadable(&mut self, row: u64, error: &str) {
        self.failed += 1;
        self.reports.add_unreadable(TaskId(row + 1), error);
    }

    /// Returns the number of tasks that have ended, successfully or not.
    pub fn done(&self) -> u64 {
        self.ok + self.failed + self.cancelled
    }

    /// Updates the running and waiting counts, wait reasons and lost attempts from the master's
    /// status.
    pub fn update_status(&mut self, status: StatusReply) {
        // A site has several links if its workers connect directly to the master.
        let mut leased_by_site = BTreeMap::<&str, u64>::new();
        for LinkStatus { peer, leased, .. } in &status.links {
            if matches!(peer.role, Role::Foreman | Role::Worker) {
                *leased_by_site.entry(&peer.site).or_default() += u64::from(*leased);
            }
        }
        for (site, leased) in leased_by_site {
            self.set_running(site, leased);
        }
        let phases = status.phases();
        self.running = phases.running;
        // If the project has more unfinished tasks than this run, other commands have tasks too.
        self.includes_other_commands = phases.open() > self.total.saturating_sub(self.done());
        self.waiting = status.tasks.waiting;
        self.is_stalled = !status.can_progress();
        let notes = status.problems().map(|problem| problem.note).chain(&status.notes);
        self.wait_reasons = notes.take(1).map(ToString::to_string).collect();
        if !status.links.iter().any(|link| link.is_below && link.slots > 0) {
            self.wait_reasons.push("no worker is connected yet".to_owned());
            self.is_stalled |= self.waiting > 0;
        }
        self.losses = status.losses;
    }

    /// Records why the first blocked task cannot run. The next status update clears the reason.
    pub fn set_blocked_reason(&mut self, reason: String) {
        self.wait_reasons.insert(0, reason);
        // Do not count the run as stalled if other commands have tasks in the project too.
        self.is_stalled |= !self.includes_other_commands;
    }

    /// Describes how many tasks are waiting and why. Returns `None` if no reason is known other
    /// than busy workers.
    pub fn waiting_note(&self) -> Option<String> {
        let reason = self.wait_reasons.first()?;
        (self.waiting > 0).then(|| {
            format!(" {} waiting: {}", counted(self.waiting, "task"), escape_control(reason))
        })
    }

    /// Sets the number of tasks that run at `site`.
    pub fn set_running(&mut self, site: &str, running: u64) {
        self.sites.entry(site.to_owned()).or_default().running = running;
    }

    /// Iterates over the sites by name.
    pub fn sites(&self) -> impl Iterator<Item = (&str, &SiteTally)> {
        self.sites.iter().map(|(name, site)| (name.as_str(), site))
    }

    /// Returns the first thing, such as a file, that a failed task's error output reports as
    /// missing.
    pub fn missing(&self) -> Option<&MissingPart> {
        self.first_missing.as_ref()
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
                .map(|(cause, count)| {
                    let cause = escape_control(describe_named_loss(cause));
                    format!("{}: {cause}", counted(count, "time"))
                })
                .collect();
            if !causes.is_empty() {
                text += &format!(" ({})", causes.join("; "));
            }
        }
        format!("{text}, {:.1} s", elapsed.as_secs_f64())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use muster_proto::outcome::{CapturedStream, Failure, RunResult};
    use muster_proto::{AttemptNo, Epoch};

    use super::*;

    pub fn outcome(task: u64, kind: OutcomeKind, attempts: u32) -> Outcome {
        let task = TaskId(task);
        let site = "site-a".to_owned();
        Outcome { task, kind, attempts, site: site.into(), output_dir: None, mixed_input: None }
    }

    pub fn ran(result: Result<(), Failure>, stderr: &str) -> OutcomeKind {
        let stderr = CapturedStream { bytes: stderr.len() as u64, tail: stderr.into(), file: None };
        let attempt_no = AttemptNo { epoch: Epoch(1), n: 1 };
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
            moves: 0,
            kind_works_here: false,
            failed_in_user_namespace: false,
            has_lost_output: false,
            output_modes: muster_proto::outcome::OutputModes::default(),
            stored_at: Default::default(),
            killed_processes: muster_proto::task::ThinVec::new(),
            dropped_files: muster_proto::task::ThinVec::new(),
            lower_limits: muster_proto::task::ThinVec::new(),
        };
        OutcomeKind::Ran { attempt_no, ran: ran.into() }
    }

    #[test]
    fn summary_counts_outcomes_and_retry_causes() {
        let mut tally = Tally::new(4);
        // Task ID, outcome, number of attempts. `Vec::new` produces an empty command line.
        tally.count(&outcome(1, ran(Ok(()), ""), 1), None, Some(Vec::new));
        tally.count(&outcome(2, ran(Ok(()), ""), 3), None, Some(Vec::new));
        tally.count(
            &outcome(3, OutcomeKind::GivenUp(Failure::LostTooOften), 1),
            None,
            Some(Vec::new),
        );
        tally.count(&outcome(4, OutcomeKind::Cancelled, 0), None, Some(Vec::new));
        tally.update_status(StatusReply {
            losses: vec![("link".to_owned(), 2), ("evicted".to_owned(), 0)],
            ..StatusReply::default()
        });
        assert_eq!(tally.done(), 4);
        assert_eq!(
            tally.summary(Span::millis(13_200)),
            " 2 ok, 1 failed, 1 cancelled, 1 retried (2 times: the link to the worker or site was down for too long), 13.2 s"
        );
    }

    #[test]
    fn running_tasks_of_a_site_are_summed_over_its_links() {
        let link = |name: &str, leased| LinkStatus {
            peer: muster_proto::peer::Peer {
                role: Role::Worker,
                site: "lab".to_owned(),
                name: name.to_owned(),
            },
            is_below: true,
            slots: 4,
            leased,
            sent_bytes: 0,
            received_bytes: 0,
            rtt_us: 0,
        };
        let mut tally = Tally::new(10);
        tally.update_status(StatusReply {
            links: vec![link("w1", 3), link("w2", 4)],
            ..StatusReply::default()
        });
        let running = tally.sites().map(|(name, site)| (name, site.running));
        assert_eq!(Vec::from_iter(running), [("lab", 7)]);
    }

    #[test]
    fn first_failures_are_reported_with_their_stderr_tail() {
        let mut tally = Tally::new(30);
        let command = || vec!["sim".to_owned(), "a b".to_owned()];
        let stderr = "reading\nno \u{1b}[31mforce field\n";
        // Each task fails with a different exit code. Only 20 distinct failures are described.
        for task in 1..=25 {
            let failed = ran(Err(Failure::Exit(2 + task as i32)), stderr);
            tally.count(&outcome(task, failed, 1), None, Some(command));
        }
        let report = tally.reports.describe();
        let first = " t1 ended with exit code 3 (on w1): sim 'a b'\n   | reading\n   | no \\u{1b}[31mforce field\n";
        assert!(report.starts_with(first), "{report}");
        assert!(
            report.ends_with(" 5 more tasks failed in other ways: tasks 21-25\n")
                && !report.contains("t21 "),
            "{report}"
        );
    }
}
