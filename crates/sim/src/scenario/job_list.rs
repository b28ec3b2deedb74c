//! Parses job lists, in which each job has its own submit time, run time and resources. The
//! supported formats are CSV tables, Slurm accounting records, job logs, the Standard Workload
//! Format (SWF), Work Queue transaction logs, and WfFormat workflows.
//!
//! Each format's parser returns [`ParsedJobs`]. [`read`] resolves their dependencies and builds a
//! [`JobList`] in row order. Jobs refer to each other by their position in that list.

mod cells;
mod columns;
mod graph;
mod job_log;
mod nodes;
mod sacct;
mod swf;
mod table;
mod transactions;
mod wfformat;

use std::collections::BTreeMap;

use muster_proto::Span;

use super::rows::{InvalidRow, Row, UnreadableRows, read_rows};
use cells::seconds_to_span;
pub(super) use cells::{parse_instant, time_origin};
pub use graph::{LinkedFile, NamedFile, TaskLinks, TaskNames};
pub use table::write_table;

/// One job of a list, which is simulated as one task.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListedTask {
    /// The identifier in the input, or else the job's number, counted from 1.
    pub id: String,
    /// The position of the job's settings in [`JobList::kinds`].
    pub kind: usize,
    /// The submission time.
    pub at: Span,
    /// The run time on a machine of speed 1.
    pub run_time: Span,
    /// The size of the input, if the list states it. 0 means no file.
    pub input_bytes: Option<u64>,
    /// The size of the output, if the list states it. 0 means no file.
    pub output_bytes: Option<u64>,
    /// Whether the list omits this job's run time. The run time is then drawn from the distribution
    /// in the scenario's `[[work]]` table, which names the list.
    pub is_untimed: bool,
    /// The number of nodes on which the job ran, or 0 if the list does not state it.
    pub nodes: u32,
    /// Whether every attempt fails.
    pub fails: bool,
    /// The job's dependencies and files, if its list has predecessors or named files.
    pub links: Option<Box<TaskLinks>>,
}

/// The category, resources and other settings that several jobs can have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKind {
    pub category: String,
    pub cores: u32,
    pub memory_bytes: u64,
    /// Added to the priority of the `[[work]]` table.
    pub priority: i32,
    pub gpus: u32,
    /// The number of nodes, each with the resources above, or 0 for an ordinary task.
    pub nodes: u32,
    /// The run time after which a job fails.
    pub time_limit: Option<Span>,
    /// The person who submits the jobs, or `None` for the project's owner.
    pub submitter: Option<String>,
}

/// The jobs parsed from one file. Never empty.
#[derive(Clone, Debug, Default)]
pub struct JobList {
    /// The jobs in the order of their rows.
    pub jobs: Vec<ListedTask>,
    /// The distinct settings of the jobs, in the order of their first use.
    pub kinds: Vec<JobKind>,
    /// Lines for the user about the columns that were used and the rows that were skipped.
    pub description: Vec<String>,
}

impl JobList {
    /// Fills an empty list with `jobs`, deduplicating their settings into `kinds`.
    fn fill(&mut self, jobs: impl Iterator<Item = (JobKind, ListedTask)>) {
        let mut kind_numbers = BTreeMap::new();
        for (kind, mut job) in jobs {
            job.kind = *kind_numbers.entry(kind).or_insert_with_key(|kind| {
                self.kinds.push(kind.clone());
                self.kinds.len() - 1
            });
            if job.id.is_empty() {
                job.id = (self.jobs.len() + 1).to_string();
            }
            self.jobs.push(job);
        }
    }
}

/// Why a text is not a valid job list. The message completes a sentence that begins with the file's
/// name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJobs {
    /// There are no jobs that ran.
    #[error("has no jobs with a run time")]
    Empty,
    /// The header lacks a required column.
    #[error("has no column with {wanted}: its first row must have a heading such as {example}")]
    NoColumn {
        /// What the missing column should contain.
        wanted: &'static str,
        /// One accepted name for the column.
        example: &'static str,
    },
    /// The output of `sacct` lacks the run times, as it does by default.
    #[error("has no column with run times; export the jobs with `{SACCT_COMMAND}`")]
    NoElapsed,
    /// The output of `sacct` has job steps, but no column that distinguishes them from jobs.
    #[error("has job steps but no column JobID; export the jobs with `{SACCT_COMMAND}`")]
    UnknownSteps,
    /// The output of `sacct` has fixed-width columns, which truncate long values.
    #[error("is the output of `sacct` without `-P`; export the jobs with `{SACCT_COMMAND}`")]
    AlignedSacct,
    /// Most rows cannot be read.
    #[error(transparent)]
    Rows(#[from] UnreadableRows),
    /// Most rows of the output of `sacct` cannot be read.
    #[error("{0}; export the jobs with `{SACCT_COMMAND}`")]
    SacctRows(UnreadableRows),
    /// There are more jobs than can be simulated.
    #[error("has more than {JOBS_MAX} jobs")]
    TooMany,
    /// A predecessor's name matches no task, or several.
    #[error("lets a task wait for {0:?}, which is not the `id` of exactly one task")]
    Predecessor(String),
    /// Several tasks write a file that another reads.
    #[error("has several tasks that write the input {0:?}")]
    SeveralWriters(String),
    /// Tasks wait for each other.
    #[error("has tasks that wait for each other, so that task {0} could never start")]
    Cycle(String),
    /// A task waits for a task of another person.
    #[error("lets job {0} wait for a job of another `submitter`, which cannot be simulated")]
    OtherSubmitter(usize),
    /// A JSON document is not a valid workflow.
    #[error("is not a workflow in WfFormat 1.4 to 1.6: {0}")]
    Workflow(String),
}

