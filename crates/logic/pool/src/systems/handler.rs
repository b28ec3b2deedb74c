//! The trait that each batch system implements, so that a pool can submit, list and cancel the jobs
//! that run its workers.

use std::collections::BTreeMap;

use muster_proto::Resources;
use muster_proto::wire::JobEndCause;

use super::JobShape;
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, IDLE_DEFAULT_MS, Job, JobFiles, JobId, ListedJob};

/// Builds one batch system's commands and parses their output. It runs nothing itself.
pub trait Handler {
    /// Returns the batch system's name on the command line.
    fn name(&self) -> &'static str;

    /// Returns the commands that submit a job. The last command prints the job's ID.
    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine>;

    /// Returns the commands that list the jobs of a pool. `jobs` holds the known jobs by job
    /// number, and `user` is the numeric ID of the user who owns them.
    fn list(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        user: u32,
    ) -> Vec<ListCommand>;

    /// Parses the output of a [`Handler::list`] command.
    ///
    /// # Errors
    /// Fails if the list is incomplete.
    fn listed(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        printed: &str,
    ) -> Result<Vec<ListedJob>, String>;

    /// Returns the commands that cancel jobs: gracefully, or immediately if `at_once` is set.
    /// `jobs` pairs each job's name with the job.
    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine>;

    /// Returns as much of a job's shape (its resources) as the user's submit options specify.
    fn job_shape(&self, definition: &Definition) -> JobShape;

    /// Returns alternative names for the batch system.
    fn aliases(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the signs by which `muster up` detects the batch system on a host.
    fn signs(&self) -> Option<DetectionHints> {
        None
    }

    /// Parses the job id from the output of the last [`Handler::submit`] command.
    fn job_id(&self, stdout: &str) -> Option<JobId> {
        find_unique_job_id(stdout, |line| is_number(line).then(|| line.to_owned().into()))
    }

    /// Returns a command that completes a submission, given the output of [`Handler::submit`].
    fn after_submit(&self, _submission: &JobSubmission<'_>, _stdout: &str) -> Option<CommandLine> {
        None
    }

    /// Returns the command that submits a test run: a job that checks whether a worker could start,
    /// and exits. It is listed as stuck if the check fails.
    fn test_run(&self, _submission: &JobSubmission<'_>) -> Option<CommandLine> {
        None
    }

    /// Returns whether any refusal may end by itself, so that none may pause the pool for good.
    fn has_only_temporary_refusals(&self) -> bool {
        false
    }

    /// Returns whether an ended job and its output stay in the batch system until it is cancelled.
    fn keeps_ended_jobs(&self) -> bool {
        false
    }

    /// Returns the memory and disk space to request for a job of `cores` whose tasks state none.
    /// Only needed if the batch system's own defaults do not suit a worker.
    fn default_size(&self, _cores: u64) -> Option<Resources> {
        None
    }

    /// Returns the default of [`Definition::idle_ms`].
    fn default_idle_ms(&self) -> u64 {
        IDLE_DEFAULT_MS
    }

    /// Returns further arguments of `muster worker`, quoted for the shell.
    fn worker_arguments(&self, _job: &Job) -> Vec<String> {
        Vec::new()
    }

    /// Returns a trial: a dry-run command that checks whether the job would be accepted.
    fn trial(&self, _submission: &JobSubmission<'_>) -> Option<CommandLine> {
        None
    }

    /// Returns a command that fails if the user is not logged in, or the batch system is out of
    /// reach. Its error is shown instead of that of a failed trial.
    fn login_check(&self, _definition: &Definition) -> Option<CommandLine> {
        None
    }

    /// Returns whether the trial submits a held job, which the caller must cancel.
    fn trial_leaves_job(&self) -> bool {
        false
    }

    /// Returns whether this error message from a trial means that the job would be accepted.
    fn is_trial_success(&self, _message: &str) -> bool {
        false
    }

    /// Returns whether this job needs a trial of its own, even though an earlier trial has shown
    /// that the pool's options are valid. A default request is the pool's smallest job, with no
    /// hosts excluded.
    fn needs_trial(&self, _job: &Job, _is_default_request: bool) -> bool {
        false
    }

    /// Returns the submit options that users may not pass because the pool would lose track of its
    /// jobs. Each entry is a list of option names and the reason to show to the user.
    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[]
    }

    /// Returns whether a short option may be joined to its value, as in `-c4`.
    fn has_joined_options(&self) -> bool {
        false
    }

