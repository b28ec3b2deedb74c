//! Keeps `--max-fails`, which cancels a command's remaining tasks after too many failures, from
//! discarding work that has already succeeded.
//!
//! Suppose that a site runs 50 tasks while its master is away, and the last three fail. When the
//! master returns, it records the failures first, because they have no files to download.
//! Cancelling all other tasks at that moment would lose 47 results, and also the results of the
//! sites that reconnect later. A cancellation therefore *spares* a task for now if its successful
//! result is being downloaded, or if a late site may have run it.

use muster_proto::TaskId;
use muster_proto::task::FailureLimit;

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;

/// The tasks whose cancellation is postponed.
#[derive(Debug, Default)]
pub(crate) struct SparedTasks {
    /// The tasks that are checked in each turn.
    tasks: Vec<TaskId>,
    at_late_sites: Vec<TaskId>,
}

impl SparedTasks {
    /// Checks the tasks of late sites again, because one of the sites is no longer late.
    pub fn note_end_of_wait(&mut self) {
        self.tasks.append(&mut self.at_late_sites);
    }

    /// Removes the tasks that must not be cancelled yet from `tasks`, and remembers them.
    pub(super) fn spare(&mut self, state: &DurableState, leases: &Leases, tasks: &mut Vec<TaskId>) {
        let is_over_limit = |task| exceeded_limit(state, task).is_some();
        self.tasks.extend(
            tasks.extract_if(.., |task| is_over_limit(*task) && is_arriving_success(leases, *task)),
        );
        self.at_late_sites.extend(tasks.extract_if(.., |task| {
            is_over_limit(*task) && leases.late_site_of(state, *task).is_some()
        }));
    }

    /// Takes the spared tasks that must now be cancelled after all, each with its exceeded limit.
    pub(super) fn take_due(
        &mut self,
        state: &DurableState,
        leases: &Leases,
    ) -> Vec<(TaskId, FailureLimit)> {
        self.tasks
            .extract_if(.., |task| !is_arriving_success(leases, *task))
            .filter_map(|task| Some((task, exceeded_limit(state, task)?)))
            .collect()
    }
}

/// Returns the `--max-fails` of an unfinished task, if that limit is exceeded.
fn exceeded_limit(state: &DurableState, task: TaskId) -> Option<FailureLimit> {
    let limit = state.task_with_template(task)?.0.failure_limit?;
    state.failure_counts.is_exceeded(&limit).then_some(limit)
}

fn is_arriving_success(leases: &Leases, task: TaskId) -> bool {
    let Some(TaskStage::Arriving { result, .. }) = leases.tasks().stage_of(task) else {
        return false;
    };
    result.ran.result.is_ok() && !result.ran.is_interrupted()
}
