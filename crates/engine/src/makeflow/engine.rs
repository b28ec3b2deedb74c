//! Runs the rules of a workflow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_proto::text::quantity::counted;
use muster_workflow::makeflow::up_to_date::RuleStatus;
use muster_workflow::makeflow::{Graph, Makeflow, Schedule};
use rustix::process::Signal;

use super::MakeflowOptions;
use super::clean::failed_directory;
use super::failures::{FailureGroup, Failures};
use super::file_log::FileLog;
use super::host_files::HostFiles;
use super::local_load::LocalLoad;
use super::nested_command::NestedUses;
use super::nesting::Nesting;
use super::outputs::Outputs;
use super::shared_directory::SharedDirectory;
use super::site_files::SiteFiles;
use super::starts::RunningRule;
use crate::Reporter;
use crate::jobs::{JobManager, LocalJobs, WorkflowJobEvent};

/// A run of a workflow.
pub struct Engine<'a> {
    pub options: &'a MakeflowOptions,
    pub makeflow: &'a Makeflow,
    pub graph: &'a Graph,
    pub nesting: Nesting,
    pub schedule: Schedule,
    pub log: FileLog,
    pub outputs: Outputs<'a>,
    /// The status of each rule at the start.
    pub statuses: Vec<RuleStatus>,
    pub files: HostFiles<'a>,
    pub load: LocalLoad,
    /// The directory in which rules at workers run, unless they have sandboxes.
    pub shared: Option<SharedDirectory>,
    /// Whether any rule has options of its own for the batch system.
    pub has_batch_options: bool,
    pub nested_uses: NestedUses<'a>,
    pub local: LocalJobs,
    pub manager: Option<JobManager>,
    pub received: Receiver<WorkflowJobEvent>,
    /// The number of times that each rule has failed.
    pub tries: Vec<u16>,
    pub failures: Failures,
    /// The number of unfinished rules submitted to workers.
    pub at_workers: usize,
    /// Whether each rule is a task at a running master.
    pub is_at_project: Vec<bool>,
    /// The keys of submitted rules whose tasks are not in the log yet.
    pub task_keys: BTreeMap<u32, String>,
    pub running: BTreeMap<u32, RunningRule<'a>>,
    /// The rules that are retried because Muster misjudged whether they create their directories.
    pub mkdir_retried: BTreeSet<u32>,
    pub site_files: &'a mut SiteFiles,
    pub reporter: &'a dyn Reporter,
}

