//! Storage for the scheduler's tasks. Each task is on exactly one list: the queue of its class, or
//! the leases of its child.
//!
//! A million tasks are common, so they are stored densely in one vector, at 48 bytes each. The
//! lists are intrusive, so that any task can be unlinked in O(1). A hash table, which is at most
//! three quarters full, maps each task's key to its index.

use std::hash::{Hash, Hasher};
use std::num::NonZeroU32;

use muster_proto::{TaskKey, Time};
use rustc_hash::FxHasher;

use super::ClassId;
use super::indices::{ChildIndex, IndexVec, TaskIndex};

/// Marks the end of a list, or an empty slot in the hash table.
pub(super) const NO_TASK: TaskIndex = TaskIndex(u32::MAX);

/// A task that waits or is leased.
#[derive(Debug)]
pub(super) struct Task {
    pub key: TaskKey,
    pub state: SchedulingState,
    pub class: ClassId,
    previous: TaskIndex,
    next: TaskIndex,
}

/// The state of a task.
#[derive(Clone, Copy, Debug)]
pub(super) enum SchedulingState {
    /// The entry holds no task, and is on the free list.
    Free,
    /// Waiting in its class's queue, which is sorted by `position`.
    Ready {
        position: u64,
        /// The `offer_period_id` of a child that the task should not go to. That id changes when
        /// the child withdraws its resources and offers them again, which ends the avoidance.
        avoid: Option<NonZeroU32>,
    },
    /// Leased to a child that has not reported its start.
    Leased { child: ChildIndex, since: Time },
    /// Running at a child.
    Running { child: ChildIndex, since: Time },
    /// Running at a child, and being aborted for taking too long.
    Straggling { child: ChildIndex },
}

impl SchedulingState {
    /// The child that holds the task.
    pub fn child(self) -> Option<ChildIndex> {
        match self {
            SchedulingState::Free | SchedulingState::Ready { .. } => None,
            SchedulingState::Leased { child, .. }
            | SchedulingState::Running { child, .. }
            | SchedulingState::Straggling { child } => Some(child),
        }
    }
}

const _: () = assert!(
    size_of::<Task>() == 48,
    "a million tasks take 48 MB, plus 8 to 16 MB for the hash table"
);

/// Returns a task's default queue position: its id with the top bit set. Lower positions are left
/// for tasks that are moved to the front.
pub(super) fn default_position(key: TaskKey) -> u64 {
    key.task.0 | 1 << 63
}

/// An intrusive doubly linked list of tasks.
#[derive(Debug)]
pub(super) struct TaskList {
    pub first: TaskIndex,
    pub last: TaskIndex,
    pub length: u32,
}

impl TaskList {
    pub const EMPTY: TaskList = TaskList { first: NO_TASK, last: NO_TASK, length: 0 };
}

/// Every task, by index and by key.
#[derive(Debug)]
pub(super) struct TaskTable {
    tasks: IndexVec<TaskIndex, Task>,
    /// The head of the free list, which is linked through `next`.
    first_free: TaskIndex,
    len: usize,
    /// An open-addressing hash table of task indices; its length is a power of two.
    buckets: Vec<TaskIndex>,
}

impl TaskTable {
    pub fn new() -> Self {
        Self {
            tasks: IndexVec::default(),
            first_free: NO_TASK,
            len: 0,
            buckets: vec![NO_TASK; BUCKETS_MIN],
        }
    }

    pub fn get(&self, task: TaskIndex) -> &Task {
        &self.tasks[task]
    }

    pub fn get_mut(&mut self, task: TaskIndex) -> &mut Task {
        &mut self.tasks[task]
    }

    /// Looks up a task's index by its key.
    pub fn find(&self, key: TaskKey) -> Option<TaskIndex> {
        let mut bucket = self.first_probe(key);
        loop {
            match self.buckets[bucket] {
                NO_TASK => return None,
                task if self.tasks[task].key == key => return Some(task),
                _another => bucket = (bucket + 1) & (self.buckets.len() - 1),
            }
        }
    }

    /// Adds a task without linking it into a list, and returns its index. The key must be new.
    pub fn insert(&mut self, key: TaskKey, class: ClassId, state: SchedulingState) -> TaskIndex {
        if (self.len + 1) * 4 > self.buckets.len() * 3 {
            self.rehash(self.buckets.len() * 2);
        }
        let task = Task { key, state, class, previous: NO_TASK, next: NO_TASK };
        let index = if self.first_free == NO_TASK {
            self.tasks.push(task)
        } else {
            let index = self.first_free;
            self.first_free = self.tasks[index].next;
            self.tasks[index] = task;
            index
        };
        self.len += 1;
        self.add_to_buckets(index);
        index
    }

    /// Changes the key of a task. The new key must not be in the table.
    pub fn rename(&mut self, task: TaskIndex, key: TaskKey) {
        self.remove_from_buckets(task);
        self.get_mut(task).key = key;
        self.add_to_buckets(task);
    }

