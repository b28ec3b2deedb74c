//! Tests for the state that a queue shares with its background thread.

use std::iter;

use muster_proto::wire::OutputSource;

use super::*;
use crate::queue::OutputReceiver;

/// Returns a state with the submitted tasks 1 to `count`, whose standard output is watched.
fn state_with_watched_tasks(count: u64) -> QueueState {
    let state = QueueState::default();
    for number in 1..=count {
        state.state.locked().tasks.insert(number, OpenQueueTask::default());
        let output =
            WatchedOutput { source: OutputSource::Stdout, receiver: OutputReceiver::Program };
        state.watch_outputs(number, vec![output]);
    }
    let numbers: Vec<u64> = (1..=count).collect();
    state.register(&numbers, &[(TaskId(1), TaskId(count))]);
    state
}

#[test]
fn polling_covers_running_tasks_and_rotates_through_waiting_tasks() {
    let state = state_with_watched_tasks(1_000);
    let running = [1, 500];
    let poll_after = |last_polled| -> Vec<u64> {
        let tasks = state.watched_tasks(&running, last_polled);
        tasks.iter().map(|task| task.number).collect()
    };
    // A round polls the running tasks and two groups of waiting tasks: the front of the queue, and
    // a window that continues where the previous round ended.
    let first_round = poll_after(0);
    assert_eq!(first_round.len(), running.len() + 2 * WAITING_TASKS_POLLED);
    let rounds = iter::successors(Some(first_round), |round| {
        round.last().map(|last_polled| poll_after(*last_polled))
    });
    let rounds: Vec<Vec<u64>> = rounds.take(1_000 / WAITING_TASKS_POLLED + 1).collect();
    // Every round starts with the running tasks (1, 500) and the first waiting tasks (2, 3).
    assert!(rounds.iter().all(|round| round.starts_with(&[1, 500, 2, 3])));
    let mut polled: Vec<u64> = rounds.concat();
    polled.sort_unstable();
    polled.dedup();
    assert_eq!(polled, (1..=1_000).collect::<Vec<u64>>());
}
