//! Warns when a task behaved differently than the same command would in the user's shell, for
//! example because a file was not uploaded. Muster promises to name such differences (guarantee
//! U1).
//!
//! A front end (the command line or Python's `muster.map`) creates one [`RunNotes`], adds each
//! result with its [`TaskFacts`], and shows the notes at the end. The notes suggest options in that
//! front end's [`Syntax`].

mod dropped_files;
mod missing_program;
mod unmatched_patterns;
mod unsent_files;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use muster_describe::notes::{RelatedFiles, TaskFacts};
use muster_describe::syntax::{Syntax, format_list, printable};
use muster_history::paths::local_path;
use muster_proto::outcome::RunResult;
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::text::quantity::counted;
use muster_proto::{TaskId, os_text};

use crate::StreamContents;

use dropped_files::DiscardedFiles;
pub use dropped_files::warn_of_discarded;
pub use missing_program::MissingProgram;
pub use unmatched_patterns::UnmatchedPatterns;
use unsent_files::{UnsentFiles, missing_file_lines};

/// The notes about the tasks of one command.
#[derive(Debug, Default)]
pub struct RunNotes {
    syntax: Syntax,
    related: RelatedFiles,
    unsent: UnsentFiles,
    discarded: DiscardedFiles,
    missing_programs: BTreeMap<String, Occurrences>,
    /// The workers that ran a shell command in `sh` instead of bash.
    without_bash: Occurrences,
    /// The names of processes that were killed when their task ended.
    killed_processes: Occurrences,
    /// The number of tasks whose pipelines a batch system has killed.
    killed_pipelines: u64,
    /// Whether a task has failed for a reason other than a missing program.
    has_failure: bool,
    /// Whether any task ran in a sandbox.
    has_sandboxes: bool,
}

/// How many tasks a note applies to, and a sample of the names involved.
#[derive(Debug, Default)]
struct Occurrences {
    tasks: u64,
    names: BTreeSet<String>,
    /// The numbers of the tasks, if the front end has provided them.
    numbers: TaskSet,
}

impl RunNotes {
    /// Creates an empty set of notes. `related` lists files that belong to an input but are not
    /// uploaded, such as the index `ref.fa.fai` of `ref.fa`.
    pub fn new(syntax: Syntax, related: RelatedFiles) -> RunNotes {
        RunNotes { syntax, related, ..RunNotes::default() }
    }

    /// Adds a task's result. If the task tried to run a program that was not found, records a
    /// warning and returns that program.
    pub fn add(
        &mut self,
        run_result: &RunResult,
        stderr: &StreamContents,
        task: &dyn TaskFacts,
    ) -> Option<MissingProgram> {
        let should_read_file =
            run_result.stderr.file.is_some() && run_result.stderr.bytes <= STDERR_BYTES_MAX;
        let full_stderr = should_read_file.then(|| stderr.read().ok()).flatten();
        let stderr = os_text::encode(full_stderr.as_ref().unwrap_or(&run_result.stderr.tail));
        self.related.remove_written(run_result);
        // Search stdout too, because `2>&1` sends error messages there.
        let stdout_errors = missing_file_lines(&run_result.stdout.tail);
        self.unsent.add(run_result, &(stdout_errors + &stderr), task);
        self.discarded.add(run_result);
        self.has_sandboxes |= task.directory().is_some();
        let has_started = run_result.measured.wall.0 > 0;
        // In Python, each result warns about a missing bash itself.
        let expects_bash = task.prefers_bash() && self.syntax != Syntax::Python;
        if has_started && expects_bash && !run_result.ran_in_bash {
            self.without_bash.add([run_result.worker.clone()]);
        }
        if !run_result.killed_processes.is_empty() {
            self.killed_processes.add(run_result.killed_processes.iter().cloned());
        }
        self.killed_pipelines += u64::from(run_result.has_lost_output);
        let missing = MissingProgram::find(run_result, &stderr, task);
        self.has_failure |= run_result.result.is_err() && missing.is_none();
        let missing = missing?;
        let is_known = self.missing_programs.contains_key(&missing.name);
        if !is_known && self.missing_programs.len() >= NAMES_NOTED_MAX {
            return None;
        }
        let workers = self.missing_programs.entry(missing.name.clone());
        workers.or_default().add([run_result.worker.clone()]);
        Some(missing)
    }