    /// Removes a task, which must have been unlinked.
    pub fn remove(&mut self, task: TaskIndex) {
        self.remove_from_buckets(task);
        let entry = &mut self.tasks[task];
        entry.state = SchedulingState::Free;
        entry.next = self.first_free;
        self.first_free = task;
        self.len -= 1;
        if self.len == 0 && self.buckets.len() > BUCKETS_MIN {
            *self = Self::new();
        }
    }

    /// Appends a task that is on no list.
    pub fn push_back(&mut self, list: &mut TaskList, task: TaskIndex) {
        self.insert_after(list, list.last, task);
    }

    /// Inserts a task after `previous`, or at the front if `previous` is [`NO_TASK`].
    pub fn insert_after(&mut self, list: &mut TaskList, previous: TaskIndex, task: TaskIndex) {
        let next = match previous {
            NO_TASK => std::mem::replace(&mut list.first, task),
            previous => std::mem::replace(&mut self.get_mut(previous).next, task),
        };
        match next {
            NO_TASK => list.last = task,
            next => self.get_mut(next).previous = task,
        }
        let inserted = self.get_mut(task);
        (inserted.previous, inserted.next) = (previous, next);
        list.length += 1;
    }

    /// Returns a task's queue position, or its default position if it is not queued.
    pub fn position(&self, task: TaskIndex) -> u64 {
        let task = self.get(task);
        if let SchedulingState::Ready { position, .. } = task.state {
            position
        } else {
            default_position(task.key)
        }
    }

    /// The task before another on its list, or [`NO_TASK`].
    pub fn previous(&self, task: TaskIndex) -> TaskIndex {
        self.get(task).previous
    }

    /// Takes `task` out of the list it is on.
    pub fn unlink(&mut self, list: &mut TaskList, task: TaskIndex) {
        let Task { previous, next, .. } = *self.get(task);
        match previous {
            NO_TASK => list.first = next,
            previous => self.get_mut(previous).next = next,
        }
        match next {
            NO_TASK => list.last = previous,
            next => self.get_mut(next).previous = previous,
        }
        list.length -= 1;
    }

    /// The task after another on its list, or [`NO_TASK`].
    pub fn next(&self, task: TaskIndex) -> TaskIndex {
        self.get(task).next
    }

    /// The tasks of a list, in order.
    pub fn iter(&self, list: &TaskList) -> impl Iterator<Item = TaskIndex> {
        let to_option = |task: TaskIndex| (task != NO_TASK).then_some(task);
        std::iter::successors(to_option(list.first), move |task| to_option(self.get(*task).next))
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Checks that the hash table finds every task and nothing else.
    pub fn check(&self) {
        let mut len = 0;
        for (index, task) in self.tasks.iter() {
            if !matches!(task.state, SchedulingState::Free) {
                len += 1;
                assert_eq!(self.find(task.key), Some(index), "{} is found by its key", task.key);
            }
        }
        assert_eq!(len, self.len, "tasks are counted");
        let listed = self.buckets.iter().filter(|task| **task != NO_TASK).count();
        assert_eq!(listed, len, "the table lists every task once");
    }

    /// The position in the hash table at which the search for `key` begins.
    fn first_probe(&self, key: TaskKey) -> usize {
        let mut hasher = FxHasher::default();
        key.hash(&mut hasher);
        hasher.finish() as usize & (self.buckets.len() - 1)
    }

    fn add_to_buckets(&mut self, task: TaskIndex) {
        let mut bucket = self.first_probe(self.get(task).key);
        while self.buckets[bucket] != NO_TASK {
            bucket = (bucket + 1) & (self.buckets.len() - 1);
        }
        self.buckets[bucket] = task;
    }

    /// Takes `task` out of the hash table and closes the gap, so that no tombstones are needed.
    fn remove_from_buckets(&mut self, task: TaskIndex) {
        let mask = self.buckets.len() - 1;
        let mut gap = self.first_probe(self.get(task).key);
        while self.buckets[gap] != task {
            gap = (gap + 1) & mask;
        }
        let mut bucket = (gap + 1) & mask;
        while self.buckets[bucket] != NO_TASK {
            let first_probe = self.first_probe(self.get(self.buckets[bucket]).key);
            // Move an entry back into the gap if its probe sequence starts at or before the gap.
            if bucket.wrapping_sub(first_probe) & mask >= bucket.wrapping_sub(gap) & mask {
                self.buckets[gap] = self.buckets[bucket];
                gap = bucket;
            }
            bucket = (bucket + 1) & mask;
        }
        self.buckets[gap] = NO_TASK;
    }

    fn rehash(&mut self, length: usize) {
        let old = std::mem::replace(&mut self.buckets, vec![NO_TASK; length]);
        for task in old.into_iter().filter(|task| *task != NO_TASK) {
            self.add_to_buckets(task);
        }
    }
}

/// The minimum length of the hash table. A larger table is freed when the last task is removed.
const BUCKETS_MIN: usize = 1 << 10;
