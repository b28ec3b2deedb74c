//! Isolates suspects: tasks whose workers have died several times.
//!
//! For example, a task that exhausts its host's memory would kill one worker after another, along
//! with their other tasks. All of these tasks become suspects, so suspects run one at a time to
//! tell them apart. A suspect that still kills workers fails, and the others succeed.
//!
//! Workers may also die for unrelated reasons, so a task is a suspect only if it was present at
//! most of the recent deaths. Two cases do not count as a death: the worker reconnects with the
//! task, or the worker was told to exit and returned its tasks.
//!
//! If only one task is left, it is present at every death, even if it is harmless. A suspect
//! therefore fails only if another task has succeeded since it became a suspect, which shows that
//! workers can survive. If workers were already dying before the suspect first ran, more deaths are
//! needed to fail it (see `is_to_blame`).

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
    /// The suspects that wait for their turn, each with the worker or foreman that its next attempt
    /// should avoid.
    waiting: VecDeque<(TaskId, Option<ChildId>)>,
    /// The number of workers that have died while holding tasks.
    total_deaths: u32,
    /// The value of `total_deaths` when a task last succeeded.
    deaths_at_last_success: u32,
    /// Whether the next suspect may run.
    is_next_due: bool,
}

/// Counts the workers that died while they held a particular task.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkerDeaths {
    count: u8,
    /// The total number of worker deaths before the first one that involved this task.
    total_before: u32,
    /// The total number of worker deaths when the task became a suspect.
    total_when_suspected: u32,
    /// The deaths that count as evidence against the task. A death counts if the task was the only
    /// running suspect, and some other task had succeeded since the task became a suspect.
    incriminating: u8,
}

impl WorkerDeaths {
    /// Returns whether enough workers have died with the isolated task to fail the task. The
    /// threshold grows with the logarithm of the earlier, unrelated deaths: it is 2 after none, and
    /// 5 after seven.
    pub fn is_to_blame(self) -> bool {
        u32::from(self.incriminating)
            >= ISOLATED_DEATHS_MIN + self.total_before.saturating_add(1).ilog2()
    }

    /// Notes that a worker that was presumed dead has reconnected with the task.
    pub fn note_return(&mut self) {
        self.count = self.count.saturating_sub(1);
        self.incriminating = self.incriminating.saturating_sub(1);
    }

    /// Returns whether the task is a suspect. It must have been present at `SUSPECT_DEATHS_MIN` or
    /// more deaths, and at three quarters of all deaths, counting from its first. For example, 3 of
    /// the last 4 deaths make it a suspect, but 3 of the last 5 do not.
    fn is_suspect(self, total_deaths: u32) -> bool {
        let recent_deaths = total_deaths.saturating_sub(self.total_before);
        self.count >= SUSPECT_DEATHS_MIN && u32::from(self.count) * 4 >= recent_deaths * 3
    }
}

impl Suspects {
    /// Records that a worker died while it held these tasks.
    pub(super) fn note_worker_death(
        &mut self,
        live_tasks: &mut LiveTasks,
        tasks: impl IntoIterator<Item = TaskId>,
    ) {
        let current = self.current;
        let deaths_before = self.total_deaths;
        for task in tasks {
            // Count the death once, and only if the worker held a task.
            self.total_deaths = deaths_before + 1;
            let Some(live) = live_tasks.get_mut(task) else {
                continue;
            };
            let is_isolated = current == Some(task);
            let deaths = &mut live.worker_deaths;
            if deaths.count == 0 {
                deaths.total_before = deaths_before;
            }
            deaths.count = deaths.count.saturating_add(1);
            if deaths.count == SUSPECT_DEATHS_MIN {
                deaths.total_when_suspected = self.total_deaths;
            }
            if is_isolated && self.deaths_at_last_success >= deaths.total_when_suspected {
                deaths.incriminating = deaths.incriminating.saturating_add(1);
            } else if is_isolated && !self.waiting.is_empty() {
                // Let another suspect run first, to find out whether any task can succeed.
                (self.current, self.is_next_due) = (None, true);
            }
        }
    }

    /// Notes that a task has succeeded.
    pub(super) fn note_success(&mut self) {
        self.deaths_at_last_success = self.total_deaths;
    }

    /// Returns whether `task` is a suspect that must wait for its turn. If so, adds the task to the
    /// waiting list.
    pub(super) fn hold_back(
        &mut self,
        live_tasks: &LiveTasks,
        task: TaskId,
        avoid: Option<ChildId>,
    ) -> bool {
        let deaths = live_tasks.get(task).map(|live| live.worker_deaths);
        if !deaths.is_some_and(|deaths| deaths.is_suspect(self.total_deaths)) {
            return false;
        }
        // Stop isolating when there are too many suspects, because one faulty task cannot explain
        // them all.
        if self.waiting.len() >= SUSPECTS_MAX {
            return false;
        }
        let must_wait = self.is_next_due || *self.current.get_or_insert(task) != task;
        if must_wait {
            self.waiting.push_back((task, avoid));
        }
        must_wait
    }

    /// Returns whether it is the next suspect's turn, usually because the previous suspect has
    /// ended.
    pub(super) fn take_turn(&mut self, state: &DurableState) -> bool {
        let finished_suspect = self.current.take_if(|task| !state.open.contains_key(task));
        std::mem::take(&mut self.is_next_due) || finished_suspect.is_some()
    }

    /// Takes the next waiting suspect, unless there is a current suspect.
    pub(super) fn pop_unless_running(&mut self) -> Option<(TaskId, Option<ChildId>)> {
        if self.current.is_some() {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Returns whether `task` is a suspect that is waiting for its turn.
    pub fn is_held_back(&self, task: TaskId) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|(suspect, _)| *suspect == task)
    }
}

/// How many workers must die with a task before it becomes a suspect.
const SUSPECT_DEATHS_MIN: u8 = 3;
/// The minimum number of workers that must die with an isolated suspect before it fails. A second
/// death makes a coincidence unlikely.
const ISOLATED_DEATHS_MIN: u32 = 2;
/// The maximum number of waiting suspects, chosen to exceed the task count of one worker.
const SUSPECTS_MAX: usize = 256;
