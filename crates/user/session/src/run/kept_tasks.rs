//! Counts and warnings about kept tasks.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, PathBuf};

use muster_host::clock::wall_ms;
use muster_plan::syntax::{Syntax, format_list};
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::task_set::TaskSet;
use muster_proto::text::quantity::counted;
use muster_study::dirs;
use muster_study::study::Settlements;

use super::UnnamedChanges;
use crate::FileError;

/// What the user has to know about the tasks that a resume does not run.
#[derive(Clone, Debug, Default)]
pub struct ResumeNotes {
    /// Number of kept tasks that had failed.
    pub failed: u64,
    /// Number of successful tasks that read an older version of an input.
    pub with_older_input: u64,
    /// The first input that was found to have changed.
    pub changed_input: Option<String>,
    /// Number of successful tasks with an output that is missing, or that another run overwrote.
    pub with_lost_output: u64,
    /// Number of successful tasks that are known only from a job log, so their inputs cannot be
    /// compared.
    pub uncompared: u64,
    /// Number of successful tasks that an interrupted run was going to repeat.
    pub unrepeated: u64,
    /// The number of the run that was going to repeat the `unrepeated` tasks.
    pub interrupted_run: u64,
    /// Whether an output in site storage cannot be recomputed, because another program has changed
    /// the file.
    pub has_blocked_output: bool,
    /// Outputs that were edited outside Muster.
    pub edited: BTreeSet<String>,
    /// Edited outputs that will be overwritten, because their tasks run again.
    pub overwritten: BTreeSet<String>,
    /// Outputs of earlier attempts to which the repeated tasks append with `>>`.
    pub appended: BTreeSet<String>,
    /// Files that changed while `--in-place` tasks ran, so that it is unclear whether they are
    /// inputs or outputs.
    pub unclear: BTreeSet<String>,
    /// Directories in the command that are too large to compare.
    pub too_large: BTreeSet<String>,
    /// Files in the directory of `--in-place` tasks that have changed, but that the command does
    /// not name.
    pub unnamed: UnnamedChanges,
    /// Number of tasks that start from the beginning, although an earlier try had checkpoints.
    pub restarted: u64,
    /// The earlier tries among them from whose checkpoints the master can continue.
    pub continuable: TaskSet,
    /// Warnings about sites and masters.
    pub warnings: Vec<String>,
    /// The unfinished tries that the resume has made obsolete.
    pub(super) settlements: Settlements,
}

impl ResumeNotes {
    /// Saves the edited outputs that are about to be overwritten, and records what the resume has
    /// decided. Returns the warnings to show before the tasks run. A dry run only returns them.
    ///
    /// # Errors
    /// Fails if a file cannot be copied, or the state directory cannot be written.
    pub fn commit(&self, is_dry_run: bool) -> Result<Vec<String>, CommandError> {
        let warnings = [self.save_overwritten(is_dry_run)?, self.warn_of_restarts()];
        if !is_dry_run {
            self.unnamed.mark_reported()?;
            self.settlements.write()?;
        }
        Ok(warnings.into_iter().flatten().collect())
    }

    /// Returns a warning if tasks lose the progress that their checkpoints had saved.
    fn warn_of_restarts(&self) -> Option<String> {
        let tasks = counted(self.restarted, "task");
        let mut text = format!("starting {tasks} from the beginning, and not from a checkpoint");
        if !self.continuable.is_empty() {
            let numbers = self.continuable.to_selector();
            text += &format!(
                "; to continue instead, cancel this run and use `muster retry --continue {numbers}`"
            );
        }
        (self.restarted > 0).then_some(text)
    }

    /// Returns a suffix for the summary line, such as `; 3 kept tasks ran before config.ini
    /// changed`. Covers only the files in `unnamed`, and is empty if none changed after the run.
    pub fn describe_older_tasks(&self) -> String {
        let files = &self.unnamed.since_run;
        if files.is_empty() {
            return String::new();
        }
        format!(
            "; {} ran before {} changed",
            counted(self.unnamed.older_tasks, "kept task"),
            list_files(files)
        )
    }

