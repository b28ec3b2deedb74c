//! Submits, lists and cancels a pool's jobs on Slurm.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::Span;
use muster_proto::text::quantity::parse_slurm_time;
use muster_proto::text::shell::quote;
use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use super::JobShape;
use super::SlurmSize;
use super::end_causes::find;
use super::handler::{ARRAY_REASON, DetectionHints, Handler, find_unique_job_id, is_number};
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, JobFiles, JobId, ListedJob, ListedState};

pub(super) struct Slurm;

impl Handler for Slurm {
    fn name(&self) -> &'static str {
        "slurm"
    }

    fn signs(&self) -> Option<DetectionHints> {
        Some(DetectionHints {
            program: "sbatch",
            variable: "SLURM_CONF",
            file: None,
            outage_texts: &["slurm_load_jobs", "Unable to contact", "timed out"],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        vec![submit(submission, &[])]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        Some(submit(submission, &["--test-only"]))
    }

    /// Every job that differs from the pool's default request gets its own trial.
    fn needs_trial(&self, _job: &Job, is_default_request: bool) -> bool {
        !is_default_request
    }

    fn job_id(&self, stdout: &str) -> Option<JobId> {
        find_unique_job_id(stdout, job_id)
    }

    /// Returns one command for each cluster that may have any of the pool's jobs.
    fn list(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        user: u32,
    ) -> Vec<ListCommand> {
        let configured = given_clusters(definition);
        let mut clusters: BTreeSet<Option<&str>> = configured.iter().copied().map(Some).collect();
        clusters.extend(jobs.values().filter_map(|job| job.cluster.as_deref()).map(Some));
        // `None` stands for the local cluster.
        if configured.is_empty()
            && (jobs.is_empty() || jobs.values().any(|job| job.cluster.is_none()))
        {
            clusters.insert(None);
        }
        let list_cluster = |cluster: Option<&str>| {
            // Without `--all`, jobs in hidden partitions are left out.
            let mut line = CommandLine::new(["squeue", "--all", "--noheader", "--states=all"]);
            line.words.extend([format!("--user={user}"), "--format=%A|%T|%j|%r|%C|%M".to_owned()]);
            line.words.extend(cluster.map(|name| format!("--clusters={name}")));
            ListCommand { line, host: None, cluster: cluster.map(str::to_owned) }
        };
        clusters.into_iter().map(list_cluster).collect()
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        let parse_job = |line: &str| {
            // The columns are id, state, name, reason, number of CPUs and run time.
            let mut parts = line.trim().split('|');
            let id = parts.next()?;
            let state = parts.next()?;
            let name = parts.next()?;
            let reason = parts.next()?;
            Some(ListedJob {
                granted: parts
                    .next()
                    .and_then(|cores| cores.parse().ok())
                    .zip(parts.next().and_then(parse_slurm_time).map(Span::secs)),
                name: name.to_owned(),
                id: id.to_owned(),
                cluster: None,
                state: parse_state(state, reason),
                reason: match reason {
                    "None" | "" => state.to_lowercase(),
                    reason => format!("{}: {reason}", state.to_lowercase()),
                },
            })
        };
        Ok(stdout.lines().filter_map(parse_job).collect())
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine> {
        jobs.iter().filter_map(|(_, job)| cancel(definition, job, at_once)).collect()
    }

    fn nodes(&self, definition: &Definition) -> Option<CommandLine> {
        let mut line = CommandLine::new(["sinfo", "--noheader", "--Node", "--format=%N"]);
        line.words
            .extend(given_clusters(definition).first().map(|name| format!("--clusters={name}")));
        Some(line)
    }

    /// Determines which resources the user's `sbatch` options already fix. `ranks` is the number of
    /// Slurm tasks (processes) on each node.
    fn job_shape(&self, definition: &Definition) -> JobShape {
        let size = SlurmSize::parse(&definition.options);
        let nodes = definition.workers_per_job();
        let ranks = size.tasks_on_node(nodes);
        let gpus = size.gpus_on_node(nodes);
        let cores = size.cpus_of_task(nodes).map(|cpus| cpus.saturating_mul(ranks.unwrap_or(1)));
        JobShape {
            fixes_cores: size.cpus_per_task.or(size.cpus_per_gpu).is_some()
                || definition.options.iter().any(|option| option == "--exclusive"),
            fixes_memory: size.mem_mib.or(size.mem_per_cpu_mib).or(size.mem_per_gpu_mib).is_some(),
            fixes_gpus: gpus.is_some(),
            fixes_time: definition.has_option(&["-t", "--time"]),
            cores: cores.or(ranks).max(size.mincpus),
            gpus,
            ranks,
        }
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[
            (&["-a", "--array"], ARRAY_REASON),
            (
                &["--wrap", "-W", "--wait", "--test-only", "-Q", "--quiet"],
                "the pool must submit its own script and read the job ID",
            ),
        ]
    }

    fn has_joined_options(&self) -> bool {
        true
    }

    fn name_options(&self) -> &'static [&'static str] {
        &["-J", "--job-name"]
    }

    fn script_start(&self, definition: &Definition, files: &JobFiles) -> String {
        let script = quote(&format!("{}/script", files.directory));
        // Slurm starts the script without arguments. The script then reruns itself on each node
        // with the argument `--node`.
        let launch = |nodes| {
            format!(
                "[ $# -gt 0 ] || exec /bin/sh -c {} srun {nodes} /bin/sh {script} --node\n",
                quote(SRUN_ON_EACH_NODE)
            )
        };
        definition.nodes.map(launch).unwrap_or_default()
    }

    fn node_variable(&self) -> Option<&'static str> {
        Some("SLURM_NODEID")
    }

    fn reports_grant(&self) -> bool {
        true
    }

    fn accounting(&self, _definition: &Definition, job: &Job) -> Option<CommandLine> {
        // Skip a completed job, because the listing has already shown its final state.
        let id = job.id.as_deref().filter(|_| !job.reason.starts_with("completed"))?;
        // Pass `--duplicates`, because a requeued job has one record for each run.
        let mut line = CommandLine::new(
            "sacct --noheader --parsable2 --allocations --duplicates --format=State --jobs"
                .split(' ')
                .chain([id]),
        );
        line.words.extend(job.cluster.iter().map(|name| format!("--clusters={name}")));
        Some(line)
    }

    fn accounted_end_cause(&self, stdout: &str) -> Option<JobEndCause> {
        let is_final_state = |line: &&str| !["PENDING", "RUNNING", ""].contains(&line.trim());
        find(stdout.lines().rfind(is_final_state)?, SLURM_STATES)
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        // Ignore the text after the state, which may be an old pending reason.
        find(job.reason.split(':').next()?, SLURM_STATES)
    }
}

