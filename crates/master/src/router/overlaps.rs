//! Handles overlapping attempts at an in-place task. A worker reports an overlap if its attempt
//! kept running after another attempt took the directory over, so the task's files may be corrupt
//! (guarantee W8).

use muster_proto::outcome::{Failure, OutcomeKind};
use muster_proto::wire::KnownState;
use muster_proto::{AttemptId, Time};

use super::Master;
use crate::attempts::losses::outcome_without_site;
use crate::{Effect, MasterEvent};

impl Master {
    /// Fails the task if it is unfinished, or records that its accepted result may be corrupt.
    /// Repeated reports are harmless.
    pub(super) fn note_overlap(&mut self, now: Time, attempt: AttemptId, out: &mut Vec<Effect>) {
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        let task = attempt.key.task;
        if let Some((template, _)) = state.task_with_template(task) {
            // The task is unfinished. Fail it, unless it is not an in-place task or still waits for
            // its predecessors.
            if template.in_place.is_some() && !state.is_dependent(task) {
                let attempt_count =
                    leases.tasks().get(task).map_or(0, |live| live.begun_attempts());
                leases.cancel_attempt(state, task);
                let kind = OutcomeKind::GivenUp(Failure::Overlapped);
                self.record_outcome_if_any(
                    now,
                    Some(outcome_without_site(task, kind, attempt_count)),
                    out,
                );
            }
        } else if state.numbering.is_issued(task)
            && matches!(state.end_state(task), KnownState::Done | KnownState::Forgotten)
            && !state.overlapped.contains(&task)
        {
            // The task has already succeeded, or its outcome is no longer known.
            self.journal.record(MasterEvent::Overlapped(task), out);
        }
    }
}
