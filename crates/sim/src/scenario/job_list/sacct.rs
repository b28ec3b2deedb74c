//! Reads Slurm's accounting records, as `sacct -P` prints them.
//!
//! Generic columns, such as the submit time, are parsed by `Columns`, as in any other job table. If
//! a generic column is missing, Slurm's equivalent is used, for example `AllocCPUS` for the cores.
//!
//! Job steps (rows such as `12.batch` or `12.0` for job `12`) are skipped, because their time is
//! included in their job's time.

use muster_proto::Span;
use muster_proto::text::quantity::parse_memory;

use super::cells::{parse_instant, parse_span, seconds_to_span};
use super::columns::Header;
use super::table::{Columns, RUN_TIME_MEANING, parse_cores, parse_gpus};
use super::{InvalidJobs, JobKind, ParsedJob, ParsedJobs};
use crate::scenario::rows::{Column, InvalidRow, Row};

/// Whether a text is the unchanged output of `sacct -P`, which has no quotes.
pub(super) fn is_unquoted(text: &str) -> bool {
    let header = text.lines().next().unwrap_or_default();
    header.contains('|') && header.split('|').any(|name| SACCT_COLUMNS.contains(&name))
}

/// Whether a text is the default output of `sacct`, with a line of dashes below the header.
pub(super) fn is_aligned(text: &str) -> bool {
    let mut lines = text.lines();
    let mut names = lines.next().unwrap_or_default().split_whitespace();
    names.any(|name| SACCT_COLUMNS.contains(&name))
        && lines.next().is_some_and(|line| line.starts_with("---"))
}

/// Whether a table has columns that are typical of `sacct`, with any separator.
pub(super) fn has_columns(header: &Header, columns: &Columns) -> bool {
    // An ordinary table may also have a column such as `JobID`. Such a name therefore indicates
    // `sacct` only if the run times are in Slurm's `Elapsed` column, or if there are no run times
    // (both sides of the comparison are then `None`).
    let is_run_time_elapsed_or_absent = columns.run_time == header.find(&["Elapsed"]);
    header.find(&["AllocCPUS", "ElapsedRaw"]).is_some()
        || is_run_time_elapsed_or_absent
            && header.names.iter().any(|name| SACCT_COLUMNS.contains(&name))
}

pub(super) fn read(
    header: &mut Header,
    columns: Columns,
    rows: impl Iterator<Item = Row>,
    defaults: &JobKind,
) -> Result<ParsedJobs, InvalidJobs> {
    let slurm = SlurmColumns::of(header, columns, defaults)?;
    let mut has_unknown_steps = false;
    let parsed = ParsedJobs::of_rows(&header.names, rows, |parsed, row| {
        let is_step = slurm.is_step(row);
        // These job names show that the table has steps, but steps with other names would be
        // mistaken for jobs.
        let is_named_step = matches!(row.text(slurm.generic.category), "batch" | "extern");
        has_unknown_steps |= is_step.is_none() && is_named_step;
        if is_step == Some(true) {
            parsed.count_row("job steps skipped");
        } else if slurm.has_not_started(row) {
            parsed.count_row(ParsedJobs::NEVER_RAN);
        } else if let Some(job) = slurm.job(row, defaults)? {
            parsed.push_recorded(job, slurm.time_limit(row)?);
            if is_step.is_none() {
                parsed.count_row("rows that may be job steps, unless they come from `sacct -X`");
            }
            if slurm.is_running(row) {
                parsed.count_row("jobs that were still running, simulated with their time so far");
            }
        } else {
            parsed.count_row("jobs skipped because they were still running");
        }
        Ok(())
    });
    if has_unknown_steps {
        return Err(InvalidJobs::UnknownSteps);
    }
    parsed.map_err(InvalidJobs::SacctRows)
}

