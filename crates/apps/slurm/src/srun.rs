//! Emulates `srun`, which runs a job step: one or more copies of a command. As in Slurm, each copy
//! is called a *task*, and its number is its *rank*. A *Muster task* is different: it contains the
//! whole job.
//!
//! Inside an `sbatch` job or a Muster task, the step starts immediately. Elsewhere, `srun` first
//! obtains a worker slot through `muster exec`.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use muster_proto::os_text::local_path;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use crate::allocation::{self, Allocation, StepTask, open_output};
use crate::batch::signal_group;
use crate::host::{host_name, now_s};
use crate::job::SbatchJob;
use crate::options::JobOptions;
use crate::spool::JobStep;
use crate::step_cores::take_cores;
use crate::step_input::copy_to_all;
use crate::{INTERNAL, project};

/// Run a command in the current job, or on a Muster worker
#[derive(Parser, Debug)]
struct Args {
    /// The program and its arguments
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<String>,
    /// Begin each line of output with the number of its task
    #[arg(short = 'l', long)]
    label: bool,
    /// Kill all tasks when one fails
    #[arg(short = 'K', long, num_args = 0..=1, require_equals = true, default_missing_value = "1")]
    kill_on_bad_exit: Option<u8>,
    /// Ignored, because output is never buffered
    #[arg(short = 'u', long = "unbuffered")]
    _unbuffered: bool,
    /// Share the cores of the job with other steps [default]
    #[arg(long)]
    overlap: bool,
    /// Wait for free cores, as with --exclusive
    #[arg(long)]
    exact: bool,
    /// Ignored, because tasks are never bound to cores
    #[arg(long = "cpu-bind", alias = "cpu_bind")]
    _cpu_bind: Option<String>,
    /// MPI type; must be none unless the step has only one task
    #[arg(long)]
    mpi: Option<String>,
    #[command(flatten)]
    options: JobOptions,
}

pub async fn srun(argv: &[String]) -> Result<u8> {
    let args: Args = crate::parse(argv)?;
    // A step has the same options as a job, so both are an `SbatchJob`. The allocation is the
    // enclosing job, whose resources the step uses.
    let mut step = args.options.job(&args.command[0])?;
    ensure!(step.nodes == 0, "--nodes: a step of several nodes needs a script under `sbatch -N`");
    let mut allocation: Allocation = match env::var(allocation::VARIABLE) {
        Ok(allocation) => serde_json::from_str(&allocation)?,
        Err(_) if fits_enclosing_task(&step) => {
            Allocation { number: 0, element: None, job: step.clone().into() }
        }
        Err(_) => return run_on_worker(step, argv),
    };
    let job = &allocation.job;
    // The step inherits the job's task count and append mode, unless its options set them.
    (step.tasks, step.appends) =
        (step.tasks.or(job.tasks), step.appends || job.appends && args.options.open_mode.is_none());
    ensure!(
        step.cores() <= job.cores(),
        "Unable to create step for job {}: More processors requested than permitted",
        allocation.number
    );
    ensure!(
        step.tasks.unwrap_or(1) == 1 || args.mpi.as_deref().is_none_or(|kind| kind == "none"),
        "--mpi: this srun does not connect the ranks of MPI; use mpirun within the job"
    );
    if let Some(directory) = &args.options.chdir {
        env::set_current_dir(local_path(directory))
            .with_context(|| format!("--chdir {directory}"))?;
    }
    // Only an `sbatch` job has a spool directory, which holds its records. Any other job still has
    // the placeholder number 0, so use the Muster task's ID.
    if job.spool.is_empty() {
        allocation.number = env::var("MUSTER_TASK_ID")?.parse()?;
    }
    run_step(&args, &allocation, &step).await
}

/// Returns whether this process runs inside a Muster task that has enough cores and GPUs for
/// `step`.
fn fits_enclosing_task(step: &SbatchJob) -> bool {
    let has_at_least = |name, needed: u32| {
        env::var(name).is_ok_and(|text| text.parse().is_ok_and(|amount: u32| amount >= needed))
    };
    env::var_os("MUSTER_TASK_ID").is_some()
        && has_at_least("MUSTER_CORES", step.cores())
        && (step.gpus == 0 || has_at_least("GPUS", step.gpus))
}

