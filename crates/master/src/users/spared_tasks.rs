//! Keeps `--max-fails`, which cancels a command's remaining tasks after too many failures, from
//! discarding work that has already succeeded.
//!
//! Suppose that a site runs 50 tasks while its master is away, and the last three fail. When the
//! master returns, it records the failures first, because they have no files to download.
//! Cancelling all other tasks at that moment would lose 47 results, and also the results of the
//! sites that reconnect a second later. A cancellation therefore *spares* a task for now if its
//! successful result is being downloaded, or if sites are still reconnecting.

use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::machine::Deadline;
use muster_proto::task::FailureLimit;
use muster_proto::{TaskId, Time};

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;

/// The tasks whose cancellation is postponed.
#[derive(Debug, Default)]
pub(crate) struct SparedTasks {
    tasks: Vec<TaskId>,
    /// When the current wait for reconnecting sites began.
    wait_start: Option<Time>,
    /// When that wait ends. `None` if the master is not waiting.
    wait_end: Option<Time>,
}

impl SparedTasks {
    /// Returns whether the master is waiting for sites to reconnect. It leases nothing meanwhile,
    /// because the spared tasks are still in its queue and must not start.
    pub fn awaits_sites(&self) -> bool {
        self.wait_end.is_some()
    }

    pub fn deadline(&self) -> Option<Deadline> {
        let why = "reconnecting sites may bring results of tasks that --max-fails cancels";
        self.wait_end.map(|at| Deadline { at, why })
    }

    /// Removes the tasks that must not be cancelled yet from `tasks`, and remembers them.
    pub(super) fn spare(
        &mut self,
        now: Time,
        state: &DurableState,
        leases: &Leases,
        tasks: &mut Vec<TaskId>,
    ) {
        let is_over_limit = |task| exceeded_limit(state, task).is_some();
        if tasks.iter().copied().any(is_over_limit) {
            self.wait_start.get_or_insert(now);
            self.update_wait(now, leases);
            let awaits_sites = self.awaits_sites();
            self.tasks.extend(tasks.extract_if(.., |task| {
                is_over_limit(*task) && (awaits_sites || is_arriving_success(leases, *task))
            }));
        }
    }

    /// Takes the spared tasks that must now be cancelled after all, each with its exceeded limit.
    pub(super) fn take_due(
        &mut self,
        now: Time,
        state: &DurableState,
        leases: &Leases,
    ) -> Vec<(TaskId, FailureLimit)> {
        self.update_wait(now, leases);
        if self.awaits_sites() {
            return Vec::new();
        }
        self.tasks
            .extract_if(.., |task| !is_arriving_success(leases, *task))
            .filter_map(|task| Some((task, exceeded_limit(state, task)?)))
            .collect()
    }

    fn update_wait(&mut self, now: Time, leases: &Leases) {
        let Some(start) = self.wait_start else {
            return;
        };
        let expected_until = leases.reserves.results_expected_until();
        // Limit the wait, because a site that keeps reconnecting would prolong it forever.
        let end = expected_until.min(start + FOREMAN_GRACE);
        self.wait_end = (now < end).then_some(end);
        if expected_until <= now {
            self.wait_start = None;
        }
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
