//! Slurm.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::text::shell::quote;

use super::{CommandLine, JobSubmission, ListCommand, is_number};
use crate::{Definition, Job, JobFiles, JobId, ListedJob, ListedState};

pub(super) fn submit(submission: &JobSubmission<'_>, more: &[&str]) -> CommandLine {
    let definition = submission.definition;
    let mut words = vec![
        "sbatch".to_owned(),
        "--parsable".to_owned(),
        format!("--output={}", submission.path("output")),
        format!("--chdir={}", submission.files.directory),
        "--open-mode=append".to_owned(),
    ];
    words.extend(size_options(submission));
    words.extend(submission.minutes().map(|time| format!("--time={time}")));
    if !submission.excluded.is_empty() && !definition.has_option(&["--exclude", "-x"]) {
        words.push(format!("--exclude={}", submission.excluded.join(",")));
    }
    words.extend(definition.options.iter().cloned());
    // The last name counts. The pool finds a job by it when it has not learned the number.
    words.push(format!("--job-name={}", submission.files.name));
    words.extend(more.iter().map(|word| (*word).to_owned()));
    words.push(submission.path("script"));
    CommandLine::new(words)
}

fn size_options(submission: &JobSubmission<'_>) -> Vec<String> {
    let (definition, shape) = (submission.definition, &submission.job.shape);
    let mut words = match definition.nodes {
        // The job goes on when a node fails.
        Some(nodes) => vec![
            format!("--nodes={nodes}"),
            "--ntasks-per-node=1".to_owned(),
            "--no-kill".to_owned(),
        ],
        // The worker could not use the cores of these tasks on other nodes.
        None if definition.has_option(&["-n", "--ntasks"]) => vec!["--nodes=1".to_owned()],
        None => vec!["--ntasks=1".to_owned()],
    };
    if shape.cores_milli > 0 {
        words.push(format!("--cpus-per-task={}", submission.cores()));
    } else if definition.has_whole_nodes() {
        words.push("--exclusive".to_owned());
    }
    if !definition.no_memory && !definition.has_option(&["--mem", "--mem-per-cpu", "--mem-per-gpu"])
    {
        // Zero is all memory of a node.
        let memory = submission
            .memory_mib()
            .or(definition.has_whole_nodes().then_some(0));
        words.extend(memory.map(|memory| format!("--mem={memory}M")));
    }
    if shape.gpus > 0 && !definition.fixed_limits().gpus {
        let others = definition.option_values(&["--gres"]).last();
        // A later `--gres` would replace this one.
        words.push(others.map_or(format!("--gres=gpu:{}", shape.gpus), |_| {
            format!("--gpus-per-node={}", shape.gpus)
        }));
    }
    words
}

/// Returns the lines that run the script on each node. The step lasts until its last worker has left.
pub(super) fn script_start(definition: &Definition, job: &Job, files: &JobFiles) -> String {
    let Some(nodes) = definition.nodes else {
        return String::new();
    };
    let cores = match job.shape.cores_milli / 1_000 {
        0 => String::new(),
        cores => format!(" --cpus-per-task={cores}"),
    };
    format!(
        "[ $# -gt 0 ] || exec srun --nodes={nodes} --ntasks={nodes} --ntasks-per-node=1{cores} --cpu-bind=none --overlap \\\n  \
         --no-kill --kill-on-bad-exit=0 --wait=0 --export=ALL /bin/sh {} --node\n",
        quote(&format!("{}/script", files.directory))
    )
}

/// Reads `NUMBER` or `NUMBER;CLUSTER`, or the sentence of a wrapper that drops `--parsable`.
pub(super) fn job_id(line: &str) -> Option<JobId> {
    let rest = line.strip_prefix("Submitted batch job ").unwrap_or(line);
    let parts = rest
        .split_once(';')
        .or_else(|| rest.split_once(" on cluster "));
    let (number, cluster) = parts.map_or((rest, None), |(number, cluster)| (number, Some(cluster)));
    (is_number(number) && cluster.is_none_or(muster_proto::peer::is_name)).then(|| JobId {
        number: number.to_owned(),
        cluster: cluster.map(str::to_owned),
    })
}

/// Returns the clusters to which the options or the variables send jobs; none for the local one.
pub(super) fn given_clusters(definition: &Definition) -> Vec<&str> {
    let variable = |name: &str| definition.environment.get(name).map(String::as_str);
    let given = definition
        .option_values(&["-M", "--clusters", "--cluster"])
        .last();
    let given = given
        .or_else(|| variable("SBATCH_CLUSTERS"))
        .or_else(|| variable("SLURM_CLUSTERS"));
    given
        .unwrap_or_default()
        .split(',')
        .filter(|name| !name.is_empty())
        .collect()
}

