//! The main loop of a Makeflow run, which starts ready rules and waits for their jobs.
//!
//! An `Engine` makes one pass over the workflow. Another pass follows if completed rules turn out
//! to be invalid, for example because an intermediate file was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::makeflow::log::RuleCounts;
use crate::makeflow::up_to_date::RuleStatus;
use crate::makeflow::{Graph, Makeflow, Schedule};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_proto::text::quantity::counted;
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
use crate::engine::Reporter;
use crate::engine::jobs::{LocalJobs, MasterQueue, WorkflowJobEvent};

/// The state of one pass over a workflow.
pub struct Engine<'a> {
    pub options: &'a MakeflowOptions,
    pub makeflow: &'a Makeflow,
    pub graph: &'a Graph,
    /// The outer workflows, if a rule of another workflow started this run.
    pub nesting: Nesting,
    pub schedule: Schedule,
    pub log: FileLog,
    pub outputs: Outputs<'a>,
    /// The status of each rule at the start of the pass.
    pub statuses: Vec<RuleStatus>,
    pub files: HostFiles<'a>,
    /// The cores and memory that local rules are using.
    pub load: LocalLoad,
    /// Set if workers run rules directly in the user's directory instead of in sandboxes.
    pub shared_directory: Option<SharedDirectory>,
    /// Whether any rule sets `BATCH_OPTIONS`.
    pub has_batch_options: bool,
    /// How many rules start each nested workflow.
    pub nested_uses: NestedUses<'a>,
    pub local_jobs: LocalJobs,
    /// The queue at the master, or `None` if no rule runs on workers.
    pub master_queue: Option<MasterQueue>,
    pub events: Receiver<WorkflowJobEvent>,
    /// The number of times that each rule has failed.
    pub failure_counts: Vec<u16>,
    pub failures: Failures,
    /// The number of unfinished rules submitted to workers.
    pub remote_job_count: usize,
    /// For each rule, whether it was submitted to a project (`--on`). A project's master is a
    /// separate process, which outlives this run.
    pub is_submitted_to_project: Vec<bool>,
    /// A hash of the command and inputs of each submitted rule, by rule number. It is written to
    /// the log once the master has assigned the task's ID.
    pub task_keys: BTreeMap<u32, String>,
    /// The running rules, by rule number.
    pub running: BTreeMap<u32, RunningRule<'a>>,
    /// The rules that were retried because Muster may have guessed wrongly whether they create
    /// their own output directories.
    pub mkdir_retried: BTreeSet<u32>,
    /// Tracks the intermediate files that stay at workers' sites instead of being downloaded.
    pub site_files: &'a mut SiteFiles,
    pub reporter: &'a dyn Reporter,
}

