//! HTCondor. Jobs may belong to another user and see no shared directory, so their files are
//! transferred.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_proto::wire::JobEndCause::{self, Memory, Preempted, TimeLimit};

use super::JobShape;
use super::end_causes::find;
use super::handler::{ARRAY, Handler, Signs, ids_of, is_number, only_job_id};
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, JobId, ListedJob, ListedState};

pub(super) struct HtCondor;

impl Handler for HtCondor {
    fn name(&self) -> &'static str {
        "htcondor"
    }

    fn aliases(&self) -> &'static [&'static str] {
        &["condor"]
    }

    fn signs(&self) -> Option<Signs> {
        Some(Signs {
            program: "condor_submit",
            variable: "CONDOR_CONFIG",
            file: Some("/etc/condor/condor_config"),
            outage_texts: &[],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>, _version: &str) -> Vec<CommandLine> {
        vec![submit(submission, &[])]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        Some(submit(submission, &["-dry-run", "-"]))
    }

    fn job_id(&self, printed: &str) -> Option<JobId> {
        only_job_id(printed, job_id)
    }

    fn list(
        &self,
        definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        let prefix = definition.job_prefix();
        let mut line = command("condor_q", definition);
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
        printed: &str,
    ) -> Result<Vec<ListedJob>, String> {
        let job = |line: &str| {
            let mut parts = line.trim().splitn(4, ' ');
            let (name, id, state) = (parts.next()?, parts.next()?, parts.next()?);
            let reason = parts.next().unwrap_or_default();
            let (listed, word) = match state {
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
                    "undefined" | "" => word.to_owned(),
                    reason => format!("{word}: {reason}"),
                },
            })
        };
        Ok(printed.lines().filter_map(job).collect())
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        let mut line = command("condor_rm", definition);
        line.words.extend(ids_of(jobs));
        vec![line]
    }

    fn job_shape(&self, definition: &Definition) -> JobShape {
        let (cores, gpus) = (
            setting(definition, "requestcpus"),
            setting(definition, "requestgpus"),
        );
        JobShape {
            fixes_cores: cores.is_some(),
            fixes_memory: setting(definition, "requestmemory").is_some(),
            fixes_gpus: gpus.is_some(),
            fixes_time: true,
            cores: cores.and_then(|count| count.parse().ok()),
            gpus: gpus.and_then(|count| count.parse().ok()),
            ranks: None,
        }
    }

    fn reports_grant(&self) -> bool {
        true
    }

    fn exported_names<'a>(&self, definition: &'a Definition) -> Option<Vec<&'a str>> {
        if setting(definition, "getenv").is_some() {
            return None;
        }
        let list = setting(definition, "environment").or_else(|| setting(definition, "env"));
        let entries = list.unwrap_or_default().split([' ', ';', '"', '\'']);
        Some(
            entries
                .filter_map(|entry| Some(entry.split_once('=')?.0))
                .collect(),
        )
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[(&["-queue"], ARRAY)]
    }

    fn own_files(&self, _version: &str) -> Option<(String, String)> {
        Some(("./muster".to_owned(), "identity".to_owned()))
    }

    fn more_files(&self, submission: &JobSubmission<'_>) -> Vec<(&'static str, String)> {
        vec![("submit", description(submission))]
    }

    fn output(&self, definition: &Definition, _name: &str, job: &Job) -> Option<CommandLine> {
        let id = job
            .id
            .as_deref()
            .filter(|_| job.live.is_listed && !job.is_queued())?;
        Some(tail(definition, id))
    }

    fn accounting(&self, definition: &Definition, job: &Job) -> Option<CommandLine> {
        Some(history(
            definition,
            job.id.as_deref().filter(|_| !job.live.is_listed)?,
        ))
    }

    fn accounted_end_cause(&self, printed: &str) -> Option<JobEndCause> {
        find(printed, HTCONDOR_REASONS)
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        if job.has_connected && job.reason == "idle" {
            return Some(Preempted);
        }
        find(&job.reason, HTCONDOR_REASONS)
    }
}

/// Returns the value of the user's `NAME=VALUE` option. `name` is in lower case and has no
/// underscores, because HTCondor accepts both `request_cpus` and `RequestCpus`.
fn setting<'a>(definition: &'a Definition, name: &str) -> Option<&'a str> {
    let mut settings = definition
        .options
        .iter()
        .filter_map(|option| option.split_once('='));
    let (_, value) =
        settings.rfind(|(key, _)| key.trim().replace('_', "").eq_ignore_ascii_case(name))?;
    Some(value.trim())
}

