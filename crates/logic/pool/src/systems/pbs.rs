//! Submits, lists and cancels a pool's jobs on OpenPBS and PBS Professional. See qsub(1B),
//! qstat(1B), qselect(1B) and pbsdsh(1B).

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;
use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use super::JobShape;
use super::end_causes::find;
use super::handler::{
    ARRAY_REASON, DetectionHints, Handler, SET_BY_POOL_REASON, find_unique_job_id, is_number,
    job_ids,
};
use super::pbs_record::attribute;
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, JobFiles, JobId, ListedJob, ListedState};

pub(super) struct Pbs;

impl Handler for Pbs {
    fn name(&self) -> &'static str {
        "pbs"
    }

    fn aliases(&self) -> &'static [&'static str] {
        &["openpbs", "pbspro"]
    }

    fn signs(&self) -> Option<DetectionHints> {
        Some(DetectionHints {
            program: "qsub",
            variable: "PBS_CONF_FILE",
            file: Some("/etc/pbs.conf"),
            outage_texts: &["cannot connect to server"],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        vec![submit(submission, &[])]
    }

    /// Submits a held job (`-h`) without mail (`-m n`), because PBS has no dry run but validates a
    /// held job like any other.
    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        Some(submit(submission, &["-h", "-m", "n"]))
    }

    fn trial_leaves_job(&self) -> bool {
        true
    }

    /// Treats the error that the user has too many jobs as success, because that error does not
    /// mean that the options are invalid.
    fn is_trial_success(&self, message: &str) -> bool {
        crate::BatchSystem::is_job_limit(message)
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
        vec![list(definition).into()]
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        // Join wrapped lines: a long value continues on the next line after a tab.
        let stdout = format!("\n{}", stdout.replace("\n\t", ""));
        let parse_job = |text: &str| {
            let attribute = |name: &str| attribute(text, name);
            let state_code = attribute("job_state")?;
            let comment = attribute("comment").unwrap_or_default();
            let (state, label) = match state_code {
                "Q" if comment.starts_with("Can Never Run") => (ListedState::Stuck, "queued"),
                "Q" | "W" | "T" | "M" => (ListedState::Waiting, "queued"),
                "S" | "U" => (ListedState::Running, "suspended"),
                "H" => (ListedState::Waiting, "held"),
                "F" | "X" | "C" => (ListedState::Ended, "finished"),
                _ => (ListedState::Running, "runs"),
            };
            Some(ListedJob {
                granted: None,
                name: attribute("Job_Name")?.to_owned(),
                id: text.lines().next()?.trim().to_owned(),
                cluster: None,
                state,
                reason: if comment.is_empty() || state == ListedState::Running {
                    label.to_owned()
                } else {
                    format!("{label}: {comment}")
                },
            })
        };
        Ok(stdout.split("\nJob Id:").skip(1).filter_map(parse_job).collect())
    }

    /// Stops a busy single-node job with SIGURG, which only the worker handles. `qdel` would send
    /// SIGTERM to all processes, including helpers such as `tee` that a task needs while it saves
    /// its work.
    ///
    /// All other jobs get `qdel`. For multi-node jobs there is no choice, because `qsig` reaches
    /// only the first node.
    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine> {
        let (busy, others): (Vec<_>, Vec<_>) = jobs.iter().cloned().partition(|(_, job)| {
            !at_once
                && !definition.launches_workers(job)
                && job.connected_ms.is_some()
                && job.live.idle_since_ms.is_none()
        });
        let signal = ["sh", "-c", r#"qsig -s SIGURG "$@" || exec qdel "$@""#, "qsig"];
        let groups = [(&signal[..], busy), (&["qdel"], others)].into_iter();
        groups
            .filter(|(_, jobs)| !jobs.is_empty())
            .map(|(args, jobs)| {
                CommandLine::new(args.iter().map(|arg| (*arg).to_owned()).chain(job_ids(&jobs)))
            })
            .collect()
    }

    /// Determines which resources the user's `qsub` options already specify.
    fn job_shape(&self, definition: &Definition) -> JobShape {
        let chunks = definition.requested_chunks();
        let is_fixed = |name| chunks.is_some() || definition.pbs_resource(name).is_some();
        let per_node = |name| {
            Some(definition.pbs_resource(name)?.parse::<u32>().ok()? / definition.workers_per_job())
        };
        JobShape {
            fixes_cores: is_fixed("ncpus="),
            fixes_memory: is_fixed("mem="),
            fixes_gpus: is_fixed("ngpus="),
            fixes_time: definition.lists_resource(&["walltime"]),
            cores: chunks.map_or_else(|| per_node("ncpus="), |chunks| chunks.cores),
            gpus: chunks.map_or_else(|| per_node("ngpus="), |chunks| chunks.gpus),
            ranks: None,
        }
    }

    fn reports_grant(&self) -> bool {
        true
    }

    fn exported_names<'a>(&self, definition: &'a Definition) -> Option<Vec<&'a str>> {
        Some(definition.qsub_variables())
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[(&["-J"], ARRAY_REASON), (&["-I", "-z"], SET_BY_POOL_REASON)]
    }

    fn has_joined_options(&self) -> bool {
        true
    }

    fn hides_time_limit(&self) -> bool {
        true
    }

    /// Returns the first lines of the script. They redirect the output to the job's directory,
    /// because PBS itself delivers output only after the job has ended.
    fn script_start(&self, definition: &Definition, files: &JobFiles) -> String {
        let directory = quote(&files.directory);
        let mut lines = format!("cd {directory} && exec >> output 2>&1 || exit 1\n");
        if definition.nodes.is_some() {
            lines += include_str!("pbsdsh_on_each_node.sh");
        }
        if definition.has_whole_nodes() {
            // Unset `NCPUS`, so that a worker that cannot query PBS uses the whole node instead of
            // just the requested cores.
            lines += "unset NCPUS\n";
        }
        lines
    }

    /// In a multi-node job, removes the marker file that tells `pbsdsh_on_each_node.sh` that this
    /// node's worker still runs.
    fn script_end(&self, definition: &Definition, files: &JobFiles) -> Option<String> {
        definition
            .nodes
            .map(|_| format!("rm -f {}/node.\"$PBS_NODENUM\"/running", quote(&files.directory)))
    }

    fn node_variable(&self) -> Option<&'static str> {
        Some("PBS_NODENUM")
    }

    fn accounting(&self, _definition: &Definition, job: &Job) -> Option<CommandLine> {
        Some(CommandLine::new(["qstat", "-x", "-f", job.id.as_deref()?]))
    }

    fn accounted_end_cause(&self, stdout: &str) -> Option<JobEndCause> {
        end_cause(&stdout.replace("\n\t", ""))
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        find(&job.reason, PBS_COMMENTS)
    }
}

