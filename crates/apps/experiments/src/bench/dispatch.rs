//! `muster bench dispatch`: measures tasks per second and compares the rate with a baseline without
//! Muster.
//!
//! Tasks go from a client through a master, a foreman and a worker, each in its own process, with
//! journals and TLS. The baseline is the rate at which two threads can start and wait for the same
//! program. Half of the baseline is measured before the tasks, and half afterwards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, io, thread};

use clap::Args;
use muster_embedded::embedded::{EmbeddedFederation, FederationPlan};
use muster_host::clock::Clock;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Argv, Command, Policy, TaskBody, Template};
use muster_proto::{Resources, TaskId};
use muster_session::scratch::{Cleanup, command_scratch};
use muster_session::{Client, FileError, MasterUse, OutcomeWatch};
use serde::Serialize;

use crate::cpu_time;

/// Options of `bench dispatch`.
#[derive(Args, Debug)]
pub struct DispatchArgs {
    /// Number of tasks
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Start no processes: measure scheduling only
    #[arg(long)]
    null: bool,
    /// Program that each task runs
    #[arg(long, value_name = "PATH", default_value = "/bin/true", conflicts_with = "null")]
    program: PathBuf,
    /// Number of workers
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    workers: u32,
    /// Concurrent tasks per worker [default: the host's cores, divided by the workers]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    cores: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The results, with the JSON schema `muster.bench.dispatch/1`.
#[derive(Debug, Serialize)]
struct DispatchResults {
    schema: &'static str,
    tasks: u32,
    seconds: f64,
    tasks_per_s: f64,
    /// Baseline: processes per second that a plain loop starts without Muster. `None` with
    /// `--null`.
    spawn_limit_per_s: Option<f64>,
    /// `tasks_per_s` divided by `spawn_limit_per_s`.
    ratio: Option<f64>,
    /// Time from submit to outcome of one no-op task without other load, in milliseconds.
    idle_ms: IdleLatency,
    master_rss_bytes: u64,
    /// CPU time per task in microseconds, by the role of the process: `master`, `foreman`,
    /// `worker`.
    processor_us: BTreeMap<String, f64>,
    failed: u64,
}

#[derive(Debug, Serialize)]
struct IdleLatency {
    median: f64,
    p99: f64,
}

/// Number of sequential tasks in the latency measurement.
const IDLE_TASKS: usize = 101;
/// Number of threads that start processes in the baseline loop.
const BASELINE_THREADS: u32 = 2;

/// Runs the benchmark and prints the results.
pub fn run(args: &DispatchArgs) -> Result<(), CommandError> {
    let results = runtime()?.block_on(dispatch(args))?;
    print(&results, args.json);
    Ok(())
}

async fn dispatch(args: &DispatchArgs) -> Result<DispatchResults, CommandError> {
    let host_cores =
        thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
    let cores = args.cores.unwrap_or_else(|| (host_cores / args.workers.max(1)).max(1));
    let clock = Clock::start();
    let baseline_runs = if args.null { 0 } else { args.tasks.clamp(2, 4_000) };
    let measure_half_baseline = || measure_baseline(clock, &args.program, baseline_runs / 2);
    let first_half_seconds = measure_half_baseline()?;
    let scratch = command_scratch(Cleanup::Remove)?;
    let plan = FederationPlan {
        sites: 1,
        workers: args.workers,
        cores_per_worker: cores,
        memory_per_worker: None,
        is_pinned: false,
        has_event_log: false,
        dir: scratch.path().join("federation"),
    };
    let federation = EmbeddedFederation::start(plan).await?;
    let client = federation.client();
    let idle_ms = measure_idle_latency(clock, client).await?;
    let command =
        if args.null { Command::Noop } else { Command::Exec(program_argv(&args.program)?) };
    let cpu_before = cpu_time::by_role();
    let (seconds, failed) = run_burst(clock, client, &template(command), args.tasks).await?;
    let mut processor_us = cpu_time::by_role();
    // Convert each role's total CPU seconds to microseconds per task.
    for (role, time) in &mut processor_us {
        let used_seconds = *time - cpu_before.get(role).copied().unwrap_or(0.0);
        *time = 1e6 * used_seconds / f64::from(args.tasks);
    }
    let master_rss_bytes = client.status().await?.rss_bytes;
    federation.stop().await;
    let baseline_seconds = first_half_seconds + measure_half_baseline()?;
    // The baseline was measured in two halves, each rounded down to a whole number of runs.
    let spawn_limit_per_s =
        (!args.null).then(|| f64::from(baseline_runs / 2 * 2) / baseline_seconds);
    let tasks_per_s = f64::from(args.tasks) / seconds;
    Ok(DispatchResults {
        schema: "muster.bench.dispatch/1",
        tasks: args.tasks,
        seconds,
        tasks_per_s,
        spawn_limit_per_s,
        ratio: spawn_limit_per_s.map(|limit| tasks_per_s / limit),
        idle_ms,
        master_rss_bytes,
        processor_us,
        failed,
    })
}

fn print(results: &DispatchResults, json: bool) {
    if json {
        return println!("{}", serde_json::json!(results));
    }
    let DispatchResults { tasks, seconds, tasks_per_s, idle_ms, .. } = results;
    println!("{tasks} tasks in {seconds:.2} s: {tasks_per_s:.0} tasks/s");
    if let (Some(limit), Some(ratio)) = (results.spawn_limit_per_s, results.ratio) {
        println!("bare loop on two threads: {limit:.0} tasks/s; ratio {ratio:.2}");
    }
    println!("one idle no-op task: median {:.2} ms, p99 {:.2} ms", idle_ms.median, idle_ms.p99);
    let costs = results.processor_us.iter();
    let costs: Vec<String> = costs.map(|(role, us)| format!("{role} {us:.0} us")).collect();
    println!("CPU time per task: {}", costs.join(", "));
    println!("resident in the master: {} MiB", results.master_rss_bytes >> 20);
}

/// Runs all tasks at once; returns the seconds from submit to last outcome, and the number of failures.
async fn run_burst(
    clock: Clock,
    client: &Client,
    template: &Template,
    tasks: u32,
) -> Result<(f64, u64), CommandError> {
    let earlier_tasks = client.status().await?.tasks.submitted;
    let first = TaskId(earlier_tasks + 1);
    let last = TaskId(earlier_tasks + u64::from(tasks));
    let mut watch = OutcomeWatch::new(client, MasterUse::Exclusive);
    watch.add([(first, last)]);
    watch.subscribe().await?;
    let start = clock.now();
    let bodies = vec![TaskBody::default(); tasks as usize];
    let submitted = async { client.submit(template, bodies).await.map_err(CommandError::from) };
    let received = async {
        let mut failed = 0;
        while let Some(outcomes) = watch.next_outcomes().await? {
            failed += outcomes.iter().filter(|outcome| !outcome.is_done()).count() as u64;
            let ended: Vec<TaskId> = outcomes.iter().map(|outcome| outcome.task).collect();
            client.mark_delivered(&ended).await?;
        }
        Ok::<u64, CommandError>(failed)
    };
    let (submitted, failed) = tokio::join!(submitted, received);
    submitted?;
    Ok((clock.now().since(start).as_secs_f64(), failed?))
}

/// Measures latency by running no-op tasks one at a time.
async fn measure_idle_latency(clock: Clock, client: &Client) -> Result<IdleLatency, CommandError> {
    let noop = template(Command::Noop);
    let mut times = Vec::with_capacity(IDLE_TASKS);
    for _ in 0..IDLE_TASKS {
        let start = clock.now();
        run_burst(clock, client, &noop, 1).await?;
        times.push(clock.now().since(start).0);
    }
    times.sort_unstable();
    let percentile_ms = |percent: usize| times[times.len() * percent / 100] as f64 / 1e3;
    Ok(IdleLatency { median: percentile_ms(50), p99: percentile_ms(99) })
}

/// Measures the baseline: runs `program` `runs` times on two threads, without Muster. Returns the
/// elapsed seconds.
fn measure_baseline(clock: Clock, program: &Path, runs: u32) -> Result<f64, CommandError> {
    let start = clock.now();
    let remaining = AtomicU32::new(runs);
    let decrement = |remaining: u32| remaining.checked_sub(1);
    let spawn_loop = || {
        while remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok() {
            let mut process = Process::new(program);
            process.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            process.status()?;
        }
        Ok::<(), io::Error>(())
    };
    let all_succeeded = thread::scope(|scope| {
        let threads: Vec<_> = (0..BASELINE_THREADS).map(|_| scope.spawn(spawn_loop)).collect();
        threads.into_iter().all(|thread| matches!(thread.join(), Ok(Ok(()))))
    });
    if !all_succeeded {
        return Err(FileError::new(program, io::ErrorKind::NotFound.into()).into());
    }
    Ok(clock.now().since(start).as_secs_f64())
}

fn program_argv(program: &Path) -> Result<Argv, FileError> {
    let absolute =
        env::current_dir().map(|dir| dir.join(program)).unwrap_or_else(|_| program.to_owned());
    let argv = absolute.to_str().and_then(|text| Argv::new(&[text]).ok());
    argv.ok_or_else(|| FileError::new(program, io::ErrorKind::InvalidFilename.into()))
}

/// Returns the settings that all of the benchmark's tasks share.
fn template(command: Command) -> Template {
    Template {
        command,
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::cores(1),
        policy: Policy::default(),
        category: "bench".to_owned(),
        ..Template::default()
    }
}
