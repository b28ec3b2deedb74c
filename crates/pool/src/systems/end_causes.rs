//! The words in which batch systems say why they have ended a job.

use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use super::pbs_nodes::attribute;
use super::{CommandLine, htcondor};
use crate::{BatchSystem, Definition, Job};

impl BatchSystem {
    /// Returns the reason that a batch system has written to the output of a job.
    pub fn output_end_cause(output: &str) -> Option<JobEndCause> {
        find(output, IN_OUTPUTS)
    }

    /// Returns the command that prints the accounting record of a job that no longer runs.
    pub fn accounting(&self, definition: &Definition, job: &Job) -> Option<CommandLine> {
        let id = job.id.as_deref()?;
        match self {
            // The list has had its last state.
            BatchSystem::Slurm if job.reason.starts_with("completed") => None,
            BatchSystem::Slurm => {
                let mut line = CommandLine::new(["sacct", "--noheader", "--parsable2"]);
                // A job that was requeued has a record for each run.
                let more = [
                    "--allocations",
                    "--duplicates",
                    "--format=State",
                    "--jobs",
                    id,
                ];
                line.words.extend(more.map(str::to_owned));
                (line.words).extend(job.cluster.iter().map(|name| format!("--clusters={name}")));
                Some(line)
            }
            BatchSystem::Pbs => Some(CommandLine::new(["qstat", "-x", "-f", id])),
            BatchSystem::GridEngine => Some(CommandLine::new(["qacct", "-j", id])),
            BatchSystem::HtCondor if job.live.is_listed => None,
            BatchSystem::HtCondor => Some(htcondor::history(definition, id)),
            BatchSystem::Ec2(_)
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns the reason in what the command of [`BatchSystem::accounting`] has printed.
    pub fn accounted_end_cause(&self, printed: &str) -> Option<JobEndCause> {
        match self {
            BatchSystem::Slurm => {
                let is_over = |line: &&str| !["PENDING", "RUNNING", ""].contains(&line.trim());
                find(printed.lines().rfind(is_over)?, SLURM_STATES)
            }
            BatchSystem::Pbs => of_pbs(&printed.replace("\n\t", "")),
            // Numbers are used again, and the last record is the latest.
            BatchSystem::GridEngine => of_grid_engine(printed.rsplit("=====").next()?),
            BatchSystem::HtCondor => find(printed, HTCONDOR_REASONS),
            BatchSystem::Ec2(_)
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local
            | BatchSystem::Command { .. } => None,
        }
    }

    /// Returns the reason that the last list has given for a job which has lost its workers.
    pub(crate) fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        match self {
            // What follows the state is the reason for which the job has once waited.
            BatchSystem::Slurm => find(job.reason.split(':').next()?, SLURM_STATES),
            BatchSystem::HtCondor if job.has_connected && job.reason == "idle" => Some(Preempted),
            BatchSystem::HtCondor => find(&job.reason, HTCONDOR_REASONS),
            BatchSystem::Pbs => find(&job.reason, PBS_COMMENTS),
            BatchSystem::Command { .. } => find(&job.reason, IN_OUTPUTS),
            BatchSystem::GridEngine
            | BatchSystem::Ec2(_)
            | BatchSystem::Ssh { .. }
            | BatchSystem::Local => None,
        }
    }

    /// Whether a refusal says that the user has as many jobs, or as much in them, as is allowed.
    pub(crate) fn is_job_limit(refusal: &str) -> bool {
        let refusal = refusal.to_lowercase();
        // One job may exceed a limit "on resource ncpus" by itself.
        !refusal.contains("on resource") && JOB_LIMITS.iter().any(|words| refusal.contains(words))
    }
}

/// Reads `qstat -f`. The codes are `JOB_EXEC_*` of OpenPBS's `job.h`.
fn of_pbs(record: &str) -> Option<JobEndCause> {
    match attribute(record, "Exit_status") {
        Some("-28" | "-29") => Some(TimeLimit),
        Some("-26" | "-27") => Some(Memory),
        Some("-14" | "-20") => Some(NodeFailure),
        _ => find(attribute(record, "comment")?, PBS_COMMENTS),
    }
}

/// Reads a record of `qacct`. Code 37 stands for the limits of both time and memory.
fn of_grid_engine(record: &str) -> Option<JobEndCause> {
    let field = |name: &str| {
        let mut fields = record.lines().filter_map(|line| line.split_once(' '));
        Some(fields.find(|(known, _)| *known == name)?.1.trim())
    };
    let request = |name: &str| {
        let mut requests = field("category")?.split([' ', ',']);
        requests.find_map(|it| it.strip_prefix(name))
    };
    let amount = |text: &str| {
        let unit = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
        let number: f64 = text.strip_suffix(unit)?.parse().ok()?;
        let power = ["K", "M", "G", "T"]
            .iter()
            .position(|it| unit.to_uppercase().starts_with(it));
        Some(number * power.map_or(1.0, |power| f64::from(1 << 10).powf(power as f64 + 1.0)))
    };
    let is_near =
        |used: &str, limit: &str| Some(amount(field(used)?)? >= 0.9 * amount(request(limit)?)?);
    match field("failed")?.split([' ', ':']).next()? {
        "44" | "45" => Some(TimeLimit),
        "46" | "47" => Some(Memory),
        "37" if is_near("ru_wallclock", "h_rt=") == Some(true) => Some(TimeLimit),
        "37" if is_near("maxvmem", "h_vmem=") == Some(true) => Some(Memory),
        // The queue has the limit.
        "37" if request("h_rt=").is_some() => Some(Memory),
        "37" => Some(TimeLimit),
        _ => None,
    }
}

/// Returns the cause of the first phrase that a text has, in any case of letters.
fn find(text: &str, phrases: &[(&str, JobEndCause)]) -> Option<JobEndCause> {
    let text = text.to_lowercase();
    let found = phrases.iter().find(|(words, _)| text.contains(words));
    found.map(|(_, cause)| *cause)
}

/// Those of Slurm, PBS and LSF. Memory is last: Slurm also reports processes that were killed long
/// before the end.
const IN_OUTPUTS: &[(&str, JobEndCause)] = &[
    ("due to time limit", TimeLimit),
    ("due to preemption", Preempted),
    ("due to node failure", NodeFailure),
    ("job killed: walltime", TimeLimit),
    ("job killed: cput", TimeLimit),
    ("job killed: node", NodeFailure),
    ("term_runlimit", TimeLimit),
    ("term_cpulimit", TimeLimit),
    ("term_preempt", Preempted),
    ("term_memlimit", Memory),
    ("job killed: mem", Memory),
    ("job killed: vmem", Memory),
    ("cgroup mem limit exceeded", Memory),
    ("exceeded job memory limit", Memory),
    ("exceeded memory limit (", Memory),
    ("oom-kill event", Memory),
    ("oom_kill event", Memory),
];
const SLURM_STATES: &[(&str, JobEndCause)] = &[
    ("timeout", TimeLimit),
    ("deadline", TimeLimit),
    ("out_of_memory", Memory),
    ("preempted", Preempted),
    ("node_fail", NodeFailure),
];
const PBS_COMMENTS: &[(&str, JobEndCause)] = &[
    ("exceeded resource walltime", TimeLimit),
    ("exceeded resource cput", TimeLimit),
    ("exceeded resource mem", Memory),
    ("exceeded resource vmem", Memory),
    ("preempted", Preempted),
    ("node down", NodeFailure),
];
/// Sites word the reasons of their policies themselves. The default quotes the expression.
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
/// Slurm's "job submit limit" is not among them: it stands in every refusal by a policy.
const JOB_LIMITS: [&str; 12] = [
    "maxsubmit",
    "grpsubmit",
    "maxjobs",
    "per-user limit",
    "would exceed",
    "maximum number of jobs",
    "jobs are allowed",
    "job threshold reached",
    "vcpulimitexceeded",
    "instancelimitexceeded",
    "maxspotinstancecountexceeded",
    "insufficientinstancecapacity",
];
