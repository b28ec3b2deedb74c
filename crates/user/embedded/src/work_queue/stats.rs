//! The statistics of a queue, under Work Queue's field names.

use std::collections::BTreeMap;

use muster_host::clock::wall_ms;
use muster_proto::wire::StatusReply;
use muster_session::connect::status_json::worker_count;
use muster_session::queue::{CallError, QueueRequest};
use serde_json::{Map, Value, json};

use super::result::{RESOURCE_EXHAUSTION, SUCCESS};
use super::task_table::Stage;
use super::{Manager, TaskReport};

/// Statistics by name. Muster reports 0 for values that it does not measure: transfer times, and
/// the memory, disk and GPUs of workers.
#[derive(Debug, Default)]
pub struct Stats(BTreeMap<&'static str, u64>);

/// Which tasks and workers the statistics cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatsScope<'a> {
    /// All tasks; a foreman counts as one worker.
    Master,
    /// All tasks; the workers behind each foreman are counted individually.
    Hierarchy,
    /// The tasks of a category.
    Category(&'a str),
}

impl Stats {
    /// Returns a statistic by name.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Returns all fields as JSON, including Work Queue's aliases.
    pub fn to_json(&self) -> Value {
        let mut fields = self.fields();
        fields.extend(ALIASES.map(|(alias, name)| (alias.to_owned(), self.get(name).into())));
        let ratio = |part, whole| {
            (self.get(whole) > 0).then(|| self.get(part) as f64 / self.get(whole) as f64)
        };
        let mut fields = Value::from(fields);
        fields["efficiency"] =
            json!(ratio("time_workers_execute_good", "time_workers_execute").unwrap_or(0.0));
        fields["idle_percentage"] =
            json!(1.0 - ratio("committed_cores", "total_cores").unwrap_or(1.0));
        fields["port"] = json!(self.get("port"));
        fields["priority"] = json!(0);
        fields
    }

    /// Returns the fields without aliases.
    pub(super) fn fields(&self) -> Map<String, Value> {
        FIELDS.split(' ').map(|name| (name.to_owned(), self.get(name).into())).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds `amount` to each field in the space-separated list `names`.
    pub(super) fn add(&mut self, names: &'static str, amount: u64) {
        for name in names.split(' ') {
            let sum = self.0.entry(name).or_default();
            *sum = sum.saturating_add(amount);
        }
    }

    /// Counts a task that the application has collected.
    pub(super) fn add_report(&mut self, report: &TaskReport) {
        self.add("tasks_done", 1);
        self.add("time_workers_execute", report.run_us());
        match report.result {
            SUCCESS => self.add("time_workers_execute_good", report.run_us()),
            RESOURCE_EXHAUSTION => {
                self.add("tasks_failed tasks_exhausted_attempts", 1);
                self.add("time_workers_execute_exhaustion", report.run_us());
            }
            _ => self.add("tasks_failed", 1),
        }
    }

    fn add_workers(&mut self, status: &StatusReply, scope: StatsScope<'_>) {
        // `is_below` selects the master's children: its workers and foremen.
        let links = || status.links.iter().filter(|link| link.is_below);
        let mut connected = links().count() as u64;
        let mut busy = links().filter(|link| link.leased > 0).count() as u64;
        if scope == StatsScope::Hierarchy {
            connected = worker_count(status);
            busy = connected.min(status.tasks.leased);
        }
        self.add("workers_connected workers_able workers_joined", connected);
        self.add("workers_busy", busy);
        self.add("workers_idle", connected - busy);
        for (cause, count) in &status.losses {
            match cause.as_str() {
                "evicted" | "link" => {
                    self.add("workers_joined workers_removed workers_lost", *count)
                }
                "fast_abort" => self.add("workers_fast_aborted", *count),
                _ => {}
            }
        }
        let slots = || links().map(|link| u64::from(link.slots));
        self.add(
            "capacity_tasks capacity_cores capacity_instantaneous capacity_weighted total_cores",
            slots().sum(),
        );
        self.add("committed_cores", status.tasks.leased.min(slots().sum()));
        self.add("max_cores", slots().max().unwrap_or(0));
        self.add("min_cores", slots().min().unwrap_or(0));
        self.add("bytes_sent", links().map(|link| link.sent_bytes).sum());
        self.add("bytes_received", links().map(|link| link.received_bytes).sum());
    }
}

impl Manager {
    pub fn stats(&self, scope: StatsScope<'_>) -> Result<Stats, CallError> {
        if let StatsScope::Category(name) = scope {
            return self.category_stats(name);
        }
        let status = self.listener.queue.request(QueueRequest::Status)?;
        let mut stats = Stats::default();
        for (name, amount) in self.categories.values().flat_map(|category| &category.counters.0) {
            stats.add(name, *amount);
        }
        stats.add_workers(&status, scope);
        // Tasks that this process holds back because of their category's concurrency limit.
        let held = self.tasks.open_count() - self.ids_by_number.len() as u64;
        stats.add("tasks_waiting", status.tasks.waiting + held);
        stats.add("tasks_on_workers tasks_running", status.tasks.leased);
        stats.add("tasks_with_results", self.tasks.ended_count());
        stats.add("tasks_dispatched", status.tasks.attempts);
        stats.add("workers_blocked", self.listener.block_count);
        stats.add("time_when_started", self.started_ms * 1_000);
        stats.add("time_application", wall_ms().saturating_sub(self.started_ms) * 1_000);
        stats.add("port", self.listener.queue.address().port().into());
        Ok(stats)
    }

    /// Returns the number of further tasks that would keep the workers busy.
    pub fn hungry(&self) -> Result<u64, CallError> {
        let minimum = self.settings.hungry_minimum();
        if self.tasks.open_count() < minimum {
            return Ok(minimum - self.tasks.open_count());
        }
        let stats = self.stats(StatsScope::Master)?;
        Ok(minimum.max(stats.get("total_cores")).saturating_sub(stats.get("tasks_waiting")))
    }

    fn category_stats(&self, name: &str) -> Result<Stats, CallError> {
        let counters = self.categories.get(name).map(|category| category.counters.0.clone());
        let mut stats = Stats(counters.unwrap_or_default());
        let category_tasks =
            || self.tasks.entries().iter().filter(|(_, entry)| entry.category == name);
        let running = self.find_running(category_tasks().map(|(_, entry)| entry))?;
        for (id, entry) in category_tasks() {
            let fields = match entry.stage {
                Stage::Ended { .. } => "tasks_with_results",
                Stage::Sent { .. } if running.contains(id) => "tasks_on_workers tasks_running",
                Stage::Sent { .. } | Stage::Held => "tasks_waiting",
            };
            stats.add(fields, 1);
        }
        Ok(stats)
    }
}

/// The space-separated field names, in the order of the statistics log's columns.
pub(super) const FIELDS: &str = "workers_connected workers_init workers_idle workers_busy workers_able workers_joined workers_removed \
    workers_released workers_idled_out workers_fast_aborted workers_blocked workers_lost tasks_waiting \
    tasks_on_workers tasks_running tasks_with_results tasks_submitted tasks_dispatched tasks_done tasks_failed \
    tasks_cancelled tasks_exhausted_attempts time_when_started time_send time_receive time_send_good \
    time_receive_good time_status_msgs time_internal time_polling time_application time_workers_execute \
    time_workers_execute_good time_workers_execute_exhaustion bytes_sent bytes_received bandwidth capacity_tasks \
    capacity_cores capacity_memory capacity_disk capacity_gpus capacity_instantaneous capacity_weighted \
    total_cores total_memory total_disk total_gpus committed_cores committed_memory committed_disk committed_gpus \
    max_cores max_memory max_disk max_gpus min_cores min_memory min_disk min_gpus manager_load";

/// Pairs of one of Work Queue's aliases and the field's name.
const ALIASES: [(&str, &str); 28] = [
    ("total_workers_connected", "workers_connected"),
    ("total_workers_joined", "workers_joined"),
    ("total_workers_removed", "workers_removed"),
    ("total_workers_lost", "workers_lost"),
    ("total_workers_idled_out", "workers_idled_out"),
    ("total_workers_fast_aborted", "workers_fast_aborted"),
    ("workers_blacklisted", "workers_blocked"),
    ("workers_slow", "workers_fast_aborted"),
    ("workers_ready", "workers_idle"),
    ("workers_full", "workers_busy"),
    ("total_worker_slots", "capacity_tasks"),
    ("avg_capacity", "capacity_weighted"),
    ("capacity", "capacity_tasks"),
    ("tasks_complete", "tasks_with_results"),
    ("total_tasks_dispatched", "tasks_dispatched"),
    ("total_tasks_complete", "tasks_done"),
    ("total_tasks_failed", "tasks_failed"),
    ("total_tasks_cancelled", "tasks_cancelled"),
    ("total_exhausted_attempts", "tasks_exhausted_attempts"),
    ("start_time", "time_when_started"),
    ("total_send_time", "time_send"),
    ("total_receive_time", "time_receive"),
    ("total_good_transfer_time", "time_send_good"),
    ("total_execute_time", "time_workers_execute"),
    ("total_good_execute_time", "time_workers_execute_good"),
    ("total_exhausted_execute_time", "time_workers_execute_exhaustion"),
    ("total_bytes_sent", "bytes_sent"),
    ("total_bytes_received", "bytes_received"),
];
