//! Checks that task numbers keep their meaning when a client connects again (M11).
//!
//! The master at the address may have been restored from an older copy, or its project may have
//! been created again. It is enough to check the greatest number that the client relies on.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_proto::limits::TASK_NUMBER_MAX;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::{Epoch, Incarnation, TaskId};

use super::{ClientError, TaskRange};

/// The task numbers that a client relies on. The client and its session share it.
#[derive(Clone, Debug, Default)]
pub(super) struct IdentityCheck(Arc<Mutex<Relied>>);

#[derive(Debug, Default)]
struct Relied {
    /// The master's numbers; none before its first reply.
    numbering: Option<Numbering>,
    /// The greatest number that the client has used. It may name no task.
    used: TaskId,
    /// The greatest of them that the master has confirmed.
    confirmed: Option<TaskId>,
}

impl IdentityCheck {
    /// Notes numbers that a request names. A range without an end names no particular task.
    pub fn note_named(&self, ranges: &[TaskRange]) {
        let named = ranges.iter().map(|(_, last)| *last);
        let mut relied = self.lock();
        relied.used = named
            .filter(|last| last.0 < TASK_NUMBER_MAX)
            .fold(relied.used, TaskId::max);
    }

    /// Notes a task that the master has accepted or ended.
    pub fn note_issued(&self, task: TaskId) {
        let mut relied = self.lock();
        relied.used = relied.used.max(task);
        relied.confirmed = relied.confirmed.max(Some(task));
        if let Some(numbering) = &mut relied.numbering {
            numbering.issue_up_to(task, Epoch(0));
        }
    }

    /// Whether requests must wait until the master of a new connection has passed the check.
    pub fn is_needed(&self) -> bool {
        self.lock().used > TaskId(0)
    }

    /// Returns the master's numbers as they are known here.
    pub fn with_numbering<T>(&self, read: impl FnOnce(&Numbering) -> T) -> Option<T> {
        self.lock().numbering.as_ref().map(read)
    }

    /// Takes the numbers that a master has sent, if they include the tasks that are relied on.
    pub fn accept(&self, new: &Numbering) -> Result<(), ClientError> {
        let mut relied = self.lock();
        let last = relied.last_identity(new.master.into());
        if let Some(TaskIdentity { task, .. }) = last.filter(|last| !new.contains(*last)) {
            return Err(ClientError::TasksLost { task });
        }
        relied.numbering = Some(new.clone());
        Ok(())
    }

    /// Accepts a master that has no incarnations, unless a task with one is relied on.
    pub fn accept_earlier_release(&self) -> Result<(), ClientError> {
        let relied = self.lock();
        let master = relied.numbering.as_ref().map(|numbering| numbering.master);
        let unrecorded = master.unwrap_or_default().into();
        match relied.last_identity(unrecorded) {
            Some(TaskIdentity { task, incarnation }) if incarnation != unrecorded => {
                Err(ClientError::TasksLost { task })
            }
            Some(_) | None => Ok(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Relied> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Relied {
    /// Returns the last task that is relied on. Those of an earlier release have `unrecorded`.
    fn last_identity(&self, unrecorded: Incarnation) -> Option<TaskIdentity> {
        match &self.numbering {
            Some(numbering) => numbering.identify(numbering.last_up_to(self.used)?),
            None => self.confirmed.map(|task| TaskIdentity {
                task,
                incarnation: unrecorded,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::MasterId;

    use super::*;

    /// A master with three tasks that has started as `incarnation` and issued numbers up to `last`.
    fn started(incarnation: u64, last: u64) -> Numbering {
        let mut numbering = Numbering::consecutive(MasterId(1), 3);
        numbering.incarnation = Incarnation(incarnation);
        numbering.issue_up_to(TaskId(last), Epoch(2));
        numbering
    }

    #[test]
    fn a_number_that_another_incarnation_has_issued_names_another_task() {
        let check = IdentityCheck::default();
        check.accept(&started(10, 3)).unwrap();
        check.note_issued(TaskId(5));
        assert!(check.accept(&started(20, 9)).is_err());
        assert!(check.accept(&started(10, 4)).is_err());
        assert!(check.accept_earlier_release().is_err());
        assert!(check.accept(&started(10, 5)).is_ok());
    }

    #[test]
    fn the_loss_of_tasks_that_are_not_used_is_no_error() {
        let check = IdentityCheck::default();
        check.accept(&started(10, 9)).unwrap();
        check.note_named(&[(TaskId(1), TaskId(3)), (TaskId(1), TaskId(u64::MAX))]);
        assert!(check.accept(&started(20, 4)).is_ok());
        assert!(
            check
                .accept(&Numbering::consecutive(MasterId(2), 9))
                .is_err()
        );
    }

    #[test]
    fn tasks_of_an_earlier_release_survive_its_upgrade() {
        let check = IdentityCheck::default();
        check.note_issued(TaskId(3));
        assert!(check.accept_earlier_release().is_ok());
        assert!(
            check
                .accept(&Numbering::consecutive(MasterId(1), 2))
                .is_err()
        );
        assert!(check.accept(&started(10, 9)).is_ok());
    }
}
