//! Looks up the outcomes of tasks whose results `muster wait` does not download. Such a task
//! belongs to another person, or its result was delivered earlier.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_frontend::Client;
use muster_frontend::records::submitted_tasks::SubmittedTasks;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_report::escape::escape_control;
use tokio::time::sleep;

use super::worse;
use crate::args::{ReceiveArgs, describe_tasks};
use crate::output::print;
use crate::task_list::{TaskFilter, to_json};

/// Waits until `tasks` have ended, reports their states, and returns the exit code for them.
pub async fn await_ends(
    client: &Client,
    tasks: &TaskSet,
    args: &ReceiveArgs,
) -> Result<ExitCode, CommandError> {
    // The key is (whether the caller submitted the tasks, their final state).
    let mut ended: BTreeMap<(bool, KnownState), TaskSet> = BTreeMap::new();
    let mut unfinished = tasks.clone();
    let mut batch = tasks.clone();
    while !batch.is_empty() {
        let mut still_unfinished = TaskSet::default();
        for entry in client.task_states(&batch).await? {
            if entry.state == KnownState::Open {
                still_unfinished.insert_range(entry.range);
            } else {
                ended.entry((entry.is_own, entry.state)).or_default().insert_range(entry.range);
            }
        }
        if !still_unfinished.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        // Tasks outside this batch were not polled, so they still count as unfinished.
        still_unfinished.extend(unfinished.ranges().flat_map(|range| batch.absent_in(range)));
        unfinished = still_unfinished;
        // Next, poll only the lowest-numbered unfinished tasks, to limit the size of the request.
        let first = unfinished.ranges().next().unwrap_or_default().0;
        batch = unfinished.present_in((first, TaskId(first.0 + TASKS_PER_POLL_MAX))).collect();
    }
    let mut exit = report_unsaved_outputs(client, tasks)?;
    for ((is_own, state), tasks) in ended {
        let (code, outcome) = match state {
            KnownState::Done if is_own => continue,
            KnownState::Done => (ExitCode::Success, "done"),
            KnownState::Failed => (ExitCode::Failed, "failed"),
            KnownState::Cancelled => (ExitCode::Cancelled, "cancelled"),
            KnownState::Open | KnownState::Forgotten => {
                (ExitCode::Failed, "ended, and the master no longer has the outcome")
            }
        };
        let reason = if is_own {
            "the result was delivered or discarded earlier"
        } else {
            "submitted by another person, so the result is not downloaded"
        };
        eprintln!(" {}: {outcome}; {reason}", describe_tasks(&Vec::from_iter(tasks.ranges())));
        if args.json && !is_own {
            let filter = TaskFilter::of(tasks.ranges().collect());
            filter
                .for_each(client, |record| print(&format!("{}\n", to_json(record))).map(drop))
                .await?;
        }
        exit = worse(exit, code);
    }
    Ok(exit)
}

/// Reports outputs that an earlier Muster release kept in a fallback directory because their
/// destination could not be written. Returns a failure code if there are any.
fn report_unsaved_outputs(client: &Client, tasks: &TaskSet) -> Result<ExitCode, CommandError> {
    let (index, mut exit) = (SubmittedTasks::read(client.master_id())?, ExitCode::Success);
    for (tasks, dir) in index.unplaced(client, tasks).iter().filter(|(_, dir)| !dir.is_empty()) {
        let tasks = describe_tasks(&Vec::from_iter(tasks.ranges()));
        eprintln!(" {tasks}: outputs could not be saved, and were kept in {}", escape_control(dir));
        exit = ExitCode::Failed;
    }
    Ok(exit)
}

/// Interval between polls of unfinished tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the range of task numbers that one poll covers.
const TASKS_PER_POLL_MAX: u64 = 10_000;