/// Runs a step's tasks on this host. Inside an `sbatch` job, also records the step in the job's
/// spool directory.
async fn run_step(args: &Args, allocation: &Allocation, step: &SbatchJob) -> Result<u8> {
    let spool = (!allocation.job.spool.is_empty()).then(|| allocation.files());
    let is_exclusive = !args.overlap && (args.exact || !step.label("exclusive").is_empty());
    // An exclusive step reserves cores by locking one file per core. The lock files are in the
    // spool directory, or else in the temporary directory, which is private to each sandboxed
    // Muster task.
    let lock_dir = spool.as_ref().map_or_else(env::temp_dir, |spool| spool.directory().to_owned());
    let _core_locks =
        if is_exclusive && (spool.is_some() || env::var_os("MUSTER_SANDBOX").is_some()) {
            let muster_task_cores = env::var("MUSTER_CORES")
                .ok()
                .and_then(|text| text.parse().ok())
                .filter(|_| spool.is_none());
            let total_cores = muster_task_cores.unwrap_or(0).max(allocation.job.cores());
            take_cores(&lock_dir, total_cores, step.cores()).await?
        } else {
            Vec::new()
        };
    let number = spool.as_ref().map_or(Ok(0), |spool| spool.reserve_step())?;
    let save_step =
        |record: &JobStep| spool.as_ref().map_or(Ok(()), |spool| spool.write_step(number, record));
    let signals = SIGNALS
        .iter()
        .map(|number| signal(SignalKind::from_raw(*number)))
        .collect::<io::Result<_>>()?;
    let mut commands = Vec::new();
    let mut label_threads = Vec::new();
    // Build all commands before spawning any. Building a command truncates its output files, which
    // other tasks may share.
    for rank in 0..step.tasks.unwrap_or(1) {
        commands.push(task_command(
            args,
            allocation,
            step,
            StepTask { step: number, rank },
            &mut label_threads,
        )?);
    }
    let tasks: io::Result<Vec<Child>> =
        commands.into_iter().map(|mut command| command.spawn()).collect();
    let mut record = JobStep {
        name: step.name.clone(),
        cores: step.cores(),
        start_s: now_s(),
        ..JobStep::default()
    };
    let status = match tasks {
        Ok(mut tasks) => {
            copy_to_all(tasks.iter_mut().filter_map(|task| task.stdin.take()));
            record.groups = tasks.iter().map(Child::id).collect();
            save_step(&record)?;
            wait(tasks, signals, args).await?
        }
        Err(error) => {
            eprintln!("srun: error: {}: {error}", args.command[0].escape_debug());
            // Use the error number as the exit code, which is the high byte of a `wait` status.
            ExitStatus::from_raw(error.raw_os_error().unwrap_or(1) << 8)
        }
    };
    label_threads.into_iter().for_each(|thread| drop(thread.join()));
    save_step(&JobStep { end: Some((now_s(), status.into_raw())), ..record })?;
    Ok(exit_code(status))
}

/// Replaces this process with `muster exec`, which reruns this `srun` in a slot of the job's size.
fn run_on_worker(job: SbatchJob, argv: &[String]) -> Result<u8> {
    let program = env::current_exe()?;
    let mut command = Command::new(&program);
    command.arg("exec").arg(format!("--cores={}", job.cores())).arg(format!("--gpus={}", job.gpus));
    command.args(project::find_name()?.map(|name| format!("--on={name}")));
    command.args((job.memory_mib > 0).then(|| format!("--memory={}MiB", job.memory_mib)));
    command.args(job.limit_minutes.map(|minutes| format!("--time-limit={}s", 60 * minutes)));
    let allocation =
        serde_json::to_string(&Allocation { number: 0, element: None, job: job.into() })?;
    command
        .env(allocation::VARIABLE, allocation)
        .arg("--")
        .arg(program)
        .arg(INTERNAL)
        .args(argv.iter().map(local_path));
    Err(command.exec().into())
}

fn task_command(
    args: &Args,
    allocation: &Allocation,
    step: &SbatchJob,
    task: StepTask,
    label_threads: &mut Vec<JoinHandle<()>>,
) -> Result<Command> {
    let variables = task_variables(args, allocation, step, task)?;
    let mut command = Command::new(find_program(&args.command[0]));
    command.args(args.command[1..].iter().map(local_path)).process_group(0);
    command
        .env_clear()
        .envs(variables.iter().map(|(name, value)| (local_path(name), local_path(value))));
    let mut open = |pattern: Option<&String>, inherited: &dyn AsFd| -> Result<Stdio> {
        let file = match pattern {
            Some(pattern) => open_output(&allocation.expand(pattern, Some(task)), step)?,
            None => inherited.as_fd().try_clone_to_owned()?.into(),
        };
        if !args.label {
            return Ok(file.into());
        }
        let (reader, writer) = io::pipe()?;
        label_threads.push(thread::spawn(move || drop(copy_with_label(reader, file, task.rank))));
        Ok(writer.into())
    };
    command.stdout(open(step.output.as_ref(), &io::stdout())?);
    command.stderr(open(step.error.as_ref().or(step.output.as_ref()), &io::stderr())?);
    // `--input` is a rank that alone gets standard input, a file name, or `all` (the default).
    command.stdin(match step.input.as_deref().filter(|pattern| *pattern != "all") {
        Some(rank) if rank.parse() == Ok(task.rank) => Stdio::inherit(),
        Some(rank) if rank.parse().is_ok_and(|rank: u32| rank < step.tasks.unwrap_or(1)) => {
            Stdio::null()
        }
        Some(pattern) => File::open(allocation.expand(pattern, Some(task)))
            .with_context(|| format!("--input {pattern}"))?
            .into(),
        None if step.tasks.unwrap_or(1) == 1 => Stdio::inherit(),
        None => Stdio::piped(),
    });
    Ok(command)
}