fn submit(submission: &JobSubmission<'_>, extra_args: &[&str]) -> CommandLine {
    // `-r n` keeps PBS from rerunning the job, and `-j oe` merges stderr into stdout.
    let output = submission.path("pbs-output");
    let mut line =
        CommandLine::new(["qsub", "-S", "/bin/sh", "-r", "n", "-j", "oe", "-o", &output]);
    let time = submission
        .time_limit_seconds()
        .map(|s| format!("walltime={:02}:{:02}:{:02}", s / 3_600, s / 60 % 60, s % 60));
    for resource in size_resources(submission).into_iter().chain(time) {
        line.words.extend(["-l".to_owned(), resource]);
    }
    line.words.extend(submission.definition.options.iter().cloned());
    line.words.extend(extra_args.iter().map(|arg| (*arg).to_owned()));
    // The last `-N` wins, so this overrides any job name in the user's options.
    line.words.extend(["-N".to_owned(), submission.files.name.clone(), submission.path("script")]);
    line
}

/// Returns `-l` values for the resources that the user's options do not specify.
fn size_resources(submission: &JobSubmission<'_>) -> Vec<String> {
    let definition = submission.definition;
    let requested = &submission.job.shape;
    // State the node size explicitly, because a chunk without a size may get one core and 256 MB,
    // even on an exclusive node.
    let node = definition.node_size.unwrap_or_default();
    let node_memory = if definition.no_memory { 0 } else { node.memory_bytes >> 20 };
    // The name, amount per node and unit of each resource.
    let amounts = [
        ("ncpus=", u64::from(requested.cores_milli.max(node.cores_milli) / 1_000), ""),
        ("mem=", submission.memory_mib().unwrap_or(node_memory), "mb"),
        ("ngpus=", requested.gpus.into(), ""),
    ];
    let is_given = |name: &str| definition.pbs_resource(name).is_some();
    let unspecified =
        amounts.into_iter().filter(|(name, amount, _)| *amount > 0 && !is_given(name));
    let request = submission.job.request();
    let nodes = u64::from(definition.nodes_of(&request));
    let mut resources = Vec::new();
    if definition.requested_chunks().is_none() {
        // PBS refuses `select` if the user's options request a resource such as `mem=` for the
        // whole job. Request the other resources as totals for the whole job too.
        if CHUNK_RESOURCES.split(' ').any(is_given) {
            return unspecified
                .map(|(name, amount, unit)| format!("{name}{}{unit}", amount * nodes))
                .collect();
        }
        let chunk = unspecified.map(|(name, amount, unit)| format!(":{name}{amount}{unit}"));
        let ranks = request.layout().map(|layout| format!(":mpiprocs={}", layout.cores));
        resources.push(format!("select={nodes}{}", String::from_iter(chunk.chain(ranks))));
    }
    if (definition.nodes.is_some() || nodes > 1) && !is_given("place=") && !is_given("nodes=") {
        let sharing = if definition.has_whole_nodes() { ":excl" } else { "" };
        resources.push(format!("place=scatter{sharing}"));
    }
    resources
}

