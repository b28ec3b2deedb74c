//! OpenPBS and PBS Professional, as documented in qsub(1B), qstat(1B), qselect(1B) and pbsdsh(1B).

use std::collections::BTreeMap;

use muster_proto::text::shell::quote;
use muster_proto::wire::JobEndCause::{self, Memory, NodeFailure, Preempted, TimeLimit};

use super::end_causes::find;
use super::handler::{ARRAY, FixedLimits, Handler, OWN, Signs, ids_of, is_number, only_job_id};
use super::pbs_nodes::attribute;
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

    fn signs(&self) -> Option<Signs> {
        Some(Signs {
            program: "qsub",
            variable: "PBS_CONF_FILE",
            file: Some("/etc/pbs.conf"),
            outage_texts: &["cannot connect to server"],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>, _version: &str) -> Vec<CommandLine> {
        let definition = submission.definition;
        let mut line = CommandLine::new([
            "qsub",
            "-S",
            "/bin/sh",
            "-r",
            "n",
            "-j",
            "oe",
            "-o",
            &submission.path("pbs-output"),
        ]);
        let select = (definition.given_chunks().is_none()).then(|| select(submission));
        let sharing = if definition.has_whole_nodes() {
            ":excl"
        } else {
            ""
        };
        let place = definition
            .nodes
            .filter(|_| definition.pbs_resource("place=").is_none())
            .map(|_| format!("place=scatter{sharing}"));
        let time = submission
            .seconds()
            .map(|s| format!("walltime={:02}:{:02}:{:02}", s / 3_600, s / 60 % 60, s % 60));
        for resource in select.into_iter().chain(place).chain(time) {
            line.words.extend(["-l".to_owned(), resource]);
        }
        line.words.extend(definition.options.iter().cloned());
        // The last name counts.
        line.words.extend([
            "-N".to_owned(),
            submission.files.name.clone(),
            submission.path("script"),
        ]);
        vec![line]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        // It has no dry run. The list shows that its server answers.
        Some(list(submission.definition))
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
        vec![list(definition).into()]
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        printed: &str,
    ) -> Result<Vec<ListedJob>, String> {
        // A long value goes on in the next line, after a tab.
        let printed = format!("\n{}", printed.replace("\n\t", ""));
        let job = |text: &str| {
            let attribute = |name: &str| attribute(text, name);
            let (state, comment) = (
                attribute("job_state")?,
                attribute("comment").unwrap_or_default(),
            );
            let (state, word) = match state {
                "Q" if comment.starts_with("Can Never Run") => (ListedState::Stuck, "queued"),
                "Q" | "W" | "T" | "M" => (ListedState::Waiting, "queued"),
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
                    word.to_owned()
                } else {
                    format!("{word}: {comment}")
                },
            })
        };
        Ok(printed.split("\nJob Id:").skip(1).filter_map(job).collect())
    }

    fn cancel(
        &self,
        _definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        vec![CommandLine::new(
            ["qdel".to_owned()].into_iter().chain(ids_of(jobs)),
        )]
    }

    fn fixed_limits(&self, definition: &Definition) -> FixedLimits {
        let selects = definition.lists_resource(&["select=", "nodes="]);
        FixedLimits {
            cores: selects,
            memory: selects,
            gpus: selects,
            time: definition.lists_resource(&["walltime"]),
        }
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[(&["-J"], ARRAY), (&["-I", "-z"], OWN)]
    }

    fn has_joined_options(&self) -> bool {
        true
    }

    fn hides_time_limit(&self) -> bool {
        true
    }

    /// Returns the first lines of the script. PBS delivers the output only when the job has ended, so
    /// the script writes it to the job's directory.
    fn script_start(&self, definition: &Definition, files: &JobFiles) -> String {
        let directory = quote(&files.directory);
        let mut lines = format!("cd {directory} && exec >> output 2>&1 || exit 1\n");
        let has_own_cores = definition.cores_milli.is_some() || definition.has_whole_nodes();
        let chunks = definition.given_chunks().filter(|_| !has_own_cores);
        if chunks.is_some() {
            // A line for each node, with the cores that the job has there.
            lines += &format!(
                "[ $# -gt 0 ] || timeout 10 qstat -f \"$PBS_JOBID\" 2> /dev/null | awk -v job=\"$PBS_JOBID\" {} > cores\n",
                quote(include_str!("pbs_cores.awk"))
            );
        }
        if definition.nodes.is_some() {
            // With `mpiprocs`, pbsdsh starts the script several times on a node.
            lines += &format!(
                "[ $# -gt 0 ] || exec pbsdsh -- /bin/sh {directory}/script --node\n[ \"$1\" = --login ] || mkdir \"node.$PBS_NODENUM\" 2> /dev/null || exit 0\n"
            );
        }
        if definition.has_whole_nodes() {
            // It has the one core of the chunk.
            lines += "unset NCPUS\n";
        }
        if let Some(chunks) = chunks {
            // PBS sets it to `ompthreads`, and counts one chunk.
            lines += &format!(
                "for cores in {} $(sed -n \"$((${{PBS_NODENUM:-0}} + 1))p\" cores 2> /dev/null); do\n  \
             [ \"$cores\" -gt \"${{NCPUS:-0}}\" ] && export NCPUS=\"$cores\"\ndone\n",
                chunks.cores.unwrap_or(1)
            );
        }
        lines
    }

    fn node_variable(&self) -> Option<&'static str> {
        Some("PBS_NODENUM")
    }

    fn accounting(&self, _definition: &Definition, job: &Job) -> Option<CommandLine> {
        Some(CommandLine::new(["qstat", "-x", "-f", job.id.as_deref()?]))
    }

    fn accounted_end_cause(&self, printed: &str) -> Option<JobEndCause> {
        end_cause(&printed.replace("\n\t", ""))
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        find(&job.reason, PBS_COMMENTS)
    }
}

