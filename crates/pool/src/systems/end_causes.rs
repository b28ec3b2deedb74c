//! Recognises the messages in which batch systems report why a job ended.

use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use crate::BatchSystem;

impl BatchSystem {
    /// Returns the reason that a batch system has written to the output of a job.
    pub fn output_end_cause(output: &str) -> Option<JobEndCause> {
        find(output, IN_OUTPUTS)
    }

    /// Whether a rejection says that the user has reached a limit on jobs or on their total
    /// resources.
    pub(crate) fn is_job_limit(refusal: &str) -> bool {
        let refusal = refusal.to_lowercase();
        // One job may exceed a limit "on resource ncpus" by itself.
        !refusal.contains("on resource") && JOB_LIMITS.iter().any(|words| refusal.contains(words))
    }
}

/// Returns the cause of the first phrase that occurs in `text`, ignoring case.
pub(super) fn find(text: &str, phrases: &[(&str, JobEndCause)]) -> Option<JobEndCause> {
    let text = text.to_lowercase();
    let found = phrases.iter().find(|(words, _)| text.contains(words));
    found.map(|(_, cause)| *cause)
}

/// The messages of Slurm, PBS and LSF in a job's output. Memory is last, because Slurm also reports
/// processes that were killed long before the end.
pub(super) const IN_OUTPUTS: &[(&str, JobEndCause)] = &[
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
/// Slurm's "job submit limit" is omitted, because it appears in every rejection by a policy.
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