fn submit(submission: &JobSubmission<'_>, extra_args: &[&str]) -> CommandLine {
    let definition = submission.definition;
    let mut args = vec![
        "sbatch".to_owned(),
        "--parsable".to_owned(),
        format!("--output={}", submission.path("output")),
        format!("--chdir={}", submission.files.directory),
        "--open-mode=append".to_owned(),
    ];
    args.extend(size_options(submission));
    args.extend(submission.time_limit_minutes().map(|time| format!("--time={time}")));
    if !submission.excluded.is_empty() && !definition.has_option(&["--exclude", "-x"]) {
        args.push(format!("--exclude={}", submission.excluded.join(",")));
    }
    args.extend(definition.options.iter().cloned());
    // This follows the user's options, which may include `--nodes=1`.
    args.extend(
        submission.job.request().layout().map(|layout| format!("--nodes={}", layout.nodes)),
    );
    // Add this after the user's options, because the last `--job-name` wins and the pool needs the
    // name to find a job whose id it missed.
    args.push(format!("--job-name={}", submission.files.name));
    args.extend(extra_args.iter().map(|arg| (*arg).to_owned()));
    args.push(submission.path("script"));
    CommandLine::new(args)
}

/// Returns options for the resources that the user's options do not specify.
fn size_options(submission: &JobSubmission<'_>) -> Vec<String> {
    let definition = submission.definition;
    let requested = &submission.job.shape;
    let layout = submission.job.request().layout();
    let size = SlurmSize::parse(&definition.options);
    let user_shape = layout
        .map_or_else(|| Slurm.job_shape(definition), |layout| definition.job_shape_for(layout));
    let has_ranks = user_shape.ranks.or(size.ntasks_per_gpu).is_some();
    let mut args = Vec::new();
    if layout.is_none() {
        // Always give a node count, because Slurm could otherwise spread the cores over nodes that
        // have no worker.
        args.push(format!("--nodes={}", definition.workers_per_job()));
    }
    if !has_ranks {
        args.push(match (layout, definition.nodes) {
            (Some(layout), _) => {
                format!(
                    "--ntasks-per-node={}",
                    layout.cores.div_ceil(size.cpus_per_task.unwrap_or(1))
                )
            }
            (None, Some(_)) => "--ntasks-per-node=1".to_owned(),
            (None, None) => "--ntasks=1".to_owned(),
        });
    }
    // Keep a job with a worker on each node running when one node fails.
    args.extend(definition.nodes.map(|_| "--no-kill".to_owned()));
    if definition.has_whole_nodes() {
        args.push("--exclusive".to_owned());
    } else if requested.cores_milli > 0
        && size.cpus_per_task.or(size.cpus_per_gpu).is_none()
        && (has_ranks || layout.is_none())
    {
        let cpus = submission.cores().div_ceil(user_shape.ranks.unwrap_or(1));
        args.push(format!("--cpus-per-task={cpus}"));
    }
    if !definition.no_memory && !user_shape.fixes_memory {
        // Zero requests all the memory of a node.
        let memory = submission.memory_mib().or(definition.has_whole_nodes().then_some(0));
        args.extend(memory.map(|memory| format!("--mem={memory}M")));
    }
    if requested.gpus > 0 && !user_shape.fixes_gpus {
        // Avoid `--gres` if the user passes it too, because the user's value would replace the
        // pool's.
        let option = if size.gres.is_empty() { "--gres=gpu:" } else { "--gpus-per-node=" };
        args.push(format!("{option}{}", requested.gpus));
    }
    args
}

