//! Handles the end of a Makeflow rule's job: logs a success, or retries or fails the rule.
//!
//! A job can also end without a result through no fault of its rule, for example because a site
//! lost one of its inputs. Such a job counts as skipped, not as failed. This file passes a
//! `Skipped` variant to `Engine::skip` for its effect, even if the variant's name does not describe
//! the cause:
//!
//! - `Delivered` starts the rule again at once if its inputs are ready.
//! - `Dependency` makes the rule wait, if necessary until the engine makes another pass over the
//!   whole workflow to recreate missing files.

use std::fs;
use std::path::{Component, Path, PathBuf};

use crate::makeflow::directories::directories_above;
use crate::makeflow::log::{RuleStamp, RuleState, fingerprint};
use crate::makeflow::up_to_date::stamp_of_outputs;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::text::escape::escape_control;
use muster_session::FileError;
use muster_session::places::RenameReason;

use super::clean::{failed_directory, remove};
use super::engine::Engine;
use super::failures::FailurePattern;
use super::file_log::{FileLog, now_us};
use super::starts::RunningRule;
use crate::engine::jobs::{JobEnd, Skipped, move_path};

impl Engine<'_> {
    /// Handles a finished job. A job has the same number as its rule.
    pub fn handle_job_end(&mut self, end: JobEnd) -> Result<(), CommandError> {
        let number = u32::try_from(end.number).unwrap_or(u32::MAX);
        let running = self.running.remove(&number).unwrap_or_default();
        self.release_resources(number);
        // If a worker cannot see the user's directory, Muster cancels the waiting jobs that were to
        // run there ("in place"). Start such a rule again, now in a sandbox.
        let needs_sandbox = end.is_cancelled && running.is_in_place && !self.has_project();
        if let Some(skipped) = end.skipped.or(needs_sandbox.then_some(Skipped::Delivered)) {
            self.skip(number, skipped);
            return self.log_change(number, RuleState::Waiting);
        }
        if end.has_too_much_output
            && self.has_project()
            && !self.is_local(number)
            && !self.outputs_to_keep_at_site(number).is_empty()
        {
            // The rule has too many output files to keep at the worker's site: many small files are
            // packed into archives, and archives cannot stay there. Rerun the rule in the next pass
            // over the workflow, and download its outputs instead.
            self.site_files.rules_with_too_many_files.insert(number);
            self.site_files.needs_pass = true;
            self.skip(number, Skipped::Dependency);
            return self.log_change(number, RuleState::Waiting);
        }
        self.reporter.clear_progress();
        // Later rules read an output under its own name, so the user's version has to make way.
        for result in &end.renamed {
            if result.reason == RenameReason::Edited {
                self.keep_edited(&result.requested_path)?;
                move_path(&result.path, &result.requested_path)
                    .map_err(|source| FileError::new(&result.path, source))?;
            } else if !result.is_conflict() {
                self.reporter.message(&result.to_string());
            }
        }
        // If the job failed because a site lost a file, hold the rule back until the next pass.
        if end.failure.is_some() && self.invalidate_lost_rules(number, &end)? {
            self.skip(number, Skipped::Dependency);
            return self.log_change(number, RuleState::Waiting);
        }
        if end.has_error_status && self.undo_directory_guess(number, &running) {
            self.reporter.message(&format!(
                "{} failed without writing an output; retrying once, in case it {}",
                self.describe(number),
                if running.dirs_left_to_rule.is_empty() {
                    "creates its output directory itself"
                } else {
                    "expects its output directory to exist"
                }
            ));
            self.mkdir_retried.insert(number);
            self.schedule.retry(number);
            return self.log_change(number, RuleState::Waiting);
        }
        match &end.failure {
            Some(cause) => self.handle_failure(number, cause, &end),
            None => {
                self.reporter.job_output(&end.stdout, &end.stderr);
                self.handle_success(number, &running, &end)
            }
        }
    }

    /// Retries a failed rule, or marks it as failed if it has no retries left. If several rules
    /// fail in the same way, only the first is reported here, and the final summary counts the
    /// others.
    fn handle_failure(
        &mut self,
        number: u32,
        cause: &str,
        end: &JobEnd,
    ) -> Result<(), CommandError> {
        let rule = &self.makeflow.rules[number as usize];
        let files = rule.inputs.iter().chain(&rule.outputs);
        let files = files.map(|file| self.makeflow.name(file)).collect();
        let pattern = FailurePattern::new(cause, &end.stderr, &files);
        let retries_used = &mut self.failure_counts[number as usize];
        // If rules are submitted to a project, the project's master has already done the retries.
        let is_retried =
            *retries_used < self.options.retries && self.options.place.project().is_none();
        let is_reported = if is_retried {
            *retries_used += 1;
            self.failures.add_retry(pattern, number)
        } else {
            self.failures.add(pattern, number, cause)
        };
        let stderr: &[u8] = if is_reported { &end.stderr } else { &[] };
        self.reporter.job_output(&end.stdout, stderr);
        let (next_step, state) = if is_retried {
            self.schedule.retry(number);
            ("retrying".to_owned(), RuleState::Waiting)
        } else {
            let failure_dir = self.save_failed_outputs(number, end)?;
            self.schedule.fail(number);
            (format!("see {failure_dir}"), RuleState::Failed)
        };
        if is_reported {
            let rule = self.describe(number);
            self.reporter.message(&format!("{rule} {cause}; {next_step}"));
        }
        self.log_change(number, state)
    }

    /// Moves an output that the user has edited to `makeflow.edited`, and says so.
    pub fn keep_edited(&self, path: &Path) -> Result<(), FileError> {
        let path = path.strip_prefix(std::env::current_dir().unwrap_or_default()).unwrap_or(path);
        let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
        let name = PathBuf::from_iter(names);
        let mut count = 1;
        let mut kept = Path::new("makeflow.edited/1").join(&name);
        while kept.symlink_metadata().is_ok()
            || kept.ancestors().take(name.iter().count()).any(Path::is_file)
        {
            count += 1;
            kept = Path::new("makeflow.edited").join(count.to_string()).join(&name);
        }
        let parent = kept.parent().map_or(Ok(()), fs::create_dir_all);
        parent
            .and_then(|()| move_path(path, &kept))
            .map_err(|source| FileError::new(path, source))?;
        self.reporter.message(&escape_control(&format!(
            "{} was changed outside its rule, which makes it again; the changed file is kept as {}",
            path.display(),
            kept.display()
        )));
        Ok(())
    }

    /// Logs the files that a rule created. Then restores the existing files that were moved out of
    /// the way before the rule started.
    pub fn close_outputs(&mut self, number: u32, has_succeeded: bool) -> Result<(), FileError> {
        self.log.write(&self.outputs.end(number, has_succeeded))?;
        self.outputs.restore(number);
        Ok(())
    }

    fn release_resources(&mut self, number: u32) {
        let rule = &self.makeflow.rules[number as usize];
        let options = self.batch_options(rule);
        if let Some(master_queue) = self.master_queue.as_mut().filter(|_| !rule.is_local) {
            self.remote_job_count -= 1;
            master_queue.record_job_end(options.as_deref());
        } else {
            self.local_jobs.free(number.into());
            self.load.remove(&self.makeflow.resources(rule));
        }
    }

    /// Logs the new state of a rule whose job did not succeed.
    fn log_change(&mut self, number: u32, state: RuleState) -> Result<(), CommandError> {
        self.close_outputs(number, false)?;
        Ok(self.log.add(number, state, 0, self.counts(), "")?)
    }

    /// Returns whether a rule may have failed because Muster guessed wrongly who creates its output
    /// directories. The caller then retries the rule once with the opposite guess.
    ///
    /// Either the directories that Muster created are still empty, so the rule's own `mkdir` may
    /// have failed; they are then removed here. Or a directory that was left to the rule is still
    /// missing.
    fn undo_directory_guess(&self, number: u32, running: &RunningRule<'_>) -> bool {
        let exists = |name: &str| local_path(name).exists();
        if self.mkdir_retried.contains(&number)
            || self.has_project() && !self.is_local(number)
            || running.created_dirs.is_empty() && running.dirs_left_to_rule.is_empty()
        {
            false
        } else if running.has_sandbox {
            let mut outputs = self.outputs.names(number);
            !outputs.any(|name| directories_above(name).next().is_some() && exists(name))
        } else if running.dirs_left_to_rule.is_empty() {
            let mut other_outputs = self.running.keys().flat_map(|rule| self.outputs.names(*rule));
            let is_shared = other_outputs.any(|name| {
                directories_above(name).any(|directory| running.created_dirs.contains(&directory))
            });
            let try_remove = |directory: &&str| fs::remove_dir(local_path(directory)).is_ok();
            !is_shared && running.created_dirs.iter().rev().all(try_remove)
        } else {
            !running.dirs_left_to_rule.iter().all(|directory| exists(directory))
        }
    }

    fn handle_success(
        &mut self,
        number: u32,
        running: &RunningRule<'_>,
        end: &JobEnd,
    ) -> Result<(), CommandError> {
        let rule = &self.makeflow.rules[number as usize];
        let unneeded_files = self.schedule.succeed(self.makeflow, self.graph, number);
        if self.failure_counts[number as usize] > 0 {
            remove(&failed_directory(number as usize))?;
        }
        self.close_outputs(number, true)?;
        // Log the state of the rule's files, so that a later run can tell whether they changed.
        let stamp = RuleStamp {
            inputs: running.inputs,
            directories: running.directories,
            outputs: stamp_of_outputs(self.makeflow, rule, &self.outputs.owned, &mut self.files),
            // The rule counts as outdated if an input directory changes after `read_us`. A rule
            // that runs in the user's directory may write into an input directory. Use its end
            // time, so that its own writes do not make it outdated.
            read_us: if running.has_sandbox { running.read_us } else { now_us() },
        };
        let mut lines = stamp.lines(number, fingerprint(self.makeflow, rule));
        lines += &self.record_site_files(number, end);
        if !self.is_local(number) {
            lines += &crate::makeflow::log::run_time_line(number, end.wall.0);
        }
        for file in unneeded_files {
            let name = self.makeflow.files.name(file);
            if !self.outputs.has_unowned_files(name) {
                remove(&local_path(name))?;
                lines += &FileLog::removal_line(name);
            }
        }
        self.log.add(number, RuleState::Complete, 0, self.counts(), &lines)?;
        Ok(self.invalidate_rules()?)
    }

    /// Saves a failed rule's standard output, standard error and output files. Returns the
    /// directory that holds them.
    fn save_failed_outputs(&self, number: u32, end: &JobEnd) -> Result<String, FileError> {
        let directory = failed_directory(number as usize);
        let to_error = |source| FileError::new(&directory, source);
        remove(&directory)?;
        fs::create_dir(&directory).map_err(to_error)?;
        fs::write(directory.join("stdout"), &end.stdout).map_err(to_error)?;
        fs::write(directory.join("stderr"), &end.stderr).map_err(to_error)?;
        for (index, name) in self.outputs.names(number).enumerate() {
            let path = local_path(name);
            if let Some(file_name) = path
                .file_name()
                .filter(|_| path.exists() && self.outputs.owns_everything_at(number, name))
            {
                let mut destination = directory.join(file_name).into_os_string();
                if fs::symlink_metadata(&destination).is_ok() {
                    destination.push(format!(".{index}"));
                }
                // Ignore a failure, because leftover outputs are removed before the rule runs
                // again.
                move_path(&path, destination.as_ref()).ok();
            }
        }
        Ok(directory.display().to_string())
    }
}
