//! Reads the output of batch jobs to explain why they failed to start a worker.
//!
//! One possible cause is an error in the prolog, the user's setup script that runs before the
//! worker. If the pool sets `checks_prolog`, such an error keeps the worker from starting.
//! Otherwise the error is only a warning.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use muster_pool::{Definition, Job, JobChange, JobEvent, Pool, prolog_failure};

use super::{PoolDir, run_command};
use crate::driver::link_log;

/// Returns the tail of a job's output, or the reason why it cannot be read from the job's host.
pub fn job_output(dir: &PoolDir, definition: &Definition, number: u64, job: &Job) -> String {
    let name = definition.job_name(number);
    let Some(command) = definition.system.output(definition, &name, job) else {
        return local_output(dir, definition, number);
    };
    let command_result = run_command(&command, &definition.environment);
    // The batch system may have forgotten an ended job, whose output is then in its directory.
    let local = local_output(dir, definition, number);
    match command_result.result() {
        Ok("") | Err(_) if !local.is_empty() => local,
        result => result.map_or_else(|error| error, ToOwned::to_owned),
    }
}

/// Copies a job's output from the batch system to the job's directory.
pub(super) fn save_output(dir: &PoolDir, definition: &Definition, number: u64, job: &Job) {
    let output = job_output(dir, definition, number, job);
    // The file only serves diagnosis, so an error is ignored.
    std::fs::write(output_path(dir, definition, number), output).ok();
}

/// Records in `pool` which prologs failed, and why jobs ended before their worker connected.
pub(super) fn diagnose_start_failures(
    dir: &PoolDir,
    definition: &Definition,
    pool: &mut Pool,
    events: &[JobEvent],
) {
    // Check live jobs too, because the batch system may be slow to report that a job has ended.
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
    // In a multi-node job, the prolog may have failed on only some of the nodes.
    if definition.prolog.is_some() && definition.checks_prolog && definition.nodes.is_some() {
        let lacks_worker =
            |job: &Job| job.has_connected && job.connected_workers() < definition.workers_of(job);
        let mut incomplete_jobs = pool.jobs.iter().filter(|(_, job)| lacks_worker(job));
        let warning = incomplete_jobs.find_map(|(number, _)| {
            let output = local_output(dir, definition, *number);
            Some(format!("a node of job {number} has no worker: {}", prolog_failure(&output)?))
        });
        pool.warning = warning.unwrap_or_default();
    }
    for event in events {
        let ended =
            pool.ended.iter().rfind(|ended| ended.number == event.job).map(|ended| &ended.job);
        // A job needs a diagnosis if its worker never connected, the job was not cancelled, and no
        // reason is known yet. An unobserved job ran while the foreman was unreachable, so its
        // worker may have started without being noticed.
        let needs_diagnosis = |job: &&Job| {
            !job.has_connected
                && !job.was_unobserved
                && job.cancelled_ms.is_none()
                && job.failure.is_empty()
        };
        if let (JobChange::Ended { .. }, Some(job)) = (&event.change, ended.filter(needs_diagnosis))
        {
            let output = job_output(dir, definition, event.job, job);
            let last_line = output.lines().map(str::trim).rfind(|line| !line.is_empty());
            let no_output_message =
                "the job ended before its worker connected, and printed nothing";
            let connect_failure = connect_error(&output);
            let failure = (prolog_failure(&output).or(connect_failure.as_deref()))
                .or(last_line)
                .unwrap_or(no_output_message);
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

/// Extracts from a worker's log why it cannot reach its foreman. Returns `None` if there has been
/// no error since it last connected.
pub(super) fn connect_error(output: &str) -> Option<String> {
    let mut reasons: Vec<&str> = Vec::new();
    let mut got_no_answer = false;
    for (state, reason) in output.lines().filter_map(link_log::parse) {
        got_no_answer = state == link_log::SILENT;
        if state == link_log::UP {
            reasons.clear();
        } else {
            reasons.retain(|known| *known != reason);
            reasons.push(reason);
        }
    }
    if reasons.is_empty() {
        return None;
    }
    let advice = if got_no_answer {
        " by UDP or TCP; check the firewall, or add the pool with another --address"
    } else {
        ""
    };
    let reasons = reasons[reasons.len().saturating_sub(REASONS_MAX)..].join("; ");
    let reasons = String::from_iter(reasons.chars().take(FAILURE_CHARS_MAX));
    Some(format!("a worker cannot reach the foreman: {reasons}{advice}"))
}

/// Returns the tail of the output file in a job's directory, which is empty before the job starts.
pub(super) fn local_output(dir: &PoolDir, definition: &Definition, number: u64) -> String {
    read_tail(&output_path(dir, definition, number), 0).unwrap_or_default()
}

/// Returns the tail of a job's output after the first `start` bytes. The batch system PBS writes a
/// second output file, whose tail is appended.
pub(super) fn local_output_after(
    dir: &PoolDir,
    definition: &Definition,
    number: u64,
    start: u64,
) -> String {
    let path = output_path(dir, definition, number);
    let pbs_output = read_tail(&path.with_file_name("pbs-output"), 0);
    read_tail(&path, start).unwrap_or_default() + &pbs_output.unwrap_or_default()
}

/// Returns the size of a job's output file.
pub(super) fn output_bytes(dir: &PoolDir, definition: &Definition, number: u64) -> u64 {
    (output_path(dir, definition, number).metadata()).map_or(0, |metadata| metadata.len())
}

fn output_path(dir: &PoolDir, definition: &Definition, number: u64) -> PathBuf {
    (dir.job_dir_of(definition, &definition.job_name(number))).join("output")
}

fn read_tail(path: &Path, start: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    // Ignore `start` if the file has shrunk, because the batch system may truncate it when it
    // reruns the job.
    let start = if start <= size { start } else { 0 };
    file.seek(SeekFrom::Start(size.saturating_sub(OUTPUT_BYTES_MAX).max(start)))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const FAILURE_CHARS_MAX: usize = 300;
/// Maximum number of connection errors shown. There is one per address, and a host may have many.
const REASONS_MAX: usize = 3;
