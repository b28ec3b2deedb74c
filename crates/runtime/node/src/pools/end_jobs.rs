//! Ends the jobs of pools from outside their foreman, which may be running or not. The pools' files
//! are only read, because they belong to the foreman.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use muster_host::clock::{Clock, wall_ms};
use muster_proto::Span;

use super::keeper::list_jobs;
use super::{PoolDir, run_command};

/// Cancels the jobs of paused pools, and waits until their batch systems list none of them. Returns
/// an error message for each pool that may still have jobs.
pub fn end_jobs(pools: Vec<PoolDir>) -> Vec<String> {
    let clock = Clock::start();
    let started = clock.now();
    let mut errors = Vec::new();
    let mut pools = Vec::from_iter(pools.into_iter().map(|dir| (dir, BTreeSet::new())));
    let mut pause = PAUSE_MIN;
    loop {
        let waited = clock.now().since(started);
        pools.retain_mut(|(dir, cancelled)| {
            let error = match cancel_listed_jobs(dir, cancelled, waited) {
                Ok(0) => return false,
                Ok(_) if waited < KILL_AFTER + ERROR_TIMEOUT => return true,
                Ok(count) => format!("{count} jobs ignore their cancellation"),
                Err(_)
                    if waited < ERROR_TIMEOUT || !cancelled.is_empty() && waited < KILL_AFTER =>
                {
                    return true;
                }
                Err(error) => error,
            };
            errors.push(format!("{}: {error}", dir.path().display()));
            false
        });
        if pools.is_empty() {
            return errors;
        }
        thread::sleep(pause);
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Lists a pool's jobs, and cancels the jobs that are not in `cancelled` yet. Returns the number of
/// listed jobs.
fn cancel_listed_jobs(
    dir: &PoolDir,
    cancelled: &mut BTreeSet<String>,
    waited: Span,
) -> Result<usize, String> {
    let definition = dir.definition().map_err(|error| error.to_string())?;
    let mut pool = dir.state().map_err(|error| error.to_string())?;
    // The foreman records each job before it submits the job.
    if pool.jobs.is_empty() {
        return Ok(0);
    }
    let listing = list_jobs(&definition, &mut pool)?;
    pool.apply_listing(wall_ms(), &definition, Ok(listing));
    let listed = pool.listed_jobs().map(|(number, job)| (definition.job_name(number), job));
    let mut jobs = Vec::from_iter(listed);
    let count = jobs.len();
    let should_kill = waited > KILL_AFTER;
    jobs.retain(|(name, _)| cancelled.insert(name.clone()) || should_kill);
    if !jobs.is_empty() {
        for command in definition.system.cancel(&definition, &jobs, should_kill) {
            // A cancellation also fails if a job has just ended. Repeat it for the jobs that remain.
            if run_command(&command, &definition.environment).result().is_err() {
                cancelled.clear();
            }
        }
    }
    Ok(count)
}

const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest pause between two listings, which are work for a batch system.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// A worker exits by itself after its tasks' grace periods, so only a stuck job takes this long.
const KILL_AFTER: Span = Span::secs(600);
/// How long a batch system may fail to answer.
const ERROR_TIMEOUT: Span = Span::secs(20);
