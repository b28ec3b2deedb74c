//! Tells a waiting user why tasks cannot start, for example because no worker fits, a pool fails to
//! start workers, or a disk is full.
//!
//! Request errors are ignored here, because the waiting command or library detects a lost master
//! itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::reason::{Note, NoteKind, Sentence};
use muster_proto::task_set::TaskSet;
use muster_proto::text::escape::escape_control;
use muster_proto::wire::StatusReply;
use tokio::time::sleep;

use crate::Client;

/// Finds the master's task queues whose tasks no worker can run. Returns each queue's first and
/// last task, and the reason.
pub async fn find_blocked(client: &Client) -> Vec<([TaskId; 2], String)> {
    let overview = client.overview().await.ok().flatten().unwrap_or_default();
    let blocked = overview.queues.iter().filter(|queue| queue.is_blocked);
    blocked
        .filter_map(|queue| {
            queue.reason.wait().map(|(task, wait)| ([task, queue.last], wait.cause.to_string()))
        })
        .collect()
}

/// Prints why tasks are blocked, once per reason. `task_name` returns a task's display name, or
/// `None` if the caller is not waiting for that task.
pub async fn watch_blocked(
    client: &Client,
    is_waiting: &(dyn Fn() -> bool + Sync),
    task_name: &(dyn Fn(TaskId) -> Option<String> + Sync),
    print: fn(&str),
) -> Infallible {
    let mut reported = BTreeSet::new();
    loop {
        sleep(BLOCKED_INTERVAL).await;
        if !is_waiting() {
            continue;
        }
        for (tasks, reason) in find_blocked(client).await {
            if let Some(task) = tasks.into_iter().find_map(task_name)
                && reported.len() < REASONS_MAX
                && reported.insert(reason.clone())
            {
                print(&format!("{task} waits: {}", escape_control(&reason)));
            }
        }
    }
}

/// Returns a message for each run among `tasks` that the master has cancelled because of
/// `--max-fails`. Call this before the cancelled tasks are acknowledged, because the master then
/// forgets the reason.
pub async fn find_failure_limits(client: &Client, tasks: &TaskSet) -> Vec<String> {
    let Ok(status) = client.status().await else {
        return Vec::new();
    };
    let is_about_tasks = |sentence: &&Sentence<Note>| match sentence {
        Sentence::Typed(note) => {
            matches!(note.kind, NoteKind::TooManyFailures { task, .. } if tasks.contains(task))
        }
        Sentence::Text(_) => false,
    };
    let notes = status.notes.iter().filter(is_about_tasks);
    notes.map(Sentence::with_remedy).collect()
}

/// Polls the master's status and prints each problem once. An obstacle, which keeps tasks from
/// starting, is printed immediately. Other problems, and a lost master, are printed only if they
/// persist.
///
/// Large federations are polled less often, because the cost of a status grows with the number of
/// workers.
pub async fn watch_problems(
    client: &Client,
    is_waiting: &(dyn Fn() -> bool + Sync),
    print: fn(&str),
) -> Infallible {
    let mut problems = ProblemWatch::default();
    let mut interval = STATUS_INTERVAL;
    loop {
        sleep(interval).await;
        if !is_waiting() {
            continue;
        }
        // The request waits until the master is back.
        let status = tokio::select! {
            status = client.status() => status,
            never = report_absent_master(client, print) => match never {},
        };
        if let Ok(status) = status {
            // `below` counts the workers and nested foremen directly below a site's foreman.
            let workers: u64 = status.sites.iter().map(|site| site.below).sum();
            interval = if workers + status.links.len() as u64 > FAST_POLL_WORKERS_MAX {
                2 * STATUS_INTERVAL
            } else {
                STATUS_INTERVAL
            };
            problems.report(&status, print);
        }
    }
}

async fn report_absent_master(client: &Client, print: fn(&str)) -> Infallible {
    sleep(ABSENCE_DELAY).await;
    while client.is_connected() {
        sleep(STATUS_INTERVAL).await;
    }
    print("the master does not answer; waiting for it, with the tasks in its queue");
    std::future::pending().await
}

#[derive(Default)]
struct ProblemWatch {
    reported: Vec<Sentence<Note>>,
    /// The problems in the last status, each with the number of consecutive statuses that showed
    /// it.
    current: Vec<(Sentence<Note>, u32)>,
}

impl ProblemWatch {
    fn report(&mut self, status: &StatusReply, print: fn(&str)) {
        let previous = std::mem::take(&mut self.current);
        for problem in status.problems() {
            let streak = previous
                .iter()
                .find(|(note, _)| note.is_like(problem.note))
                .map_or(0, |(_, streak)| *streak);
            self.current.push((problem.note.clone(), streak + 1));
        }
        let persistent = self
            .current
            .iter()
            .filter(|(_, streak)| *streak >= STATUSES_BEFORE_REPORT)
            .map(|(note, _)| note);
        for note in status.obstacles().chain(persistent) {
            if self.reported.len() < NOTES_MAX
                && !self.reported.iter().any(|reported| reported.is_like(note))
            {
                self.reported.push(note.clone());
                print(&escape_control(&note.with_remedy()));
            }
        }
    }
}

/// How many consecutive statuses must show a problem before it is reported. This takes about ten
/// seconds, in which a lost link usually recovers.
const STATUSES_BEFORE_REPORT: u32 = 5;
/// Interval between checks for blocked tasks. Long enough for a worker that was started together
/// with the submit to connect.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request for the status may take before a lost master is reported.
const ABSENCE_DELAY: Duration = Duration::from_secs(5);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
const FAST_POLL_WORKERS_MAX: u64 = 100;
/// The maximum number of messages that `watch_blocked` prints.
const REASONS_MAX: usize = 20;
/// The maximum number of messages that `watch_problems` prints.
const NOTES_MAX: usize = 100;
