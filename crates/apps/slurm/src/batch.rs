//! The wrapper that runs a job script on a worker.
//!
//! Muster's own `sbatch` command submits each job as a task that runs this wrapper. Commands such
//! as `scancel` write their signal and requeue requests to the job's spool directory on a shared
//! file system, and the wrapper polls for them.
//!
//! The worker, not the wrapper, enforces limits, signals all processes of a cancelled job, and
//! kills any processes that the script leaves behind.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_host::clock::Clock;
use muster_node::host::without_slurm_links;
use muster_node::pools::is_job_variable;
use muster_proto::os_text::local_path;
use muster_proto::os_text::text_of;
use muster_proto::task::variables::{BATCH_JOB, TIME_LIMIT_FILE};
use muster_proto::task::{EXIT_CODE_RESTART, GRACE_DEFAULT};
use muster_proto::{Resources, Span};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::allocation::{Allocation, open_output};
use crate::host::{host_name, now_s};
use crate::job::{Element, SbatchJob};
use crate::spool::{ControlRequest, Run, SpooledJob};
use crate::values::TimeLimitSignal;

/// The name of the subcommand that runs the wrapper.
pub const NAME: &str = "batch";

/// How a script ended. After a failure, the wrapper writes this value to standard error, because
/// its own exit code cannot express every case. For example, if it passed on a script's
/// `EXIT_CODE_RESTART`, the master would requeue the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptEnd {
    Exit(i32),
    Signal(i32),
    /// An earlier attempt was interrupted, and `--no-requeue` forbids another attempt.
    Interrupted,
}

impl ScriptEnd {
    pub fn of_line(line: &str) -> Option<ScriptEnd> {
        serde_json::from_str(line).ok()
    }

    /// Reports a failure on standard error, and returns the task's exit code.
    fn report(self) -> Result<u8> {
        let code = match self {
            ScriptEnd::Exit(0) => return Ok(0),
            // Do not pass on `EXIT_CODE_RESTART`, because that would requeue the job.
            ScriptEnd::Exit(EXIT_CODE_RESTART) | ScriptEnd::Interrupted => 1,
            ScriptEnd::Exit(code) => code,
            ScriptEnd::Signal(signal) => 128 + signal,
        };
        eprintln!("{}", serde_json::to_string(&self)?);
        Ok(code as u8)
    }
}

/// Runs one attempt of the job, and returns the task's exit code.
pub async fn run(arguments: &[String]) -> Result<u8> {
    let mut job: SbatchJob = serde_json::from_str(&env::var(BATCH_JOB)?)?;
    if let Some(resources) = attempt_resources() {
        job.set_resources(resources);
    }
    let number = job.number.unwrap_or(env::var("MUSTER_TASK_ID")?.parse()?);
    let allocation =
        Allocation { number, element: Element::of_command(arguments), job: job.into() };
    let spooled_job = allocation.files();
    let restarts = spooled_job.read_attempt().map_or(0, |previous| previous.restarts + 1);
    if restarts > 0 && allocation.job.is_never_requeued {
        return ScriptEnd::Interrupted.report();
    }
    spooled_job.clear()?;
    let run = Run { host: host_name(), start_s: now_s(), restarts, is_running: true };
    spooled_job.write_attempt(&run)?;
    let script = start_script(&allocation, restarts)?;
    match supervise_script(script, &allocation.job, &spooled_job).await? {
        Some(status) => status
            .signal()
            .map_or(ScriptEnd::Exit(status.code().unwrap_or(1)), ScriptEnd::Signal)
            .report(),
        // The user has asked to requeue the job.
        None => {
            spooled_job.write_attempt(&Run { is_running: false, ..run })?;
            Ok(EXIT_CODE_RESTART as u8)
        }
    }
}

/// Returns the resources that the worker has given to this attempt.
fn attempt_resources() -> Option<Resources> {
    let number = |name| env::var(name).ok()?.parse::<u32>().ok();
    Some(Resources {
        gpus: number("GPUS")?,
        memory_bytes: u64::from(number("MEMORY")?) << 20,
        ..Resources::cores(number("MUSTER_CORES")?)
    })
}

/// Returns the attempt's current time limit in seconds. If the worker's file cannot be read, the
/// limit at submission applies.
fn time_limit_s(job: &SbatchJob) -> Option<u64> {
    match env::var_os(TIME_LIMIT_FILE).and_then(|path| fs::read_to_string(path).ok()) {
        Some(seconds) => seconds.parse().ok(),
        None => job.limit_minutes.map(|minutes| 60 * minutes),
    }
}

fn start_script(allocation: &Allocation, restarts: u32) -> Result<Child> {
    let spooled_job = allocation.files();
    let launch = spooled_job.read_launch().context("cannot read the job's script and settings")?;
    let [input, output, error] = allocation.stream_paths();
    let output = open_output(&output, &allocation.job)?;
    let mut error = open_output(&error, &allocation.job)?;
    let variables = if allocation.job.nodes > 1 {
        variables_in_real_job(launch.environment, allocation.variables()?)
    } else {
        launch.environment.into_iter().chain(allocation.variables()?).collect()
    };
    let worker_variables =
        env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited));
    let mut command = Command::new(spooled_job.script());
    command.args(launch.arguments.iter().map(local_path)).process_group(0);
    command
        .env_clear()
        .envs(variables.into_iter().map(|(name, value)| (local_path(name), local_path(value))))
        .envs(worker_variables);
    command
        .env("PWD", env::current_dir()?)
        .envs((restarts > 0).then(|| ("SLURM_RESTART_COUNT", restarts.to_string())));
    command.stdout(output).stderr(error.try_clone()?);
    let input = File::open(&input).with_context(|| format!("cannot read {}", input.display()));
    let started = input.and_then(|input| {
        command.stdin(input).spawn().context("the interpreter of the script cannot be started")
    });
    started.inspect_err(|cause| drop(writeln!(error, "sbatch: error: {cause:#}")))
}

