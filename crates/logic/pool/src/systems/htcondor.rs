//! Submits, lists and cancels a pool's jobs on HTCondor. A job may run as another user and without
//! a shared directory, so its files are sent with HTCondor's file transfer.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_proto::Resources;
use muster_proto::wire::JobEndCause::{self, Memory, Preempted, TimeLimit};

use super::end_causes::find;
use super::handler::{
    ARRAY_REASON, DetectionHints, Handler, find_unique_job_id, is_number, job_ids,
};
use super::{CommandLine, JobSubmission, ListCommand};
use super::{Delivery, JobShape};
use crate::{Definition, Job, JobId, ListedJob, ListedState};

pub(super) struct HtCondor;

impl Handler for HtCondor {
    fn name(&self) -> &'static str {
        "htcondor"
    }

    fn aliases(&self) -> &'static [&'static str] {
        &["condor"]
    }

    fn signs(&self) -> Option<DetectionHints> {
        Some(DetectionHints {
            program: "condor_submit",
            variable: "CONDOR_CONFIG",
            file: Some("/etc/condor/condor_config"),
            outage_texts: &[],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        vec![submit(submission, &[])]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        Some(submit(submission, &["-dry-run", "-"]))
    }

    fn job_id(&self, stdout: &str) -> Option<JobId> {
        find_unique_job_id(stdout, job_id)
    }

    fn list(
        &self,
        definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        let prefix = definition.job_prefix();
        let mut line = scheduler_command("condor_q", definition);
        line.words.extend([
            "-allusers".to_owned(),
            "-constraint".to_owned(),
            format!("substr(JobBatchName, 0, {}) == \"{prefix}\"", prefix.len()),
            "-af".to_owned(),
            "JobBatchName".to_owned(),
            "ClusterId".to_owned(),
            "JobStatus".to_owned(),
            "HoldReason".to_owned(),
        ]);
        vec![line.into()]
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        let parse_job = |line: &str| {
            let mut parts = line.trim().splitn(4, ' ');
            let name = parts.next()?;
            let id = parts.next()?;
            let state = parts.next()?;
            let reason = parts.next().unwrap_or_default();
            // `state` is HTCondor's numeric `JobStatus`.
            let (listed, label) = match state {
                "1" => (ListedState::Waiting, "idle"),
                "5" if HELD_ON_PURPOSE.iter().any(|text| reason.contains(text)) => {
                    (ListedState::Waiting, "held")
                }
                "5" => (ListedState::Stuck, "held"),
                "3" => (ListedState::Running, "is being removed"),
                "4" => (ListedState::Ended, "completed"),
                _ => (ListedState::Running, "runs"),
            };
            Some(ListedJob {
                granted: None,
                name: name.to_owned(),
                id: id.to_owned(),
                cluster: None,
                state: listed,
                reason: match reason {
                    "undefined" | "" => label.to_owned(),
                    reason => format!("{label}: {reason}"),
                },
            })
        };
        Ok(stdout.lines().filter_map(parse_job).collect())
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        let mut line = scheduler_command("condor_rm", definition);
        line.words.extend(job_ids(jobs));
        vec![line]
    }

    /// Determines which resources the user's submit options already fix. The pool does not request
    /// these resources itself.
    fn job_shape(&self, definition: &Definition) -> JobShape {
        let cores = user_setting(definition, "requestcpus");
        let gpus = user_setting(definition, "requestgpus");
        JobShape {
            fixes_cores: cores.is_some(),
            fixes_memory: user_setting(definition, "requestmemory").is_some(),
            fixes_gpus: gpus.is_some(),
            // Treat the time as fixed, so that the pool never requests a time limit from HTCondor.
            fixes_time: true,
            cores: cores.and_then(|count| count.parse().ok()),
            gpus: gpus.and_then(|count| count.parse().ok()),
            ranks: None,
        }
    }

    /// A worker can find out which resources HTCondor has granted to its job.
    fn reports_grant(&self) -> bool {
        true
    }

    /// Returns the environment variables that the user's options set, or `None` if the options
    /// already pass on the environment with `getenv`.
    fn exported_names<'a>(&self, definition: &'a Definition) -> Option<Vec<&'a str>> {
        if user_setting(definition, "getenv").is_some() {
            return None;
        }
        let list =
            user_setting(definition, "environment").or_else(|| user_setting(definition, "env"));
        let entries = list.unwrap_or_default().split([' ', ';', '"', '\'']);
        Some(entries.filter_map(|entry| Some(entry.split_once('=')?.0)).collect())
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[(&["-queue"], ARRAY_REASON)]
    }

    /// Returns the paths of Muster's executable and the worker's credentials inside the job.
    fn delivery(&self) -> Delivery {
        Delivery::Directory
    }

    /// HTCondor enforces defaults that are too small for a worker.
    fn default_size(&self, cores: u64) -> Option<Resources> {
        let memory_bytes = cores * (2 << 30);
        let disk_bytes = 2 << 30;
        Some(Resources { memory_bytes, disk_bytes, ..Resources::default() })
    }

    fn more_files(&self, submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        vec![("submit", submit_description(submission))]
    }

    fn output(&self, definition: &Definition, _name: &str, job: &Job) -> Option<CommandLine> {
        let id = job.id.as_deref().filter(|_| job.live.is_listed && !job.is_queued())?;
        Some(tail(definition, id))
    }

    fn accounting(&self, definition: &Definition, job: &Job) -> Option<CommandLine> {
        Some(history(definition, job.id.as_deref().filter(|_| !job.live.is_listed)?))
    }

    fn accounted_end_cause(&self, stdout: &str) -> Option<JobEndCause> {
        find(stdout, HTCONDOR_REASONS)
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        // HTCondor calls a queued job "idle". A job that ran and is queued again was preempted.
        if job.has_connected && job.reason == "idle" {
            return Some(Preempted);
        }
        find(&job.reason, HTCONDOR_REASONS)
    }
}

