//! Translates between the worker's state machine and the slot supervisors.

use std::env;
use std::ffi::OsString;
use std::sync::Arc;

use muster_executor::{
    CheckpointSpec, ExitReason, FinishedRun, MissingOutput, MissingReason, RunInPlace, RunSpec,
    SharedSpec,
};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, ResourceUsage, RunResult};
use muster_proto::task::{Argv, InputFile};
use muster_proto::{Digest, RelPath, Resources, TaskKey, os_text};
use muster_worker::StartRun;
use muster_worker::binding;
use rustix::io::Errno;

use super::parallel_programs::{Launchers, THREAD_COUNTS, remove_launcher};

/// The variables that every program needs.
const USUAL_VARIABLES: [&str; 8] = [
    "PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "SHELL",
];

/// The variables that describe an attempt.
const ATTEMPT_VARIABLES: [&str; 3] = ["MUSTER_TASK_ID", "MUSTER_ATTEMPT", "MUSTER_MASTER"];

/// The environment variables that all tasks of a worker have in common.
#[derive(Debug)]
pub struct BaseEnv {
    launchers: Launchers,
    variables: Vec<(String, String)>,
    source: EnvSource,
}

/// The variables of a worker's own environment that its tasks inherit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvSource {
    /// Only the variables that every program needs.
    Clean,
    /// All variables except Muster's own, and except variables that would make an MPI program join
    /// the worker's job step.
    Worker,
    /// All: the worker belongs to one command of the user, whose environment it has.
    Command,
}

