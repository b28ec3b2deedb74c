//! Aggregates a master's event log into a project's history, in one pass and in bounded memory.
//!
//! - [`History`] holds the aggregate, with time series in `buckets` and distributions in
//!   `run_times`.
//! - [`figures`], [`tables`] and [`page`] display it.

mod buckets;
pub mod figures;
pub mod page;
pub mod people;
mod pools;
pub mod prediction;
mod run_times;
pub mod tables;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::io::{self, BufRead};

use muster_proto::logs::failure_groups::FailureGroups;
use muster_proto::logs::load_history::LoadHistory;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::text::quantity::counted;

pub use buckets::{Buckets, Slots};
pub use muster_proto::logs::event::Event;
pub use pools::{PoolSizes, pool_label};
pub use run_times::RunTimes;

/// Parses a line of an event log. Returns `None` if the line is not an event.
pub fn parse_event(line: &str) -> Option<Event> {
    serde_json::from_str(line).ok()
}

/// The aggregated contents of an event log.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub submitted: u64,
    /// Tasks that succeeded.
    pub done: u64,
    pub failed: u64,
    pub cancelled: u64,
    /// Cancelled tasks that had no attempt.
    pub cancelled_unassigned: u64,
    /// Failed tasks that had no attempt.
    pub failed_unassigned: u64,
    /// One more than the highest task ID in any submit.
    next_task: u64,
    /// Total number of attempts of the tasks that have ended.
    pub attempts: u64,
    /// The number of attempts that were followed by another attempt, by cause.
    pub repeated_attempts: BTreeMap<String, u64>,
    /// The total core time in seconds, counting only the last attempt of each ended task.
    pub core_s: f64,
    /// Task counts over time.
    pub buckets: Buckets,
    /// Periodic samples of the task counts. An event log may have none.
    pub load: LoadHistory,
    /// The available slots over time.
    pub slots: Slots,
    /// The size of each pool over time.
    pub pools: PoolSizes,
    pub sites: BTreeMap<String, TaskStats>,
    pub people: people::People,
    pub categories: BTreeMap<String, TaskStats>,
    /// Failed tasks, grouped by failure pattern.
    pub failures: FailureGroups,
    /// A min-heap of the slowest tasks.
    slowest: BinaryHeap<Reverse<SlowTask>>,
    /// The number of lines that could not be parsed.
    pub unreadable_lines: u64,
}

/// Statistics for the ended tasks of one site or category.
#[derive(Clone, Debug, Default)]
pub struct TaskStats {
    /// Tasks that succeeded.
    pub done: u64,
    pub failed: u64,
    /// The core time of the tasks' last attempts, in seconds.
    pub core_s: f64,
    /// The run times of successful tasks.
    pub run_times: RunTimes,
    /// The highest peak memory of any task.
    pub memory_bytes: u64,
    /// The total input size. A shared input is counted once per task.
    pub input_bytes: u64,
    /// The total output size.
    pub output_bytes: u64,
    /// The run time at which a task is aborted as a straggler, as a percentage of the mean run
    /// time. Taken from the task that ended last.
    pub fast_abort_percent: Option<u32>,
    /// The hosts that ran the tasks, up to `HOSTS_MAX`.
    pub hosts: BTreeSet<String>,
}

/// One of the longest-running tasks. Tasks are ordered by run time first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlowTask {
    /// The run time in milliseconds.
    pub wall_ms: u64,
    pub task: u64,
    /// The site, host and command.
    pub description: String,
}