fn task_variables(
    args: &Args,
    allocation: &Allocation,
    step: &SbatchJob,
    task: StepTask,
) -> Result<BTreeMap<String, String>> {
    let mut variables = args.options.environment();
    if allocation.job.spool.is_empty() {
        // Drop inherited Slurm variables, because they describe the real batch job in which the
        // worker runs.
        variables.retain(|name, _| !name.starts_with("SLURM"));
    }
    variables.extend(allocation.variables()?);
    // Each entry lists variables that get the same value, without their `SLURM_` prefix.
    let step_variables = [
        ("STEP_ID STEPID", task.step),
        ("PROCID LOCALID", task.rank),
        ("STEP_NUM_NODES", 1),
        (
            "NTASKS NPROCS STEP_NUM_TASKS STEP_TASKS_PER_NODE TASKS_PER_NODE",
            step.tasks.unwrap_or(1),
        ),
    ];
    for (names, value) in
        step_variables.into_iter().chain(step.cpus_per_task.map(|cpus| ("CPUS_PER_TASK", cpus)))
    {
        variables.extend(names.split(' ').map(|name| (format!("SLURM_{name}"), value.to_string())));
    }
    let ranks = Vec::from_iter((0..step.tasks.unwrap_or(1)).map(|rank| rank.to_string()));
    variables.extend([
        ("SLURM_GTIDS".to_owned(), ranks.join(",")),
        ("SLURM_STEP_NODELIST".to_owned(), host_name()),
    ]);
    Ok(variables)
}

/// Looks for a program in `PATH`, and then in the working directory.
fn find_program(name: &str) -> PathBuf {
    let name = local_path(name);
    if which::which_global(&name).is_err() && name.is_file() {
        Path::new(".").join(name)
    } else {
        name
    }
}

fn copy_with_label(reader: io::PipeReader, mut file: File, rank: u32) -> io::Result<()> {
    let label = format!("{rank}: ");
    let mut lines = BufReader::new(reader).split(b'\n');
    lines.try_for_each(|line| file.write_all(&[label.as_bytes(), &line?, b"\n"].concat()))
}

/// Waits for all tasks and forwards signals to them. Returns the status with the highest exit code.
async fn wait(mut tasks: Vec<Child>, mut signals: Vec<Signal>, args: &Args) -> Result<ExitStatus> {
    let limit = args.options.time.filter(|minutes| *minutes > 0);
    let mut time_is_over = std::pin::pin!(sleep(
        limit.map_or(Duration::MAX, |minutes| Duration::from_secs(60 * minutes))
    ));
    let mut worst = ExitStatus::default();
    let mut is_killed = false;
    while !tasks.is_empty() {
        let next_signal = poll_fn(|context| {
            let index = signals.iter_mut().position(|signal| signal.poll_recv(context).is_ready());
            index.map_or(Poll::Pending, |index| Poll::Ready(SIGNALS[index]))
        });
        let mut signal_number = tokio::select! {
            signal_number = next_signal => signal_number,
            () = &mut time_is_over, if !is_killed => libc::SIGKILL,
        };
        for mut task in std::mem::take(&mut tasks) {
            match task.try_wait()? {
                Some(status) => {
                    // Kill any processes that the task left behind.
                    signal_group(task.id(), libc::SIGKILL);
                    worst = std::cmp::max_by_key(worst, status, |status| exit_code(*status));
                }
                None => tasks.push(task),
            }
        }
        if !worst.success() && args.kill_on_bad_exit > Some(0) {
            signal_number = libc::SIGKILL;
        }
        is_killed |= signal_number == libc::SIGKILL;
        if signal_number != libc::SIGCHLD {
            tasks.iter().for_each(|task| signal_group(task.id(), signal_number));
        }
    }
    Ok(worst)
}

fn exit_code(status: ExitStatus) -> u8 {
    status.code().unwrap_or(128 + status.signal().unwrap_or(0)) as u8
}

/// SIGCHLD, which reports a task's exit, and the signals that are forwarded to tasks.
const SIGNALS: [i32; 7] = [
    libc::SIGCHLD,
    libc::SIGTERM,
    libc::SIGINT,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
];
