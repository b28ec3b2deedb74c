//! Looks up tasks for the list views, and the details of a single task.

use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::{ExplainSubject, OutputSource};
use muster_report::live::pages::{LiveOutput, PhaseFilter, TaskListFilter};
use muster_session::connect::task_places::TaskPlaces;
use muster_session::{Client, ClientError};
use tokio::time::timeout;

/// One page of search results.
#[derive(Debug, Default)]
pub(crate) struct FoundTasks {
    pub records: Vec<TaskRecord>,
    /// The task at which the next page starts.
    pub next: Option<u64>,
    /// Warnings that the results may be incomplete.
    pub notes: Vec<String>,
}

/// The data for a task's detail page.
#[derive(Debug, Default)]
pub(crate) struct TaskDetails {
    pub record: Option<TaskRecord>,
    pub output: LiveOutput,
    pub history: Vec<String>,
}

/// Finds the tasks in `within` that match `filter`. Stops when a page is full or after `LIST_REQUESTS_MAX`
/// requests.
pub(crate) async fn find_tasks(
    client: &Client,
    filter: &TaskListFilter,
    within: &TaskSet,
) -> Result<FoundTasks, ClientError> {
    let includes_unfinished = !matches!(
        filter.phase_filter,
        PhaseFilter::In(Phase::Done | Phase::Failed | Phase::Cancelled)
    );
    // Ask where the unfinished tasks currently are, unless the filter excludes them anyway.
    let places =
        if includes_unfinished { TaskPlaces::query(client).await? } else { TaskPlaces::default() };
    // `failed_like` names an example task. Only tasks that failed in the same way match.
    let wanted_failure = match filter.failed_like {
        Some(task) => Some(
            fetch_record(client, task)
                .await?
                .map(|record| record.failure_pattern())
                .unwrap_or_default(),
        ),
        None => None,
    };
    let mut found = FoundTasks {
        notes: places.notes().iter().map(ToString::to_string).collect(),
        ..FoundTasks::default()
    };
    let last = within.ranges().next_back().map_or(TaskId(0), |(_, last)| last);
    let mut from = TaskId(filter.from);
    for _ in 0..LIST_REQUESTS_MAX {
        let Some((first, _)) =
            (from <= last).then(|| within.present_in((from, last)).next()).flatten()
        else {
            return Ok(found);
        };
        let records = list(client, filter, (first, last)).await?;
        let Some(last_listed) = records.last().map(|record| record.task) else {
            return Ok(found);
        };
        for mut record in records {
            places.fill_in(&mut record);
            let matches_pattern = wanted_failure
                .as_ref()
                .is_none_or(|wanted_failure| *wanted_failure == record.failure_pattern());
            if matches_pattern && within.contains(record.task) && filter.includes(&record) {
                if found.records.len() == TASKS_MAX {
                    found.next = Some(record.task.0);
                    return Ok(found);
                }
                found.records.push(record);
            }
        }
        from = TaskId(last_listed.0.saturating_add(1));
    }
    found.next = Some(from.0);
    Ok(found)
}

async fn list(
    client: &Client,
    filter: &TaskListFilter,
    range: TaskRange,
) -> Result<Vec<TaskRecord>, ClientError> {
    let (first, last) = range;
    match (filter.queued_with, filter.phase_filter) {
        (Some(task_in_queue), _) => client.list_queue(range, task_in_queue).await,
        (None, PhaseFilter::In(phase)) => client.list_phase(range, phase).await,
        (None, PhaseFilter::All | PhaseFilter::Open) => client.list_tasks(first, last).await,
    }
}

/// Fetches a task's record and history. For a running task, also fetches its worker and the tail of
/// its output.
pub(crate) async fn describe_task(
    client: &Client,
    task: TaskId,
) -> Result<TaskDetails, ClientError> {
    let (record, history) =
        tokio::try_join!(fetch_record(client, task), client.explain(ExplainSubject::Task(task)))?;
    let mut details = TaskDetails { record, history, ..TaskDetails::default() };
    if let Some(record) =
        details.record.as_mut().filter(|record| record.state == TaskState::Running)
    {
        let stdout = tail(client, task, OutputSource::Stdout);
        let stderr = tail(client, task, OutputSource::Stderr);
        let (places, stdout, stderr) = tokio::try_join!(TaskPlaces::query(client), stdout, stderr)?;
        places.fill_in(record);
        details.output = LiveOutput { stdout, stderr };
    }
    Ok(details)
}

async fn fetch_record(client: &Client, task: TaskId) -> Result<Option<TaskRecord>, ClientError> {
    Ok(client.list_tasks(task, task).await?.into_iter().next())
}

/// Returns the tail of a running task's stream, or an empty string on timeout.
async fn tail(client: &Client, task: TaskId, source: OutputSource) -> Result<String, ClientError> {
    let read = async {
        // Read past the end first, to learn the stream's current length.
        let Ok(end) = client.read_output(task, source.clone(), u64::MAX).await? else {
            return Ok(String::new());
        };
        let chunk = client.read_output(task, source, end.at.saturating_sub(TAIL_BYTES)).await?;
        Ok(chunk
            .map(|chunk| String::from_utf8_lossy(&chunk.bytes).into_owned())
            .unwrap_or_default())
    };
    timeout(TAIL_TIMEOUT, read).await.unwrap_or_else(|_| Ok(String::new()))
}

/// Maximum number of tasks on a page.
const TASKS_MAX: usize = 100;
/// The maximum number of list requests per page.
const LIST_REQUESTS_MAX: usize = 20;
/// Number of bytes shown from the end of each output stream.
const TAIL_BYTES: u64 = 4 << 10;
const TAIL_TIMEOUT: Duration = Duration::from_secs(1);
