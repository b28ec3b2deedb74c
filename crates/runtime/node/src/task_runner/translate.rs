//! Translates between the worker's state machine and the slot supervisors. Builds each execution's
//! specification and environment, and classifies its result.
//!
//! A task's environment depends on two distinctions:
//!
//! - A worker either belongs to a site, or serves a single user command such as `muster run`.
//! - A task runs either in a sandbox, or in place. An in-place task gets few of the worker's
//!   variables, because it runs the programs of the user's shell.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::sync::Arc;

use muster_executor::{
    CheckpointSpec, ExecutionSpec, ExitReason, FinishedExecution, InPlaceSpec, MissingOutput,
    MissingReason, SharedSpec,
};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, ResourceUsage, RunResult};
use muster_proto::task::{Argv, InputFile, variables};
use muster_proto::text::secrets::is_secret;
use muster_proto::{Digest, RelPath, Resources, TaskKey, os_text};
use muster_worker::{StartExecution, binding};
use rustix::io::Errno;

use super::OwnedJob;
use super::parallel_programs::{Launchers, THREAD_COUNTS, remove_launcher};
use super::variable_owners::{Owner, WorkerFacts};
use crate::host::without_slurm_links;
use crate::pools::is_job_variable;

/// The variables that every program needs.
const ESSENTIAL_VARIABLES: [&str; 8] =
    ["PATH", "HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "SHELL"];

/// The variables that describe an attempt.
const ATTEMPT_VARIABLES: [&str; 3] = ["MUSTER_TASK_ID", "MUSTER_ATTEMPT", "MUSTER_MASTER"];

/// The environment variables that all of a worker's tasks share.
#[derive(Debug)]
pub struct BaseEnv {
    launchers: Launchers,
    variables: Vec<(String, String)>,
    source: EnvSource,
    facts: WorkerFacts,
    /// The worker's job, if its tasks span several nodes. They then get the job's variables unchanged.
    pub(super) owned_job: Option<Arc<OwnedJob>>,
    /// The worker's resources, if its tasks together must never exceed them.
    hard_limits: Option<Resources>,
}

/// Which of the worker's environment variables its tasks inherit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvSource {
    /// Only the variables that every program needs, and those of the pool's prolog.
    Clean,
    /// All variables except Muster's own, and except variables that would make an MPI program act
    /// as part of the parallel launch (such as `srun`) that started the worker.
    Worker,
    /// All variables. Used by a worker that serves a single user command and has that command's
    /// environment.
    Command,
}

