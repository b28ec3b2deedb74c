//! Formats durations, dates and resources in the same way as Slurm's commands.

use crate::host::format_date;
use crate::job::SbatchJob;

/// Formats a duration like `00:01:05` or `2-03:00:00`.
pub fn long_time(seconds: u64) -> String {
    let time = format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    match seconds / 86_400 {
        0 => time,
        days => format!("{days}-{time}"),
    }
}

/// Formats a duration like `1:05` or `3:00:00`.
pub fn short_time(seconds: u64) -> String {
    let time = long_time(seconds);
    let time = time.strip_prefix("00:").unwrap_or(&time);
    time.strip_prefix('0').unwrap_or(time).to_owned()
}

/// Formats a job's time limit with `format`, which takes seconds.
pub fn time_limit(job: &SbatchJob, format: impl Fn(u64) -> String) -> String {
    job.limit_minutes.map_or("UNLIMITED".to_owned(), |minutes| format(minutes.saturating_mul(60)))
}

pub fn date(at_s: Option<u64>, placeholder: &str) -> String {
    at_s.map_or(placeholder.to_owned(), format_date)
}

pub fn memory(job: &SbatchJob) -> String {
    match job.memory_mib {
        0 => "0".to_owned(),
        mebibytes if mebibytes.is_multiple_of(1_024) => format!("{}G", mebibytes / 1_024),
        mebibytes => format!("{mebibytes}M"),
    }
}

/// Formats a job's resources as a Slurm TRES (trackable resources) list: `cpu=4,mem=2G,node=1`.
pub fn resources(job: &SbatchJob) -> String {
    let nodes = job.node_count();
    let gpus = (job.gpus > 0).then(|| format!(",gres/gpu={}", job.gpus.saturating_mul(nodes)));
    let total = SbatchJob {
        memory_mib: job.memory_mib.saturating_mul(nodes.into()),
        ..SbatchJob::default()
    };
    format!(
        "cpu={},mem={},node={nodes}{}",
        job.total_cores(),
        memory(&total),
        gpus.unwrap_or_default()
    )
}

pub fn or_null(text: &str) -> String {
    if text.is_empty() { "(null)" } else { text }.to_owned()
}