    /// Returns the options that name a job.
    fn name_options(&self) -> &'static [&'static str] {
        &["-N"]
    }

    /// Returns `Some` if the pool itself must pass the foreman's environment to a job. The list
    /// names the individual variables that the user's submit options already export.
    ///
    /// Returns `None` if the batch system or the user's options take care of the environment.
    fn exported_names<'a>(&self, _definition: &'a Definition) -> Option<Vec<&'a str>> {
        None
    }

    /// Returns whether each worker gets a whole host, whose size the pool cannot choose.
    fn has_whole_hosts(&self) -> bool {
        false
    }

    /// Returns whether a queue may impose a time limit that the worker cannot discover.
    fn hides_time_limit(&self) -> bool {
        false
    }

    /// Returns the interval between listings while jobs are queued. The default is long to limit
    /// the load on the scheduler.
    fn list_interval_ms(&self) -> u64 {
        15_000
    }

    /// Returns how a job gets the `muster` executable and its worker's identity.
    fn delivery(&self) -> Delivery {
        Delivery::Shared
    }

    /// Returns the names and contents of extra files to write to the job's directory.
    fn more_files(&self, _submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Returns the first lines of a job script. In a multi-node job, they rerun the script on each
    /// node.
    fn script_start(&self, _definition: &Definition, _files: &JobFiles) -> String {
        String::new()
    }

    /// Returns a shell command that runs on each node after the worker and the epilog.
    fn script_end(&self, _definition: &Definition, _files: &JobFiles) -> Option<String> {
        None
    }

    /// Returns the environment variable that holds a node's zero-based index, if the system
    /// supports multi-node jobs.
    fn node_variable(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether a worker can find out which resources its job was granted.
    fn reports_grant(&self) -> bool {
        false
    }

    /// Returns the command that prints the names of all nodes. Only needed if the batch system
    /// rejects a job that excludes an unknown node.
    fn nodes(&self, _definition: &Definition) -> Option<CommandLine> {
        None
    }

    /// Returns the command that prints a job's output, if that is not in the job's directory.
    fn output(&self, _definition: &Definition, _name: &str, _job: &Job) -> Option<CommandLine> {
        None
    }

    /// Returns the command that prints the accounting record of a job that no longer runs.
    fn accounting(&self, _definition: &Definition, _job: &Job) -> Option<CommandLine> {
        None
    }

    /// Parses why a job ended from the output of [`Handler::accounting`].
    fn accounted_end_cause(&self, _stdout: &str) -> Option<JobEndCause> {
        None
    }

    /// Returns why a job lost its workers, according to the last listing.
    fn listed_end_cause(&self, _job: &Job) -> Option<JobEndCause> {
        None
    }
}

/// How a job gets the `muster` executable and its worker's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The job reads both from a directory that it shares with the foreman.
    Shared,
    /// The job's directory holds both, and is *relocatable*: the script also works in a copy.
    Directory,
    /// The submit commands copy both to the job's host.
    Ssh,
    /// The job downloads the executable, and exchanges a token for its identity.
    Token,
    /// The job downloads the executable, and finds its identity in [`SECRET_DIR`].
    Secret,
}

/// Where a pod sees its Secret.
pub const SECRET_DIR: &str = "/muster-secret";
/// The path of the URL at which a foreman serves its executable to pods.
pub const PROGRAM_PATH: &str = "/muster";

/// How to detect that a batch system is set up on a host.
#[derive(Clone, Copy, Debug)]
pub struct DetectionHints {
    /// The command that submits jobs.
    pub program: &'static str,
    /// The environment variable that points to the system's configuration.
    pub variable: &'static str,
    /// The default configuration file, used if `variable` is unset.
    pub file: Option<&'static str>,
    /// Error messages that mean that the system is configured but its server is down.
    pub outage_texts: &'static [&'static str],
}

/// Finds the job ID in a submit command's output, to which a site's wrapper scripts may add lines.
/// Returns `None` if the output has several different IDs. The pool then learns the ID from the
/// next listing.
pub(super) fn find_unique_job_id(
    stdout: &str,
    parse_line: fn(&str) -> Option<JobId>,
) -> Option<JobId> {
    let mut ids = stdout.lines().map(str::trim).filter_map(parse_line);
    ids.next().filter(|first| ids.all(|other| other == *first))
}

pub(super) fn job_ids(jobs: &[(String, &Job)]) -> Vec<String> {
    jobs.iter().filter_map(|(_, job)| job.id.clone()).collect()
}

pub(super) fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reasons for [`Handler::refused_options`].
pub(super) const ARRAY_REASON: &str =
    "a job array would start more workers than --max-workers allows";
pub(super) const SET_BY_POOL_REASON: &str = "the pool sets this option itself";
