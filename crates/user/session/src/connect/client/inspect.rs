//! Read-only queries: overview, workers, tasks by phase, failures, history and events.
//!
//! A query returns `None` if a foreman answers instead of a master, or if the query needs an event
//! log that the master does not keep.

use std::sync::atomic::Ordering;

use muster_proto::TaskId;
use muster_proto::logs::load_history::LoadSample;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::Phase;
use muster_proto::usage::{Usage, UsageAccount, hour_of};
use muster_proto::wire::{
    Answer, EventLines, Inspect, LogPosition, Overview, Question, WorkerPage,
};

use super::session::ReplySender;
use super::{Client, ClientError, TaskRange};

impl Client {
    /// Returns an overview that the master can give without asking its sites. The query is cheap
    /// for a project of any size.
    pub async fn overview(&self) -> Result<Option<Overview>, ClientError> {
        let Answer::Overview(overview) = self.inspect(Question::Overview).await? else {
            return Ok(None);
        };
        Ok(Some(*overview))
    }

    /// Returns all workers, including those behind foremen, with the tasks of this project that
    /// they run. Merges the master's pages into one.
    pub async fn workers(&self) -> Result<WorkerPage, ClientError> {
        let mut merged_page = WorkerPage::default();
        loop {
            let after = merged_page.workers.last().map(|last| last.key.clone());
            let question = Question::Workers { master: None, after: after.clone() };
            let Answer::Workers(page) = self.inspect(question).await? else {
                return Ok(merged_page);
            };
            // Continue after a truncated page only if it advanced, so that the loop cannot repeat.
            let has_more =
                page.is_cut && page.workers.last().map(|last| &last.key) > after.as_ref();
            merged_page.workers.extend(page.workers);
            merged_page.tasks_at_sites.extend(page.tasks_at_sites);
            for note in page.notes {
                if !merged_page.notes.contains(&note) {
                    merged_page.notes.push(note);
                }
            }
            if !has_more {
                return Ok(merged_page);
            }
        }
    }

    /// Returns the first page of the tasks in a range that may be in `phase`, in order. Some may
    /// turn out to be in another phase. Use
    /// [`TaskPlaces`](crate::connect::task_places::TaskPlaces) to filter those out.
    pub async fn list_phase(
        &self,
        (first, last): TaskRange,
        phase: Phase,
    ) -> Result<Vec<TaskRecord>, ClientError> {
        if phase != Phase::Done
            && let Some(records) =
                self.query_task_records(Question::Tasks((first, last), phase)).await?
        {
            return Ok(records);
        }
        self.list_tasks(first, last).await
    }

    /// Returns the first page of the tasks in `range` that wait in the same queue as task `other`.
    pub async fn list_queue(
        &self,
        range: TaskRange,
        other: TaskId,
    ) -> Result<Vec<TaskRecord>, ClientError> {
        Ok(self
            .query_task_records(Question::TasksQueuedWith(range, other))
            .await?
            .unwrap_or_default())
    }

    /// Returns the most common failures, each as a task count and the first affected task.
    pub async fn failures(&self) -> Result<Option<Vec<(u64, TaskRecord)>>, ClientError> {
        let Answer::Failures(groups) = self.inspect(Question::Failures).await? else {
            return Ok(None);
        };
        let parse =
            |(count, line): &(u64, String)| Some((*count, serde_json::from_str(line).ok()?));
        Ok(groups.iter().map(parse).collect())
    }

    /// Returns the load of the project over time, downsampled, the oldest sample first.
    pub async fn load_history(&self) -> Result<Option<Vec<LoadSample>>, ClientError> {
        let mut history: Vec<LoadSample> = Vec::new();
        loop {
            let after_ms = history.last().map_or(0, |last| last.at_ms);
            let Answer::History(samples) = self.inspect(Question::History(after_ms)).await? else {
                return Ok(None);
            };
            if samples.last().is_none_or(|last| last.at_ms <= after_ms) {
                return Ok(Some(history));
            }
            history.extend(samples);
        }
    }

    /// Returns one page of event log lines after a position.
    pub async fn events(&self, after: LogPosition) -> Result<Option<EventLines>, ClientError> {
        let Answer::Events(lines) = self.inspect(Question::Events(after)).await? else {
            return Ok(None);
        };
        Ok(Some(lines))
    }

    /// Returns the total resource usage of this project and of its sites' batch jobs since
    /// `since_ms` (Unix time in milliseconds).
    pub async fn usage(
        &self,
        since_ms: u64,
    ) -> Result<Option<Vec<(UsageAccount, Usage)>>, ClientError> {
        let mut totals = Vec::new();
        while let Answer::Usage(page) =
            self.inspect(Question::Usage(hour_of(since_ms), totals.len() as u64)).await?
        {
            if page.is_empty() {
                return Ok(Some(totals));
            }
            totals.extend(page);
        }
        Ok(None)
    }

    async fn query_task_records(
        &self,
        question: Question,
    ) -> Result<Option<Vec<TaskRecord>>, ClientError> {
        let Answer::Tasks(lines) = self.inspect(question).await? else {
            return Ok(None);
        };
        Ok(Some(parse_records(&lines)))
    }

    async fn inspect(&self, question: Question) -> Result<Answer, ClientError> {
        let request_id = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let frame = Inspect { ask: request_id, question }.into();
        self.request(frame, |reply| ReplySender::Inspected(request_id, reply)).await
    }
}

pub(super) fn parse_records(lines: &[String]) -> Vec<TaskRecord> {
    lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect()
}