impl BaseEnv {
    /// Returns the variables for tasks at `site`.
    pub fn new(site: &str, source: EnvSource, owned_job: Option<Arc<OwnedJob>>) -> Self {
        let text = |text: OsString| os_text::encode(text.as_encoded_bytes()).into_owned();
        let worker_variables = env::vars_os().map(|(name, value)| (text(name), text(value)));
        let facts = WorkerFacts::of_this_process();
        let is_inherited = |name: &str| match source {
            EnvSource::Clean => is_clean_variable(name, &facts),
            EnvSource::Worker => !name.starts_with("MUSTER_"),
            EnvSource::Command => true,
        };
        let mut variables: Vec<(String, String)> =
            worker_variables.filter(|(name, _)| is_inherited(name)).collect();
        if !variables.iter().any(|(name, _)| name == "PATH") {
            variables.push(("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned()));
        }
        variables.retain(|(name, _)| name != "MUSTER_SITE");
        variables.push(("MUSTER_SITE".to_owned(), site.to_owned()));
        let launchers = if source == EnvSource::Clean || owned_job.is_some() {
            Launchers::default()
        } else {
            Launchers::detect(source == EnvSource::Worker)
        };
        if source == EnvSource::Worker && owned_job.is_none() {
            remove_launcher(&mut variables);
        }
        Self { launchers, variables, source, facts, owned_job, hard_limits: None }
    }

    /// Returns the variables of guests' tasks: those that every program needs, and those of the
    /// pool's prolog. The search paths keep only the directories for which `is_allowed` holds.
    pub(super) fn for_guests(&self, is_allowed: impl Fn(&str) -> bool) -> Self {
        let mut variables = self.variables.clone();
        variables.retain(|(name, _)| name == "MUSTER_SITE" || is_clean_variable(name, &self.facts));
        for (name, value) in &mut variables {
            if variables::SEARCH_PATHS.contains(&name.as_str()) {
                *value = Vec::from_iter(value.split(':').filter(|dir| is_allowed(dir))).join(":");
            }
        }
        Self {
            launchers: Launchers::default(),
            variables,
            source: EnvSource::Clean,
            facts: self.facts.clone(),
            owned_job: None,
            hard_limits: self.hard_limits,
        }
    }

    /// Limits each task that states no memory or disk space to its cores' share of `limits`.
    #[must_use]
    pub fn with_hard_limits(self, hard_limits: Option<Resources>) -> Self {
        Self { hard_limits, ..self }
    }

    /// Returns whether the worker serves a site, as opposed to a single user command.
    pub(super) fn belongs_to_site(&self) -> bool {
        match self.source {
            EnvSource::Clean | EnvSource::Worker => true,
            EnvSource::Command => false,
        }
    }
}

fn is_clean_variable(name: &str, facts: &WorkerFacts) -> bool {
    ESSENTIAL_VARIABLES.contains(&name) || facts.prolog_variables.contains(name)
}

/// Returns the settings shared by all attempts that have the same template as `start`. `gpus` holds
/// the variables that select their GPUs.
pub(super) fn shared_spec(
    start: &StartExecution,
    base_env: &BaseEnv,
    gpus: Vec<(&'static str, String)>,
) -> SharedSpec {
    let mut shared = SharedSpec {
        // Function calls run in a long-lived server process. The server's command line usually
        // contains its whole source code, so send the command line once instead of with each
        // execution.
        argv: match start.call {
            Some(_) => start.argv.clone(),
            None => Argv::default(),
        },
        environment: environment(start, base_env),
        user_environment: start.template.variables(),
        keep_failed: start.template.keep_failed,
        prefers_bash: start.template.prefers_bash,
        umask: start.template.umask,
        cores_milli: own_node(start).cores_milli,
        processors: start.cpus.clone(),
        // A command exchanges files with its own workers through `direct_dir`. A site's worker
        // ignores the setting, because submitters must not choose directories on the site's hosts.
        direct_dir: (start.template.direct_dir.as_deref())
            .filter(|_| !base_env.belongs_to_site())
            .map(|text| muster_proto::os_text::decode(text).into_owned()),
        file_access: None,
        guests: Vec::new(),
    };
    if let Some(job) = &base_env.owned_job {
        prepare_for_job(&mut shared, start, job);
        return shared;
    }
    binding::confine(&mut shared.environment, &start.cpus);
    binding::confine(&mut shared.user_environment, &start.cpus);
    // Put the wrapper that keeps Slurm's `srun` on this node into `PATH`. Skip tasks that were
    // submitted through Muster's `sbatch` emulation (`batch_job` is set), because the emulation
    // provides its own `srun`.
    if start.template.batch_job.is_none() {
        base_env.launchers.extend_path(&mut shared.environment);
        base_env.launchers.extend_path(&mut shared.user_environment);
    }
    for (name, value) in gpus {
        set_variable(&mut shared.environment, name, value.clone());
        // Override the user's value too, because the shell environment of an in-place task may list
        // all GPUs.
        if start.in_place.is_some() {
            set_variable(&mut shared.user_environment, name, value);
        }
    }
    shared
}

/// Lets the launchers of a task that spans nodes work as they do in a job script.
fn prepare_for_job(shared: &mut SharedSpec, start: &StartExecution, job: &OwnedJob) {
    let user_environment = &mut shared.user_environment;
    if start.in_place.is_some() {
        // The user's shell may list all GPUs, and may itself run in another job.
        let is_from_job =
            user_environment.iter().any(|(name, _)| name == "SLURM_JOB_ID" || name == "PBS_JOBID");
        user_environment.retain(|(name, _)| {
            !(name.ends_with("_VISIBLE_DEVICES") || is_from_job && is_job_variable(name))
        });
    } else if user_environment.iter().all(|(name, _)| name != "TMPDIR") {
        // Launchers keep their sockets there, so each node needs its own directory.
        user_environment.push(("TMPDIR".to_owned(), env::temp_dir().display().to_string()));
    }
    set_variable(user_environment, "MUSTER_NODE_FILE", job.node_file().display().to_string());
    for (name, path) in shared.environment.iter_mut().chain(user_environment) {
        if name == "PATH" {
            *path = without_slurm_links(path);
        }
    }
}

/// Returns the resources that an attempt has on the worker's node.
fn own_node(start: &StartExecution) -> Resources {
    start.template.layout().map_or(start.resources, |layout| layout.each_node(&start.resources))
}

/// Builds the request that makes a slot supervisor execute `start`.
pub(super) fn execution_spec(
    start: &StartExecution,
    base_env: &BaseEnv,
    shared: Arc<SharedSpec>,
) -> ExecutionSpec {
    let argv = match start.call {
        Some(_) => Argv::default(),
        None => start.argv.clone(),
    };
    let mut execution = ExecutionSpec::new(start.execution.0, argv);
    execution.shared = shared;
    execution.call.clone_from(&start.call);
    execution.environment = attempt_variables(start);
    execution.grace = start.grace;
    execution.excluded_paths.clone_from(&start.excluded_paths);
    execution.streams.clone_from(&start.streams);
    execution.in_place = start.in_place.clone().map(|place| {
        let TaskKey { master, task } = start.attempt.key;
        let task = format!("{:016x}-{}", master.0, task.0);
        InPlaceSpec { attempt_no: start.attempt.attempt_no, place, task, lacks_variables: false }
    });
    execution.inputs.clone_from(&start.inputs);
    execution.direct_inputs.clone_from(&start.direct_inputs);
    execution.made_inputs.clone_from(&start.made_inputs);
    execution.checkpoint = start.checkpoint.as_ref().map(|checkpoint| {
        Box::new(CheckpointSpec {
            previous: checkpoint.previous.clone(),
            stop_after: checkpoint.stop_after,
        })
    });
    execution.software.clone_from(&start.software);
    execution.outputs.clone_from(&start.outputs);
    execution.wall_max = start.wall_max;
    let own = own_node(start);
    let limit = |amount: fn(&Resources) -> u64| {
        let share = base_env.hard_limits.map(|total| {
            let cores = own.cores_milli.max(1_000).min(total.cores_milli);
            amount(&total).saturating_mul(cores.into()) / u64::from(total.cores_milli.max(1))
        });
        Some(amount(&own)).filter(|bytes| *bytes > 0).or(share)
    };
    execution.disk_bytes_max = Some(start.resources.disk_bytes)
        .filter(|bytes| *bytes > 0)
        .or_else(|| limit(|resources| resources.disk_bytes));
    execution.memory_bytes_max = limit(|resources| resources.memory_bytes);
    execution
}

/// Merges the worker's variables, the variables that describe the attempt's resources, and the
/// variables that the submitter has exported, in rising order of precedence.
fn environment(start: &StartExecution, base_env: &BaseEnv) -> Vec<(String, String)> {
    let site_owners = base_env.facts.owners(&start.template);
    let owner_of =
        |name: &str| if base_env.belongs_to_site() { site_owners(name) } else { Owner::Submitter };
    let mut merged = worker_variables(start, base_env, owner_of);
    add_resource_variables(&mut merged, start, base_env);
    let exported = &start.template.exported;
    for (name, value) in exported.entries() {
        let applies = match owner_of(name) {
            Owner::Submitter => true,
            Owner::WorkerIfSet => !merged.contains_key(name),
            Owner::Worker => false,
        };
        let is_of_other_task = ["MUSTER_SITE", "MUSTER_CORES"].contains(&name)
            || variables::SETTINGS.contains(&name)
            || is_preset_count(name, |name| exported.get(name).is_some());
        if let Some(value) = value.filter(|_| applies && !is_of_other_task) {
            merged.insert(name.to_owned(), value.to_owned());
        }
    }
    // The submitter or this worker may itself run as a task.
    merged.retain(|name, _| !ATTEMPT_VARIABLES.contains(&name.as_str()));
    if start.in_place.is_none() {
        // The inherited working directory does not apply in a sandbox.
        merged.retain(|name, _| !matches!(name.as_str(), "PWD" | "OLDPWD"));
    }
    merged.into_iter().collect()
}

/// Returns the worker's variables that a task gets, unless its submitter overrides them.
fn worker_variables(
    start: &StartExecution,
    base_env: &BaseEnv,
    owner_of: impl Fn(&str) -> Owner,
) -> BTreeMap<String, String> {
    let template = &start.template;
    let mut variables = BTreeMap::from_iter(base_env.variables.iter().cloned());
    let has_exported = !template.exported.is_absent();
    // Secrets do not travel, so the submitter's environment cannot replace them.
    let is_own_secret =
        |name: &str, value: &str| template.submitter.is_none() && is_secret(name, value);
    if !base_env.belongs_to_site() {
        // The submitter's present environment replaces the one with which it started this worker.
        variables.retain(|name, value| {
            !has_exported || name.starts_with("MUSTER_") || is_own_secret(name, value)
        });
    } else if start.in_place.is_some() {
        let spans_nodes = base_env.owned_job.is_some();
        let uses_srun_wrapper = base_env.launchers.has_srun() && template.batch_job.is_none();
        let is_in_job = base_env.launchers.is_in_job && template.batch_job.is_none();
        variables.retain(|name, value| {
            name == "MUSTER_SITE"
                || is_job_variable(name) && (spans_nodes || is_in_job && name != "OMP_NUM_THREADS")
                || (uses_srun_wrapper || spans_nodes) && name.starts_with("SLURM")
                || has_exported
                    && (owner_of(name) != Owner::Submitter || is_own_secret(name, value))
        });
    }
    for (name, value) in template.exported.entries() {
        if value.is_none() && owner_of(name) == Owner::Submitter && name != "MUSTER_SITE" {
            variables.remove(name);
        }
    }
    variables
}

/// Adds the variables that describe the attempt's resources, and limits thread counts to its cores.
fn add_resource_variables(
    variables: &mut BTreeMap<String, String>,
    start: &StartExecution,
    base_env: &BaseEnv,
) {
    let Resources { cores_milli, gpus, memory_bytes, disk_bytes } = own_node(start);
    let cores = cores_milli.div_ceil(1_000).max(1).to_string();
    let mut counts = vec![
        ("CORES", cores.clone()),
        ("MEMORY", (memory_bytes >> 20).to_string()),
        ("DISK", (disk_bytes >> 20).to_string()),
        ("GPUS", gpus.to_string()),
    ];
    // The cores of a task that spans nodes belong to its ranks, and not to the threads of each rank.
    if base_env.owned_job.is_none() {
        let inherited = THREAD_COUNTS.into_iter().filter(|name| variables.contains_key(*name));
        counts.extend(inherited.chain(["OMP_NUM_THREADS"]).map(|name| (name, cores.clone())));
    }
    for (name, value) in counts {
        // A command's own worker has inherited the user's variables, which keep their values.
        let is_set = |name: &str| variables.contains_key(name);
        let is_users = !base_env.belongs_to_site()
            && is_set(name)
            && (start.in_place.is_some() || start.call.is_none() && !is_preset_count(name, is_set));
        if !is_users {
            variables.insert(name.to_owned(), value);
        }
    }
    for (name, value) in base_env.launchers.defaults(&cores) {
        variables.entry(name.to_owned()).or_insert(value);
    }
    variables.insert("MUSTER_CORES".to_owned(), cores);
}

/// Returns whether a variable is a count of threads or resources that the user has not chosen,
/// because a task or batch job around the user's command sets it.
fn is_preset_count(name: &str, is_set: impl Fn(&str) -> bool) -> bool {
    if name == "OMP_NUM_THREADS" || THREAD_COUNTS.contains(&name) {
        name.starts_with("SLURM")
            || ["MUSTER_CORES", "PBS_JOBID", "_CONDOR_SCRATCH_DIR"].into_iter().any(is_set)
    } else {
        ["CORES", "MEMORY", "DISK", "GPUS"].contains(&name) && is_set("MUSTER_CORES")
    }
}

/// Returns the variables that describe the attempt. A function call gets none, because it runs in a
/// server process that outlives the attempt.
fn attempt_variables(start: &StartExecution) -> Vec<(String, String)> {
    if start.call.is_some() {
        return Vec::new();
    }
    let TaskKey { master, task } = start.attempt.key;
    let values =
        [task.0.to_string(), start.attempt.attempt_no.to_string(), format!("{:016x}", master.0)];
    let names = ATTEMPT_VARIABLES.map(str::to_owned);
    names.into_iter().zip(values).collect()
}

fn set_variable(environment: &mut Vec<(String, String)>, name: &str, value: String) {
    match environment.iter_mut().find(|(existing, _)| existing == name) {
        Some((_, old_value)) => *old_value = value,
        None => environment.push((name.to_owned(), value)),
    }
}

/// Converts a finished execution to an `AttemptEnd` for the state machine. Also returns the digests
/// of the inputs that were damaged or could not be staged. The `AttemptEnd` is `None` if the
/// execution was recalled before it started.
pub(super) fn attempt_end(
    mut finished: FinishedExecution,
    inputs: &[InputFile],
) -> (Option<AttemptEnd>, Vec<Digest>) {
    let mut bad_inputs = std::mem::take(&mut finished.corrupted_inputs);
    if let ExitReason::StagingFailed { name, .. } = &finished.reason {
        let failed = inputs.iter().filter(|input| input.name == *name);
        bad_inputs.extend(failed.map(|input| input.file.digest));
    }
    (classify(finished), bad_inputs)
}

/// Returns a finished execution's result, or `None` if the attempt produced no result.
pub(super) fn ended_result(finished: FinishedExecution) -> Option<Arc<RunResult>> {
    match classify(finished)? {
        // A provisional snapshot shows that the task may have been interrupted.
        AttemptEnd::Ran(result) if result.result.is_ok() && result.interruption.is_some() => None,
        AttemptEnd::Ran(result) => Some(result),
        AttemptEnd::Lost(_) | AttemptEnd::TooLarge(_) => None,
    }
}

fn classify(finished: FinishedExecution) -> Option<AttemptEnd> {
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
        ExitReason::CannotStart(errno) if is_host_error(errno) => {
            let error = std::io::Error::from_raw_os_error(errno);
            tracing::warn!(%error, "this host cannot start a task; look at `ulimit -u` and `ulimit -n`");
            return Some(AttemptEnd::Lost(Loss::WorkerFault));
        }
        ExitReason::CannotStart(errno) => Err(Failure::CannotStart(errno)),
        ExitReason::NoInterpreter(line) => Err(Failure::NoInterpreter(line)),
        ExitReason::NoDirectory | ExitReason::ServerRefused => {
            return Some(AttemptEnd::Lost(Loss::NotServed));
        }
        ExitReason::Exhausted { resource, measured, limit } => {
            Err(Failure::Exhausted { resource, measured, limit })
        }
        ExitReason::BadArchive { name, fault } => Err(Failure::BadArchive { name, fault }),
        ExitReason::InputMissing(name) => Err(Failure::InputMissing(name)),
        ExitReason::TooMuchOutput => Err(Failure::TooMuchOutput),
        ExitReason::Stopped => Err(Failure::Cancelled),
        // The attempt did not run, or its result is not needed.
        ExitReason::Cancelled => return Some(AttemptEnd::Lost(Loss::Evicted)),
        ExitReason::Recalled => return None,
        ExitReason::NoSpace => return Some(AttemptEnd::TooLarge(finished.disk_bytes)),
        ExitReason::Denied(path) => Err(Failure::Denied(path)),
        ExitReason::Overlapped => Err(Failure::Overlapped),
        ExitReason::DirectoryFull => Err(Failure::DirectoryFull),
        ExitReason::DiskFull => return Some(AttemptEnd::Lost(Loss::DiskFull)),
        ExitReason::StagingFailed { name, reason: cause } => {
            tracing::warn!(%name, why = cause, "an input could not be placed in a sandbox");
            return Some(AttemptEnd::Lost(Loss::NotStaged));
        }
        ExitReason::CollectingFailed { name, reason: cause } => {
            tracing::warn!(%name, why = cause, "an output could not be added to the content store");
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
        output_modes: finished.output_modes,
        ran_in_bash: finished.ran_in_bash,
        killed_processes: finished.killed_processes.into(),
        ..RunResult::without_run(String::new(), result)
    })))
}

