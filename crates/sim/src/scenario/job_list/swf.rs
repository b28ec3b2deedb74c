//! The Standard Workload Format of the Parallel Workloads Archive: 18 numbers a line, -1 for
//! unknown ones, and comments after semicolons.

use muster_proto::Span;

use super::{FoundJob, InvalidJobs, JobKind, ListedTask, span_of};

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
pub(super) fn read(text: &str, usual: &JobKind) -> Result<Vec<FoundJob>, InvalidJobs> {
    let mut jobs = Vec::new();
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
        jobs.extend(job(&fields, usual));
    }
    Ok(jobs)
}

/// Returns the job of a line; none if it did not run.
fn job(fields: &[f64; FIELDS], usual: &JobKind) -> Option<FoundJob> {
    let known = |field: usize| Some(fields[field - 1]).filter(|value| *value > 0.0);
    let run_time = span_of(known(4)?)?;
    let cores = known(8).or(known(5));
    let cores = cores.map_or(usual.cores, |cores| cores as u32);
    // In kilobytes per CPU.
    let memory = known(10).or(known(7));
    let memory = memory.map(|memory| (memory * 1_024.0 * f64::from(cores)) as u64);
    let category = known(14).map(|program| format!("program{program}"));
    Some(FoundJob {
        kind: JobKind {
            priority: 0,
            category: category.unwrap_or_else(|| usual.category.clone()),
            cores,
            memory_bytes: memory.unwrap_or(usual.memory_bytes),
            ..usual.clone()
        },
        job: ListedTask {
            at: span_of(fields[1]).unwrap_or(Span::ZERO),
            run_time,
            ..ListedTask::default()
        },
        names: None,
    })
}

const FIELDS: usize = 18;
