//! Runs the rules of a workflow.

use std::collections::BTreeMap;
use std::fs;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use muster_client::FileError;
use muster_client::sandbox_path::local_path;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::escape::escape_control;
use muster_workflow::makeflow::log::{RuleState, SourceStamp, fingerprint};
use muster_workflow::makeflow::{Graph, Makeflow, Schedule};
use rustix::process::Signal;

use super::MakeflowOptions;
use super::clean::{failed_directory, remove};
use super::file_log::{FileLog, now_us};
use super::nesting::Nesting;
use super::up_to_date::source_stamp;
use crate::Reporter;
use crate::jobs::{JobEnd, JobEvent, JobManager, LocalJobs};

/// A run of a workflow.
pub struct Engine<'a> {
    pub options: &'a MakeflowOptions,
    pub makeflow: &'a Makeflow,
    pub graph: &'a Graph,
    pub nesting: Nesting,
    pub schedule: Schedule,
    pub log: FileLog,
    pub local: LocalJobs,
    pub manager: Option<JobManager>,
    pub received: Receiver<JobEvent>,
    /// The number of times that each rule has failed.
    pub tries: Vec<u16>,
    pub failures: Vec<(u32, String)>,
    /// Rules that workers have.
    pub at_workers: usize,
    /// Whether each rule is a task at a running master.
    pub is_at_project: Vec<bool>,
    /// The keys of submitted rules whose tasks are not in the log yet.
    pub task_keys: BTreeMap<u32, String>,
    /// What the running rules have read.
    pub source_stamps: BTreeMap<u32, SourceStamp>,
    pub reporter: &'a dyn Reporter,
}

