//! Durable bookkeeping for tasks that are leased ahead.
//!
//! A predecessor may run more than once, so its successor could use a result that the master does
//! not accept. To detect this, the successor's report has a basis. The master computes a basis from
//! the results that it accepts, and the two must match (M10 in `docs/reference/guarantees.md`).

use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task::{Basis, LeaseAhead};
use muster_proto::{AttemptNo, TaskId};
use serde::{Deserialize, Serialize};

use crate::DurableState;

/// The journal record of an attempt that is leased ahead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedAhead {
    /// The successor that is leased ahead.
    pub task: TaskId,
    /// The number of the successor's attempt.
    pub attempt_no: AttemptNo,
    /// The predecessors that are still open, and that the successor therefore awaits at the site.
    pub awaited: Vec<TaskId>,
}

impl DurableState {
    /// Returns whether an attempt used the accepted results of its predecessors. For an attempt
    /// that was leased ahead, this cannot be decided while a predecessor is open, so the answer is
    /// `true` until then.
    ///
    /// The checksums also differ if a foreman or worker left the `basis` out of its report.
    pub(crate) fn accepts_basis(&self, task: TaskId, attempt_no: AttemptNo, basis: Basis) -> bool {
        let Some(open_task) = self.open.get(&task) else {
            return true;
        };
        let lease = open_task.body.lease_ahead();
        // An attempt with a higher number than the lease was made later, in the ordinary way.
        match lease.filter(|lease| attempt_no <= lease.attempt_no) {
            Some(lease) => !lease.awaited.is_empty() || basis == lease.basis,
            // The attempt was not leased ahead, so it is valid only if all dependencies are met.
            None => open_task.body.dependencies.is_empty(),
        }
    }

    /// Returns the successors of `task` that are leased ahead.
    pub(crate) fn successors_of(&self, task: TaskId) -> impl Iterator<Item = TaskId> {
        let range = (task, TaskId(0))..=(task, TaskId(u64::MAX));
        self.successors.range(range).map(|(_, successor)| *successor)
    }

    /// Returns the open predecessors of a task that was leased ahead.
    pub(crate) fn open_predecessors_of(&self, task: TaskId) -> &[TaskId] {
        let lease = self.open.get(&task).and_then(|open_task| open_task.body.lease_ahead());
        lease.map_or(&[], |lease| &lease.awaited)
    }

    /// Applies a `LeasedAhead` record: stores the lease in the task, replacing any earlier lease,
    /// and lists the task as a successor of each awaited predecessor.
    pub(crate) fn lease_ahead(&mut self, leased: &LeasedAhead) {
        // The task changes, so drop the cached index of its dependencies.
        self.fan_ins.forget(leased.task);
        let Some(open_task) = self.open.get_mut(&leased.task) else {
            return;
        };
        let old_weight = open_task.body.weight();
        let basis = open_task.body.basis();
        let lease =
            LeaseAhead { attempt_no: leased.attempt_no, awaited: leased.awaited.clone(), basis };
        let progress = open_task.body.progress.get_or_insert_default();
        let old_lease = progress.lease_ahead.replace(lease);
        self.open_weight = self.open_weight + open_task.body.weight() - old_weight;
        self.forget_predecessors(leased.task, old_lease.as_ref());
        let pairs = leased.awaited.iter().map(|awaited| (*awaited, leased.task));
        self.successors.extend(pairs);
    }

    /// Adds an outcome to the expected basis of each successor that is leased ahead.
    pub(crate) fn update_successor_bases(&mut self, outcome: &Outcome) {
        let run_result = match &outcome.kind {
            OutcomeKind::Ran { attempt_no, ran } => Some((*attempt_no, &**ran)),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
        };
        for successor in Vec::from_iter(self.successors_of(outcome.task)) {
            self.successors.remove(&(outcome.task, successor));
            self.fan_ins.forget(successor);
            let open_task = self.open.get_mut(&successor);
            let progress = open_task.and_then(|open_task| open_task.body.progress.as_mut());
            if let Some(lease) = progress.and_then(|progress| progress.lease_ahead.as_mut()) {
                lease.follow(outcome.task, run_result);
            }
        }
    }

    pub(crate) fn forget_predecessors(&mut self, task: TaskId, lease: Option<&LeaseAhead>) {
        for predecessor in lease.into_iter().flat_map(|lease| &lease.awaited) {
            self.successors.remove(&(*predecessor, task));
        }
    }
}