/// If one of these resources is requested for the whole job, PBS refuses `select` and `place`.
pub(super) const CHUNK_RESOURCES: &str = "ncpus= mem= ngpus= vmem= host= vnode= arch=";

/// Parses a job id of the form `NUMBER.SERVER`.
fn job_id(line: &str) -> Option<JobId> {
    let number = line.split('.').next()?;
    (is_number(number) && !line.contains(char::is_whitespace)).then(|| line.to_owned().into())
}

/// Returns the command that lists the user's jobs. Only `qstat -f` prints full names, but it cannot
/// filter by user, so `qselect` picks the jobs. Exit statuses 35 and 153 are ignored: they mean
/// that a job ended between the two commands, and the other jobs are still printed.
fn list(definition: &Definition) -> CommandLine {
    let server = definition.option_values(&["-q"]).last().and_then(|queue| queue.split_once('@'));
    let server = server.map(|(_, server)| format!("@{server}"));
    let script = r#"command -v qselect > /dev/null || exec qstat -f "$@"
jobs=$(qselect -u "$(id -un)" ${1:+-q "$1"}) || exit
set -f
[ -z "$jobs" ] || qstat -f $jobs
status=$?
case $status in 35 | 153) ;; *) exit $status ;; esac"#;
    let mut line = CommandLine::new(["sh", "-c", script, "qstat"]);
    line.words.extend(server);
    line
}

/// Determines why a job ended from its `qstat -f` record. The exit statuses are the `JOB_EXEC_*`
/// constants in OpenPBS's `job.h`.
fn end_cause(record: &str) -> Option<JobEndCause> {
    match attribute(record, "Exit_status") {
        Some("-28" | "-29") => Some(TimeLimit),
        Some("-26" | "-27") => Some(Memory),
        Some("-14" | "-20") => Some(NodeFailure),
        _ => find(attribute(record, "comment")?, PBS_COMMENTS),
    }
}

const PBS_COMMENTS: &[(&str, JobEndCause)] = &[
    ("exceeded resource walltime", TimeLimit),
    ("exceeded resource cput", TimeLimit),
    ("exceeded resource mem", Memory),
    ("exceeded resource vmem", Memory),
    ("preempted", Preempted),
    ("node down", NodeFailure),
];
