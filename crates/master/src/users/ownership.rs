//! Task ownership and access checks. Records which invited user submitted each task. All other
//! tasks belong to the project's owner. Users with limited rights may act only on their own tasks.

use std::collections::BTreeMap;

use muster_proto::certificates::{DEPUTIES, PEOPLE};
use muster_proto::task::DependencyKind;
use muster_proto::task_set::TaskRange;
use muster_proto::wire::{Frame, Submit, SubmitRefusal};
use muster_proto::{Peer, Role, TaskId, Time};

use crate::DurableState;
use crate::views::history::{TaskEvent, TaskHistory};

/// The submitters of tasks, stored as disjoint ranges of task numbers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Submitters {
    /// Maps the first task of each range to the last task and the submitter.
    ranges: BTreeMap<TaskId, (TaskId, String)>,
}

/// Consecutive tasks that one person submitted.
#[derive(Debug)]
pub(crate) struct SubmittedRange {
    pub first: TaskId,
    pub last: TaskId,
    pub submitter: String,
}

impl Submitters {
    /// Adds a person's tasks, which must have higher numbers than all known tasks.
    pub(crate) fn add(&mut self, first: TaskId, last: TaskId, name: &str) {
        // Extend the last range if it ends just before `first` and has the same submitter.
        if let Some(mut last_range) = self.ranges.last_entry()
            && let (end, submitter) = last_range.get_mut()
            && end.0 + 1 == first.0
            && submitter.as_str() == name
        {
            *end = last;
            return;
        }
        self.ranges.insert(first, (last, name.to_owned()));
    }

    /// Drops the ranges that end before `first`.
    pub(crate) fn forget_before(&mut self, first: TaskId) {
        while let Some(range) = self.ranges.first_entry()
            && range.get().0 < first
        {
            range.remove();
        }
    }

    /// Drops the task numbers after `last_used`. A submitter is journaled before their tasks, so a
    /// crash between the two records leaves a range of tasks that do not exist.
    pub(crate) fn forget_after(&mut self, last_used: TaskId) {
        self.ranges.retain(|first, (last, _)| {
            *last = last_used.min(*last);
            *first <= last_used
        });
    }

    /// Returns who submitted `task`, or `None` for the project's owner.
    pub fn of(&self, task: TaskId) -> Option<&str> {
        let (_, (last, name)) = self.ranges.range(..=task).next_back()?;
        (*last >= task).then_some(name.as_str())
    }

    /// Returns who submitted the first task of `range`, and where that person's consecutive tasks
    /// end within `range`. If carol submitted tasks 3 to 9, the range (5, 20) gives (carol, 9).
    pub(crate) fn submitter_of_range(&self, range: TaskRange) -> (Option<&str>, TaskId) {
        let (first, last) = range;
        if let Some((_, (end, name))) = self.ranges.range(..=first).next_back()
            && *end >= first
        {
            return (Some(name), last.min(*end));
        }
        let next = self.ranges.range(first..).next();
        (None, next.map_or(last, |(next, _)| last.min(TaskId(next.0 - 1))))
    }

    /// Returns the parts of `ranges` that `name` submitted. `None` means the owner.
    pub(crate) fn ranges_submitted_by(
        &self,
        ranges: &[TaskRange],
        name: Option<&str>,
    ) -> Vec<TaskRange> {
        let mut own = Vec::new();
        for (first, last) in ranges {
            let mut next = Some(*first);
            while let Some(first) = next.filter(|first| first <= last) {
                let (submitter, end) = self.submitter_of_range((first, *last));
                own.extend((submitter == name).then_some((first, end)));
                next = end.0.checked_add(1).map(TaskId);
            }
        }
        own
    }

    /// Returns the number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Iterates over the ranges in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = SubmittedRange> {
        self.ranges.iter().map(|(first, (last, name))| SubmittedRange {
            first: *first,
            last: *last,
            submitter: name.clone(),
        })
    }
}

/// A connected user and their permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Person {
    /// The user's name, or `None` for the owner.
    pub name: Option<String>,
    /// Whether the person may only act on their own tasks.
    pub is_limited: bool,
    /// Whether this is a deputy.
    pub is_deputy: bool,
}

impl Person {
    /// Derives the person and their permissions from a peer's identity.
    pub(crate) fn of(peer: &Peer) -> Person {
        // People belong to no site, so `peer.site` holds the kind of account instead: `PEOPLE` for
        // invited users and `DEPUTIES` for deputies. Any other peer with `Role::User`, the role
        // with full rights, is the owner.
        let is_deputy = peer.role == Role::User && peer.site == DEPUTIES;
        Person {
            name: (peer.site == PEOPLE || is_deputy || peer.role != Role::User)
                .then(|| peer.name.clone()),
            is_limited: peer.role != Role::User,
            is_deputy,
        }
    }
}