pub(super) fn nodes(definition: &Definition) -> CommandLine {
    let mut line = CommandLine::new(["sinfo", "--noheader", "--Node", "--format=%N"]);
    line.words.extend(
        given_clusters(definition)
            .first()
            .map(|name| format!("--clusters={name}")),
    );
    line
}

/// Returns a command for each cluster that has, or may have got, a job of the pool.
pub(super) fn list(
    definition: &Definition,
    jobs: &BTreeMap<u64, Job>,
    user: u32,
) -> Vec<ListCommand> {
    let given = given_clusters(definition);
    let mut clusters: BTreeSet<Option<&str>> = given.iter().copied().map(Some).collect();
    clusters.extend(
        jobs.values()
            .filter_map(|job| job.cluster.as_deref())
            .map(Some),
    );
    if given.is_empty() && (jobs.is_empty() || jobs.values().any(|job| job.cluster.is_none())) {
        clusters.insert(None);
    }
    let ask = |cluster: Option<&str>| {
        // Without `--all`, jobs in hidden partitions are left out.
        let mut line = CommandLine::new(["squeue", "--all", "--noheader", "--states=all"]);
        line.words
            .extend([format!("--user={user}"), "--format=%A|%T|%j|%r".to_owned()]);
        line.words
            .extend(cluster.map(|name| format!("--clusters={name}")));
        ListCommand {
            line,
            host: None,
            cluster: cluster.map(str::to_owned),
        }
    };
    clusters.into_iter().map(ask).collect()
}

pub(super) fn listed(printed: &str) -> Vec<ListedJob> {
    let job = |line: &str| {
        let mut parts = line.trim().splitn(4, '|');
        let (id, state) = (parts.next()?, parts.next()?);
        let (name, reason) = (parts.next()?, parts.next()?);
        Some(ListedJob {
            name: name.to_owned(),
            id: id.to_owned(),
            cluster: None,
            state: state_of(state, reason),
            reason: match reason {
                "None" | "" => state.to_lowercase(),
                reason => format!("{}: {reason}", state.to_lowercase()),
            },
        })
    };
    printed.lines().filter_map(job).collect()
}

fn state_of(state: &str, reason: &str) -> ListedState {
    let is_one_of = |states: &[&str]| states.iter().any(|known| state.starts_with(known));
    if is_one_of(&ENDED) {
        ListedState::Ended
    } else if !is_one_of(&WAITING) {
        ListedState::Running
    } else if BEYOND_LIMITS.contains(&reason) {
        ListedState::Stuck
    } else {
        ListedState::Waiting
    }
}

/// Signals the workers of a running job, or cancels the whole job. Slurm checks that its name is
/// still the one that was listed.
pub(super) fn cancel(definition: &Definition, job: &Job, at_once: bool) -> Option<CommandLine> {
    let mut line = CommandLine::new(["scancel"]);
    line.words
        .extend(job.cluster.iter().map(|name| format!("--clusters={name}")));
    line.words
        .extend(job.listed_name.iter().map(|name| format!("--name={name}")));
    if !at_once && job.connected_ms.is_some() {
        // On several nodes the workers are a step.
        line.words
            .extend(definition.nodes.is_none().then(|| "--batch".to_owned()));
        line.words.push("--signal=TERM".to_owned());
    }
    line.words.push(job.id.clone()?);
    Some(line)
}

const ENDED: [&str; 10] = [
    "COMPLETED",
    "CANCELLED",
    "FAILED",
    "TIMEOUT",
    "PREEMPTED",
    "NODE_FAIL",
    "OUT_OF_MEMORY",
    "BOOT_FAIL",
    "DEADLINE",
    "REVOKED",
];
const WAITING: [&str; 5] = [
    "PENDING",
    "REQUEUE",
    "RESV_DEL_HOLD",
    "EXPEDITING",
    "SPECIAL_EXIT",
];
/// The reasons of jobs that ask for more than one job may ever have.
const BEYOND_LIMITS: [&str; 4] = [
    "PartitionTimeLimit",
    "PartitionNodeLimit",
    "QOSMaxWallDurationPerJobLimit",
    "AssocMaxWallDurationPerJobLimit",
];
