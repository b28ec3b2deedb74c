//! Grid Engine.

use super::{CommandLine, JobSubmission};
use crate::{ListedJob, ListedState};

pub(super) fn submit(submission: &JobSubmission<'_>, more: &[&str]) -> CommandLine {
    let definition = submission.definition;
    let (directory, output) = (&submission.files.directory, submission.path("output"));
    let fixed = [
        "qsub", "-terse", "-notify", "-S", "/bin/sh", "-j", "y", "-wd", directory, "-o", &output,
    ];
    let mut words: Vec<String> = fixed.map(str::to_owned).into();
    let cores = submission.cores();
    if cores > 1 && !definition.has_option(&["-pe"]) {
        words.extend(["-pe".to_owned(), "smp".to_owned(), cores.to_string()]);
    }
    let time = submission
        .seconds()
        .map(|seconds| format!("h_rt={seconds}"));
    // Memory is asked for each slot.
    let memory = submission
        .memory_mib()
        .map(|memory| memory + WORKER_ADDRESS_SPACE_MIB);
    let memory = memory.map(|memory| format!("h_vmem={}M", memory.div_ceil(cores.into())));
    let names = submission.excluded.iter();
    let names: Vec<String> = names.map(|name| format!("{name}|{name}.*")).collect();
    let excluded = (!names.is_empty()).then(|| format!("hostname=!({})", names.join("|")));
    let gpus =
        Some(submission.job.shape.gpus).filter(|gpus| *gpus > 0 && !definition.fixed_limits().gpus);
    let gpus = gpus.map(|gpus| format!("gpu={gpus}"));
    for resource in time.into_iter().chain(memory).chain(gpus).chain(excluded) {
        words.extend(["-l".to_owned(), resource]);
    }
    words.extend(definition.options.iter().cloned());
    // The last name counts.
    words.extend(["-N".to_owned(), submission.files.name.clone()]);
    words.extend(more.iter().map(|word| (*word).to_owned()));
    words.push(submission.path("script"));
    CommandLine::new(words)
}

/// Other forms cut the names of jobs. A file `.sge_qstat` may select states, so all are named.
pub(super) fn list() -> CommandLine {
    CommandLine::new(["qstat", "-xml", "-s", "prs"])
}

pub(super) fn listed(printed: &str) -> Result<Vec<ListedJob>, String> {
    if !printed.contains("</job_info>") {
        return Err("`qstat -xml` printed an incomplete list".to_owned());
    }
    let job = |part: &str| {
        let state = element(part, "state")?;
        let (listed, reason) = match state {
            _ if state.contains('E') => (ListedState::Stuck, "error state"),
            _ if state.contains('h') => (ListedState::Waiting, "held"),
            _ if state.contains('q') => (ListedState::Waiting, "waits"),
            _ => (ListedState::Running, "runs"),
        };
        Some(ListedJob {
            name: element(part, "JB_name")?.to_owned(),
            id: element(part, "JB_job_number")?.to_owned(),
            cluster: None,
            state: listed,
            reason: format!("{reason} ({state})"),
        })
    };
    Ok(printed.split("<job_list").skip(1).filter_map(job).collect())
}

/// Returns the text of the first element of this name. Names of jobs and states need no unescaping.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split_once("</").map(|(text, _)| text)
}

/// `h_vmem` limits the address space of all processes together. The worker and its helpers map up to 420 MiB.
const WORKER_ADDRESS_SPACE_MIB: u64 = 512;
