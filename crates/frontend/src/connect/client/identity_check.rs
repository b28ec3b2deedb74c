//! Checks after a reconnect that task numbers still refer to the same tasks (guarantee M11).
//!
//! For example, a client submits task 5. The master is then restored from a backup that ends at
//! task 3, and gives number 5 to somebody else's task. Recreating the project has the same effect.
//! To detect this, a `Numbering` records which incarnation issued each task number.
//!
//! It is enough to check the highest number that the client has used. Numbers are issued in order,
//! so a backup that contains task 5 also contains tasks 1 to 4.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_proto::limits::{TAKE_OVER_EPOCHS, TASK_NUMBER_MAX};
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::wire::StatusReply;
use muster_proto::{Epoch, Incarnation, TaskId};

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
    /// The wire version of the last connection.
    version: u16,
    /// The master's epoch. Set only for an older master (wire version 8 or earlier), which has no
    /// incarnations.
    older_master_epoch: Option<u32>,
}

impl IdentityCheck {
    /// Records the task numbers that a request refers to. Open-ended ranges are ignored.
    pub fn record_used_tasks(&self, ranges: &[TaskRange]) {
        let range_ends = ranges.iter().map(|(_, last)| *last);
        let mut state = self.lock();
        state.highest_used = range_ends
            .filter(|last| last.0 < TASK_NUMBER_MAX)
            .fold(state.highest_used, TaskId::max);
    }

    /// Records a task number that the master has reported in a submit reply or an outcome.
    pub fn record_issued_task(&self, task: TaskId) {
        let mut state = self.lock();
        state.highest_used = state.highest_used.max(task);
        if let Some(numbering) = &mut state.numbering {
            numbering.issue_up_to(task, Epoch(0));
        }
    }

    /// Returns whether a new connection must pass the check before requests are sent.
    pub fn is_needed(&self) -> bool {
        self.lock().highest_used > TaskId(0)
    }

    /// Calls `read` with the master's last known numbering, if there is one.
    pub fn with_numbering<T>(&self, read: impl FnOnce(&Numbering) -> T) -> Option<T> {
        self.lock().numbering.as_ref().map(read)
    }

    /// Records the wire version of a new connection.
    pub fn set_version(&self, version: u16) {
        self.lock().version = version;
    }

    /// Returns the wire version of the last connection.
    pub fn version(&self) -> u16 {
        self.lock().version
    }

    /// Adopts the numbering that a master has sent. Fails if the numbering lacks a task that the
    /// client relies on.
    pub fn accept(&self, new: &Numbering) -> Result<(), ClientError> {
        let mut state = self.lock();
        state.replace(new.clone())?;
        state.older_master_epoch = None;
        Ok(())
    }

    /// Like `accept`, but for an older master without incarnations. Derives the numbering from that
    /// master's first status reply.
    pub fn accept_older_master(&self, status: &StatusReply) -> Result<(), ClientError> {
        let mut state = self.lock();
        // After a standby takes over, it may reuse task numbers, so treat the client's tasks as
        // lost. A take-over raises the epoch by `TAKE_OVER_EPOCHS`. Test for only half of that,
        // because the standby may have started from a slightly older epoch.
        let is_take_over = |known_epoch| status.epoch.abs_diff(known_epoch) >= TAKE_OVER_EPOCHS / 2;
        if state.older_master_epoch.is_some_and(is_take_over)
            && let Some(TaskIdentity { task, .. }) = state.last_identity()
        {
            return Err(ClientError::TasksLost { task });
        }
        state.replace(Numbering::consecutive(status.master, status.tasks.submitted))?;
        state.older_master_epoch = Some(status.epoch);
        Ok(())
    }

    /// Records the task count in a later status of a master without incarnations, and returns that
    /// master's numbering.
    pub fn note_status(&self, status: &StatusReply) -> Numbering {
        if let Some(numbering) = &mut self.lock().numbering {
            numbering.issue_up_to(TaskId(status.tasks.submitted), Epoch(0));
        }
        Numbering::consecutive(status.master, status.tasks.submitted)
    }

    fn lock(&self) -> MutexGuard<'_, CheckState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CheckState {
    fn replace(&mut self, new: Numbering) -> Result<(), ClientError> {
        // A master with wire version 1 reports no id, so its tasks have incarnation 0. Assume that
        // the master that now answers is the same one, upgraded.
        let fill_in_incarnation = |last: TaskIdentity| match last.incarnation {
            Incarnation(0) => TaskIdentity { incarnation: new.master.into(), ..last },
            Incarnation(_) => last,
        };
        let last = self.last_identity().map(fill_in_incarnation);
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
    use muster_proto::MasterId;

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
        // The client's task 5 is from incarnation 10. The first three masters have a different task
        // 5, or none.
        assert!(check.accept(&numbering_after_restart(20, 9)).is_err());
        assert!(check.accept(&numbering_after_restart(10, 4)).is_err());
        assert!(check.accept_older_master(&status(1, 3, 9)).is_err());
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

    /// The status of a master without incarnations.
    fn status(master: u64, epoch: u32, submitted: u64) -> StatusReply {
        let mut status = StatusReply { epoch, ..StatusReply::default() };
        status.master = MasterId(master);
        status.tasks.submitted = submitted;
        status
    }

    #[test]
    fn older_master_passes_after_restart_or_upgrade() {
        // Id 0 stands for a master that is too old to report its id.
        for reported_id in [0, 1] {
            let check = IdentityCheck::default();
            check.accept_older_master(&status(reported_id, 1, 0)).unwrap();
            check.record_issued_task(TaskId(3));
            assert!(check.accept_older_master(&status(reported_id, 2, 7)).is_ok());
            // After an upgrade, the master passes only if it still has task 3.
            assert!(check.accept(&Numbering::consecutive(MasterId(1), 2)).is_err());
            assert!(check.accept(&numbering_after_restart(10, 9)).is_ok());
        }
    }

    #[test]
    fn older_master_fails_after_new_project_restore_or_take_over() {
        let check = IdentityCheck::default();
        check.accept_older_master(&status(1, 5, 0)).unwrap();
        check.record_issued_task(TaskId(3));
        // Another master id, too few tasks, and a jump in the epoch, in that order.
        for new_status in [status(2, 1, 9), status(1, 6, 2), status(1, 1_002, 9)] {
            assert!(check.accept_older_master(&new_status).is_err(), "{new_status:?}");
        }
    }
}