/// A parsed job whose dependencies are not yet resolved.
#[derive(Clone, Debug, Default)]
pub struct ParsedJob {
    pub kind: JobKind,
    pub job: ListedTask,
    /// The names of the job, its predecessors and its files.
    pub names: Option<Box<TaskNames>>,
}

/// The jobs of an input, with notes on how they were read.
#[derive(Default)]
struct ParsedJobs {
    jobs: Vec<ParsedJob>,
    /// The lines that list the used and the ignored columns, and the rows that cannot be read.
    notes: Vec<String>,
    /// The number of rows that were skipped or changed, by reason.
    rows_by_reason: BTreeMap<&'static str, u64>,
}

impl ParsedJobs {
    const NEVER_RAN: &str = "jobs skipped because they never ran";

    /// Parses the jobs in `rows`, which should have the cells of `header`. `read_row` adds the job
    /// of one row.
    fn of_rows(
        header: &csv::StringRecord,
        rows: impl Iterator<Item = Row>,
        mut read_row: impl FnMut(&mut ParsedJobs, &Row) -> Result<(), InvalidRow>,
    ) -> Result<ParsedJobs, UnreadableRows> {
        let mut parsed = ParsedJobs::default();
        let skipped = read_rows(header, rows, |row| read_row(&mut parsed, row))?;
        parsed.notes.extend(skipped);
        Ok(parsed)
    }

    fn count_row(&mut self, reason: &'static str) {
        *self.rows_by_reason.entry(reason).or_default() += 1;
    }

    /// Adds a job from a batch system's records. A recorded job may have run for longer than its
    /// `time_limit`. The limit is then raised to the run time, so that the simulated job can
    /// finish.
    fn push_recorded(&mut self, mut parsed: ParsedJob, time_limit: Option<Span>) {
        if let Some(limit) = time_limit.filter(|limit| limit.0 > 0) {
            if limit < parsed.job.run_time {
                self.count_row("time limits raised to the recorded run time");
            }
            parsed.kind.time_limit = Some(limit.max(parsed.job.run_time));
        }
        self.jobs.push(parsed);
    }
}

/// Parses a job list in any supported format. `name` is used in messages, and `defaults` supplies
/// the settings that the list omits.
///
/// # Errors
/// Fails if there are no jobs, or most rows are invalid.
pub fn read(name: &str, text: &str, defaults: &JobKind) -> Result<JobList, InvalidJobs> {
    let mut parsed = ParsedJobs::default();
    if wfformat::is_json(text) {
        parsed.jobs = wfformat::read(text, defaults)?;
    } else if transactions::is_log(text) {
        parsed = transactions::read(text, defaults);
    } else if sacct::is_aligned(text) {
        return Err(InvalidJobs::AlignedSacct);
    } else if swf::is_swf(text) {
        parsed = swf::read(text, defaults)?;
    } else {
        parsed = table::read(text, defaults)?;
    }
    if parsed.jobs.len() > JOBS_MAX {
        return Err(InvalidJobs::TooMany);
    }
    let earliest_submit = parsed.jobs.iter().map(|parsed| parsed.job.at).min();
    let offset = time_origin(earliest_submit.ok_or(InvalidJobs::Empty)?);
    graph::link(&mut parsed.jobs)?;
    check_submitters(&parsed.jobs)?;
    let counts = parsed.rows_by_reason.iter().map(|(reason, count)| format!("{reason}: {count}"));
    let mut list = JobList {
        description: parsed
            .notes
            .into_iter()
            .chain(counts)
            .map(|line| format!("{name}: {line}"))
            .collect(),
        ..JobList::default()
    };
    list.fill(parsed.jobs.into_iter().map(|ParsedJob { kind, mut job, .. }| {
        job.at = job.at - offset;
        (kind, job)
    }));
    Ok(list)
}

/// Checks that no job depends on another submitter's job, because a simulated user knows only their
/// own tasks.
fn check_submitters(jobs: &[ParsedJob]) -> Result<(), InvalidJobs> {
    for (parsed, number) in jobs.iter().zip(1..) {
        let Some(links) = &parsed.job.links else {
            continue;
        };
        let writers = links.inputs.iter().filter_map(|input| input.writer);
        let mut predecessors = writers.chain(links.after.iter().copied());
        if predecessors.any(|predecessor| jobs[predecessor].kind.submitter != parsed.kind.submitter)
        {
            return Err(InvalidJobs::OtherSubmitter(number));
        }
    }
    Ok(())
}

/// Returns whether `text` is in a supported format other than CSV. The caller may normalise a CSV
/// export from a spreadsheet, but must leave these formats unchanged.
pub fn has_fixed_format(text: &str) -> bool {
    wfformat::is_json(text)
        || transactions::is_log(text)
        || swf::is_swf(text)
        || sacct::is_unquoted(text)
        || sacct::is_aligned(text)
        || job_log::is_unquoted(text)
}

/// Converts arbitrary text to a valid category name.
pub fn category_name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let plain = text.chars().map(|c| if is_plain(c) { c } else { '_' });
    plain.take(CATEGORY_CHARS_MAX).collect()
}

const SACCT_COMMAND: &str =
    "sacct -P -o JobID,JobName,User,Submit,State,Elapsed,AllocTRES,Timelimit";
/// The maximum number of jobs: ten times as many as in the longest logs of the Parallel Workloads
/// Archive.
const JOBS_MAX: usize = 50_000_000;
/// The maximum length of a category name, the same as for other names in a scenario.
const CATEGORY_CHARS_MAX: usize = 24;

#[cfg(test)]
mod tests;
