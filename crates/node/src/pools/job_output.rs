//! Reads what jobs have written, to show why they start no worker.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use muster_pool::{Definition, Job, JobChange, JobEvent, Pool, prolog_failure};

use super::{PoolDir, run_command};

/// Returns the end of what a job has written, or why its host does not say.
pub fn job_output(dir: &PoolDir, definition: &Definition, number: u64, job: &Job) -> String {
    let name = definition.job_name(number);
    let Some(command) = definition.system.output(definition, &name, job) else {
        return local_output(dir, definition, number);
    };
    let ran = run_command(&command, &definition.environment);
    ran.result().map_or_else(|error| error, ToOwned::to_owned)
}

/// Tells a pool of the prologs that have failed, and why jobs have ended without a worker.
pub(super) fn explain_starts(
    dir: &PoolDir,
    definition: &Definition,
    pool: &mut Pool,
    events: &[JobEvent],
) {
    // The batch system may take long to say that such a job has ended.
    let is_starting = |job: &Job| {
        definition.prolog.is_some()
            && definition.checks_prolog
            && !job.has_connected
            && job.failure.is_empty()
    };
    let starting = pool.jobs.iter().filter(|(_, job)| is_starting(job));
    for number in Vec::from_iter(starting.map(|(number, _)| *number)) {
        if let Some(failure) = prolog_failure(&local_output(dir, definition, number)) {
            pool.explain_failure(number, failure);
        }
    }
    if definition.prolog.is_some() && definition.checks_prolog && definition.nodes.is_some() {
        let lacks_worker = |job: &Job| {
            job.has_connected && job.connected_workers() < definition.nodes.unwrap_or(1)
        };
        let mut partial = pool.jobs.iter().filter(|(_, job)| lacks_worker(job));
        let warning = partial.find_map(|(number, _)| {
            let output = local_output(dir, definition, *number);
            Some(format!(
                "a node of job {number} has no worker: {}",
                prolog_failure(&output)?
            ))
        });
        pool.warning = warning.unwrap_or_default();
    }
    for event in events {
        let ended = pool
            .ended
            .iter()
            .rfind(|ended| ended.number == event.job)
            .map(|ended| &ended.job);
        let has_failed = |job: &&Job| {
            !job.has_connected
                && !job.was_unobserved
                && job.cancelled_ms.is_none()
                && job.failure.is_empty()
        };
        if let (JobChange::Ended { .. }, Some(job)) = (&event.change, ended.filter(has_failed)) {
            let output = job_output(dir, definition, event.job, job);
            let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
            let silent = "the job ended before its worker connected, and printed nothing";
            let failure = prolog_failure(&output).or(last).unwrap_or(silent);
            pool.explain_failure(
                event.job,
                &String::from_iter(failure.chars().take(FAILURE_CHARS_MAX)),
            );
        } else if let (JobChange::Connected, Some(job)) = (&event.change, pool.jobs.get(&event.job))
            && definition.prolog.is_some()
            && !definition.checks_prolog
        {
            let output = job_output(dir, definition, event.job, job);
            pool.warning = prolog_failure(&output).unwrap_or_default().to_owned();
            if !pool.warning.is_empty() {
                tracing::warn!(
                    pool = definition.name,
                    "{}; the worker started anyway",
                    pool.warning
                );
            }
        }
    }
}

/// Returns the end of the output in a job's directory; nothing before the job has started.
fn local_output(dir: &PoolDir, definition: &Definition, number: u64) -> String {
    let path = dir
        .job(definition, &definition.job_name(number))
        .join("output");
    read_end(&path).unwrap_or_default()
}

fn read_end(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX),
    ))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const FAILURE_CHARS_MAX: usize = 300;
