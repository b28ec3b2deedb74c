//! The numbers of failed and cancelled tasks, which are kept after all other data about the tasks
//! is dropped. They are stored as ranges; a `TaskRange` is an inclusive `(first, last)` pair.

use muster_proto::TaskId;
use muster_proto::limits::UNSUCCESSFUL_RANGES_MAX;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::KnownState;

/// The finished tasks that are not known to have succeeded. This is part of the durable state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UnsuccessfulTasks {
    failed: TaskSet,
    cancelled: TaskSet,
    /// The final states of the tasks up to this number are forgotten.
    forgotten_up_to: TaskId,
}

impl UnsuccessfulTasks {
    /// Records the final state of a range of tasks. Beyond `UNSUCCESSFUL_RANGES_MAX` ranges, the
    /// oldest range is forgotten.
    pub fn add(&mut self, range: TaskRange, state: KnownState) {
        let (_, last) = range;
        match state {
            _ if last <= self.forgotten_up_to => return,
            KnownState::Open | KnownState::Done => return,
            KnownState::Failed => self.failed.insert_range(range),
            KnownState::Cancelled => self.cancelled.insert_range(range),
            KnownState::Forgotten => self.forgotten_up_to = last,
        }
        if self.failed.range_count() + self.cancelled.range_count() > UNSUCCESSFUL_RANGES_MAX {
            let sets = [&mut self.failed, &mut self.cancelled].into_iter();
            let oldest = sets.filter(|set| !set.is_empty()).min_by_key(|set| set.ranges().next());
            if let Some((_, end_of_oldest)) = oldest.and_then(TaskSet::pop_first) {
                self.forgotten_up_to = end_of_oldest;
            }
        }
    }

    /// Returns the forgotten, then the failed, then the cancelled parts of a range.
    pub fn parts_of(&self, range: TaskRange) -> impl Iterator<Item = (TaskRange, KnownState)> {
        let (first, last) = range;
        let last_forgotten = last.min(self.forgotten_up_to);
        let forgotten =
            (first <= last_forgotten).then_some(((first, last_forgotten), KnownState::Forgotten));
        let failed = self.failed_in(range).map(|part| (part, KnownState::Failed));
        let cancelled = self.cancelled.present_in(range);
        let cancelled = cancelled.map(|part| (part, KnownState::Cancelled));
        forgotten.into_iter().chain(failed).chain(cancelled)
    }

    /// Returns the failed parts of a range.
    pub fn failed_in(&self, range: TaskRange) -> impl Iterator<Item = TaskRange> {
        self.failed.present_in(range)
    }

    /// Returns the cancelled parts of a range.
    pub fn cancelled_in(&self, range: TaskRange) -> impl Iterator<Item = TaskRange> {
        self.cancelled.present_in(range)
    }

    /// Returns the final state of task `first`, and up to which task (at most `last`) that state
    /// continues. For example, if only tasks 4 to 6 failed, the range 1 to 10 gives `(Done, 3)`,
    /// and the range 4 to 10 gives `(Failed, 6)`.
    pub fn state_of_range(&self, first: TaskId, mut last: TaskId) -> (KnownState, TaskId) {
        if first <= self.forgotten_up_to {
            return (KnownState::Forgotten, last.min(self.forgotten_up_to));
        }
        for (set, state) in
            [(&self.failed, KnownState::Failed), (&self.cancelled, KnownState::Cancelled)]
        {
            match set.present_in((first, last)).next() {
                Some((begin, end)) if begin == first => return (state, end),
                Some((begin, _)) => last = TaskId(begin.0 - 1),
                None => {}
            }
        }
        (KnownState::Done, last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_beyond_the_limit_are_forgotten_and_do_not_become_successes() {
        let mut tasks = UnsuccessfulTasks::default();
        tasks.add((TaskId(2), TaskId(2)), KnownState::Cancelled);
        // Tasks 4, 6, 8, ... fail, each as its own range. That makes two ranges too many, so the
        // oldest two (tasks 2 and 4) are forgotten, along with all tasks before them.
        for n in 2..=UNSUCCESSFUL_RANGES_MAX as u64 + 2 {
            tasks.add((TaskId(2 * n), TaskId(2 * n)), KnownState::Failed);
        }
        let state = |first| tasks.state_of_range(TaskId(first), TaskId(100));
        assert_eq!(state(1), (KnownState::Forgotten, TaskId(4)));
        assert_eq!(state(5), (KnownState::Done, TaskId(5)));
        assert_eq!(state(6), (KnownState::Failed, TaskId(6)));
    }
}
