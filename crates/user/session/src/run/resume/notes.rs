//! What the user has to know about a resume, and what the resume records about earlier runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, PathBuf};

use muster_host::clock::wall_ms;
use muster_plan::syntax::{Syntax, format_list};
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::text::quantity::counted;
use muster_study::decision::Reason;
use muster_study::dirs;
use muster_study::records::run_record::{Acceptance, RecordWriter, RunEntry};
use muster_study::study::Settlements;

use crate::FileError;

/// The findings about the rows of one step.
#[derive(Clone, Debug, Default)]
pub struct ResumeNotes {
    /// The number of rows that run, by a short form of the reason.
    pub reasons: BTreeMap<&'static str, u64>,
    /// The first input that was found to have changed.
    pub changed_input: Option<Box<str>>,
    /// The number of rows that the step no longer has.
    pub forgotten: u64,
    /// The labels of the refused rows, by the reason.
    pub refused: BTreeMap<Box<str>, Vec<String>>,
    /// The number of unsuccessful rows that a retry has not selected.
    pub(super) left: u64,
    /// Number of kept tasks that had failed.
    pub failed: u64,
    /// Number of successful tasks that an interrupted run was going to repeat.
    pub unrepeated: u64,
    /// The number of the run that was going to repeat the `unrepeated` tasks.
    pub interrupted_run: u64,
    /// Whether an output in site storage cannot be recomputed, because another program has changed
    /// the file.
    pub has_blocked_output: bool,
    /// Outputs that were edited outside Muster, each with the identity of its row.
    pub(super) edited: BTreeMap<String, u64>,
    /// Edited outputs that will be overwritten, because their tasks run again.
    pub(super) overwritten: BTreeSet<String>,
    /// Outputs of earlier attempts to which the repeated tasks append with `>>`.
    pub(super) appended: BTreeSet<String>,
    /// A deleted input of each row that a retry leaves to the master, by the row's position.
    pub(super) lost_inputs: BTreeMap<u64, String>,
    /// The deleted outputs that a retry does not make again.
    pub(super) deleted: BTreeSet<String>,
    /// Files that changed while in-place tasks ran, and may be inputs or outputs.
    pub(super) unclear: BTreeSet<String>,
    /// Directories in the command that are too large to compare.
    pub(super) too_large: BTreeSet<String>,
    /// Files that the kept tasks could see, and that have changed although no command names them.
    pub(super) unnamed: BTreeSet<String>,
    /// Warnings about sites and masters.
    pub(super) warnings: Vec<String>,
    /// The unfinished tries that the resume has made obsolete.
    pub(super) settlements: Settlements,
    /// The outdated results that `--keep-outdated` accepts, by their run.
    pub(super) accepted: BTreeMap<u64, Acceptance>,
}

impl ResumeNotes {
    pub(super) fn count_reason(&mut self, reason: &Reason) {
        let word = match reason {
            Reason::New => "new",
            Reason::Selected => "selected",
            Reason::Failed => "failed",
            Reason::Stopped => "stopped",
            Reason::Predecessor => "after their predecessors",
            Reason::Deleted(_) => "without outputs",
            Reason::Command | Reason::Options | Reason::Input(_) | Reason::Overwritten(_) => {
                "outdated"
            }
        };
        *self.reasons.entry(word).or_default() += 1;
        if let Reason::Input(path) = reason {
            self.changed_input.get_or_insert_with(|| path.clone());
        }
    }