    /// Saves copies of the edited outputs that are about to be overwritten. Returns a warning that
    /// says where the copies are.
    fn save_overwritten(&self, is_dry_run: bool) -> Result<Option<String>, CommandError> {
        let mut text =
            "edited outside Muster, and will be replaced because the task has to run again"
                .to_owned();
        if !is_dry_run && !self.overwritten.is_empty() {
            let dir = dirs::data()?.join("results").join(format!("{}-edited", wall_ms()));
            for path in self.overwritten.iter().map(local_path).filter(|path| path.is_file()) {
                let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
                let copy = dir.join(PathBuf::from_iter(names));
                dirs::create_private(copy.parent().unwrap_or(&dir))
                    .and_then(|()| fs::copy(&path, &copy))
                    .map_err(|source| FileError::new(&copy, source))?;
            }
            text += &format!("; your version is kept in {}", dir.display());
        }
        Ok(format_file_warning(&self.overwritten, &text))
    }

    /// Returns the warnings about results that may be outdated.
    pub fn warnings(&self, syntax: Syntax) -> Vec<String> {
        let [resume, any_resume, input, output] = match syntax {
            Syntax::CommandLine => ["--resume-changed", "a resume option", "--input", "--output"],
            Syntax::Python => ["resume=True", "resume=", "inputs=", "outputs="],
        };
        let tasks = [
            (
                self.with_older_input,
                format!(
                    "that succeeded before used an input that has changed since; {resume} runs such tasks again"
                ),
            ),
            (
                self.with_lost_output,
                format!(
                    "that succeeded before had an output that is now missing or replaced; {resume} runs such tasks again"
                ),
            ),
            (
                self.uncompared,
                "kept without a check for changed inputs, which a job log does not record"
                    .to_owned(),
            ),
        ];
        let files = [
            (
                &self.edited,
                format!(
                    "changed outside Muster after the task had written it, so your version is kept. To recompute the file, delete it and use {resume}. If these tasks also read the file, run them without {any_resume}"
                ),
            ),
            (
                &self.appended,
                format!(
                    "still has the lines of an earlier attempt, because the command appends to it with >>; for a clean result, delete the file and use {resume}"
                ),
            ),
            (
                &self.unclear,
                format!(
                    "changed while the earlier tasks ran, so it is treated as a log file or a result; if it is an input, run the tasks without {any_resume}, and declare it with {input}"
                ),
            ),
            (
                &self.too_large,
                format!(
                    "not compared, because the directory has too many files; to compare it, declare it with {input}"
                ),
            ),
            (
                &self.unnamed.since_run,
                format!(
                    "changed or deleted since the tasks ran, and not named by their command; if the tasks read or wrote it, run them without {any_resume}, and declare it with {input} or {output}"
                ),
            ),
            (
                &self.unnamed.during_run(),
                format!(
                    "changed during the earlier run, and not named by the command; if it is an input, run the tasks without {any_resume}, and declare it with {input}"
                ),
            ),
        ];
        let tasks = tasks
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, message)| format!("{} {message}", counted(count, "task")));
        self.warnings
            .iter()
            .cloned()
            .chain(tasks)
            .chain(files.iter().filter_map(|(paths, message)| format_file_warning(paths, message)))
            .collect()
    }
}

fn format_file_warning(paths: &BTreeSet<String>, message: &str) -> Option<String> {
    let count = if paths.len() > 1 { format!(" ({} files)", paths.len()) } else { String::new() };
    (!paths.is_empty()).then(|| format!("{}{count}: {message}", list_files(paths)))
}

fn list_files(paths: &BTreeSet<String>) -> String {
    format_list(&Vec::from_iter(paths.iter().cloned()))
}
