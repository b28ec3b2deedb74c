//! Measures this host's parameters for the simulator, with a real master, a foreman and a one-slot
//! worker. All times, including the `.0` of a `Span`, are in microseconds.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use muster_embedded::embedded::{EmbeddedFederation, FederationPlan, RESTART_DELAY};
use muster_host::clock::Clock;
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::TaskBody;
use muster_session::{Client, FileError};
use muster_sim::validation::{
    HostParameters, Workload, WorkloadFiles, WorkloadKind, WorkloadTasks, template,
};

use super::real_run::{run_tasks, wait_for_slots};
use super::workload_files::{self, StagedWorkload};

/// Measures the parameters with a federation in `dir`. The worker restart time is measured only if
/// `measures_restart` is set, and is zero otherwise.
///
/// # Errors
/// Fails if the federation does not start or the connection to its master is permanently lost.
pub async fn measure(dir: &Path, measures_restart: bool) -> Result<HostParameters, CommandError> {
    let dir = dir.join("calibration");
    let plan = FederationPlan {
        sites: 1,
        workers: 1,
        cores_per_worker: 1,
        memory_per_worker: None,
        is_pinned: false,
        has_event_log: false,
        dir: dir.join("federation"),
    };
    let federation = EmbeddedFederation::start(plan).await?;
    let client = federation.client();
    wait_for_slots(client, 1).await?;
    let parameters = HostParameters {
        fsync_us: fsync_us(&dir.join("fsync"))?,
        latency_us: latency_us(client).await?,
        bytes_per_s: bytes_per_s(client, &dir).await?,
        // The overhead of a task that only sleeps.
        start_us: overhead_us(
            client,
            &stage_sequential_tasks(WorkloadKind::Sleeps, &dir.join("sleeps"))?,
        )
        .await?,
        // The overhead of a task that also has input and output files.
        script_us: overhead_us(
            client,
            &stage_sequential_tasks(WorkloadKind::Files, &dir.join("files"))?,
        )
        .await?,
        // The time until a killed worker runs tasks again.
        back_us: if measures_restart { worker_restart_us(&federation).await? } else { 0 },
    };
    federation.stop().await;
    Ok(parameters)
}

/// Measures the mean time of small appends with fsync.
fn fsync_us(path: &Path) -> Result<u64, FileError> {
    let time_appends = || -> std::io::Result<u64> {
        let mut file = File::create(path)?;
        let clock = Clock::start();
        for _ in 0..FSYNCS {
            file.write_all(&[7; 256])?;
            file.sync_data()?;
        }
        Ok(clock.now().0 / FSYNCS)
    };
    time_appends().map_err(|error| FileError::new(path, error))
}

/// Measures half of the median round trip of a request.
async fn latency_us(client: &Client) -> Result<u64, CommandError> {
    let clock = Clock::start();
    let mut trips = Vec::new();
    for _ in 0..ROUND_TRIPS {
        let start = clock.now();
        client.status().await?;
        trips.push(clock.now().since(start).0);
    }
    Ok(median(trips) / 2)
}

/// Measures the throughput of transfers.
///
/// Times a task with an uncached input, and the same task without inputs. The difference is the
/// time of two transfers: to the foreman, and from there to the worker.
async fn bytes_per_s(client: &Client, dir: &Path) -> Result<u64, CommandError> {
    let mut transfer_times_us = Vec::new();
    for round in 0..TRANSFERS {
        let mut workload = Workload::new(WorkloadKind::Files, Some(1), round);
        workload.files = Some(WorkloadFiles { shared_bytes: TRANSFER_BYTES + round, own_bytes: 1 });
        let mut staged = workload_files::stage(&workload, &dir.join(format!("transfer-{round}")))?;
        client.put_files(&staged.files).await?;
        staged.tasks.template.outputs.clear();
        staged.tasks.bodies = vec![TaskBody::default()];
        let (time_with_input, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
        staged.tasks.template.inputs.clear();
        let (time_without_input, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
        transfer_times_us.push(time_with_input.0.saturating_sub(time_without_input.0));
    }
    Ok(2 * TRANSFER_BYTES * 1_000_000 / median(transfer_times_us).max(1))
}

/// Prepares short tasks that run one after the other in one slot.
fn stage_sequential_tasks(kind: WorkloadKind, dir: &Path) -> Result<StagedWorkload, FileError> {
    let mut workload = Workload::new(kind, Some(SEQUENTIAL_TASKS), 0);
    workload.sleep_times.fill(SEQUENTIAL_TASK_SLEEP);
    workload_files::stage(&workload, dir)
}

/// Measures the mean overhead per task: its duration minus the time it sleeps. The inputs are
/// uploaded to the master beforehand.
async fn overhead_us(client: &Client, staged: &StagedWorkload) -> Result<u64, CommandError> {
    client.put_files(&staged.files).await?;
    let (elapsed, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
    let sleep_us: u64 = staged.tasks.sleep_times.iter().map(|length| length.0).sum();
    Ok(elapsed.0.saturating_sub(sleep_us) / staged.tasks.sleep_times.len().max(1) as u64)
}

/// Measures by how much killing the only worker delays a task.
async fn worker_restart_us(federation: &EmbeddedFederation) -> Result<u64, CommandError> {
    let client = federation.client();
    let empty_task = WorkloadTasks {
        template: template("nothing".to_owned()),
        bodies: vec![TaskBody::default()],
        sleep_times: vec![Span::ZERO],
    };
    let (normal_time, _) = run_tasks(client, &empty_task, Clock::start()).await?;
    federation.kill_worker(0);
    let (time_after_kill, _) = run_tasks(client, &empty_task, Clock::start()).await?;
    let restart_delay_us = u64::try_from(RESTART_DELAY.as_micros()).unwrap_or(u64::MAX);
    Ok(time_after_kill.0.saturating_sub(normal_time.0).max(restart_delay_us))
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Number of appends in the fsync measurement. Together they take about 0.1 s.
const FSYNCS: u64 = 200;
/// Number of round trips in the latency measurement.
const ROUND_TRIPS: usize = 51;
/// Number of transfers in the throughput measurement. Odd, so that the median is one of the
/// samples.
const TRANSFERS: u64 = 5;
/// Size of each transfer, which takes some tens of milliseconds.
const TRANSFER_BYTES: u64 = 8 << 20;
/// Number of sequential tasks in the overhead measurement. Together they take two seconds.
const SEQUENTIAL_TASKS: u32 = 20;
/// How long each sequential task sleeps. This exceeds the time to transfer the next task's files.
const SEQUENTIAL_TASK_SLEEP: Span = Span::millis(100);