/// Returns the value of the user's `NAME=VALUE` option. `name` is in lower case and has no
/// underscores, because HTCondor accepts both `request_cpus` and `RequestCpus`.
fn user_setting<'a>(definition: &'a Definition, name: &str) -> Option<&'a str> {
    let mut settings = definition.options.iter().filter_map(|option| option.split_once('='));
    let (_, value) =
        settings.rfind(|(key, _)| key.trim().replace('_', "").eq_ignore_ascii_case(name))?;
    Some(value.trim())
}

/// Returns the contents of a job's submit description file.
fn submit_description(submission: &JobSubmission<'_>) -> String {
    let directory = &submission.files.directory;
    let program = submission.path("muster");
    let mut text = format!(
        "universe = vanilla\ninitialdir = {directory}\nexecutable = {directory}/script\n\
         transfer_input_files = {program},{directory}/identity\nshould_transfer_files = YES\n\
         when_to_transfer_output = ON_EXIT\ntransfer_output_files = \"\"\n\
         output = output\nerror = output\n"
    );
    // Leave out any resource that the user's options set, because this file would override them.
    let user_shape = HtCondor.job_shape(submission.definition);
    if !user_shape.fixes_cores {
        text += &format!("request_cpus = {}\n", submission.cores());
    }
    // Writing to a String cannot fail.
    if let Some(memory) = submission.memory_mib()
        && !user_shape.fixes_memory
    {
        let _written = writeln!(text, "request_memory = {memory}M");
    }
    let disk_kib = (submission.job.shape.disk_bytes >> 10) + WORKER_DISK_KIB;
    if user_setting(submission.definition, "requestdisk").is_none() {
        let _written = writeln!(text, "request_disk = {disk_kib}");
    }
    if submission.job.shape.gpus > 0 && !user_shape.fixes_gpus {
        let _written = writeln!(text, "request_gpus = {}", submission.job.shape.gpus);
    }
    if !submission.excluded.is_empty() {
        // Excluding `node7` matches `node7` and `node7.example.org`, but not `node70`.
        let names = submission.excluded.join("|").replace('.', "[.]");
        let _written = writeln!(text, "requirements = !regexp(\"^({names})([.]|$)\", Machine)");
    }
    text + "queue\n"
}

fn submit(submission: &JobSubmission<'_>, extra_args: &[&str]) -> CommandLine {
    let mut args = vec!["condor_submit".to_owned(), "-terse".to_owned()];
    args.extend(submission.definition.options.iter().cloned());
    // The last `-batch-name` wins, so this overrides the user's options.
    args.extend(["-batch-name".to_owned(), submission.files.name.clone()]);
    args.extend(extra_args.iter().map(|arg| (*arg).to_owned()));
    args.push(submission.path("submit"));
    CommandLine::new(args)
}

/// Parses the job id (`ClusterId` in HTCondor) from the output of `condor_submit -terse`, for
/// example `42` from `42.0 - 42.0`.
fn job_id(line: &str) -> Option<JobId> {
    let first = line.split_once(" - ").map_or(line, |(first, _)| first);
    let number = first.strip_suffix(".0").unwrap_or(first);
    is_number(number).then(|| number.to_owned().into())
}

/// Returns a command line for `program` that targets the same scheduler as the user's submit
/// options.
fn scheduler_command(program: &str, definition: &Definition) -> CommandLine {
    let mut line = CommandLine::new([program]);
    // Each pair is an option of `program` and its spellings in `condor_submit`.
    for (option, names) in [
        ("-name", &["-name", "-remote", "-r", "-n"][..]),
        ("-pool", &["-pool"]),
        ("-addr", &["-addr"]),
    ] {
        let value = definition.option_values(names).last();
        line.words
            .extend(value.into_iter().flat_map(|value| [option.to_owned(), value.to_owned()]));
    }
    line
}

/// Returns the command that prints why a job has left the queue.
fn history(definition: &Definition, id: &str) -> CommandLine {
    let mut line = scheduler_command("condor_history", definition);
    let extra_args = [id, "-limit", "1", "-af", "RemoveReason", "HoldReason"];
    line.words.extend(extra_args.map(str::to_owned));
    line
}

/// Returns the command that prints a running job's output, which stays on the job's host until the
/// job ends.
fn tail(definition: &Definition, id: &str) -> CommandLine {
    let mut line = scheduler_command("condor_tail", definition);
    (line.words).extend(["-maxbytes".to_owned(), "16384".to_owned(), format!("{id}.0")]);
    line
}

/// Extra disk space that a job requests for the executable and the worker's cache.
const WORKER_DISK_KIB: u64 = 1 << 20;
/// Substrings of hold reasons which mean that a user or the submit command will release the job.
const HELD_ON_PURPOSE: [&str; 3] = ["condor_hold", "user's request", "Spooling"];

/// Keywords to look for in hold and removal reasons. The list is broad because sites write their
/// own messages, and the default message quotes the policy expression.
const HTCONDOR_REASONS: &[(&str, JobEndCause)] = &[
    ("memory", Memory),
    ("residentsetsize", Memory),
    ("duration", TimeLimit),
    ("runtime", TimeLimit),
    ("run time", TimeLimit),
    ("walltime", TimeLimit),
    ("wall time", TimeLimit),
    ("wallclock", TimeLimit),
    ("time limit", TimeLimit),
    ("enteredcurrentstatus", TimeLimit),
    ("jobcurrentstart", TimeLimit),
    ("preempt", Preempted),
];
