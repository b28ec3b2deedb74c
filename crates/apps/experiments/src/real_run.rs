//! Runs a workload on real master, foreman and worker processes, and summarises the run for
//! comparison with the simulator. The makespan is the time from the first submit to the last
//! outcome.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::reports::validation::{LinkTraffic, RunSummary};
use muster_embedded::embedded::{ChildProcesses, EmbeddedFederation, FederationPlan};
use muster_host::clock::Clock;
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::Outcome;
use muster_proto::task::TaskBody;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::StatusReply;
use muster_proto::{Digest, Role, Span, TaskId};
use muster_session::{Client, OutcomeWatch};
use muster_sim::validation::wide_area::{SITE_WORKER_CORES, SITE_WORKERS, WideAreaLink};
use muster_sim::validation::{SITES, WORKERS, Workload, WorkloadTasks, template};
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use tokio::time::sleep;

use super::workload_files::StagedWorkload;

/// Runs a workload on a new federation that keeps its state in `dir`.
///
/// # Errors
/// Fails if the federation does not start or the connection to its master is permanently lost.
pub async fn run(
    workload: &Workload,
    staged: &StagedWorkload,
    dir: &Path,
) -> Result<RunSummary, CommandError> {
    let plan = FederationPlan {
        sites: SITES,
        workers: WORKERS,
        cores_per_worker: workload.cores,
        memory_per_worker: None,
        is_pinned: false,
        has_event_log: false,
        dir: dir.join("federation"),
    };
    let federation = EmbeddedFederation::start(plan).await?;
    let client = federation.client();
    wait_for_slots(client, WORKERS * workload.cores).await?;
    client.put_files(&staged.files).await?;
    let traffic_before = traffic(&client.status().await?);
    let clock = Clock::start();
    let kill_workers = async {
        for (worker, at) in &workload.kills {
            sleep(Duration::from_micros(at.0.saturating_sub(clock.now().0))).await;
            federation.kill_worker(*worker);
        }
        std::future::pending().await
    };
    let (makespan, success_count) = tokio::select! {
        ended = run_tasks(client, &staged.tasks, clock) => ended?,
        never = kill_workers => never,
    };
    let status = client.status().await?;
    federation.stop().await;
    Ok(summarize_run(&status, &traffic_before, makespan, success_count))
}

/// Path of the event log that [`run_at_site`] writes, relative to its `dir` argument.
pub const SITE_EVENT_LOG: &str = "home/master/events.jsonl";

/// Starts a master and one site in `dir`, uploads `inputs` to the master and runs a task graph.
/// Each of the `layers` is a group of tasks that are submitted together. If `link` is given, the
/// site connects through that emulated link. Otherwise it connects directly, and the master writes
/// an event log.
///
/// # Errors
/// Fails if the federation does not start or a task fails.
pub async fn run_at_site(
    dir: &Path,
    link: Option<WideAreaLink>,
    category: &str,
    layers: &[Vec<TaskBody>],
    inputs: &[(Digest, PathBuf)],
) -> Result<RunSummary, CommandError> {
    let plan = |name, sites, workers| FederationPlan {
        sites,
        workers,
        cores_per_worker: SITE_WORKER_CORES,
        memory_per_worker: None,
        is_pinned: false,
        has_event_log: link.is_none(),
        dir: dir.join(name),
    };
    // The master alone, without sites or workers.
    let home = plan("home", 0, 0);
    let keys = home.keys();
    let federation = EmbeddedFederation::start(home).await?;
    let client = federation.client();
    let proxy = UdpProxy::start(client.address(), 0).map_err(SystemError)?;
    let address = link.map_or(client.address(), |link| {
        proxy.set(NetworkConditions {
            delay: Span(link.round_trip.0 / 2),
            bytes_per_s: Some(link.bytes_per_s),
            ..NetworkConditions::GOOD
        });
        proxy.address()
    });
    let site =
        ChildProcesses::start_for_master(address, &keys, &plan("far", 1, SITE_WORKERS), false)
            .await?;
    client.put_files(inputs).await?;
    wait_for_slots(client, SITE_WORKERS * SITE_WORKER_CORES).await?;
    let summary = run_layers(client, category, layers).await;
    site.kill().await;
    federation.stop().await;
    summary
}

