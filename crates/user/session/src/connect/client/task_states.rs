//! Asks a master which tasks exist, and what their states are.
//!
//! A task's *identity* is its number plus the incarnation that issued it. Unlike the number alone,
//! it stays unique when a master is restored from a backup.

use std::collections::BTreeMap;

use muster_proto::limits::RANGES_MAX;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::{
    DescribeQueue, KnownState, QueryStates, QueueInfo, QueueSize, StateRange,
};
use muster_proto::{MasterId, TaskId};

use super::session::ReplySender;
use super::{Client, ClientError, TaskRange};

impl Client {
    /// Returns the task numbers that the master has issued.
    pub async fn numbering(&self) -> Result<Numbering, ClientError> {
        Ok(self.queue_info().await?.numbering)
    }

    /// Checks, before any task is sent, that the master's queue can grow by `added`. Returns the
    /// task numbers that the master has issued.
    ///
    /// # Errors
    /// Fails if the tasks exceed a limit, or the master cannot be reached.
    pub async fn check_room(&self, added: QueueSize) -> Result<Numbering, ClientError> {
        let info = self.queue_info().await?;
        let capacity_check = info.open.check_room(added, info.open_max, &info.numbering);
        capacity_check.map_err(ClientError::SubmitRefused)?;
        Ok(info.numbering)
    }

    /// Returns the identity of a task that this client has submitted or learned of.
    pub fn identify(&self, task: TaskId) -> Option<TaskIdentity> {
        self.identity.with_numbering(|numbering| numbering.identify(task))?
    }

    /// Returns the ids that the master is known to have issued, without asking it.
    pub fn known_numbering(&self) -> Numbering {
        self.identity.with_numbering(Numbering::clone).unwrap_or_default()
    }

    /// Returns the master's id, once it has answered a request.
    pub fn master_id(&self) -> MasterId {
        self.identity.with_numbering(|numbering| numbering.master).unwrap_or_default()
    }

    /// Makes all later calls fail if the master loses any of `tasks`, for example because it is
    /// restored from a backup. This is automatic for submitted and watched tasks.
    pub fn rely_on(&self, tasks: &TaskSet) {
        // The last range is enough, because only the highest task number is recorded.
        self.identity.record_used_tasks(tasks.ranges().next_back().as_slice());
    }

    /// Returns the states of issued `tasks` as recorded in the master's journal, in order.
    pub async fn task_states(&self, tasks: &TaskSet) -> Result<Vec<StateRange>, ClientError> {
        let mut states = Vec::new();
        let mut next_range = remaining_range(tasks, TaskId(0));
        while let Some(range) = next_range {
            let page = self.request(QueryStates { range }.into(), ReplySender::States).await?;
            // Continue after the page's last task. The `max` ensures that the loop advances.
            next_range =
                page.last().and_then(|last| remaining_range(tasks, last.range.1.max(range.0)));
            for entry in page {
                for range in tasks.present_in(entry.range) {
                    StateRange { range, ..entry }.append_to(&mut states);
                }
            }
        }
        Ok(states)
    }

    /// Returns the `tasks` that are unfinished or have undelivered outcomes.
    pub async fn pending(&self, tasks: &TaskSet) -> Result<TaskSet, ClientError> {
        let is_pending =
            |entry: &StateRange| entry.is_undelivered || entry.state == KnownState::Open;
        let states = self.task_states(tasks).await?;
        Ok(states.into_iter().filter(is_pending).map(|entry| entry.range).collect())
    }

    /// Visits the master's records of `tasks`, in order.
    pub async fn visit_tasks(
        &self,
        tasks: &TaskSet,
        mut visit: impl FnMut(TaskRecord),
    ) -> Result<(), ClientError> {
        let mut last_seen = TaskId(0);
        while let Some((first, last)) = remaining_range(tasks, last_seen) {
            let page = self.list_tasks(first, last).await?;
            last_seen = page.last().map_or(last, |record| record.task.max(first));
            page.into_iter().filter(|record| tasks.contains(record.task)).for_each(&mut visit);
        }
        Ok(())
    }

    /// Returns the latest retry of each of `tasks` that has been retried, from any computer.
    pub async fn find_retries(
        &self,
        tasks: &TaskSet,
    ) -> Result<BTreeMap<TaskId, TaskId>, ClientError> {
        let mut links = BTreeMap::new();
        let mut unexamined = tasks.clone();
        while !unexamined.is_empty() {
            let mut retries = TaskSet::default();
            let add = |record: TaskRecord| {
                if let Some(retry) = record.retried_as.filter(|retry| *retry > record.task) {
                    links.insert(record.task, retry);
                    retries.insert(retry);
                }
            };
            self.visit_tasks(&unexamined, add).await?;
            unexamined = retries.difference(tasks);
        }
        let latest =
            |task| std::iter::successors(Some(task), |task| links.get(task).copied()).last();
        let retried = links.iter().filter(|(task, _)| tasks.contains(**task));
        Ok(retried.filter_map(|(task, retry)| Some((*task, latest(*retry)?))).collect())
    }

    /// Cancels superseded tasks, waits until they have stopped, and discards their results.
    pub async fn discard(&self, tasks: &TaskSet) -> Result<(), ClientError> {
        for ranges in Vec::from_iter(tasks.ranges()).chunks(RANGES_MAX) {
            // Wait for the exit, because a task that runs in the user's directory could still
            // overwrite the files of its replacement.
            self.stop(ranges.to_vec()).await?;
            let tasks: Vec<TaskId> = ranges.iter().copied().flat_map(tasks_of).collect();
            self.mark_delivered(&tasks).await?;
        }
        Ok(())
    }

    pub(super) async fn queue_info(&self) -> Result<QueueInfo, ClientError> {
        if let Some(info) = self.request(DescribeQueue {}.into(), ReplySender::Queue).await? {
            return Ok(info);
        }
        // A foreman does not answer `DescribeQueue`, so derive the answer from its status.
        let status = self.status().await?;
        let numbering = self.identity.note_status(&status);
        Ok(QueueInfo {
            numbering,
            open: QueueSize::of(status.tasks.waiting.saturating_add(status.tasks.leased), 0),
            open_max: QueueSize::DEFAULT_MAX,
            owner: None,
        })
    }
}

/// Returns the smallest range that covers all `tasks` after `last_seen`.
fn remaining_range(tasks: &TaskSet, last_seen: TaskId) -> Option<TaskRange> {
    let (_, last) = tasks.ranges().next_back()?;
    let (first, _) = tasks.present_in((TaskId(last_seen.0.checked_add(1)?), last)).next()?;
    Some((first, last))
}
