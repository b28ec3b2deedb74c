//! Lists of jobs, each with its own times and needs: tables, files of the Parallel Workloads
//! Archive (SWF), transactions logs of Work Queue, and workflows in WfFormat.

mod graph;
mod swf;
mod table;
mod transactions;
mod wfformat;

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::Span;
use muster_proto::sort::IndexSort as _;

use super::Duration;

pub use graph::{LinkedFile, NamedFile, TaskLinks, TaskNames};
pub use table::write_table;

/// One task of a list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListedTask {
    /// The time of its submit.
    pub at: Span,
    /// Its run time on a machine of speed 1.
    pub run_time: Span,
    /// The size of its input; none if 0.
    pub input_bytes: u64,
    /// The size of its output; none if 0.
    pub output_bytes: u64,
    /// Whether the list has no run time, so that the work's is drawn.
    pub is_untimed: bool,
    /// Whether each of its attempts fails.
    pub fails: bool,
    /// Its place in a graph, if its list has predecessors or named files.
    pub links: Option<Box<TaskLinks>>,
}

/// The settings shared by jobs with the same template.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKind {
    /// Their category.
    pub category: String,
    /// Cores of each.
    pub cores: u32,
    /// Memory of each.
    pub memory_bytes: u64,
    /// What they add to the priority of their work.
    pub priority: i32,
    /// GPUs of each.
    pub gpus: u32,
    /// The run time after which each fails.
    pub time_limit: Option<Span>,
    /// The person who submits them, unless that is the project's owner.
    pub submitter: Option<String>,
}

/// Jobs by kind, each kind in the order of their submits; at least one.
pub type JobList = BTreeMap<JobKind, Arc<[ListedTask]>>;

/// The reason why a text is no list of jobs; completes a sentence that begins with the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJobs {
    /// There are no jobs that ran.
    #[error("has no jobs with a run time")]
    Empty,
    /// The heading lacks a column.
    #[error("has no column with {wanted}: its first row must have a heading such as {example}")]
    NoColumn {
        /// What the column has.
        wanted: &'static str,
        /// One of its names.
        example: &'static str,
    },
    /// A row has an invalid value.
    #[error("has {found:?} in row {row} where {wanted} should be")]
    InvalidRow {
        /// The row, counted from 1 with the heading.
        row: usize,
        /// What should be there.
        wanted: &'static str,
        /// Its contents.
        found: String,
    },
    /// There are more jobs than can be simulated.
    #[error("has more than {JOBS_MAX} jobs")]
    TooMany,
    /// A predecessor's name is that of no task, or of several.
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
    /// A JSON document is no workflow.
    #[error("is not a workflow in WfFormat 1.4 to 1.6: {0}")]
    Workflow(String),
}

/// A job as it was found, before jobs are sorted by kind.
#[derive(Clone, Debug, Default)]
pub struct FoundJob {
    /// What it shares with others.
    pub kind: JobKind,
    /// Its times.
    pub job: ListedTask,
    /// The names of the job, its predecessors and its files.
    pub names: Option<Box<TaskNames>>,
}

/// Reads a list of jobs in any of the formats. `usual` has what the list does not say.
///
/// # Errors
/// Fails if there are no jobs, or invalid ones.
pub fn read(text: &str, usual: &JobKind) -> Result<JobList, InvalidJobs> {
    let mut found = if wfformat::is_json(text) {
        wfformat::read(text, usual)?
    } else if transactions::is_log(text) {
        transactions::read(text, usual)
    } else if swf::is_swf(text) {
        swf::read(text, usual)?
    } else {
        table::read(text, usual)?
    };
    if found.len() > JOBS_MAX {
        return Err(InvalidJobs::TooMany);
    }
    let first = found.iter().map(|found| found.job.at).min();
    let offset = offset_of(first.ok_or(InvalidJobs::Empty)?);
    graph::link(&mut found)?;
    check_submitters(&found)?;
    found.index_sort_by_key(|found| found.job.at);
    let mut kinds: BTreeMap<JobKind, Vec<ListedTask>> = BTreeMap::new();
    for FoundJob { kind, mut job, .. } in found {
        job.at = job.at - offset;
        kinds.entry(kind).or_default().push(job);
    }
    let kinds = kinds.into_iter();
    Ok(kinds.map(|(kind, jobs)| (kind, jobs.into())).collect())
}

/// Checks that no dependency connects two people. A simulated person knows only their own tasks.
fn check_submitters(jobs: &[FoundJob]) -> Result<(), InvalidJobs> {
    for (found, number) in jobs.iter().zip(1..) {
        let Some(links) = &found.job.links else {
            continue;
        };
        let writers = links.inputs.iter().filter_map(|input| input.writer);
        let mut predecessors = writers.chain(links.after.iter().copied());
        if predecessors.any(|before| jobs[before].kind.submitter != found.kind.submitter) {
            return Err(InvalidJobs::OtherSubmitter(number));
        }
    }
    Ok(())
}

/// Returns what is subtracted from all times of a list that begins at `first`: all of it if they are dates, nothing if they count
/// from the start.
pub(super) fn offset_of(first: Span) -> Span {
    if first > Span::secs(365 * 86_400) {
        first
    } else {
        Span::ZERO
    }
}

/// Parses a time in seconds, or with a unit.
pub(super) fn parse_span(text: &str) -> Option<Span> {
    match text.parse() {
        Ok(seconds) => span_of(seconds),
        Err(_) => text.parse().ok().map(|Duration(span)| span),
    }
}

/// Whether a text is a list that is no table, so that semicolons and tabs separate nothing.
pub fn is_no_table(text: &str) -> bool {
    wfformat::is_json(text) || transactions::is_log(text) || swf::is_swf(text)
}

/// Returns a name for a category that may have any characters.
pub fn category_name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let plain = text.chars().map(|c| if is_plain(c) { c } else { '_' });
    plain.take(CATEGORY_CHARS_MAX).collect()
}

/// Returns seconds as a span, if they are within a century.
fn span_of(seconds: f64) -> Option<Span> {
    let is_valid = (0.0..=36_500.0 * 86_400.0).contains(&seconds);
    is_valid.then(|| Span((seconds * 1e6).round() as u64))
}

/// The maximum number of jobs: ten times as many as in the archive's longest logs.
const JOBS_MAX: usize = 50_000_000;
/// The longest name in a scenario.
const CATEGORY_CHARS_MAX: usize = 24;

#[cfg(test)]
mod tests;