/// Checks that a person may read the output files that new tasks take as inputs.
pub(crate) fn check_read_access(
    state: &DurableState,
    person: Option<&Person>,
    submit: &Submit,
) -> Result<(), SubmitRefusal> {
    let Some(person) = person.filter(|person| person.is_limited) else {
        return Ok(());
    };
    let tasks = submit.templates().flat_map(|(_, tasks)| tasks);
    for dependency in tasks.flat_map(|task| &task.dependencies) {
        let reads_output = match dependency.kind {
            DependencyKind::Output(_)
            | DependencyKind::RenamedOutput { .. }
            | DependencyKind::Merge(_) => true,
            DependencyKind::Succeeded | DependencyKind::Failed | DependencyKind::Ended => false,
        };
        if reads_output && state.submitters.of(dependency.last) != person.name.as_deref() {
            return Err(SubmitRefusal::OutputOfOthers(dependency.last));
        }
    }
    Ok(())
}

/// Removes other people's tasks from a frame, if its sender may only act on their own tasks.
pub(crate) fn limit_to_own(
    now: Time,
    state: &DurableState,
    history: &mut TaskHistory,
    person: Option<&Person>,
    mut frame: Frame,
) -> Frame {
    let Some(Person { name: Some(name), is_limited: true, .. }) = person else {
        return frame;
    };
    let submitters = &state.submitters;
    let is_own = |task: TaskId| submitters.of(task) == Some(name);
    let ranges_to_cancel = if let Frame::CancelTasks(tasks) = &mut frame {
        Some(&mut tasks.ranges)
    } else if let Frame::StopTasks(tasks) = &mut frame {
        Some(&mut tasks.ranges)
    } else if let Frame::CancelWaiting(tasks) = &mut frame {
        Some(&mut tasks.ranges)
    } else {
        None
    };
    if let Some(ranges) = ranges_to_cancel {
        let requested = ranges.iter().flat_map(|(first, last)| state.open.range(*first..=*last));
        let others = requested.map(|(task, _)| task).filter(|task| !is_own(*task));
        for task in others.take(REFUSALS_NOTED_MAX) {
            let event = TaskEvent::CancelRefused(name.as_str().into());
            history.add(now, task, event);
        }
        *ranges = submitters.ranges_submitted_by(ranges, Some(name));
    } else if let Frame::UpdateTasks(update) = &mut frame {
        update.ranges = submitters.ranges_submitted_by(&update.ranges, Some(name));
    } else if let Frame::Delivered(delivered) = &mut frame {
        delivered.tasks.retain(|task| is_own(*task));
    } else if let Frame::RetryTasks(retry) = &mut frame {
        retry.tasks.retain(|(task, _)| is_own(*task));
    } else if let Frame::RetryChanged(retry) = &mut frame {
        retry.tasks.retain(|(task, _)| is_own(*task));
        retry.changed.retain(|task| is_own(*task));
    }
    frame
}

/// When a user tries to cancel other people's tasks, the refusal is noted in the history of at most
/// this many of the tasks.
const REFUSALS_NOTED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_to_the_tasks_of_one_person() {
        let mut submitters = Submitters::default();
        let ids = |ranges: &[(u64, u64)]| {
            let ids = ranges.iter().map(|(first, last)| (TaskId(*first), TaskId(*last)));
            ids.collect::<Vec<_>>()
        };
        for (first, last, name) in
            [(3, 5, "carol"), (6, 9, "carol"), (10, 10, "dave"), (20, 29, "carol")]
        {
            submitters.add(TaskId(first), TaskId(last), name);
        }
        // Carol's adjacent ranges (3, 5) and (6, 9) are merged.
        assert_eq!(submitters.len(), 3);
        let own =
            |ranges: &[(u64, u64)], name| submitters.ranges_submitted_by(&ids(ranges), Some(name));
        assert_eq!(
            submitters.ranges_submitted_by(&ids(&[(1, 31), (9, 2)]), None),
            ids(&[(1, 2), (11, 19), (30, 31)])
        );
        assert_eq!(own(&[(1, 100)], "carol"), ids(&[(3, 9), (20, 29)]));
        assert_eq!(own(&[(4, 8), (25, 25)], "carol"), ids(&[(4, 8), (25, 25)]));
        assert_eq!(own(&[(9, 20)], "dave"), ids(&[(10, 10)]));
        assert_eq!(own(&[(1, 2), (11, 19)], "carol"), []);
        let submitter_of = |task| submitters.of(TaskId(task));
        assert_eq!(
            [submitter_of(2), submitter_of(3), submitter_of(9), submitter_of(10), submitter_of(11)],
            [None, Some("carol"), Some("carol"), Some("dave"), None]
        );
        submitters.forget_before(TaskId(10));
        assert_eq!(submitters.of(TaskId(9)), None);
        assert_eq!(submitters.of(TaskId(10)), Some("dave"));
    }
}
