//! Parses the Standard Workload Format (SWF) of the Parallel Workloads Archive. Each line has 18
//! numbers, with -1 for unknown values. A semicolon starts a comment.

use muster_proto::Span;

use super::columns::Header;
use super::{InvalidJobs, JobKind, ListedTask, ParsedJob, ParsedJobs, seconds_to_span};
use crate::scenario::rows::numbered;

/// Returns whether `text` looks like SWF.
pub(super) fn is_swf(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with(';'));
    first.is_some_and(|line| {
        let fields = line.split_ascii_whitespace();
        fields.clone().count() == FIELDS && fields.clone().all(|field| field.parse::<f64>().is_ok())
    })
}

/// Reads the jobs that ran.
pub(super) fn read(text: &str, defaults: &JobKind) -> Result<ParsedJobs, InvalidJobs> {
    let header = used_fields(defaults);
    let lines = text.lines().map(|line| line.split(';').next().unwrap_or_default());
    let rows = numbered(lines.map(|line| line.split_ascii_whitespace().collect()));
    let mut parsed = ParsedJobs::of_rows(&header.names, rows, |parsed, row| {
        let mut fields = [0.0; FIELDS];
        for (column, field) in fields.iter_mut().enumerate() {
            *field = row.required(Some(column), "a number", |text| text.parse().ok())?;
        }
        match parse_job(&fields, defaults) {
            Some(job) if defaults.time_limit.is_some() => parsed.jobs.push(job),
            // `fields[8]` is the requested time.
            Some(job) => parsed.push_recorded(job, seconds_to_span(fields[8])),
            None => parsed.count_row(ParsedJobs::NEVER_RAN),
        }
        Ok(())
    })?;
    parsed.notes.splice(..0, header.describe());
    Ok(parsed)
}

/// Returns the fields as a header that knows which are used. The time limit and the submitter of the
/// scenario take precedence over the log.
fn used_fields(defaults: &JobKind) -> Header {
    let mut header = Header::new(FIELD_NAMES.split(' ').collect());
    for (name, meaning) in [
        ("job_number", "identifier"),
        ("submit_time", "seconds"),
        ("run_time", "seconds"),
        ("allocated_processors", "cores, if none were requested"),
        ("used_memory", "KiB per core, if none was requested"),
        ("requested_processors", "cores"),
        ("requested_memory", "KiB per core"),
        ("executable", "category"),
    ] {
        header.take(&[name], meaning);
    }
    if defaults.time_limit.is_none() {
        header.take(&["requested_time"], "time limit, seconds");
    }
    if defaults.submitter.is_none() {
        header.take(&["user"], "person");
    }
    header
}

/// Parses the job on one line, or returns `None` if it did not run.
fn parse_job(fields: &[f64; FIELDS], defaults: &JobKind) -> Option<ParsedJob> {
    // The fields are in the order of `FIELD_NAMES`. `positive_field` counts them from 1, as SWF
    // does, whereas an index into `fields` counts from 0.
    let positive_field = |number: usize| Some(fields[number - 1]).filter(|value| *value > 0.0);
    let run_time = seconds_to_span(positive_field(4)?)?;
    // Requested or else allocated processors.
    let cores = positive_field(8).or(positive_field(5));
    let cores = cores.map_or(defaults.cores, |cores| cores as u32);
    // Requested or else used memory, in KiB per core.
    let memory = positive_field(10).or(positive_field(7));
    let memory = memory.map(|memory| (memory * 1_024.0 * f64::from(cores)) as u64);
    // Jobs with the same executable form a category.
    let category = positive_field(14).map(|program| format!("program{program}"));
    // `fields[11]` is the user number, for which 0 is valid.
    let user = (fields[11] >= 0.0).then(|| format!("user{}", fields[11]));
    Some(ParsedJob {
        kind: JobKind {
            submitter: defaults.submitter.clone().or(user),
            category: category.unwrap_or_else(|| defaults.category.clone()),
            cores,
            memory_bytes: memory.unwrap_or(defaults.memory_bytes),
            ..defaults.clone()
        },
        job: ListedTask {
            id: fields[0].to_string(),
            at: seconds_to_span(fields[1]).unwrap_or(Span::ZERO),
            run_time,
            ..ListedTask::default()
        },
        names: None,
    })
}

const FIELDS: usize = 18;
const FIELD_NAMES: &str = "job_number submit_time wait_time run_time allocated_processors cpu_time \
    used_memory requested_processors requested_time requested_memory status user group executable \
    queue partition preceding_job think_time";