/// Submits the layers of a task graph to a fresh master, one batch per layer, and waits for all
/// tasks.
///
/// # Errors
/// Fails if a task fails or the connection to the master is permanently lost.
pub async fn run_layers(
    client: &Client,
    category: &str,
    layers: &[Vec<TaskBody>],
) -> Result<RunSummary, CommandError> {
    let traffic_before = traffic(&client.status().await?);
    let clock = Clock::start();
    let mut submitted = Vec::new();
    for bodies in layers {
        submitted.extend(client.submit(&template(category.to_owned()), bodies.clone()).await?);
    }
    let success_count = await_successes(client, submitted).await?.len() as u64;
    let makespan = Span(clock.now().0);
    Ok(summarize_run(&client.status().await?, &traffic_before, makespan, success_count))
}

/// Waits for the tasks to succeed and returns their outcomes.
///
/// # Errors
/// Fails if a task fails or the connection to the master is permanently lost.
pub async fn await_successes(
    client: &Client,
    tasks: Vec<TaskRange>,
) -> Result<Vec<Outcome>, CommandError> {
    let mut watch = OutcomeWatch::of(client, tasks);
    let mut all_outcomes = Vec::new();
    while let Some(outcomes) = watch.next_outcomes().await? {
        if let Some(failed) = outcomes.iter().find(|outcome| !outcome.is_done()) {
            let text = format!(
                "{} has failed; the tasks need sh, sleep, cat, head and cksum",
                failed.task
            );
            return Err(SystemError(std::io::Error::other(text)).into());
        }
        client.mark_delivered(&Vec::from_iter(outcomes.iter().map(|outcome| outcome.task))).await?;
        all_outcomes.extend(outcomes);
    }
    Ok(all_outcomes)
}

/// Waits until the connected workers offer at least `slots` slots.
///
/// # Errors
/// Fails if the connection to the master is permanently lost.
pub async fn wait_for_slots(client: &Client, slots: u32) -> Result<(), CommandError> {
    loop {
        let status = client.status().await?;
        let offered: u32 = status.links.iter().map(|link| link.slots).sum();
        if offered >= slots {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Submits the tasks and waits for them. Returns the makespan and the number of successes.
///
/// # Errors
/// Fails if the connection to the master is permanently lost.
pub async fn run_tasks(
    client: &Client,
    tasks: &WorkloadTasks,
    clock: Clock,
) -> Result<(Span, u64), CommandError> {
    let start = clock.now();
    let submitted = client.submit(&tasks.template, tasks.bodies.clone()).await?;
    let mut watch = OutcomeWatch::of(client, submitted);
    let mut success_count = 0;
    while let Some(outcomes) = watch.next_outcomes().await? {
        success_count += outcomes.iter().filter(|outcome| outcome.is_done()).count() as u64;
        let task_ids: Vec<TaskId> = outcomes.iter().map(|outcome| outcome.task).collect();
        client.mark_delivered(&task_ids).await?;
    }
    Ok((clock.now().since(start), success_count))
}

/// Returns the traffic of the master's links with its foremen.
fn traffic(status: &StatusReply) -> Vec<LinkTraffic> {
    let links = status.links.iter();
    let links = links.filter(|link| link.peer.role == Role::Foreman);
    let mut links: Vec<LinkTraffic> = links
        .map(|link| LinkTraffic {
            site: link.peer.site.clone(),
            down_bytes: link.sent_bytes,
            up_bytes: link.received_bytes,
        })
        .collect();
    links.sort_by(|a, b| a.site.cmp(&b.site));
    links
}

fn summarize_run(
    status: &StatusReply,
    traffic_before: &[LinkTraffic],
    makespan: Span,
    success_count: u64,
) -> RunSummary {
    let tasks = &status.tasks;
    // Subtract the traffic from before the workload, such as path MTU probes.
    let mut links = traffic(status);
    for (link, traffic_before) in links.iter_mut().zip(traffic_before) {
        link.down_bytes = link.down_bytes.saturating_sub(traffic_before.down_bytes);
        link.up_bytes = link.up_bytes.saturating_sub(traffic_before.up_bytes);
    }
    RunSummary {
        makespan_s: makespan.as_secs_f64(),
        tasks: tasks.submitted,
        attempts: tasks.attempts,
        results: success_count,
        // `accounted` is the number of tasks that have an outcome.
        failed: tasks.accounted.saturating_sub(success_count),
        losses: status.losses.iter().map(|(_, count)| count).sum(),
        links,
        ..RunSummary::default()
    }
}

/// Polling interval while waiting for workers to connect.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