/// The position of each column in the table. A `Column` is `None` if it is absent or not needed.
struct SlurmColumns {
    /// The generic columns, which are not specific to Slurm.
    generic: Columns,
    job_id: Column,
    /// A column that Slurm leaves empty for job steps, such as `User`. It is only used to recognise
    /// steps if the table has no `JobID`.
    empty_for_steps: Column,
    state: Column,
    start: Column,
    /// If there is no run time column, the run time is `End` minus `Start`.
    end: Column,
    memory: Column,
    nodes: Column,
    /// Trackable resources, for example `cpu=4,gres/gpu=1,mem=8G`.
    resources: Column,
    time_limit: Column,
    time_limit_minutes: Column,
}

impl SlurmColumns {
    fn of(
        header: &mut Header,
        mut generic: Columns,
        defaults: &JobKind,
    ) -> Result<Self, InvalidJobs> {
        // If `is_needed`, finds the first of `names` in the header and marks that column as used.
        // `meaning` describes the column in the summary for the user.
        let mut take = |is_needed: bool, names: &[&str], meaning| {
            let names = if is_needed { names } else { &[] };
            names.iter().find_map(|name| header.take(&[name], meaning))
        };
        let job_id = take(true, &["JobID", "JobIDRaw"], "identifier");
        generic.id = generic.id.or(job_id);
        generic.run_time =
            generic.run_time.or_else(|| take(true, &["ElapsedRaw"], RUN_TIME_MEANING));
        generic.cores = generic.cores.or_else(|| take(true, &["AllocCPUS", "ReqCPUS"], "cores"));
        generic.category = generic.category.or_else(|| take(true, &["JobName"], "category"));
        generic.submitter = generic
            .submitter
            .or_else(|| take(defaults.submitter.is_none(), &["User", "UID"], "person"));
        let [start, end] = match generic.run_time {
            Some(_) => ["whether the job ran", "whether the job has ended"],
            None => ["start of the run time, a date", "end of the run time, a date"],
        };
        let start = take(true, &["Start"], start);
        let end = take(true, &["End"], end);
        // The run time needs either its own column, or both `Start` and `End`.
        if generic.run_time.or(start.and(end)).is_none() {
            return Err(InvalidJobs::NoElapsed);
        }
        let needs_limit = generic.time_limit.is_none() && defaults.time_limit.is_none();
        let time_limit = take(needs_limit, &["Timelimit"], "time limit, [D-]HH:MM:SS");
        let memory = take(generic.memory.is_none(), &["ReqMem"], "memory, MiB or with a unit");
        Ok(SlurmColumns {
            empty_for_steps: take(
                job_id.is_none(),
                &["User", "Partition", "Timelimit"],
                "empty for job steps",
            ),
            state: take(true, &["State"], "whether the job ran"),
            nodes: take(true, &["NNodes", "AllocNodes"], "nodes"),
            resources: take(true, &["AllocTRES", "ReqTRES"], "GPUs, cores and memory"),
            time_limit_minutes: take(
                needs_limit && time_limit.is_none(),
                &["TimelimitRaw"],
                "time limit, minutes",
            ),
            generic,
            job_id,
            start,
            end,
            memory,
            time_limit,
        })
    }

    /// Returns whether a row is a job step, or `None` if the table has no column that tells.
    fn is_step(&self, row: &Row) -> Option<bool> {
        match self.job_id {
            Some(_) => Some(row.text(self.job_id).contains('.')),
            None => self.empty_for_steps.map(|column| row.text(Some(column)).is_empty()),
        }
    }

    /// Returns whether a row's job had not ended at the time of the export.
    fn is_running(&self, row: &Row) -> bool {
        NO_DATE.contains(&row.text(self.end))
            || matches!(row.text(self.state), "RUNNING" | "SUSPENDED")
    }

    /// Returns whether a row's job never started. An elapsed time of zero does not prove this,
    /// because Slurm also reports zero for a job that ran for less than a second.
    fn has_not_started(&self, row: &Row) -> bool {
        let state = row.text(self.state);
        let has_no_time = parse_span(row.text(self.generic.run_time)) == Some(Span::ZERO);
        NO_DATE.contains(&row.text(self.start))
            || row.text(self.generic.cores) == "0"
            // An ID such as `2_[2-9]` stands for the unstarted part of a job array.
            || row.text(self.job_id).contains('[')
            || state == "PENDING"
            || has_no_time && state.starts_with("CANCELLED")
    }

