//! Recognises the messages in which batch systems report why they ended or rejected a job.

use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use crate::BatchSystem;

impl BatchSystem {
    /// Returns the termination cause that the batch system wrote to a job's output, if any.
    pub fn output_end_cause(output: &str) -> Option<JobEndCause> {
        find(output, OUTPUT_PHRASES)
    }

    /// Returns whether a rejection means that the user has reached a limit on the number of jobs or
    /// on their total resources.
    pub fn is_job_limit(refusal: &str) -> bool {
        let refusal = refusal.to_lowercase();
        // Exclude limits such as "on resource ncpus", which a single job may exceed by itself.
        !refusal.contains("on resource")
            && JOB_LIMIT_PHRASES.iter().any(|phrase| refusal.contains(phrase))
    }
}

/// Returns the cause of the first phrase that occurs in `text`, ignoring case.
pub(super) fn find(text: &str, phrases: &[(&str, JobEndCause)]) -> Option<JobEndCause> {
    let text = text.to_lowercase();
    let found = phrases.iter().find(|(phrase, _)| text.contains(phrase));
    found.map(|(_, cause)| *cause)
}

/// Messages that Slurm, PBS and LSF write to a job's output, in order of priority. Memory comes
/// last, because Slurm also reports processes that ran out of memory long before the job ended.
pub(super) const OUTPUT_PHRASES: &[(&str, JobEndCause)] = &[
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
/// Phrases that indicate a job limit. Slurm's "job submit limit" is left out, because it appears in
/// every policy rejection.
const JOB_LIMIT_PHRASES: [&str; 12] = [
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
