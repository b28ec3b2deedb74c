//! The recent events of tasks, for `muster explain`.

use std::collections::VecDeque;

use muster_proto::features::PROCESSOR;
use muster_proto::limits::HISTORY_MAX;
use muster_proto::outcome::{Failure, Loss, Outcome, OutcomeKind, Resource};
use muster_proto::text::failure_text::describe_failure;
use muster_proto::{AttemptNo, Span, TaskId, Time};
use muster_sched::ChildId;

/// The last events of all tasks, at most `limits::HISTORY_MAX`, oldest first.
#[derive(Debug, Default)]
pub(crate) struct TaskHistory {
    entries: VecDeque<HistoryEntry>,
}

/// An event of a task, with its time.
#[derive(Clone, Debug)]
pub(crate) struct HistoryEntry {
    pub at: Time,
    pub task: TaskId,
    pub event: TaskEvent,
}

/// The events of a task at its master.
#[derive(Clone, Debug)]
pub(crate) enum TaskEvent {
    /// A user's submit was accepted.
    Submitted,
    /// The task runs again under this number.
    SubmittedAgain(TaskId),
    /// An attempt was leased to a child.
    Leased(AttemptNo, ChildId),
    /// An attempt was leased to the site of the task's open predecessors.
    LeasedAhead(AttemptNo, ChildId),
    /// An attempt has followed a run of a predecessor that does not count.
    Discarded(AttemptNo),
    /// A slow attempt runs at this child, too.
    SpeculativeRun(AttemptNo, ChildId),
    /// An attempt that a child's inventory listed goes on.
    Adopted(AttemptNo, ChildId),
    /// An attempt ended without an outcome.
    Lost(AttemptNo, Loss),
    /// An attempt was returned before it had begun.
    Returned(AttemptNo),
    /// An attempt failed, and another follows.
    Retried(AttemptNo),
    /// An attempt took more of this than it may, and another gets more.
    NeedsMore(AttemptNo, Resource),
    /// An attempt met an instruction that processors of this level do not have, and another runs on a higher one.
    NeedsProcessor(AttemptNo, u8),
    /// An attempt was interrupted, and another goes on with what it has saved.
    Interrupted(AttemptNo),
    /// An attempt was interrupted without a new checkpoint, and another goes on from the previous.
    SavedNothing(AttemptNo),
    /// An attempt that was given up is back, and is ahead of the leased one.
    Overtaken(AttemptNo),
    /// An attempt has ended; its files are being fetched.
    Arriving(AttemptNo),
    /// The task succeeded after this run time.
    Succeeded(Span),
    /// The task has another outcome, described in words.
    Ended(Box<str>),
    /// A user cancelled the task.
    Cancelled,
    /// This person wanted to cancel the task of somebody else.
    CancelRefused(Box<str>),
}

impl TaskHistory {
    /// Adds an event.
    pub fn add(&mut self, at: Time, task: TaskId, event: TaskEvent) {
        if self.entries.len() == HISTORY_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(HistoryEntry { at, task, event });
    }

    /// The events of one task, oldest first. Costs O(events kept).
    pub fn of(&self, task: TaskId) -> impl Iterator<Item = &HistoryEntry> {
        self.entries.iter().filter(move |entry| entry.task == task)
    }
}

impl TaskEvent {
    /// The event that a task has its outcome. Thousands of tasks a second succeed, so that case allocates no text.
    pub fn of_outcome(outcome: &Outcome) -> TaskEvent {
        match &outcome.kind {
            OutcomeKind::Ran { ran, .. } if ran.result.is_ok() => {
                TaskEvent::Succeeded(ran.measured.wall)
            }
            OutcomeKind::Ran { .. } | OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => {
                TaskEvent::Ended(describe_outcome(outcome).into())
            }
        }
    }

    /// Describes the event in a sentence; `name_of` names a child.
    pub fn describe(&self, name_of: impl Fn(ChildId) -> String) -> String {
        match self {
            TaskEvent::Submitted => "submitted".to_owned(),
            TaskEvent::SubmittedAgain(new) => format!("runs again as {new}"),
            TaskEvent::Leased(attempt_no, child) => {
                format!("attempt {attempt_no} assigned to {}", name_of(*child))
            }
            TaskEvent::LeasedAhead(attempt_no, child) => {
                format!("attempt {attempt_no} leased ahead to {}", name_of(*child))
            }
            TaskEvent::Discarded(attempt_no) => {
                format!("attempt {attempt_no} discarded: it followed a run that does not count")
            }
            TaskEvent::SpeculativeRun(attempt_no, child) => {
                let name = name_of(*child);
                format!(
                    "attempt {attempt_no} takes long, and runs at {name}, too; the first result counts"
                )
            }
            TaskEvent::Adopted(attempt_no, child) => {
                format!("attempt {attempt_no} continues at {}", name_of(*child))
            }
            TaskEvent::Lost(attempt_no, loss) => {
                format!("attempt {attempt_no} lost: {loss}")
            }
            TaskEvent::Returned(attempt_no) => {
                format!("attempt {attempt_no} returned before it began")
            }
            TaskEvent::Retried(attempt_no) => {
                format!("attempt {attempt_no} failed; another follows")
            }
            TaskEvent::NeedsMore(attempt_no, resource) => {
                let what = match resource {
                    Resource::Disk => "disk space",
                    Resource::Memory => "memory",
                    Resource::Files => "files",
                    Resource::Processes => "processes",
                };
                format!("attempt {attempt_no} took more {what} than it may; the next gets more")
            }
            TaskEvent::NeedsProcessor(attempt_no, level) => {
                format!(
                    "attempt {attempt_no} met an instruction that {PROCESSOR}{level} lacks; the next runs on a higher level"
                )
            }
            TaskEvent::Interrupted(attempt_no) => {
                format!(
                    "attempt {attempt_no} was interrupted; the next goes on with what it has saved"
                )
            }
            TaskEvent::SavedNothing(attempt_no) => {
                format!(
                    "attempt {attempt_no} was interrupted without a new checkpoint; the next begins where it began"
                )
            }
            TaskEvent::Overtaken(attempt_no) => {
                format!(
                    "attempt {attempt_no} is back and has run longer; the other run is cancelled"
                )
            }
            TaskEvent::Arriving(attempt_no) => {
                format!("attempt {attempt_no} ended; receiving its files")
            }
            TaskEvent::Succeeded(wall) => format!("ended: done in {wall}"),
            TaskEvent::Ended(how) => format!("ended: {how}"),
            TaskEvent::Cancelled => "cancelled".to_owned(),
            TaskEvent::CancelRefused(name) => {
                format!("{name} may not cancel it, as somebody else has submitted it")
            }
        }
    }
}

/// Describes an outcome in words.
pub(crate) fn describe_outcome(outcome: &Outcome) -> String {
    match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => match &ran.result {
            Ok(()) => format!("done at {} in {}", ran.worker, ran.measured.wall),
            Err(Failure::Cancelled) => "cancelled".to_owned(),
            Err(failure) => format!("failed: it {}", describe_failure(failure)),
        },
        OutcomeKind::GivenUp(failure) => format!("failed: it {}", describe_failure(failure)),
        OutcomeKind::Cancelled => "cancelled".to_owned(),
    }
}
