//! Submits, lists and cancels a pool's jobs on Grid Engine (SGE or UGE).

use std::collections::BTreeMap;

use super::JobShape;
use super::handler::{ARRAY_REASON, DetectionHints, Handler, SET_BY_POOL_REASON, job_ids};
use super::{CommandLine, JobSubmission, ListCommand};
use crate::{Definition, Job, ListedJob, ListedState};
use muster_proto::wire::JobEndCause::{self, Memory, TimeLimit};

pub(super) struct GridEngine;

impl Handler for GridEngine {
    fn name(&self) -> &'static str {
        "gridengine"
    }

    fn aliases(&self) -> &'static [&'static str] {
        &["sge", "uge"]
    }

    fn signs(&self) -> Option<DetectionHints> {
        Some(DetectionHints {
            program: "qsub",
            variable: "SGE_ROOT",
            file: None,
            outage_texts: &[],
        })
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        vec![submit(submission, &[])]
    }

    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        // `-w v` is a dry run: it verifies the job without submitting it.
        Some(submit(submission, &["-w", "v"]))
    }

    fn needs_trial(&self, job: &Job, _is_default_request: bool) -> bool {
        // Validate each time limit with a dry run, because Grid Engine accepts a job that is too
        // long for every queue and then never starts it.
        job.time_limit_ms.is_some()
    }

    /// Uses XML, because other formats truncate job names. `-s prs` explicitly requests pending,
    /// running and suspended jobs, because defaults in the user's `.sge_qstat` may hide them.
    fn list(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        vec![CommandLine::new(["qstat", "-xml", "-s", "prs"]).into()]
    }

    fn listed(
        &self,
        _definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        if !stdout.contains("</job_info>") {
            return Err("`qstat -xml` printed an incomplete list".to_owned());
        }
        let parse_job = |part: &str| {
            let state = element(part, "state")?;
            let (listed, reason) = match state {
                _ if state.contains('E') => (ListedState::Stuck, "error state"),
                _ if state.contains('h') => (ListedState::Waiting, "held"),
                _ if state.contains('q') => (ListedState::Waiting, "waits"),
                _ => (ListedState::Running, "runs"),
            };
            Some(ListedJob {
                granted: None,
                name: element(part, "JB_name")?.to_owned(),
                id: element(part, "JB_job_number")?.to_owned(),
                cluster: None,
                state: listed,
                reason: format!("{reason} ({state})"),
            })
        };
        Ok(stdout.split("<job_list").skip(1).filter_map(parse_job).collect())
    }

    fn cancel(
        &self,
        _definition: &Definition,
        jobs: &[(String, &Job)],
        _at_once: bool,
    ) -> Vec<CommandLine> {
        vec![CommandLine::new(["qdel".to_owned()].into_iter().chain(job_ids(jobs)))]
    }

    /// Determines which resources the user's `qsub` options already specify.
    fn job_shape(&self, definition: &Definition) -> JobShape {
        // The slot count may be a range, as in `-pe smp 4-8`. The lower bound is used.
        let slots = definition.options.windows(3).rfind(|args| args[0] == "-pe");
        let resources = definition.option_values(&["-l"]).flat_map(|list| list.split(','));
        let gpus = resources
            .filter_map(|resource| resource.split_once('='))
            .filter(|(name, _)| ["gpu", "gpus"].contains(name));
        JobShape {
            fixes_cores: slots.is_some(),
            fixes_memory: definition.lists_resource(&["h_vmem"]),
            fixes_gpus: definition.lists_resource(&["gpu"]),
            fixes_time: definition.lists_resource(&["h_rt"]),
            cores: slots.and_then(|args| args[2].split('-').next()?.parse().ok()),
            gpus: gpus.last().and_then(|(_, count)| count.parse().ok()),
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
        &[(&["-t"], ARRAY_REASON), (&["-sync"], SET_BY_POOL_REASON)]
    }

    fn hides_time_limit(&self) -> bool {
        true
    }

    fn accounting(&self, _definition: &Definition, job: &Job) -> Option<CommandLine> {
        Some(CommandLine::new(["qacct", "-j", job.id.as_deref()?]))
    }

    fn accounted_end_cause(&self, stdout: &str) -> Option<JobEndCause> {
        // Use the last record, which is the most recent, because job ids are reused.
        end_cause(stdout.rsplit("=====").next()?)
    }
}