/// Returns the request of one chunk for each node.
fn select(submission: &JobSubmission<'_>) -> String {
    let (definition, shape) = (submission.definition, &submission.job.shape);
    // A chunk without a size may get one core and 256 MB, even on an exclusive node.
    let node = definition.node_size.unwrap_or_default();
    let cores = shape.cores_milli.max(node.cores_milli) / 1_000;
    let node_memory = Some(node.memory_bytes >> 20).filter(|it| *it > 0 && !definition.no_memory);
    let memory = submission.memory_mib().or(node_memory);
    let mut parts = vec![format!("select={}", definition.workers_per_job())];
    parts.extend((cores > 0).then(|| format!("ncpus={cores}")));
    parts.extend(memory.map(|memory| format!("mem={memory}mb")));
    parts.extend((shape.gpus > 0).then(|| format!("ngpus={}", shape.gpus)));
    parts.join(":")
}

/// Reads `NUMBER.SERVER`.
fn job_id(line: &str) -> Option<JobId> {
    let number = line.split('.').next()?;
    (is_number(number) && !line.contains(char::is_whitespace)).then(|| line.to_owned().into())
}

/// Returns the command that describes the user's jobs. Only `qstat -f` prints whole names, and it
/// cannot select a user itself.
fn list(definition: &Definition) -> CommandLine {
    let server = definition
        .option_values(&["-q"])
        .last()
        .and_then(|queue| queue.split_once('@'));
    let server = server.map(|(_, server)| format!("@{server}"));
    let script = r#"command -v qselect > /dev/null || exec qstat -f "$@"
jobs=$(qselect -u "$(id -un)" ${1:+-q "$1"}) || exit
set -f
[ -z "$jobs" ] || exec qstat -f $jobs"#;
    let mut line = CommandLine::new(["sh", "-c", script, "qstat"]);
    line.words.extend(server);
    line
}

/// Reads `qstat -f`. The codes are `JOB_EXEC_*` of OpenPBS's `job.h`.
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
