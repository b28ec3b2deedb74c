//! Completes the master's records of open tasks with details that only the sites know: phase,
//! worker and run time.

use std::collections::HashMap;

use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::reason::{Note, Sentence};
use muster_proto::wire::WorkerPage;
use muster_proto::{Span, TaskId};

use crate::{Client, ClientError};

/// A snapshot of where the running and staging tasks are.
#[derive(Debug, Default)]
pub struct TaskPlaces {
    page: WorkerPage,
    tasks: HashMap<TaskId, Place>,
}

#[derive(Debug)]
struct Place {
    phase: Phase,
    /// The index of the task's worker in the page.
    worker: Option<usize>,
    run_time: Span,
}

impl TaskPlaces {
    /// Queries a master's sites. Earlier releases return no information.
    ///
    /// # Errors
    /// Fails if the master cannot be reached or refuses the request.
    pub async fn ask(client: &Client) -> Result<TaskPlaces, ClientError> {
        Ok(TaskPlaces::of(client.workers().await?.unwrap_or_default()))
    }

    /// Returns the places that a list of workers names.
    pub fn of(page: WorkerPage) -> TaskPlaces {
        let at_sites = page.tasks_at_sites.iter().map(|(task, phase)| {
            (
                *task,
                Place {
                    phase: *phase,
                    worker: None,
                    run_time: Span::ZERO,
                },
            )
        });
        let mut tasks: HashMap<TaskId, Place> = at_sites.collect();
        for (number, worker) in page.workers.iter().enumerate() {
            for task in &worker.tasks {
                let place = Place {
                    phase: task.run_time.map_or(Phase::Staging, |_| Phase::Running),
                    worker: Some(number),
                    run_time: task.run_time.unwrap_or_default(),
                };
                // Of two runs of a straggler, the longer one is shown.
                if tasks
                    .get(&task.task)
                    .is_none_or(|known| known.run_time <= place.run_time)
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

    /// Completes the record of an open task.
    pub fn complete(&self, record: &mut TaskRecord) {
        let is_open = [TaskState::Waiting, TaskState::Running].contains(&record.state);
        let Some(place) = self.tasks.get(&record.task).filter(|_| is_open) else {
            return;
        };
        (record.open_phase, record.wall) = (Some(place.phase), place.run_time);
        if let Some(worker) = place.worker.map(|number| &self.page.workers[number]) {
            record.site.clone_from(&worker.key.site);
            record.host.clone_from(&worker.key.name);
        }
    }
}
