//! Tells a waiting user of tasks that no connected worker can run.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_frontend::Client;
use muster_proto::TaskId;
use muster_proto::task_set::TaskSet;
use muster_report::escape::escape_control;
use tokio::time::sleep;

/// Returns the first task of each queue that no worker can run, with the reason. It is empty if
/// the master does not tell: the command itself learns of a lost master.
pub async fn find_blocked(client: &Client) -> Vec<(TaskId, String)> {
    let overview = client.overview().await.ok().flatten().unwrap_or_default();
    let blocked = overview.queues.iter().filter(|queue| queue.is_blocked);
    let waits = blocked.filter_map(|queue| queue.reason.wait());
    waits
        .map(|(task, wait)| (task, wait.cause.to_string()))
        .collect()
}

/// Prints each reason for which one of `tasks` is blocked once. It never completes.
pub async fn print_blocked(client: &Client, tasks: &TaskSet) -> Infallible {
    let mut printed = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        for (task, reason) in find_blocked(client).await {
            if tasks.contains(task) && printed.len() < REASONS_MAX && printed.insert(reason.clone())
            {
                eprintln!(" {task} waits: {}", escape_control(&reason));
            }
        }
    }
}

/// A worker that was started with the submit has connected by then.
const INTERVAL: Duration = Duration::from_secs(5);
const REASONS_MAX: usize = 20;