impl History {
    /// Reads a log. An incomplete last line is skipped.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn read(log: impl BufRead) -> io::Result<History> {
        let mut history = History::default();
        for line in log.lines() {
            history.add_line(&line?);
        }
        Ok(history)
    }

    /// Adds a line of the log.
    pub fn add_line(&mut self, line: &str) {
        match parse_event(line) {
            Some(event) => self.add(&event),
            None => self.unreadable_lines += 1,
        }
    }

    pub fn add(&mut self, event: &Event) {
        match event {
            Event::TaskEnded(record) => self.add_ended(record),
            Event::TasksSubmitted { first, count, submitted_ms, submitter } => {
                self.people.add_submit(first.unwrap_or_default(), *count, submitter.as_deref());
                let next = first.map_or(0, |first| first.0.saturating_add(*count));
                self.next_task = self.next_task.max(next);
                self.add_submitted(*count, *submitted_ms);
            }
            Event::TasksRetried { tasks, retried_ms } => {
                self.failures.add_retries(tasks);
                // Each pair is (failed task, the new task that retries it). If a client submitted
                // the new task, a `TasksSubmitted` event has already counted it and moved
                // `next_task` past its ID. Count only the other new tasks here.
                let new_retries = tasks.iter().filter(|(_, new)| new.0 >= self.next_task);
                for (failed, new) in new_retries.clone() {
                    self.people.add_retry(*failed, *new);
                }
                self.add_submitted(new_retries.count() as u64, *retried_ms);
            }
            Event::AttemptRepeated { cause, .. } => {
                *bounded_entry(&mut self.repeated_attempts, cause.clone(), CAUSES_MAX) += 1;
            }
            Event::SlotsChanged { site, name, slots, at_ms: Some(at_ms), .. } => {
                self.buckets.extend_to(*at_ms);
                self.slots.set(*at_ms, site.clone(), name.clone(), *slots);
            }
            Event::PoolChanged { site, pool, size, at_ms: Some(at_ms) } => {
                self.buckets.extend_to(*at_ms);
                self.pools.set(*at_ms, pool_label(site, pool), *size);
            }
            Event::TasksStarted { at_ms: Some(at_ms), .. } => self.buckets.extend_to(*at_ms),
            Event::LoadSampled(sample) => {
                self.buckets.extend_to(sample.begin_ms());
                self.buckets.extend_to(sample.at_ms);
                self.load.add(sample.clone());
            }
            Event::CoreTimeUsed { person, core_time, .. } => {
                self.people.set_all_attempts_time(person, core_time.as_secs_f64())
            }
            Event::SlotsChanged { .. }
            | Event::PoolChanged { .. }
            | Event::TasksStarted { .. }
            | Event::AttemptsOverlapped { .. }
            | Event::OutputLost { .. }
            | Event::ProblemLasted { .. }
            | Event::ProblemEnded { .. }
            | Event::Other => {}
        }
    }

    fn add_submitted(&mut self, count: u64, at_ms: Option<u64>) {
        self.submitted += count;
        if let Some(at_ms) = at_ms {
            self.buckets.add_submitted(at_ms, count);
        }
    }

    /// Adds a task that has ended.
    pub fn add_ended(&mut self, record: &TaskRecord) {
        self.attempts += u64::from(record.attempts);
        let wall_s = record.wall.as_secs_f64();
        // Assume one core if the event log has no number.
        let cores_milli = match record.cores_milli {
            0 => 1_000,
            known => known,
        };
        let core_s = wall_s * f64::from(cores_milli) / 1e3;
        self.core_s += core_s;
        match record.state {
            TaskState::Done => self.done += 1,
            TaskState::Failed => {
                self.failed += 1;
                self.failed_unassigned += u64::from(record.attempts == 0);
            }
            TaskState::Cancelled => {
                self.cancelled += 1;
                self.cancelled_unassigned += u64::from(record.attempts == 0);
            }
            TaskState::Waiting | TaskState::Running => return,
        }
        if let Some(ended_ms) = record.attempt_end_ms() {
            let wall_ms = record.wall.0 / 1_000;
            let is_done = record.state == TaskState::Done;
            self.buckets.add_ended(ended_ms, wall_ms, is_done);
        }
        let sites = bounded_entry(&mut self.sites, record.site.clone(), GROUPS_MAX);
        sites.add(record, core_s);
        let categories = bounded_entry(&mut self.categories, record.category.clone(), GROUPS_MAX);
        categories.add(record, core_s);
        self.people.add_ended(record, core_s);
        self.failures.add_ended(record);
        let wall_ms = record.wall.0 / 1_000;
        // The top of the heap is the fastest listed task.
        let is_slow = |Reverse(shortest): &Reverse<SlowTask>| shortest.wall_ms < wall_ms;
        if self.slowest.len() < SLOWEST_MAX || self.slowest.peek().is_some_and(is_slow) {
            let description =
                format!("{}/{}: {}", record.site, record.host, record.shown_command().join(" "));
            self.slowest.push(Reverse(SlowTask { wall_ms, task: record.task.0, description }));
            if self.slowest.len() > SLOWEST_MAX {
                self.slowest.pop();
            }
        }
    }

    /// Returns the longest-running tasks, longest first.
    pub fn slowest(&self) -> Vec<SlowTask> {
        let mut slowest: Vec<&SlowTask> = self.slowest.iter().map(|slow| &slow.0).collect();
        slowest.sort_by_key(|slow| (Reverse(slow.wall_ms), slow.task));
        slowest.into_iter().cloned().collect()
    }

    /// Returns notes for the reader of a report, mainly about tasks that the counts and tables
    /// omit.
    pub fn notes(&self) -> Vec<String> {
        let open = self.load.samples().last().map_or(0, |sample| sample.phases.open());
        let open = open.min(self.submitted.saturating_sub(self.ended()));
        let dropped = self.dropped_tasks();
        let mut notes = Vec::new();
        if open > 0 {
            let tasks = if open == 1 { "task is" } else { "tasks are" };
            notes.push(format!(
                "{open} {tasks} open: the curves include open tasks, the counts and tables do not."
            ));
        }
        let repaired: u64 = self.failures.largest().iter().map(|(_, first)| first.repaired).sum();
        if repaired > 0 {
            notes.push(format!(
                "Retries have repaired {repaired} of {}.",
                counted(self.failed, "failed task")
            ));
        }
        notes.extend(self.warn_of_idle_cores().filter(|_| open + dropped == 0));
        if dropped > 0 {
            notes.push(format!(
                "The event log has dropped {dropped} earlier tasks: the curves include them, the \
                 counts and tables do not."
            ));
        }
        // `open`, the number of unfinished tasks, comes from the last sample and may be out of
        // date. Mention any remaining tasks, so that the numbers on the page add up to the
        // submitted total.
        let accounted = self.ended().saturating_add(open).saturating_add(dropped);
        if open > 0 && self.submitted > accounted {
            let others = counted(self.submitted - accounted, "other task");
            notes.push(format!("The event log has no outcome for {others}."));
        }
        notes
    }

    /// Returns a warning if tasks used less than half of the core time that workers offered while
    /// tasks were queued.
    fn warn_of_idle_cores(&self) -> Option<String> {
        let samples_with_queue =
            self.load.samples().iter().filter(|sample| sample.phases.queued > 0);
        let offered_core_s: f64 = samples_with_queue
            .map(|sample| self.slots.core_seconds(sample.begin_ms(), sample.at_ms))
            .sum::<Option<f64>>()?;
        (offered_core_s > 60.0 && self.core_s < offered_core_s / 2.0).then(|| {
            format!(
                "While tasks were queued, workers offered {} of core time, but tasks used only {}. The rest was idle, or went to other projects.",
                crate::amounts::seconds(offered_core_s), crate::amounts::seconds(self.core_s)
            )
        })
    }

    /// Returns the number of ended tasks whose events were dropped from the size-limited log.
    fn dropped_tasks(&self) -> u64 {
        let last = self.load.samples().last();
        last.map_or(0, |sample| sample.phases.ended().saturating_sub(self.ended()))
    }

    /// The number of tasks that have ended.
    pub fn ended(&self) -> u64 {
        self.done + self.failed + self.cancelled
    }

    /// The run times of all tasks that succeeded.
    pub fn run_times(&self) -> RunTimes {
        let mut merged = RunTimes::default();
        self.sites.values().for_each(|site| merged.merge(&site.run_times));
        merged
    }

    /// Returns the number of hosts that have run tasks.
    pub fn hosts(&self) -> usize {
        self.sites.values().map(|site| site.hosts.len()).sum()
    }
}

