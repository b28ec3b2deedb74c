//! Work Queue's status queries: the state of a task, and listings of tasks, workers and categories.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::Role;
use muster_session::queue::{CallError, QueueRequest};
use serde_json::{Value, json};

use super::task_table::{Entry, Stage};
use super::{Manager, StatsScope};

impl Manager {
    /// Returns a task's `WORK_QUEUE_TASK_*` state. A task that `wait` has already returned is
    /// `UNKNOWN`.
    pub fn task_state(&self, id: u64) -> Result<i32, CallError> {
        Ok(match self.tasks.entries().get(&id) {
            None => UNKNOWN,
            Some(Entry { stage: Stage::Ended { .. }, .. }) => RETRIEVED,
            Some(entry) if self.find_running([entry])?.is_empty() => READY,
            Some(_) => RUNNING,
        })
    }

    /// Returns a JSON array for `request`, which is `queue`, `tasks`, `workers` or `categories`.
    pub fn status(&self, request: &str) -> Result<Value, CallError> {
        match request {
            "queue" | "manager" => {
                let mut row = Value::from(self.stats(StatsScope::Master)?.fields());
                row["type"] = json!("wq_master");
                row["project"] = json!(self.listener.name);
                row["port"] = json!(self.listener.queue.address().port());
                Ok(json!([row]))
            }
            "task" | "tasks" => self.task_rows(),
            "worker" | "workers" => Ok(self.worker_rows()?.into()),
            "category" | "categories" => {
                let used_categories =
                    self.categories.iter().filter(|(_, category)| !category.counters.is_empty());
                let rows = used_categories.map(|(name, _)| {
                    let mut row = Value::from(self.stats(StatsScope::Category(name))?.fields());
                    row["category"] = json!(name);
                    Ok(row)
                });
                rows.collect()
            }
            _ => Err(CallError::invalid(
                "ask for the status of the queue, or of its tasks, workers or categories",
            )),
        }
    }

    /// Counts the workers and foremen, grouped by their number of cores.
    pub fn workers_by_cores(&self) -> Result<BTreeMap<u64, u64>, CallError> {
        let mut counts = BTreeMap::new();
        for cores in self.worker_rows()?.iter().filter_map(|row| row["cores_total"].as_u64()) {
            *counts.entry(cores).or_default() += 1;
        }
        Ok(counts)
    }

    /// Returns the number of workers with this name.
    pub fn workers_named(&self, name: &str) -> Result<usize, CallError> {
        Ok(self.worker_rows()?.iter().filter(|row| row["hostname"] == name).count())
    }

    /// Returns the ids of the tasks in `entries` that are leased to a worker or foreman.
    pub(super) fn find_running<'a>(
        &self,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<BTreeSet<u64>, CallError> {
        // The underlying Muster queue knows tasks by its own numbers, not by Work Queue ids.
        let numbers = entries.into_iter().filter_map(|entry| match entry.stage {
            Stage::Sent { number } => Some(number),
            Stage::Held | Stage::Ended { .. } => None,
        });
        let running = self
            .listener
            .queue
            .request(|reply| QueueRequest::FindRunning(numbers.collect(), reply))?;
        Ok(running.iter().filter_map(|number| self.ids_by_number.get(number).copied()).collect())
    }

    fn task_rows(&self) -> Result<Value, CallError> {
        let running = self.find_running(self.tasks.entries().values())?;
        let unfinished = self
            .tasks
            .entries()
            .iter()
            .filter(|(_, entry)| !matches!(entry.stage, Stage::Ended { .. }));
        let rows = unfinished.map(|(id, entry)| {
            json!({
                "taskid": id,
                "state": if running.contains(id) { "RUNNING" } else { "WAITING" },
                "command": entry.command,
                "tag": entry.tag.as_deref().unwrap_or_default(),
                "category": entry.category,
                "priority": entry.priority,
            })
        });
        Ok(rows.collect())
    }

    /// Returns one JSON object for each worker or foreman directly below the master.
    fn worker_rows(&self) -> Result<Vec<Value>, CallError> {
        let status = self.listener.queue.request(QueueRequest::Status)?;
        let rows = status.links.iter().filter(|link| link.is_below).map(|link| {
            let mut row = json!({
                "hostname": link.peer.name,
                "site": link.peer.site,
                "foreman": link.peer.role == Role::Foreman,
                "cores_total": link.slots,
                "tasks_running": link.leased,
                "total_bytes_sent": link.sent_bytes,
                "total_bytes_received": link.received_bytes,
            });
            if link.peer.role == Role::Foreman {
                let site = status.sites.iter().find(|site| site.peer == link.peer);
                row["workers"] = json!(site.map_or(0, |site| site.below));
            }
            row
        });
        Ok(rows.collect())
    }
}

// The values of `work_queue_task_state_t`.
const UNKNOWN: i32 = 0;
const READY: i32 = 1;
const RUNNING: i32 = 2;
const RETRIEVED: i32 = 4;
