//! Reads jobs from a master's task records, and maps their states to Slurm's job states.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::Result;
use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::outcome::{Failure, Resource};
use muster_session::Client;

use crate::allocation::Allocation;
use crate::batch::ScriptEnd;
use crate::host::now_s;
use crate::job::{Element, SbatchJob};
use crate::spool::Run;

/// A job with its state.
#[derive(Debug)]
pub struct JobWithState {
    /// The job's number and description, and its array element if it is part of a job array.
    pub allocation: Allocation,
    /// The record of the job's latest task.
    pub record: TaskRecord,
    latest_attempt: OnceCell<Option<Run>>,
}

/// A Slurm job state: its name and its abbreviation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State(pub &'static str, pub &'static str);

impl State {
    pub const PENDING: State = State("PENDING", "PD");
    pub const RUNNING: State = State("RUNNING", "R");
    pub const COMPLETED: State = State("COMPLETED", "CD");
    pub const FAILED: State = State("FAILED", "F");
    pub const CANCELLED: State = State("CANCELLED", "CA");
    pub const TIMEOUT: State = State("TIMEOUT", "TO");
    pub const OUT_OF_MEMORY: State = State("OUT_OF_MEMORY", "OOM");
    pub const NODE_FAIL: State = State("NODE_FAIL", "NF");
}

/// Returns all jobs from number `first` onwards, in order.
pub async fn list_from(client: &Client, first: u64) -> Result<Vec<JobWithState>> {
    Ok(jobs_from_records(fetch_records(client, first, u64::MAX).await?))
}

/// Returns all unfinished jobs, and possibly some finished ones. It scans backwards from the newest
/// task until it has seen every unfinished task.
pub async fn list_unfinished(client: &Client) -> Result<Vec<JobWithState>> {
    // Read the last task ID before counting the unfinished tasks. If a task is submitted between
    // the two calls, the scan looks for one task too many. It then takes longer, but misses no job.
    let numbering = client.numbering().await?;
    let tasks = client.status().await?.tasks;
    let mut pages = Vec::new();
    let mut unfinished_left = tasks.waiting + tasks.leased;
    let mut next_to_read = numbering.last_task();
    while let Some(TaskId(last)) = next_to_read.filter(|_| unfinished_left > 0) {
        let before = last.saturating_sub(PAGE_TASKS);
        let page = fetch_records(client, before + 1, last).await?;
        unfinished_left = unfinished_left
            .saturating_sub(page.iter().filter(|record| is_unfinished(record)).count() as u64);
        pages.push(page);
        next_to_read = numbering.last_up_to(TaskId(before));
    }
    Ok(jobs_from_records(pages.into_iter().rev().flatten()))
}

/// Returns the task records in a range that are Slurm jobs or unfinished. `list_unfinished` needs
/// all unfinished tasks to know when to stop.
async fn fetch_records(client: &Client, mut first: u64, last: u64) -> Result<Vec<TaskRecord>> {
    let mut relevant = Vec::new();
    while first <= last {
        let page = client.list_tasks(TaskId(first), TaskId(last)).await?;
        let Some(last_record) = page.last() else {
            break;
        };
        first = last_record.task.0 + 1;
        relevant.extend(
            page.into_iter().filter(|record| record.batch_job.is_some() || is_unfinished(record)),
        );
    }
    Ok(relevant)
}

fn jobs_from_records(records: impl IntoIterator<Item = TaskRecord>) -> Vec<JobWithState> {
    let mut jobs = BTreeMap::new();
    let oldest_s = now_s().saturating_sub(RETENTION_S);
    // The last JSON description and its parsed form. The elements of an array are consecutive and
    // share one description, so it is parsed only once.
    let mut cached: (String, Option<Rc<SbatchJob>>) = Default::default();
    for mut record in records {
        let Some(description) = record.batch_job.take() else {
            continue;
        };
        if description != cached.0 {
            (cached.1, cached.0) = (serde_json::from_str(&description).ok(), description);
        }
        let Some(mut job) = cached.1.clone() else {
            continue;
        };
        // Only an updated job needs its own copy of the description.
        if let Some(limits) = &record.batch_limits {
            let mut current = SbatchJob::clone(&job);
            current.set_limits(limits);
            if current != *job {
                job = Rc::new(current);
            }
        }
        // A job's number is its task's ID. A job that was requeued after it ended has a new task
        // but keeps its number, so the new record replaces the old one in `jobs`.
        let number = job.number.unwrap_or(record.task.0);
        let allocation = Allocation { number, element: Element::of_command(&record.command), job };
        jobs.insert(number, JobWithState { allocation, record, latest_attempt: OnceCell::new() });
    }
    jobs.into_values().filter(|job| job.end_s().is_none_or(|end_s| end_s >= oldest_s)).collect()
}

fn is_unfinished(record: &TaskRecord) -> bool {
    matches!(record.state, TaskState::Waiting | TaskState::Running)
}

