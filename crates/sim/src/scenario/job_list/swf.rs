//! The Standard Workload Format of the Parallel Workloads Archive: 18 numbers a line, -1 for
//! unknown ones, and comments after semicolons.

use muster_proto::Span;

use super::columns::Header;
use super::{FoundJob, FoundJobs, InvalidJobs, JobKind, ListedTask, span_of};

/// Whether a text has this format.
pub(super) fn is_swf(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with(';'));
    first.is_some_and(|line| {
        let fields = line.split_ascii_whitespace();
        fields.clone().count() == FIELDS && fields.clone().all(|field| field.parse::<f64>().is_ok())
    })
}

/// Reads the jobs that ran.
pub(super) fn read(text: &str, usual: &JobKind) -> Result<FoundJobs, InvalidJobs> {
    let mut found = FoundJobs {
        columns: describe_fields(usual),
        ..FoundJobs::default()
    };
    for (row, line) in (1..).zip(text.lines()) {
        let line = line.split(';').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        let fields = line.split_ascii_whitespace().map(str::parse);
        let fields: Result<Vec<f64>, _> = fields.collect();
        let invalid = || InvalidJobs::InvalidRow {
            row,
            wanted: "18 numbers",
            found: line.to_owned(),
        };
        let fields = fields.map_err(|_| invalid())?;
        let fields: [f64; FIELDS] = fields.try_into().map_err(|_| invalid())?;
        match job(&fields, usual) {
            Some(job) if usual.time_limit.is_some() => found.jobs.push(job),
            Some(job) => found.push_recorded(job, span_of(fields[8])),
            None => found.count(FoundJobs::NEVER_RAN),
        }
    }
    Ok(found)
}

/// Lists the used and the ignored fields. The time limit and the submitter of the scenario take
/// precedence over the log.
fn describe_fields(usual: &JobKind) -> Vec<String> {
    let mut header = Header::new(&FIELD_NAMES.split(' ').collect());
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
    if usual.time_limit.is_none() {
        header.take(&["requested_time"], "time limit, seconds");
    }
    if usual.submitter.is_none() {
        header.take(&["user"], "person");
    }
    header.describe()
}

/// Returns the job of a line, or `None` if the job did not run.
fn job(fields: &[f64; FIELDS], usual: &JobKind) -> Option<FoundJob> {
    let known = |field: usize| Some(fields[field - 1]).filter(|value| *value > 0.0);
    let run_time = span_of(known(4)?)?;
    let cores = known(8).or(known(5));
    let cores = cores.map_or(usual.cores, |cores| cores as u32);
    // In kilobytes per CPU.
    let memory = known(10).or(known(7));
    let memory = memory.map(|memory| (memory * 1_024.0 * f64::from(cores)) as u64);
    let category = known(14).map(|program| format!("program{program}"));
    let user = (fields[11] >= 0.0).then(|| format!("user{}", fields[11]));
    Some(FoundJob {
        kind: JobKind {
            submitter: usual.submitter.clone().or(user),
            category: category.unwrap_or_else(|| usual.category.clone()),
            cores,
            memory_bytes: memory.unwrap_or(usual.memory_bytes),
            ..usual.clone()
        },
        job: ListedTask {
            id: fields[0].to_string(),
            at: span_of(fields[1]).unwrap_or(Span::ZERO),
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
