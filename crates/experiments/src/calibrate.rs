//! Measures the parameters of the simulation model on this host, with a small federation of one slot.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use muster_frontend::Client;
use muster_frontend::FileError;
use muster_frontend::local::embedded::RESTART_DELAY;
use muster_frontend::local::embedded::{EmbeddedFederation, FederationPlan};
use muster_proto::Span;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::TaskBody;
use muster_sim::validation::{
    HostParameters, Workload, WorkloadFiles, WorkloadKind, WorkloadTasks, template,
};
use muster_transport::clock::Clock;

use super::real_run::{run_tasks, wait_for_slots};
use super::workload_files::{self, StagedWorkload};

/// Measures the parameters with a federation in `dir`. The worker restart time is measured only if
/// `has_losses` is set, and is zero otherwise.
///
/// # Errors
/// The federation does not start, or its master is gone for good.
pub async fn measure(dir: &Path, has_losses: bool) -> Result<HostParameters, CommandError> {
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
        start_us: overhead_us(client, &chain(WorkloadKind::Sleeps, &dir.join("sleeps"))?).await?,
        script_us: overhead_us(client, &chain(WorkloadKind::Files, &dir.join("files"))?).await?,
        back_us: if has_losses {
            back_us(&federation).await?
        } else {
            0
        },
    };
    federation.stop().await;
    Ok(parameters)
}

/// Measures the mean time of small appends with fsync.
fn fsync_us(path: &Path) -> Result<u64, FileError> {
    let measured = || -> std::io::Result<u64> {
        let mut file = File::create(path)?;
        let clock = Clock::start();
        for _ in 0..FSYNCS {
            file.write_all(&[7; 256])?;
            file.sync_data()?;
        }
        Ok(clock.now().0 / FSYNCS)
    };
    measured().map_err(|error| FileError::new(path, error))
}

/// Measures half of the median round trip of a request.
async fn latency_us(client: &Client) -> Result<u64, CommandError> {
    let clock = Clock::start();
    let mut trips = Vec::new();
    for _ in 0..TRIPS {
        let begun = clock.now();
        client.status().await?;
        trips.push(clock.now().since(begun).0);
    }
    Ok(median(trips) / 2)
}

/// Measures the throughput of transfers.
///
/// A task with a new input is compared to one without: the difference is the time of two transfers, to the foreman and
/// to the worker.
async fn bytes_per_s(client: &Client, dir: &Path) -> Result<u64, CommandError> {
    let mut us = Vec::new();
    for round in 0..TRANSFERS {
        let mut workload = Workload::new(WorkloadKind::Files, Some(1), round);
        workload.files = Some(WorkloadFiles {
            shared_bytes: TRANSFER_BYTES + round,
            own_bytes: 1,
        });
        let mut staged = workload_files::stage(&workload, &dir.join(format!("transfer-{round}")))?;
        client.put_files(&staged.files).await?;
        staged.tasks.template.outputs.clear();
        staged.tasks.bodies = vec![TaskBody::default()];
        let (with, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
        staged.tasks.template.inputs.clear();
        let (without, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
        us.push(with.0.saturating_sub(without.0));
    }
    Ok(2 * TRANSFER_BYTES * 1_000_000 / median(us).max(1))
}

/// Prepares short tasks that run one after the other in one slot.
fn chain(kind: WorkloadKind, dir: &Path) -> Result<StagedWorkload, FileError> {
    let mut workload = Workload::new(kind, Some(CHAIN), 0);
    workload.lengths.fill(CHAIN_SLEEP);
    workload_files::stage(&workload, dir)
}

/// Measures the time of a task beyond its sleep, with its files already at the master.
async fn overhead_us(client: &Client, staged: &StagedWorkload) -> Result<u64, CommandError> {
    client.put_files(&staged.files).await?;
    let (took, _) = run_tasks(client, &staged.tasks, Clock::start()).await?;
    let slept: u64 = staged.tasks.lengths.iter().map(|length| length.0).sum();
    Ok(took.0.saturating_sub(slept) / staged.tasks.lengths.len().max(1) as u64)
}

/// Measures by how much killing the only worker delays a task.
async fn back_us(federation: &EmbeddedFederation) -> Result<u64, CommandError> {
    let client = federation.client();
    let nothing = WorkloadTasks {
        template: template("nothing".to_owned()),
        bodies: vec![TaskBody::default()],
        lengths: vec![Span::ZERO],
    };
    let (idle, _) = run_tasks(client, &nothing, Clock::start()).await?;
    federation.kill_worker(0);
    let (back, _) = run_tasks(client, &nothing, Clock::start()).await?;
    let pause_us = u64::try_from(RESTART_DELAY.as_micros()).unwrap_or(u64::MAX);
    Ok(back.0.saturating_sub(idle.0).max(pause_us))
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Number of appends; they take about a tenth of a second.
const FSYNCS: u64 = 200;
/// Number of round trips.
const TRIPS: usize = 51;
/// Number of transfers; odd, for the median.
const TRANSFERS: u64 = 5;
/// Size of each transfer, which takes some tens of milliseconds.
const TRANSFER_BYTES: u64 = 8 << 20;
/// Number of tasks in a chain, which takes two seconds.
const CHAIN: u32 = 20;
/// Sleep of each task, longer than the transfer of the next task's files.
const CHAIN_SLEEP: Span = Span::millis(100);