    /// Returns a line such as `3 rows to run (1 failed, 2 outdated), 9 kept` for some steps, each
    /// given with its number of rows.
    pub fn summarize<'a>(steps: impl Iterator<Item = (&'a ResumeNotes, usize)>) -> String {
        let mut reasons = BTreeMap::<&str, u64>::new();
        let [mut total, mut refused, mut left, mut forgotten] = [0; 4];
        let mut changed = None;
        for (notes, row_count) in steps {
            notes
                .reasons
                .iter()
                .for_each(|(word, count)| *reasons.entry(word).or_default() += count);
            total += row_count as u64;
            refused += notes.refused.values().map(|rows| rows.len() as u64).sum::<u64>();
            left += notes.left;
            forgotten += notes.forgotten;
            changed = changed.or(notes.changed_input.as_ref());
        }
        let running: u64 = reasons.values().sum();
        let mut line = format!("{} to run", counted(running, "row"));
        if running > 0 {
            let reasons =
                Vec::from_iter(reasons.iter().map(|(word, count)| format!("{count} {word}")));
            line += &format!(" ({})", reasons.join(", "));
        }
        for (count, word) in [
            (total - running - refused - left, "kept"),
            (left, "unsuccessful but not selected"),
            (refused, "refused"),
            (forgotten, "forgotten"),
        ] {
            if count > 0 {
                line += &format!(", {count} {word}");
            }
        }
        if let Some(path) = changed {
            line += &format!("; {} has changed", format_list(&[path.to_string()]));
        }
        line
    }

    /// Saves the edited outputs that are about to be overwritten, and records what the resume has
    /// decided. Returns the warning to show before the tasks run. A dry run only returns it.
    ///
    /// # Errors
    /// Fails if a file cannot be copied, or the state directory cannot be written.
    pub fn commit(&mut self, is_dry_run: bool) -> Result<Option<String>, CommandError> {
        let mut text =
            "edited outside Muster, and will be replaced because the task has to run again"
                .to_owned();
        if is_dry_run {
            return Ok(format_file_warning(self.overwritten.iter(), &text));
        }
        self.settlements.write()?;
        self.record_acceptances()?;
        if !self.overwritten.is_empty() {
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
        Ok(format_file_warning(self.overwritten.iter(), &text))
    }

    /// Records the results that `--keep-outdated` has accepted.
    ///
    /// # Errors
    /// Fails if a record cannot be written.
    pub fn record_acceptances(&mut self) -> Result<(), CommandError> {
        for (run, acceptance) in std::mem::take(&mut self.accepted) {
            RecordWriter::reopen(&dirs::state()?, run)?.add(&[RunEntry::Accepted(acceptance)])?;
        }
        Ok(())
    }

    /// Returns a line for each group of refused rows.
    pub fn refusals(&self) -> Vec<String> {
        let describe = |(reason, rows): (&str, &Vec<String>)| {
            format!("refused {}: {reason}", format_list(rows))
        };
        self.refused.iter().map(|(reason, rows)| describe((reason, rows))).collect()
    }

    /// Returns the warnings about results that may be outdated.
    pub fn warnings(&self, syntax: Syntax) -> Vec<String> {
        let input = match syntax {
            Syntax::CommandLine => "--input",
            Syntax::Python => "inputs=",
        };
        let declare = format!("if the tasks read it, declare it with {input}");
        let lost_inputs = BTreeSet::from_iter(self.lost_inputs.values().cloned());
        let files = [
            (&lost_inputs, "missing, so the retry uses the master's copy".to_owned()),
            (&self.appended, "still has the lines of an earlier attempt, because the command appends to it with >>; for a clean result, delete the file and run the task again".to_owned()),
            (&self.unclear, format!("changed while the earlier tasks ran, so it is treated as a log file or a result; {declare}")),
            (&self.too_large, format!("not compared, because the directory has too many files; {declare}")),
            (&self.unnamed, format!("changed or deleted since the tasks ran, and not named by their command; {declare}")),
        ];
        let edited = "changed outside Muster after the task had written it, so your version is kept; to recompute the file, first delete it, and then repeat the command or retry its step by name";
        let files =
            files.iter().filter_map(|(paths, message)| format_file_warning(paths.iter(), message));
        let files = format_file_warning(self.edited.keys(), edited).into_iter().chain(files);
        self.warnings.iter().cloned().chain(files).collect()
    }
}

fn format_file_warning<'a>(
    paths: impl Iterator<Item = &'a String>,
    message: &str,
) -> Option<String> {
    let paths = Vec::from_iter(paths.cloned());
    let count = if paths.len() > 1 { format!(" ({} files)", paths.len()) } else { String::new() };
    (!paths.is_empty()).then(|| format!("{}{count}: {message}", format_list(&paths)))
}
