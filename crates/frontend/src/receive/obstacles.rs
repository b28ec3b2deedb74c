//! Tells a waiting user why tasks cannot start: no worker fits, a pool starts none, or a disk is
//! full.
//!
//! Errors are ignored here, because the waiting command or library learns of a lost master itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::reason::{Note, Sentence};
use muster_proto::text::escape::escape_control;
use muster_proto::wire::StatusReply;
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

/// Reports each problem once: an obstacle at once, and any other problem when it has lasted a while.
///
/// A status costs the master and its foremen time for each worker, so a large federation is asked
/// less often.
pub async fn watch_problems(
    client: &Client,
    is_waiting: &(dyn Fn() -> bool + Sync),
    tell: fn(&str),
) -> Infallible {
    let (mut problems, mut interval) = (ProblemWatch::default(), STATUS_INTERVAL);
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
            problems.report(&status, tell);
        }
    }
}

#[derive(Default)]
struct ProblemWatch {
    told: Vec<Sentence<Note>>,
    /// The problems of the last status, each with the number of statuses in a row that had it.
    current: Vec<(Sentence<Note>, u32)>,
}

impl ProblemWatch {
    fn report(&mut self, status: &StatusReply, tell: fn(&str)) {
        let before = std::mem::take(&mut self.current);
        for problem in status.problems() {
            let seen = before
                .iter()
                .find(|(note, _)| note.is_like(problem.note))
                .map_or(0, |(_, seen)| *seen);
            self.current.push((problem.note.clone(), seen + 1));
        }
        let lasting = self
            .current
            .iter()
            .filter(|(_, seen)| *seen >= STATUSES_BEFORE_REPORT)
            .map(|(note, _)| note);
        for note in status.obstacles().chain(lasting) {
            if self.told.len() < NOTES_MAX && !self.told.iter().any(|told| told.is_like(note)) {
                self.told.push(note.clone());
                tell(&escape_control(&note.with_remedy()));
            }
        }
    }
}

/// How many consecutive statuses must show a problem before it is reported. This takes about ten
/// seconds, in which a lost link usually recovers.
const STATUSES_BEFORE_REPORT: u32 = 5;
/// Long enough for a worker that was started together with the submit to connect.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
const FEW_WORKERS: u64 = 100;
const REASONS_MAX: usize = 20;
const NOTES_MAX: usize = 100;
