//! Isolates suspects: tasks whose workers have died several times.
//!
//! For example, a task that exhausts its host's memory would kill one worker after another, along
//! with their other tasks. Suspects therefore run one at a time. A suspect that still kills workers
//! fails, and the tasks that merely shared its workers succeed.
//!
//! Workers may also die for unrelated reasons, so a task is a suspect only if it was present at
//! most of the recent deaths. A worker has not died if it reconnects with the task, or if it was
//! told to exit and returned its tasks.
//!
//! The last task of a run is present at every death, so a suspect fails only if another task has
//! succeeded since it became a suspect. The more workers have died without the suspect, the more
//! deaths are needed.

use std::collections::VecDeque;

use muster_proto::TaskId;
use muster_sched::ChildId;

use crate::DurableState;
use crate::attempts::live_tasks::LiveTasks;

/// The suspect tasks, of which only one may run at a time.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// The suspect that may run.
    current: Option<TaskId>,
    /// The suspects that wait for their turn, each with a child to avoid.
    waiting: VecDeque<(TaskId, Option<ChildId>)>,
    /// The number of workers that have died while holding tasks.
    ended: u32,
    /// The value of `ended` when a task last succeeded.
    survived_at: u32,
    /// Whether the next suspect may run.
    is_vacant: bool,
}

/// Counts the workers that died while they held a particular task.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkerEnds {
    count: u8,
    /// The total number of worker deaths before the first one that involved this task.
    before: u32,
    /// The total number of worker deaths when the task became a suspect.
    suspected_at: u32,
    /// How many of the workers died while no other suspect could run, and other tasks survived.
    alone: u8,
}

impl WorkerEnds {
    /// Whether enough workers have died with the isolated task to give it up.
    pub fn is_to_blame(self) -> bool {
        u32::from(self.alone) >= ALONE_MAX + self.before.saturating_add(1).ilog2()
    }

    /// Notes that a worker that was presumed dead has reconnected with the task.
    pub fn note_return(&mut self) {
        self.count = self.count.saturating_sub(1);
        self.alone = self.alone.saturating_sub(1);
    }

    /// Whether the task is a suspect, given that `ended` workers have died in total.
    fn is_suspect(self, ended: u32) -> bool {
        let since = ended.saturating_sub(self.before);
        self.count >= SUSPICIOUS_MIN && u32::from(self.count) * 4 >= since * 3
    }
}

impl Suspects {
    /// Notes that a worker has ended abruptly while it had these tasks.
    pub(super) fn note_worker_end(
        &mut self,
        live_tasks: &mut LiveTasks,
        tasks: impl IntoIterator<Item = TaskId>,
    ) {
        let (current, before) = (self.current, self.ended);
        for task in tasks {
            self.ended = before + 1;
            let Some(live) = live_tasks.get_mut(task) else {
                continue;
            };
            let is_alone = current == Some(task);
            let ends = &mut live.worker_ends;
            if ends.count == 0 {
                ends.before = before;
            }
            ends.count = ends.count.saturating_add(1);
            if ends.count == SUSPICIOUS_MIN {
                ends.suspected_at = self.ended;
            }
            if is_alone && self.survived_at >= ends.suspected_at {
                ends.alone = ends.alone.saturating_add(1);
            } else if is_alone && !self.waiting.is_empty() {
                // Another suspect runs first, to show whether any task survives.
                (self.current, self.is_vacant) = (None, true);
            }
        }
    }

    /// Notes that a task has succeeded.
    pub(super) fn note_survivor(&mut self) {
        self.survived_at = self.ended;
    }

    /// Adds a suspect to the waiting list unless it is its turn. Returns whether the task must
    /// wait.
    pub(super) fn hold_back(
        &mut self,
        live_tasks: &LiveTasks,
        task: TaskId,
        avoid: Option<ChildId>,
    ) -> bool {
        let ends = live_tasks.get(task).map(|live| live.worker_ends);
        if !ends.is_some_and(|ends| ends.is_suspect(self.ended)) {
            return false;
        }
        // This many suspects cannot all have shared a worker with one faulty task.
        if self.waiting.len() >= SUSPECTS_MAX {
            return false;
        }
        let must_wait = self.is_vacant || *self.current.get_or_insert(task) != task;
        if must_wait {
            self.waiting.push_back((task, avoid));
        }
        must_wait
    }

    /// Returns whether it is the next suspect's turn, usually because the previous suspect has ended.
    pub(super) fn take_turn(&mut self, state: &DurableState) -> bool {
        let ended = self.current.take_if(|task| !state.open.contains_key(task));
        std::mem::take(&mut self.is_vacant) || ended.is_some()
    }

    /// Takes the next waiting suspect, unless there is a current suspect.
    pub(super) fn pop_unless_running(&mut self) -> Option<(TaskId, Option<ChildId>)> {
        if self.current.is_some() {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Whether a task waits for its turn among the suspects.
    pub fn is_held_back(&self, task: TaskId) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|(suspect, _)| *suspect == task)
    }
}

/// How many workers must die with a task before it becomes a suspect.
const SUSPICIOUS_MIN: u8 = 3;
/// How many workers must at least die with an isolated suspect before it is given up. A second
/// death makes a coincidence unlikely.
const ALONE_MAX: u32 = 2;
/// The maximum number of waiting suspects, chosen to exceed the task count of one worker.
const SUSPECTS_MAX: usize = 256;