/// Returns the description of a job.
fn description(submission: &JobSubmission<'_>) -> String {
    let directory = &submission.files.directory;
    let program = submission.path("muster");
    let mut text = format!(
        "universe = vanilla\ninitialdir = {directory}\nexecutable = {directory}/script\n\
         transfer_input_files = {program},{directory}/identity\nshould_transfer_files = YES\n\
         when_to_transfer_output = ON_EXIT\ntransfer_output_files = \"\"\n\
         output = output\nerror = output\n"
    );
    // This file would override the same settings among the user's options.
    let given = HtCondor.job_shape(submission.definition);
    if !given.fixes_cores {
        text += &format!("request_cpus = {}\n", submission.cores());
    }
    // Writing to a String cannot fail.
    if let Some(memory) = submission.memory_mib()
        && !given.fixes_memory
    {
        let _written = writeln!(text, "request_memory = {memory}M");
    }
    let disk_kib = (submission.job.shape.disk_bytes >> 10) + WORKER_DISK_KIB;
    if setting(submission.definition, "requestdisk").is_none() {
        let _written = writeln!(text, "request_disk = {disk_kib}");
    }
    if submission.job.shape.gpus > 0 && !given.fixes_gpus {
        let _written = writeln!(text, "request_gpus = {}", submission.job.shape.gpus);
    }
    if !submission.excluded.is_empty() {
        let names = submission.excluded.join("|").replace('.', "[.]");
        let _written = writeln!(
            text,
            "requirements = !regexp(\"^({names})([.]|$)\", Machine)"
        );
    }
    text + "queue\n"
}

fn submit(submission: &JobSubmission<'_>, more: &[&str]) -> CommandLine {
    let mut words = vec!["condor_submit".to_owned(), "-terse".to_owned()];
    words.extend(submission.definition.options.iter().cloned());
    // The last `-batch-name` wins, so this overrides the user's options.
    words.extend(["-batch-name".to_owned(), submission.files.name.clone()]);
    words.extend(more.iter().map(|word| (*word).to_owned()));
    words.push(submission.path("submit"));
    CommandLine::new(words)
}

/// Reads `FIRST - LAST`, the jobs of the submission.
fn job_id(line: &str) -> Option<JobId> {
    let first = line.split_once(" - ").map_or(line, |(first, _)| first);
    let number = first.strip_suffix(".0").unwrap_or(first);
    is_number(number).then(|| number.to_owned().into())
}

/// Returns a command for the scheduler to which the options send jobs.
fn command(program: &str, definition: &Definition) -> CommandLine {
    let mut line = CommandLine::new([program]);
    for (option, names) in [
        ("-name", &["-name", "-remote", "-r", "-n"][..]),
        ("-pool", &["-pool"]),
        ("-addr", &["-addr"]),
    ] {
        let value = definition.option_values(names).last();
        line.words.extend(
            value
                .into_iter()
                .flat_map(|value| [option.to_owned(), value.to_owned()]),
        );
    }
    line
}

/// Returns the command that prints why a job has left the queue.
fn history(definition: &Definition, id: &str) -> CommandLine {
    let mut line = command("condor_history", definition);
    let more = [id, "-limit", "1", "-af", "RemoveReason", "HoldReason"];
    line.words.extend(more.map(str::to_owned));
    line
}

/// Returns the command that prints the output of a running job, which is on its host until the end.
fn tail(definition: &Definition, id: &str) -> CommandLine {
    let mut line = command("condor_tail", definition);
    (line.words).extend([
        "-maxbytes".to_owned(),
        "16384".to_owned(),
        format!("{id}.0"),
    ]);
    line
}

/// The disk of a job beyond that of its tasks: for the program and the cache.
const WORKER_DISK_KIB: u64 = 1 << 20;
/// Substrings of hold reasons which mean that a user or the submit command will release the job.
const HELD_ON_PURPOSE: [&str; 3] = ["condor_hold", "user's request", "Spooling"];

/// Keywords in hold and removal reasons. Sites write their own messages; the default message quotes
/// the policy expression.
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