fn resource_usage(finished: &FinishedExecution) -> ResourceUsage {
    ResourceUsage {
        wall: finished.wall,
        cpu: finished.user + finished.system,
        rss_bytes_max: finished.rss_bytes_max,
        read_bytes: finished.read_bytes,
        written_bytes: finished.written_bytes,
        disk_bytes: finished.disk_bytes,
        // Filled in later by the worker's state machine.
        processor_level: 0,
        ended_ms: muster_host::clock::wall_ms(),
        cores_milli: 0,
    }
}

fn missing_output(missing: &MissingOutput) -> Failure {
    let name = printable_path(&missing.name);
    match missing.reason {
        MissingReason::Unchanged => Failure::OutputUnchanged(name),
        MissingReason::Outside => Failure::WroteOutside(name),
        MissingReason::Absent
        | MissingReason::Link
        | MissingReason::SpecialFile
        | MissingReason::Unreadable
        | MissingReason::BadName => Failure::OutputMissing(name),
    }
}

/// Returns whether `errno` indicates a host problem, so that the program may start elsewhere:
/// exhausted memory, processes or file descriptors, or a failing disk or file server.
fn is_host_error(errno: i32) -> bool {
    let host_errors = [
        Errno::NOMEM,
        Errno::AGAIN,
        Errno::MFILE,
        Errno::NFILE,
        Errno::IO,
        Errno::STALE,
        Errno::TIMEDOUT,
    ];
    host_errors.iter().any(|error| error.raw_os_error() == errno)
}

/// Converts `name` to a `RelPath`, using a placeholder if it is not valid.
fn printable_path(name: &str) -> RelPath {
    let placeholder = || RelPath::new("(unprintable)").expect("a plain word is a path");
    RelPath::of_bytes(&os_text::decode(name)).unwrap_or_else(|_| placeholder())
}
