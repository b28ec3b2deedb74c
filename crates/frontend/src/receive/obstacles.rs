//! Tells a waiting user why tasks cannot start: no worker fits, a pool starts none, or a disk is
//! full.
//!
//! Errors are ignored here, because the waiting command or library learns of a lost master itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::reason::{Note, NoteKind};
use muster_proto::text::escape::escape_control;
use tokio::time::sleep;

use crate::Client;

/// Returns the first and the last task of each queue that no worker can run, with the reason.
pub async fn find_blocked(client: &Client) -> Vec<([TaskId; 2], String)> {
    let overview = client.overview().await.ok().flatten().unwrap_or_default();
    let blocked = overview.queues.iter().filter(|queue| queue.is_blocked);
    blocked
        .filter_map(|queue| {
            queue
                .reason
                .wait()
                .map(|(task, wait)| ([task, queue.last], wait.cause.to_string()))
        })
        .collect()
}

/// Reports, once per reason, why awaited tasks are blocked. Only awaited tasks have a `name`.
pub async fn watch_blocked(
    client: &Client,
    is_waiting: &(dyn Fn() -> bool + Sync),
    name: &(dyn Fn(TaskId) -> Option<String> + Sync),
    tell: fn(&str),
) -> Infallible {
    let mut told = BTreeSet::new();
    loop {
        sleep(BLOCKED_INTERVAL).await;
        if !is_waiting() {
            continue;
        }
        for (tasks, reason) in find_blocked(client).await {
            if let Some(task) = tasks.into_iter().find_map(name)
                && told.len() < REASONS_MAX
                && told.insert(reason.clone())
            {
                tell(&format!("{task} waits: {}", escape_control(&reason)));
            }
        }
    }
}

/// Reports each of the master's notes about pools and disks once.
///
/// A status costs the master and its foremen time for each worker, so a large federation is asked
/// less often.
pub async fn watch_pools(
    client: &Client,
    is_waiting: &(dyn Fn() -> bool + Sync),
    tell: fn(&str),
) -> Infallible {
    let (mut told, mut interval) = (BTreeSet::new(), STATUS_INTERVAL);
    loop {
        sleep(interval).await;
        if is_waiting()
            && let Ok(status) = client.status().await
        {
            let workers: u64 = status.sites.iter().map(|site| site.below).sum();
            interval = if workers + status.links.len() as u64 > FEW_WORKERS {
                2 * STATUS_INTERVAL
            } else {
                STATUS_INTERVAL
            };
            for note in status.obstacles() {
                // The text of a stall changes every second.
                let subject = match note.typed() {
                    Some(Note {
                        origin,
                        kind: NoteKind::DiskStalled { disk, .. },
                    }) => format!("{origin:?} {}", disk.dir),
                    Some(_) | None => note.to_string(),
                };
                if told.len() < NOTES_MAX && told.insert(subject) {
                    tell(&escape_control(&note.to_string()));
                }
            }
        }
    }
}

/// A worker that was started with the submit has connected by then.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
const FEW_WORKERS: u64 = 100;
const REASONS_MAX: usize = 20;
const NOTES_MAX: usize = 100;
