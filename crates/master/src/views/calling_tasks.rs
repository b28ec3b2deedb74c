//! Detects a deadlock in which every running task waits for subtasks that it has submitted, so that
//! no slot is left for the subtasks.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::reason::NoteKind;
use muster_proto::{LinkId, Span, TaskId, Time};

use super::phases::PhaseView;
use crate::users::delivery::Watchers;

/// The running tasks that have connected to the master as clients.
#[derive(Debug, Default)]
pub(crate) struct CallingTasks {
    pub by_link: BTreeMap<LinkId, TaskId>,
    /// When a task was last submitted or finished.
    pub last_progress: Time,
}

impl CallingTasks {
    /// Returns a status note if the project appears to be deadlocked.
    pub fn deadlock_note(
        &self,
        now: Time,
        watchers: &Watchers,
        view: PhaseView<'_>,
    ) -> Option<NoteKind> {
        let waiting = self.by_link.iter().filter(|(link, task)| {
            watchers.is_waiting(**link) && view.leases.tasks().lease_of(**task).is_some()
        });
        let waiting = BTreeSet::from_iter(waiting.map(|(_, task)| *task));
        let first = *waiting.first()?;
        let tasks = waiting.len() as u64;
        let phases = view.activity_summary()?.phases;
        // Tasks are queued, but every task that occupies a slot is waiting for its subtasks.
        let is_stuck = now.since(self.last_progress) >= DEADLOCK_TIMEOUT
            && phases.running + phases.staging <= tasks
            && phases.queued > 0;
        is_stuck.then_some(NoteKind::SubtasksStarved { tasks, first })
    }
}

/// How long there must be no progress before a deadlock is reported. This leaves enough time for
/// the master to learn that a subtask has started.
const DEADLOCK_TIMEOUT: Span = Span::secs(5);
