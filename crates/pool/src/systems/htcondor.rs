//! HTCondor. Jobs may belong to another user and see no shared directory, so their files are transferred.

use std::fmt::Write as _;

use super::{CommandLine, JobSubmission, is_number};
use crate::{Definition, JobId, ListedJob, ListedState};

/// Returns the description of a job.
pub(super) fn description(submission: &JobSubmission<'_>) -> String {
    let directory = &submission.files.directory;
    let program = submission.path("muster");
    let mut text = format!(
        "universe = vanilla\ninitialdir = {directory}\nexecutable = {directory}/script\n\
         transfer_input_files = {program},{directory}/identity\nshould_transfer_files = YES\n\
         when_to_transfer_output = ON_EXIT\ntransfer_output_files = \"\"\n\
         output = output\nerror = output\nrequest_cpus = {}\n",
        submission.cores()
    );
    // Writing to a String cannot fail.
    if let Some(memory) = submission.memory_mib() {
        let _written = writeln!(text, "request_memory = {memory}M");
    }
    let disk_kib = (submission.job.shape.disk_bytes >> 10) + WORKER_DISK_KIB;
    let _written = writeln!(text, "request_disk = {disk_kib}");
    if submission.job.shape.gpus > 0 {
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

pub(super) fn submit(submission: &JobSubmission<'_>, more: &[&str]) -> CommandLine {
    let mut words = vec!["condor_submit".to_owned(), "-terse".to_owned()];
    words.extend(submission.definition.options.iter().cloned());
    // The last name counts.
    words.extend(["-batch-name".to_owned(), submission.files.name.clone()]);
    words.extend(more.iter().map(|word| (*word).to_owned()));
    words.push(submission.path("submit"));
    CommandLine::new(words)
}

/// Reads `FIRST - LAST`, the jobs of the submission.
pub(super) fn job_id(line: &str) -> Option<JobId> {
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

pub(super) fn cancel(definition: &Definition, ids: impl Iterator<Item = String>) -> CommandLine {
    let mut line = command("condor_rm", definition);
    line.words.extend(ids);
    line
}

/// Returns the command that prints why a job has left the queue.
pub(super) fn history(definition: &Definition, id: &str) -> CommandLine {
    let mut line = command("condor_history", definition);
    let more = [id, "-limit", "1", "-af", "RemoveReason", "HoldReason"];
    line.words.extend(more.map(str::to_owned));
    line
}

/// Returns the command that prints the output of a running job, which is on its host until the end.
pub(super) fn tail(definition: &Definition, id: &str) -> CommandLine {
    let mut line = command("condor_tail", definition);
    (line.words).extend([
        "-maxbytes".to_owned(),
        "16384".to_owned(),
        format!("{id}.0"),
    ]);
    line
}

pub(super) fn list(definition: &Definition) -> CommandLine {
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
    line
}

pub(super) fn listed(printed: &str) -> Vec<ListedJob> {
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
    printed.lines().filter_map(job).collect()
}

/// The disk of a job beyond that of its tasks: for the program and the cache.
const WORKER_DISK_KIB: u64 = 1 << 20;
/// Parts of the reasons of jobs that a person or the submitting command will release.
const HELD_ON_PURPOSE: [&str; 3] = ["condor_hold", "user's request", "Spooling"];
