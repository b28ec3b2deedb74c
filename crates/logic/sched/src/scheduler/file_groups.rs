//! Groups tasks by their largest input file, so that a worker or site that has the file can be
//! given more tasks that read it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_proto::task::FileRef;
use rustc_hash::FxHashMap;

use super::child::file_prefix;
use super::indices::{SubmitterIndex, TaskIndex};

/// Identifies a group. Its tasks have the same submitter, priority and largest input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct GroupKey {
    pub person: SubmitterIndex,
    pub priority: Reverse<i32>,
    /// The first eight bytes of the file's digest.
    pub file: u64,
}

#[derive(Debug)]
pub(super) struct Group {
    /// The size of the file.
    pub bytes: u64,
    /// The number of tasks in the group.
    task_count: u32,
    /// The waiting tasks, by queue position.
    waiting: BTreeSet<(u64, TaskIndex)>,
    /// The number of leased tasks.
    pub leased: u32,
}

impl Group {
    /// Returns the group's first waiting task.
    pub fn first(&self) -> Option<TaskIndex> {
        self.waiting.first().map(|(_, task)| *task)
    }
}

/// A group's rank among the groups with the same person and priority. The highest ratio of waiting
/// to leased tasks comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupRank {
    person: SubmitterIndex,
    priority: Reverse<i32>,
    waiting_per_lease: Reverse<u64>,
    /// The queue position of the group's first waiting task, which breaks ties.
    first_position: u64,
    file: u64,
}

/// All groups, and the tasks in them.
#[derive(Debug, Default)]
pub(super) struct FileGroups {
    groups: FxHashMap<GroupKey, Group>,
    /// Each grouped task's group and queue position.
    by_task: FxHashMap<TaskIndex, (GroupKey, u64)>,
    /// The ranks of the groups that have waiting tasks.
    order: BTreeSet<GroupRank>,
    /// Tasks that were queued since the last call of [`FileGroups::take_uninspected`].
    uninspected: Vec<TaskIndex>,
}

impl FileGroups {
    /// Records a waiting task whose inputs have yet to be inspected.
    pub fn note_uninspected(&mut self, task: TaskIndex) {
        self.uninspected.push(task);
    }

    /// Removes and returns the tasks whose inputs have yet to be inspected. Some entries may be
    /// stale, because the task was removed or its index reused.
    pub fn take_uninspected(&mut self) -> Vec<TaskIndex> {
        std::mem::take(&mut self.uninspected)
    }

    /// Adds a waiting task to its group, if its largest input has at least `LARGE_BYTES_MIN`.
    pub fn add(
        &mut self,
        task: TaskIndex,
        position: u64,
        person: SubmitterIndex,
        priority: Reverse<i32>,
        inputs: &[FileRef],
    ) {
        let largest = inputs.iter().max_by_key(|file| file.bytes);
        let Some(file) = largest.filter(|file| file.bytes >= LARGE_BYTES_MIN) else {
            return;
        };
        let key = GroupKey { person, priority, file: file_prefix(*file) };
        if self.by_task.insert(task, (key, position)).is_none() {
            self.groups.entry(key).or_insert_with(|| Group {
                bytes: file.bytes,
                task_count: 0,
                waiting: BTreeSet::new(),
                leased: 0,
            });
            self.change(key, |group| {
                group.task_count += 1;
                group.waiting.insert((position, task));
            });
        }
    }

    /// The group of a task, if it is in one.
    pub fn key_of(&self, task: TaskIndex) -> Option<GroupKey> {
        self.by_task.get(&task).map(|(key, _)| *key)
    }

    /// Whether other tasks have the same large input as this task.
    pub fn is_shared(&self, task: TaskIndex) -> bool {
        self.key_of(task).and_then(|key| self.get(&key)).is_some_and(|group| group.task_count > 1)
    }

    pub fn get(&self, key: &GroupKey) -> Option<&Group> {
        self.groups.get(key)
    }

    /// Returns the group with the highest ratio of waiting to leased tasks, among the groups with
    /// the same person and priority as `reference`.
    pub fn least_served(&self, reference: GroupKey) -> Option<&Group> {
        let GroupKey { person, priority, .. } = reference;
        // The smallest possible rank for this person and priority.
        let range_start = GroupRank {
            person,
            priority,
            waiting_per_lease: Reverse(u64::MAX),
            first_position: 0,
            file: 0,
        };
        let first = self.order.range(range_start..).next()?;
        let key = GroupKey { person, priority, file: first.file };
        let is_same_tier = (first.person, first.priority) == (person, priority);
        self.groups.get(&key).filter(|_| is_same_tier)
    }

    /// Notes that a task has left its queue.
    pub fn leave_queue(&mut self, task: TaskIndex) {
        if let Some((key, position)) = self.by_task.get(&task).copied() {
            self.change(key, |group| {
                group.waiting.remove(&(position, task));
            });
        }
    }

    /// Records that a task was leased.
    pub fn begin_lease(&mut self, task: TaskIndex) {
        if let Some(key) = self.key_of(task) {
            self.change(key, |group| group.leased += 1);
        }
    }

    /// Records the end of a task's lease. Returns the task's group, if it has one.
    pub fn end_lease(&mut self, task: TaskIndex) -> Option<GroupKey> {
        let key = self.key_of(task)?;
        self.change(key, |group| group.leased -= 1);
        Some(key)
    }

    /// Removes a task from its group. The task must be neither queued nor leased.
    pub fn forget(&mut self, task: TaskIndex) {
        if let Some((key, _)) = self.by_task.remove(&task) {
            self.change(key, |group| group.task_count -= 1);
        }
    }

    fn change(&mut self, key: GroupKey, change: impl FnOnce(&mut Group)) {
        let Some(group) = self.groups.get_mut(&key) else {
            return;
        };
        if let Some(old) = rank_of(key, group) {
            self.order.remove(&old);
        }
        change(group);
        match rank_of(key, group) {
            Some(new) => drop(self.order.insert(new)),
            None if group.task_count == 0 => drop(self.groups.remove(&key)),
            None => {}
        }
    }
}

/// Returns the rank of a group, or `None` if it has no waiting task.
fn rank_of(key: GroupKey, group: &Group) -> Option<GroupRank> {
    let (first_position, _) = *group.waiting.first()?;
    let waiting = group.waiting.len() as u64 * RATIO_SCALE;
    Some(GroupRank {
        person: key.person,
        priority: key.priority,
        waiting_per_lease: Reverse(waiting / (u64::from(group.leased) + 1)),
        first_position,
        file: key.file,
    })
}

/// The minimum file size that justifies running tasks out of order.
const LARGE_BYTES_MIN: u64 = 1 << 20;
/// The fixed-point scale of the ratio of waiting to leased tasks.
const RATIO_SCALE: u64 = 1 << 10;