impl BaseEnv {
    /// Returns the variables for tasks at `site`.
    pub fn new(site: &str, source: EnvSource) -> Self {
        let text = |text: OsString| os_text::encode(text.as_encoded_bytes()).into_owned();
        let all = env::vars_os().map(|(name, value)| (text(name), text(value)));
        let is_inherited = |name: &str| match source {
            EnvSource::Clean => USUAL_VARIABLES.contains(&name),
            EnvSource::Worker => !name.starts_with("MUSTER_"),
            EnvSource::Command => true,
        };
        let mut variables: Vec<(String, String)> =
            all.filter(|(name, _)| is_inherited(name)).collect();
        if !variables.iter().any(|(name, _)| name == "PATH") {
            variables.push(("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned()));
        }
        variables.retain(|(name, _)| name != "MUSTER_SITE");
        variables.push(("MUSTER_SITE".to_owned(), site.to_owned()));
        let launchers = if source == EnvSource::Clean {
            Launchers::default()
        } else {
            Launchers::detect(source == EnvSource::Worker)
        };
        if source == EnvSource::Worker {
            remove_launcher(&mut variables);
        }
        Self {
            launchers,
            variables,
            source,
        }
    }

    /// Returns whether the worker serves a site, and not one command of a user.
    pub(super) fn belongs_to_site(&self) -> bool {
        match self.source {
            EnvSource::Clean | EnvSource::Worker => true,
            EnvSource::Command => false,
        }
    }
}

/// Returns the settings shared by all attempts with the template of `start`. `gpus` holds the
/// variables that select their GPUs.
pub(super) fn shared_spec(
    start: &StartRun,
    base_env: &BaseEnv,
    gpus: Vec<(&'static str, String)>,
) -> SharedSpec {
    let mut shared = SharedSpec {
        // Share a function server's command line, which usually contains its whole program.
        argv: match start.call {
            Some(_) => start.argv.clone(),
            None => Argv::default(),
        },
        environment: environment(start, base_env),
        user_environment: start.template.variables(),
        keep_failed: start.template.keep_failed,
        prefers_bash: start.template.prefers_bash,
        cores_milli: start.resources.cores_milli,
        processors: start.cpus.clone(),
        // A submitter must not name a directory on the hosts of a site.
        direct_dir: (start.template.direct_dir.as_deref())
            .filter(|_| !base_env.belongs_to_site())
            .map(|text| muster_proto::os_text::decode(text).into_owned()),
        file_access: None,
    };
    binding::confine(&mut shared.environment, &start.cpus);
    binding::confine(&mut shared.user_environment, &start.cpus);
    // A job of Muster's own `sbatch` has Muster's `srun`.
    if start.template.batch_job.is_none() {
        base_env.launchers.extend_path(&mut shared.environment);
        base_env.launchers.extend_path(&mut shared.user_environment);
    }
    for (name, value) in gpus {
        set(&mut shared.environment, name, value.clone());
        // In the user's directory a run has the environment of the user's shell, which may name all devices.
        if start.in_place.is_some() {
            set(&mut shared.user_environment, name, value);
        }
    }
    shared
}

/// Returns the request to a slot supervisor for a run that the state machine starts.
pub(super) fn run_spec(start: &StartRun, shared: Arc<SharedSpec>, base_env: &BaseEnv) -> RunSpec {
    let argv = match start.call {
        Some(_) => Argv::default(),
        None => start.argv.clone(),
    };
    let mut run = RunSpec::new(start.run.0, argv);
    run.shared = shared;
    run.call.clone_from(&start.call);
    run.environment = attempt_variables(start);
    run.grace = start.grace;
    run.excluded_paths.clone_from(&start.excluded_paths);
    run.streams.clone_from(&start.streams);
    run.in_place = start.in_place.clone().map(|place| {
        let TaskKey { master, task } = start.attempt.key;
        let task = format!("{:016x}-{}", master.0, task.0);
        RunInPlace {
            attempt_no: start.attempt.attempt_no,
            place,
            task,
        }
    });
    run.inputs.clone_from(&start.inputs);
    run.direct_inputs.clone_from(&start.direct_inputs);
    run.made_inputs.clone_from(&start.made_inputs);
    run.checkpoint = start.checkpoint.as_ref().map(|checkpoint| {
        Box::new(CheckpointSpec {
            previous: checkpoint.previous.clone(),
            stop_after: checkpoint.stop_after,
            shares_signals: base_env.belongs_to_site(),
        })
    });
    run.software.clone_from(&start.software);
    run.outputs.clone_from(&start.outputs);
    run.wall_max = start.wall_max;
    run.disk_bytes_max = Some(start.resources.disk_bytes).filter(|bytes| *bytes > 0);
    run.memory_bytes_max = Some(start.resources.memory_bytes).filter(|bytes| *bytes > 0);
    run
}

/// Merges the worker's variables with the variables that describe the attempt. Later values take
/// precedence, except that a task in the user's directory keeps everything that the user has set.
fn environment(start: &StartRun, base_env: &BaseEnv) -> Vec<(String, String)> {
    let Resources {
        cores_milli,
        gpus,
        memory_bytes,
        disk_bytes,
    } = start.resources;
    let cores = cores_milli.div_ceil(1_000).max(1).to_string();
    let facts = [
        ("MUSTER_CORES", cores.clone()),
        ("CORES", cores.clone()),
        ("OMP_NUM_THREADS", cores.clone()),
        ("MEMORY", (memory_bytes >> 20).to_string()),
        ("DISK", (disk_bytes >> 20).to_string()),
        ("GPUS", gpus.to_string()),
    ];
    let mut all = base_env.variables.clone();
    if start.in_place.is_none() {
        // The inherited working directory does not apply in a sandbox.
        all.retain(|(name, _)| !matches!(name.as_str(), "PWD" | "OLDPWD"));
    } else if base_env.belongs_to_site() {
        // The user's own environment comes with the task.
        let has_steps = base_env.launchers.has_srun() && start.template.batch_job.is_none();
        let is_in_job = base_env.launchers.is_in_job && start.template.batch_job.is_none();
        let is_of_job = |name: &str| {
            is_in_job && crate::pools::is_job_variable(name) && name != "OMP_NUM_THREADS"
        };
        all.retain(|(name, _)| {
            name == "MUSTER_SITE" || is_of_job(name) || has_steps && name.starts_with("SLURM")
        });
    }
    if start.in_place.is_none() || base_env.belongs_to_site() {
        let counts = all
            .iter_mut()
            .filter(|(name, _)| THREAD_COUNTS.contains(&name.as_str()));
        counts.for_each(|(_, count)| count.clone_from(&cores));
    }
    for (name, value) in base_env.launchers.defaults(&cores) {
        if all.iter().all(|(known, _)| known != name) {
            all.push((name.to_owned(), value));
        }
    }
    // Remove inherited attempt variables, in case this worker itself runs as a task.
    all.retain(|(name, _)| !ATTEMPT_VARIABLES.contains(&name.as_str()));
    for (name, value) in facts {
        let is_fixed = start.in_place.is_some() && !name.starts_with("MUSTER_");
        match all.iter_mut().find(|(known, _)| known == name) {
            Some(_) if is_fixed => {}
            Some(known) => known.1 = value,
            None => all.push((name.to_owned(), value)),
        }
    }
    all
}

/// Returns the variables that describe the attempt. A function server gets none, because it
/// outlives the attempt.
fn attempt_variables(start: &StartRun) -> Vec<(String, String)> {
    if start.call.is_some() {
        return Vec::new();
    }
    let TaskKey { master, task } = start.attempt.key;
    let values = [
        task.0.to_string(),
        start.attempt.attempt_no.to_string(),
        format!("{:016x}", master.0),
    ];
    let names = ATTEMPT_VARIABLES.map(str::to_owned);
    names.into_iter().zip(values).collect()
}

fn set(environment: &mut Vec<(String, String)>, name: &str, value: String) {
    match environment.iter_mut().find(|(known, _)| known == name) {
        Some(known) => known.1 = value,
        None => environment.push((name.to_owned(), value)),
    }
}

/// Returns what the state machine is told of a finished run, and which of its `inputs` the store no longer has.
pub(super) fn run_end(
    mut finished: FinishedRun,
    inputs: &[InputFile],
) -> (Option<AttemptEnd>, Vec<Digest>) {
    let mut spoiled = std::mem::take(&mut finished.corrupted_inputs);
    if let ExitReason::StagingFailed { name, .. } = &finished.reason {
        let failed = inputs.iter().filter(|input| input.name == *name);
        spoiled.extend(failed.map(|input| input.file.digest));
    }
    (classify(finished), spoiled)
}

/// Returns the result of a run that has ended with one.
pub(super) fn ended_result(finished: FinishedRun) -> Option<Arc<RunResult>> {
    match classify(finished)? {
        AttemptEnd::Ran(ran) => Some(ran),
        AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => None,
    }
}

fn classify(finished: FinishedRun) -> Option<AttemptEnd> {
    let measured = resource_usage(&finished);
    let result = match finished.reason {
        ExitReason::Exited(0) => match finished.missing.first() {
            Some(missing) => Err(missing_output(missing)),
            None => Ok(()),
        },
        ExitReason::Exited(code) => Err(Failure::Exit(code)),
        ExitReason::Signalled(signal) => Err(Failure::Signal(signal)),
        ExitReason::TimedOut => Err(Failure::TimeLimit),
        ExitReason::NotFound => Err(Failure::NotFound),
        ExitReason::NotExecutable => Err(Failure::NotExecutable),
        ExitReason::CannotStart(errno) if lacks_resources(errno) => {
            let error = std::io::Error::from_raw_os_error(errno);
            tracing::warn!(%error, "this host cannot start a task; look at `ulimit -u` and `ulimit -n`");
            return Some(AttemptEnd::Lost(Loss::WorkerFault));
        }
        ExitReason::CannotStart(errno) => Err(Failure::CannotStart(errno)),
        ExitReason::NoInterpreter(line) => Err(Failure::NoInterpreter(line)),
        ExitReason::NoDirectory | ExitReason::ServerRefused => {
            return Some(AttemptEnd::Lost(Loss::NotServed));
        }
        ExitReason::Exhausted {
            resource,
            measured,
            limit,
        } => Err(Failure::Exhausted {
            resource,
            measured,
            limit,
        }),
        ExitReason::BadArchive { name, fault } => Err(Failure::BadArchive { name, fault }),
        ExitReason::InputMissing(name) => Err(Failure::InputMissing(name)),
        ExitReason::TooMuchOutput => Err(Failure::TooMuchOutput),
        ExitReason::Stopped => Err(Failure::Cancelled),
        // The attempt did not run, or its result is not needed.
        ExitReason::Cancelled => return Some(AttemptEnd::Lost(Loss::Evicted)),
        ExitReason::Recalled => return None,
        ExitReason::NoSpace => return Some(AttemptEnd::TooLarge(finished.disk_bytes)),
        ExitReason::Overlapped => Err(Failure::Overlapped),
        ExitReason::DirectoryFull => Err(Failure::DirectoryFull),
        ExitReason::DiskFull => return Some(AttemptEnd::Lost(Loss::DiskFull)),
        ExitReason::StagingFailed { name, reason: why } => {
            tracing::warn!(%name, why, "an input could not be placed in a sandbox");
            return Some(AttemptEnd::Lost(Loss::NotStaged));
        }
        ExitReason::CollectingFailed { name, reason: why } => {
            tracing::warn!(%name, why, "an output could not be added to the content store");
            return Some(AttemptEnd::Lost(Loss::WorkerFault));
        }
    };
    Some(AttemptEnd::Ran(Arc::new(RunResult {
        measured,
        stdout: finished.stdout,
        stderr: finished.stderr,
        outputs: finished.outputs,
        dropped_files: finished.dropped_files.into(),
        lower_limits: finished.lower_limits.into(),
        interruption: finished.interruption,
        ran_in_bash: finished.ran_in_bash,
        environment: *crate::active_environment::CHECKSUMS,
        killed_processes: finished.killed_processes.into(),
        ..RunResult::without_run(String::new(), result)
    })))
}

fn resource_usage(finished: &FinishedRun) -> ResourceUsage {
    ResourceUsage {
        wall: finished.wall,
        cpu: finished.user + finished.system,
        rss_bytes_max: finished.rss_bytes_max,
        read_bytes: finished.read_bytes,
        written_bytes: finished.written_bytes,
        disk_bytes: finished.disk_bytes,
        // The worker's state machine sets it.
        processor_level: 0,
        ended_ms: muster_transport::clock::wall_ms(),
        cores_milli: 0,
    }
}

fn missing_output(missing: &MissingOutput) -> Failure {
    let name = printable_path(&missing.name);
    match missing.reason {
        MissingReason::Unchanged => Failure::OutputUnchanged(name),
        MissingReason::Absent
        | MissingReason::Link
        | MissingReason::SpecialFile
        | MissingReason::Unreadable
        | MissingReason::BadName => Failure::OutputMissing(name),
    }
}

/// Returns whether `errno` indicates a host problem, so that the program may start elsewhere:
/// exhausted memory, processes or file descriptors, or a failing disk or file server.
fn lacks_resources(errno: i32) -> bool {
    let host_errors = [
        Errno::NOMEM,
        Errno::AGAIN,
        Errno::MFILE,
        Errno::NFILE,
        Errno::IO,
        Errno::STALE,
        Errno::TIMEDOUT,
    ];
    let mut host_errors = host_errors.iter();
    let lacks = host_errors.any(|error| error.raw_os_error() == errno);
    if lacks {
        let error = std::io::Error::from_raw_os_error(errno);
        tracing::warn!(%error, "cannot start a task's program because of a problem on this host");
    }
    lacks
}

/// Returns `name` as a path, or a placeholder if it cannot be transferred.
fn printable_path(name: &str) -> RelPath {
    let bad = || RelPath::new("(unprintable)").expect("a plain word is a path");
    RelPath::new(name).unwrap_or_else(|_| bad())
}
