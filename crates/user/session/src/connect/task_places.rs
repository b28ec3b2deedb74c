//! Adds details that only the sites know to the master's records of unfinished tasks: phase, worker
//! and run time.

use std::collections::HashMap;

use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::reason::{Note, Sentence};
use muster_proto::wire::WorkerPage;
use muster_proto::{Span, TaskId};

use crate::{Client, ClientError};

/// A snapshot of where the tasks are that are running or staging (fetching their inputs).
#[derive(Debug, Default)]
pub struct TaskPlaces {
    page: WorkerPage,
    tasks: HashMap<TaskId, TaskPlace>,
}

#[derive(Debug)]
struct TaskPlace {
    phase: Phase,
    /// Index into `page.workers`, if the task is on a worker.
    worker: Option<usize>,
    run_time: Span,
}

impl TaskPlaces {
    /// Queries the sites through the master.
    pub async fn query(client: &Client) -> Result<TaskPlaces, ClientError> {
        Ok(TaskPlaces::of(client.workers().await?))
    }

    /// Builds the snapshot from a worker listing.
    pub fn of(page: WorkerPage) -> TaskPlaces {
        let site_tasks = page.tasks_at_sites.iter().map(|(task, phase)| {
            (*task, TaskPlace { phase: *phase, worker: None, run_time: Span::ZERO })
        });
        let mut tasks: HashMap<TaskId, TaskPlace> = site_tasks.collect();
        for (worker_index, worker) in page.workers.iter().enumerate() {
            for task in &worker.tasks {
                let place = TaskPlace {
                    phase: task.run_time.map_or(Phase::Staging, |_| Phase::Running),
                    worker: Some(worker_index),
                    run_time: task.run_time.unwrap_or_default(),
                };
                // A straggler may run on two workers at once. Show the attempt that has run longer.
                if tasks.get(&task.task).is_none_or(|existing| existing.run_time <= place.run_time)
                {
                    tasks.insert(task.task, place);
                }
            }
        }
        TaskPlaces { page, tasks }
    }

    /// Returns notes about sites that have not reported their tasks.
    pub fn notes(&self) -> &[Sentence<Note>] {
        &self.page.notes
    }

    /// Fills in the phase, run time, site and host of an unfinished task.
    pub fn fill_in(&self, record: &mut TaskRecord) {
        let is_open = [TaskState::Waiting, TaskState::Running].contains(&record.state);
        let Some(place) = self.tasks.get(&record.task).filter(|_| is_open) else {
            return;
        };
        (record.open_phase, record.wall) = (Some(place.phase), place.run_time);
        if let Some(worker) = place.worker.map(|worker_index| &self.page.workers[worker_index]) {
            record.site.clone_from(&worker.key.site);
            record.host.clone_from(&worker.key.name);
        }
    }
}
