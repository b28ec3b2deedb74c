//! Warns when a task behaved differently than the same command would in the user's shell, for
//! example because its worker lacks the program (guarantee U1).
//!
//! A front end (the command line or Python's `muster.map`) creates one [`RunNotes`], adds each
//! result with its [`TaskFacts`], and shows the notes at the end. The notes suggest options in that
//! front end's [`Syntax`].

mod missing_program;
mod unmatched_patterns;

use std::collections::{BTreeMap, BTreeSet};

use muster_plan::ensemble::EnsembleTask;
use muster_plan::syntax::{Syntax, format_list};
use muster_proto::os_text::printable;
use muster_proto::outcome::RunResult;
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::text::quantity::counted;
use muster_proto::{TaskId, os_text};

use crate::StreamContents;

pub use missing_program::MissingProgram;
pub use unmatched_patterns::UnmatchedPatterns;

/// What the front end knows about a finished task.
#[derive(Debug)]
pub struct TaskFacts {
    /// Whether the task is a shell command that should run in bash, if the worker has bash.
    pub prefers_bash: bool,
    pub program: Option<String>,
}

impl TaskFacts {
    pub fn of(task: &EnsembleTask<'_>) -> TaskFacts {
        TaskFacts {
            prefers_bash: task.ensemble.prefers_bash(),
            program: task.ensemble.given_command_of(task.position).into_iter().next(),
        }
    }
}

/// The notes about the tasks of one command.
#[derive(Debug, Default)]
pub struct RunNotes {
    syntax: Syntax,
    missing_programs: BTreeMap<String, Occurrences>,
    /// The workers that ran a shell command in `sh` instead of bash.
    without_bash: Occurrences,
    /// The names of processes that were killed when their task ended.
    killed_processes: Occurrences,
    /// The number of tasks whose pipelines a batch system has killed.
    killed_pipelines: u64,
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
    pub fn new(syntax: Syntax) -> RunNotes {
        RunNotes { syntax, ..RunNotes::default() }
    }

    /// Adds a task's result. If the task tried to run a program that was not found, records a
    /// warning and returns that program.
    pub fn add(
        &mut self,
        run_result: &RunResult,
        stderr: &StreamContents,
        task: TaskFacts,
    ) -> Option<MissingProgram> {
        let should_read_file =
            run_result.stderr.file.is_some() && run_result.stderr.bytes <= STDERR_BYTES_MAX;
        let full_stderr = should_read_file.then(|| stderr.read().ok()).flatten();
        let stderr = os_text::encode(full_stderr.as_ref().unwrap_or(&run_result.stderr.tail));
        let has_started = run_result.measured.wall.0 > 0;
        // In Python, each result warns about a missing bash itself.
        let expects_bash = task.prefers_bash && self.syntax != Syntax::Python;
        if has_started && expects_bash && !run_result.ran_in_bash {
            self.without_bash.add([run_result.worker.clone()]);
        }
        if !run_result.killed_processes.is_empty() {
            self.killed_processes.add(run_result.killed_processes.iter().cloned());
        }
        self.killed_pipelines += u64::from(run_result.has_lost_output);
        let missing = MissingProgram::find(run_result, &stderr, task.program)?;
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

    /// Returns the notes that may indicate a wrong result. They are printed even in quiet mode.
    pub fn warnings(&self) -> Vec<String> {
        let programs = self.missing_programs.iter().map(|(name, workers)| {
            let advice = missing_program::advice(name);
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
        programs.chain(without_bash).chain(killed_pipelines).collect()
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
        killed.into_iter().collect()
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

/// Maximum number of names stored for one note.
const NAMES_NOTED_MAX: usize = 20;
/// Standard error up to this size is searched in full. Otherwise only its tail is searched.
const STDERR_BYTES_MAX: u64 = 1 << 20;