    /// Lists `task` in the warning about `missing`, which comes from [`RunNotes::add`].
    pub fn add_affected_task(&mut self, missing: &MissingProgram, task: TaskId) {
        if let Some(occurrences) = self.missing_programs.get_mut(&missing.name) {
            occurrences.numbers.insert(task);
        }
    }

    /// Searches the log files that a task returned to `output_dir` for error messages, to cover
    /// commands with `2> x.log`.
    pub fn add_logs(
        &mut self,
        run_result: &RunResult,
        output_dir: impl Fn() -> PathBuf,
        task: &dyn TaskFacts,
    ) {
        let is_log = |name: &str| {
            name.rsplit('.').next().is_some_and(|extension| LOG_EXTENSIONS.contains(&extension))
        };
        let logs = run_result.outputs.iter().filter(|output| {
            output.is_for_user()
                && !output.is_archive()
                && (1..=STDERR_BYTES_MAX).contains(&output.file.bytes)
                && is_log(output.name.as_str())
        });
        let logs = logs.flat_map(|log| fs::read(output_dir().join(local_path(log.name.as_str()))));
        let messages = String::from_iter(logs.map(|bytes| missing_file_lines(&bytes)));
        self.unsent.add(run_result, &messages, task);
    }

    /// Returns the notes that may indicate a wrong result. They are printed even in quiet mode.
    pub fn warnings(&self) -> Vec<String> {
        let programs = self.missing_programs.iter().map(|(name, workers)| {
            let mut advice = missing_program::advice(name);
            if advice.is_empty()
                && self.has_sandboxes
                && name.contains('/')
                && !name.starts_with('/')
            {
                advice = format!(
                    " A task's sandbox has only the files that were sent: use {}",
                    self.syntax.catch_all_options()
                );
            }
            let name = printable(name);
            let tasks = workers.tasks();
            let numbers = match &Vec::from_iter(workers.numbers.ranges())[..] {
                [] => String::new(),
                ranges => format!("{}: ", describe_tasks(ranges)),
            };
            format!("{numbers}{name}: command not found on {}.{advice} ({tasks})", workers.names())
        });
        let without_bash = (self.without_bash.tasks > 0).then(|| {
            format!(
                "{} ran in sh instead of bash, which can change the meaning of the command: \
                 worker {} has no bash",
                self.without_bash.tasks(),
                self.without_bash.names()
            )
        });
        let killed_pipelines = (self.killed_pipelines > 0).then(|| {
            format!(
                "output may be missing for {}: the batch system's SIGTERM also reached a pipeline; \
                 use `>> FILE` instead of `| tee FILE`",
                counted(self.killed_pipelines, "task")
            )
        });
        let mut warnings = Vec::from_iter(programs.chain(without_bash).chain(killed_pipelines));
        warnings.extend(self.unsent.describe(self.syntax));
        warnings.extend(self.related.describe(self.syntax, self.has_failure));
        warnings
    }

    /// Returns the less important notes, for the final summary.
    pub fn summary(&self) -> Vec<String> {
        let killed = (self.killed_processes.tasks > 0).then(|| {
            format!(
                "{} left background processes running, which were killed: {}; \
                 `wait` at the end of the command or script lets them finish",
                self.killed_processes.tasks(),
                self.killed_processes.names()
            )
        });
        killed.into_iter().chain(self.discarded.describe(self.syntax)).collect()
    }

    /// Returns whether a note mentions a file that was not uploaded.
    pub fn names_unsent_file(&self) -> bool {
        !self.unsent.describe(self.syntax).is_empty()
    }
}

impl Occurrences {
    fn add(&mut self, names: impl IntoIterator<Item = String>) {
        self.tasks += 1;
        let capacity_left = NAMES_NOTED_MAX.saturating_sub(self.names.len());
        self.names.extend(names.into_iter().take(capacity_left));
    }

    fn tasks(&self) -> String {
        counted(self.tasks, "task")
    }

    fn names(&self) -> String {
        format_list(&Vec::from_iter(self.names.iter().cloned()))
    }
}

const LOG_EXTENSIONS: [&str; 4] = ["log", "err", "stderr", "errors"];
/// Maximum number of names stored for one note.
const NAMES_NOTED_MAX: usize = 20;
/// Standard error up to this size is searched in full. Otherwise only its tail is searched.
const STDERR_BYTES_MAX: u64 = 1 << 20;