fn submit(submission: &JobSubmission<'_>, extra_args: &[&str]) -> CommandLine {
    let definition = submission.definition;
    let directory = &submission.files.directory;
    let output = submission.path("output");
    let fixed =
        ["qsub", "-terse", "-notify", "-S", "/bin/sh", "-j", "y", "-wd", directory, "-o", &output];
    let mut args: Vec<String> = fixed.map(str::to_owned).into();
    let user_shape = definition.job_shape();
    let cores = user_shape.cores.unwrap_or(submission.cores()).max(1);
    if cores > 1 && !user_shape.fixes_cores {
        args.extend(["-pe".to_owned(), "smp".to_owned(), cores.to_string()]);
    }
    let time = submission.time_limit_seconds().map(|seconds| format!("h_rt={seconds}"));
    // Memory is requested per slot.
    let memory = submission.memory_mib().map(|memory| memory + WORKER_ADDRESS_SPACE_MIB);
    let memory = memory.map(|memory| format!("h_vmem={}M", memory.div_ceil(cores.into())));
    // Exclude each host by both its short and its fully qualified name.
    let names = submission.excluded.iter();
    let names: Vec<String> = names.map(|name| format!("{name}|{name}.*")).collect();
    let excluded = (!names.is_empty()).then(|| format!("hostname=!({})", names.join("|")));
    let gpus = Some(submission.job.shape.gpus).filter(|gpus| *gpus > 0 && !user_shape.fixes_gpus);
    let gpus = gpus.map(|gpus| format!("gpu={gpus}"));
    for resource in time.into_iter().chain(memory).chain(gpus).chain(excluded) {
        args.extend(["-l".to_owned(), resource]);
    }
    args.extend(definition.options.iter().cloned());
    // The last `-N` wins, so this overrides the user's options.
    args.extend(["-N".to_owned(), submission.files.name.clone()]);
    args.extend(extra_args.iter().map(|arg| (*arg).to_owned()));
    args.push(submission.path("script"));
    CommandLine::new(args)
}

/// Returns the text of the first XML element called `name`. Job names and states need no
/// unescaping.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split_once("</").map(|(text, _)| text)
}

/// Headroom added to `h_vmem`, which limits the combined address space of all processes. The worker
/// and its helpers map up to 420 MiB.
const WORKER_ADDRESS_SPACE_MIB: u64 = 512;

/// Determines why a job ended from the failure code in its `qacct` record. Codes 44 and 45 mean a
/// time limit, and 46 and 47 a memory limit. Code 37 covers both kinds, so the cause is the limit
/// of which the job used at least 90 %.
fn end_cause(record: &str) -> Option<JobEndCause> {
    let field = |name: &str| {
        let mut fields = record.lines().filter_map(|line| line.split_once(' '));
        Some(fields.find(|(key, _)| *key == name)?.1.trim())
    };
    // The `category` field holds the job's `qsub` requests, such as `-l h_rt=60,h_vmem=1G`.
    let requested_limit = |name: &str| {
        let mut requests = field("category")?.split([' ', ',']);
        requests.find_map(|entry| entry.strip_prefix(name))
    };
    // Parses a number with an optional binary unit, such as `1.5G`.
    let parse_amount = |text: &str| {
        let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
        let number: f64 = text.strip_suffix(unit)?.parse().ok()?;
        let power =
            ["K", "M", "G", "T"].iter().position(|prefix| unit.to_uppercase().starts_with(prefix));
        Some(number * power.map_or(1.0, |power| f64::from(1 << 10).powf(power as f64 + 1.0)))
    };
    let is_near_limit = |used: &str, limit: &str| {
        Some(parse_amount(field(used)?)? >= 0.9 * parse_amount(requested_limit(limit)?)?)
    };
    match field("failed")?.split([' ', ':']).next()? {
        "44" | "45" => Some(TimeLimit),
        "46" | "47" => Some(Memory),
        "37" if is_near_limit("ru_wallclock", "h_rt=") == Some(true) => Some(TimeLimit),
        "37" if is_near_limit("maxvmem", "h_vmem=") == Some(true) => Some(Memory),
        // The job was not near any limit that it requested, so it must have hit a default limit of
        // the queue. A job that requested its own time limit can only have hit the default memory
        // limit.
        "37" if requested_limit("h_rt=").is_some() => Some(Memory),
        "37" => Some(TimeLimit),
        _ => None,
    }
}