    /// Returns the job of a row, unless its run time is unknown.
    fn job(&self, row: &Row, defaults: &JobKind) -> Result<Option<ParsedJob>, InvalidRow> {
        if self.generic.run_time.is_none() && self.is_running(row) {
            return Ok(None);
        }
        let granted = row.value(self.resources, "a list such as cpu=4,mem=8G", |text| {
            with_resources(text, defaults)
        })?;
        let mut parsed = self.generic.job(row, granted.as_ref().unwrap_or(defaults))?;
        if self.generic.run_time.is_none() {
            let [start, end] =
                [self.start, self.end].map(|column| row.required(column, "a date", parse_instant));
            parsed.job.run_time = end? - start?;
        }
        let nodes = row.text(self.nodes).parse().ok();
        let mut resources = row.text(self.resources).split(',');
        let nodes =
            nodes.or_else(|| resources.find_map(|entry| entry.strip_prefix("node=")?.parse().ok()));
        parsed.job.nodes = nodes.unwrap_or(0);
        let memory = row.value(self.memory, "a size such as 4G", |text| {
            // Before Slurm 21.08, the suffix `c` or `n` marks the size as per CPU or per node.
            let multiplier = match text.chars().next_back() {
                Some('c') => parsed.kind.cores,
                // Assume one node if the count is missing, but fail if it is malformed.
                Some('n') => nodes.or(row.text(self.nodes).is_empty().then_some(1))?,
                _ => 1,
            };
            let unit_bytes = parse_memory(text.trim_end_matches(['c', 'n', '?'])).ok()?;
            unit_bytes.checked_mul(multiplier.into())
        })?;
        if let Some(bytes @ 1..) = memory {
            parsed.kind.memory_bytes = bytes;
        }
        Ok(Some(parsed))
    }

    fn time_limit(&self, row: &Row) -> Result<Option<Span>, InvalidRow> {
        let column = self.time_limit.or(self.time_limit_minutes);
        if matches!(row.text(column), "UNLIMITED" | "Partition_Limit" | "INVALID") {
            return Ok(None);
        }
        row.value(column, "a time limit", |text| match self.time_limit {
            Some(_) => parse_span(text),
            None => seconds_to_span(60.0 * text.parse::<f64>().ok()?),
        })
    }
}

/// Applies a list of trackable resources to `defaults`.
fn with_resources(list: &str, defaults: &JobKind) -> Option<JobKind> {
    let mut kind = defaults.clone();
    let mut gpus = None;
    let mut typed_gpus = None;
    for entry in list.split(',') {
        match entry.split_once('=')? {
            ("cpu", count) => kind.cores = parse_cores(count)?,
            ("mem", size) => kind.memory_bytes = parse_memory(size).ok()?,
            ("gres/gpu", count) => gpus = Some(parse_gpus(count)?),
            (name, count) if name.starts_with("gres/gpu:") => {
                typed_gpus = Some(parse_gpus(count)?.saturating_add(typed_gpus.unwrap_or(0)));
            }
            _ => {}
        }
    }
    // Prefer the total (`gres/gpu`) to the sum over GPU types (`gres/gpu:a100`).
    kind.gpus = gpus.or(typed_gpus).unwrap_or(defaults.gpus);
    Some(kind)
}

/// Column names, with their exact capitalisation, that identify the output of `sacct`.
const SACCT_COLUMNS: [&str; 10] = [
    "JobID",
    "JobIDRaw",
    "JobName",
    "ElapsedRaw",
    "AllocCPUS",
    "ReqCPUS",
    "NCPUS",
    "ReqMem",
    "AllocTRES",
    "Timelimit",
];
/// The columns of `sacct` whose text users and administrators choose, so that it may contain `|`.
pub(super) const FREE_TEXT_COLUMNS: [&str; 12] = [
    "JobName",
    "WorkDir",
    "SubmitLine",
    "Constraints",
    "Comment",
    "AdminComment",
    "SystemComment",
    "Extra",
    "Container",
    "StdIn",
    "StdOut",
    "StdErr",
];
const NO_DATE: [&str; 2] = ["None", "Unknown"];