impl Engine<'_> {
    /// Runs all rules that can run. Returns `None` if another pass is needed.
    pub fn run(mut self) -> Result<Option<ExitCode>, CommandError> {
        let [_, _, complete, _] = self.schedule.counts();
        let total = self.makeflow.rules.len();
        if complete == total {
            if self.invalidate_changed_rules()? {
                return Ok(None);
            }
            self.reporter.message(&format!("nothing left to do: {}", completion_message(total)));
            self.log.end("COMPLETED")?;
            return Ok(Some(ExitCode::Success));
        }
        if complete > 0 {
            self.reporter
                .message(&format!("resuming: {complete} of {total} rules are already complete"));
        }
        // Reuse the tasks that an interrupted run left at the master.
        self.adopt_rules()?;
        loop {
            self.start_ready()?;
            self.log_task_ids()?;
            if self.local_jobs.running() + self.remote_job_count == 0 {
                return if self.invalidate_changed_rules()? {
                    Ok(None)
                } else {
                    self.finish().map(Some)
                };
            }
            match self.events.recv_timeout(PROGRESS_INTERVAL) {
                Ok(WorkflowJobEvent::Ended(end)) => {
                    let number = u32::try_from(end.number).unwrap_or(u32::MAX);
                    let task = end.task;
                    let is_too_deep =
                        end.failure.is_some() && Nesting::has_too_deep_error(&end.stderr);
                    if is_too_deep {
                        self.local_jobs.free(end.number);
                    } else {
                        self.handle_job_end(end)?;
                    }
                    self.acknowledge_result(number, task);
                    // Workflows are nested too deeply. Stop now, because other rules and retries
                    // would hit the same limit again at every nesting level.
                    if is_too_deep {
                        self.stop_local_jobs();
                        self.log.end("FAILED")?;
                        return Err(self.nesting.too_deep_error().into());
                    }
                }
                Ok(WorkflowJobEvent::Interrupted) => return self.interrupt().map(Some),
                Ok(WorkflowJobEvent::MasterFailed(error)) => {
                    self.log.end("ABORTED")?;
                    return Err(error.into());
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    self.show_progress();
                    self.check_workers()?;
                }
            }
        }
    }

    /// Returns whether a rule runs as a local process.
    pub fn is_local(&self, number: u32) -> bool {
        self.master_queue.is_none() || self.makeflow.rules[number as usize].is_local
    }

    pub fn counts(&self) -> RuleCounts {
        let [waiting, running, complete, failed] = self.schedule.counts();
        RuleCounts { waiting, running, complete, failed }
    }

    /// Describes a rule for use in messages.
    pub fn describe(&self, number: u32) -> String {
        let rule = &self.makeflow.rules[number as usize];
        let output = self.first_output(number);
        let command: String = rule.command().chars().take(COMMAND_SHOWN_MAX).collect();
        escape_control(&format!("rule {output} ({command})")).clone()
    }

    fn first_output(&self, number: u32) -> &str {
        let outputs = &self.makeflow.rules[number as usize].outputs;
        outputs.first().map_or("", |output| self.makeflow.name(output))
    }

    fn warn_of_changed_directories(&self) {
        for directory in self.files.changed_directories().map(escape_control) {
            self.reporter.message(&format!(
                "warning: the source directory {directory} changed while the workflow ran. Unless \
                 a rule made that change, `touch` the directory and run the workflow again"
            ));
        }
    }

    fn finish(mut self) -> Result<ExitCode, CommandError> {
        let [waiting, _, complete, failed] = self.schedule.counts();
        self.reporter.clear_progress();
        self.warn_of_changed_directories();
        let groups = self.failures.groups();
        let Some(first) = groups.first().map(|group| group.first) else {
            self.log.end("COMPLETED")?;
            self.reporter.message(&completion_message(complete));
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

    /// Summarises a group of rules that failed in the same way.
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
        self.local_jobs.signal(Signal::TERM);
        let mut signal = Signal::TERM;
        while self.local_jobs.running() > 0 {
            match self.events.recv_timeout(GRACE) {
                Ok(WorkflowJobEvent::Ended(end)) => self.local_jobs.free(end.number),
                Ok(WorkflowJobEvent::MasterFailed(_)) => {}
                Ok(WorkflowJobEvent::Interrupted)
                | Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    if signal == Signal::KILL {
                        break;
                    }
                    signal = Signal::KILL;
                    self.local_jobs.signal(signal);
                }
            }
        }
    }

    fn interrupt(mut self) -> Result<ExitCode, CommandError> {
        self.stop_local_jobs();
        if !self.has_project() {
            // The master runs inside this process, so dropping its queue kills the rules on
            // workers.
            self.master_queue = None;
        }
        let local = self.running.keys().copied().filter(|number| self.is_local(*number));
        for number in Vec::from_iter(local) {
            self.close_outputs(number, false)?;
        }
        self.log.end("ABORTED")?;
        self.warn_of_changed_directories();
        let [_, _, complete, _] = self.schedule.counts();
        let total = self.makeflow.rules.len();
        match self.options.place.project().filter(|_| self.remote_job_count > 0) {
            Some(project) => self.reporter.message(&format!(
                "{complete} of {total} rules are complete. The rules submitted to {project} keep \
                 running; run the same command again to fetch their outputs"
            )),
            None => self.reporter.message(&format!(
                "interrupted after {complete} of {total} rules; run the same command again to \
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
            let (complete, total) = categories.entry(&rule.category).or_default();
            *complete += usize::from(self.schedule.is_complete(number));
            *total += 1;
        }
        let parts = categories.iter();
        let parts = parts.map(|(name, (complete, total))| format!("{name} {complete}/{total}"));
        let parts: Vec<String> = parts.take(CATEGORIES_SHOWN_MAX).collect();
        let [_, running, _, failed] = self.schedule.counts();
        let line = format!("{}; {running} running, {failed} failed", parts.join(", "));
        self.reporter.progress(&escape_control(&line));
    }
}

fn completion_message(rules: usize) -> String {
    match rules {
        1 => "the only rule is complete".to_owned(),
        _ => format!("all {rules} rules are complete"),
    }
}

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long local jobs have to exit after SIGTERM.
const GRACE: Duration = Duration::from_secs(10);
const COMMAND_SHOWN_MAX: usize = 60;
const RULES_SHOWN_MAX: usize = 5;
const CATEGORIES_SHOWN_MAX: usize = 6;