/// Parses `NUMBER` or `NUMBER;CLUSTER`. Also accepts "Submitted batch job NUMBER", in case a site's
/// wrapper drops `--parsable`.
fn job_id(line: &str) -> Option<JobId> {
    let rest = line.strip_prefix("Submitted batch job ").unwrap_or(line);
    let parts = rest.split_once(';').or_else(|| rest.split_once(" on cluster "));
    let (number, cluster) = parts.map_or((rest, None), |(number, cluster)| (number, Some(cluster)));
    (is_number(number) && cluster.is_none_or(muster_proto::peer::is_name))
        .then(|| JobId { number: number.to_owned(), cluster: cluster.map(str::to_owned) })
}

/// Returns the clusters selected by the user's options or environment. An empty list means the
/// local cluster.
pub(super) fn given_clusters(definition: &Definition) -> Vec<&str> {
    let variable = |name: &str| definition.environment.get(name).map(String::as_str);
    let configured = definition.option_values(&["-M", "--clusters", "--cluster"]).last();
    let configured =
        configured.or_else(|| variable("SBATCH_CLUSTERS")).or_else(|| variable("SLURM_CLUSTERS"));
    configured.unwrap_or_default().split(',').filter(|name| !name.is_empty()).collect()
}

fn parse_state(state: &str, reason: &str) -> ListedState {
    let is_one_of = |states: &[&str]| states.iter().any(|known| state.starts_with(known));
    if is_one_of(&ENDED_STATES) {
        ListedState::Ended
    } else if !is_one_of(&WAITING_STATES) {
        ListedState::Running
    } else if NEVER_START_REASONS.contains(&reason) {
        ListedState::Stuck
    } else {
        ListedState::Waiting
    }
}

/// Returns the command that sends `SIGTERM` to a job's workers. With `at_once`, or if no worker has
/// connected, the command cancels the whole job instead. It selects the job by name as well as by
/// id, in case another job has reused the id.
fn cancel(definition: &Definition, job: &Job, at_once: bool) -> Option<CommandLine> {
    let mut line = CommandLine::new(["scancel"]);
    line.words.extend(job.cluster.iter().map(|name| format!("--clusters={name}")));
    line.words.extend(job.listed_name.iter().map(|name| format!("--name={name}")));
    if !at_once && job.connected_ms.is_some() {
        // The signal must reach the workers. In a single-node job, the worker runs in the batch
        // script, which `--batch` selects. In a multi-node job, the workers run under `srun`, which
        // `scancel` signals by default.
        line.words.extend((!definition.launches_workers(job)).then(|| "--batch".to_owned()));
        line.words.push("--signal=TERM".to_owned());
    }
    line.words.push(job.id.clone()?);
    Some(line)
}

const ENDED_STATES: [&str; 10] = [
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
const WAITING_STATES: [&str; 5] =
    ["PENDING", "REQUEUE", "RESV_DEL_HOLD", "EXPEDITING", "SPECIAL_EXIT"];
/// Pending reasons which mean that a job exceeds a per-job limit and will never start.
const NEVER_START_REASONS: [&str; 4] = [
    "PartitionTimeLimit",
    "PartitionNodeLimit",
    "QOSMaxWallDurationPerJobLimit",
    "AssocMaxWallDurationPerJobLimit",
];

const SLURM_STATES: &[(&str, JobEndCause)] = &[
    ("timeout", TimeLimit),
    ("deadline", TimeLimit),
    ("out_of_memory", Memory),
    ("preempted", Preempted),
    ("node_fail", NodeFailure),
];

/// The script that runs a command on every node of a job, for pools with `--nodes` and for
/// `--all-nodes`. Usage: `sh -c SCRIPT SRUN NODES COMMAND...`.
pub const SRUN_ON_EACH_NODE: &str = include_str!("srun_on_each_node.sh");
