//! OpenPBS and PBS Professional, after qsub(1B), qstat(1B), qselect(1B) and pbsdsh(1B).

use muster_proto::text::shell::quote;

use super::pbs_nodes::attribute;
use super::{CommandLine, JobSubmission, is_number};
use crate::{Definition, JobFiles, JobId, ListedJob, ListedState};

pub(super) fn submit(submission: &JobSubmission<'_>) -> CommandLine {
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
    line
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

/// Returns the first lines of the script. PBS delivers the output only when the job has ended, so
/// the script writes it to the job's directory.
pub(super) fn script_start(definition: &Definition, files: &JobFiles) -> String {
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

/// Reads `NUMBER.SERVER`.
pub(super) fn job_id(line: &str) -> Option<JobId> {
    let number = line.split('.').next()?;
    (is_number(number) && !line.contains(char::is_whitespace)).then(|| line.to_owned().into())
}

/// Returns the command that describes the user's jobs. Only `qstat -f` prints whole names, and it
/// cannot select a user itself.
pub(super) fn list(definition: &Definition) -> CommandLine {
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

pub(super) fn listed(printed: &str) -> Vec<ListedJob> {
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
    printed.split("\nJob Id:").skip(1).filter_map(job).collect()
}
