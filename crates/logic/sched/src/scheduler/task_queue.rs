//! A queue of ready tasks: a linked list that is sorted by each task's position (its sort key).
//!
//! Most tasks are appended. A retried task, or a task whose predecessors have just finished,
//! belongs somewhere in the middle. To find the insertion point without an index entry for each of
//! a million tasks, the queue indexes a pseudo-random sample of its tasks, like the upper level of
//! a skip list.

use std::collections::BTreeSet;
use std::ops::Deref;

use muster_proto::rng::mix;

use super::indices::TaskIndex;
use super::task_table::{NO_TASK, TaskList, TaskTable};

/// Ready tasks in scheduling order.
#[derive(Debug)]
pub(super) struct TaskQueue {
    list: TaskList,
    /// The sampled tasks, about one in [`SAMPLED_ONE_IN`], by position.
    sample: BTreeSet<(u64, TaskIndex)>,
}

impl TaskQueue {
    pub const EMPTY: TaskQueue = TaskQueue { list: TaskList::EMPTY, sample: BTreeSet::new() };

    /// Inserts a ready task, which must not be in any list. Costs O(1) at the end, and O(log n)
    /// elsewhere.
    pub fn insert(&mut self, tasks: &mut TaskTable, task: TaskIndex) {
        let position = tasks.position(task);
        let is_later = |other: TaskIndex| other != NO_TASK && tasks.position(other) > position;
        let mut previous = self.list.last;
        if is_later(previous) {
            // Jump to the first sampled task at or after `position`, and walk back from there.
            let mut later = self.sample.range((position, TaskIndex(0))..);
            previous = later.next().map_or(previous, |(_, sampled)| *sampled);
            while is_later(previous) {
                previous = tasks.previous(previous);
            }
        }
        tasks.insert_after(&mut self.list, previous, task);
        if is_sampled(task) {
            self.sample.insert((position, task));
        }
    }

    /// Removes a task, which must be in this queue.
    pub fn remove(&mut self, tasks: &mut TaskTable, task: TaskIndex) {
        if is_sampled(task) {
            self.sample.remove(&(tasks.position(task), task));
        }
        tasks.unlink(&mut self.list, task);
    }

    /// Counts the tasks before `position`, but stops at `limit`.
    pub fn count_before(&self, tasks: &TaskTable, position: u64, limit: u32) -> u32 {
        let is_earlier = |task: &TaskIndex| tasks.position(*task) < position;
        if self.length == 0 || is_earlier(&self.last) {
            return self.length.min(limit);
        }
        tasks.iter(self).take(limit as usize).take_while(is_earlier).count() as u32
    }
}

impl Deref for TaskQueue {
    type Target = TaskList;

    fn deref(&self) -> &TaskList {
        &self.list
    }
}

fn is_sampled(task: TaskIndex) -> bool {
    mix(task.0.into()).is_multiple_of(SAMPLED_ONE_IN)
}

const SAMPLED_ONE_IN: u64 = 32;