impl Engine<'_> {
    /// Runs all rules that can run. Returns no exit code if another pass has to follow.
    pub fn run(mut self) -> Result<Option<ExitCode>, CommandError> {
        let [_, _, done, _] = self.schedule.counts();
        let all = self.makeflow.rules.len();
        if done == all {
            if self.void_changed_rules()? {
                return Ok(None);
            }
            self.reporter
                .message(&format!("nothing left to do: {}", all_complete(all)));
            self.log.end("COMPLETED")?;
            return Ok(Some(ExitCode::Success));
        }
        if done > 0 {
            self.reporter.message(&format!(
                "resuming: {done} of {all} rules are already complete"
            ));
        }
        self.adopt_rules()?;
        loop {
            self.start_ready()?;
            self.note_tasks()?;
            if self.local.running() + self.at_workers == 0 {
                return if self.void_changed_rules()? {
                    Ok(None)
                } else {
                    self.finish().map(Some)
                };
            }
            match self.received.recv_timeout(PROGRESS_INTERVAL) {
                Ok(WorkflowJobEvent::Ended(end)) => {
                    let (number, task) = (u32::try_from(end.number).unwrap_or(u32::MAX), end.task);
                    let is_too_deep = end.failure.is_some() && Nesting::is_refusal(&end.stderr);
                    if is_too_deep {
                        self.local.free(end.number);
                    } else {
                        self.ended(end)?;
                    }
                    self.accept_result(number, task);
                    // Stop now: other rules and retries would recurse again at every nesting level.
                    if is_too_deep {
                        self.stop_local_jobs();
                        self.log.end("FAILED")?;
                        return Err(self.nesting.refusal().into());
                    }
                }
                Ok(WorkflowJobEvent::Interrupted) => return self.interrupt().map(Some),
                Ok(WorkflowJobEvent::ManagerFailed(why)) => {
                    self.log.end("ABORTED")?;
                    return Err(why.into());
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    self.show_progress();
                    self.look_after_workers()?;
                }
            }
        }
    }

    /// Whether a rule runs as a local process.
    pub fn is_local(&self, number: u32) -> bool {
        self.manager.is_none() || self.makeflow.rules[number as usize].is_local
    }

    /// Returns the numbers of waiting, running, complete, failed and aborted rules.
    pub fn counts(&self) -> [usize; 5] {
        let [waiting, running, complete, failed] = self.schedule.counts();
        [waiting, running, complete, failed, 0]
    }

    /// Describes a rule for use in messages.
    pub fn describe(&self, number: u32) -> String {
        let rule = &self.makeflow.rules[number as usize];
        let made = self.first_output(number);
        let command: String = rule.command().chars().take(COMMAND_SHOWN_MAX).collect();
        escape_control(&format!("rule {made} ({command})")).clone()
    }

    fn first_output(&self, number: u32) -> &str {
        let outputs = &self.makeflow.rules[number as usize].outputs;
        outputs
            .first()
            .map_or("", |output| self.makeflow.name(output))
    }

    fn finish(mut self) -> Result<ExitCode, CommandError> {
        let [waiting, _, complete, failed] = self.schedule.counts();
        self.reporter.clear_progress();
        let groups = self.failures.groups();
        let Some(first) = groups.first().map(|group| group.first) else {
            self.log.end("COMPLETED")?;
            self.reporter.message(&all_complete(complete));
            return Ok(ExitCode::Success);
        };
        self.log.end("FAILED")?;
        for group in groups.iter().filter(|group| !group.others.is_empty()) {
            self.reporter.message(&self.describe_repeats(group));
        }
        let blocked = match waiting {
            0 => String::new(),
            _ => format!(", {waiting} blocked by failed rules"),
        };
        self.reporter.message(&format!(
            "{} complete, {failed} failed{blocked}. First failure: {}; its output is in {}. \
             Fix the cause, then run the same command again to resume",
            counted(complete, "rule"),
            self.describe(first),
            failed_directory(first as usize).display()
        ));
        Ok(ExitCode::Failed)
    }

    /// Counts and names the rules whose failures were not reported one by one.
    fn describe_repeats(&self, group: &FailureGroup) -> String {
        let shown = group.others.iter().take(RULES_SHOWN_MAX);
        let mut names: Vec<&str> = shown.map(|rule| self.first_output(*rule)).collect();
        if group.others.len() > RULES_SHOWN_MAX {
            names.push("...");
        }
        format!(
            "{} {}, and {} failed in the same way: {}; see makeflow.failed.*",
            self.describe(group.first),
            group.cause,
            counted(group.others.len(), "more rule"),
            escape_control(&names.join(", "))
        )
    }

    /// Sends SIGTERM to local jobs, then SIGKILL after `GRACE` or another interrupt.
    fn stop_local_jobs(&mut self) {
        self.reporter.clear_progress();
        self.local.signal(Signal::TERM);
        let mut signal = Signal::TERM;
        while self.local.running() > 0 {
            match self.received.recv_timeout(GRACE) {
                Ok(WorkflowJobEvent::Ended(end)) => self.local.free(end.number),
                Ok(WorkflowJobEvent::ManagerFailed(_)) => {}
                Ok(WorkflowJobEvent::Interrupted)
                | Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    if signal == Signal::KILL {
                        break;
                    }
                    signal = Signal::KILL;
                    self.local.signal(signal);
                }
            }
        }
    }

    fn interrupt(mut self) -> Result<ExitCode, CommandError> {
        self.stop_local_jobs();
        if !self.has_project() {
            // Dropping the manager kills the rules on workers.
            self.manager = None;
        }
        let local = self
            .running
            .keys()
            .copied()
            .filter(|number| self.is_local(*number));
        for number in Vec::from_iter(local) {
            self.close_outputs(number, false)?;
        }
        self.log.end("ABORTED")?;
        let [_, _, complete, _] = self.schedule.counts();
        let all = self.makeflow.rules.len();
        match self.options.place.project().filter(|_| self.at_workers > 0) {
            Some(project) => self.reporter.message(&format!(
                "{complete} of {all} rules are complete. The rules submitted to {project} keep \
                 running; run the same command again to fetch their outputs"
            )),
            None => self.reporter.message(&format!(
                "interrupted after {complete} of {all} rules; run the same command again to \
                 resume"
            )),
        }
        Ok(ExitCode::Interrupted)
    }

    /// Shows the progress of each category.
    fn show_progress(&self) {
        if !self.reporter.shows_progress() {
            return;
        }
        let mut categories: BTreeMap<&str, (usize, usize)> = Default::default();
        for (number, rule) in (0..).zip(&self.makeflow.rules) {
            let (complete, all) = categories.entry(&rule.category).or_default();
            *complete += usize::from(self.schedule.is_complete(number));
            *all += 1;
        }
        let parts = categories.iter();
        let parts = parts.map(|(name, (complete, all))| format!("{name} {complete}/{all}"));
        let parts: Vec<String> = parts.take(CATEGORIES_SHOWN_MAX).collect();
        let [_, running, _, failed] = self.schedule.counts();
        let line = format!("{}; {running} running, {failed} failed", parts.join(", "));
        self.reporter.progress(&escape_control(&line));
    }
}

fn all_complete(rules: usize) -> String {
    match rules {
        1 => "the only rule is complete".to_owned(),
        _ => format!("all {rules} rules are complete"),
    }
}

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The time that processes have to exit.
const GRACE: Duration = Duration::from_secs(10);
const COMMAND_SHOWN_MAX: usize = 60;
const RULES_SHOWN_MAX: usize = 5;
const CATEGORIES_SHOWN_MAX: usize = 6;