impl Engine<'_> {
    /// Runs all rules that can run.
    pub fn run(mut self) -> Result<ExitCode, CommandError> {
        let [_, _, done, _] = self.schedule.counts();
        let all = self.makeflow.rules.len();
        if done == all {
            self.reporter.message(&format!(
                "nothing left to do: all {all} rule(s) are complete"
            ));
            self.log.end("COMPLETED")?;
            return Ok(ExitCode::Success);
        }
        if done > 0 {
            self.reporter.message(&format!(
                "{done} of {all} rules are complete; the others run now"
            ));
        }
        self.adopt_rules()?;
        if self.has_project() {
            self.submit_ahead()?;
        }
        loop {
            self.start_ready()?;
            if self.local.running() + self.at_workers == 0 {
                return self.finish();
            }
            match self.received.recv_timeout(PROGRESS_INTERVAL) {
                Ok(JobEvent::Ended(end)) => {
                    let task = end.task;
                    let is_too_deep = end.failure.is_some() && Nesting::is_refusal(&end.stderr);
                    if is_too_deep {
                        self.local.free(end.number);
                    } else {
                        self.ended(end)?;
                    }
                    if let Some(manager) = &self.manager {
                        manager.accept(task);
                    }
                    // Other rules and second tries would descend again, from every level.
                    if is_too_deep {
                        self.stop_local_jobs();
                        self.log.end("FAILED")?;
                        return Err(self.nesting.refusal().into());
                    }
                }
                Ok(JobEvent::Interrupted) => return self.interrupt(),
                Ok(JobEvent::ManagerFailed(why)) => {
                    self.log.end("ABORTED")?;
                    return Err(why.into());
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    self.show_progress();
                }
            }
        }
    }

    fn start_ready(&mut self) -> Result<(), CommandError> {
        let remote_max = self.options.place.max_remote.unwrap_or(REMOTE_MAX);
        loop {
            let (has_local, has_remote) = (self.local.has_room(), self.at_workers < remote_max);
            let is_local =
                |rule: u32| self.manager.is_none() || self.makeflow.rules[rule as usize].is_local;
            let fits = |rule: &u32| {
                if is_local(*rule) {
                    has_local
                } else {
                    has_remote
                }
            };
            // Looking further would take long if many wait for a slot.
            let mut ready = self.schedule.ready().take(LOOK_AHEAD);
            let Some(rule) = ready.find(fits) else {
                return Ok(());
            };
            let is_local = is_local(rule);
            drop(ready);
            self.start(rule, is_local)?;
        }
    }

    pub fn start(&mut self, number: u32, is_local: bool) -> Result<(), CommandError> {
        self.schedule.start(number);
        let rule = &self.makeflow.rules[number as usize];
        let job = self.job(number, rule, is_local)?;
        self.source_stamps
            .insert(number, source_stamp(self.makeflow, self.graph, rule));
        for output in &rule.outputs {
            let path = local_path(self.makeflow.name(output));
            if let Some(parent) = path
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty())
            {
                fs::create_dir_all(parent).map_err(|source| FileError::new(parent, source))?;
            }
        }
        let process = if is_local {
            let started = self.local.start(job);
            u64::from(started.map_err(SystemError)?)
        } else {
            if let Some(manager) = &mut self.manager {
                let inputs = manager.submit(&job)?;
                if self.has_project() {
                    self.task_keys
                        .insert(number, self.task_key(rule, &job, &inputs));
                }
            }
            self.at_workers += 1;
            self.is_at_project[number as usize] = self.has_project();
            u64::from(number) + 1
        };
        let counts = self.counts();
        Ok(self
            .log
            .add(number, (RuleState::Running, process), counts, "")?)
    }

    fn counts(&self) -> [usize; 5] {
        let [waiting, running, complete, failed] = self.schedule.counts();
        [waiting, running, complete, failed, 0]
    }

    fn ended(&mut self, end: JobEnd) -> Result<(), CommandError> {
        let number = u32::try_from(end.number).unwrap_or(u32::MAX);
        let rule = &self.makeflow.rules[number as usize];
        match self.manager.is_none() || rule.is_local {
            true => self.local.free(end.number),
            false => self.at_workers -= 1,
        }
        if let Some(skipped) = end.skipped {
            self.skip(number, skipped);
            let counts = self.counts();
            return Ok(self.log.add(number, (RuleState::Waiting, 0), counts, "")?);
        }
        self.reporter.clear_progress();
        self.reporter.job_output(&end.stdout, &end.stderr);
        let Some(failure) = &end.failure else {
            return self.succeeded(number);
        };
        let tries = &mut self.tries[number as usize];
        if *tries < self.options.retries && self.options.place.project().is_none() {
            *tries += 1;
            self.reporter.message(&format!(
                "{} {failure}; it is tried again",
                self.describe(number)
            ));
            self.schedule.retry(number);
            let counts = self.counts();
            return Ok(self.log.add(number, (RuleState::Waiting, 0), counts, "")?);
        }
        let kept = self.keep_failed(number, &end)?;
        self.reporter
            .message(&format!("{} {failure}; see {kept}", self.describe(number)));
        self.failures.push((number, kept));
        self.schedule.fail(number);
        let counts = self.counts();
        Ok(self.log.add(number, (RuleState::Failed, 0), counts, "")?)
    }

    fn succeeded(&mut self, number: u32) -> Result<(), CommandError> {
        let rule = &self.makeflow.rules[number as usize];
        let unneeded = self.schedule.succeed(self.makeflow, self.graph, number);
        if self.tries[number as usize] > 0 {
            remove(&failed_directory(number as usize))?;
        }
        let fingerprint = fingerprint(self.makeflow, rule);
        let mut lines = format!("# DONE {number} {fingerprint:x}\n");
        if let Some(mut stamp) = self.source_stamps.remove(&number) {
            // A rule that runs here may itself write into a directory that it reads.
            if self.manager.is_none() || rule.is_local {
                stamp.read_us = now_us();
            }
            lines += &stamp.line(fingerprint);
        }
        for file in unneeded {
            let name = self.makeflow.files.name(file);
            remove(&local_path(name))?;
            lines += &FileLog::file_line(name, None);
        }
        let counts = self.counts();
        Ok(self
            .log
            .add(number, (RuleState::Complete, 0), counts, &lines)?)
    }

    /// Keeps what a failed rule has written. Returns where it is.
    fn keep_failed(&self, number: u32, end: &JobEnd) -> Result<String, FileError> {
        let directory = failed_directory(number as usize);
        let failed = |source| FileError::new(&directory, source);
        remove(&directory)?;
        fs::create_dir(&directory).map_err(failed)?;
        fs::write(directory.join("stdout"), &end.stdout).map_err(failed)?;
        fs::write(directory.join("stderr"), &end.stderr).map_err(failed)?;
        for output in &self.makeflow.rules[number as usize].outputs {
            let path = local_path(self.makeflow.name(output));
            if let Some(name) = path.file_name().filter(|_| path.exists()) {
                fs::rename(&path, directory.join(name)).map_err(failed)?;
            }
        }
        Ok(directory.display().to_string())
    }

    /// Names a rule for people.
    fn describe(&self, number: u32) -> String {
        let rule = &self.makeflow.rules[number as usize];
        let made = rule
            .outputs
            .first()
            .map_or("", |output| self.makeflow.name(output));
        let command: String = rule.command().chars().take(COMMAND_SHOWN_MAX).collect();
        escape_control(&format!("rule {made} ({command})")).clone()
    }

    fn finish(mut self) -> Result<ExitCode, CommandError> {
        let [waiting, _, complete, failed] = self.schedule.counts();
        self.reporter.clear_progress();
        if self.failures.is_empty() {
            self.log.end("COMPLETED")?;
            self.reporter
                .message(&format!("all {complete} rule(s) are complete"));
            return Ok(ExitCode::Success);
        }
        self.log.end("FAILED")?;
        let first = &self.failures[0];
        self.reporter.message(&format!("{complete} rule(s) are complete, {failed} failed, and {waiting} that need their files did not run. The first: {}; \
             what it wrote is in {}. When that is repaired, the same command goes on",
            self.describe(first.0), first.1));
        Ok(ExitCode::Failed)
    }

    /// Ends all processes.
    fn stop_local_jobs(&mut self) {
        self.reporter.clear_progress();
        self.local.signal(Signal::TERM);
        let mut signal = Signal::TERM;
        while self.local.running() > 0 {
            match self.received.recv_timeout(GRACE) {
                Ok(JobEvent::Ended(end)) => self.local.free(end.number),
                Ok(JobEvent::ManagerFailed(_)) => {}
                Ok(JobEvent::Interrupted)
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
        self.log.end("ABORTED")?;
        let [_, _, complete, _] = self.schedule.counts();
        let all = self.makeflow.rules.len();
        match self.options.place.project().filter(|_| self.at_workers > 0) {
            Some(project) => self.reporter.message(&format!("{complete} of {all} rules are complete. Those at {project} go on; the same command brings their files"
            )),
            None => self.reporter.message(&format!("interrupted after {complete} of {all} rules; the same command goes on"
            )),
        }
        Ok(ExitCode::Interrupted)
    }

    /// Shows how far each category is.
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
        let line = format!("{}; {running} run, {failed} failed", parts.join(", "));
        self.reporter.progress(&escape_control(&line));
    }
}

/// Rules that workers have at a time if the user says nothing.
const REMOTE_MAX: usize = 10_000;
/// Ready rules among which one is sought that has room.
const LOOK_AHEAD: usize = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The time that processes have to exit.
const GRACE: Duration = Duration::from_secs(10);
const COMMAND_SHOWN_MAX: usize = 60;
const CATEGORIES_SHOWN_MAX: usize = 6;
