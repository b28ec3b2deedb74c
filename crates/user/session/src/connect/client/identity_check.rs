//! Checks after a reconnect that task numbers still refer to the same tasks (guarantee M11).
//!
//! For example, a client submits task 5. The master is then restored from a backup that ends at
//! task 3, and gives number 5 to somebody else's task. Recreating the project has the same effect.
//! To detect this, a `Numbering` records which incarnation issued each task number.
//!
//! It is enough to check the highest number that the client has used. Numbers are issued in order,
//! so a backup that contains task 5 also contains tasks 1 to 4.

use std::sync::{Arc, Mutex};

use muster_proto::limits::TASK_NUMBER_MAX;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::sync::Locked as _;
use muster_proto::wire::StatusReply;
use muster_proto::{Epoch, TaskId};

use super::{ClientError, TaskRange};

/// The task numbers that a client relies on. The client and its session share it.
#[derive(Clone, Debug, Default)]
pub(super) struct IdentityCheck(Arc<Mutex<CheckState>>);

#[derive(Debug, Default)]
struct CheckState {
    /// The master's numbering, or `None` before its first reply.
    numbering: Option<Numbering>,
    /// The highest task number that the client has used. A task with this number need not exist.
    highest_used: TaskId,
}

impl IdentityCheck {
    /// Records the task numbers that a request refers to. Open-ended ranges are ignored.
    pub fn record_used_tasks(&self, ranges: &[TaskRange]) {
        let range_ends = ranges.iter().map(|(_, last)| *last);
        let mut state = self.0.locked();
        state.highest_used = range_ends
            .filter(|last| last.0 < TASK_NUMBER_MAX)
            .fold(state.highest_used, TaskId::max);
    }

    /// Records a task number that the master has reported in a submit reply or an outcome.
    pub fn record_issued_task(&self, task: TaskId) {
        let mut state = self.0.locked();
        state.highest_used = state.highest_used.max(task);
        if let Some(numbering) = &mut state.numbering {
            numbering.issue_up_to(task, Epoch(0));
        }
    }

    /// Returns whether a new connection must pass the check before requests are sent.
    pub fn is_needed(&self) -> bool {
        self.0.locked().highest_used > TaskId(0)
    }

    /// Calls `read` with the master's last known numbering, if there is one.
    pub fn with_numbering<T>(&self, read: impl FnOnce(&Numbering) -> T) -> Option<T> {
        self.0.locked().numbering.as_ref().map(read)
    }

    /// Adopts the numbering that a master has sent. Fails if the numbering lacks a task that the
    /// client relies on.
    pub fn accept(&self, new: &Numbering) -> Result<(), ClientError> {
        self.0.locked().replace(new.clone())
    }

    /// Records the task count in a later status of a master without incarnations, and returns that
    /// master's numbering.
    pub fn note_status(&self, status: &StatusReply) -> Numbering {
        if let Some(numbering) = &mut self.0.locked().numbering {
            numbering.issue_up_to(TaskId(status.tasks.submitted), Epoch(0));
        }
        Numbering::consecutive(status.master, status.tasks.submitted)
    }
}

impl CheckState {
    fn replace(&mut self, new: Numbering) -> Result<(), ClientError> {
        let last = self.last_identity();
        if let Some(TaskIdentity { task, .. }) = last.filter(|last| !new.contains(*last)) {
            return Err(ClientError::TasksLost { task });
        }
        self.numbering = Some(new);
        Ok(())
    }

    /// Returns the identity of the highest-numbered task that the client relies on.
    fn last_identity(&self) -> Option<TaskIdentity> {
        let numbering = self.numbering.as_ref()?;
        numbering.identify(numbering.last_up_to(self.highest_used)?)
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::{Incarnation, MasterId};

    use super::*;

    /// Returns the numbering of a master that had three tasks, restarted as `incarnation`, and then
    /// issued numbers up to `last`.
    fn numbering_after_restart(incarnation: u64, last: u64) -> Numbering {
        let mut numbering = Numbering::consecutive(MasterId(1), 3);
        numbering.incarnation = Incarnation(incarnation);
        numbering.issue_up_to(TaskId(last), Epoch(2));
        numbering
    }

    #[test]
    fn task_number_from_another_incarnation_is_rejected() {
        let check = IdentityCheck::default();
        check.accept(&numbering_after_restart(10, 3)).unwrap();
        check.record_issued_task(TaskId(5));
        // The client's task 5 is from incarnation 10. The first two masters have a different task
        // 5, or none.
        assert!(check.accept(&numbering_after_restart(20, 9)).is_err());
        assert!(check.accept(&numbering_after_restart(10, 4)).is_err());
        assert!(check.accept(&numbering_after_restart(10, 5)).is_ok());
    }

    #[test]
    fn losing_unused_tasks_is_not_an_error() {
        let check = IdentityCheck::default();
        check.accept(&numbering_after_restart(10, 9)).unwrap();
        // The open-ended range is ignored, so the client relies only on tasks 1 to 3.
        check.record_used_tasks(&[(TaskId(1), TaskId(3)), (TaskId(1), TaskId(u64::MAX))]);
        assert!(check.accept(&numbering_after_restart(20, 4)).is_ok());
        // A master with another id does not have those three tasks.
        assert!(check.accept(&Numbering::consecutive(MasterId(2), 9)).is_err());
    }
}
