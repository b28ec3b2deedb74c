//! Finds the run times of a task's neighbours: the tasks just before and after it in the queue.
//!
//! A site gets consecutive tasks. If the tasks are sorted by run time, one site therefore gets only
//! short tasks and another site only long tasks, and their mean run times say nothing about their
//! CPUs. In a sorted queue, however, a task never takes longer than its neighbours on both sides.
//! For example, if tasks 33 to 64 took 8 s at one site, while tasks 32 and 65 took 1 s elsewhere,
//! the cause is the site and not the order.

use std::collections::VecDeque;

use muster_proto::{TaskKey, Time};

use crate::scheduler::indices::SiteIndex;

/// A sample of a category's finished runs at all sites, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentRuns {
    runs: VecDeque<FinishedRun>,
    /// The number of runs that were left out of the sample since the last entry.
    skipped_count: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FinishedRun {
    pub task: TaskKey,
    pub site: SiteIndex,
    pub ended_at: Time,
    /// The logarithm of the run time, without the site's slowdown.
    pub log_run_time: i64,
}

/// The mean logarithm of the run times on each side of a task. A side is `None` if no task on that
/// side has finished at another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Neighbours {
    pub earlier: Option<i64>,
    pub later: Option<i64>,
}

impl RecentRuns {
    /// Adds a run. `leased_count` is the number of the category's tasks that are leased at all
    /// sites. The larger it is, the more runs are left out, so that the sample always spans several
    /// rounds of tasks.
    pub fn add(&mut self, run: FinishedRun, leased_count: u32) {
        if self.skipped_count < leased_count / RUNS_PER_ROUND {
            self.skipped_count += 1;
            return;
        }
        self.skipped_count = 0;
        if self.runs.len() == RUNS_MAX {
            self.runs.pop_front();
        }
        self.runs.push_back(run);
    }

    /// Returns the neighbours of `task` that ran at other sites than `site`, and ended at or after
    /// `since`.
    pub fn neighbours(&self, task: TaskKey, site: SiteIndex, since: Time) -> Neighbours {
        let recent = self.runs.iter().rev();
        let (mut earlier, mut later): (Vec<&FinishedRun>, Vec<&FinishedRun>) = recent
            .take_while(|run| run.ended_at >= since)
            .filter(|run| run.site != site && run.task.master == task.master)
            .partition(|run| run.task < task);
        let mean_of_nearest = |side: &mut Vec<&FinishedRun>| {
            if side.len() > NEIGHBOURS_PER_SIDE {
                side.select_nth_unstable_by_key(NEIGHBOURS_PER_SIDE, |run| {
                    run.task.task.0.abs_diff(task.task.0)
                });
                side.truncate(NEIGHBOURS_PER_SIDE);
            }
            let sum: i64 = side.iter().map(|run| run.log_run_time).sum();
            sum.checked_div(side.len() as i64)
        };
        Neighbours { earlier: mean_of_nearest(&mut earlier), later: mean_of_nearest(&mut later) }
    }
}

/// The number of runs that each side averages over, because single run times are noisy.
const NEIGHBOURS_PER_SIDE: usize = 8;
/// The approximate number of runs that are sampled while every leased task finishes once.
const RUNS_PER_ROUND: u32 = 64;
/// The size of the sample: eight rounds. The neighbours of a task at a site that is eight times
/// slower are therefore still in the sample when the task finishes.
const RUNS_MAX: usize = 8 * RUNS_PER_ROUND as usize;

#[cfg(test)]
mod tests {
    use muster_proto::{MasterId, TaskId};

    use super::*;

    fn key(task: u64) -> TaskKey {
        TaskKey { master: MasterId(1), task: TaskId(task) }
    }

    /// Returns a sample in which task `n` ended at time `n`, and has the logarithm `10 * n`.
    fn sample(tasks: impl Iterator<Item = u64>, leased_count: u32) -> RecentRuns {
        let mut runs = RecentRuns::default();
        for task in tasks {
            let run = FinishedRun {
                task: key(task),
                site: SiteIndex(0),
                ended_at: Time(task),
                log_run_time: 10 * task as i64,
            };
            runs.add(run, leased_count);
        }
        runs
    }

    #[test]
    fn neighbours_are_the_nearest_recent_runs_of_other_sites() {
        let runs = sample((1..=20).chain(41..=60), 1);
        let sides = |site, since| {
            let neighbours = runs.neighbours(key(30), SiteIndex(site), Time(since));
            (neighbours.earlier, neighbours.later)
        };
        // The means of tasks 13 to 20, and of tasks 41 to 48.
        assert_eq!(sides(1, 0), (Some(165), Some(445)));
        assert_eq!(sides(1, 59), (None, Some(595)));
        assert_eq!(sides(0, 0), (None, None));
    }

    #[test]
    fn sample_has_a_fixed_size_and_spans_several_rounds() {
        let runs = sample(1..=100_000, 5_000).runs;
        assert_eq!(runs.len(), RUNS_MAX);
        assert!(runs[0].task < key(100_000 - 7 * 5_000));
    }
}