impl JobWithState {
    pub fn job(&self) -> &SbatchJob {
        &self.allocation.job
    }

    pub fn is_open(&self) -> bool {
        is_unfinished(&self.record)
    }

    /// Returns the job's latest attempt, if there was one and this user may read it.
    pub fn attempt(&self) -> Option<&Run> {
        self.latest_attempt.get_or_init(|| self.allocation.files().read_attempt()).as_ref()
    }

    pub fn state(&self) -> State {
        // The master also reports a task as running while it is only queued at a worker, so check
        // the attempt file that a job writes when it starts. If not even the job's script is
        // visible, the job belongs to another user, and we assume that it has started.
        let has_started = || {
            self.attempt()
                .map_or_else(|| !self.allocation.files().script().exists(), |run| run.is_running)
        };
        match (self.record.state, &self.record.failure) {
            (TaskState::Running, _) if has_started() => State::RUNNING,
            (TaskState::Waiting | TaskState::Running, _) => State::PENDING,
            (TaskState::Done, _) => State::COMPLETED,
            (TaskState::Cancelled, _) | (_, Some(Failure::Dependency(_))) => State::CANCELLED,
            (_, Some(Failure::TimeLimit)) => State::TIMEOUT,
            (_, Some(Failure::Exhausted { resource: Resource::Memory, .. })) => {
                State::OUT_OF_MEMORY
            }
            (_, Some(Failure::LostTooOften)) => State::NODE_FAIL,
            _ if ScriptEnd::of_line(&self.record.stderr) == Some(ScriptEnd::Interrupted) => {
                State::NODE_FAIL
            }
            _ => State::FAILED,
        }
    }

    /// Returns (the script's exit code, the signal that killed the script). Each is 0 if it does
    /// not apply. An out-of-memory job gets Slurm's special value `0:125`.
    pub fn exit(&self) -> (i32, i32) {
        match (self.state(), ScriptEnd::of_line(&self.record.stderr)) {
            (State::FAILED, Some(ScriptEnd::Exit(code))) => (code, 0),
            (State::FAILED, Some(ScriptEnd::Signal(signal))) => (0, signal),
            (State::FAILED | State::NODE_FAIL, _) => (1, 0),
            (State::OUT_OF_MEMORY, _) => (0, 125),
            _ => (0, 0),
        }
    }

    pub fn reason(&self) -> &'static str {
        match self.state() {
            State::PENDING if self.record.is_held => "JobHeldUser",
            State::PENDING
                if self.job().dependency.is_some() && self.record.state == TaskState::Waiting =>
            {
                "Dependency"
            }
            State::PENDING => "Resources",
            State::CANCELLED if self.record.state == TaskState::Failed => {
                "DependencyNeverSatisfied"
            }
            State::FAILED if ScriptEnd::of_line(&self.record.stderr).is_none() => {
                "JobLaunchFailure"
            }
            State::FAILED => "NonZeroExitCode",
            State::TIMEOUT => "TimeLimit",
            State::OUT_OF_MEMORY => "OutOfMemory",
            State::NODE_FAIL => "NodeDown",
            _ => "None",
        }
    }

    /// Returns the host on which the job runs or ran.
    pub fn host(&self) -> Option<&str> {
        let host = self.attempt().map_or(&self.record.host, |run| &run.host);
        (self.state() != State::PENDING && !host.is_empty()).then_some(host)
    }

    pub fn submit_s(&self) -> Option<u64> {
        self.record.submitted_ms.map(|ms| ms / 1_000)
    }

    pub fn start_s(&self) -> Option<u64> {
        match self.state() {
            State::RUNNING => self.attempt().map(|run| run.start_s),
            _ if self.record.host.is_empty() => None,
            _ => self.end_s().map(|end_s| end_s.saturating_sub(self.record.wall.0 / 1_000_000)),
        }
    }

    pub fn end_s(&self) -> Option<u64> {
        // Fall back to the submit time, because an end event that was logged again after a crash
        // has no timestamp.
        let ended_ms = self.record.ended_ms.or(self.record.submitted_ms);
        ended_ms.filter(|_| !self.is_open()).map(|ms| ms / 1_000)
    }

    pub fn elapsed_s(&self) -> u64 {
        self.start_s()
            .map_or(0, |start_s| self.end_s().unwrap_or_else(now_s).saturating_sub(start_s))
    }

    /// Returns whether `squeue` and `scontrol` list the job even if it is not requested by ID.
    pub fn is_recent(&self) -> bool {
        self.end_s().is_none_or(|end_s| end_s + RECENT_S >= now_s())
    }
}

/// How long a finished job can still be looked up.
pub const RETENTION_S: u64 = 7 * 86_400;
/// How long a finished job is listed by default, like Slurm's `MinJobAge`.
pub const RECENT_S: u64 = 300;
const PAGE_TASKS: u64 = 1_000;
