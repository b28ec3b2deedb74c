//! Tries a new pool with a real job that starts no worker. That finds what a dry run cannot, such as
//! a missing image or a foreman that jobs cannot reach.

use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_pool::{Definition, Job, JobRequest, ListedJob, ListedState, Pool, TRIAL_JOB};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;

use super::keeper::list_jobs;
use super::{Submitter, run_command};

/// What a test run has shown.
#[derive(Debug)]
pub enum TestRun {
    /// A worker could start, or the batch system has no test runs.
    Passed,
    Failed(String),
    /// The job has not started in time, or could not be followed.
    Undecided(String),
}

/// Submits a test run, waits for its result, and removes it.
pub fn test_run(submitter: &Submitter<'_>) -> Result<TestRun, CommandError> {
    let definition = submitter.definition;
    let job = Job::new(0, JobRequest::smallest(definition), None);
    let Some(command) = submitter.test_run_command(&job)? else {
        return Ok(TestRun::Passed);
    };
    if let Err(error) = run_command(&command, &definition.environment).result() {
        return Ok(TestRun::Undecided(error));
    }
    let name = definition.job_name(TRIAL_JOB);
    let result = wait_for_result(definition, &name);
    for command in definition.system.cancel(definition, &[(name, &job)], true) {
        // A job that stays is removed at its deadline.
        run_command(&command, &definition.environment);
    }
    Ok(result)
}

fn wait_for_result(definition: &Definition, name: &str) -> TestRun {
    let clock = Clock::start();
    let deadline = clock.now() + TIMEOUT;
    let mut last_reason = String::new();
    while clock.now() < deadline {
        thread::sleep(POLL_INTERVAL);
        let jobs = match list_jobs(definition, &mut Pool::default()) {
            Ok(listing) => listing.jobs,
            Err(error) => return TestRun::Undecided(error),
        };
        match jobs.into_iter().find(|job| job.name == name) {
            Some(ListedJob { state: ListedState::Stuck, reason, .. }) => {
                return TestRun::Failed(reason);
            }
            Some(ListedJob { state: ListedState::Ended, reason, .. }) => {
                let mut job = Job::new(0, JobRequest::default(), None);
                job.reason = reason;
                let cause = definition.system.listed_end_cause(&job);
                return cause.map_or(TestRun::Passed, |_| TestRun::Undecided(job.reason));
            }
            Some(job) => last_reason = job.reason,
            None => {}
        }
    }
    TestRun::Undecided(last_reason)
}

const TIMEOUT: Span = Span::secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
