//! The trait that each batch system implements.

use std::collections::BTreeMap;

use muster_proto::wire::JobEndCause;

use super::JobShape;
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, JobFiles, JobId, ListedJob};

/// Builds the commands of one batch system, and reads their answers. It runs nothing itself.
pub trait Handler {
    /// Returns the batch system's name on the command line.
    fn name(&self) -> &'static str;

    /// Returns the commands that submit a job. The last one prints the job's ID.
    fn submit(&self, submission: &JobSubmission<'_>, version: &str) -> Vec<CommandLine>;

    /// Returns the commands that list the jobs of a pool.
    fn list(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        user: u32,
    ) -> Vec<ListCommand>;

    /// Reads the output of a command of [`Handler::list`].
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
    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine>;

    /// Parses the user's size options.
    fn job_shape(&self, definition: &Definition) -> JobShape;

    /// Returns alternative names for the batch system.
    fn aliases(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns how `muster up` detects the batch system on a host.
    fn signs(&self) -> Option<Signs> {
        None
    }

    /// Reads the output of the last command of [`Handler::submit`].
    fn job_id(&self, printed: &str) -> Option<JobId> {
        only_job_id(printed, |line| {
            is_number(line).then(|| line.to_owned().into())
        })
    }

    /// Returns a command that says whether a job would be accepted, without running a job.
    fn trial(&self, _submission: &JobSubmission<'_>) -> Option<CommandLine> {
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

    /// Returns whether a job is tried although the pool's first trial has passed.
    fn needs_trial(&self, _job: &Job, _is_usual: bool) -> bool {
        false
    }

    /// Returns the options with which a pool would lose track of its jobs, with the reasons.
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

    /// Returns the variables that the user's options export to a job. Returns `None` if the pool
    /// must not pass the foreman's environment, because the batch system or the user handles that.
    fn exported_names<'a>(&self, _definition: &'a Definition) -> Option<Vec<&'a str>> {
        None
    }

    /// Returns whether each worker has a host whose size the pool cannot choose.
    fn has_whole_hosts(&self) -> bool {
        false
    }

    /// Returns whether a job may have a queue's time limit that its worker cannot find out.
    fn hides_time_limit(&self) -> bool {
        false
    }

    /// Returns the time between two lists while jobs wait. Schedulers of clusters are busy.
    fn list_interval_ms(&self) -> u64 {
        15_000
    }

    /// Returns a job's paths of the program and the identity, if it has no shared directory.
    fn own_files(&self, _version: &str) -> Option<(String, String)> {
        None
    }

    /// Returns further files that a submission needs, with their names in the job's directory.
    fn more_files(&self, _submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Returns the first lines of a job's script. With several nodes they start it again on each.
    fn script_start(&self, _definition: &Definition, _files: &JobFiles) -> String {
        String::new()
    }

    /// Returns a shell command that runs on each node after the worker and the epilog.
    fn script_end(&self, _definition: &Definition, _files: &JobFiles) -> Option<String> {
        None
    }

    /// Returns the variable that numbers a job's nodes from 0, if a job may have several.
    fn node_variable(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether a worker can find out what its job was granted.
    fn reports_grant(&self) -> bool {
        false
    }

    /// Returns the command that prints the names of all hosts, if the batch system lets a job
    /// exclude only hosts that it knows.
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

    /// Reads why a job has ended from the output of [`Handler::accounting`].
    fn accounted_end_cause(&self, _printed: &str) -> Option<JobEndCause> {
        None
    }

    /// Returns the reason that the last list has given for a job which has lost its workers.
    fn listed_end_cause(&self, _job: &Job) -> Option<JobEndCause> {
        None
    }
}

/// The signs that a batch system is set up on a host.
#[derive(Clone, Copy, Debug)]
pub struct Signs {
    /// The command that submits jobs.
    pub program: &'static str,
    /// The variable that names its configuration.
    pub variable: &'static str,
    /// The default configuration file, used if `variable` is unset.
    pub file: Option<&'static str>,
    /// Error messages that mean that the system is configured but its server is down.
    pub outage_texts: &'static [&'static str],
}

/// Finds the job ID among the lines that wrappers may add. If it is ambiguous, returns `None` and
/// leaves it to the next listing.
pub(super) fn only_job_id(printed: &str, of_line: fn(&str) -> Option<JobId>) -> Option<JobId> {
    let mut ids = printed.lines().map(str::trim).filter_map(of_line);
    ids.next().filter(|first| ids.all(|other| other == *first))
}

pub(super) fn ids_of(jobs: &[(String, &Job)]) -> Vec<String> {
    jobs.iter().filter_map(|(_, job)| job.id.clone()).collect()
}

pub(super) fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reasons for [`Handler::refused_options`].
pub(super) const ARRAY: &str = "a job array would start more workers than --max-workers allows";
pub(super) const OWN: &str = "the pool sets this option itself";