/// Returns the environment of a script that spans nodes. Its launchers need the real batch job, so
/// only the job's name and the array's variables are emulated.
fn variables_in_real_job(
    mut submitted: BTreeMap<String, String>,
    mut emulated: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let own = env::vars_os().map(|(name, value)| (text_of(name), text_of(value)));
    for (name, value) in own.filter(|(name, _)| is_job_variable(name) || name == "SLURM_CONF") {
        // The user or `sbatch` has set these on purpose.
        let is_chosen = name.starts_with("SLURM_") || name == "OMP_NUM_THREADS";
        if !(is_chosen && submitted.contains_key(&name)) {
            submitted.insert(name, value);
        }
    }
    if let Some(path) = submitted.get_mut("PATH") {
        *path = without_slurm_links(path);
    }
    emulated.retain(|name, _| name.starts_with("SLURM_ARRAY_") || name == "SLURM_JOB_NAME");
    submitted.extend(emulated);
    submitted
}

/// Returns whether the script inherits this variable from the worker. Only variables that describe
/// the attempt or its devices are inherited.
fn is_inherited(name: &str) -> bool {
    matches!(
        name,
        "MUSTER_TASK_ID" | "MUSTER_ATTEMPT" | "MUSTER_MASTER" | "MUSTER_SITE" | "MUSTER_NODE_FILE"
    ) || name.ends_with("_VISIBLE_DEVICES")
}

/// Waits for the script and forwards requested signals. Returns its exit status, or `None` if the
/// job is requeued.
async fn supervise_script(
    mut script: Child,
    job: &SbatchJob,
    spooled_job: &SpooledJob,
) -> Result<Option<ExitStatus>> {
    // Catch SIGTERM, so that the wrapper keeps running during the script's grace period. The worker
    // sends SIGTERM to the script as well.
    let _terminate = signal(SignalKind::terminate())?;
    let mut child_ended = signal(SignalKind::child())?;
    let clock = Clock::start();
    let started = clock.now();
    let mut warning = job.warning;
    // Wait at least one second, so that the script can install its signal handler.
    let is_due = |warning: &mut TimeLimitSignal| {
        let delay_s =
            time_limit_s(job).map(|limit_s| limit_s.saturating_sub(warning.before_s).max(1));
        delay_s.is_some_and(|delay_s| clock.now() >= started + Span::secs(delay_s))
    };
    let mut handled_count = 0;
    let mut requeue_at = None;
    loop {
        let status = script.try_wait()?;
        let requests = spooled_job.requests();
        if requests.contains(&ControlRequest::Requeue) {
            let deadline = *requeue_at.get_or_insert(clock.now() + GRACE_DEFAULT);
            if status.is_some() || clock.now() >= deadline {
                return Ok(None);
            }
        } else if status.is_some() {
            return Ok(status);
        }
        let due = warning.take_if(is_due).map(|warning| {
            if warning.is_for_script {
                ControlRequest::SignalScript(warning.signal)
            } else {
                ControlRequest::SignalSteps(warning.signal, None)
            }
        });
        for request in requests.iter().copied().skip(handled_count).chain(due) {
            send_signal(request, script.id(), spooled_job);
        }
        handled_count = handled_count.max(requests.len());
        timeout(REQUEST_INTERVAL, child_ended.recv()).await.ok();
    }
}

fn send_signal(request: ControlRequest, script_pid: u32, spooled_job: &SpooledJob) {
    match request {
        ControlRequest::Requeue => {
            send_signal(ControlRequest::SignalAll(libc::SIGTERM), script_pid, spooled_job)
        }
        ControlRequest::SignalScript(signal) => kill(script_pid.cast_signed(), signal),
        // Each `srun` in the process group forwards the signal to its step.
        ControlRequest::SignalAll(signal) => signal_group(script_pid, signal),
        ControlRequest::SignalSteps(signal, selected_step) => {
            let steps = spooled_job.steps().filter(|(number, step)| {
                step.end.is_none()
                    && selected_step.is_none_or(|selected_step| selected_step == *number)
            });
            steps.flat_map(|(_, step)| step.groups).for_each(|group| signal_group(group, signal));
        }
    }
}

/// Sends a signal to a process group. Does nothing if the group has exited.
pub fn signal_group(group: u32, signal: i32) {
    // `kill` takes a group as a negated number. Skip groups 0 and 1, because 0 would mean the
    // caller's own group and -1 all processes.
    if let Ok(group @ 2..) = i32::try_from(group) {
        kill(-group, signal);
    }
}

fn kill(target: i32, signal: i32) {
    // SAFETY: the call takes no pointer.
    unsafe { libc::kill(target, signal) };
}

/// How often to poll for requests. Each poll opens a file on a shared file system.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