impl TaskStats {
    fn add(&mut self, record: &TaskRecord, core_s: f64) {
        match record.state {
            TaskState::Done => {
                self.done += 1;
                self.run_times.add(record.wall.as_secs_f64());
            }
            TaskState::Failed => self.failed += 1,
            TaskState::Cancelled | TaskState::Waiting | TaskState::Running => {}
        }
        self.core_s += core_s;
        self.input_bytes = self.input_bytes.saturating_add(record.input_bytes);
        self.output_bytes = self.output_bytes.saturating_add(record.output_bytes);
        self.fast_abort_percent = record.fast_abort_percent;
        self.memory_bytes = self.memory_bytes.max(record.memory_bytes);
        if self.hosts.len() < HOSTS_MAX && !record.host.is_empty() {
            self.hosts.insert(record.host.clone());
        }
    }
}

/// Returns the entry for `key`, or the shared `OTHERS` entry if the map already has `max_keys`.
fn bounded_entry<V: Default>(
    map: &mut BTreeMap<String, V>,
    key: String,
    max_keys: usize,
) -> &mut V {
    let key = if map.len() < max_keys || map.contains_key(&key) { key } else { OTHERS.to_owned() };
    map.entry(key).or_default()
}

/// The key under which groups beyond a limit are counted together.
const OTHERS: &str = "(others)";
/// The maximum number of distinct sites, categories, pools or people.
const GROUPS_MAX: usize = 200;
/// The maximum number of distinct causes of repeated attempts.
const CAUSES_MAX: usize = 50;
/// The maximum number of hosts counted per site or category.
const HOSTS_MAX: usize = 20_000;
/// Maximum number of tasks in the list of slowest tasks.
const SLOWEST_MAX: usize = 15;
